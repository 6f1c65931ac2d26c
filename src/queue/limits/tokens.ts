/**
 * Tokens are one worker's part of the rate of a queue. It draws them in blocks (rate.ts), and each start uses one.
 *
 * Invariants:
 * 1. A block is drawn only for a job that is waiting. It grows only while the worker uses it up quickly.
 * 2. A block expires one slack after its write began. It is offered once in any case, or a slow store would stop all jobs.
 * 3. At a low rate, an unused token returns to the store, because the next one may be hours away.
 */
import type { WaitOptions } from '../../kv/kv.js'
import { formatTag } from '../../protocol/keys/sharding.js'
import type { QueueRecords } from '../records.js'
import type { StoredConfiguration } from './configuration.js'
import { type PassContext, Passes } from './passes.js'
import { intervalMsOf, planStarts, returnStarts, slackMsOf } from './rate.js'
import type { Rate } from './types.js'

export interface TokenContext extends PassContext {
  readonly records: QueueRecords
  readonly configuration: StoredConfiguration
  /** Lets the worker try again. */
  readonly offer: () => void
}

interface Block {
  readonly rate: Rate
  readonly count: number
  readonly revision: number
  readonly endMs: number
  /** A block that runs out before this time was too small. */
  readonly halfwayMs: number
  left: number
}

/** A longer wait would overlook a token that another worker has returned, or a suspension of the machine. */
const maxWaitMs = 60_000

export class Tokens {
  readonly #context: TokenContext
  readonly #prefix: string
  readonly #passes: Passes
  #rate: Rate | undefined
  #block: Block | undefined
  #blockSize = 1
  #isOffering = false
  #isWanted = false
  #nextDrawMs = Number.NEGATIVE_INFINITY

  constructor(context: TokenContext) {
    const { prefix, name } = context.records
    this.#context = context
    this.#prefix = `${prefix}rate/${formatTag(name)}/`
    this.#passes = new Passes(context, () => this.#pass())
  }

  /** How long it is known that no token can be drawn. */
  get waitMs(): number {
    return this.#nextDrawMs - this.#context.runtime.nowMs()
  }

  setRate(rate: Rate | undefined): void {
    if (rate?.max === this.#rate?.max && rate?.perMs === this.#rate?.perMs) return
    this.#rate = rate
    this.#block = undefined
    this.#nextDrawMs = Number.NEGATIVE_INFINITY
    this.#passes.wake()
  }

  /** If there is no token, it draws some, and then makes an offer. */
  tryTake(): boolean {
    if (this.#rate === undefined) return true
    const block = this.#block
    const nowMs = this.#context.runtime.nowMs()
    if (block !== undefined && block.left > 0 && (this.#isOffering || nowMs < block.endMs)) {
      block.left--
      return true
    }
    if (block !== undefined && (this.#isOffering || nowMs < block.halfwayMs))
      this.#blockSize = Math.max(this.#blockSize, 2 * block.count)
    if (!this.#isWanted) this.#passes.wake()
    this.#isWanted = true
    return false
  }

  /** Takes back a token with which no job has started. */
  giveBack(): void {
    const block = this.#block
    if (block === undefined || block.left === block.count) return
    block.left++
    this.#passes.wake()
  }

  async close(options: WaitOptions): Promise<void> {
    await this.#passes.end()
    await this.#dropBlock(options)
  }

  async #pass(): Promise<void> {
    const { runtime, offer } = this.#context
    const { signal } = this.#passes
    if (this.#block !== undefined && this.#block.left > 0) {
      const lifeMs = this.#block.endMs - runtime.nowMs()
      if (lifeMs > 0) {
        this.#passes.wakeWithin(Math.ceil(lifeMs))
        this.#isWanted = false
        return offer()
      }
      await this.#dropBlock({ signal })
    }
    if (this.waitMs > 0) return this.#passes.wakeWithin(Math.ceil(this.waitMs))
    // After a wait, the job may be gone. If it is not, the offer renews the demand.
    const hasWaited = this.#nextDrawMs !== Number.NEGATIVE_INFINITY
    if (!hasWaited && !this.#isWanted) return
    this.#nextDrawMs = Number.NEGATIVE_INFINITY
    const hasDrawn = !hasWaited && this.#rate !== undefined && (await this.#draw(this.#rate))
    this.#isWanted = false
    this.#isOffering = hasDrawn
    offer()
    this.#isOffering = false
    this.#passes.wake()
  }

  async #draw(rate: Rate): Promise<boolean> {
    const { records, runtime, configuration } = this.#context
    const { signal } = this.#passes
    const starts = await planStarts(records, this.#prefix, rate, this.#blockSize, { signal })
    const { count, waitMs } = starts
    const beganMs = runtime.nowMs()
    if (rate !== this.#rate) return false
    if (count === 0) {
      this.#nextDrawMs = beganMs + (runtime.isManual ? waitMs : Math.min(waitMs, maxWaitMs))
      return false
    }
    const { succeeded, revision } = await records.kv.txn({ if: starts.if, then: starts.then })
    if (!succeeded || rate !== this.#rate) return false
    const endMs = beganMs + slackMsOf(rate)
    this.#block = { rate, count, left: count, revision, endMs, halfwayMs: (runtime.nowMs() + endMs) / 2 }
    // With stale settings, the worker could not accept the offer.
    await configuration.current({ signal })
    return true
  }

  async #dropBlock(options: WaitOptions): Promise<void> {
    if (this.#block === undefined || this.#block.left === 0) return
    const { rate, count, left, revision } = this.#block
    this.#block = undefined
    this.#blockSize = Math.max(1, count - left)
    if (intervalMsOf(rate) <= slackMsOf(rate)) return
    await returnStarts(this.#context.records, this.#prefix, rate, { count: left, revision }, options)
    this.#nextDrawMs = Math.min(this.#nextDrawMs, this.#context.runtime.nowMs())
  }
}
