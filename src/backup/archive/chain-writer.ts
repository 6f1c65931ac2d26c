/**
 * ChainWriter appends segments to a timeline: changes up to each sampled point, and the pages of base copies between
 * them. A step that fails has changed no progress, so it is simply repeated.
 *
 * Invariants:
 * 1. Progress is saved after each segment, and saving fails for a writer that was replaced. Such a writer therefore
 *    adds at most one segment, which is correct, but which no later segment follows.
 * 2. A base copy is a plain scan during writes. A point uses it only if the point began after the scan had ended.
 * 3. A point is stored only if the destination has the segments that it needs, as far as the last inspection showed.
 */
import { crc32 } from 'node:zlib'
import { RefusedError } from '../../base/errors.js'
import type { Runtime } from '../../base/runtime.js'
import { pause } from '../../base/waiting.js'
import type { ObjectStore } from '../../objects/object-store.js'
import type { Envelope } from './envelope.js'
import { hasHead, inspect } from './inspection.js'
import { needsCopy, newProgress, type Progress, withGap, withNewCopy } from './progress.js'
import { prune } from './retention.js'
import type { Sample, Sampler } from './sampler.js'
import { type StoreSource, sizeOf } from './store-source.js'
import { type Head, nameOf, type Point, type SegmentInfo, Timeline } from './timeline.js'

export interface ChainWriterOptions {
  readonly runtime: Runtime
  readonly store: ObjectStore
  readonly envelope: Envelope
  readonly source: StoreSource
  readonly sampler: Sampler
  readonly retentionMs: number
  readonly signal: AbortSignal
  readonly newTimeline: () => string
  readonly save: (progress: Progress) => Promise<void>
  /** Requests a sample at once. Returns the serial of the first sample that begins after this call. */
  readonly requestPoint: () => number
  readonly onGap: (reason: string) => void
}

const inspectionIntervalMs = 15 * 60_000
/** Times keep increasing if a clock is behind by less than this. A larger step back corrects a wrong clock. */
const maxClockSkewMs = 15 * 60_000
/** An ordinary takeover leaves this long between two points. */
const minGapMs = 15_000
/** A writer that is behind leaves out points, so that it catches up at least this many times faster than real time. */
const catchUpFactor = 3
/** After this long, storing a point matters more than short delays of the event loop. */
const lateAfterMs = 1500
/** A base copy gets this long between two points, so that it ends even if points are always waiting. */
const minCopySliceMs = 500
/** Beside writers, a base copy pauses for this many times as long as it reads. */
const copyPauseFactor = 3

export class ChainWriter {
  /** Once the store is closing, the work ends with the first stored sample that has at least this serial. */
  closingSerial = Number.POSITIVE_INFINITY
  isFinished = false
  readonly #options: ChainWriterOptions
  readonly #id: string
  #progress: Progress
  /** The segments after this one can only be this writer's. */
  #lastForeign: number
  /** The segment that this writer's head names, and a head whose write has failed. */
  #announced: SegmentInfo | undefined
  #pendingHead: Head | undefined
  /** Whether the predecessor had points that it could not store. */
  #hasLostPoints: boolean
  #inspectAtMs = Number.NEGATIVE_INFINITY
  /** The first serials that follow the start of the chain, and the end of the base copy's scan. */
  #chainSerial = 0
  #copySerial = 0
  /** The sample whose changes are being stored, which may take several segments. */
  #sample: Sample | undefined
  #isCopyTurn = true
  /** Whether the last segment of changes had any, which shows that a base copy competes with writers. */
  #isStoreBusy = false
  #lastAppendMs = 0
  #prunable = { timeline: '', before: 0 }

  constructor(
    options: ChainWriterOptions,
    { progress, isStuck }: { readonly progress: Progress; readonly isStuck: boolean },
  ) {
    this.#options = options
    this.#hasLostPoints = isStuck
    this.#id = Buffer.from(options.runtime.randomBytes(6)).toString('hex')
    this.#progress = progress
    this.#lastForeign = progress.sequence + 1
    options.sampler.positions = progress.positions
  }

  get hasWork(): boolean {
    const { positions, copy } = this.#progress
    const hasSample = this.#sample !== undefined || this.#options.sampler.queue.length > 0
    return !this.isFinished && (positions === null || hasSample || (copy?.cursors.length ?? 0) > 0)
  }

  /** Appends one segment, if there is anything to store. */
  async step(): Promise<void> {
    const { runtime, sampler, retentionMs, requestPoint } = this.#options
    await this.#checkDestination()
    if (this.#progress.positions === null) {
      this.#progress = { ...this.#progress, positions: await sampler.restart() }
      this.#chainSerial = requestPoint()
      this.#sample = undefined
    }
    if (needsCopy(this.#progress, retentionMs, runtime.wallClockMs()))
      this.#progress = withNewCopy(this.#progress, runtime.wallClockMs())
    this.#sample ??= this.#nextSample()
    const isCopying = (this.#progress.copy?.cursors.length ?? 0) > 0
    if (isCopying && (this.#isCopyTurn || this.#sample === undefined)) await this.#appendEntries()
    else if (this.#sample !== undefined) await this.#appendChanges(this.#sample)
  }

  /** It may run during a step. */
  async prune(): Promise<void> {
    const { runtime, retentionMs } = this.#options
    const timeline = this.#timeline
    const before = await prune(timeline, this.#progress, runtime.wallClockMs() - retentionMs)
    this.#prunable = { timeline: timeline.name, before }
  }

  get #timeline(): Timeline {
    const { store, envelope, signal } = this.#options
    return new Timeline(store, envelope, this.#progress.timeline, signal)
  }

  /** Inspects the destination when that is due, or when the head shows that something else has changed it. */
  async #checkDestination(): Promise<void> {
    // Without this, a destination that refuses only the head would get another segment at each retry.
    if (this.#pendingHead !== undefined) {
      await this.#writeHead(this.#pendingHead)
      this.#announced = undefined
    }
    if (this.#announced !== undefined && !(await hasHead(this.#timeline, this.#announced))) this.#announced = undefined
    if (this.#announced === undefined || this.#options.runtime.nowMs() >= this.#inspectAtMs) await this.#inspect()
  }

  /** Starts over if the chain cannot be continued in the destination. */
  async #inspect(): Promise<void> {
    const { runtime, envelope } = this.#options
    const progress = this.#progress
    const { sequence, keyId } = progress
    const isForeign = (segment: SegmentInfo) => segment.sequence > this.#lastForeign && segment.writer !== this.#id
    const state = await inspect(this.#timeline, progress, isForeign)
    if (state === 'continued') await this.#startTimeline('another copy of this store has continued the archive')
    else if (state === 'absent')
      await this.#startTimeline('the destination is new, was emptied, or is not the same for all members')
    else if (sequence > 0 && keyId !== '' && envelope.keyId === '')
      throw new RefusedError('WRONG_KEY', 'The archive is encrypted: set `encryptionKey`, or use another destination')
    else if (state === 'incomplete') {
      const sinceMs = runtime.wallClockMs()
      const next = { ...withGap(progress), keyId: envelope.keyId, lastPoint: null, sinceMs }
      await this.#startOver(next, 'objects are missing from the destination')
    } else if (keyId !== envelope.keyId) await this.#changeKey()
    this.#inspectAtMs = runtime.nowMs() + inspectionIntervalMs
  }

  /** Starts a new base, so that later points do not need the old key. */
  async #changeKey(): Promise<void> {
    const { runtime, envelope } = this.#options
    const next = { ...this.#progress, keyId: envelope.keyId }
    if (next.positions === null) await this.#save(next)
    else if (envelope.hasKey(this.#progress.keyId)) await this.#save(withNewCopy(next, runtime.wallClockMs()))
    else await this.#startOver(withGap(next), 'the encryption key was replaced')
  }

  async #startTimeline(reason: string): Promise<void> {
    const { runtime, envelope, newTimeline } = this.#options
    const next = newProgress(newTimeline(), envelope.keyId, runtime.wallClockMs())
    await this.#startOver({ ...next, lastGap: withGap(this.#progress).lastGap }, reason)
    this.#lastForeign = 0
  }

  /** It saves first, because a replaced writer also finds that the archive has gone on without it. */
  async #startOver(next: Progress, reason: string): Promise<void> {
    await this.#save(next)
    this.#options.onGap(reason)
  }

  #nextSample(): Sample | undefined {
    const { queue } = this.#options.sampler
    while (queue.length > 0 && queue[0]!.serial < this.#chainSerial) queue.shift()
    const untilMs = (queue[0]?.atMs ?? 0) + catchUpFactor * this.#lastAppendMs
    while (queue.length > 1 && queue[1]!.atMs <= untilMs) queue.shift()
    return queue.shift()
  }

  async #appendEntries(): Promise<void> {
    const { runtime, source, sampler, signal, requestPoint } = this.#options
    const copy = this.#progress.copy!
    const startMs = runtime.nowMs()
    let pageStartMs = startMs
    const { pages, cursors } = await source.readEntries(copy.cursors, async () => {
      // Without a base there are no restore points, so only a later copy yields to writers.
      if (this.#isStoreBusy && this.#progress.base !== null)
        await pause(runtime, Math.min(copyPauseFactor * (runtime.nowMs() - pageStartMs), minCopySliceMs), signal)
      pageStartMs = runtime.nowMs()
      return pageStartMs - startMs < minCopySliceMs || (this.#sample === undefined && sampler.queue.length === 0)
    })
    await this.#append(pages, { ...this.#progress, copy: { ...copy, cursors, bytes: copy.bytes + sizeOf(pages) } })
    this.#isCopyTurn = false
    if (cursors.length === 0) this.#copySerial = requestPoint()
  }

  async #appendChanges(sample: Sample): Promise<void> {
    const progress = this.#progress
    const isLate = this.#options.runtime.wallClockMs() - sample.atMs > lateAfterMs
    const changes = await this.#options.source.readChanges(progress.positions!, sample.point, isLate)
    if (changes === null)
      return this.#startOver(withGap(progress), 'the store has no record of some changes since the last point')
    const { pages, positions, isComplete } = changes
    let next = { ...progress, positions, changeBytes: progress.changeBytes + sizeOf(pages) }
    this.#isStoreBusy = pages.length > 0
    if (!isComplete) return this.#append(pages, next)
    if (next.copy?.cursors.length === 0 && sample.serial >= this.#copySerial)
      next = { ...next, base: next.copy, copy: null }
    if (next.base !== null) await this.#appendPoint(pages, next, sample)
    else if (pages.length > 0) await this.#append(pages, next)
    this.#sample = undefined
    this.#isCopyTurn = sample.serial < this.closingSerial
  }

  async #appendPoint(pages: readonly Uint8Array[], next: Progress, sample: Sample): Promise<void> {
    const { point, startedAtMs, serial } = sample
    const behindMs = (next.lastPoint?.atMs ?? 0) + 1 - sample.atMs
    const atMs = sample.atMs + (behindMs > 0 && behindMs < maxClockSkewMs ? behindMs : 0)
    const gap = (this.#hasLostPoints && -behindMs > minGapMs ? withGap(next) : next).lastGap
    const lastGap = gap && { ...gap, toMs: gap.toMs ?? atMs }
    const isClosing = serial >= this.closingSerial
    const isEmpty = next.positions!.every((revision) => revision === 0)
    const kind = isEmpty ? 'empty' : isClosing ? 'closing' : 'point'
    const label = { kind, atMs, base: next.base!.from } as const
    await this.#append(pages, { ...next, lastGap, lastPoint: { atMs, startedAtMs } }, point, label)
    this.isFinished = isClosing
    this.#hasLostPoints = false
  }

  async #append(
    pages: readonly Uint8Array[],
    next: Progress,
    point: Point | null = null,
    label?: Partial<SegmentInfo>,
  ) {
    const { runtime } = this.#options
    const startMs = runtime.nowMs()
    const timeline = this.#timeline
    const sequence = next.sequence + 1
    const atMs = Math.floor(runtime.wallClockMs())
    const segment: SegmentInfo = { sequence, atMs, writer: this.#id, kind: 'data', base: 0, ...label }
    await timeline.write(segment, { previous: next.previous, point, pages })
    let { keptFrom } = next
    // Some services allow only one write per second to a name, so most segments without a point leave the head alone.
    if (point !== null || this.#announced === undefined) {
      if (this.#prunable.timeline === timeline.name) keptFrom = Math.max(keptFrom, this.#prunable.before)
      await this.#writeHead({ last: segment, keptFrom, startedAtMs: next.startedAtMs })
    }
    const name = nameOf(segment)
    await this.#save({ ...next, sequence, previous: name, digest: crc32(name, next.digest), keptFrom })
    this.#lastAppendMs = runtime.nowMs() - startMs
  }

  async #writeHead(head: Head): Promise<void> {
    this.#pendingHead = head
    await this.#timeline.writeHead(head)
    this.#pendingHead = undefined
    this.#announced = head.last
  }

  async #save(next: Progress): Promise<void> {
    await this.#options.save(next)
    this.#progress = next
    this.#options.sampler.positions = next.positions
  }
}
