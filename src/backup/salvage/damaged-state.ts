/**
 * DamagedState interprets a damaged database as the state of a local store. It finds the store's identity, layout and
 * current area, and infers them from the other records if they are lost.
 *
 * Invariant: a record of the current layout is returned only if it matches its checksum.
 */
import { fromLatin1 } from '../../base/bytes.js'
import { RefusedError } from '../../base/errors.js'
import { localGroup } from '../../engine/local/local-engine.js'
import type { Cursor, DamagedDatabase, Found } from '../../engine/storage/leveldb/corruption/damaged-database.js'
import { succeeds } from '../../engine/storage/leveldb/corruption/damaged-table.js'
import type { Gap } from '../../engine/storage/leveldb/corruption/items.js'
import { indexedLocalVersion } from '../../engine/storage/metadata/format-version.js'
import { decodeIdentity, defaultShards, UnknownVersionError } from '../../engine/storage/metadata/local-identity.js'
import { describeRecord } from '../../engine/storage/state/corrupt-record.js'
import { afterLinks, linkPrefix } from '../../engine/storage/state/flush-chain.js'
import { areaPrefix, pointerKey } from '../../engine/storage/state/state-area.js'
import { isIndexKey, recordPrefixLength, shardOfRecord } from '../../engine/storage/state/state-layout.js'
import { checksumBytes, isIntact } from '../../engine/storage/state/stored-record.js'
import { shardOfLatin1 } from '../../protocol/keys/sharding.js'
import { maxShards } from '../../shard/map/map-checks.js'
import type { Findings } from './findings.js'

/** A record whose key excludes the area's prefix, and whose value excludes the checksum. */
export interface StateFound extends Found {
  /** The newest version does not match its checksum. `value` is then null. */
  readonly isCorrupt: boolean
}

/** A cursor over the keys of the state. */
export interface StateCursor {
  readonly nextKey: string | undefined
  take(key: string): StateFound
}

/** The number of records from which a lost identity is inferred. */
const sampleRecords = 1000

export class DamagedState {
  readonly id: string
  readonly shards: number
  /** False for the layout of releases before 0.2.0, which has neither checksums, nor an index, nor size records. */
  readonly isIndexed: boolean
  readonly #database: DamagedDatabase
  readonly #findings: Findings
  readonly #prefix: string
  readonly #reported = new Set<string>()

  /** Throws RefusedError `WRONG_PROTOCOL` if a later release wrote the directory. */
  constructor(database: DamagedDatabase, location: string, findings: Findings) {
    this.#database = database
    this.#findings = findings
    const stored = database.get('\0')
    const identity = readIdentity(location, stored.value)
    // A local store uses area 1 exactly if it was migrated to the current layout. Its pointer is written at that time.
    const pointer = database.get(pointerKey(localGroup))
    const sampleOf = (area: number) =>
      sample(database.cursor(areaPrefix(localGroup, area), areaPrefix(localGroup, area + 1)))
    const isOld = identity !== undefined && identity.version < indexedLocalVersion && stored.doubt === undefined
    const isMigrated = pointer.value !== null || (!isOld && sampleOf(1).keys.length > 0)
    this.#prefix = areaPrefix(localGroup, isMigrated ? 1 : 0)
    const { keys = [], hasChecksums = false } = identity === undefined ? sampleOf(isMigrated ? 1 : 0) : {}
    this.isIndexed = isMigrated || (identity?.version ?? 0) >= indexedLocalVersion || hasChecksums
    this.id = identity?.id ?? 'unknown'
    this.shards = identity?.shards ?? inferShards(keys.map((key) => key.slice(this.#prefix.length)))
    if (identity === undefined)
      findings.damage(`the store's identity record is lost; its keys suggest that it has ${this.shards} shards`)
    this.#findLostFlushes()
  }

  /** Finds flushes that LevelDB dropped when it opened a damaged log, by the links that they should have deleted. */
  #findLostFlushes(): void {
    const cursor = this.cursor(linkPrefix, afterLinks)
    let newest: StateFound | undefined
    let hasLeftover = false
    for (let key = cursor.nextKey; key !== undefined; key = cursor.nextKey) {
      const link = cursor.take(key)
      if (link.value === null) continue
      // A gap explains a link whose deletion it may contain.
      hasLeftover ||= newest !== undefined && newest.doubt === undefined
      newest = link
    }
    if (!hasLeftover) return
    const cause = 'some acknowledged writes are missing from the database'
    this.#findings.damage(cause)
    // The records of a flush are in no fixed order, so a leftover link does not tell where its flush ended.
    const before = Math.max(newest!.sequence, this.#database.lostWrites?.before ?? 0)
    this.#database.lostWrites = { before, cause }
  }

  /** Why writes to any key may be missing, as a clause. */
  get lostWrites(): string | undefined {
    return this.#database.lostWrites?.cause
  }

  /** Reads the keys in [gte, lt). `onGap` receives the bounds of each gap, which are undefined outside the range. */
  cursor(
    gte: string,
    lt: string,
    onGap?: (first: string | undefined, last: string | undefined, cause: string) => void,
  ): StateCursor {
    const prefix = this.#prefix
    const [from, to] = [prefix + gte, prefix + lt]
    const inner = (key: string) => (key > from && key < to ? key.slice(prefix.length) : undefined)
    const cursor = this.#database.cursor(from, to, (gap: Gap) => onGap?.(inner(gap.key), inner(gap.last), gap.cause))
    return {
      get nextKey() {
        return cursor.nextKey?.slice(prefix.length)
      },
      take: (key) => this.#verify(key, cursor.take(prefix + key)),
    }
  }

  #verify(key: string, { key: databaseKey, value, sequence, doubt }: Found): StateFound {
    if (value === null || !this.isIndexed) return { key, value, sequence, doubt, isCorrupt: false }
    const isCorrupt = !isIntact(fromLatin1(databaseKey), value)
    return { key, value: isCorrupt ? null : value.subarray(0, -checksumBytes), sequence, doubt, isCorrupt }
  }

  /** Reads and decodes an internal record. `isCertain` is false if the result may be outdated, or wrongly absent. */
  read<Record>(key: string, decode: (bytes: Uint8Array) => Record): { record: Record | undefined; isCertain: boolean } {
    const { value, doubt, isCorrupt } = this.#verify(key, this.#database.get(this.#prefix + key))
    let record: Record | undefined
    const isDecoded = succeeds(() => {
      record = value === null ? undefined : decode(value)
    })
    if (isCorrupt || !isDecoded) this.reportCorrupt(key)
    return { record, isCertain: doubt === undefined && !isCorrupt && isDecoded }
  }

  reportCorrupt(key: string): void {
    if (this.#reported.has(key)) return
    // Only the records that are read more than once need to be remembered, and they have short keys.
    if (key.length === recordPrefixLength) this.#reported.add(key)
    this.#findings.damage(`${describeRecord(key)} is corrupt`)
  }
}

/** Returns undefined if the record is missing or malformed. */
function readIdentity(location: string, bytes: Uint8Array | null): ReturnType<typeof decodeIdentity> {
  try {
    const identity = decodeIdentity(location, bytes ?? undefined)
    return identity !== undefined && identity.shards >= 1 && identity.shards <= maxShards ? identity : undefined
  } catch (error) {
    if (error instanceof UnknownVersionError) throw new RefusedError('WRONG_PROTOCOL', error.message)
    return undefined
  }
}

/** Returns the keys of the first records of a range, and whether any of them has a checksum. */
function sample(cursor: Cursor): { readonly keys: string[]; readonly hasChecksums: boolean } {
  const keys: string[] = []
  let hasChecksums = false
  for (let key = cursor.nextKey; key !== undefined && keys.length < sampleRecords; key = cursor.nextKey) {
    const { value } = cursor.take(key)
    if (value === null) continue
    keys.push(key)
    hasChecksums ||= isIntact(fromLatin1(key), value)
  }
  return { keys, hasChecksums }
}

/** Returns the number of shards that puts the most keys into the shards under which they are stored. */
function inferShards(storeKeys: readonly string[]): number {
  const keys = storeKeys.filter(isIndexKey).slice(0, 100)
  const matches = (shards: number) =>
    keys.filter((key) => shardOfLatin1(key, recordPrefixLength, shards) === shardOfRecord(key)).length
  let best = { shards: defaultShards, matches: matches(defaultShards) }
  // The keys of shard 0 also fit every divisor of the true number, so the highest candidate wins.
  for (let shards = maxShards; shards >= 1; shards--) {
    const count = matches(shards)
    if (count > best.matches || (count === best.matches && count >= 8 && shards > best.shards))
      best = { shards, matches: count }
  }
  return best.shards
}
