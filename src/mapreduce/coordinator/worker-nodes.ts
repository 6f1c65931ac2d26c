/**
 * WorkerNodes is a coordinator's view of the nodes that may run its job's tasks: which of them have the job, how many
 * workers they have, and which are lost. It discovers the nodes and sends the heartbeats.
 *
 * Invariants:
 * 1. A node is lost if it has missed several heartbeats and has not responded for `nodeTimeoutMs`, or if it responds as
 *    another incarnation. From then on, nothing that it did in that session counts.
 * 2. A lost node is still polled, and returns in a new session when it responds.
 * 3. Peers that join while the job runs are used.
 * 4. All usable nodes have the same version of the job: this node's if it runs tasks, or else the first to respond.
 */

import { isDeepStrictEqual } from 'node:util'
import { inBackground } from '../../base/background.js'
import { ControlLoop } from '../../base/control-loop.js'
import { InvalidArgumentError, QuorateError } from '../../base/errors.js'
import { protocol } from '../../base/protocol.js'
import { JobFailedError } from '../api/errors.js'
import { stagesOf } from '../api/job-options.js'
import type { PeerAddress } from '../api/runner-context.js'
import { Method } from '../protocol/methods.js'
import { describeReply, describeRequest, heartbeatReply, heartbeatRequest } from '../protocol/task-messages.js'
import type { JobDescription } from '../task/run-task.js'
import type { AttemptName } from '../worker/task-outputs.js'
import type { CoordinatorOptions } from './coordinator-options.js'

export interface WorkerNode {
  readonly id: string
  readonly address: string
  /** `pending`: the node has not responded yet. `unsuitable`: it does not have the job, or runs no tasks. */
  state: 'pending' | 'usable' | 'unsuitable' | 'lost'
  workers: number
  incarnation: string
  session: number
  lastHeardMs: number
  /** The number of requests that have failed since `lastHeardMs`. */
  missedRequests: number
  /** The number of attempts that were assigned to the node in this session and have not ended. */
  running: number
  /** The node gets no task before this time, because it refused one. */
  notBeforeMs: number
  /** The error that keeps the node from loading the job, although the job is registered there. */
  loadError: QuorateError | undefined
  /** Whether the node is unsuitable only because its job differs from that of the run. */
  hasOtherVersion?: boolean
}

interface NodeListener {
  /** Called and awaited before a node that has the job is used for the first time. */
  readonly onFirstContact: (node: WorkerNode) => Promise<void>
  /** Called when a node becomes usable, for the first time or after it was lost. */
  readonly onUsable: (node: WorkerNode, description: JobDescription) => void
  readonly onLost: (node: WorkerNode) => void
  /** Called with the attempts in a node's heartbeat response, and the time at which the heartbeat was sent. */
  readonly onAttempts: (node: WorkerNode, attempts: readonly AttemptName[], sentMs: number) => void
}

const maxMissedHeartbeats = 3

export class WorkerNodes {
  readonly #options: CoordinatorOptions
  readonly #listener: NodeListener
  readonly #nodes = new Map<string, WorkerNode>()
  readonly #cancels = new Map<string, () => void>()
  readonly #loop: ControlLoop
  #lastUsableMs: number
  /** How the first usable node described the job. All other nodes must agree with it. */
  #description: JobDescription | undefined
  /** This node's latest request to itself. */
  #ownPoll: Promise<void> | undefined

  constructor(options: CoordinatorOptions, listener: NodeListener) {
    this.#options = options
    this.#loop = new ControlLoop(options.runtime, () => this.#discover())
    this.#listener = listener
    this.#lastUsableMs = options.runtime.nowMs()
  }

  start(): void {
    this.#discover()
  }

  stop(): void {
    this.#loop.close()
    for (const cancel of this.#cancels.values()) cancel()
  }

  /** Ends all sessions, which discards all work, and chooses the version of the job again. */
  reset(): void {
    this.#description = undefined
    this.#lastUsableMs = this.#options.runtime.nowMs()
    for (const node of this.all) {
      this.markLost(node)
      this.#add(node)
    }
  }

  get all(): readonly WorkerNode[] {
    return [...this.#nodes.values()]
  }

  get(id: string): WorkerNode | undefined {
    return this.#nodes.get(id)
  }

  /** How long there has been no usable node. */
  get idleMs(): number {
    if (this.all.some(({ state }) => state === 'usable')) this.#lastUsableMs = this.#options.runtime.nowMs()
    return this.#options.runtime.nowMs() - this.#lastUsableMs
  }

  /** Whether every known node has responded that it cannot run the job. */
  get noneHasJob(): boolean {
    return this.#nodes.size > 0 && this.all.every(({ state }) => state === 'unsuitable')
  }

  #discover(): void {
    const { peers, timing } = this.#options
    for (const { id, address } of peers()) {
      const known = this.#nodes.get(id)
      if (known?.address === address) continue
      // A node may return at another address. For this job, that is the next session of the same node.
      if (known !== undefined) this.markLost(known)
      this.#add({ id, address })
    }
    this.#loop.wakeWithin(timing.heartbeatMs * 2)
  }

  #add({ id, address }: PeerAddress): void {
    this.#cancels.get(id)?.()
    const session = (this.#nodes.get(id)?.session ?? 0) + 1
    const node: WorkerNode = {
      id,
      address,
      state: 'pending',
      workers: 0,
      incarnation: '',
      session,
      lastHeardMs: 0,
      missedRequests: 0,
      running: 0,
      notBeforeMs: 0,
      loadError: undefined,
    }
    this.#nodes.set(id, node)
    this.#poll(node)
  }

  #poll(node: WorkerNode): void {
    const { runtime, timing } = this.#options
    const usable = node.state === 'usable'
    const poll = usable ? this.#heartbeat(node) : this.#describe(node)
    if (node.id === this.#options.nodeId) this.#ownPoll = poll
    const rescheduled = poll.finally(() => {
      if (this.#loop.signal.aborted || this.#nodes.get(node.id) !== node) return
      // An unsuitable node can get the job only by restarting, so it is polled less often.
      const delayMs = node.state === 'unsuitable' ? timing.heartbeatMs * 10 : timing.heartbeatMs
      this.#cancels.set(
        node.id,
        runtime.schedule(delayMs, () => this.#poll(node)),
      )
    })
    inBackground(rescheduled)
  }

  /** Requests the description of the job. A chain has the input of its first job and the output of its last. */
  async #requestDescription({ address }: WorkerNode): Promise<ReturnType<typeof describeReply.decode>> {
    const { messenger, timing, record } = this.#options
    const replaced = record?.history.replacedJobs?.[0]
    if (replaced !== undefined)
      throw new InvalidArgumentError(
        `An earlier release began this run with your job "${replaced}", which has the name of a built-in job: rename it, and run it again`,
        'INVALID_JOB',
      )
    // A node must have all jobs of a chain.
    const jobs = stagesOf(this.#options.job).map(({ job }) => job)
    // The response may have to wait for a task process to load the job.
    const requestOptions = { timeoutMs: timing.nodeTimeoutMs * 2 }
    const request = async (job: string) => {
      const payload = describeRequest.encode({ job, protocolVersion: protocol.latest })
      return describeReply.decode(await messenger.request(address, Method.describe, payload, requestOptions))
    }
    const first = await request(jobs[0]!)
    let { job } = first
    for (const name of jobs.slice(1)) {
      const { job: next } = await request(name)
      const version = job?.version && `${job.version} ${next?.version}`
      job = job && next && { ...job, keys: next.keys, sorted: next.sorted, writes: next.writes, version }
    }
    return { ...first, job }
  }

  async #describe(node: WorkerNode): Promise<void> {
    const { runtime, nodeId } = this.#options
    try {
      const reply = await this.#requestDescription(node)
      if (this.#description === undefined && node.id !== nodeId) await this.#ownPoll
      if (this.#loop.signal.aborted || this.#nodes.get(node.id) !== node) return
      node.lastHeardMs = runtime.nowMs()
      node.missedRequests = 0
      node.incarnation = reply.incarnation
      node.workers = reply.workers
      node.hasOtherVersion = reply.job !== undefined && !this.#admits(reply.job)
      if (reply.job === undefined || reply.workers === 0 || node.hasOtherVersion) {
        node.state = 'unsuitable'
        return
      }
      if (node.state !== 'lost') await this.#listener.onFirstContact(node)
      if (this.#loop.signal.aborted || this.#nodes.get(node.id) !== node) return
      node.state = 'usable'
      node.loadError = undefined
      this.#lastUsableMs = runtime.nowMs()
      this.#listener.onUsable(node, reply.job)
    } catch (error) {
      node.missedRequests++
      // A node that refuses this caller, or cannot load the job's module, is treated like a node without the job.
      if (error instanceof QuorateError && error.code === 'NOT_ALLOWED') {
        const message =
          'A client with restricted permissions cannot run jobs on the cluster: use the credentials of a node'
        node.loadError = new JobFailedError('NO_WORKERS', message, this.#options.jobId)
      } else if (isInvalid(error)) node.loadError = error
      else return
      node.state = 'unsuitable'
    }
  }

  #admits(description: JobDescription): boolean {
    if (this.#description !== undefined) return isDeepStrictEqual(description, this.#description)
    const { record } = this.#options
    const { version } = description
    // Releases up to 0.2.0 recorded a journal but no version, which no node's version can equal.
    const hasBegun = record !== undefined && (record.history.version !== undefined || record.journal.length > 0)
    if (hasBegun && version !== record.history.version) return false
    this.#description = description
    record?.note({ version })
    return true
  }

  async #heartbeat(node: WorkerNode): Promise<void> {
    const { messenger, runtime, jobId, timing } = this.#options
    const sentMs = runtime.nowMs()
    const { session } = node
    try {
      const timeoutMs = Math.min(timing.nodeTimeoutMs / 2, timing.heartbeatMs * 4)
      const reply = heartbeatReply.decode(
        await messenger.request(node.address, Method.heartbeat, heartbeatRequest.encode({ jobId, session }), {
          timeoutMs,
        }),
      )
      if (this.#loop.signal.aborted || node.session !== session) return
      this.recordResponse(node, reply.incarnation)
      if (node.session === session) this.#listener.onAttempts(node, reply.attempts, sentMs)
    } catch {
      if (this.#loop.signal.aborted || node.session !== session) return
      // Several misses are required. Otherwise a stall of this process, after which all timers fire at once, would look
      // like the death of the other node.
      if (++node.missedRequests >= maxMissedHeartbeats && runtime.nowMs() - node.lastHeardMs >= timing.nodeTimeoutMs)
        this.markLost(node)
    }
  }

  /** Records a response from a node. A new incarnation means that the node has restarted, and so is lost. */
  recordResponse(node: WorkerNode, incarnation: string): void {
    if (incarnation !== node.incarnation) this.markLost(node)
    else {
      node.lastHeardMs = this.#options.runtime.nowMs()
      node.missedRequests = 0
    }
  }

  /** Declares a node lost, which ends its session. */
  markLost(node: WorkerNode): void {
    if (node.state !== 'usable') return
    node.state = 'lost'
    node.session++
    node.running = 0
    this.#listener.onLost(node)
  }
}

function isInvalid(error: unknown): error is QuorateError {
  return error instanceof QuorateError && ['INVALID_JOB', 'UNKNOWN_METHOD', 'INVALID_ARGUMENT'].includes(error.code)
}
