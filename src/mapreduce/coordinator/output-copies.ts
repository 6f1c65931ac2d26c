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
import { UnavailableError } from '../../base/errors.js'
import { pause } from '../../base/pacer.js'
import { copiesAtOnce, copyReply, copyRequest, type HeldAttempt, RecordMethod } from '../protocol/record-messages.js'
import { attemptKey } from '../worker/task-outputs.js'
import type { CoordinatorOptions } from './coordinator-options.js'
import { outputPrefixOf } from './task-work.js'
import type { Member, Members } from './worker-nodes.js'

interface Output {
  readonly held: HeldAttempt
  /** The nodes that were asked to store a copy, each with its session at the time. */
  readonly asked: Map<Member, number>
  keeper: Member | undefined
  copying: Promise<void> | undefined
}

export class Copies {
  readonly #options: CoordinatorOptions
  readonly #members: Members
  readonly #signal: AbortSignal
  readonly #outputs = new Map<string, Output>()
  /** Each output is in this queue at most once. */
  readonly #queue = new PQueue({ concurrency: copiesAtOnce })
  #turn = 0

  constructor(options: CoordinatorOptions, members: Members, signal: AbortSignal) {
    this.#options = options
    this.#members = members
    this.#signal = signal
  }

  /** Copies an output. Resolves when the copy exists, when no node can store one for now, or after a timeout. */
  async add(held: HeldAttempt): Promise<void> {
    const { runtime, timing } = this.#options
    const key = attemptKey(held)
    const output = this.#outputs.get(key) ?? { held, asked: new Map(), keeper: undefined, copying: undefined }
    this.#outputs.set(key, output)
    this.#tend(output)
    const { copying } = output
    if (copying === undefined) return
    await new Promise<void>((resolve) => {
      // This leaves time to detect the loss of one holder.
      const cancel = runtime.schedule(timing.nodeTimeoutMs * 2, resolve)
      void copying.then(cancel).then(resolve)
    })
  }

  /** Finds a holder for each output that has none. Call it when nodes have joined or were lost. */
  renew(): void {
    for (const output of this.#outputs.values()) this.#tend(output)
  }

  #tend(output: Output): void {
    if (output.copying !== undefined || this.#candidates(output).length === 0) return
    output.copying = this.#queue.add(async () => {
      for (let others = this.#candidates(output); others.length > 0; others = this.#candidates(output)) {
        const member = others[this.#turn++ % others.length]!
        output.asked.set(member, member.session)
        output.keeper = (await this.#ask(member, output.held)) ? member : undefined
      }
      output.copying = undefined
    })
  }

  /** The nodes that may be asked to store an output. There are none while the output has a holder. */
  #candidates({ asked, keeper }: Output): Member[] {
    const wasAsked = (member: Member): boolean => asked.get(member) === member.session
    if (this.#signal.aborted || (keeper !== undefined && wasAsked(keeper))) return []
    const own = this.#options.messenger.address
    return this.#members.all.filter(
      (member) => member.state === 'usable' && member.address !== own && !wasAsked(member),
    )
  }

  /** Repeats the request until the node has fetched the output, has failed to, or is lost. */
  async #ask(member: Member, held: HeldAttempt): Promise<boolean> {
    const { messenger, runtime, timing, jobId, job } = this.#options
    const { address, session } = member
    const signal = this.#signal
    const request = { jobId, session, held, isDetached: job.detached, outputPrefix: outputPrefixOf(job) }
    const limit = { lane: 'bulk', timeoutMs: timing.nodeTimeoutMs / 2, signal } as const
    while (member.session === session && !signal.aborted) {
      try {
        return copyReply.decode(await messenger.request(address, RecordMethod.copy, copyRequest.encode(request), limit))
          .isKept
      } catch (error) {
        if (!(error instanceof UnavailableError)) break
        await pause(runtime, timing.heartbeatMs / 4, signal).catch(() => {})
      }
    }
    return false
  }
}
