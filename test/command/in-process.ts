/**
 * Runs commands in the test's process, which costs a fraction of starting one. That suits a test whose subject is what
 * a command prints or does, but not its signals, its standard input, or a result that it streams to standard output.
 *
 * Invariant: commands run one at a time, because they share the environment, the working directory and standard error.
 */
import { loadAll, runCommand } from '../../src/command/command.js'
import { commands } from '../../src/command/commands.js'
import type { Ending } from '../support/child.js'

let previous: Promise<unknown> = Promise.resolve()

/** Runs a command in `directory`, which is also its temporary directory, with further environment `variables`. */
export function inProcess(
  directory: string,
  words: readonly string[],
  variables: NodeJS.ProcessEnv = {},
): Promise<Ending> {
  const ending = previous.then(() => run(directory, words, { TMPDIR: directory, ...variables }))
  previous = ending.catch(() => {})
  return ending
}

async function run(directory: string, words: readonly string[], variables: NodeJS.ProcessEnv): Promise<Ending> {
  const [cwd, env] = [process.cwd(), { ...process.env }]
  const { write, isTTY } = process.stderr
  let [out, error] = ['', '']
  process.chdir(directory)
  Object.assign(process.env, variables)
  const capture = (text: string) => {
    error += text
    return true
  }
  Object.assign(process.stderr, { write: capture, isTTY: false })
  try {
    const output = { out: (line: string) => (out += `${line}\n`), error: (line: string) => (error += `${line}\n`) }
    const code = await runCommand(commands, words, output)
    return { code, out, error }
  } finally {
    Object.assign(process.stderr, { write, isTTY })
    for (const name of Object.keys(variables)) delete process.env[name]
    Object.assign(process.env, env)
    process.chdir(cwd)
  }
}

export const allCommands = await loadAll(commands)
