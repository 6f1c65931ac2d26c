/**
 * Defines a command of `npx quorate`, and parses and runs a command line. To add a command, list it in `commands.ts`.
 *
 * Invariants:
 * 1. Results go to standard output. Progress and errors go to standard error, and each error is one line
 *    without control characters, which adds the command's flags to the library's options that it names.
 * 2. The exit code is 0 for success, 1 for failure and 2 for a usage error. A command that runs a program exits with
 *    that program's code, and `check` exits with 3 if corruption remains.
 */

import { inspect, type ParseArgsConfig, parseArgs } from 'node:util'
import { InvalidArgumentError, isError, messageOf, QuorateError } from '../base/errors.js'
import { likelyName } from '../base/options/messages.js'
import { oneLine, printable } from '../base/printable.js'
import { release } from '../base/protocol.js'
import { checkVariables } from '../node/environment/variable-checks.js'
import { flagHint } from './flag-hints.js'
import { Stopped } from './interruption.js'
import { type CliOptions, valueSeparator } from './options.js'

export interface Command {
  /** The synopsis that follows the command's name in the help. Errors take the `<names>` of arguments from it. */
  readonly usage: string
  /** The help text of each option, by name. Every option takes a value, except those in `flags`. */
  readonly options: Readonly<Record<string, string>>
  readonly flags?: readonly string[]
  /** The options that may be given several times. `listOption` returns their values. */
  readonly repeatable?: readonly string[]
  /** The number of required positional arguments. `more` is the number of optional ones, or `true` for any number. */
  readonly arguments: number
  readonly more?: true | number
  /** Complete command lines for the help. */
  readonly examples: readonly string[]
  /**
   * Resolves to the text to print, or to the exit code. A command with long output calls `print` for each line and
   * awaits it, which provides backpressure.
   */
  run(args: readonly string[], options: CliOptions, print: Output['out']): Promise<string | number>
}

interface Entry {
  /** A one-line description. */
  readonly summary: string
  load(): Promise<Command>
}

/** The commands by the heading under which the help lists them, and then by name. */
export type Commands = Readonly<Record<string, Readonly<Record<string, Entry>>>>

export type LoadedCommand = Command & Pick<Entry, 'summary'>

const entriesOf = (commands: Commands) => new Map(Object.values(commands).flatMap((group) => Object.entries(group)))
const loaded = async ({ summary, load }: Entry): Promise<LoadedCommand> => ({ ...(await load()), summary })

/** Loads every command, in the order of the help. */
export async function loadAll(commands: Commands): Promise<Readonly<Record<string, LoadedCommand>>> {
  const all = await Array.fromAsync(entriesOf(commands), async ([name, entry]) => [name, await loaded(entry)])
  return Object.fromEntries(all)
}

export interface Output {
  out(line: string): unknown
  error(line: string): void
}

/**
 * Runs the command that a command line names, and resolves to the exit code. Rejects only with `Stopped`, or
 * if the command's module cannot be loaded.
 */
export async function runCommand(commands: Commands, argv: readonly string[], output: Output): Promise<number> {
  const [name = '', ...rest] = argv
  if (name === 'help' && rest.length > 0) return runCommand(commands, [rest[0]!, '--help'], output)
  if (name === '--version') {
    output.out(release)
    return 0
  }
  const entry = entriesOf(commands).get(name)
  if (entry === undefined) {
    if (['', 'help', '--help', '-h'].includes(name)) {
      output.out(describeAll(commands))
      return 0
    }
    const likely = likelyName(name, [...entriesOf(commands).keys()])
    const advice = likely === undefined ? '; quorate --help lists the commands' : `: did you mean ${likely}?`
    output.error(`quorate: Unknown command "${printable(name)}"${advice}`)
    return 2
  }
  const command = await loaded(entry)
  const end = rest.indexOf('--')
  const ownArgs = end < 0 ? rest : rest.slice(0, end)
  if (ownArgs.includes('--help') || ownArgs.includes('-h')) {
    output.out(describeOne(name, command))
    return 0
  }
  try {
    const { args, options } = parse(command, rest)
    checkVariables(process.env)
    const result = await command.run(args, options, (line) => output.out(line))
    if (typeof result === 'number') return result
    await output.out(result)
    return 0
  } catch (error) {
    if (error instanceof Stopped) throw error
    const isUsageError = error instanceof InvalidArgumentError
    const hint = isUsageError ? `; see quorate ${name} --help` : ''
    output.error(`quorate ${name}: ${describeError(error, command.options)}${hint}`)
    return isUsageError ? 2 : 1
  }
}

function parse(command: Command, argv: readonly string[]) {
  const options: NonNullable<ParseArgsConfig['options']> = {}
  for (const option of Object.keys(command.options))
    options[option] = {
      type: command.flags?.includes(option) ? 'boolean' : 'string',
      multiple: command.repeatable?.includes(option) ?? false,
    }
  checkFlagNames(argv, options)
  let parsed: ReturnType<typeof parseArgs>
  try {
    parsed = parseArgs({ args: [...argv], options, allowPositionals: true })
  } catch (cause) {
    throw new InvalidArgumentError(messageOf(cause), 'INVALID_ARGUMENT', { cause })
  }
  checkArguments(command, parsed.positionals)
  const values = Object.entries(parsed.values).map(([name, value]) => [name, [value].flat().join(valueSeparator)])
  return { args: parsed.positionals, options: Object.fromEntries(values) as Record<string, string | undefined> }
}

/** Names the first argument that is missing or surplus. The usage also has flags, which the message must not ask for. */
function checkArguments({ usage, arguments: required, more = 0 }: Command, args: readonly string[]): void {
  const names = usage.match(/(?<!--[\w-]+ )<[^<>]+>/g) ?? []
  if (args.length < required) throw new InvalidArgumentError(`The argument ${names[args.length]} is missing`)
  const surplus = more === true ? undefined : args[required + more]
  if (surplus === undefined) return
  const expected = names.length === 0 ? 'no arguments' : `only ${names.join(' and ')}`
  throw new InvalidArgumentError(`Unexpected argument ${JSON.stringify(surplus)}: the command takes ${expected}`)
}

/** Node.js would advise passing the unknown flag as an argument. That suits only a word with one dash, such as -5. */
function checkFlagNames(argv: readonly string[], options: NonNullable<ParseArgsConfig['options']>): void {
  for (const token of parseArgs({ args: [...argv], options, strict: false, tokens: true }).tokens) {
    if (token.kind !== 'option' || !token.rawName.startsWith('--') || Object.hasOwn(options, token.name)) continue
    const likely = likelyName(token.name, Object.keys(options))
    throw new InvalidArgumentError(`Unknown option '${token.rawName}'${likely ? `: did you mean --${likely}?` : ''}`)
  }
}

/** Formats any thrown value on one line, with those of `flags` that it concerns, and with its code. */
export function describeError(error: unknown, flags: object = {}): string {
  if (!isError(error)) return oneLine(typeof error === 'string' ? error : inspect(error))
  const { code, errors } = error as { code?: unknown; errors?: unknown }
  // An AggregateError often has no message of its own.
  const members = Array.isArray(errors) ? errors.map((each) => describeError(each, flags)) : []
  const hint = error instanceof QuorateError ? flagHint(error.namedOptions, flags) : ''
  const text = String(error.message) || members.join('; ') || error.name
  return oneLine(typeof code === 'string' && !text.includes(code) ? `${text}${hint} (${code})` : text + hint)
}

function describeAll(commands: Commands): string {
  const width = Math.max(...[...entriesOf(commands).keys()].map((name) => name.length))
  const lines = Object.entries(commands).flatMap(([heading, group]) => [
    '',
    `${heading}:`,
    ...Object.entries(group).map(([name, { summary }]) => `  ${name.padEnd(width)}  ${summary}`),
  ])
  const end = 'Run quorate COMMAND --help for details. Exit codes: 0 success, 1 failure (or not found), 2 usage error.'
  return ['quorate COMMAND …', ...lines, '', end].join('\n')
}

function describeOne(name: string, { usage, summary, options, examples }: LoadedCommand): string {
  const width = Math.max(0, ...Object.keys(options).map((option) => option.length))
  const lines = Object.entries(options).map(([option, text]) => `  --${option.padEnd(width)}  ${text}`)
  const parts = [[`quorate ${name} ${usage}`.trim()], [summary], lines, examples.map((example) => `  ${example}`)]
  return parts
    .flatMap((part) => (part.length === 0 ? [] : ['', ...part]))
    .slice(1)
    .join('\n')
}
