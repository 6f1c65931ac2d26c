/**
 * SegmentWriter appends frames to the newest segment of a Raft log, starts new segments, and maintains the anchor.
 *
 * Invariants:
 * 1. At most one frame is in flight, and no other follows a failed one. Only the last frame can therefore be torn, and
 *    it was never acknowledged. Everything that is requested during one write goes into the next frame.
 * 2. The first frame of a segment holds the state of every group, so older segments are needed only for their entries.
 * 3. The anchor names a segment before anything in it is acknowledged, and before an older segment is given up.
 */
import { ClosedError } from '../../../base/errors.js'
import { invariant } from '../../../raft/invariant.js'
import type { Anchor } from './anchor.js'
import { FrameWriter } from './frames.js'
import { blockBytes } from './log-files.js'
import type { Segment, SegmentPool } from './segment-pool.js'

/** No segment has this many frames. */
const frameIdsPerSegment = 2 ** 16

/** The frame that is being built. */
export interface OpenFrame {
  /** Distinguishes the frame from every other frame of the log. */
  readonly id: number
  readonly segment: Segment
  readonly records: FrameWriter
}

/** The end of the durable frames. */
export interface LogEnd {
  readonly segment: Segment
  /** The segment's number. */
  readonly number: number
  readonly frames: number
  readonly position: number
  /** The groups that have a record in the last frame. */
  readonly lastGroups: readonly number[]
}

export interface SegmentWriterOptions {
  readonly pool: SegmentPool
  readonly anchor: Anchor
  readonly storeAnchor: (anchor: Anchor) => Promise<void>
  /** Where the log continues, or null if it must continue in a new segment. */
  readonly end: LogEnd | null
  /** The highest segment number that may have been used. */
  readonly lastNumber: number
  /** Adds the state of every group to a frame. */
  readonly addStates: (frame: OpenFrame) => void
}

interface Request {
  readonly encode: (frame: OpenFrame) => void
  readonly onDurable: (() => void) | undefined
  readonly resolve: () => void
  readonly reject: (error: unknown) => void
}

export class SegmentWriter {
  readonly #options: SegmentWriterOptions
  readonly #frame = new FrameWriter()
  #anchor: Anchor
  #end: LogEnd | null
  #lastNumber: number
  #requests: Request[] = []
  #writing: Promise<void> | null = null
  #failure: { readonly error: unknown } | null = null
  /** The next frame starts a new segment if this one is still the newest. */
  #abandoned: Segment | null = null
  /** A frame has been started and is not durable: it is in flight, or has failed. */
  #hasOpenFrame = false
  #isClosed = false
  #position: number

  constructor(options: SegmentWriterOptions) {
    this.#options = options
    this.#anchor = options.anchor
    this.#end = options.end
    this.#lastNumber = options.lastNumber
    // A damaged segment may have had any number of frames.
    const { number, frames } = options.end ?? { number: options.lastNumber + 1, frames: 0 }
    this.#position = number * frameIdsPerSegment + frames
  }

  /** The id after that of the last acknowledged frame. */
  get position(): number {
    return this.#position
  }

  get salt(): Uint8Array {
    return this.#anchor.salt
  }

  /** Returns the end of the durable frames if the log continues in this segment, and otherwise undefined. */
  endIn(segment: Segment): number | undefined {
    return segment === this.#end?.segment ? this.#end.position : undefined
  }

  /** Resolves when the log continues in another segment, which holds the states of all groups again. */
  async abandon(segment: Segment): Promise<void> {
    if (segment !== this.#end?.segment) return
    this.#abandoned = segment
    await this.append(() => {})
  }

  /** Whether the record at this offset has been written. */
  isDurable(segment: Segment, offset: number): boolean {
    return segment !== this.#end?.segment || offset < this.#end.position
  }

  /**
   * Calls `encode` when the next frame is built, and resolves when that frame is durable. `onDurable` is called at that
   * point too, but before any file is freed or another frame is built.
   */
  append(encode: (frame: OpenFrame) => void, onDurable?: () => void): Promise<void> {
    return new Promise((resolve, reject) => {
      if (this.#isClosed) return reject(new ClosedError('The log is closed'))
      if (this.#failure !== null) return reject(this.#failure.error)
      this.#requests.push({ encode, onDurable, resolve, reject })
      this.#writing ??= this.#drain()
    })
  }

  /** Deletes surplus files, unless a write is in flight, which does so when it ends. */
  tidy(isQuiet: boolean): void {
    if (this.#writing === null && this.#end !== null && this.#failure === null && !this.#isClosed)
      this.#options.pool.tidy(this.#end.position, isQuiet)
  }

  /** Rejects all further writes with this error. */
  fail(error: unknown): void {
    this.#failure ??= { error }
  }

  async #drain(): Promise<void> {
    const { pool } = this.#options
    let requests: Request[] = []
    try {
      while (this.#requests.length > 0) {
        if (this.#end === null || this.#end.segment === this.#abandoned || pool.isFull(this.#end.position))
          await this.#startSegment()
        invariant(this.#anchor.segment === this.#end!.number, 'The anchor must name a segment before it takes writes')
        requests = this.#requests
        this.#requests = []
        await this.#writeFrame((frame) => {
          for (const { encode } of requests) encode(frame)
        })
        this.#position = this.#end!.number * frameIdsPerSegment + this.#end!.frames
        for (const { onDurable } of requests) onDurable?.()
        pool.tidy(this.#end!.position)
        for (const { resolve } of requests) resolve()
      }
    } catch (error) {
      this.fail(error)
      for (const { reject } of [...requests, ...this.#requests.splice(0)]) reject(error)
    }
    this.#writing = null
  }

  async #startSegment(): Promise<void> {
    const segment = await this.#options.pool.next()
    this.#abandoned = null
    this.#end = { segment, number: ++this.#lastNumber, frames: 0, position: 0, lastGroups: [] }
    await this.#writeFrame(this.#options.addStates)
    await this.updateAnchor()
  }

  async #writeFrame(encode: (frame: OpenFrame) => void): Promise<void> {
    const { segment, number, frames, position, lastGroups } = this.#end!
    invariant(!this.#hasOpenFrame, 'A frame must not be started before the previous one is durable')
    invariant(frames < frameIdsPerSegment, 'A frame must not take an id of the next segment')
    this.#hasOpenFrame = true
    const records = this.#frame
    records.begin(this.#anchor.salt, { segment: number, ordinal: frames }, position, lastGroups)
    encode({ id: number * frameIdsPerSegment + frames, segment, records })
    const bytes = records.finish()
    // A write that began inside a block could tear the acknowledged frame before it.
    invariant(bytes.length % blockBytes === 0, 'A frame must fill whole blocks')
    if (position + bytes.length > segment.bytes)
      await this.#options.pool.extend(segment, position, position + bytes.length)
    try {
      await segment.file.write(bytes, position)
    } catch (error) {
      await this.#options.pool.repeatWithinQuota(error, segment, bytes, position)
    }
    this.#end = { segment, number, frames: frames + 1, position: position + bytes.length, lastGroups: records.groups }
    this.#hasOpenFrame = false
    segment.bytes = Math.max(segment.bytes, this.#end.position)
  }

  /** Moves the anchor to the end of the log. From then on, damage to the last frame is not taken for a torn write. */
  async updateAnchor(): Promise<void> {
    if (this.#end === null) return
    const { segment, number, frames, lastGroups } = this.#end
    const stored = this.#anchor
    if (number === stored.segment && frames === stored.frames && segment.bytes === stored.fileBytes) return
    this.#anchor = {
      salt: stored.salt,
      segment: number,
      file: segment.id,
      fileBytes: segment.bytes,
      frames,
      lastGroups,
    }
    await this.#options.storeAnchor(this.#anchor)
  }

  /** Rejects new writes, waits for the pending ones, and anchors them. */
  async close(): Promise<void> {
    this.#isClosed = true
    await this.#writing
    if (this.#failure === null) await this.updateAnchor()
  }
}
