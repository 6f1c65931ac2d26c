/**
 * DigestService serves the requests with which replicas are compared. It owns the node's digest jobs, and limits their
 * number, their checkpoints and their rate.
 *
 * Invariants:
 * 1. Only a request starts work. A job ends, and releases its checkpoint, when its caller closes it or goes silent, or
 *    when the node closes.
 * 2. Digests never hold all of the node's checkpoints, so a follower can always get a Raft snapshot.
 * 3. Every request is idempotent.
 */
import { inBackground } from '../../base/background.js'
import { CorruptionError, messageOf, OverloadedError } from '../../base/errors.js'
import { Pacer } from '../../base/pacer.js'
import type { Cancel } from '../../base/runtime.js'
import { pause, yieldTick } from '../../base/waiting.js'
import type { NodeContext } from '../../transport/rpc/node-context.js'
import type { CallerLoad } from '../caller-load.js'
import type { HeldState, RaftSnapshots } from '../raft-snapshots.js'
import type { ReplicaFailure } from './corrupt-state.js'
import { type DigestEnvironment, DigestJob } from './digest-job.js'
import {
  type DigestRequest,
  type DigestResponse,
  type DigestResult,
  DigestStep,
  decodeDigestRequest,
  digestMethod,
  encodeDigestResponse,
} from './digest-messages.js'
import { FileVerification, type FileVerificationOptions } from './file-verification.js'

/** The rate of all background digests of a node together. */
export const backgroundBytesPerSecond = 4 * 1024 * 1024
/** A job ends if no request for it arrives for this long. */
export const jobIdleMs = 20_000
const maxJobs = 16
const maxCheckpoints = 2

export interface DigestServiceOptions
  extends FileVerificationOptions,
    Pick<NodeContext, 'nodeId' | 'runtime' | 'messenger'> {
  readonly engine: FileVerificationOptions['engine'] & {
    readonly raftSnapshots: RaftSnapshots
    readonly load: CallerLoad
    failedReplicas(): ReplicaFailure[]
  }
  readonly ownership: { readonly shards: number }
}

export class DigestService {
  readonly #options: DigestServiceOptions
  readonly #environment: DigestEnvironment
  readonly #backgroundPacer: Pacer
  /** By id. A job stays here after it has ended, so that a repeated request gets its outcome. */
  readonly #jobs = new Map<string, { readonly job: DigestJob; cancelExpiry: Cancel }>()
  readonly #running = new Set<DigestJob>()
  #checkpoints = 0
  #isClosed = false

  constructor(options: DigestServiceOptions) {
    this.#options = options
    const { messenger, ownership, runtime } = options
    this.#backgroundPacer = new Pacer(runtime, backgroundBytesPerSecond)
    this.#environment = {
      runtime,
      shards: ownership.shards,
      files: new FileVerification(options),
      hold: (group) => this.#hold(group),
      rest: (work, signal) => this.#rest(work, signal),
      absenceOf: (group) => this.#absenceOf(group),
    }
    messenger.handle(digestMethod, async (_from, request) =>
      encodeDigestResponse(await this.#respond(decodeDigestRequest(request))),
    )
  }

  async #respond(request: DigestRequest): Promise<DigestResponse> {
    const { nodeId, engine, runtime } = this.#options
    const { node, id, group, step } = request
    if (node !== nodeId) return { outcome: 'none', reason: `The address of node ${node} now belongs to node ${nodeId}` }
    if (this.#isClosed) return { outcome: 'none', reason: 'The node is closing' }
    if (step === DigestStep.close) this.#end(id)
    let entry = this.#jobs.get(id)
    if (entry === undefined) {
      if (step !== DigestStep.verify)
        return { outcome: 'none', reason: 'The node has restarted, or its digest has expired' }
      const reason = this.#environment.files.takeFinding(request.checkId, group)
      if (reason !== undefined) return { outcome: 'corrupt', reason }
      const replica = engine.host.replica(group)
      if (replica === undefined || replica.stopped) return this.#absenceOf(group)
      if (this.#jobs.size >= maxJobs) throw new OverloadedError(`The node already has ${maxJobs} digests in progress`)
      const job = new DigestJob(this.#environment, replica, request)
      this.#running.add(job)
      inBackground(job.ended.then(() => this.#running.delete(job)))
      entry = { job, cancelExpiry: () => {} }
      this.#jobs.set(id, entry)
    }
    entry.cancelExpiry()
    entry.cancelExpiry = runtime.schedule(jobIdleMs, () => this.#end(id))
    return entry.job.respond(request)
  }

  #end(id: string): void {
    const entry = this.#jobs.get(id)
    this.#jobs.delete(id)
    entry?.cancelExpiry()
    entry?.job.cancel()
  }

  #absenceOf(group: number): DigestResult {
    const failure = this.#options.engine.failedReplicas().find((each) => each.group === group)
    if (failure?.stage === 'corrupt') return { outcome: 'corrupt', reason: failure.error.message }
    return { outcome: 'none', reason: `The node has no running replica of group ${group}` }
  }

  async #hold(group: number): Promise<HeldState> {
    if (this.#checkpoints >= maxCheckpoints)
      throw new OverloadedError(`The node is already computing ${maxCheckpoints} digests`)
    this.#checkpoints++
    try {
      const held = await this.#options.engine.raftSnapshots.hold(group, { isFresh: true })
      const close = () => {
        this.#checkpoints--
        held.close()
      }
      return { ...held, close }
    } catch (cause) {
      this.#checkpoints--
      if (cause instanceof CorruptionError || cause instanceof OverloadedError) throw cause
      throw new Error(`The node could not make a checkpoint: ${messageOf(cause)}`, { cause })
    }
  }

  #rest({ bytes, workMs, isUrgent }: Parameters<DigestEnvironment['rest']>[0], signal: AbortSignal): Promise<void> {
    const { engine, runtime } = this.#options
    if (!isUrgent && bytes > 0) return this.#backgroundPacer.consume(bytes, signal)
    const pauseMs = engine.load.pauseMsAfter(workMs)
    return pauseMs > 0 ? pause(runtime, pauseMs, signal) : yieldTick(runtime)
  }

  /** Cancels all jobs, and waits until they have stopped reading. Call it before the engine closes. */
  async close(): Promise<void> {
    this.#isClosed = true
    for (const id of this.#jobs.keys()) this.#end(id)
    await Promise.all([...this.#running].map(({ ended }) => ended))
  }
}
