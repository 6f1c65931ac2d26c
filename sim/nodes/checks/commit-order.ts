/**
 * CommitOrder merges the logs of all groups into one serial history of the store. A write takes its place when the
 * first replica applies it, and all writes of a transaction, prepared ones included, take the place of its commit.
 *
 * - X1: A transaction commits only while all its prepared parts hold their locks, and a part's writes are applied if
 *   and only if the transaction has committed.
 * - X10: A transaction does not commit in one step while another has prepared a write in one of its ranges.
 *
 * Invariant: an entry is first applied after it was requested and before anyone is told of it, so this order respects
 * real time.
 */
import { toLatin1 } from '../../../src/base/bytes.js'
import type { KeyWrite } from '../../../src/protocol/keys/footprint.js'
import type { Operation } from '../../../src/testing/history.js'
import type { ViolationCode } from '../../violation.js'
import type { World } from '../world.js'
import type { Effect, Event, LogPosition } from './effects.js'

/** The values of all keys that exist. */
export type StoreState = ReadonlyMap<string, string>
/** The final writes of a transaction. Null deletes the key. */
export type Writes = ReadonlyMap<string, string | null>

export interface CommitOrderEnvironment {
  readonly world: World
  violation(invariant: ViolationCode, message: string): void
  reach(state: string): void
}

interface Decision extends LogPosition {
  readonly atUs: number
  /** The effects of the commit, and of the resolves so far. */
  readonly effects: Effect[]
}

interface PreparedAttempt {
  readonly writes: KeyWrite[]
  hasReleasedLocks: boolean
  decision?: Decision
}

export class CommitOrder {
  /** Called for each commit, while `now` is still the position before it. */
  beforeCommit: (writes: Writes) => void = () => {}
  readonly #environment: CommitOrderEnvironment
  readonly #values = new Map<string, { readonly position: number; readonly value: string | null }[]>()
  readonly #attempts = new Map<string, PreparedAttempt>()
  readonly #decisions: Decision[] = []
  readonly #plainEffects: Effect[] = []
  readonly #listeners: ((writes: Writes, effects: readonly Effect[]) => void)[] = []
  #now = 0

  constructor(environment: CommitOrderEnvironment) {
    this.#environment = environment
  }

  /** The current position, which is the number of changes so far. */
  get now(): number {
    return this.#now
  }

  /** Reports each change, once `now` is its position. Prepared writes have no effects yet. */
  onChange(listener: (writes: Writes, effects: readonly Effect[]) => void): void {
    this.#listeners.push(listener)
  }

  stateAt(position: number): StoreState {
    const state = new Map<string, string>()
    for (const [key, values] of this.#values) {
      const value = values.findLast((each) => each.position <= position)?.value ?? null
      if (value !== null) state.set(key, value)
    }
    return state
  }

  /** Returns the position of the commit of the attempt with this id, if it has committed. */
  commitOf(id: string): Event | undefined {
    return this.#attempts.get(id)?.decision
  }

  /** Called for a plain write or an expiry. */
  onWritten(effects: readonly Effect[]): void {
    this.#plainEffects.push(...effects)
    if (effects.length > 0) this.#append(new Map(effects.map(({ key, value }) => [key, value])), effects)
  }

  onPrepared(id: string, writes: readonly KeyWrite[]): void {
    const attempt = this.#attempts.get(id) ?? { writes: [], hasReleasedLocks: false }
    this.#attempts.set(id, attempt)
    attempt.writes.push(...writes)
  }

  /** `id` is undefined if nothing was prepared. `own` are the writes that the commit itself contains. */
  onCommitted(at: LogPosition, id: string | undefined, own: readonly KeyWrite[], effects: readonly Effect[]): void {
    const { world, violation, reach } = this.#environment
    const attempt = id === undefined ? undefined : this.#attempts.get(id)
    const decision = { ...at, atUs: world.nowUs, effects: [...effects] }
    const all = [...own, ...(attempt?.writes ?? [])]
    // A call that has only read in a shared commit is judged when it returns.
    if (all.length === 0) return reach('commit-without-writes')
    if (attempt?.hasReleasedLocks)
      violation('X1', `The transaction that writes ${namesOf(all)} commits after one of its parts was released`)
    if (attempt !== undefined) attempt.decision = decision
    this.#decisions.push(decision)
    reach(attempt === undefined ? 'commit-in-one-step' : 'commit-in-two-phases')
    const writes = new Map(all.map(({ name, value }) => [name, value && toLatin1(value)]))
    this.beforeCommit(writes)
    this.#append(writes, effects)
  }

  onRangesCommitted(isLocked: boolean): void {
    this.#environment.reach('commit-of-ranges')
    if (isLocked) this.#environment.violation('X10', 'A transaction commits while a key in its range is locked')
  }

  /** Whether a write has given a key this value, version and revision. */
  hasWritten({ key, value, version, revision }: Pick<Effect, 'key' | 'value' | 'version' | 'revision'>): boolean {
    const isSame = (each: Effect) =>
      each.key === key && each.value === value && each.version === version && each.revision === revision
    return this.#plainEffects.some(isSame) || this.#decisions.some(({ effects }) => effects.some(isSame))
  }

  onResolved(id: string, writes: readonly KeyWrite[], isCommitted: boolean, effects: readonly Effect[]): void {
    const attempt = this.#attempts.get(id)!
    attempt.hasReleasedLocks = true
    attempt.decision?.effects.push(...effects)
    if (writes.length === 0 || isCommitted === (attempt.decision !== undefined)) return
    const problem = isCommitted ? 'applied, but their transaction has not' : 'discarded, but their transaction has'
    this.#environment.violation('X1', `The prepared writes of ${namesOf(writes)} are ${problem} committed`)
  }

  #append(writes: Writes, effects: readonly Effect[]): void {
    const position = ++this.#now
    for (const [key, value] of writes) {
      if (!this.#values.has(key)) this.#values.set(key, [])
      this.#values.get(key)!.push({ position, value })
    }
    for (const listener of this.#listeners) listener(writes, effects)
  }

  /** Returns the writes of all transactions as history records. Each takes effect at the very time of its commit. */
  historyRecords(): Operation[] {
    return this.#decisions.flatMap(({ atUs, effects }) =>
      effects.map(({ key, value, version, revision }) => ({
        client: 'transactions',
        call: atUs / 1000,
        ret: atUs / 1000,
        result: 'ok' as const,
        key,
        value,
        version,
        revision,
        ...(value === null ? { op: 'delete' as const, deleted: true } : { op: 'put' as const }),
      })),
    )
  }
}

const namesOf = (writes: readonly KeyWrite[]): string => writes.map(({ name }) => name).join(', ')
