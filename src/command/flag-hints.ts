/**
 * Adds to a message of the library what a user of the command line types for the options that it names, as in
 * "set `headerLine: 3` [command line: --header-line 3]".
 *
 * Invariants:
 * 1. The message itself never changes.
 * 2. If a message advises an option for running jobs that the command lacks, the addition says so.
 */

import { type NamedOption, optionsNamedIn } from '../base/message-text.js'
import { shellWord } from '../base/printable.js'
import { jobShapes } from '../mapreduce/api/option-shapes.js'
import { flagFor, hintOf, variableFor } from '../node/environment/option-settings.js'

/** The options of running a job. Those of a job's definition need no flag, because its module can set them. */
const runOptions: ReadonlySet<string> = new Set([
  ...Object.keys(jobShapes.fromFiles),
  'directoryTimeoutMs',
  'overwrite',
  'splitBytes',
  'skipBadRecords',
  'maxAttempts',
  'taskTimeoutMs',
  'taskHeapBytes',
  'taskMemoryBytes',
])

/** Returns the addition to a message that names these options. `flags` has a property for each flag of the command. */
export function flagHint(options: readonly NamedOption[], flags: object): string {
  return hintOf(
    'command line',
    options.map((option) => spellingOf(option, flags)),
  )
}

/** Adds the flags to a warning or a line of the log. */
export function withFlagHint(line: string, flags: object): string {
  return line + flagHint(optionsNamedIn(line), flags)
}

function spellingOf(option: NamedOption, flags: object): string | undefined {
  const { name, value } = option
  if (name === 'encryptionKey' && value === 'false' && 'unencrypted' in flags) return '--unencrypted'
  const flag = flagFor(name, flags)
  if (flag !== undefined) return `--${flag}${argumentOf(value)}`
  return runOptions.has(name) ? `no flag for \`${name}\`` : variableFor(option, process.env)
}

/** Converts a JavaScript literal to what a shell needs after the flag. */
function argumentOf(literal: string | undefined): string {
  if (literal === undefined || literal === 'true') return ''
  const strings = Array.from(
    literal.matchAll(/'((?:[^'\\]|\\.)*)'|"((?:[^"\\]|\\.)*)"/g),
    (found) => found[1] ?? found[2]!,
  )
  const text = strings.length === 0 ? literal : strings.join(',').replace(/\\([\\'"])/g, '$1')
  return ` ${text === '' ? 'none' : shellWord(text)}`
}
