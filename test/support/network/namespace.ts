/**
 * Namespace owns one Linux network namespace, and runs commands in it.
 *
 * Invariants:
 * 1. The namespace has no name. Only a file descriptor of this process and the processes inside keep it alive, so the
 *    kernel removes it, with its links and rules, even if this process is killed.
 * 2. A command runs in this namespace or not at all.
 */
import { closeSync, openSync } from 'node:fs'
import { endOf, exitOf, spawnChild, watchOutput } from '../child.js'

/** A program and its arguments. */
export type Command = readonly [string, ...string[]]

/** Runs a command, and resolves to its output. Rejects with its error output if it fails. */
export async function run([program, ...args]: Command, input = ''): Promise<string> {
  const child = spawnChild(program, args)
  // The exit code reports why a command did not read its input.
  child.stdin.on('error', () => {}).end(input)
  const { code, out, error } = await endOf(child)
  if (code !== 0) throw new Error(`\`${program} ${args.join(' ')}\` exited with ${code}: ${error.trim()}`)
  return out
}

export class Namespace {
  #descriptor: number | null

  private constructor(descriptor: number) {
    this.#descriptor = descriptor
  }

  static async create(): Promise<Namespace> {
    const shell = spawnChild('unshare', ['--net', 'sh', '-c', 'echo entered; read -r _'])
    // Until the shell runs, its process is still in the machine's own namespace.
    await watchOutput(shell.stdout)(/entered/)
    const namespace = new Namespace(openSync(`/proc/${shell.pid}/ns/net`, 'r'))
    shell.stdin.end()
    await exitOf(shell)
    return namespace
  }

  /** The file by which other programs refer to the namespace. */
  get path(): string {
    if (this.#descriptor === null) throw new Error('The network namespace is closed')
    return `/proc/${process.pid}/fd/${this.#descriptor}`
  }

  /** Returns a command that runs a program in the namespace. The program keeps the process id and the IPC channel. */
  command(...command: Command): Command {
    return ['nsenter', `--net=${this.path}`, ...command]
  }

  /** Passes lines of configuration to a tool inside the namespace. */
  async configure(tool: 'ip' | 'tc' | 'bridge' | 'nft', lines: readonly string[]): Promise<void> {
    const script = `${lines.join('\n')}\n`
    await (tool === 'nft' ? run(this.command(tool, script)) : run(this.command(tool, '-batch', '-'), script))
  }

  close(): void {
    if (this.#descriptor !== null) closeSync(this.#descriptor)
    this.#descriptor = null
  }
}
