/**
 * Collects the digests of a group's replicas at one log index (docs/internals/replica-checks.md). It takes all replicas
 * through the steps of src/engine/corruption together, and chooses the index from their responses.
 *
 * Invariants:
 * 1. All digests in a result belong to its index, which is at least what any of those replicas had applied at the call.
 * 2. A replica that fails or does not respond gets the outcome `none`, and the others continue without it.
 */
import { ClosedError, messageOf, RefusedError } from '../../base/errors.js'
import type { NodeId } from '../../base/node-id.js'
import { retry } from '../../base/retry.js'
import { linkSignals } from '../../base/signals.js'
import {
  type DigestProgress,
  type DigestResponse,
  type DigestResult,
  DigestStep,
  decodeDigestResponse,
  digestMethod,
  encodeDigestRequest,
  type ReplicaDigest,
} from '../../engine/corruption/digest-messages.js'
import type { ClusterContext } from '../../shard/router.js'
import { requireAddress } from '../../transport/rpc/node-context.js'

/** A round of requests takes about the sum of these two at most, which must be well below `jobIdleMs`. */
const requestTimeoutMs = 3000
const retryTimeoutMs = 4000
const retryDelayMs = 200

export interface GroupDigestRequest {
  readonly group: number
  /** The nodes whose replicas are asked. The calling node may be one of them. */
  readonly nodes: readonly NodeId[]
  /** The same for all groups of one check, so that each node verifies its files only once. */
  readonly checkId: string
  /** Whether the replicas should work at the on-demand rate. It is called for every request, so it may change. */
  readonly isUrgent: () => boolean
  readonly signal: AbortSignal
  /** Called about twice a second with the progress of the slowest replica. */
  readonly onProgress?: ((progress: DigestProgress) => void) | undefined
}

export interface GroupDigests {
  /** The log index of the digests, or 0 if no replica got as far as a checkpoint. */
  readonly index: number
  /** In the order of the requested nodes. */
  readonly replicas: ReplicaDigest[]
}

/**
 * Rejects only with the signal's reason, with ClosedError, or with RefusedError `NOT_ALLOWED`.
 * Every other failure is the outcome of one replica.
 */
export async function collectDigests(context: ClusterContext, request: GroupDigestRequest): Promise<GroupDigests> {
  const linked = linkSignals([request.signal])
  const collection = new Collection(context, { ...request, signal: linked.signal })
  try {
    const appliedIndex = await collection.runStep(DigestStep.verify, 0)
    const index = await collection.runStep(DigestStep.hold, appliedIndex)
    await collection.runStep(DigestStep.compute, index)
    return { index, replicas: collection.replicas() }
  } finally {
    linked.abort(null)
    collection.close()
  }
}

class Collection {
  readonly #context: ClusterContext
  readonly #request: GroupDigestRequest
  readonly #id: string
  readonly #results = new Map<NodeId, DigestResult>()
  #progress: DigestProgress = { fraction: 0, bytes: 0 }

  constructor(context: ClusterContext, request: GroupDigestRequest) {
    this.#context = context
    this.#request = request
    this.#id = Buffer.from(context.runtime.randomBytes(8)).toString('hex')
  }

  /**
   * Repeats a step's request until no replica is working on it, and resolves to the highest index that they report.
   * Replicas that are ready are asked again too, which keeps their jobs from expiring.
   */
  async runStep(step: DigestStep, index: number): Promise<number> {
    for (;;) {
      const nodes = this.#request.nodes.filter((node) => !this.#results.has(node))
      const responses = await Promise.all(nodes.map((node) => this.#ask(node, step, index)))
      const working: DigestProgress[] = []
      let highestIndex = 0
      for (const [at, response] of responses.entries()) {
        if (response.outcome === 'working') working.push(response)
        else if (response.outcome === 'ready') highestIndex = Math.max(highestIndex, response.index)
        else this.#results.set(nodes[at]!, response)
      }
      if (working.length === 0) return highestIndex
      this.#report(working)
    }
  }

  #report(working: readonly DigestProgress[]): void {
    const slowest = (field: keyof DigestProgress) =>
      Math.max(this.#progress[field], Math.min(...working.map((each) => each[field])))
    this.#progress = { fraction: slowest('fraction'), bytes: slowest('bytes') }
    this.#request.onProgress?.(this.#progress)
  }

  async #ask(node: NodeId, step: DigestStep, index: number): Promise<DigestResponse> {
    const { runtime } = this.#context
    const { signal } = this.#request
    try {
      const retries = { runtime, signal, idempotent: true, delayMs: retryDelayMs, timeoutMs: retryTimeoutMs }
      return decodeDigestResponse(await retry(retries, () => this.#send(node, step, index, signal)))
    } catch (error) {
      signal.throwIfAborted()
      if (error instanceof ClosedError || (error instanceof RefusedError && error.code === 'NOT_ALLOWED')) throw error
      return { outcome: 'none', reason: messageOf(error) }
    }
  }

  async #send(node: NodeId, step: DigestStep, index: number, signal?: AbortSignal): Promise<Uint8Array> {
    const { messenger } = this.#context
    const { group, checkId, isUrgent } = this.#request
    const address = requireAddress(this.#context, node)
    const payload = encodeDigestRequest({ node, step, group, index, isUrgent: isUrgent(), id: this.#id, checkId })
    return messenger.request(address, digestMethod, payload, { timeoutMs: requestTimeoutMs, signal })
  }

  replicas(): ReplicaDigest[] {
    return this.#request.nodes.map((node) => ({ node, ...this.#results.get(node)! }))
  }

  /** Ends the jobs on all nodes. A job that this request does not reach expires by itself. */
  close(): void {
    for (const node of this.#request.nodes) this.#send(node, DigestStep.close, 0).catch(() => {})
  }
}
