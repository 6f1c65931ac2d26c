/** Redirects the `console` of jobs to standard error, so that a command's standard output holds only its result. */
import { Console } from 'node:console'
import { getEnvironmentData, setEnvironmentData } from 'node:worker_threads'

const redirectFlag = 'quorate: the console writes to standard error'

/** Redirects `console` in this thread, and in every thread started from it that calls `inheritConsole`. */
export function logToStandardError(): void {
  setEnvironmentData(redirectFlag, true)
  globalThis.console = new Console(process.stderr)
}

export function inheritConsole(): void {
  if (getEnvironmentData(redirectFlag)) logToStandardError()
}
