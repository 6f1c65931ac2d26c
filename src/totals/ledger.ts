/**
 * Ledger makes the maintainer's writes: it replaces the contributions of keys, and adjusts the sums of their groups.
 *
 * Invariants:
 * 1. Each write is one command that also changes the record, and requires the record that this ledger has last seen.
 *    The keys that it has read are therefore unchanged, and safety depends on no lock and no clock.
 * 2. After each write, the sums of a generation are exactly those of its contributions. Applying a change twice is
 *    therefore harmless.
 */
import { asBuffer, fromLatin1, ownBytes } from '../base/bytes.js'
import { QuorateError } from '../base/errors.js'
import { backoff, retry } from '../base/retry.js'
import type { BatchOperation, KeyValue } from '../kv/kv.js'
import { decodeParts, typeOfPart } from '../view/key-parts.js'
import { encodeFailure, KeyKind, type TotalsRecord, totalsBaseOf } from '../view/stored-totals.js'
import { type Contribution, decodeContribution, encodeContribution, maxAmounts, slotOf } from './contribution.js'
import { type Definition, ownRecordOf, randomId, recordKeyOf } from './definition.js'
import { GroupSums } from './group-sums.js'

/** The new contribution of a key, or null if the key is gone. `name` lacks the view's prefix. */
export interface Change {
  readonly name: string
  readonly contribution: Contribution | null
}

type Fields = Partial<TotalsRecord>

export interface Step {
  /** The changes, at most one for each key. */
  readonly changes: readonly Change[]
  /** Whether none of the keys has a contribution yet. */
  readonly areNew?: boolean
  readonly fields: Fields
  /** Returns the fields for a write that ends with this change, if the changes do not fit into one. */
  readonly fieldsUpTo: (last: Change) => Fields
}

/** The maintainer must start again from the stored record, for example because another process has changed it. */
export const superseded = Symbol('superseded')

export const shapeOf = (parts: readonly unknown[]): string => parts.map((part) => typeOfPart(part).name).join()
export const maxShapes = 16

export class Ledger {
  record: TotalsRecord
  readonly #definition: Definition
  readonly #signal: AbortSignal
  #stored: Uint8Array

  /** Throws RefusedError `TOTALS_DROPPED`. */
  constructor(definition: Definition, entry: KeyValue | undefined, signal: AbortSignal) {
    this.#definition = definition
    this.#signal = signal
    this.record = ownRecordOf(definition, entry)
    this.#stored = ownBytes(entry!.value)
  }

  /** The number of keys in a page of a build, and of changes after which a step takes no further transaction. */
  get keysPerStep(): number {
    return 2000
  }

  /** Waits through outages. Starting over would lose the position of the watch, which the history may not reach. */
  patiently<Result>(call: (options: { readonly signal: AbortSignal }) => Promise<Result>): Promise<Result> {
    const signal = this.#signal
    const delayMs = (retries: number) => backoff(retries, 25, 1000)
    return retry({ runtime: this.#definition.runtime, idempotent: true, delayMs, signal }, () => call({ signal }))
  }

  /** Changes the record together with other keys. Rejects with `superseded`. */
  async write(fields: Fields, operations: readonly BatchOperation[] = []): Promise<void> {
    const { kv, runtime } = this.#definition
    const key = recordKeyOf(this.#definition)
    const record = { ...this.record, ...fields, write: randomId(runtime) }
    const value = Buffer.from(JSON.stringify(record))
    const then = [{ put: key, value, ttlMs: Number.POSITIVE_INFINITY }, ...operations]
    const request = { if: [{ key, value: this.#stored }], then, else: [{ get: key }] }
    const { succeeded, results } = await this.patiently((wait) => kv.txn(request, wait))
    // An earlier attempt may have succeeded without a reply.
    if (!succeeded && !value.equals((results[0] as KeyValue | undefined)?.value ?? Buffer.alloc(0))) throw superseded
    this.record = record
    this.#stored = ownBytes(value)
  }

  async apply(step: Step): Promise<void> {
    const { changes, fields, fieldsUpTo } = step
    try {
      const { counts, operations } = await this.#plan(step)
      await this.write({ ...fields, ...counts }, operations)
    } catch (error) {
      const isTooLarge =
        error instanceof QuorateError && ['TOO_MANY_OPERATIONS', 'BATCH_TOO_LARGE'].includes(error.code)
      if (!isTooLarge || changes.length < 2) throw error
      const first = changes.slice(0, changes.length >> 1)
      await this.apply({ ...step, changes: first, fields: fieldsUpTo(first.at(-1)!) })
      await this.apply({ ...step, changes: changes.slice(first.length) })
    }
  }

  #keyOf(kind: KeyKind, suffix: string): Buffer {
    return fromLatin1(totalsBaseOf(this.#definition.root, this.record.generation, kind) + suffix)
  }

  /** Each key is read by itself, because the condition on the record already covers them all. */
  #read(keys: readonly Buffer[]): Promise<(KeyValue | undefined)[]> {
    return this.patiently((wait) => Promise.all(keys.map((key) => this.#definition.kv.get(key, wait))))
  }

  async #plan({ changes, areNew }: Step): Promise<{ counts: Fields; operations: BatchOperation[] }> {
    const keys = changes.map(({ name }) => this.#keyOf(KeyKind.contribution, slotOf(name)))
    const stored = areNew ? [] : await this.#read(keys)
    const previous = stored.map((entry) => entry && decodeContribution(entry.value))
    const names = new Set<string>()
    for (const each of [...previous, ...changes.map(({ contribution }) => contribution)])
      if (each?.kind === 'counted') names.add(each.group)
    const groupKeys = [...names].map((group) => this.#keyOf(KeyKind.group, group))
    const storedGroups = await this.#read(groupKeys)
    const groups = new Map([...names].map((group, at) => [group, new GroupSums(storedGroups[at]?.value)]))

    const operations: BatchOperation[] = []
    let { values, failures } = this.record
    for (const old of previous) if (old?.kind === 'counted') groups.get(old.group)!.add(old, -1)
    for (const [at, { name, contribution: wanted }] of changes.entries()) {
      const [old, contribution] = [previous[at], wanted && addTo(groups, wanted)]
      values += Number(contribution !== null) - Number(old !== undefined)
      failures += Number(contribution?.kind === 'failed') - Number(old?.kind === 'failed')
      const value = contribution && encodeContribution(contribution)
      if (!addWrite(operations, keys[at]!, stored[at], value)) continue
      if (contribution?.kind === 'failed')
        operations.push({
          put: this.#keyOf(KeyKind.failure, slotOf(name)),
          value: encodeFailure({ name, reason: contribution.reason }),
        })
      else if (old?.kind === 'failed') operations.push({ delete: this.#keyOf(KeyKind.failure, slotOf(name)) })
    }
    const shapes = new Set(this.record.shapes)
    for (const [at, [group, sums]] of [...groups].entries()) {
      addWrite(operations, groupKeys[at]!, storedGroups[at], sums.values === 0 ? null : Buffer.from(sums.encode()))
      if (storedGroups[at] === undefined && shapes.size < maxShapes) shapes.add(shapeOf(decodeParts(group)!))
    }
    return { counts: { values, failures, shapes: [...shapes] }, operations }
  }
}

/** The only failure that does not come from the function and the value alone. */
const tooManySums = `Its group would have more than ${maxAmounts} sums: make the varying name a part of the group`

/** Adds a contribution to its group, and returns it, or the failure that takes its place. */
function addTo(groups: ReadonlyMap<string, GroupSums>, contribution: Contribution): Contribution {
  if (contribution.kind !== 'counted') return contribution
  const sums = groups.get(contribution.group)!
  if (!sums.hasRoomFor(contribution)) return { checksum: contribution.checksum, kind: 'failed', reason: tooManySums }
  sums.add(contribution, 1)
  return contribution
}

/** Adds the write that gives a key this value, and returns whether one is needed. */
function addWrite(to: BatchOperation[], key: Buffer, entry: KeyValue | undefined, value: Uint8Array | null): boolean {
  if (value === null ? entry === undefined : entry !== undefined && asBuffer(entry.value).equals(value)) return false
  to.push(value === null ? { delete: key } : { put: key, value })
  return true
}
