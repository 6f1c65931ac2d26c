/**
 * LockedProgram: the program that `quorate lock` runs, with the processes that it starts: a script's work is done by
 * those.
 *
 * Invariants:
 * 1. When the lock is lost, or the program ends after a signal, all of them are told to end, and killed if they do not.
 * 2. When this process dies, by SIGKILL too, they are killed: nobody renews the lock any more.
 *
 * They are a process group. Node.js makes one only together with a session, which has no terminal. So at a terminal,
 * which itself sends Ctrl-C to all, and on Windows, the program alone is reached.
 */
import { type ChildProcess, spawn } from 'node:child_process'
import { once } from 'node:events'
import { constants } from 'node:os'
import { isatty } from 'node:tty'
import { pause } from '../base/pacer.js'
import { keepProcessAlive, systemRuntime } from '../base/runtime.js'
import { whenAborted } from '../base/signals.js'

/** What they have to end in. */
export const graceMs = 5000
const pollMs = 20
const isWindows = process.platform === 'win32'

export class LockedProgram {
  readonly #child: ChildProcess
  readonly #isGroup = !isWindows && !isatty(0)
  #isSignalled = false
  #ending: Promise<void> | undefined

  constructor(program: string, words: readonly string[], env: NodeJS.ProcessEnv) {
    this.#child = spawn(program, words, { stdio: 'inherit', env, detached: this.#isGroup })
  }

  /** Passes a signal on. Those of a keyboard go to all: a shell waits for its command to die of them. */
  pass(signal: NodeJS.Signals): void {
    this.#isSignalled = true
    if (signal === 'SIGINT' || signal === 'SIGQUIT') this.#signalAll(signal)
    else this.#child.kill(signal)
  }

  /** Resolves to the exit code that a shell would give. Ends the program when `held` aborts. */
  async exitCode(held: AbortSignal): Promise<number> {
    const watchdog = this.#startWatchdog()
    const letGo = keepProcessAlive()
    const forget = whenAborted(held, () => void this.#end())
    if (held.aborted) void this.#end()
    try {
      const [code, signal] = (await once(this.#child, 'exit')) as [number | null, NodeJS.Signals]
      await (code === null || this.#isSignalled ? this.#end() : this.#ending)
      return code ?? 128 + constants.signals[signal]
    } finally {
      forget()
      letGo()
      watchdog?.kill('SIGKILL')
    }
  }

  /** A shell that reads from this process, and so learns of its death. */
  #startWatchdog(): ChildProcess | undefined {
    const { pid } = this.#child
    if (isWindows || pid === undefined) return undefined
    const script = `read line; kill -s KILL -- ${this.#isGroup ? -pid : pid}`
    const watchdog = spawn('/bin/sh', ['-c', script], { stdio: ['pipe', 'ignore', 'ignore'], detached: true })
    // Some containers have no shell.
    return watchdog.on('error', () => {})
  }

  #end(): Promise<void> {
    this.#ending ??= (async () => {
      const endMs = systemRuntime.nowMs() + graceMs
      this.#signalAll('SIGTERM')
      while (this.#signalAll(0) && systemRuntime.nowMs() < endMs) await pause(systemRuntime, pollMs)
      this.#signalAll('SIGKILL')
    })()
    return this.#ending
  }

  /** Returns whether anybody was there. */
  #signalAll(signal: NodeJS.Signals | 0): boolean {
    const { pid } = this.#child
    if (pid === undefined) return false
    try {
      return this.#isGroup ? process.kill(-pid, signal) : this.#child.kill(signal)
    } catch {
      return false
    }
  }
}
