/**
 * Computes the digest of a group's state in one sequential pass, and verifies the derived records on the way.
 * docs/internals/replica-checks.md lists what is covered, and why the rest is not.
 *
 * Invariants:
 * 1. The digest depends only on the log up to the state's index: never on flushes, Raft snapshots or migrations.
 * 2. Every record is verified by its checksum, whether the digest covers it or not.
 * 3. Memory holds one page, and a few numbers and a hash for each shard.
 *
 * Replicas compare encoded records, so a change to an encoding or to this file needs a new protocol version.
 */
import { createHash, type Hash } from 'node:crypto'
import { crc32 } from 'node:zlib'
import { Reader, Writer } from '../../base/codec.js'
import { CorruptionError } from '../../base/errors.js'
import { metaGroup, metaShard } from '../../protocol/entries/command.js'
import { shardOfLatin1 } from '../../protocol/keys/sharding.js'
import { isRelinquished } from '../machine/moves.js'
import { RecordType } from '../machine/records/records.js'
import { OwnershipPhase, type ShardOwnership } from '../machine/records/shard-ownership.js'
import type { ReplayedState } from '../replayed-state.js'
import {
  recordPrefixLength,
  type ShardSize,
  SizeRecord,
  shardOfRecord,
  valueLengthOf,
  valuePrefix,
} from '../storage/state/state-layout.js'
import type { FoundRecord } from '../storage/state/state-scan.js'
import { digestBytes, type ShardDigest, type StateDigest } from './digest-messages.js'

/** A page ends at either limit. Verifying and hashing it takes one or two milliseconds. */
const pageRecords = 256
export const pageBytes = 128 * 1024
/** At least what the database adds to a record: its area and checksum. A page thus needs only one read. */
const storedOverheadBytes = 8
/** The share of the work that is done when the scan reaches the values. */
const shareBeforeValues = 0.3
/** A key that is greater than that of every record. */
const stateEnd = '\xff\xff\xff'
/** The other records belong to the store, such as the description of the Raft snapshot that it was installed from. */
const machineTypes: ReadonlySet<number> = new Set(Object.values(RecordType))

export interface StateDigestOptions {
  readonly state: ReplayedState
  readonly group: number
  /** The number of shards in the cluster. */
  readonly shards: number
  /** Called after each page with its size and the share of the state read so far. A rejection ends the digest. */
  readonly pace: (bytes: number, fraction: number) => Promise<void>
}

/** Rejects with CorruptionError if a record has a wrong checksum, or the derived records contradict the values. */
export async function digestState({ state, group, shards, pace }: StateDigestOptions): Promise<StateDigest> {
  state.machine.saveShards()
  const digester = new Digester(group, shards, state.machine.ownerships)
  for (let isLast = false; !isLast;) {
    let records = 0
    let bytes = 0
    const read = { gte: digester.nextKey, lt: stateEnd, limit: pageRecords, pageBytes }
    isLast = await state.store.visit(read, (key, record) => {
      bytes += digester.add(key, record) + storedOverheadBytes
      return ++records < pageRecords && bytes < pageBytes
    })
    await pace(bytes, digester.fraction)
  }
  return digester.finish()
}

/** Condenses an ordered list of keys, so that two lists can be compared without keeping them. */
class KeyList {
  count = 0
  checksum = 0

  add(name: string): void {
    this.count++
    this.checksum = crc32(name, (this.checksum + name.length) >>> 0)
  }
}

/** What the scan has seen of one shard. */
class ShardTally {
  /** Null while the shard has no covered record. */
  hash: Hash | null = null
  /** The scan meets a shard's index entries and its values in the same order, that of their keys. */
  readonly indexed = new KeyList()
  readonly values = new KeyList()
  valueBytes = 0
  storedSize: ShardSize = { keys: 0, bytes: 0 }
  /** The shard has left the group, or was refused. Its remaining records wait to be purged. */
  readonly isLeftover: boolean
  readonly isArriving: boolean

  constructor(ownership: ShardOwnership | undefined) {
    this.isLeftover = ownership !== undefined && isRelinquished(ownership)
    this.isArriving = ownership?.phase === OwnershipPhase.arriving
  }
}

class Digester {
  readonly #group: number
  readonly #shards: number
  readonly #ownerships: ReadonlyMap<number, ShardOwnership>
  readonly #tallies = new Map<number, ShardTally>()
  readonly #encoded = new Writer()
  readonly #hashed = new Writer()
  #lastKey = ''
  #expectedValueBytes = 0
  #valueBytes = 0

  constructor(group: number, shards: number, ownerships: ReadonlyMap<number, ShardOwnership>) {
    this.#group = group
    this.#shards = shards
    this.#ownerships = ownerships
  }

  /** The key from which the scan continues. */
  get nextKey(): string {
    return this.#lastKey === '' ? '' : `${this.#lastKey}\0`
  }

  get fraction(): number {
    const shard = this.#lastKey === '' ? 0 : shardOfRecord(this.#lastKey)
    const values = Math.min(this.#valueBytes / Math.max(this.#expectedValueBytes, 1), 1)
    return shareBeforeValues * Math.min(shard / this.#shards, 1) + (1 - shareBeforeValues) * values
  }

  /** Adds the next record, and returns its size. */
  add(key: string, record: FoundRecord): number {
    // A corrupt index block can make LevelDB go back, and the scan would then never end.
    if (key <= this.#lastKey) throw this.#corruption('its records are out of order')
    this.#lastKey = key
    const bytes = this.#encode(record)
    if (key.startsWith(valuePrefix)) this.#addValue(key, bytes)
    else this.#addRecord(key, bytes)
    return key.length + bytes.length
  }

  #encode(record: FoundRecord): Uint8Array {
    if (record instanceof Uint8Array) return record
    this.#encoded.reset()
    record.encode(this.#encoded)
    return this.#encoded.view()
  }

  #addValue(key: string, bytes: Uint8Array): void {
    const name = key.slice(recordPrefixLength)
    const tally = this.#tallyOf(this.#group === metaGroup ? metaShard : shardOfLatin1(name, 0, this.#shards))
    const size = name.length + valueLengthOf(bytes)
    tally.values.add(name)
    tally.valueBytes += size
    this.#valueBytes += size
    if (!tally.isLeftover) this.#cover(tally, key, bytes)
  }

  #addRecord(key: string, bytes: Uint8Array): void {
    const tally = this.#tallyOf(shardOfRecord(key))
    const type = key.charCodeAt(recordPrefixLength - 1)
    if (type === RecordType.value) tally.indexed.add(key.slice(recordPrefixLength))
    else if (type === RecordType.size) {
      tally.storedSize = SizeRecord.decode(new Reader(bytes))
      this.#expectedValueBytes += tally.storedSize.bytes
    } else if (isCovered(type, tally)) this.#cover(tally, key, bytes)
  }

  #tallyOf(shard: number): ShardTally {
    let tally = this.#tallies.get(shard)
    if (tally === undefined) {
      tally = new ShardTally(this.#ownerships.get(shard))
      this.#tallies.set(shard, tally)
    }
    return tally
  }

  #cover(tally: ShardTally, key: string, bytes: Uint8Array): void {
    this.#hashed.reset()
    tally.hash ??= createHash('sha256')
    tally.hash.update(this.#hashed.varint(key.length).latin1(key).bytes(bytes).view())
  }

  finish(): StateDigest {
    const shards: ShardDigest[] = []
    const whole = createHash('sha256')
    const total = { keys: 0, bytes: 0 }
    for (const [shard, tally] of [...this.#tallies].sort(([one], [other]) => one - other)) {
      this.#verify(shard, tally)
      if (tally.hash === null) continue
      const each = { shard, digest: hexOf(tally.hash), keys: tally.values.count, bytes: tally.valueBytes }
      shards.push(each)
      whole.update(`${shard} ${each.digest}\n`)
      total.keys += each.keys
      total.bytes += each.bytes
    }
    return { digest: hexOf(whole), ...total, shards }
  }

  #verify(shard: number, { indexed, values, valueBytes, storedSize, isLeftover }: ShardTally): void {
    const name = shard === metaShard ? 'the meta shard' : `shard ${shard}`
    if (indexed.count !== values.count)
      throw this.#corruption(`${name} has ${values.count} values, but its index lists ${indexed.count}`)
    if (indexed.checksum !== values.checksum)
      throw this.#corruption(`the index of ${name} lists other keys than it has`)
    // A purge does not maintain the size.
    if (isLeftover || (storedSize.keys === values.count && storedSize.bytes === valueBytes)) return
    throw this.#corruption(
      `${name} has ${values.count} keys of ${valueBytes} bytes, but its size record says ${storedSize.keys} keys of ${storedSize.bytes} bytes`,
    )
  }

  #corruption(detail: string): CorruptionError {
    return new CorruptionError(`The state of group ${this.#group} is corrupt: ${detail}`)
  }
}

/** Whether all healthy replicas have the same record. It is neither a value nor derived from the values. */
function isCovered(type: number, { isLeftover, isArriving }: ShardTally): boolean {
  if (isLeftover || type === RecordType.history) return false
  // If the shard was in this group before, a replica may still have the record of its last flush from that time.
  if (type === RecordType.shard) return !isArriving
  return machineTypes.has(type)
}

function hexOf(hash: Hash): string {
  return hash.digest().toString('hex', 0, digestBytes)
}
