import { fileURLToPath } from 'node:url'
import { type Ending, endOf, spawnChild } from '../support/child.js'

export const main = fileURLToPath(new URL('../../bundle/command/main.js', import.meta.url))

/** Starts a command in `directory`, which is also its temporary directory. */
export function start(directory: string, ...words: string[]) {
  return spawnChild(process.execPath, [main, ...words], { cwd: directory, env: { ...process.env, TMPDIR: directory } })
}

function environment(directory: string, script: string): NodeJS.ProcessEnv {
  const SCRIPT = `set -o pipefail; quorate() { "$NODE" "$MAIN" "$@"; }; ${script}`
  return { ...process.env, TMPDIR: directory, NODE: process.execPath, MAIN: main, SHELL: '/bin/sh', SCRIPT }
}

/** Runs a Bash script in which `quorate` is the command. */
export function shell(cwd: string, script: string): Promise<Ending> {
  const env = environment(cwd, script)
  return endOf(spawnChild('bash', ['-c', env['SCRIPT']!], { cwd, env, stdio: ['ignore', 'pipe', 'pipe'] }))
}

/** Runs such a script on a pseudoterminal, with util-linux's `script`, and resolves to what the terminal received. */
export async function onTerminal(cwd: string, script: string): Promise<string> {
  const words = ['-qec', 'bash -c "$SCRIPT"', '/dev/null']
  const { out } = await endOf(spawnChild('script', words, { cwd, env: environment(cwd, script) }))
  return out.replaceAll('\r\n', '\n')
}
