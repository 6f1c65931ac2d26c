/** The options of a command as the command line gave them, and the parsing of those that are integers. */
import { InvalidArgumentError } from '../base/errors.js'

/** Option values by name, without the leading dashes. A flag that is set has the value `'true'`. */
export type Given = Readonly<Record<string, string | undefined>>

export function timeoutOf(given: Given): { readonly timeoutMs?: number } {
  const timeoutMs = countOf(given, 'timeout-ms')
  return timeoutMs === undefined ? {} : { timeoutMs }
}

/** An option that is a whole number. */
export function countOf(given: Given, name: string, least = 0): number | undefined {
  const text = given[name]
  if (text === undefined) return undefined
  if (!/^[0-9]{1,12}$/.test(text) || Number(text) < least)
    throw new InvalidArgumentError(`--${name} is a whole number, not ${text}`)
  return Number(text)
}
