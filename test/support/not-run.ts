/** Reports a test that this machine cannot run, for example because it may not mount a file system. */

/** Ends the test. It counts neither as passed nor as failed, and the summary lists it with the reason. */
export function notRun(context: Mocha.Context, reason: string): never {
  context.runnable().title += ` (${reason})`
  return context.skip()
}
