/** Runs `quorate` as a child process: directly, in a shell pipeline, or on a terminal. */
import { type ChildProcess, spawn } from 'node:child_process'
import { once } from 'node:events'
import { fileURLToPath } from 'node:url'

export const main = fileURLToPath(new URL('../../bundle/command/main.js', import.meta.url))

export interface Ending {
  /** The exit code, or the signal that killed the process. */
  readonly code: number | string
  readonly out: string
  readonly error: string
}

/** Resolves when the process has ended and its output streams have closed. */
export async function endOf(child: ChildProcess): Promise<Ending> {
  const text = { out: '', error: '' }
  child.stdout?.setEncoding('utf8').on('data', (data) => (text.out += data))
  child.stderr?.setEncoding('utf8').on('data', (data) => (text.error += data))
  const [code, signal] = await once(child, 'close')
  return { code: code ?? signal, ...text }
}

/** Starts a command in `directory`, which is also its temporary directory. */
export function start(directory: string, ...words: string[]) {
  return spawn(process.execPath, [main, ...words], { cwd: directory, env: { ...process.env, TMPDIR: directory } })
}

function environment(directory: string, script: string): NodeJS.ProcessEnv {
  const SCRIPT = `set -o pipefail; quorate() { "$NODE" "$MAIN" "$@"; }; ${script}`
  return { ...process.env, TMPDIR: directory, NODE: process.execPath, MAIN: main, SHELL: '/bin/sh', SCRIPT }
}

/** Runs a Bash script in which `quorate` is the command. */
export function shell(cwd: string, script: string): Promise<Ending> {
  const env = environment(cwd, script)
  return endOf(spawn('bash', ['-c', env['SCRIPT']!], { cwd, env, stdio: ['ignore', 'pipe', 'pipe'] }))
}

/** Runs such a script on a pseudoterminal, with util-linux's `script`, and resolves to what the terminal received. */
export async function onTerminal(cwd: string, script: string): Promise<string> {
  const words = ['-qec', 'bash -c "$SCRIPT"', '/dev/null']
  const { out } = await endOf(spawn('script', words, { cwd, env: environment(cwd, script) }))
  return out.replaceAll('\r\n', '\n')
}
