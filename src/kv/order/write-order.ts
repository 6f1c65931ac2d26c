/**
 * WriteOrder makes a process's indexed writes of one key take effect in the order of their calls. The store's own writes
 * do so because they are sent at once, whereas these read first, and could overtake each other. A commit queue
 * alone cannot prevent that: calls join it only at or after their first commit, and a call with a conflict falls behind
 * later ones. The turns of updates cannot either, because they wait for functions, and end after a time.
 *
 * Consecutive waiting writes of one key form a *series*, whose calls try to share a commit. Each of them then advances
 * a temporary sequence key, so none can commit before its predecessor.
 *
 * Invariants:
 * 1. A write commits only after the earlier writes of its keys have committed or ended.
 * 2. No call holds a position while it waits for a function of the application, which may itself write the key.
 */

import { type AwaitWithin, createAwaitWithin } from '../../base/await-within.js'
import { inBackground } from '../../base/background.js'
import { toLatin1 } from '../../base/bytes.js'
import { accessOf } from '../../protocol/keys/footprint.js'
import { stepOptions } from '../calls/kv-conveniences.js'
import type { ExtendedKV } from '../extended-kv.js'
import type { WaitOptions } from '../kv.js'
import type { TransactionFunction } from '../transaction.js'
import { notShared } from '../transactions/backend.js'
import { runCountedTransaction } from '../transactions/run-transaction.js'
import { KeyOrder } from './key-order.js'

export interface OrderedWrite<Result> {
  readonly names: readonly string[]
  /** Returns the name for a temporary sequence key with this random id. */
  readonly sequenceKeyOf: (id: Uint8Array) => Uint8Array
  /** Returns the signal and the remaining time of the call. */
  readonly next: () => WaitOptions
  /** Runs in the call's turn, before its transaction. */
  readonly prepare: (() => Promise<void>) | undefined
  readonly run: TransactionFunction<Result>
}

/** A call's position among those that try to share a commit. */
interface Slot {
  readonly sequenceKey: Uint8Array
  readonly number: number
  readonly isLast: boolean
}

class Call {
  /** Resolves when the call may try to commit. Without a slot, it runs alone. */
  turn = Promise.withResolvers<Slot | undefined>()
  onTried = (_hasCommitted: boolean) => {}
  hasEnded = false
}

const maxSeriesCalls = 128
/** The last call deletes the sequence key, unless its process dies first. */
const sequenceLifetime = { ttlMs: 60_000 }
const earlierWrites = 'the earlier writes of the key had finished'

export class WriteOrder {
  readonly #kv: ExtendedKV
  readonly #awaitWithin: AwaitWithin
  readonly #order = new KeyOrder()
  /** The series at the end of each key's line, as long as calls can join it. */
  readonly #open = new Map<string, Call[]>()

  static of(kv: ExtendedKV): WriteOrder {
    return kv.context.caches.of('write order', () => new WriteOrder(kv))
  }

  constructor(kv: ExtendedKV) {
    this.#kv = kv
    const { runtime, requestTimeoutMs } = kv.context
    // If the store closes, the first write fails, and so does each of the others in its turn.
    this.#awaitWithin = createAwaitWithin(runtime, requestTimeoutMs, new AbortController().signal)
  }

  /** Starts the deadline of a call. */
  stepOptions({ signal, timeoutMs }: WaitOptions): () => WaitOptions {
    return stepOptions(this.#kv.context, { signal, timeoutMs })
  }

  hasPendingWrites(names: readonly string[]): boolean {
    return names.some((name) => this.#order.has(name))
  }

  /** Resolves when the writes of these keys that have been called so far have ended. */
  async awaitPendingWrites(names: readonly string[], next: () => WaitOptions): Promise<void> {
    const first = Promise.withResolvers<void>()
    const leave = this.#order.enter(accessOf(names, []), first.resolve)
    await this.#awaitWithin(first.promise, next, earlierWrites).finally(leave)
  }

  /** Takes a position at once, and runs the transaction in its turn. */
  async write<Result>(write: OrderedWrite<Result>): Promise<Result> {
    if (this.hasPendingWrites(write.names)) return this.#writeLater(write)
    const leave = this.#order.enter(accessOf([], write.names), () => {})
    try {
      return await this.#commit(write, undefined)
    } finally {
      leave()
    }
  }

  async #writeLater<Result>(write: OrderedWrite<Result>): Promise<Result> {
    const call = new Call()
    this.#seriesFor(write).push(call)
    let hasCommitted = false
    try {
      for (;;) {
        const slot = await this.#awaitWithin(call.turn.promise, write.next, earlierWrites)
        try {
          const result = await this.#commit(write, slot)
          hasCommitted = true
          return result
        } catch (error) {
          if (error !== notShared) throw error
        }
        call.turn = Promise.withResolvers()
        call.onTried(false)
      }
    } finally {
      call.hasEnded = true
      call.onTried(hasCommitted)
    }
  }

  #seriesFor({ names, sequenceKeyOf }: OrderedWrite<unknown>): Call[] {
    const name = names[0]!
    const open = names.length === 1 ? this.#open.get(name) : undefined
    if (open !== undefined && open.length < maxSeriesCalls) return open
    const series: Call[] = []
    for (const each of names) this.#open.delete(each)
    if (names.length === 1) this.#open.set(name, series)
    const leave = this.#order.enter(accessOf([], names), () => {
      if (this.#open.get(name) === series) this.#open.delete(name)
      inBackground(this.#serve(series, sequenceKeyOf).finally(() => leave()))
    })
    return series
  }

  /** A call that fails holds up the rest of its group, so the size of a group follows the success of the last one. */
  async #serve(series: readonly Call[], sequenceKeyOf: OrderedWrite<unknown>['sequenceKeyOf']): Promise<void> {
    for (let size = series.length; ;) {
      const group = series.filter(({ hasEnded }) => !hasEnded).slice(0, size)
      if (group.length === 0) return
      const sequenceKey = group.length > 1 ? sequenceKeyOf(this.#kv.context.runtime.randomBytes(12)) : undefined
      const tries = group.map(
        (call, number) =>
          new Promise<boolean>((resolve) => {
            call.onTried = resolve
            call.turn.resolve(sequenceKey && { sequenceKey, number, isLast: number === group.length - 1 })
          }),
      )
      const commits = (await Promise.all(tries)).filter(Boolean).length
      // If this fails, the key expires.
      if (sequenceKey && commits > 0 && commits < group.length) this.#kv.delete(sequenceKey).catch(() => {})
      size = commits > 1 ? 2 * commits : 1
    }
  }

  /** Rejects with `notShared` if a call with a slot has had no effect, and must wait for another turn. */
  async #commit<Result>({ names, next, prepare, run }: OrderedWrite<Result>, slot: Slot | undefined): Promise<Result> {
    if (prepare !== undefined) await prepare()
    if (slot === undefined) return this.#kv.transaction(run, next())
    const { backend } = this.#kv
    if (!backend.shouldShare(names[0]!, true)) throw notShared
    const { sequenceKey, number, isLast } = slot
    const runInSequence: TransactionFunction<Result> = async (tx) => {
      const found = number === 0 ? undefined : await tx.get(sequenceKey)
      if (Number(found ? toLatin1(found.value) : 0) !== number) throw notShared
      const result = await run(tx)
      if (isLast) tx.delete(sequenceKey)
      else tx.put(sequenceKey, `${number + 1}`, sequenceLifetime)
      return result
    }
    return runCountedTransaction(backend, runInSequence, next(), names[0]!)
  }
}
