/** Where the `console` of jobs writes. The standard output of a command is its result, and nothing else. */
import { Console } from 'node:console'
import { getEnvironmentData, setEnvironmentData } from 'node:worker_threads'

const mark = 'quorate: the console writes to standard error'

/** In this thread, and in those that it starts and that call `inheritConsole`. */
export function logToStandardError(): void {
  setEnvironmentData(mark, true)
  globalThis.console = new Console(process.stderr)
}

export function inheritConsole(): void {
  if (getEnvironmentData(mark)) logToStandardError()
}
