/**
 * LogStore keeps the Raft logs and hard states of all of a node's groups in the node's log database.
 *
 * Invariants:
 * 1. A write is durable when `write` resolves. It is one synced batch, or several if it is large. In that case, the
 *    first batch that includes a group holds its reset, truncation, hard state and compaction, and later batches hold
 *    only further entries. A crash in between leaves the log as if the leader had sent fewer entries.
 * 2. A batch holds one record per group: the encoded entries, the previous record's checksum, and its own checksum. The
 *    base stores the checksum of the record before the first one that is still needed. Loading therefore detects a
 *    record that is corrupt, or is missing before another. A torn write at the end of LevelDB's own log was never
 *    acknowledged, and LevelDB drops it.
 * 3. Records are keyed by their first index. A record that starts inside an earlier one supersedes the rest of that
 *    one. Raft truncates only to write other entries at the same indexes, so a superseded tail never reappears.
 * 4. The log starts right after its base. Compaction advances the base and deletes whole records, a limited number per
 *    write. Leftover records before the base are never read, and later writes delete them.
 * 5. Calls of `write` never overlap: the host has at most one in flight.
 *
 * log-records.ts implements the layout (docs/internals/formats.md).
 */
import { Writer } from '../../../base/codec.js'
import { CorruptionError } from '../../../base/errors.js'
import { entryBytes } from '../../../raft/log.js'
import { decodeConfiguration } from '../../../raft/message-codec.js'
import {
  type ConfigurationRecord,
  type Entry,
  EntryKind,
  type HardState,
  type PersistWork,
  type TermRun,
} from '../../../raft/types.js'
import { type Database, type DatabaseBatch, type DatabaseRange, keyAfter, readPage } from '../leveldb/database.js'
import {
  checksumOf,
  decodeBase,
  decodeHardState,
  decodeRecord,
  decodeText,
  encodeBase,
  encodeHardState,
  encodeRecord,
  encodeText,
  groupKey,
  indexOfKey,
  type LogBase,
  type LogRecord,
  recordKey,
  recordsEnd,
  type StoredBase,
} from './log-records.js'
import { LogTable } from './log-table.js'

export type { LogBase } from './log-records.js'

/** The maximum number of records deleted per write, so that deletions do not delay the rest of the write. */
const deletionsPerWrite = 512
/**
 * A batch holds about this many bytes of entries, or one larger entry. Encoding a batch blocks the event loop, and with
 * it all heartbeats.
 */
const batchBytes = 512 * 1024

export interface LoadedLog {
  readonly hardState: HardState
  /** The terms of the entries after the base. */
  readonly terms: readonly TermRun[]
  readonly lastIndex: number
  readonly base: LogBase
  /** The base's configuration, followed by those in later entries, in index order. */
  readonly configurations: readonly ConfigurationRecord[]
}

export interface GroupWork {
  readonly group: number
  /** Null if the write only compacts. */
  readonly work: PersistWork | null
  /**
   * The log's new base. It is ignored unless it is ahead of the current one. The entries up to it must be durable, and
   * durably applied to the state.
   */
  readonly compactTo?: LogBase | undefined
}

interface GroupLog {
  base: StoredBase
  lastIndex: number
  readonly table: LogTable
  /** The first indexes of the records before the base's `recordsFrom` that have yet to be deleted. */
  readonly leftover: number[]
}

export class LogStore {
  readonly #database: Database
  readonly #groups = new Map<number, GroupLog>()
  readonly #writer = new Writer(64 * 1024)

  constructor(database: Database) {
    this.#database = database
  }

  /** Creates the log of a group that has none. */
  async create(group: number, base: LogBase): Promise<LoadedLog> {
    if (this.#database.getSync(groupKey('base', group)) !== undefined)
      throw new Error(`Group ${group} already has a log`)
    const { index, configuration } = base
    const storedBase: StoredBase = { ...base, recordsFrom: index + 1, previousChecksum: 0 }
    const hardState: HardState = { term: 0, vote: null }
    const batch = this.#database.batch()
    batch.put(groupKey('base', group), encodeBase(this.#writer, storedBase))
    // Write the hard state with the base, so that its loss is detectable: a replica that lost its vote must not vote
    // again.
    batch.put(groupKey('hardState', group), encodeHardState(this.#writer, hardState))
    await batch.write({ sync: true })
    this.#groups.set(group, { base: storedBase, lastIndex: index, table: new LogTable(), leftover: [] })
    return { hardState, terms: [], lastIndex: index, base, configurations: [{ index, configuration }] }
  }

  /** Returns the reason why a group's log was marked as corrupt, or undefined if it was not. */
  corruption(group: number): string | undefined {
    const bytes = this.#database.getSync(groupKey('corruption', group))
    return bytes === undefined ? undefined : decodeText(bytes, `corruption marker of group ${group}`)
  }

  /**
   * Durably marks a group's log as unusable. A replica that has lost part of its log would violate its votes and
   * acknowledgements.
   */
  async markCorrupt(group: number, reason: string): Promise<void> {
    const batch = this.#database.batch()
    batch.put(groupKey('corruption', group), encodeText(this.#writer, reason))
    await batch.write({ sync: true })
  }

  /** Deletes a group's log and hard state. A crash in between leaves the log marked as corrupt. */
  async remove(group: number): Promise<void> {
    this.#groups.delete(group)
    await this.markCorrupt(group, 'its removal was cut short')
    const records = { gte: recordKey(group, 0), lt: recordsEnd(group), keysOnly: true }
    for (;;) {
      const page = await readPage(this.#database, records, deletionsPerWrite)
      if (page.length === 0) break
      const batch = this.#database.batch()
      for (const [key] of page) batch.del(key)
      await batch.write({ sync: true })
    }
    const batch = this.#database.batch()
    for (const type of ['hardState', 'base', 'corruption'] as const) batch.del(groupKey(type, group))
    await batch.write({ sync: true })
  }

  /**
   * Reads and verifies a group's log, or resolves to undefined if it has none. Throws CorruptionError if part of the
   * log is corrupt or missing.
   */
  async load(group: number): Promise<LoadedLog | undefined> {
    const baseBytes = this.#database.getSync(groupKey('base', group))
    const hardStateBytes = this.#database.getSync(groupKey('hardState', group))
    if (baseBytes === undefined) {
      const anyRecord = await readPage(
        this.#database,
        { gte: recordKey(group, 0), lt: recordsEnd(group), keysOnly: true },
        1,
      )
      if (hardStateBytes !== undefined || anyRecord.length > 0)
        throw new CorruptionError(`The log of group ${group} is corrupt: its base is missing`)
      return undefined
    }
    const base = decodeBase(group, baseBytes)
    if (hardStateBytes === undefined)
      throw new CorruptionError(`The log of group ${group} is corrupt: its hard state is missing`)
    const hardState = decodeHardState(group, hardStateBytes)
    const terms: TermRun[] = []
    const configurations: ConfigurationRecord[] = [{ index: base.index, configuration: base.configuration }]
    const table = new LogTable()
    let lastIndex = base.index
    let checksum = base.previousChecksum
    for await (const [key, value] of this.#pages({ gte: recordKey(group, base.recordsFrom), lt: recordsEnd(group) })) {
      const record = decodeRecord(group, key, value)
      const first = record.entries[0]!.index
      // If the log starts inside a record, that record must exist. The check after the loop reports its absence.
      if (table.count === 0 && first > base.recordsFrom && base.recordsFrom <= base.index) break
      if (first > lastIndex + 1)
        throw new CorruptionError(
          `The log of group ${group} is corrupt: entries ${lastIndex + 1} to ${first - 1} are missing`,
        )
      if (record.previousChecksum !== checksum)
        throw new CorruptionError(`The log of group ${group} is corrupt: a record is missing before index ${first}`)
      checksum = record.checksum
      table.add(first, record.bytes, record.checksum)
      while (terms.length > 0 && terms[terms.length - 1]!.firstIndex >= first) terms.pop()
      while (configurations.length > 1 && configurations[configurations.length - 1]!.index >= first)
        configurations.pop()
      for (const entry of record.entries) {
        if (entry.index <= base.index) continue
        const run = terms[terms.length - 1]
        if (run === undefined || run.term !== entry.term) terms.push({ term: entry.term, firstIndex: entry.index })
        if (entry.kind === EntryKind.configuration)
          configurations.push({ index: entry.index, configuration: decodeConfiguration(entry.data) })
      }
      lastIndex = Math.max(base.index, record.entries[record.entries.length - 1]!.index)
    }
    if (table.count === 0 && base.recordsFrom <= base.index)
      throw new CorruptionError(
        `The log of group ${group} is corrupt: its first record, at index ${base.recordsFrom}, is missing`,
      )
    const leftover: number[] = []
    for await (const [key] of this.#pages({
      gte: recordKey(group, 0),
      lt: recordKey(group, base.recordsFrom),
      keysOnly: true,
    }))
      leftover.push(indexOfKey(key))
    this.#groups.set(group, { base, lastIndex, table, leftover })
    return {
      hardState,
      terms,
      lastIndex,
      base: { index: base.index, term: base.term, configuration: base.configuration },
      configurations,
    }
  }

  /** Returns the total size of a group's records. */
  sizeBytes(group: number): number {
    return this.#groups.get(group)!.table.bytes
  }

  /** Returns the index of a group's records, for deciding how far to compact. The caller must not modify it. */
  table(group: number): LogTable {
    return this.#groups.get(group)!.table
  }

  /**
   * Writes the work of several groups, at most one item per group. `onProgress` is called after each batch except the
   * last. After a rejection the contents of the disk are unknown, and the caller must not write again.
   */
  async write(works: readonly GroupWork[], onProgress: () => void = () => {}): Promise<void> {
    const batches = splitIntoBatches(works)
    for (const [number, batch] of batches.entries()) {
      if (number > 0) onProgress()
      await this.#writeBatch(batch)
    }
  }

  async #writeBatch(works: readonly GroupWork[]): Promise<void> {
    const batch = this.#database.batch()
    for (const { group, work, compactTo } of works) {
      const log = this.#groups.get(group)!
      if (work !== null) this.#addWork(batch, group, log, work)
      if (compactTo !== undefined && compactTo.index > log.base.index) this.#moveBase(batch, group, log, compactTo)
      for (const firstIndex of log.leftover.splice(-deletionsPerWrite)) batch.del(recordKey(group, firstIndex))
    }
    await batch.write({ sync: true })
  }

  #addWork(batch: DatabaseBatch, group: number, log: GroupLog, { hardState, reset, entries }: PersistWork): void {
    if (hardState !== null) batch.put(groupKey('hardState', group), encodeHardState(this.#writer, hardState))
    if (reset !== null) {
      if (reset.keepsLater) this.#moveBase(batch, group, log, reset)
      else this.#resetTo(batch, group, log, reset)
    }
    if (entries.length === 0) return
    const { table } = log
    const first = entries[0]!.index
    table.truncate(first, (firstIndex) => batch.del(recordKey(group, firstIndex)))
    // Right after the base there may be no record to chain to.
    const previousChecksum = table.count === 0 ? log.base.previousChecksum : table.lastChecksum
    const record = encodeRecord(this.#writer, previousChecksum, entries)
    batch.put(recordKey(group, first), record)
    table.add(first, record.length, checksumOf(record))
    log.lastIndex = entries[entries.length - 1]!.index
  }

  /** Advances the base and keeps the later entries. Records that lie entirely before it become leftovers. */
  #moveBase(batch: DatabaseBatch, group: number, log: GroupLog, { index, term, configuration }: LogBase): void {
    const previousChecksum = log.table.dropBefore(index + 1, log.base.previousChecksum, (firstIndex) =>
      log.leftover.push(firstIndex),
    )
    const recordsFrom = log.table.oldestFirstIndex(index + 1)
    this.#putBase(batch, group, log, { index, term, configuration, recordsFrom, previousChecksum })
  }

  /** Discards all entries. The log then starts right after `index`. */
  #resetTo(batch: DatabaseBatch, group: number, log: GroupLog, { index, term, configuration }: LogBase): void {
    // Records that start after the new base must be deleted now, or they would be read as part of the log.
    log.table.truncate(index + 1, (firstIndex) => batch.del(recordKey(group, firstIndex)))
    log.table.truncate(0, (firstIndex) => log.leftover.push(firstIndex))
    this.#putBase(batch, group, log, { index, term, configuration, recordsFrom: index + 1, previousChecksum: 0 })
    log.lastIndex = index
  }

  #putBase(batch: DatabaseBatch, group: number, log: GroupLog, base: StoredBase): void {
    log.base = base
    batch.put(groupKey('base', group), encodeBase(this.#writer, base))
  }

  /**
   * Reads the entries from `firstIndex` to at most `lastIndex`: about `maxBytes` of data, but at least one entry. The
   * result is empty if the entries do not exist, were compacted, or the group was removed.
   */
  async read(group: number, firstIndex: number, lastIndex: number, maxBytes: number): Promise<Entry[]> {
    const base = this.#groups.get(group)?.base
    if (base === undefined || firstIndex <= base.index) return []
    const found: Entry[] = []
    let bytes = 0
    const start = Math.max(await this.#startOf(group, firstIndex), base.recordsFrom)
    for await (const { entries } of this.#records(group, start)) {
      // This record supersedes the entries that an earlier record holds from its first index on.
      while (found.length > 0 && found[found.length - 1]!.index >= entries[0]!.index) bytes -= found.pop()!.data.length
      if (bytes >= maxBytes && found.length > 0) break
      for (const entry of entries) {
        if (entry.index < firstIndex) continue
        found.push(entry)
        bytes += entry.data.length
      }
      if (entries[0]!.index > lastIndex) break
    }
    let end = found.length
    while (end > 0 && found[end - 1]!.index > lastIndex) end--
    return found[0]?.index === firstIndex ? found.slice(0, end) : []
  }

  /** Returns the first index of the stored record that contains `index`. */
  async #startOf(group: number, index: number): Promise<number> {
    const [found] = await readPage(
      this.#database,
      { gte: recordKey(group, 0), lt: recordKey(group, index + 1), reverse: true, keysOnly: true },
      1,
    )
    return found === undefined ? index : indexOfKey(found[0])
  }

  /** Keeps an iterator open, and so blocks writes, until the generator is closed. Use it only for short ranges. */
  async *#records(group: number, firstIndex: number): AsyncGenerator<LogRecord> {
    const iterator = this.#database.iterate({ gte: recordKey(group, firstIndex), lt: recordsEnd(group) })
    try {
      for (;;) {
        const page = await iterator.nextv(64)
        if (page.length === 0) return
        for (const [key, value] of page) yield decodeRecord(group, key, value)
      }
    } finally {
      await iterator.close()
    }
  }

  /** Reads a whole range page by page. The range must not be written in the meantime. */
  async *#pages({ gte, ...range }: DatabaseRange): AsyncGenerator<[Uint8Array, Uint8Array]> {
    for (let from = gte; ; ) {
      const page = await readPage(this.#database, { ...range, gte: from }, 512)
      if (page.length === 0) return
      yield* page
      from = keyAfter(page.at(-1)![0])
    }
  }
}

/** Splits work that is too large for one batch. */
function splitIntoBatches(works: readonly GroupWork[]): readonly (readonly GroupWork[])[] {
  const batches: GroupWork[][] = [[]]
  let bytes = 0
  for (const original of works) {
    let remaining = original
    for (let count = 0; count < (remaining.work?.entries.length ?? 0); count++) {
      const { entries } = remaining.work!
      const size = entryBytes(entries[count]!)
      if (bytes > 0 && bytes + size > batchBytes) {
        // A group's first entry stays in the same batch as its hard state, reset and compaction.
        if (count > 0)
          batches.at(-1)!.push({ ...remaining, work: { ...remaining.work!, entries: entries.slice(0, count) } })
        batches.push([])
        if (count > 0)
          remaining = { group: original.group, work: continuationWork(remaining.work!, entries.slice(count)) }
        bytes = count = 0
      }
      bytes += size
    }
    batches.at(-1)!.push(remaining)
  }
  return batches
}

function continuationWork({ sequence }: PersistWork, entries: readonly Entry[]): PersistWork {
  return { sequence, hardState: null, reset: null, truncateFrom: null, entries }
}
