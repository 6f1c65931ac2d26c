/** Reports a test that this machine cannot run, for example because it may not mount a file system. */

/**
 * Ends the test, or in a `before` hook all tests of its suite. They count neither as passed nor as failed, and the
 * summary lists them with the reason. In CI and in the release check, they count as failed.
 */
export function notRun(context: Mocha.Context, reason: string): never {
  const runnable = context.runnable()
  const skipped = context.currentTest === undefined ? runnable : runnable.parent!
  skipped.title += ` (${reason})`
  return context.skip()
}

export const inapplicableMark = '[inapplicable]'

/** Like `notRun`, for tests whose subject the caller of the test command has switched off. It is never a failure. */
export function inapplicable(context: Mocha.Context): never {
  return notRun(context, inapplicableMark)
}
