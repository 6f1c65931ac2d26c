/**
 * OutputCopies replicates the output of tasks that ran on the coordinator's own node to a second node, so that the
 * death of the coordinator loses no finished task. The holder of a copy reports it to the next coordinator as its own
 * work.
 *
 * Invariants:
 * 1. Each output gets a holder as soon as a node is available, and a new holder when that node is lost.
 * 2. A node that failed to store an output is not asked for it again in the same session.
 * 3. No job fails for lack of a copy, and no task waits long for one.
 */

import PQueue from 'p-queue'
import { warnOfFailure } from '../../base/background.js'
import { UnavailableError } from '../../base/errors.js'
import { pause, waitAtMost } from '../../base/waiting.js'
import { RecordMethod } from '../protocol/methods.js'
import { copyReply, copyRequest, type HeldAttempt, maxConcurrentCopies } from '../protocol/record-messages.js'
import { attemptKey } from '../worker/task-outputs.js'
import type { CoordinatorOptions } from './coordinator-options.js'
import { outputPrefixOf } from './task-work.js'
import type { WorkerNode, WorkerNodes } from './worker-nodes.js'

interface TrackedOutput {
  readonly held: HeldAttempt
  /** The nodes that were asked to store a copy, each with its session at the time. */
  readonly requested: Map<WorkerNode, number>
  holder: WorkerNode | undefined
  copying: Promise<void> | undefined
}

export class OutputCopies {
  readonly #options: CoordinatorOptions
  readonly #nodes: WorkerNodes
  readonly #signal: AbortSignal
  readonly #outputs = new Map<string, TrackedOutput>()
  /** Each output is in this queue at most once. */
  readonly #queue = new PQueue({ concurrency: maxConcurrentCopies })
  #nextCandidate = 0

  constructor(options: CoordinatorOptions, nodes: WorkerNodes, signal: AbortSignal) {
    this.#options = options
    this.#nodes = nodes
    this.#signal = signal
  }

  /** Copies an output. Resolves when the copy exists, when no node can store one for now, or after a timeout. */
  async add(held: HeldAttempt): Promise<void> {
    const { runtime, timing } = this.#options
    const key = attemptKey(held)
    const output = this.#outputs.get(key) ?? { held, requested: new Map(), holder: undefined, copying: undefined }
    this.#outputs.set(key, output)
    this.#ensureCopy(output)
    const { copying } = output
    // This leaves time to detect the loss of one holder.
    if (copying !== undefined) await waitAtMost(runtime, timing.nodeTimeoutMs * 2, copying)
  }

  /** Finds a holder for each output that has none. Call it when nodes have joined or were lost. */
  repair(): void {
    for (const output of this.#outputs.values()) this.#ensureCopy(output)
  }

  #ensureCopy(output: TrackedOutput): void {
    if (output.copying !== undefined || this.#candidates(output).length === 0) return
    output.copying = this.#queue
      .add(async () => {
        for (let others = this.#candidates(output); others.length > 0; others = this.#candidates(output)) {
          const node = others[this.#nextCandidate++ % others.length]!
          output.requested.set(node, node.session)
          output.holder = (await this.#requestCopy(node, output.held)) ? node : undefined
        }
        output.copying = undefined
      })
      .catch(warnOfFailure)
  }

  /** The nodes that may be asked to store an output. There are none while the output has a holder. */
  #candidates({ requested, holder }: TrackedOutput): WorkerNode[] {
    const wasRequested = (node: WorkerNode): boolean => requested.get(node) === node.session
    if (this.#signal.aborted || (holder !== undefined && wasRequested(holder))) return []
    const localAddress = this.#options.messenger.address
    return this.#nodes.all.filter(
      (node) => node.state === 'usable' && node.address !== localAddress && !wasRequested(node),
    )
  }

  /** Repeats the request until the node has fetched the output, has failed to, or is lost. */
  async #requestCopy(node: WorkerNode, held: HeldAttempt): Promise<boolean> {
    const { messenger, runtime, timing, jobId, job } = this.#options
    const { address, session } = node
    const signal = this.#signal
    const request = { jobId, session, held, isDetached: job.detached, outputPrefix: outputPrefixOf(job) }
    const requestOptions = { lane: 'bulk', timeoutMs: timing.nodeTimeoutMs / 2, signal } as const
    while (node.session === session && !signal.aborted) {
      try {
        return copyReply.decode(
          await messenger.request(address, RecordMethod.copy, copyRequest.encode(request), requestOptions),
        ).isStored
      } catch (error) {
        if (!(error instanceof UnavailableError)) break
        await pause(runtime, timing.heartbeatMs / 4, signal).catch(() => {})
      }
    }
    return false
  }
}
