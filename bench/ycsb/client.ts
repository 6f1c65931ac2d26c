/**
 * YcsbClient runs the load phase and the core workloads of YCSB against one store. The same code drives every system.
 *
 * 1. Every response is verified, and a wrong one aborts the run. A value must be one that was written for its key, and
 *    a scan must return the requested number of entries in key order, without skipping a loaded record.
 * 2. A record is read only after its insert, and all earlier inserts, have been acknowledged.
 */
import { randomBytes } from 'node:crypto'
import { type CellResult, type CellTimes, measureCalls, measureCount } from '../load.js'
import { keyOf, latest, type Random, scrambledZipfian } from './generators.js'

export interface Entry {
  readonly key: Uint8Array
  readonly value: Uint8Array
}

/** The operations that a system under test provides. Reads are linearizable. */
export interface YcsbStore {
  put(key: Uint8Array, value: Uint8Array): Promise<unknown>
  get(key: Uint8Array): Promise<Uint8Array | undefined>
  /** Resolves to the first `limit` entries with keys from `gte` to before `lt`. */
  range(gte: Uint8Array, lt: Uint8Array, limit: number): Promise<readonly Entry[]>
}

type Operation = 'read' | 'readLatest' | 'update' | 'insert' | 'scan' | 'scanTen' | 'readModifyWrite'

interface Workload {
  readonly description: string
  /** The share of the operations that are of the first kind. */
  readonly share: number
  readonly kinds: readonly [Operation, Operation]
}

/** The workloads in the order in which they run: those that insert records come last. `ten` is not YCSB's. */
export const workloads = {
  A: { description: '50 % reads, 50 % updates', share: 0.5, kinds: ['read', 'update'] },
  B: { description: '95 % reads, 5 % updates', share: 0.95, kinds: ['read', 'update'] },
  C: { description: 'reads', share: 1, kinds: ['read', 'read'] },
  F: { description: '50 % reads, 50 % read-modify-writes', share: 0.5, kinds: ['read', 'readModifyWrite'] },
  ten: {
    description: 'scans of ten records, as of a prefix, chosen uniformly',
    share: 1,
    kinds: ['scanTen', 'scanTen'],
  },
  D: { description: '95 % reads of recent records, 5 % inserts', share: 0.95, kinds: ['readLatest', 'insert'] },
  E: { description: '95 % scans of 1 to 100 records, 5 % inserts', share: 0.95, kinds: ['scan', 'insert'] },
} as const satisfies Record<string, Workload>
export type WorkloadName = keyof typeof workloads

/** YCSB's record has ten fields of 100 bytes. */
const valueBytes = 1000
const maxScanLength = 100
/** A value holds its record number, an offset into the random block, its key, and the block's bytes at that offset. */
const keyOffset = 8
/** Sorts after every record's key. */
const endKey = Buffer.from('uses')

const keyBytes = (record: number) => Buffer.from(keyOf(record), 'latin1')
const textOf = (key: Uint8Array) => Buffer.from(key).toString('latin1')

export class YcsbClient {
  readonly #store: YcsbStore
  readonly #random: Random
  /** The numbers of the loaded records in key order, and each record's position in that order. */
  readonly #sorted: Uint32Array
  readonly #positions: Uint32Array
  /** It is so large that no store benefits from compression. */
  readonly #block = randomBytes(1 << 24)
  readonly #operations: Readonly<Record<Operation, () => Promise<unknown>>>
  #nextRecord = 0
  /** All records below this number have been inserted. `#insertedAhead` holds the later ones that have. */
  #inserted = 0
  readonly #insertedAhead = new Set<number>()

  constructor(store: YcsbStore, records: number, random: Random = Math.random) {
    this.#store = store
    this.#random = random
    const keys = Array.from({ length: records }, (_, record) => keyOf(record))
    this.#sorted = Uint32Array.from(keys.keys()).sort((one, other) => (keys[one]! < keys[other]! ? -1 : 1))
    this.#positions = new Uint32Array(records)
    for (const [position, record] of this.#sorted.entries()) this.#positions[record] = position
    const popular = scrambledZipfian(records, random)
    const recent = latest(() => this.#inserted, random)
    this.#operations = {
      read: () => this.#read(popular()),
      readLatest: () => this.#read(recent()),
      update: () => this.#write(popular()),
      insert: () => this.#insert(),
      scan: () => this.#scan(popular(), 1 + Math.floor(random() * maxScanLength)),
      scanTen: () => this.#scan(this.#sorted[10 * Math.floor(random() * Math.floor(records / 10))]!, 10),
      readModifyWrite: async () => {
        const record = popular()
        await this.#read(record)
        await this.#write(record)
      },
    }
  }

  /** Inserts the initial records, or the next `limit` of them. */
  load(callers: number, limit = Number.POSITIVE_INFINITY): Promise<CellResult> {
    return measureCount(this.#operations.insert, Math.min(limit, this.#sorted.length - this.#nextRecord), callers)
  }

  measure(name: WorkloadName, times: CellTimes): Promise<CellResult> {
    return measureCalls(() => this.runOnce(name), times)
  }

  /** Performs one operation of a workload. */
  runOnce(name: WorkloadName): Promise<unknown> {
    const { share, kinds } = workloads[name]
    return this.#operations[kinds[this.#random() < share ? 0 : 1]]()
  }

  async #insert(): Promise<void> {
    const record = this.#nextRecord++
    await this.#write(record)
    this.#insertedAhead.add(record)
    while (this.#insertedAhead.delete(this.#inserted)) this.#inserted++
  }

  #write(record: number): Promise<unknown> {
    const key = keyBytes(record)
    const offset = Math.floor(this.#random() * (this.#block.length - valueBytes))
    const value = Buffer.allocUnsafe(valueBytes)
    value.writeUInt32BE(record, 0)
    value.writeUInt32BE(offset, 4)
    value.set(key, keyOffset)
    this.#block.copy(value, keyOffset + key.length, offset)
    return this.#store.put(key, value)
  }

  async #read(record: number): Promise<void> {
    const key = keyBytes(record)
    this.#verify(key, await this.#store.get(key))
  }

  /**
   * YCSB's scans have no end key. This one passes the nearest end that cannot shorten the result, because etcd visits
   * every key of the range whatever the limit, and would be measured on a weakness that applications avoid.
   */
  async #scan(first: number, length: number): Promise<void> {
    let position = this.#positions[first]!
    const limit = Math.min(length, this.#sorted.length - position)
    const end = this.#sorted[position + limit]
    const entries = await this.#store.range(keyBytes(first), end === undefined ? endKey : keyBytes(end), limit)
    if (entries.length !== limit)
      throw new Error(`A scan from ${keyOf(first)} returned ${entries.length} entries, expected ${limit}`)
    let previous: Uint8Array | undefined
    for (const { key, value } of entries) {
      const record = this.#verify(key, value)
      const isInOrder =
        record < this.#sorted.length
          ? record === this.#sorted[position++]
          : previous !== undefined && Buffer.compare(previous, key) < 0
      if (!isInOrder) throw new Error(`A scan from ${keyOf(first)} returned ${textOf(key)} out of order`)
      previous = key
    }
  }

  /** Throws unless the value was written for this key, and returns its record number. */
  #verify(key: Uint8Array, value: Uint8Array | undefined): number {
    if (value?.length === valueBytes) {
      const bytes = Buffer.from(value.buffer, value.byteOffset, valueBytes)
      const keyEnd = keyOffset + key.length
      const offset = bytes.readUInt32BE(4)
      const isIntact =
        bytes.compare(key, 0, key.length, keyOffset, keyEnd) === 0 &&
        bytes.compare(this.#block, offset, offset + valueBytes - keyEnd, keyEnd) === 0
      if (isIntact) return bytes.readUInt32BE(0)
    }
    throw new Error(`The value of ${textOf(key)} is missing, or was never written for this key`)
  }
}
