/**
 * WorkerNodes is a coordinator's view of the nodes that may run its job's tasks: which of them have the job, how many
 * threads they have, and which are lost. It discovers the nodes and sends the heartbeats.
 *
 * Invariants:
 * 1. A node is lost if it has missed several heartbeats and has not responded for `nodeTimeoutMs`, or if it responds as
 *    another incarnation. From then on, nothing that it did in that session counts.
 * 2. A lost node is still polled, and returns in a new session when it responds.
 * 3. Peers that join while the job runs are used.
 */
import { QuorateError } from '../../base/errors.js'
import type { Runtime } from '../../base/runtime.js'
import type { JobMessenger, PeerAddress } from '../protocol/peers.js'
import { beatReply, beatRequest, describeReply, describeRequest, Method } from '../protocol/task-messages.js'
import type { JobDescription } from '../task/thread.js'
import type { AttemptName } from '../worker/task-outputs.js'

export interface Member {
  readonly id: string
  readonly address: string
  /** `pending`: the node has not responded yet. `unsuitable`: it does not have the job, or runs no tasks. */
  state: 'pending' | 'usable' | 'unsuitable' | 'lost'
  workers: number
  incarnation: string
  session: number
  lastHeardMs: number
  /** The number of requests that have failed since `lastHeardMs`. */
  missed: number
  /** The number of attempts that were assigned to the node in this session and have not ended. */
  running: number
  /** The node gets no task before this time, because it refused one. */
  notBeforeMs: number
  /** The error that keeps the node from loading the job, although the job is registered there. */
  problem: QuorateError | undefined
}

export interface MembersOptions {
  readonly messenger: JobMessenger
  readonly runtime: Runtime
  readonly peers: () => readonly PeerAddress[]
  readonly jobId: string
  /** The names of the jobs in the chain, in order. A node must have all of them. */
  readonly jobs: readonly string[]
  readonly heartbeatMs: number
  readonly nodeTimeoutMs: number
  /** Called and awaited before a node that has the job is used for the first time. */
  readonly onMet: (member: Member) => Promise<void>
  /** Called when a node becomes usable, for the first time or after it was lost. */
  readonly onUsable: (member: Member, description: JobDescription) => void
  readonly onLost: (member: Member) => void
  /** Called with the attempts in a node's heartbeat response, and the time at which the heartbeat was sent. */
  readonly onAttempts: (member: Member, attempts: readonly AttemptName[], askedMs: number) => void
}

const missedBeats = 3

export class Members {
  readonly #options: MembersOptions
  readonly #members = new Map<string, Member>()
  readonly #cancels = new Map<string, () => void>()
  #cancelDiscovery: () => void = () => {}
  #closed = false
  #lastUsableMs: number

  constructor(options: MembersOptions) {
    this.#options = options
    this.#lastUsableMs = options.runtime.nowMs()
  }

  start(): void {
    this.#discover()
  }

  stop(): void {
    this.#closed = true
    this.#cancelDiscovery()
    for (const cancel of this.#cancels.values()) cancel()
  }

  get all(): readonly Member[] {
    return [...this.#members.values()]
  }

  get(id: string): Member | undefined {
    return this.#members.get(id)
  }

  /** How long there has been no usable node. */
  get idleMs(): number {
    if (this.all.some(({ state }) => state === 'usable')) this.#lastUsableMs = this.#options.runtime.nowMs()
    return this.#options.runtime.nowMs() - this.#lastUsableMs
  }

  /** Whether every known node has responded that it cannot run the job. */
  get nobodyHasIt(): boolean {
    return this.#members.size > 0 && this.all.every(({ state }) => state === 'unsuitable')
  }

  #discover(): void {
    const { peers, runtime, heartbeatMs } = this.#options
    for (const { id, address } of peers()) {
      const known = this.#members.get(id)
      if (known?.address === address) continue
      // A node may return at another address. For this job, that is the next session of the same node.
      if (known !== undefined) {
        this.#cancels.get(id)?.()
        this.lose(known)
      }
      const session = (known?.session ?? 0) + 1
      const member: Member = {
        id,
        address,
        state: 'pending',
        workers: 0,
        incarnation: '',
        session,
        lastHeardMs: 0,
        missed: 0,
        running: 0,
        notBeforeMs: 0,
        problem: undefined,
      }
      this.#members.set(id, member)
      this.#ask(member)
    }
    this.#cancelDiscovery = runtime.schedule(heartbeatMs * 2, () => this.#discover())
  }

  #ask(member: Member): void {
    const { runtime, heartbeatMs } = this.#options
    const usable = member.state === 'usable'
    void (usable ? this.#beat(member) : this.#describe(member)).finally(() => {
      if (this.#closed || this.#members.get(member.id) !== member) return
      // An unsuitable node can get the job only by restarting, so it is polled less often.
      const delayMs = member.state === 'unsuitable' ? heartbeatMs * 10 : heartbeatMs
      this.#cancels.set(
        member.id,
        runtime.schedule(delayMs, () => this.#ask(member)),
      )
    })
  }

  /** Requests the description of the job. A chain has the input of its first job and the output of its last. */
  async #askForJobs({ address }: Member): Promise<ReturnType<typeof describeReply.decode>> {
    const { messenger, jobs, nodeTimeoutMs } = this.#options
    // The response may have to wait for a worker thread to load the job.
    const limit = { timeoutMs: nodeTimeoutMs * 2 }
    const ask = async (job: string) =>
      describeReply.decode(await messenger.request(address, Method.describe, describeRequest.encode({ job }), limit))
    const first = await ask(jobs[0]!)
    let { job } = first
    for (const name of jobs.slice(1)) {
      const { job: next } = await ask(name)
      job = job && next && { ...job, keys: next.keys, sorted: next.sorted }
    }
    return { ...first, job }
  }

  async #describe(member: Member): Promise<void> {
    const { runtime, onUsable } = this.#options
    try {
      const reply = await this.#askForJobs(member)
      if (this.#closed || this.#members.get(member.id) !== member) return
      member.lastHeardMs = runtime.nowMs()
      member.missed = 0
      member.incarnation = reply.incarnation
      member.workers = reply.workers
      if (reply.job === undefined || reply.workers === 0) {
        member.state = 'unsuitable'
        return
      }
      if (member.state === 'pending') await this.#options.onMet(member)
      if (this.#closed || this.#members.get(member.id) !== member) return
      member.state = 'usable'
      member.problem = undefined
      this.#lastUsableMs = runtime.nowMs()
      onUsable(member, reply.job)
    } catch (error) {
      member.missed++
      // A node that responds but cannot load the job's module is treated like a node without the job.
      if (!isInvalid(error)) return
      member.state = 'unsuitable'
      member.problem = error
    }
  }

  async #beat(member: Member): Promise<void> {
    const { messenger, runtime, jobId, nodeTimeoutMs, heartbeatMs, onAttempts } = this.#options
    const askedMs = runtime.nowMs()
    const { session } = member
    try {
      const timeoutMs = Math.min(nodeTimeoutMs / 2, heartbeatMs * 4)
      const reply = beatReply.decode(
        await messenger.request(member.address, Method.beat, beatRequest.encode({ jobId, session }), { timeoutMs }),
      )
      if (this.#closed || member.session !== session) return
      this.heard(member, reply.incarnation)
      if (member.session === session) onAttempts(member, reply.attempts, askedMs)
    } catch {
      if (this.#closed || member.session !== session) return
      // Several misses are required. Otherwise a stall of this process, after which all timers fire at once, would look
      // like the death of the other node.
      if (++member.missed >= missedBeats && runtime.nowMs() - member.lastHeardMs >= nodeTimeoutMs) this.lose(member)
    }
  }

  /** Records a response from a node. A new incarnation means that the node has restarted, and so is lost. */
  heard(member: Member, incarnation: string): void {
    if (incarnation !== member.incarnation) this.lose(member)
    else {
      member.lastHeardMs = this.#options.runtime.nowMs()
      member.missed = 0
    }
  }

  /** Declares a node lost, which ends its session. */
  lose(member: Member): void {
    if (member.state !== 'usable') return
    member.state = 'lost'
    member.session++
    member.running = 0
    this.#options.onLost(member)
  }
}

function isInvalid(error: unknown): error is QuorateError {
  return error instanceof QuorateError && ['INVALID_JOB', 'UNKNOWN_METHOD', 'INVALID_ARGUMENT'].includes(error.code)
}
