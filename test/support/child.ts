/**
 * Starts, observes and stops the child processes of tests: nodes, local stores, clients and commands.
 *
 * Invariants:
 * 1. Waiting for a message or for output fails when the child exits without it.
 * 2. A child is killed when this process exits. With a reaper, that also holds if this process is killed.
 */
import {
  type ChildProcess,
  type ChildProcessWithoutNullStreams,
  type Serializable,
  type SpawnOptions,
  spawn,
} from 'node:child_process'
import { once } from 'node:events'
import type { Readable } from 'node:stream'
import { fileURLToPath } from 'node:url'
import { until } from './conditions.js'
import type { Reaper } from './reaper.js'

export interface ChildOptions extends SpawnOptions {
  readonly reaper?: Reaper | undefined
}

/** The exit code, or the signal that killed the process. */
export type ExitStatus = number | string

export interface Ending {
  readonly code: ExitStatus
  readonly out: string
  readonly error: string
}

const children = new Set<ChildProcess>()
process.on('exit', () => {
  for (const child of children) child.kill('SIGKILL')
})

/** Starts a command. Its standard streams are pipes, unless `stdio` is set. */
export function spawnChild(
  command: string,
  args: readonly string[],
  options?: ChildOptions & { stdio?: never },
): ChildProcessWithoutNullStreams
export function spawnChild(command: string, args: readonly string[], options: ChildOptions): ChildProcess
export function spawnChild(command: string, args: readonly string[], { reaper, ...options }: ChildOptions = {}) {
  const child = spawn(command, args, options)
  const { pid } = child
  // The command could not be started, which its `error` event reports.
  if (pid === undefined) return child
  children.add(child)
  reaper?.add('process', pid)
  return child.once('exit', () => {
    children.delete(child)
    reaper?.remove('process', pid)
  })
}

/** Starts a Node.js program with an IPC channel. Its output goes to that of this process. */
export function forkChild(program: string | URL, args: readonly string[] = [], options?: ChildOptions): ChildProcess {
  const path = typeof program === 'string' ? program : fileURLToPath(program)
  return spawnChild(process.execPath, [path, ...args], { stdio: ['pipe', 'inherit', 'inherit', 'ipc'], ...options })
}

/** Returns whether the child has yet to exit. A suspended child counts as running. */
export function isRunning(child: ChildProcess): boolean {
  return child.exitCode === null && child.signalCode === null
}

/** Sends a message, which is dropped if the child has died. */
export function sendTo(child: ChildProcess, message: Serializable): void {
  child.send(message, () => {})
}

/** Waits for the next message that matches. Messages that arrived before the call are not considered. */
export function nextMessage<T>(child: ChildProcess, matches: (message: T) => boolean = () => true): Promise<T> {
  return new Promise((resolve, reject) => {
    const onExit = () => {
      const command = child.spawnargs.join(' ')
      reject(new Error(`${command} exited with ${child.exitCode ?? child.signalCode} before the expected message`))
    }
    const onMessage = (message: unknown) => {
      if (!matches(message as T)) return
      child.off('message', onMessage).off('exit', onExit).off('error', reject)
      resolve(message as T)
    }
    if (isRunning(child)) child.on('message', onMessage).once('exit', onExit).once('error', reject)
    else onExit()
  })
}

/** Collects an output stream, and returns a function that waits until the output so far matches a pattern. */
export function watchOutput(stream: Readable): (pattern: RegExp) => Promise<RegExpExecArray> {
  let output = ''
  stream.setEncoding('utf8').on('data', (text) => (output += text))
  return async (pattern) => {
    await until(
      () => pattern.test(output) || stream.closed,
      () => output,
    )
    const match = pattern.exec(output)
    if (match === null) throw new Error(`The output ended without matching ${pattern}: ${output}`)
    return match
  }
}

/** Waits for the child to exit, unless it has exited already. */
export async function exitOf(child: ChildProcess): Promise<ExitStatus> {
  if (isRunning(child)) await once(child, 'exit')
  return child.exitCode ?? child.signalCode!
}

/** Collects the output of a running child, and resolves when the child has exited and its output has closed. */
export async function endOf(child: ChildProcess): Promise<Ending> {
  const text = { out: '', error: '' }
  child.stdout?.setEncoding('utf8').on('data', (data) => (text.out += data))
  child.stderr?.setEncoding('utf8').on('data', (data) => (text.error += data))
  const [code, signal] = await once(child, 'close')
  return { code: code ?? signal, ...text }
}

/** Sends a signal if the child is still running, and waits for its exit. */
export function killChild(child: ChildProcess, signal: NodeJS.Signals = 'SIGKILL'): Promise<ExitStatus> {
  child.kill(signal)
  return exitOf(child)
}
