/**
 * Permits are one worker's part of the concurrency of a queue. They are stored in one shard, under
 * `concurrency/{NAME}/`:
 *
 *     change      rewritten with every change of a holding, but not with a renewal
 *     worker/ID   a worker's `Holding`, which expires unless the worker renews it
 *
 * Invariants:
 * 1. A holding covers the worker's used slots and its allowance. The allowance falls before the write that returns it.
 * 2. The allowance rises only by a write that is conditional on `change`, and only as far as the holdings of the others
 *    leave room. It is valid for one limit, and for as long as a claim would be (claim.ts).
 * 3. Every write is conditional on the worker's own key, so a late request cannot undo a newer one.
 * 4. A worker keeps its permits across jobs, until it is idle or they belong to the fair share of another.
 */
import { ControlLoop } from '../../base/control-loop.js'
import { HeldTime } from '../../base/held-time.js'
import type { BatchOperation, Compare, WaitOptions } from '../../kv/kv.js'
import { formatTag } from '../../protocol/keys/sharding.js'
import { heldFraction, renewalsPerLease } from '../options.js'
import type { QueueRecords } from '../records.js'
import { type PassContext, Passes } from './passes.js'

export interface PermitContext extends PassContext {
  readonly records: QueueRecords
  readonly leaseMs: number
  /** The worker's own limit. */
  readonly concurrency: number
  /** Whether the worker has a job that it would start with a permit. */
  readonly isWaiting: () => boolean
  /** Lets the worker try again. */
  readonly offer: () => void
  readonly onLost: () => void
}

interface Holding {
  readonly held: number
  /** It exceeds `held` if the worker is waiting. */
  readonly wants: number
  /** Permits that cannot be divided evenly go to the lowest turns. */
  readonly turn: number
}

/** The length of a turn, the time after which unused permits are returned, and the interval of reads. */
export const turnMs = 1000
/** An absent `change` proves that nothing has changed only if it was read less than this long ago. */
const changeTtlMs = 10_000

export class Permits {
  readonly #context: PermitContext
  readonly #prefix: string
  readonly #changeKey: string
  readonly #passes: Passes
  /** Its passes do not wait for the store, so it notices an expiry in time. */
  readonly #checks: ControlLoop
  /** Set once the worker has needed a permit. */
  #key: string | undefined
  #limit: number | undefined
  #used = 0
  #allowance = 0
  /** The holding that was written last, unless it has expired. */
  #stored: (Holding & { readonly since: HeldTime }) | undefined
  #isContended = false
  #lastUseMs = 0
  #turnStartMs = 0

  constructor(context: PermitContext) {
    const { prefix, name } = context.records
    this.#context = context
    this.#prefix = `${prefix}concurrency/${formatTag(name)}/`
    this.#changeKey = `${this.#prefix}change`
    this.#passes = new Passes(context, () => this.#pass())
    this.#checks = new ControlLoop(context.runtime, () => this.#check())
  }

  /** The slots in use, which are counted even without a limit. */
  get used(): number {
    return this.#used
  }

  setLimit(limit: number | undefined): void {
    if (limit === this.#limit) return
    this.#limit = limit
    this.#allowance = 0
    this.#passes.wake()
  }

  /** If no permit is free, it asks for one, and makes an offer later. */
  hasFree(): boolean {
    if (this.#limit === undefined || (this.#used < this.#allowance && this.#remainingMs > 0)) return true
    this.review()
    return false
  }

  take(): void {
    this.#used++
  }

  release(): void {
    this.#used--
    if (this.#stored === undefined) return
    this.#lastUseMs = this.#context.runtime.nowMs()
    this.review()
  }

  /**
   * Checks whether the holding must change. That waits for the next tick, because a freed slot is usually taken again.
   */
  review(): void {
    if (this.#limit !== undefined) this.#checks.wake()
  }

  onEvent(key: string): void {
    if (key === this.#changeKey) this.refresh()
  }

  refresh(): void {
    if (this.#limit !== undefined) this.#passes.wake()
  }

  async close(options: WaitOptions): Promise<void> {
    this.#checks.close()
    await this.#passes.end()
    if (this.#key !== undefined) await this.#context.records.kv.batch([{ delete: this.#key }, this.#change], options)
  }

  get #change(): BatchOperation {
    return { put: this.#changeKey, value: '', ttlMs: changeTtlMs }
  }

  get #remainingMs(): number {
    return this.#stored === undefined ? 0 : this.#context.leaseMs * heldFraction - this.#stored.since.elapsedMs
  }

  #check(): void {
    if (this.#stored !== undefined && this.#remainingMs <= 0) this.#lose()
    const { held = 0, wants = 0 } = this.#stored ?? {}
    const isWaiting = this.#context.isWaiting()
    const needed = this.#isContended && !isWaiting ? this.#used : Math.max(this.#used, this.#allowance)
    if (held !== needed || (isWaiting && this.#used >= this.#allowance && wants <= held)) this.#passes.wake()
    if (this.#stored !== undefined) this.#checks.wakeWithin(Math.min(turnMs, Math.ceil(this.#remainingMs)))
  }

  #lose(): void {
    this.#stored = undefined
    this.#allowance = 0
    if (this.#used > 0 && this.#limit !== undefined) this.#context.onLost()
  }

  async #pass(): Promise<void> {
    const { records, runtime, leaseMs, isWaiting, offer } = this.#context
    const isNeeded = this.#limit !== undefined && (this.#used > 0 || isWaiting())
    if (!isNeeded && this.#stored === undefined) return
    const since = new HeldTime(runtime)
    const { key, own, others, isUnchanged, isOwnUnchanged } = await this.#read()
    if (this.#stored !== undefined && (own === undefined || this.#remainingMs <= 0)) this.#lose()
    const limit = this.#limit
    const { allowance, holding } = this.#plan(own, others)
    const isRaise = allowance > this.#allowance
    this.#allowance = Math.min(this.#allowance, allowance)
    const isChange = JSON.stringify(holding) !== JSON.stringify(own)
    const untilRenewalMs = () => leaseMs / renewalsPerLease - (this.#stored?.since.elapsedMs ?? leaseMs)
    if (isChange || isRaise || (holding !== undefined && untilRenewalMs() <= 0)) {
      const write = holding === undefined ? { delete: key } : records.put(key, holding, leaseMs)
      const { succeeded } = await records.kv.txn({
        if: isRaise ? [isOwnUnchanged, isUnchanged] : [isOwnUnchanged],
        then: isChange || isRaise ? [write, this.#change] : [write],
      })
      if (!succeeded) return this.#passes.wake()
      this.#stored = holding && { ...holding, since }
      if (isRaise && limit === this.#limit && since.elapsedMs < changeTtlMs * heldFraction) {
        this.#lastUseMs = runtime.nowMs()
        if (this.#allowance === 0) this.#turnStartMs = runtime.nowMs()
        this.#allowance = allowance
      }
      this.#checks.wake()
    }
    if (this.#stored !== undefined) this.#passes.wakeWithin(Math.max(1, Math.min(turnMs, untilRenewalMs())))
    offer()
  }

  /** `change` sorts first, so it is read no later than the holdings. */
  async #read() {
    const { records, runtime } = this.#context
    this.#key ??= `${this.#prefix}worker/${Buffer.from(runtime.randomBytes(12)).toString('hex')}`
    const key = this.#key
    let isUnchanged: Compare = { key: this.#changeKey, absent: true }
    let isOwnUnchanged: Compare = { key, absent: true }
    let own: Holding | undefined
    const others = new Map<string, Holding>()
    for await (const entry of records.kv.scan({ prefix: this.#prefix, signal: this.#passes.signal })) {
      const name = Buffer.from(entry.key).toString()
      if (name === this.#changeKey) isUnchanged = { key: name, revision: entry.revision }
      else if (name !== key) others.set(name, records.decode<Holding>(entry))
      else [own, isOwnUnchanged] = [records.decode<Holding>(entry), { key, revision: entry.revision }]
    }
    return { key, own, others, isUnchanged, isOwnUnchanged }
  }

  /** Returns how many slots the worker may use, and the holding that it should store. */
  #plan(own: Holding | undefined, others: Map<string, Holding>): { allowance: number; holding?: Holding } {
    const { runtime, concurrency } = this.#context
    const [key, limit, used, nowMs] = [this.#key!, this.#limit, this.#used, runtime.nowMs()]
    if (limit === undefined) return { allowance: 0 }
    const isWaiting = this.#context.isWaiting()
    // The worker cannot see how many jobs there are, so its demand doubles until it suffices.
    const more = used < this.#allowance ? (own?.wants ?? 0) : Math.min(concurrency, 2 * used + 1)
    const demand = isWaiting ? more : used
    const rivals = [...others.values()]
    const lastTurn = Math.max(0, ...rivals.map(({ turn }) => turn)) + 1
    const isTurnOver = this.#allowance > 0 && nowMs - this.#turnStartMs >= turnMs && rivals.length >= limit
    if (isTurnOver) this.#turnStartMs = nowMs
    const turn = own === undefined || isTurnOver ? lastTurn : own.turn
    const shares = fairShares(limit, new Map([...others, [key, { held: 0, wants: demand, turn }]]))
    const unclaimed = limit - sum([...others.keys()].map((other) => shares.get(other)!))
    const kept = nowMs - this.#lastUseMs < turnMs ? Math.min(this.#allowance, unclaimed) : 0
    const room = limit - sum(rivals.map(({ held }) => held))
    const allowance = Math.max(0, Math.min(room, Math.max(shares.get(key)!, kept)))
    this.#isContended = rivals.some(({ held, wants }) => wants > held)
    const held = Math.max(used, allowance)
    const wants = Math.max(held, demand)
    return wants === 0 ? { allowance } : { allowance, holding: { held, wants, turn } }
  }
}

const sum = (numbers: readonly number[]) => numbers.reduce((total, each) => total + each, 0)

/** Divides the permits evenly, but gives no worker more than it wants. */
function fairShares(limit: number, holdings: ReadonlyMap<string, Holding>): Map<string, number> {
  const shares = new Map<string, number>()
  const open = [...holdings].sort(([, one], [, other]) => other.wants - one.wants)
  let left = limit
  while (open.length > 0 && open.at(-1)![1].wants <= left / open.length) {
    const [key, { wants }] = open.pop()!
    shares.set(key, wants)
    left -= wants
  }
  open.sort(([oneKey, one], [otherKey, other]) => one.turn - other.turn || (oneKey < otherKey ? -1 : 1))
  for (const [place, [key]] of open.entries()) shares.set(key, Math.ceil((left - place) / open.length) || 0)
  return shares
}
