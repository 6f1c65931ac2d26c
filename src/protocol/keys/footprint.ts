/**
 * A footprint lists what a transaction reads and writes. `AccessTable` finds the footprints that conflict with another
 * one, and is the basis of both locks and reservations. Keys are Latin-1 strings, which sort in byte order.
 *
 * Invariant: two accesses conflict if one writes a key that the other reads, writes, or covers with a range. Only two
 * sums of a key do not conflict, because their order does not matter.
 */
import { toLatin1 } from '../../base/bytes.js'

/** The keys from `gte` up to, but not including, `lt`. A null `lt` means that there is no upper bound. */
export interface TextRange {
  readonly gte: string
  readonly lt: string | null
}

/** The keys and ranges that a call needs. */
export interface Access {
  readonly reads: readonly { readonly name: string }[]
  readonly writes: readonly Pick<KeyWrite, 'name' | 'isSum'>[]
  readonly ranges: readonly TextRange[]
}

/** A key that was read, with the revision of its last write, or 0 if it was absent. */
export interface KeyRead {
  readonly name: string
  readonly revision: number
  /** Set if the read saw a prediction (transactions/prediction.ts). It is then checked instead of the revision. */
  readonly fingerprint?: string | undefined
}

/** A range that was read when its group had applied the log up to `index`. */
export interface RangeRead extends TextRange {
  readonly index: number
}

/** The expiry of a write that leaves the key's current expiry unchanged. */
export const keepExpiry = 'keep'

export interface KeyWrite {
  readonly name: string
  /** Null deletes the key. */
  readonly value: Uint8Array | null
  /** A TTL in milliseconds, a lease id, `keepExpiry`, or undefined for none. */
  readonly expiry: number | Uint8Array | typeof keepExpiry | undefined
  /** The length of the prefix of the view whose indexes the put maintains, or 0. Index guards ignore a put without it. */
  readonly viewLength?: number | undefined
  /** Makes this a put only if the key is absent. Otherwise the value, an integer, is added, and the key's expiry stays. */
  readonly isSum?: boolean | undefined
}

export const isSum = (write: Pick<KeyWrite, 'isSum'>): boolean => write.isSum === true

/** Returns a footprint without its sums, which neither depend on other calls nor can be predicted by them. */
export function withoutSums<Whole extends Access>(access: Whole): Whole {
  return access.writes.some(isSum) ? { ...access, writes: access.writes.filter((write) => !write.isSum) } : access
}

/** Returns an access in which the sums that `isPrepared` accepts count as other writes do: they need an exclusive lock. */
export function withLockedSums({ reads, writes, ranges }: Access, isPrepared = (_name: string) => true): Access {
  return {
    reads,
    ranges,
    writes: writes.map((write) => (write.isSum && isPrepared(write.name) ? { name: write.name } : write)),
  }
}

export interface Footprint extends Access {
  readonly reads: readonly KeyRead[]
  readonly writes: readonly KeyWrite[]
}

/** A call's position in the order of reservations. The lower number goes first, and the owner breaks ties. */
export interface Ticket {
  readonly number: number
  readonly owner: string
}

/** The number of ranges that a transaction may scan. Ranges are compared one by one, in every shard that they cover. */
export const maxRanges = 256

const none: readonly never[] = Object.freeze([])

/** Returns the access of a call that names these keys. */
export function accessOf(reads: readonly string[], writes: readonly string[] = none): Access {
  return { reads: reads.map((name) => ({ name })), writes: writes.map((name) => ({ name })), ranges: none }
}

export function contains({ gte, lt }: TextRange, name: string): boolean {
  return name >= gte && (lt === null || name < lt)
}

export const isEmptyRange = ({ gte, lt }: TextRange): boolean => lt !== null && gte >= lt

/** Whether both bounds of `inner` lie within those of `outer`. */
export function encloses(outer: TextRange, { gte, lt }: TextRange): boolean {
  const isWithin = (bound: string) => bound >= outer.gte && (outer.lt === null || bound <= outer.lt)
  return isWithin(gte) && (lt === null ? outer.lt === null : isWithin(lt))
}

export function textRangeOf({ gte, lt }: { readonly gte: Uint8Array; readonly lt: Uint8Array | null }): TextRange {
  return { gte: toLatin1(gte), lt: lt && toLatin1(lt) }
}

export class AccessTable<Holder extends Access> {
  readonly #readers = new Map<string, Holder[]>()
  readonly #writers = new Map<string, Holder[]>()
  readonly #adders = new Map<string, Holder[]>()
  readonly #scanners = new Set<Holder>()

  add(holder: Holder): void {
    for (const { name } of holder.reads) addTo(this.#readers, name, holder)
    for (const { name, isSum } of holder.writes) addTo(isSum ? this.#adders : this.#writers, name, holder)
    if (holder.ranges.length > 0) this.#scanners.add(holder)
  }

  remove(holder: Holder): void {
    for (const { name } of holder.reads) removeFrom(this.#readers, name, holder)
    for (const { name, isSum } of holder.writes) removeFrom(isSum ? this.#adders : this.#writers, name, holder)
    if (holder.ranges.length > 0) this.#scanners.delete(holder)
  }

  /** The keys that some holder writes. */
  get writtenKeys(): Iterable<string> {
    return this.#adders.size === 0 ? this.#writers.keys() : [...this.#writers.keys(), ...this.#adders.keys()]
  }

  /** Returns a holder that writes a key, preferably a recent one, among those that `counts` accepts. */
  findWriter(name: string, counts: (holder: Holder) => boolean): Holder | undefined {
    return this.#writers.get(name)?.findLast(counts) ?? this.#adders.get(name)?.findLast(counts)
  }

  /** Returns a holder that conflicts with `access`, among those that `counts` accepts, and the key that they share. */
  findConflict(access: Access, counts: (holder: Holder) => boolean): { holder: Holder; name: string } | undefined {
    for (const { name, isSum } of access.writes) {
      const writer = isSum ? this.#writers.get(name)?.findLast(counts) : this.findWriter(name, counts)
      const holder = writer ?? this.#readers.get(name)?.findLast(counts) ?? this.#findScanner(name, counts)
      if (holder !== undefined) return { holder, name }
    }
    for (const { name } of access.reads) {
      const holder = this.findWriter(name, counts)
      if (holder !== undefined) return { holder, name }
    }
    for (const range of access.ranges) {
      for (const name of this.writtenKeys) {
        const holder = contains(range, name) ? this.findWriter(name, counts) : undefined
        if (holder !== undefined) return { holder, name }
      }
    }
    return undefined
  }

  #findScanner(name: string, counts: (holder: Holder) => boolean): Holder | undefined {
    for (const holder of this.#scanners)
      if (holder.ranges.some((range) => contains(range, name)) && counts(holder)) return holder
    return undefined
  }
}

function addTo<Holder>(holders: Map<string, Holder[]>, name: string, holder: Holder): void {
  const list = holders.get(name)
  if (list === undefined) holders.set(name, [holder])
  else list.push(holder)
}

function removeFrom<Holder>(holders: Map<string, Holder[]>, name: string, holder: Holder): void {
  const list = holders.get(name)!
  if (list.length === 1) holders.delete(name)
  else list.splice(list.indexOf(holder), 1)
}
