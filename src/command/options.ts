/** The options of a command as the command line gave them, and the parsing of integers and lists. */
import { InvalidArgumentError } from '../base/errors.js'

/** Option values by name, without the leading dashes. A flag that is set has the value `'true'`. */
export type CliOptions = Readonly<Record<string, string | undefined>>

/** Joins the values of a repeated option. No argument of a process can contain this character. */
export const valueSeparator = '\0'

/** Returns the values of a repeatable option. */
export function listOption(cliOptions: CliOptions, name: string): string[] {
  return cliOptions[name]?.split(valueSeparator) ?? []
}

export function timeoutOf(cliOptions: CliOptions): { readonly timeoutMs?: number } {
  const timeoutMs = integerOption(cliOptions, 'timeout-ms')
  return timeoutMs === undefined ? {} : { timeoutMs }
}

/** Parses an integer option. Returns undefined if the option is absent. */
export function integerOption(cliOptions: CliOptions, name: string, min = 0): number | undefined {
  const text = cliOptions[name]
  if (text === undefined) return undefined
  if (!/^[0-9]{1,12}$/.test(text) || Number(text) < min)
    throw new InvalidArgumentError(`Expected --${name} to be an integer of at least ${min}, got "${text}"`)
  return Number(text)
}
