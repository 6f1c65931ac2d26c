/** Reports a test that this machine cannot run, for example because it may not mount a file system. */

/**
 * Ends the test, or in a `before` hook all tests of its suite. They count neither as passed nor as failed, and the
 * summary lists them with the reason.
 */
export function notRun(context: Mocha.Context, reason: string): never {
  const runnable = context.runnable()
  const skipped = context.currentTest === undefined ? runnable : runnable.parent!
  skipped.title += ` (${reason})`
  return context.skip()
}
