/**
 * Redirects the `console` of jobs to standard error, so that a command's standard output holds only its result. On a
 * terminal, control characters are escaped, because a job may log its input.
 */
import { Console } from 'node:console'
import { Writable } from 'node:stream'
import { StringDecoder } from 'node:string_decoder'
import { isatty } from 'node:tty'
import { printableLines } from './printable.js'

let isRedirected = false

/** Redirects `console` in this process, and all output of its task processes. */
export function logToStandardError(): void {
  isRedirected = true
  globalThis.console = new Console(jobOutput('stderr'))
}

/** Returns the stream to which a standard stream of a job is written. */
export function jobOutput(name: 'stdout' | 'stderr'): NodeJS.WritableStream {
  if (!isRedirected) return process[name]
  if (!isatty(2)) return process.stderr
  const decoder = new StringDecoder()
  return new Writable({
    write(bytes, _encoding, done) {
      process.stderr.write(printableLines(decoder.write(bytes)))
      done()
    },
  })
}
