/**
 * Copies: sees to it that what tasks have made on the coordinator's own node is on a second one, so that the death of
 * the coordinator costs no finished task. The keeper of a copy tells the next coordinator of it as of its own work.
 *
 * Invariants:
 * 1. Each output gets a keeper as soon as a node can be one, and another when that is lost.
 * 2. A node that could not keep an output is not asked for it again in the same session.
 * 3. No job fails for want of a copy, and no task waits long for one.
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
  /** The nodes that were asked to keep it, each with its session then. */
  readonly asked: Map<Member, number>
  keeper: Member | undefined
  copying: Promise<void> | undefined
}

export class Copies {
  readonly #options: CoordinatorOptions
  readonly #members: Members
  readonly #signal: AbortSignal
  readonly #outputs = new Map<string, Output>()
  /** Has each output once at most. */
  readonly #queue = new PQueue({ concurrency: copiesAtOnce })
  #turn = 0

  constructor(options: CoordinatorOptions, members: Members, signal: AbortSignal) {
    this.#options = options
    this.#members = members
    this.#signal = signal
  }

  /** Resolves when there is a copy, when no node takes one for now, or when that takes too long to wait for. */
  async add(held: HeldAttempt): Promise<void> {
    const { runtime, timing } = this.#options
    const key = attemptKey(held)
    const output = this.#outputs.get(key) ?? { held, asked: new Map(), keeper: undefined, copying: undefined }
    this.#outputs.set(key, output)
    this.#tend(output)
    const { copying } = output
    if (copying === undefined) return
    await new Promise<void>((resolve) => {
      // Long enough to give up one keeper.
      const cancel = runtime.schedule(timing.nodeTimeoutMs * 2, resolve)
      void copying.then(cancel).then(resolve)
    })
  }

  /** Nodes have come or gone. */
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

  /** Who may be asked to keep an output; nobody while it has a keeper. */
  #candidates({ asked, keeper }: Output): Member[] {
    const wasAsked = (member: Member): boolean => asked.get(member) === member.session
    if (this.#signal.aborted || (keeper !== undefined && wasAsked(keeper))) return []
    const own = this.#options.messenger.address
    return this.#members.all.filter(
      (member) => member.state === 'usable' && member.address !== own && !wasAsked(member),
    )
  }

  /** Asks until the node has fetched it, cannot, or is lost. */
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
