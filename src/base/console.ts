/**
 * Redirects the `console` of jobs to standard error, so that a command's standard output holds only its result. On a
 * terminal, control characters are escaped, because a job may log its input.
 */
import { Console } from 'node:console'
import { Writable } from 'node:stream'
import { isatty } from 'node:tty'
import { getEnvironmentData, setEnvironmentData } from 'node:worker_threads'
import { printableLines } from './printable.js'

const redirectFlag = 'quorate: the console writes to standard error'

/** Redirects `console` in this thread, and in every thread started from it that calls `inheritConsole`. */
export function logToStandardError(): void {
  setEnvironmentData(redirectFlag, true)
  globalThis.console = new Console(isatty(2) ? escapingStandardError() : process.stderr)
}

export function inheritConsole(): void {
  if (getEnvironmentData(redirectFlag)) logToStandardError()
}

function escapingStandardError(): Writable {
  return new Writable({
    write(text, _encoding, done) {
      process.stderr.write(printableLines(String(text)))
      done()
    },
  })
}
