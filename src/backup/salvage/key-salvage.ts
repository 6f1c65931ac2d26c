/**
 * KeySalvage decides for each key of a damaged state whether it goes into the backup, and reports the keys that are
 * lost or doubtful. It compares the values with the index by shard, and their totals with the size records.
 *
 * Invariants:
 * 1. A value is saved without a finding only if it is certainly the key's newest version.
 * 2. A key that the index proves to be deleted is not saved.
 * 3. Every key that the store had is saved, is reported as lost, or is covered by a reported range.
 * 4. The saved revision is at least every revision that the store has issued.
 */
import { fromLatin1 } from '../../base/bytes.js'
import { Reader } from '../../base/codec.js'
import { systemRuntime } from '../../base/runtime.js'
import { ClocksRecord } from '../../engine/machine/records/clocks-record.js'
import { clocksKey, RecordType, restoreKey, shardPrefix, timeKey } from '../../engine/machine/records/records.js'
import { RestorePhase, RestoreRecord } from '../../engine/machine/records/restore-record.js'
import { ShardRecord, TimeRecord } from '../../engine/machine/records/shard-record.js'
import { readValueFields, type ValueFields } from '../../engine/machine/records/value-record.js'
import { downtimeFor } from '../../engine/machine/shard-states.js'
import { succeeds } from '../../engine/storage/leveldb/corruption/damaged-table.js'
import {
  recordPrefixLength,
  SizeRecord,
  sizeKey,
  valuePrefix,
  valuesEnd,
} from '../../engine/storage/state/state-layout.js'
import type { SavedEntry } from '../../protocol/entries/saved-entry.js'
import { shardOfLatin1 } from '../../protocol/keys/sharding.js'
import { clockRevision } from '../revision-floor.js'
import type { DamagedState, StateCursor, StateFound } from './damaged-state.js'
import type { Findings, UnnamedKeys } from './findings.js'

/**
 * Is added to the revision if a shard's own is uncertain and the clock is wrong. A restore raises the revisions of the
 * shards, but not of the keys, so the surviving keys of a restored store may be far behind.
 */
const unknownRevisions = 2 ** 40
/** Further gaps are merged into the last range. */
const maxRanges = 1000

interface Shard {
  readonly index: StateCursor
  /** The keys that were saved or reported as lost, and the size of the saved ones. */
  keys: number
  bytes: number
  hasLost: boolean
  hasDoubtful: boolean
}

/** An entry for the backup, or null for a step without one, after which the caller may pause. */
type Steps = Generator<SavedEntry | null, void>

export class KeySalvage {
  /** The highest revision so far. It is final when `entries` has ended. */
  revision = 0
  /** The wall clock at the store's last write, or null if that is unknown. */
  readonly stoppedAtMs: number | null
  readonly #state: DamagedState
  /** Undefined if it is lost. */
  readonly #downtimeMs: number | undefined
  readonly #findings: Findings
  readonly #time: { readonly record: TimeRecord | undefined; readonly isCertain: boolean }
  /** The gaps among the values. */
  readonly #gaps: (UnnamedKeys & { readonly cause: string })[] = []
  #hasIndexGap = false

  constructor(state: DamagedState, findings: Findings) {
    this.#state = state
    this.#findings = findings
    this.#time = state.read(timeKey, (bytes) => TimeRecord.decode(new Reader(bytes)))
    const { record: clocks, isCertain } = state.read(clocksKey, (bytes) => ClocksRecord.decode(new Reader(bytes)))
    this.stoppedAtMs = (this.#time.record && clocks?.wallClockMsAt(this.#time.record.timeMs)) ?? null
    this.#downtimeMs = isCertain ? (clocks?.downtimeMs ?? 0) : undefined
  }

  *entries(): Steps {
    const state = this.#state
    if (state.lostWrites !== undefined) this.#findings.range({}, state.lostWrites)
    const { record: restore } = state.read(restoreKey, (bytes) => RestoreRecord.decode(new Reader(bytes)))
    if (restore !== undefined && restore.phase !== RestorePhase.done)
      this.#findings.range({}, 'a restore into this store was never completed')
    yield* state.isIndexed ? this.#indexedEntries() : this.#entriesByShard()
    let isCertain = true
    for (let shard = 0; shard < state.shards; shard++) {
      const found = state.read(shardPrefix(shard, RecordType.shard), (bytes) => ShardRecord.decode(new Reader(bytes)))
      this.revision = Math.max(this.revision, found.record?.revision ?? 0)
      isCertain &&= found.isCertain
      yield null
    }
    if (!isCertain || this.#findings.counts.range > 0)
      this.revision = clockRevision(this.revision, systemRuntime) ?? this.revision + unknownRevisions
  }

  /** Reads the layout of releases before 0.2.0, in which nothing names the keys of a gap. */
  *#entriesByShard(): Steps {
    for (let shard = 0; shard < this.#state.shards; shard++) {
      const values = this.#shardCursor(shard, (gte, lte, cause) =>
        this.#findings.range({ gte: nameOf(gte), lte: nameOf(lte), shard }, cause),
      )
      for (let key = values.nextKey; key !== undefined; key = values.nextKey) {
        const { value, doubt } = values.take(key)
        yield value && this.#entry(nameOf(key), value, doubt)
      }
    }
  }

  #shardCursor(shard: number, onGap: Parameters<DamagedState['cursor']>[2]): StateCursor {
    return this.#state.cursor(shardPrefix(shard, RecordType.value), shardPrefix(shard, RecordType.value + 1), onGap)
  }

  /** Reads the values in key order, and the index of each shard alongside. */
  *#indexedEntries(): Steps {
    const shards = Array.from({ length: this.#state.shards }, (_, shard): Shard => {
      const index = this.#shardCursor(shard, () => {
        this.#hasIndexGap = true
      })
      return { index, keys: 0, bytes: 0, hasLost: false, hasDoubtful: false }
    })
    const values = this.#state.cursor(valuePrefix, valuesEnd, (gte, lte, cause) =>
      this.#addGap(nameOf(gte), nameOf(lte), cause),
    )
    for (let key = values.nextKey; key !== undefined; key = values.nextKey) {
      const value = values.take(key)
      // The key only begins a gap.
      if (value.sequence === 0) continue
      const number = shardOfLatin1(key, recordPrefixLength, shards.length)
      const shard = shards[number]!
      const indexKey = shardPrefix(number, RecordType.value) + nameOf(key)
      yield* this.#passIndex(shard, indexKey)
      yield this.#compare(shard, value, this.#takeIndexEntry(shard, indexKey))
    }
    let isAccountedFor = true
    for (const [number, shard] of shards.entries()) {
      yield* this.#passIndex(shard, valuePrefix)
      if (!this.#checkSize(number, shard)) isAccountedFor = false
      yield null
    }
    if (this.#hasIndexGap && !isAccountedFor) for (const gap of this.#gaps) this.#findings.range(gap, gap.cause)
  }

  #addGap(gte: string | undefined, lte: string | undefined, cause: string): void {
    const last = this.#gaps.length < maxRanges ? undefined : this.#gaps.pop()
    if (last === undefined) this.#gaps.push({ gte, lte, cause })
    else
      this.#gaps.push({
        gte: last.gte,
        lte: last.lte && lte && (last.lte > lte ? last.lte : lte),
        cause: 'many blocks are corrupt',
      })
  }

  #takeIndexEntry({ index }: Shard, key: string): StateFound {
    const entry = index.take(key)
    if (entry.isCorrupt) {
      this.#state.reportCorrupt(key)
      this.#hasIndexGap = true
    }
    return entry
  }

  /** Reports the keys that a shard's index lists before `end`. No version of their values was found. */
  *#passIndex(shard: Shard, end: string): Steps {
    for (let key = shard.index.nextKey; key !== undefined && key < end; key = shard.index.nextKey) {
      const { value, doubt } = this.#takeIndexEntry(shard, key)
      if (value !== null)
        this.#lose(shard, nameOf(key), `its value cannot be read${doubt ? ', or it was deleted' : ''}`)
      yield null
    }
  }

  #lose(shard: Shard, name: string, cause: string): null {
    shard.keys++
    shard.hasLost = true
    this.#findings.key('lost', name, cause)
    return null
  }

  /** Decides about a key from the newest readable versions of its value and its index entry. */
  #compare(shard: Shard, found: StateFound, indexed: StateFound): SavedEntry | null {
    const name = nameOf(found.key)
    const isListed = indexed.value !== null
    const isUnlisted = !isListed && !indexed.isCorrupt && indexed.doubt === undefined
    if (found.isCorrupt) {
      if (!isUnlisted) return this.#lose(shard, name, 'its value does not match its checksum')
      this.#state.reportCorrupt(found.key)
      this.#findings.range({}, 'the key of a corrupt record is not in the index, so the key itself is damaged')
      return null
    }
    if (found.value === null) {
      const isDeleted = !isListed || (found.doubt === undefined && indexed.doubt !== undefined)
      return isDeleted ? null : this.#lose(shard, name, found.doubt ?? 'the index lists it, but its value is deleted')
    }
    // The deletion of the value is hidden, but that of its index entry is not.
    if (isUnlisted && (found.doubt !== undefined || indexed.sequence > found.sequence)) return null
    const before = this.#findings.counts.doubtful
    const entry = this.#entry(name, found.value, found.doubt ?? (isUnlisted ? 'the index does not list it' : undefined))
    shard.keys++
    shard.bytes += name.length + (entry?.value.length ?? 0)
    shard.hasLost ||= entry === null
    shard.hasDoubtful ||= found.doubt !== undefined || this.#findings.counts.doubtful > before
    return entry
  }

  /** Returns null, and reports the key as lost, if the record is malformed. */
  #entry(name: string, record: Uint8Array, doubt: string | undefined): SavedEntry | null {
    let fields: ValueFields | undefined
    succeeds(() => {
      fields = readValueFields(record)
    })
    if (fields === undefined || name === '' || fields.version === 0 || fields.revision === 0) {
      this.#findings.key('lost', name, 'its value is malformed')
      return null
    }
    const { version, revision, value, expiry } = fields
    this.revision = Math.max(this.revision, revision)
    const entry = { key: fromLatin1(name), version, revision, value }
    const isCertain = this.#time.isCertain && this.#downtimeMs !== undefined
    const timeMs = (this.#time.record?.timeMs ?? 0) + downtimeFor({ downtimeMs: this.#downtimeMs ?? 0 }, name)
    const hasTtl = typeof expiry === 'number'
    const cause = doubt ?? (hasTtl && !isCertain ? 'the log time is lost, so its TTL may be too long' : undefined)
    if (cause !== undefined) this.#findings.key('doubtful', name, cause)
    return {
      ...entry,
      expiry: hasTtl ? Math.max(expiry - timeMs, 0) : expiry === undefined ? undefined : 'lease',
    }
  }

  /** Compares a shard with its size record, and returns whether that proves that no unnamed key is missing. */
  #checkSize(number: number, { keys, bytes, hasLost, hasDoubtful }: Shard): boolean {
    const { record, isCertain } = this.#state.read(sizeKey(number), (stored) => SizeRecord.decode(new Reader(stored)))
    if (!isCertain) return false
    const size = record ?? { keys: 0, bytes: 0 }
    // Keys that are reported may have been deleted or resized, which explains a surplus of keys, or other bytes.
    const isExact = !hasLost && !hasDoubtful
    if (size.keys > keys || (isExact && size.keys < keys))
      this.#findings.range({ shard: number }, `the shard had ${size.keys} keys, but ${keys} were found`)
    else if (isExact && size.bytes !== bytes)
      this.#findings.range({ shard: number }, `the shard had ${size.bytes} bytes, but ${bytes} were found`)
    return isExact && size.keys === keys
  }
}

function nameOf<Key extends string | undefined>(storeKey: Key): Key {
  return storeKey?.slice(recordPrefixLength) as Key
}
