/**
 * Rewrites the messages of the library, which name options in backticks, for the command line: `headerLine` becomes
 * --header-line, and `encoding: 'utf-16'` becomes --encoding utf-16.
 *
 * Invariants:
 * 1. Text in double quotes, which is how messages show the user's data, never changes.
 * 2. A message does not advise an option for running jobs that the command lacks. That advice is removed.
 */
import { jobShapes } from '../mapreduce/api/option-shapes.js'

/** The flags whose names are not the option's name in kebab case. */
const renamed: Readonly<Record<string, string>> = {
  location: 'data',
  restoreFrom: 'restore',
  taskHeapBytes: 'task-heap',
  temporaryFolder: 'temporary',
}

/** The options of running a job. Those of a job's definition are left alone, because its module can still set them. */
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

const quoted = /("(?:[^"\\]|\\.)*")/.source
const option = /`(\w+)(?:\.nodes|: ([^`]+))?`(?: (?:in|of) fromFiles)?/.source
const quotedOrOption = new RegExp(`${quoted}|${option}`, 'g')
/** A clause starts at a colon, a semicolon, a sentence, an alternative, the failed task or the error code. */
const quotedOrClauseStart = new RegExp(
  `${quoted}|\`[^\`]*\`|([:;.] |, or | \\(in \\w+-\\d+ on node | \\([A-Z_]+\\)$)`,
  'g',
)

/** `flags` has a property for each flag of the command. */
export function withFlags(message: string, flags: object): string {
  if (!message.includes('`')) return message
  let result = ''
  /** The punctuation of a removed clause, which an alternative to that clause inherits. */
  let lead: string | undefined
  for (const [start, clause] of clausesOf(message)) {
    let isPossible = true
    const rewritten = clause.replace(quotedOrOption, (text, _quoted, name?: string, value?: string) => {
      if (name === undefined) return text
      if (name === 'encryptionKey') return value === 'false' ? '--unencrypted' : 'QUORATE_ARCHIVE_KEY'
      const flag = Object.hasOwn(renamed, name) ? renamed[name]! : kebabCase(name)
      if (Object.hasOwn(flags, flag)) return `--${flag}${argumentOf(value)}`
      if (name === 'longDowntime') return 'QUORATE_LONG_DOWNTIME'
      if (runOptions.has(name)) isPossible = false
      return text
    })
    if (isPossible || start === '') {
      result += (start === ', or ' ? (lead ?? start) : start) + rewritten
      lead = undefined
    } else if (start !== ', or ') lead = start
  }
  return result.replace(/(pass the output of `\w+`) to the job/, '$1 to standard input')
}

function* clausesOf(message: string): Generator<[start: string, clause: string]> {
  let start = ''
  let from = 0
  for (const { 2: next, index } of message.matchAll(quotedOrClauseStart)) {
    if (next === undefined) continue
    yield [start, message.slice(from, index)]
    start = next
    from = index + next.length
  }
  yield [start, message.slice(from)]
}

function kebabCase(name: string): string {
  return name.replace(/[A-Z]/g, (letter) => `-${letter.toLowerCase()}`)
}

/** Converts a JavaScript literal to what a shell needs after the flag. */
function argumentOf(literal: string | undefined): string {
  if (literal === undefined || literal === 'true') return ''
  const strings = Array.from(
    literal.matchAll(/'((?:[^'\\]|\\.)*)'|"((?:[^"\\]|\\.)*)"/g),
    (found) => found[1] ?? found[2]!,
  )
  const text = strings.length === 0 ? literal : strings.join(',').replace(/\\([\\'"])/g, '$1')
  if (text === '') return ' none'
  if (/^[\w-][\w.,-]*$/.test(text)) return ` ${text}`
  return text.includes("'") ? ` "${text}"` : ` '${text}'`
}
