/**
 * LockedProgram is the program that `quorate lock` runs, together with its descendants, which do the work of a script.
 *
 * Invariants:
 * 1. When the lock is lost, or the program exits after a request to stop, all of these processes get SIGTERM, and then
 *    SIGKILL if they do not exit.
 * 2. When this process dies, even by SIGKILL, they are killed, because nothing renews the lock any more.
 *
 * The processes form a process group. Node.js can create a group only along with a new session, which has no
 * controlling terminal. So on a terminal (which itself sends Ctrl-C to all of them) and on Windows, only the program
 * itself is signalled.
 */
import { type ChildProcess, spawn } from 'node:child_process'
import { once } from 'node:events'
import { isatty } from 'node:tty'
import { inBackground } from '../base/background.js'
import { pollUntil } from '../base/retry.js'
import { keepProcessAlive, systemRuntime } from '../base/runtime.js'
import { whenAborted } from '../base/signals.js'
import { availableSignals, exitCodeOf, terminatingSignals } from './interruption.js'

/** The time between SIGTERM and SIGKILL. */
export const graceMs = 5000
const pollMs = 20
const isWindows = process.platform === 'win32'
const stopRequests: readonly NodeJS.Signals[] = ['SIGHUP', 'SIGINT', 'SIGQUIT', 'SIGTERM']

/**
 * SIGCHLD and SIGPIPE are not forwarded, because this process gets them for its own children and sockets. On a terminal
 * the job control signals reach the program directly, and must stop this process too, or the shell would not return.
 */
export const forwardedSignals = [
  ...terminatingSignals,
  ...availableSignals('SIGUSR1', 'SIGWINCH', 'SIGCONT', 'SIGURG', 'SIGXFSZ', 'SIGINFO'),
  ...(isatty(0) ? [] : availableSignals('SIGTSTP', 'SIGTTIN', 'SIGTTOU')),
]

export class LockedProgram {
  readonly #child: ChildProcess
  readonly #isGroup = !isWindows && !isatty(0)
  #isAskedToStop = false
  #termination: Promise<void> | undefined

  constructor(program: string, args: readonly string[], env: NodeJS.ProcessEnv) {
    this.#child = spawn(program, args, { stdio: 'inherit', env, detached: this.#isGroup })
  }

  /**
   * Forwards a signal. Keyboard signals go to the whole group, because a shell waits for its command to die of them.
   */
  forwardSignal(signal: NodeJS.Signals): void {
    this.#isAskedToStop ||= stopRequests.includes(signal)
    if (signal === 'SIGINT' || signal === 'SIGQUIT') this.#signalAll(signal)
    else this.#child.kill(signal)
  }

  /** Resolves to the exit code as a shell would report it. Terminates the program when `lockLost` aborts. */
  async exitCode(lockLost: AbortSignal): Promise<number> {
    const watchdog = this.#startWatchdog()
    const cancelKeepAlive = keepProcessAlive()
    const stopListening = whenAborted(lockLost, () => inBackground(this.#terminate()))
    if (lockLost.aborted) inBackground(this.#terminate())
    try {
      const [code, signal] = (await once(this.#child, 'exit')) as [number | null, NodeJS.Signals]
      await (code === null || this.#isAskedToStop ? this.#terminate() : this.#termination)
      return code ?? exitCodeOf(signal)
    } finally {
      stopListening()
      cancelKeepAlive()
      watchdog?.kill('SIGKILL')
    }
  }

  /**
   * Starts a shell that reads a pipe from this process, and kills the program when this process dies and the pipe
   * closes.
   */
  #startWatchdog(): ChildProcess | undefined {
    const { pid } = this.#child
    if (isWindows || pid === undefined) return undefined
    const script = `read line; kill -s KILL -- ${this.#isGroup ? -pid : pid}`
    const watchdog = spawn('/bin/sh', ['-c', script], { stdio: ['pipe', 'ignore', 'ignore'], detached: true })
    // Some containers have no shell.
    return watchdog.on('error', () => {})
  }

  #terminate(): Promise<void> {
    this.#termination ??= (async () => {
      this.#signalAll('SIGTERM')
      await pollUntil({ runtime: systemRuntime, delayMs: pollMs, timeoutMs: graceMs }, () => !this.#signalAll(0))
      this.#signalAll('SIGKILL')
    })()
    return this.#termination
  }

  /** Returns whether any process received the signal. */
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
