/**
 * What a command of `npx quorate` is, and how one is run. A new one is an entry in `commands.ts`.
 *
 * Invariants:
 * 1. What a command tells goes to standard output; progress and errors go to standard error, an error on one line.
 * 2. It ends with 0 when it is done, 1 when it failed, 2 when it was called wrongly; one that runs a program ends as
 *    that does.
 */
import { createRequire } from 'node:module'
import { type ParseArgsConfig, parseArgs } from 'node:util'
import { InvalidArgumentError, isError, messageOf } from '../base/errors.js'
import type { Given } from './options.js'

export interface Command {
  /** What comes after the name, as the help shows it. */
  readonly usage: string
  /** One line. */
  readonly summary: string
  /** By name: what the help says of each. All of them take a value, but for `flags`. */
  readonly options: Readonly<Record<string, string>>
  readonly flags?: readonly string[]
  /** How many arguments there are beside the options, and how many more there may be; `true`: any number. */
  readonly arguments: number
  readonly more?: true | number
  /** Whole lines, for the help. */
  readonly examples: readonly string[]
  /**
   * Resolves to what is to be told, or to the exit code. A flag that is set is `true`. `print` is for those who tell
   * much: it resolves when there is room for more.
   */
  run(args: readonly string[], options: Given, print: Output['out']): Promise<string | number>
}

export type Commands = Readonly<Record<string, Command>>

export interface Output {
  out(line: string): unknown
  error(line: string): void
}

/** Runs one of the commands; resolves to the exit code. */
export async function runCommand(commands: Commands, words: readonly string[], output: Output): Promise<number> {
  const [name = '', ...rest] = words
  if (name === 'help' && rest.length > 0) return runCommand(commands, [rest[0]!, '--help'], output)
  if (name === '--version') {
    output.out((createRequire(import.meta.url)('../../../package.json') as { version: string }).version)
    return 0
  }
  const command = Object.hasOwn(commands, name) ? commands[name] : undefined
  if (command === undefined) {
    const isQuestion = ['', 'help', '--help', '-h'].includes(name)
    if (isQuestion) output.out(describeAll(commands))
    else output.error(`quorate: there is no command ${name}; quorate --help lists them`)
    return isQuestion ? 0 : 2
  }
  const end = rest.indexOf('--')
  const own = end < 0 ? rest : rest.slice(0, end)
  if (own.includes('--help') || own.includes('-h')) {
    output.out(describeOne(name, command))
    return 0
  }
  try {
    const { args, options } = parse(command, rest)
    const result = await command.run(args, options, (line) => output.out(line))
    if (typeof result === 'number') return result
    output.out(result)
    return 0
  } catch (error) {
    const isMisuse = error instanceof InvalidArgumentError
    const hint = isMisuse ? `; see quorate ${name} --help` : ''
    output.error(`quorate ${name}: ${describeError(error)}${hint}`)
    return isMisuse ? 2 : 1
  }
}

function parse(command: Command, words: readonly string[]) {
  const options: NonNullable<ParseArgsConfig['options']> = {}
  for (const option of Object.keys(command.options))
    options[option] = { type: command.flags?.includes(option) ? 'boolean' : 'string' }
  let parsed: ReturnType<typeof parseArgs>
  try {
    parsed = parseArgs({ args: [...words], options, allowPositionals: true })
  } catch (cause) {
    throw new InvalidArgumentError(messageOf(cause), 'INVALID_ARGUMENT', { cause })
  }
  const { length } = parsed.positionals
  const { more = 0 } = command
  if (length < command.arguments || (more !== true && length > command.arguments + more))
    throw new InvalidArgumentError(`expected ${command.usage}`)
  const given = Object.entries(parsed.values).map(([name, value]) => [name, `${value}`])
  return { args: parsed.positionals, options: Object.fromEntries(given) as Record<string, string | undefined> }
}

/** On one line, with its code. */
function describeError(error: unknown): string {
  const code = isError(error) ? (error as { code?: unknown }).code : undefined
  const text = messageOf(error).replace(/\s*\n\s*/g, ' ')
  return typeof code === 'string' && !text.includes(code) ? `${text} (${code})` : text
}

function describeAll(commands: Commands): string {
  const width = Math.max(...Object.keys(commands).map((name) => name.length))
  const lines = Object.entries(commands).map(([name, { summary }]) => `  ${name.padEnd(width)}  ${summary}`)
  const end = 'quorate COMMAND --help says more. Exit codes: 0 done, 1 not done (or nothing there), 2 called wrongly.'
  return ['quorate COMMAND …', '', ...lines, '', end].join('\n')
}

function describeOne(name: string, { usage, summary, options, examples }: Command): string {
  const width = Math.max(0, ...Object.keys(options).map((option) => option.length))
  const lines = Object.entries(options).map(([option, text]) => `  --${option.padEnd(width)}  ${text}`)
  const parts = [[`quorate ${name} ${usage}`], [summary], lines, examples.map((example) => `  ${example}`)]
  return parts
    .flatMap((part) => (part.length === 0 ? [] : ['', ...part]))
    .slice(1)
    .join('\n')
}
