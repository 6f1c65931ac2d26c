/**
 * Runs a quorate node in a child process, for tests that kill, pause or starve it. NodeProcess starts this file with
 * the options as JSON in the first argument. Over IPC, the child reports `ready` or the reason why it could not open,
 * handles commands, and forwards its `failure` and `refused` events.
 *
 * Invariant: a start fails if the node does not run in the thread that was chosen for it.
 */

import type { ChildProcess } from 'node:child_process'
import { subscribe } from 'node:diagnostics_channel'
import { readSync } from 'node:fs'
import { setTimeout as sleep } from 'node:timers/promises'
import { fileURLToPath } from 'node:url'
import {
  type BootstrapOptions,
  type ClusterNode,
  type DiagnosticsMessage,
  type EngineTuning,
  type Node,
  type NodeStatus,
  openNode,
  QuorateError,
  type Refusal,
} from 'quorate'
import { type TcpRefusal, tcp } from 'quorate/transport/tcp'
import { isTransient } from '../../src/base/retry.js'
import { type ExitStatus, exitOf, forkChild, killChild, nextMessage, sendTo } from './child.js'
import type { Reaper } from './reaper.js'

export interface NodeProcessOptions {
  readonly id: string
  readonly location: string
  readonly listen: string
  /** The advertised address if it differs from `listen`, which is the case behind a proxy. */
  readonly advertise?: string
  /** The cluster's secret, which encrypts its connections. */
  readonly secret?: string
  readonly bootstrap?: BootstrapOptions
  readonly seeds?: readonly string[]
  readonly zone?: string
  readonly archive?: { readonly to: string; readonly intervalMs: number } | undefined
  readonly rejoinIfCorrupt?: boolean
  readonly tuning?: Partial<EngineTuning>
  /** The name of a bug to inject (injected-bug.ts). */
  readonly bug?: string | undefined
}

export interface NodeProcessContext {
  readonly environment?: Readonly<Record<string, string>>
  readonly reaper?: Reaper
  /** Called for each start. Returns whether the node runs on a worker thread. Default: always, as in an application. */
  readonly chooseThread?: () => boolean
}

/** One period in which the application blocks its event loop, and the pause that follows it. */
export interface Block {
  readonly blockMs: number
  readonly pauseMs: number
}

type ToChild = 'status' | 'leave' | { readonly blocks: readonly Block[] } | 'hold'

/** An error in a form that can be sent over IPC. */
export interface SerializedError {
  readonly name: string
  readonly code: string | null
  readonly message: string
  readonly cause?: string
}

/** A node's status with a serializable failure, and the cluster members that the node knows. */
export interface ProcessStatus extends Omit<NodeStatus, 'failure'> {
  readonly nodes: readonly ClusterNode[]
  readonly failure: SerializedError | null
}

/** The node could not be opened; `code` is the code of its error. */
export class StartFailedError extends Error {
  readonly code: string | null

  constructor({ name, code, message }: SerializedError) {
    super(`${name}: ${message}`)
    this.code = code
  }
}

type FromChild =
  | { readonly type: 'ready' }
  | { readonly type: 'blocking' | 'unblocked' }
  | { readonly type: 'broken'; readonly error: SerializedError }
  | { readonly type: 'failure'; readonly error: SerializedError }
  | { readonly type: 'corrupt-file'; readonly text: string }
  | { readonly type: 'refused'; readonly kind: Refusal['kind'] | TcpRefusal; readonly detail: string }
  | { readonly type: 'status'; readonly status: ProcessStatus }

const file = fileURLToPath(import.meta.url)

export class NodeProcess {
  /** Failure events since the last start. */
  readonly failures: SerializedError[] = []
  /** The messages of all CORRUPTION errors and all warnings about corrupt files. A restart does not clear them. */
  readonly corruptions: string[] = []
  /**
   * The refusals since the last start: the node's `refused` events, and the reasons why its transport closed
   * connections.
   */
  readonly refusals: { readonly kind: Refusal['kind'] | TcpRefusal; readonly detail: string }[] = []
  /** Whether the node of the last start runs on a worker thread. */
  thread = true
  readonly #chooseThread: () => boolean
  readonly #environment: Readonly<Record<string, string>>
  readonly #reaper: Reaper | undefined
  #options: NodeProcessOptions
  #child: ChildProcess | null = null
  #isPaused = false
  #isBlocked = false
  #waitingForStatus: ((status: ProcessStatus) => void)[] = []

  constructor(options: NodeProcessOptions, context: NodeProcessContext = {}) {
    this.#chooseThread = context.chooseThread ?? (() => true)
    this.#options = options
    this.#environment = context.environment ?? {}
    this.#reaper = context.reaper
  }

  get options(): NodeProcessOptions {
    return this.#options
  }

  /** Sets the options for the next start. Throws while the process is running. */
  set options(options: NodeProcessOptions) {
    if (this.#child !== null)
      throw new Error(`Cannot change the options of node process ${this.id} while it is running`)
    this.#options = options
  }

  get id(): string {
    return this.#options.id
  }

  get running(): boolean {
    return this.#child !== null
  }

  /** Whether the process cannot respond, because it is suspended or `whileBlocked` holds its event loop. */
  get paused(): boolean {
    return this.#isPaused || this.#isBlocked
  }

  get pid(): number | undefined {
    return this.#child?.pid
  }

  /** Returns a second, stopped process with the same context, and with the same options apart from `changes`. */
  cloneWith(changes: Partial<NodeProcessOptions>): NodeProcess {
    const reaper = this.#reaper
    return new NodeProcess(
      { ...this.#options, ...changes },
      { chooseThread: this.#chooseThread, ...(reaper && { reaper }) },
    )
  }

  /** Starts the process and resolves when its node is open; rejects with StartFailedError when it cannot be opened. */
  async start(): Promise<void> {
    if (this.#child !== null) throw new Error(`Node process ${this.id} is already running`)
    this.failures.length = 0
    this.refusals.length = 0
    this.thread = this.#chooseThread()
    const child = forkChild(file, [JSON.stringify({ ...this.options, thread: this.thread })], {
      reaper: this.#reaper,
      env: { ...process.env, ...this.#environment },
      // Ctrl-C reaches only the harness, which then stops its nodes cleanly.
      detached: true,
    })
    this.#child = child
    // A write fails if the process has died, which its exit reports.
    child.stdin?.on('error', () => {})
    child.once('exit', () => {
      this.#child = null
      for (const resolveStatus of this.#waitingForStatus.splice(0)) resolveStatus(stoppedStatus(this.id))
    })
    child.on('message', (message: FromChild) => this.#onMessage(message))
    const outcome = await nextMessage<FromChild>(child, ({ type }) => type === 'ready' || type === 'broken')
    if (outcome.type !== 'broken') return
    // The rejection waits for the exit, because only then is the data directory unlocked.
    await exitOf(child)
    throw new StartFailedError(outcome.error)
  }

  #onMessage(message: FromChild): void {
    if ('error' in message && message.error.code === 'CORRUPTION') this.corruptions.push(message.error.message)
    if (message.type === 'failure') this.failures.push(message.error)
    else if (message.type === 'corrupt-file') this.corruptions.push(message.text)
    else if (message.type === 'refused') this.refusals.push({ kind: message.kind, detail: message.detail })
    else if (message.type === 'status')
      for (const resolveStatus of this.#waitingForStatus.splice(0)) resolveStatus(message.status)
  }

  /**
   * Requests the node's status. A paused node responds once it is resumed. A node that is down, or dies in the
   * meantime, is reported without replicas.
   */
  status(): Promise<ProcessStatus> {
    const child = this.#child
    if (child === null) return Promise.resolve(stoppedStatus(this.id))
    return new Promise((resolve) => {
      this.#waitingForStatus.push(resolve)
      sendTo(child, 'status')
    })
  }

  /** Sends a signal and waits for the process to exit. */
  async kill(signal: NodeJS.Signals = 'SIGKILL'): Promise<void> {
    if (this.#child === null) return
    this.#isPaused = false
    await killChild(this.#child, signal)
  }

  /**
   * Shuts down gracefully: the process closes its node and exits. Resolves to the exit code, which is 0 if everything
   * could be written.
   */
  async close(): Promise<ExitStatus> {
    return this.#child === null ? 0 : killChild(this.#child, 'SIGTERM')
  }

  /**
   * Makes the node remove itself from the cluster, close and exit, as a SIGTERM handler does when a cluster scales in.
   * Resolves to the exit code.
   */
  async leave(): Promise<ExitStatus> {
    const child = this.#child
    if (child === null) throw new Error(`Node process ${this.id} cannot leave, because it is not running`)
    sendTo(child, 'leave')
    return exitOf(child)
  }

  /** Makes the application block its event loop for each of the periods. Resolves after the last one. */
  async block(blocks: readonly Block[]): Promise<void> {
    await this.#request({ blocks }, 'unblocked')
  }

  /** Runs `work` while the application's event loop is blocked from before its start until after its end. */
  async whileBlocked(work: () => Promise<void>): Promise<void> {
    const child = this.#child
    await this.#request('hold', 'blocking')
    this.#isBlocked = true
    try {
      await work()
    } finally {
      this.#isBlocked = false
      child?.stdin?.write('x')
    }
  }

  /** Sends a command and waits for a message. Rejects if the process exits first. */
  #request(command: ToChild, response: FromChild['type']): Promise<FromChild> {
    const child = this.#child
    if (child === null) return Promise.reject(new Error(`Node process ${this.id} is not running`))
    sendTo(child, command)
    return nextMessage<FromChild>(child, ({ type }) => type === response)
  }

  /** Suspends the process with SIGSTOP. Its connections stay open. */
  pause(): void {
    this.#isPaused = true
    this.#child?.kill('SIGSTOP')
  }

  /** Resumes the process with SIGCONT. */
  resume(): void {
    this.#isPaused = false
    this.#child?.kill('SIGCONT')
  }
}

function stoppedStatus(id: string): ProcessStatus {
  return {
    id,
    role: 'member',
    state: 'member',
    clusterId: '',
    problems: [],
    groups: [],
    jobs: [],
    troubles: [],
    nodes: [],
    failure: { name: 'Gone', code: 'GONE', message: 'The process is not running' },
    logWrites: 0,
    thread: false,
  }
}

function describe(error: unknown): SerializedError {
  if (!(error instanceof Error)) return { name: 'unknown', code: null, message: String(error) }
  const code = error instanceof QuorateError ? error.code : null
  const { cause } = error
  return { name: error.name, code, message: error.message, ...(cause instanceof Error ? { cause: cause.message } : {}) }
}

/** Removes this node from the cluster, retrying indefinitely because the quorum may be briefly unavailable. */
async function removeItself(node: Node): Promise<void> {
  for (;;) {
    try {
      return await node.cluster.remove(node.id)
    } catch (error) {
      // Another fault may keep a node down for a while.
      const isRefused = (error as { code?: unknown }).code === 'QUORUM_AT_RISK'
      if (!isRefused && !isTransient(error, { idempotent: false })) throw error
    }
  }
}

/** Blocks the event loop without using the processor. */
async function blockEventLoop(blocks: readonly Block[]): Promise<void> {
  for (const { blockMs, pauseMs } of blocks) {
    Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, blockMs)
    await sleep(pauseMs)
  }
}

async function main(options: NodeProcessOptions & { readonly thread: boolean }): Promise<void> {
  const { id, location, listen, advertise, secret, bootstrap, seeds, rejoinIfCorrupt, tuning, thread } = options
  const send = (message: FromChild) => {
    if (process.connected) process.send!(message)
  }
  // Damage that is handled without stopping a replica causes only a warning.
  subscribe('quorate', (message) => {
    const { text } = message as DiagnosticsMessage
    if (/\bthe file \S+ of the [\w ]+ (was|is) corrupt|has moved its corrupt data/.test(text))
      send({ type: 'corrupt-file', text })
  })
  process.on('disconnect', () => process.exit(0))
  try {
    const api = options.bug ? (await import('./injected-bug.js')).injectBug(options.bug) : { openNode, tcp }
    const node = await api.openNode({
      id,
      location,
      thread,
      zone: options.zone,
      archive: options.archive,
      transport: api.tcp({
        listen,
        advertise,
        ...(secret === undefined ? {} : { secret }),
        onRefused: (kind, _remote, detail) => send({ type: 'refused', kind, detail }),
      }),
      ...(bootstrap === undefined ? {} : { bootstrap }),
      ...(seeds === undefined ? {} : { seeds }),
      ...(rejoinIfCorrupt === undefined ? {} : { rejoinIfCorrupt }),
      ...(tuning === undefined ? {} : { tuning }),
    })
    const { failure, thread: actual } = node.status()
    if (actual !== thread) throw new Error(`${id} was opened with thread: ${thread}, but reports ${actual}`)
    if (failure !== null) send({ type: 'failure', error: describe(failure) })
    node.on('failure', (error) => send({ type: 'failure', error: describe(error) }))
    node.on('refused', ({ kind, detail }) => send({ type: 'refused', kind, detail }))
    const end = (shutdown: Promise<void>) => {
      shutdown.then(
        () => process.exit(0),
        (error: unknown) => {
          process.stderr.write(`${id} could not be closed: ${error instanceof Error ? error.stack : String(error)}\n`)
          process.exit(3)
        },
      )
    }
    process.on('message', (command: ToChild) => {
      if (typeof command === 'object')
        return void blockEventLoop(command.blocks).then(() => send({ type: 'unblocked' }))
      // The read blocks until the parent writes a byte or dies.
      if (command === 'hold')
        return void process.send!({ type: 'blocking' } satisfies FromChild, () => readSync(0, Buffer.alloc(1)))
      if (command === 'leave') return end(removeItself(node).then(() => node.close()))
      const status = node.status()
      const failure = status.failure === null ? null : describe(status.failure)
      send({ type: 'status', status: { ...status, failure, nodes: node.cluster.nodes() } })
    })
    process.on('SIGTERM', () => end(node.close()))
    send({ type: 'ready' })
  } catch (error) {
    process.send!({ type: 'broken', error: describe(error) } satisfies FromChild, () => process.exit(1))
  }
}

if (process.argv[1] === file) await main(JSON.parse(process.argv[2]!))
