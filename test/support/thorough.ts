/** The thorough run (`npm run test:thorough`) repeats campaigns at sizes for which CI has no time. */
export const isThorough = process.env.THOROUGH === '1'

/** Chooses the size of a campaign. The test must make the same assertions at both sizes. */
export const sized = <Size>(usual: Size, thorough: Size): Size => (isThorough ? thorough : usual)

/** Declares a test of the thorough run only: an expensive variant of a test that CI runs. */
export function thoroughIt(title: string, run: Mocha.AsyncFunc): void {
  if (isThorough) it(title, run)
}
