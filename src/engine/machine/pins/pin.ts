/**
 * A Pin keeps some ranges of a group readable at a PinPoint, which is the state of its shards at one log entry.
 *
 * Invariant: a transaction that was prepared at the point is in the snapshot if the reader has found its commit record.
 * Its writes get their revision only when they are resolved, so the pin cannot be read before that.
 */
import { fromLatin1, toLatin1 } from '../../../base/bytes.js'
import { SortedBag } from '../../../base/sorted-keys.js'
import { contains, type TextRange } from '../../../protocol/keys/footprint.js'
import type { PinPurpose, PinReport } from '../../../protocol/messages/pin-protocol.js'
import type { ValueRecord } from '../records/value-record.js'

/** The approximate memory that an old version needs besides its key and its record. */
const versionOverheadBytes = 128

/** What a key held at a point. The record is null if the key was absent. */
export interface OldVersion {
  readonly shard: number
  name: string
  readonly record: ValueRecord | null
}

/**
 * A list of old versions, in which the first one of each key counts. Indexing one costs as much as applying its write,
 * so only a replica that is read does it.
 */
export class OldVersions {
  readonly all: OldVersion[] = []
  readonly byName = new Map<string, OldVersion>()
  readonly sorted = new SortedBag<OldVersion>(({ name }) => name)
  /** The deadlines that leases had, by shard and id. */
  readonly leases = new Map<string, number>()
  bytes = 0
  #indexed = 0

  add(version: OldVersion): void {
    this.all.push(version)
    this.bytes += version.name.length + (version.record?.sizeBytes ?? 0) + versionOverheadBytes
  }

  /** Adds up to `limit` new versions to `byName` and `sorted`, and returns their number. */
  index(limit: number): number {
    const count = Math.min(this.all.length - this.#indexed, limit)
    for (let left = count; left > 0; left--) {
      const version = this.all[this.#indexed++]!
      // A slice of another string is slow to compare.
      version.name = toLatin1(fromLatin1(version.name))
      if (this.byName.has(version.name)) continue
      this.byName.set(version.name, version)
      this.sorted.add(version)
    }
    return count
  }

  addLease(name: string, untilMs: number): void {
    if (this.leases.has(name)) return
    this.leases.set(name, untilMs)
    this.bytes += versionOverheadBytes
  }
}

/** A transaction's whole id permits resolving it, so readers learn only half of it. */
export const shortIdOf = (id: string): string => Buffer.from(id.slice(0, 8), 'latin1').toString('hex')

interface PinnedPart {
  readonly id: string
  readonly home: number
  readonly shard: number
  /** Set once the part has been committed. The revision is 0 if it changed nothing. */
  outcome?: { readonly revision: number; readonly versions: readonly OldVersion[] }
}

export class PinPoint {
  readonly index: number
  readonly timeMs: number
  readonly purpose: PinPurpose
  /** The revision and the own time of each shard. */
  readonly shards = new Map<
    number,
    { readonly revision: number; readonly timeMs: number; readonly downtimeMs: number }
  >()
  /** For a cursor: by shard, a run that vouches for the revision, and for the later ones that belong to the snapshot. */
  readonly runs = new Map<number, number>()
  /** The writes of the transactions that were committed, but not resolved. */
  readonly committed = new OldVersions()
  commits: string[] = []
  /** The prepared parts that write to a pinned range, until they are known to be outside the snapshot or in it. */
  parts: PinnedPart[] = []
  isDecided = false
  readonly #resolved: [number, number][] = []

  constructor(index: number, timeMs: number, purpose: PinPurpose) {
    this.index = index
    this.timeMs = timeMs
    this.purpose = purpose
  }

  get report(): PinReport {
    const revisions = [...this.shards].map(([shard, { revision }]) => [shard, revision] as const)
    const parts = this.parts.map(({ id, home }) => ({ id, home }))
    const timesMs = [...this.shards.values()].map(({ timeMs, downtimeMs }) => timeMs + downtimeMs)
    const { index, commits } = this
    return { index, revisions, runs: [...this.runs], timesMs, commits, parts, resolved: this.#resolved }
  }

  /** Whether a record was written after this point, so that its key's old version has been kept already. */
  precedes(shard: number, record: ValueRecord | null): boolean {
    return record !== null && record.revision > (this.shards.get(shard)?.revision ?? record.revision)
  }

  decide(committed: ReadonlySet<string>): void {
    if (this.isDecided) return
    this.isDecided = true
    this.parts = this.parts.filter(({ id }) => committed.has(id))
    this.includeResolved()
  }

  includeResolved(): void {
    if (!this.isDecided) return
    for (const { shard, outcome } of this.parts) {
      for (const version of outcome?.versions ?? []) this.committed.add(version)
      if (outcome?.revision) this.#resolved.push([shard, outcome.revision])
    }
    this.parts = this.parts.filter(({ outcome }) => outcome === undefined)
  }
}

export class Pin {
  readonly id: string
  readonly point: PinPoint
  readonly ranges: readonly TextRange[]
  readonly versions = new OldVersions()
  /** The log time until which each holder keeps the pin open. */
  readonly holders = new Map<string, number>()

  constructor(id: string, point: PinPoint, ranges: readonly TextRange[]) {
    this.id = id
    this.point = point
    this.ranges = ranges
  }

  covers(shard: number, name: string): boolean {
    return this.point.shards.has(shard) && this.ranges.some((range) => contains(range, name))
  }
}
