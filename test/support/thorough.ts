/**
 * Declares the differences between the thorough suite, which `npm run release:check` runs, and the other suites.
 *
 * Invariant: everything that these functions leave out is counted in the summary of the run (root-hooks.ts).
 */

/** Only for the support modules. A test that branched on it would leave something out without counting it. */
export const isThorough = process.env.THOROUGH === '1'

export const thoroughMark = '[thorough]'

/** The source locations at which `sized` chose the smaller size. */
export const smallerCampaigns = new Set<string | undefined>()

/** Chooses the size of a campaign. The test must make the same assertions at both sizes. */
export function sized<Size>(usual: Size, full: Size): Size {
  if (isThorough) return full
  smallerCampaigns.add(new Error().stack?.split('\n')[2])
  return usual
}

/** Marks the title of a test or a `describe` block, so that only the thorough suite runs it if `condition` holds. */
export const thorough = (title: string, condition = true): string => (condition ? `${title} ${thoroughMark}` : title)

/** Whether the suite that is running includes the test with this title. */
export const isIncluded = (title: string): boolean => isThorough || !title.includes(thoroughMark)

/** Declares a test of the thorough suite only: an expensive variant of a test that CI runs. */
export function thoroughIt(title: string, run: Mocha.AsyncFunc): void {
  it(thorough(title), run)
}
