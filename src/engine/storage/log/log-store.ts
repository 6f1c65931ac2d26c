/**
 * LogStore keeps the Raft logs and hard states of all of a node's groups in one append-only series of segment files.
 * docs/internals/log.md explains the design and the layout.
 *
 * Invariants:
 * 1. A write is durable when `write` resolves. It is one atomic frame, or several if it is large. In that case, the
 *    first frame that includes a group holds its reset, truncation, hard state and compaction, and later frames hold
 *    only further entries. A crash in between leaves the log as if the leader had sent fewer entries.
 * 2. A group that has lost acknowledged data is never loaded. It stays corrupt until it is removed, and the other
 *    groups are not affected.
 * 3. The memory changes when a frame is built, in the order of the frames. Reads return only durable entries.
 * 4. Calls of `write` for one group never overlap. The host has at most one in flight, and a replica that is being
 *    loaded is not hosted yet.
 */
import { ClosedError, CorruptionError } from '../../../base/errors.js'
import { invariant } from '../../../raft/invariant.js'
import { entryBytes } from '../../../raft/log.js'
import type { Entry, PersistWork } from '../../../raft/types.js'
import type { Pace } from '../leveldb/database.js'
import type { Anchor } from './anchor.js'
import { type CleaningOptions, cleanSegment } from './clean-segment.js'
import { findFrames, frameBytes, isIntact, saltBytes } from './frames.js'
import { addState, GroupLog, type GroupWork, type LoadedLog } from './group-log.js'
import type { LogEnvironment } from './log-files.js'
import { blockBytes } from './log-files.js'
import type { GroupState, LogBase } from './log-records.js'
import { LogScan, type ScannedLog } from './log-scan.js'
import type { LogTable, StoredRecord } from './log-table.js'
import { readEntries } from './read-entries.js'
import { type Segment, SegmentPool } from './segment-pool.js'
import { type OpenFrame, SegmentWriter } from './segment-writer.js'

export type { GroupWork, LoadedLog } from './group-log.js'
export type { LogBase } from './log-records.js'

/**
 * A batch holds about this many bytes of entries, or one larger entry. Encoding a batch blocks the event loop, and with
 * it all heartbeats.
 */
const batchBytes = 512 * 1024

/** Receives what `verify` finds. */
export interface LogDamageListener {
  /** A file was damaged, and the log no longer depends on it. */
  onDamagedFile(name: string): void
  /** Entries of a group are lost, up to `lastIndex`. Its log can be loaded again only if it is compacted that far. */
  onLostEntries(group: number, lastIndex: number, error: CorruptionError): void
}

export interface LogStoreOptions extends LogEnvironment {
  /** The stored anchor, or undefined if there is none. */
  readonly anchor: Anchor | undefined
  /** Stores the anchor durably. */
  readonly storeAnchor: (anchor: Anchor) => Promise<void>
  /** The groups of which the node has a replica. If the files are lost, these groups are corrupt rather than new. */
  readonly replicas: readonly number[]
}

export class LogStore {
  readonly #pool: SegmentPool
  readonly #writer: SegmentWriter
  readonly #logs: Map<number, GroupLog>
  readonly #marks: Map<number, string>
  /** The groups that were found corrupt on opening and are not marked yet. */
  readonly #losses: Map<number, string>
  #cleaning: Promise<void> | null = null
  /** Called when a record of a loaded group is found corrupt by anything but a `read`. */
  onCorruption: (group: number, error: CorruptionError) => void = () => {}

  private constructor(pool: SegmentPool, scanned: ScannedLog, anchor: Anchor, { storeAnchor }: LogStoreOptions) {
    const { logs, marks, losses, end, lastNumber } = scanned
    this.#pool = pool
    this.#logs = logs
    this.#marks = marks
    this.#losses = losses
    pool.isReferenced = (segment) => logs.values().some(({ table }) => table.hasRecordIn(segment))
    const addStates = (frame: OpenFrame) => {
      for (const [group, log] of logs) addState(frame, group, log.state())
      for (const [group, reason] of [...marks, ...losses]) addState(frame, group, { kind: 'corrupt', reason })
    }
    this.#writer = new SegmentWriter({ pool, anchor, storeAnchor, end, lastNumber, addStates })
  }

  /**
   * Reads and verifies all files. Damage does not make it reject: `load` reports it for each affected group. If the
   * anchor or the newest file is missing, however, it rejects with CorruptionError and changes nothing. The directory
   * may be an incomplete copy, and marking its groups would discard their logs.
   */
  static async open(options: LogStoreOptions): Promise<LogStore> {
    const { replicas, randomBytes, storeAnchor } = options
    const anchor = options.anchor ?? {
      salt: randomBytes(saltBytes),
      segment: 0,
      file: 0,
      fileBytes: 0,
      frames: 0,
      lastGroups: [],
    }
    const pool = new SegmentPool(options)
    try {
      const scan = new LogScan(anchor, replicas)
      // A new log stores its anchor before the node has a replica, so that the anchor's loss is detectable.
      if (options.anchor === undefined && replicas.length > 0)
        throw new CorruptionError("The Raft log's anchor in the log database is corrupt or missing")
      if (options.anchor === undefined) await storeAnchor(anchor)
      const segments = await pool.open()
      for (const segment of segments) scan.add(segment, await segment.file.read(0, segment.bytes))
      const scanned = scan.finish()
      if (scanned.newest === null && anchor.segment > 0 && !segments.some(({ id }) => id === anchor.file))
        throw new CorruptionError(`The newest file of the Raft log, segment-${anchor.file}, is missing`)
      pool.current = scanned.newest
      const store = new LogStore(pool, scanned, anchor, options)
      // The last frame may never have been acknowledged, but from now on the replicas rely on it. If its write failed,
      // Linux may have kept it in the cache as clean pages, which no sync writes. It is therefore written again.
      const frame = scan.unanchoredFrame()
      await frame?.segment.file.write(frame.bytes, frame.offset)
      await store.#writer.updateAnchor()
      return store
    } catch (error) {
      await pool.close().catch(() => {})
      throw error
    }
  }

  /** A number that rises with each durable write. No crash, truncation, compaction or removal lowers it. */
  get position(): number {
    return this.#writer.position
  }

  /** Creates the log of a group that has none. */
  async create(group: number, base: LogBase): Promise<LoadedLog> {
    const hasLog = this.#logs.has(group) || this.#marks.has(group) || this.#losses.has(group)
    invariant(!hasLog, 'A new log must not replace a log or a corruption mark')
    await this.#replace(group, {
      kind: 'log',
      hardState: { term: 0, vote: null },
      base,
      lastIndex: base.index,
      runs: [],
    })
    return this.#logs.get(group)!.loaded()
  }

  /** Returns the reason why a group's log was marked as corrupt, or undefined if it was not. */
  corruption(group: number): string | undefined {
    return this.#marks.get(group)
  }

  /**
   * Durably marks a group's log as unusable, and discards it. A replica that has lost part of its log would violate its
   * votes and acknowledgements. The replica must have stopped, because its remaining writes are ignored.
   */
  markCorrupt(group: number, reason: string): Promise<void> {
    return this.#replace(group, { kind: 'corrupt', reason })
  }

  /** Deletes a group's log, hard state and corruption mark. */
  remove(group: number): Promise<void> {
    return this.#replace(group, { kind: 'removed' })
  }

  #replace(group: number, state: GroupState): Promise<void> {
    return this.#writer.append((frame) => {
      this.#logs.get(group)?.truncate(0)
      for (const map of [this.#logs, this.#marks, this.#losses]) map.delete(group)
      if (state.kind === 'log') this.#logs.set(group, new GroupLog(state))
      if (state.kind === 'corrupt') this.#marks.set(group, state.reason)
      addState(frame, group, state)
    })
  }

  /**
   * Describes a group's log, or resolves to undefined if it has none. Throws CorruptionError if part of the log is
   * corrupt or missing.
   */
  async load(group: number): Promise<LoadedLog | undefined> {
    const reason = this.#losses.get(group) ?? this.#marks.get(group)
    if (reason !== undefined) throw new CorruptionError(reason)
    return this.#logs.get(group)?.loaded()
  }

  /** Returns the index of a group's records, for deciding how far to compact. The caller must not modify it. */
  table(group: number): LogTable {
    return this.#logs.get(group)!.table
  }

  /** Returns what a crash would leave of a group's log. Throws InvariantError while a write of it is in flight. */
  durable(group: number): Pick<LoadedLog, 'hardState' | 'lastIndex'> {
    const log = this.#logOf(group)
    invariant(log.lastFrameId < this.position, 'A write of the log must be durable before a message relies on it')
    return log
  }

  #logOf(group: number): GroupLog {
    const log = this.#logs.get(group)
    invariant(log !== undefined, 'A group must have a log while its replica uses it')
    return log
  }

  /**
   * Writes the work of several groups, at most one item per group. `onProgress` is called after each batch except the
   * last. After a rejection the contents of the disk are unknown, and every later write rejects too.
   */
  async write(works: readonly GroupWork[], onProgress: () => void = () => {}): Promise<void> {
    for (const [number, batch] of splitIntoBatches(works).entries()) {
      if (number > 0) onProgress()
      await this.#writer.append((frame) => {
        for (const work of batch) if (!this.#marks.has(work.group)) this.#logOf(work.group).write(frame, work)
      })
      this.#cleanIfDue()
    }
  }

  /** Gives back disk space without waiting for the next write. A log that `isQuiet` keeps less for later use. */
  tidy(isQuiet: boolean): void {
    this.#writer.tidy(isQuiet)
    this.#cleanIfDue(isQuiet)
  }

  /** Cleans one segment in the background. */
  #cleanIfDue(isQuiet = false): void {
    const segment = this.#cleaning === null ? this.#pool.findWasteful(isQuiet) : undefined
    if (segment !== undefined) this.#startCleaning(segment, this.onCorruption)
  }

  #startCleaning(segment: Segment, onCorruption: CleaningOptions['onCorruption']): void {
    this.#cleaning = cleanSegment(segment, { logs: this.#logs, writer: this.#writer, onCorruption })
      .catch((error: unknown) => {
        if (!(error instanceof ClosedError)) this.#writer.fail(error)
      })
      .then(() => {
        this.#cleaning = null
      })
  }

  /**
   * Reads the entries from `firstIndex` to at most `lastIndex`: about `maxBytes` of data, but at least one entry. The
   * result is empty if the entries do not exist, were compacted, or the group was removed. Throws CorruptionError if a
   * record is corrupt.
   */
  async read(group: number, firstIndex: number, lastIndex: number, maxBytes: number): Promise<Entry[]> {
    const log = this.#logs.get(group)
    if (log === undefined || firstIndex <= log.baseIndex) return []
    let last = Math.min(lastIndex, log.lastIndex)
    if (firstIndex > last) return []
    const records: StoredRecord[] = []
    let bytes = 0
    for (const record of log.table.recordsFrom(firstIndex)) {
      const isInFlight = record.segment !== null && !this.#writer.isDurable(record.segment, record.offset)
      if (isInFlight || record.firstIndex > last || (bytes >= maxBytes && records.length > 0)) {
        last = Math.min(last, record.firstIndex - 1)
        break
      }
      records.push(record)
      bytes += record.bytes
    }
    return readEntries(group, records, firstIndex, last)
  }

  /**
   * Verifies the files in use, and copies the intact records out of a damaged one. States and locations are in memory,
   * so only damage to an entry loses data, whereas the next opening would lose every record of a damaged frame.
   */
  async verify(pace: Pace, listener: LogDamageListener): Promise<void> {
    const onCorruption: CleaningOptions['onCorruption'] = (group, error, { firstIndex }) => {
      const log = this.#logs.get(group)!
      const [, next] = log.table.recordsFrom(firstIndex)
      listener.onLostEntries(group, next === undefined ? log.lastIndex : next.firstIndex - 1, error)
    }
    for (const segment of this.#pool.inUse) {
      // A file that has been freed in the meantime may already be closed.
      const end = this.#writer.endIn(segment) ?? this.#endOfLiveRecords(segment)
      if (end === 0) continue
      segment.readers++
      try {
        if (await isSegmentIntact(segment, end, this.#writer.salt, pace)) continue
        await this.#writer.abandon(segment)
        while (this.#cleaning !== null) await this.#cleaning
        this.#startCleaning(segment, onCorruption)
        await this.#cleaning
        listener.onDamagedFile(`segment-${segment.id}`)
      } finally {
        segment.readers--
      }
    }
  }

  #endOfLiveRecords(segment: Segment): number {
    let end = 0
    for (const { table } of this.#logs.values())
      for (const { offset, bytes } of table.recordsIn(segment)) end = Math.max(end, offset + bytes)
    return end
  }

  /** Waits for the writes in flight, anchors them, and closes the files. */
  async close(): Promise<void> {
    try {
      await this.#writer.close()
    } finally {
      await this.#cleaning
      await this.#pool.close()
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

/** Verifying this many bytes of the smallest frames takes less than a millisecond. */
const verifiedReadBytes = 128 * 1024

/**
 * Verifies a segment of a running log against its checksums, to find damage before the next opening would.
 *
 * Invariant: only the frames that an opening relies on are examined: all durable frames of the newest segment, and the
 * frames of an older one up to its last live record.
 *
 * Whether all frames that start before `end` are intact. The caller must keep the segment from being reused.
 */
async function isSegmentIntact(segment: Segment, end: number, salt: Uint8Array, pace: Pace): Promise<boolean> {
  let ordinal = 0
  for (let offset = 0, length = verifiedReadBytes; offset < end;) {
    const read = await segment.file.read(offset, length)
    if (read.length < blockBytes) return false
    const firstBytes = frameBytes(read)
    if (firstBytes > read.length) {
      // The length is not verified yet, so it must not determine the size of a buffer by itself.
      if (read.length < length || offset + firstBytes > segment.bytes) return false
      length = Math.ceil(firstBytes / blockBytes) * blockBytes
      continue
    }
    let at = 0
    while (offset + at < end && at + blockBytes <= read.length && at + frameBytes(read.subarray(at)) <= read.length) {
      const bytes = read.subarray(at, at + frameBytes(read.subarray(at)))
      const [frame] = findFrames(bytes, salt)
      if (frame?.offset !== 0 || frame.ordinal !== ordinal++) return false
      if (!frame.directory?.records.every((record) => isIntact(bytes, record))) return false
      at += frame.end
    }
    offset += at
    length = verifiedReadBytes
    await pace(at)
  }
  return true
}
