/** What a command says on standard error while it works: one line of progress, and warnings. */
import { oneLine } from '../base/printable.js'

const eraseLine = '\r\u001b[K'

/** Replaces the line of progress. It writes nothing if there is no terminal. */
export function showProgress(text: string): void {
  if (process.stderr.isTTY) process.stderr.write(eraseLine + text)
}

export function warn(command: string, text: string): void {
  showProgress('')
  process.stderr.write(`quorate ${command}: ${oneLine(text)}\n`)
}

/** Formats a number with a noun whose plural ends in "s": `1 key`, `2 keys`. */
export function countOf(count: number, noun: string): string {
  return `${count} ${noun}${count === 1 ? '' : 's'}`
}
