/**
 * SegmentPool owns the files of a Raft log. It decides which file the log continues in, prepares a new one in the
 * background if none is free, and deletes those that are surplus.
 *
 * Invariants:
 * 1. A file is free if it is not the one being written, holds no live record, and is not being read. Only a free file
 *    is reused or deleted.
 * 2. The owner calls `tidy` and `next` only while no frame is in flight, because a record is released in memory before
 *    the frame that makes it obsolete is durable.
 * 3. A file is durable, with its name and size, before it is offered for writing.
 */
import { isOverQuota } from '../../../base/file-system-space.js'
import { invariant } from '../../../raft/invariant.js'
import { blockBytes, type LogEnvironment, type LogFile } from './log-files.js'

/** A log's first file is this many times smaller than a full-grown one. Each next file is `growthFactor` larger. */
const firstFileDivisor = 64
const growthFactor = 4
/** The last frame of a segment extends its file. A file that has grown beyond this factor is not reused. */
const maxOvergrowth = 1.25
/** The files in use may be this much larger than their live records, plus `slackSegments`, before any is cleaned. */
const maxSpaceAmplification = 1.5
const slackSegments = 2

/** One file of the log, and what the log needs of it. */
export class Segment {
  readonly id: number
  readonly file: LogFile
  /** The size of the file. */
  bytes: number
  /** The space that the entries records take which some group's log still includes. `LogTable` maintains it. */
  liveBytes = 0
  /** The number of reads in flight. */
  readers = 0

  constructor(id: number, file: LogFile, bytes: number) {
    this.id = id
    this.file = file
    this.bytes = bytes
  }

  get isNeeded(): boolean {
    return this.liveBytes > 0 || this.readers > 0
  }
}

/** Extending a file takes three calls, which most frames are spared. */
const extendAheadBytes = 256 * 1024

export class SegmentPool {
  /** The sizes to which files were extended. Unlike `Segment.bytes`, they may not survive a power failure. */
  readonly #extendedBytes = new WeakMap<Segment, number>()
  readonly #environment: LogEnvironment
  readonly #segments = new Set<Segment>()
  #lastId = 0
  /** The file being written, or null before the first. */
  current: Segment | null = null
  /** Whether a group's table lists a record in the file. The owner sets it, as a check on `Segment.liveBytes`. */
  isReferenced: (segment: Segment) => boolean = () => false
  /** Creations and removals run one after the other. This promise never rejects. */
  #background: Promise<void> = Promise.resolve()
  /** Whether a successor of the current file has been started. There is one attempt, in case the disk is full. */
  #hasPrepared = false

  constructor(environment: LogEnvironment) {
    this.#environment = environment
  }

  /** Opens the existing files. They are synced, because what is read from them will be relied on. */
  async open(): Promise<Segment[]> {
    const { files } = this.#environment
    for (const { id, bytes } of (await files.list()).sort((one, other) => one.id - other.id)) {
      const segment = new Segment(id, await files.open(id), bytes)
      this.#segments.add(segment)
      this.#lastId = id
      await segment.file.sync()
    }
    if (this.#segments.size > 0) await files.sync()
    return [...this.#segments]
  }

  /** The files that the log depends on: the one being written, and those with live records. */
  get inUse(): Segment[] {
    return [...this.#segments].filter((segment) => segment === this.current || segment.liveBytes > 0)
  }

  #segmentBytes(): number {
    const { segmentBytes, space } = this.#environment
    return Math.min(segmentBytes, space?.maxSegmentBytes() ?? segmentBytes)
  }

  #hasRoom(bytes: number): boolean {
    return this.#environment.space?.hasRoom(bytes) ?? true
  }

  /** The offset at which the current file is full. */
  #capacity(): number {
    return Math.min(this.current?.bytes ?? 0, this.#segmentBytes())
  }

  get #nextBytes(): number {
    const segmentBytes = this.#segmentBytes()
    const wanted = Math.max(growthFactor * this.#capacity(), segmentBytes / firstFileDivisor)
    return Math.min(segmentBytes, Math.ceil(wanted / blockBytes) * blockBytes)
  }

  #isFree(segment: Segment): boolean {
    return segment !== this.current && !segment.isNeeded
  }

  #hasReusableSize({ bytes }: Segment): boolean {
    return bytes >= this.#nextBytes && bytes <= maxOvergrowth * this.#segmentBytes()
  }

  #findReusable(): Segment | undefined {
    for (const segment of this.#segments) if (this.#isFree(segment) && this.#hasReusableSize(segment)) return segment
    return undefined
  }

  /**
   * Whether a frame that would start at `position` belongs in the next file. Until that file is ready, the current one
   * is extended, up to a limit, so that commits do not wait for zeros to be written.
   */
  isFull(position: number): boolean {
    if (position < this.#capacity()) return false
    if (this.#findReusable() !== undefined) return true
    // On a full disk, the rest of a large file is the only space there is.
    return position >= 2 * this.#segmentBytes() && (position >= this.current!.bytes || this.#hasRoom(this.#nextBytes))
  }

  /** Makes a free file the current one, and creates it first if there is none. */
  async next(): Promise<Segment> {
    if (this.#findReusable() === undefined) await this.#background
    const { space } = this.#environment
    const take = async () => {
      const segment = this.#findReusable() ?? (await this.#create())
      this.assertUnused(segment)
      this.current = segment
    }
    await (space === undefined || this.#findReusable() !== undefined ? take() : space.whenRoom(blockBytes, take))
    this.#hasPrepared = false
    return this.current!
  }

  /** Throws InvariantError if the log still needs a file that is about to be overwritten or deleted. */
  assertUnused(segment: Segment): void {
    invariant(segment.readers === 0, 'A segment must not be reused or deleted while it is being read')
    invariant(!this.isReferenced(segment), 'A segment must not be reused or deleted while it holds live records')
  }

  /** Allocates the place of a frame, and waits for space if necessary. A failed write of a frame would be final. */
  async extend(segment: Segment, start: number, end: number): Promise<void> {
    const { space } = this.#environment
    if (space === undefined || end <= (this.#extendedBytes.get(segment) ?? 0)) return
    const bytes = end - start + (this.#hasRoom(2 * this.#environment.segmentBytes) ? extendAheadBytes : 0)
    await space.whenRoom(bytes, async () => segment.file.extend?.(start, bytes))
    space.consume(bytes)
    this.#extendedBytes.set(segment, start + bytes)
  }

  /**
   * Writes a frame again that a quota has refused, and throws any other error. A copy-on-write file system charges the
   * quota for allocated space too. The whole frame is written, so nothing depends on what the failed write left.
   */
  async repeatWithinQuota(error: unknown, { file }: Segment, frame: Uint8Array, position: number): Promise<void> {
    const { space } = this.#environment
    if (space === undefined || !isOverQuota(error)) throw error
    await space.whenRoom(frame.length, () => file.write(frame, position))
  }

  async #create(): Promise<Segment> {
    const { files } = this.#environment
    const id = ++this.#lastId
    const bytes = this.#nextBytes
    try {
      await files.create(id, bytes)
      this.#environment.space?.consume(bytes)
      await files.sync()
      const segment = new Segment(id, await files.open(id), bytes)
      this.#segments.add(segment)
      return segment
    } catch (error) {
      await files.remove(id).catch(() => {})
      throw error
    }
  }

  /**
   * Starts to delete surplus files, and to prepare the next file once the current one is half full at `position`. As
   * much free space is kept as is in use, because compaction halves a log, which then grows again. A log that
   * `isQuiet` keeps one free file, and only if it needs it soon.
   */
  tidy(position: number, isQuiet = false): void {
    let allowance = slackSegments * this.#segmentBytes()
    for (const segment of this.#segments) if (!this.#isFree(segment)) allowance += segment.bytes
    if (isQuiet) allowance = position < this.#capacity() / 2 ? 0 : maxOvergrowth * this.#segmentBytes()
    let hasSpare = false
    for (const segment of this.#segments) {
      if (!this.#isFree(segment)) continue
      if (this.#hasReusableSize(segment) && segment.bytes <= allowance) {
        allowance -= segment.bytes
        hasSpare = true
      } else this.#remove(segment)
    }
    if (hasSpare || this.#hasPrepared || position < this.#capacity() / 2 || !this.#hasRoom(2 * this.#nextBytes)) return
    this.#hasPrepared = true
    this.#inBackground(() => this.#create())
  }

  #remove(segment: Segment): void {
    this.assertUnused(segment)
    this.#segments.delete(segment)
    this.#inBackground(async () => {
      await segment.file.close()
      await this.#environment.files.remove(segment.id)
    })
  }

  /** A failure endangers no record: `next` creates a missing file itself, and the next `open` finds a surplus one. */
  #inBackground(run: () => Promise<unknown>): void {
    const ignore = () => {}
    this.#background = this.#background.then(run).then(ignore, ignore)
  }

  /** Returns the file with the smallest share of live records, if the files in use hold too much besides those. */
  findWasteful(isQuiet = false): Segment | undefined {
    let excess = -(isQuiet ? 0.5 : slackSegments) * this.#segmentBytes()
    let emptiest: Segment | undefined
    for (const segment of this.#segments) {
      const { bytes, liveBytes } = segment
      if (segment === this.current || liveBytes === 0) continue
      excess += bytes - maxSpaceAmplification * liveBytes
      if (emptiest === undefined || liveBytes / bytes < emptiest.liveBytes / emptiest.bytes) emptiest = segment
    }
    // Commits would queue behind copies that wait for space.
    return excess > 0 && this.#hasRoom(4 * emptiest!.liveBytes) ? emptiest : undefined
  }

  async close(): Promise<void> {
    await this.#background
    await Promise.all([...this.#segments].map(({ file }) => file.close()))
  }
}
