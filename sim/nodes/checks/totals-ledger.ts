/**
 * TotalsLedger compares the reads of one view's totals with the writes in the log.
 *
 * - A1: A default read includes every write that was applied or acknowledged before it began.
 * - A2: A group's sums are those of values that were written, and hide no value for which the function fails. In a
 *   default `get`, the values of each shard are those of one revision.
 * - A3: Totals are refused as stopped, dropped or different only for that cause.
 *
 * Invariant: each value adds an amount that is named after it, so the sums of a group say which values they count.
 */
import { inspect, isDeepStrictEqual } from 'node:util'
import { fromLatin1 } from '../../../src/base/bytes.js'
import { shardOf } from '../../../src/protocol/keys/sharding.js'
import type { Amounts } from '../../../src/totals/types.js'
import type { ViolationCode } from '../../violation.js'
import type { Release } from '../index-plan.js'
import type { NodeInvariants } from './checker.js'
import type { Effect } from './effects.js'

export interface Order {
  /** Differs for each write. */
  readonly id: number
  /** Null leaves the value out. */
  readonly group: number | null
  /** The function fails for a fraction. */
  readonly items: number
}

export type Group = readonly ['group', number]
type TotalsOf = (order: Order) => readonly [Group, Amounts] | null

/** The sums of `cents` are beyond 2^53. */
const usualTotalsOf: TotalsOf = ({ id, group, items }) =>
  group === null ? null : [['group', group], { items, cents: 2n ** 60n + BigInt(id), [`#${id}`]: 1 }]

const isChanged = ({ id }: Order): boolean => id % 16 === 0

export const totalsFunctions: Record<Release, TotalsOf> = {
  first: usualTotalsOf,
  reformatted: (order) => usualTotalsOf(order),
  // It often agrees on all present values, and may then take over.
  changed: (order) => usualTotalsOf(isChanged(order) ? { ...order, items: order.items + 1 } : order),
}

export const isUnreadable = ({ items }: Order): boolean => !Number.isInteger(items)

/** Counts a group from scratch. */
export function sumsOf(orders: Iterable<Order>, group: number, release: Release): Amounts | undefined {
  let sums: Record<string, number | bigint> | undefined
  for (const order of orders) {
    if (order.group !== group) continue
    sums ??= {}
    for (const [name, amount] of Object.entries(totalsFunctions[release](order)![1]))
      sums[name] = typeof amount === 'bigint' ? BigInt(sums[name] ?? 0) + amount : Number(sums[name] ?? 0) + amount
  }
  return sums
}

export const describeSums = (sums: unknown): string =>
  inspect(sums, { breakLength: Number.POSITIVE_INFINITY, depth: 4 })

/** The values of a part of the view, from one revision on. A part is a shard or a single key. */
interface State {
  readonly revision: number
  readonly orders: readonly Order[]
}

/** All states that each part has had. The states of a part share the object of each value. */
type Histories = ReadonlyMap<string, readonly State[]>

export interface TotalsRead {
  readonly release: Release
  readonly isStale: boolean
  /** Whether it must show a shard's part of a transaction as a whole, which only a default `get` does. */
  readonly isWhole: boolean
  /** What the log had when the read began. */
  readonly before: Histories
  readonly acknowledged: readonly { readonly key: string; readonly id: number }[]
}

export interface TotalsLedgerEnvironment {
  readonly checker: NodeInvariants
  readonly shards: number
  violation(invariant: ViolationCode, message: string): void
}

export class TotalsLedger {
  readonly #environment: TotalsLedgerEnvironment
  readonly #prefix: string
  readonly #acknowledged: TotalsRead['acknowledged'][number][] = []
  readonly #known = new Map<boolean, { readonly writes: number; readonly histories: Histories }>()

  constructor(environment: TotalsLedgerEnvironment, prefix: string) {
    this.#environment = environment
    this.#prefix = prefix
  }

  /** A transaction over several shards may be acknowledged before the log has its writes. */
  onAcknowledged(key: string, { id }: Order): void {
    this.#acknowledged.push({ key: this.#prefix + key, id })
  }

  begin(release: Release, { isStale, isScan }: { readonly isStale: boolean; readonly isScan: boolean }): TotalsRead {
    const isWhole = !isStale && !isScan
    return { release, isStale, isWhole, before: this.#histories(isWhole), acknowledged: [...this.#acknowledged] }
  }

  onSums(read: TotalsRead, group: number, sums: Amounts | undefined): void {
    const isCounted = ({ id }: Order) => sums?.[`#${id}`] !== undefined
    const countedIn = (states: readonly State[]) =>
      [...new Set(states.flatMap(({ orders }) => orders))].filter(isCounted)
    const histories = this.#histories(read.isWhole)
    const fail = (invariant: ViolationCode, problem: string) =>
      this.#violation(
        invariant,
        `the ${read.release} function reads ${describeSums(sums)} for group ${group}, ${problem}`,
      )
    const all = [...histories.values().flatMap(countedIn)]
    const expected = sumsOf(all, group, read.release)
    // A read compares its function with the maintainer's only for the values that exist from its start to its end.
    const isLasting = (order: Order) => !read.isStale && [read.before, histories].every((each) => hasNow(each, order))
    const mayDiffer = all.some((order) => isChanged(order) && !isLasting(order))
    const comparable = (each: Amounts | undefined) => (mayDiffer ? each && { ...each, items: 0 } : each)
    if (!isDeepStrictEqual(comparable(sums), comparable(expected)))
      return fail('A2', `but these values add up to ${describeSums(expected)}`)
    const required = read.acknowledged.map(({ key }) => this.#partOf(key, read.isWhole))
    for (const part of new Set([...histories.keys(), ...required])) {
      const states = histories.get(part) ?? [emptyState]
      const counted = countedIn(states)
      const isShown = ({ orders }: State) =>
        orders.every((order) => !isUnreadable(order) && isCounted(order) === (order.group === group)) &&
        counted.every((order) => orders.includes(order))
      const [first, last] = [this.#firstAllowed(read, part, states), states.findLastIndex(isShown)]
      if (last >= first) continue
      const allowed = `the first states that it may show are ${describeSums(states.slice(first, first + 3))}`
      if (last < 0) return fail('A2', `which matches no revision of ${part}: ${allowed}`)
      return fail('A1', `as of revision ${states[last]!.revision} of ${part}, but ${allowed}`)
    }
  }

  onStopped(read: TotalsRead): void {
    const hasFailed = ([part, states]: [string, readonly State[]]) =>
      states.slice(this.#firstAllowed(read, part, states)).some(({ orders }) => orders.some(isUnreadable))
    if (!this.#histories(read.isWhole).entries().some(hasFailed))
      this.#violation('A3', 'the totals have stopped, but the function fails for no value')
  }

  /** Returns the position of the oldest state of a part that a read may show. */
  #firstAllowed(
    { isStale, isWhole, before, acknowledged }: TotalsRead,
    part: string,
    states: readonly State[],
  ): number {
    if (isStale) return 0
    const positionOf = (id: number) => {
      const position = states.findIndex(({ orders }) => orders.some((order) => order.id === id))
      return position < 0 ? states.length : position
    }
    const own = acknowledged.filter(({ key }) => this.#partOf(key, isWhole) === part)
    return Math.max((before.get(part)?.length ?? 1) - 1, ...own.map(({ id }) => positionOf(id)))
  }

  #partOf(key: string, isByShard: boolean): string {
    return isByShard ? `shard ${shardOf(fromLatin1(key), this.#environment.shards)}` : key
  }

  #histories(isByShard: boolean): Histories {
    const effects = [...this.#environment.checker.writes].flatMap(([key, each]) =>
      key.startsWith(this.#prefix) ? each : [],
    )
    const known = this.#known.get(isByShard)
    if (known?.writes === effects.length) return known.histories
    effects.sort((one, other) => one.revision - other.revision)
    const parts = Map.groupBy(effects, ({ key }) => this.#partOf(key, isByShard))
    const histories = new Map(parts.entries().map(([part, own]) => [part, statesOf(own)]))
    this.#known.set(isByShard, { writes: effects.length, histories })
    return histories
  }

  #violation(invariant: ViolationCode, message: string): void {
    this.#environment.violation(invariant, `In the view ${this.#prefix}, ${message}`)
  }
}

const emptyState: State = { revision: 0, orders: [] }

const hasNow = (histories: Histories, { id }: Order): boolean =>
  histories.values().some((states) => states.at(-1)!.orders.some((order) => order.id === id))

function statesOf(effects: readonly Effect[]): State[] {
  const values = new Map<string, Order>()
  const states = [emptyState]
  for (const [revision, writes] of Map.groupBy(effects, (effect) => effect.revision)) {
    for (const { key, value } of writes)
      if (value === null) values.delete(key)
      else values.set(key, JSON.parse(value) as Order)
    states.push({ revision, orders: [...values.values()] })
  }
  return states
}
