/**
 * ChainWriter appends segments to a timeline: changes up to each sampled point, and the pages of base copies between
 * them. A step that fails has changed no progress, so it is simply repeated.
 *
 * Invariants:
 * 1. Progress is saved after each segment, and saving fails for a writer that was replaced. Such a writer therefore
 *    adds at most one segment, which is correct, but which no later segment follows.
 * 2. A base copy is a plain scan during writes. A point uses it only if the point began after the scan had ended.
 * 3. A point is stored only if the destination has the segments that it needs, as far as the last inspection showed.
 * 4. A destination that has lost the timeline gets nothing until an operator asks for a new one.
 */

import { crc32 } from 'node:zlib'
import { RefusedError } from '../../base/errors.js'
import type { Runtime } from '../../base/runtime.js'
import type { StoreClock } from '../../base/store-clock.js'
import { pause } from '../../base/waiting.js'
import type { ObjectStore } from '../../objects/object-store.js'
import type { Envelope } from './envelope.js'
import { hasHead, inspect } from './inspection.js'
import { idOf } from './listing.js'
import { needsCopy, newProgress, type Progress, withGap, withNewCopy } from './progress.js'
import { prune, prunePredecessors } from './retention.js'
import type { Sample, Sampler } from './sampler.js'
import { maxDelayMs } from './settings.js'
import { type StoreSource, sizeOf } from './store-source.js'
import { type Head, isPoint, nameOf, type Point, type SegmentContent, type SegmentInfo, Timeline } from './timeline.js'

export interface ChainWriterOptions {
  readonly runtime: Runtime
  readonly clock: StoreClock
  readonly store: ObjectStore
  readonly envelope: Envelope
  readonly source: StoreSource
  readonly sampler: Sampler
  readonly intervalMs: number
  readonly retentionMs: number
  readonly signal: AbortSignal
  readonly newTimeline: () => string
  readonly save: (progress: Progress) => Promise<void>
  /** Requests a sample at once. Returns the serial of the first sample that begins after this call. */
  readonly requestPoint: () => number
  readonly onGap: (reason: string) => void
}

/** Changes that have been read, but not stored yet. They lead from the positions `from` to `positions`. */
interface Unstored {
  readonly from: Progress['positions']
  readonly pages: readonly Uint8Array[]
  readonly positions: readonly number[]
}

const inspectionIntervalMs = 15 * 60_000
/** Fewer changes than this wait for the next point, which saves requests. */
const minSegmentBytes = 1024 * 1024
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
  /** Whether a point is stored that this archiver has taken. */
  hasOwnPoint = false
  readonly #options: ChainWriterOptions
  readonly #id: string
  #progress: Progress
  /** The segments after this one can only be this writer's. */
  #lastForeign: number
  /** The segment that this writer's head names, and a head whose write has failed. */
  #announced: SegmentInfo | undefined
  #pendingHead: Head | undefined
  /** The destination that `progress` describes. */
  #to: string
  #inspectAtMs = Number.NEGATIVE_INFINITY
  /** The first serials that follow the start of the chain, and the end of the base copy's scan. */
  #chainSerial = Number.NEGATIVE_INFINITY
  #copySerial = 0
  /** The sample whose changes are being stored, which may take several segments. */
  #sample: Sample | undefined
  #unstored: Unstored | undefined
  #isCopyTurn = true
  /** Whether the last segment of changes had any, which shows that a base copy competes with writers. */
  #isStoreBusy = false
  /** How long the last two segments took. One slow request is no reason to leave out points. */
  #appendMs = [0, 0]
  #prunable = { timeline: '', before: 0 }
  #mayHavePredecessors = true

  constructor(options: ChainWriterOptions, { progress, to }: { readonly progress: Progress; readonly to: string }) {
    this.#options = options
    this.#to = to
    this.#id = Buffer.from(options.runtime.randomBytes(6)).toString('hex')
    this.#progress = progress
    this.#lastForeign = progress.sequence + 1
    options.sampler.positions = progress.positions
  }

  get hasWork(): boolean {
    return !this.isFinished && (this.#progress.positions === null || this.#hasChanges || this.#isCopying)
  }

  get #isCopying(): boolean {
    return (this.#progress.copy?.cursors.length ?? 0) > 0
  }

  /** Whether there are changes to read or to store. */
  get #hasChanges(): boolean {
    const { queue, latest } = this.#options.sampler
    const { pages, positions } = this.#read
    return (
      queue.length > 0 || sizeOf(pages) >= minSegmentBytes || latest.some((each, shard) => each > positions[shard]!)
    )
  }

  get #read(): Unstored {
    const { positions } = this.#progress
    return this.#unstored?.from === positions
      ? this.#unstored
      : { from: positions, pages: [], positions: positions ?? [] }
  }

  /** Appends one segment, or only reads changes for a later one. Resolves to whether it has used the destination. */
  async step(): Promise<boolean> {
    const { clock, sampler, retentionMs, requestPoint } = this.#options
    const isBetweenPoints =
      Number.isFinite(this.#inspectAtMs) && this.#progress.positions !== null && sampler.queue.length === 0
    if (isBetweenPoints && this.#hasChanges && sizeOf(this.#read.pages) < minSegmentBytes) {
      await this.#readAhead()
      return false
    }
    await this.#checkDestination()
    if (this.#progress.positions === null) {
      this.#progress = { ...this.#progress, positions: await sampler.restart() }
      this.#chainSerial = requestPoint()
      this.#sample = undefined
    }
    if (needsCopy(this.#progress, retentionMs, clock.wallClockMs()))
      this.#progress = withNewCopy(this.#progress, clock.wallClockMs())
    this.#sample ??= sampler.next(this.#chainSerial, catchUpFactor * Math.min(...this.#appendMs))
    const isSegmentDue = sizeOf(this.#read.pages) >= minSegmentBytes
    if (this.#isCopying && (this.#isCopyTurn || !(this.#sample || isSegmentDue))) await this.#appendEntries()
    else if (this.#sample !== undefined) await this.#appendChanges(this.#sample)
    else if (isSegmentDue) {
      await this.#append({ pages: this.#read.pages }, this.#after(this.#read))
      this.#isCopyTurn = true
    }
    return true
  }

  /** It may run during a step. */
  async prune(): Promise<void> {
    const { store, envelope, signal, retentionMs } = this.#options
    const timeline = this.#timeline
    this.#prunable = { timeline: timeline.name, before: await prune(timeline, this.#progress, retentionMs) }
    if (!this.hasOwnPoint || !this.#mayHavePredecessors || this.#progress.lastPoint?.id === undefined) return
    const all = this.#parent === undefined ? [] : await Timeline.list(store, envelope, signal)
    const remain = await prunePredecessors(all, timeline.name, retentionMs)
    this.#mayHavePredecessors = remain || timeline.name !== this.#progress.timeline
  }

  get #parent(): string | undefined {
    return this.#progress.parent ?? this.#options.source.restoredFrom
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
    const { runtime, clock, envelope, source } = this.#options
    const progress = this.#progress
    const { sequence, keyId } = progress
    const state = await inspect(this.#timeline, progress, source, { id: this.#id, lastForeign: this.#lastForeign })
    if (state === 'continued') await this.#startTimeline('another copy of this store has continued the archive')
    else if (state === 'absent') await this.#replaceAbsent()
    else if (sequence > 0 && keyId !== '' && envelope.keyId === '')
      throw new RefusedError('WRONG_KEY', 'The archive is encrypted: set `encryptionKey`, or use another destination')
    else if (state === 'incomplete') {
      const sinceMs = clock.wallClockMs()
      const next = { ...withGap(progress), keyId: envelope.keyId, lastPoint: null, sinceMs }
      await this.#startOver(next, 'objects are missing from the destination')
    } else if (keyId !== envelope.keyId) await this.#changeKey()
    this.#inspectAtMs = runtime.nowMs() + inspectionIntervalMs
  }

  /** The destination may be the mount point of a missing volume, where an archive would be lost with the machine. */
  async #replaceAbsent(): Promise<void> {
    const { store, signal } = this.#options
    if (store.location !== this.#to)
      return this.#startTimeline('the destination is new, or is not the same for all members')
    const { timeline } = this.#progress
    if ((await store.get(`${timeline}.begin`, signal)) !== undefined)
      return this.#startTimeline('the earlier timeline is gone')
    throw new RefusedError(
      'NO_DATA',
      `${store.location} no longer has the timeline ${timeline}, which this store has written. Mount its volume, or put the timeline back. To begin a new one instead, create the empty file ${store.location}/${timeline}.begin`,
    )
  }

  /** Starts a new base, so that later points do not need the old key. */
  async #changeKey(): Promise<void> {
    const { clock, envelope } = this.#options
    const next = { ...this.#progress, keyId: envelope.keyId }
    if (next.positions === null) await this.#save(next)
    else if (envelope.hasKey(this.#progress.keyId)) await this.#save(withNewCopy(next, clock.wallClockMs()))
    else await this.#startOver(withGap(next), 'the encryption key was replaced')
  }

  async #startTimeline(reason: string): Promise<void> {
    const { clock, envelope, newTimeline } = this.#options
    const next = newProgress(newTimeline(), envelope.keyId, clock.wallClockMs(), this.#progress)
    await this.#startOver({ ...next, lastGap: withGap(this.#progress).lastGap }, reason)
    this.#lastForeign = 0
    this.#mayHavePredecessors = true
  }

  /** It saves first, because a replaced writer also finds that the archive has gone on without it. */
  async #startOver(next: Progress, reason: string): Promise<void> {
    await this.#save(next)
    this.#options.onGap(reason)
  }

  async #appendEntries(): Promise<void> {
    const { runtime, source, signal, requestPoint } = this.#options
    const copy = this.#progress.copy!
    const startMs = runtime.nowMs()
    let pageStartMs = startMs
    const { pages, cursors } = await source.readEntries(copy.cursors, async () => {
      // Without a base there are no restore points, so only a later copy yields to writers.
      if (this.#isStoreBusy && this.#progress.base !== null)
        await pause(runtime, Math.min(copyPauseFactor * (runtime.nowMs() - pageStartMs), minCopySliceMs), signal)
      pageStartMs = runtime.nowMs()
      return pageStartMs - startMs < minCopySliceMs || !this.#hasChanges
    })
    await this.#append({ pages }, { ...this.#progress, copy: { ...copy, cursors, bytes: copy.bytes + sizeOf(pages) } })
    this.#isCopyTurn = false
    if (cursors.length === 0) this.#copySerial = requestPoint()
  }

  /** Continues the changes that have been read. If the history lacks some, it ends the chain instead. */
  async #readOn(until: Omit<Point, 'timesMs'>, isLate: boolean) {
    const read = this.#read
    const changes = await this.#options.source.readChanges(read.positions, until, isLate)
    if (changes !== null) return { ...read, ...changes, pages: [...read.pages, ...changes.pages] }
    await this.#startOver(withGap(this.#progress), 'the store has no record of some changes since the last point')
    return undefined
  }

  async #readAhead(): Promise<void> {
    const { latest } = this.#options.sampler
    const revisions = this.#read.positions.map((position, shard) => Math.max(position, latest[shard]!))
    this.#unstored = await this.#readOn({ revisions, resolved: [] }, false)
  }

  /** Returns the progress after these changes. */
  #after({ pages, positions }: Unstored): Progress {
    this.#isStoreBusy = pages.length > 0
    return { ...this.#progress, positions, changeBytes: this.#progress.changeBytes + sizeOf(pages) }
  }

  async #appendChanges(sample: Sample): Promise<void> {
    const changes = await this.#readOn(sample.point, this.#options.clock.wallClockMs() - sample.atMs > lateAfterMs)
    if (changes === undefined) return
    const { pages, isComplete } = changes
    let next = this.#after(changes)
    if (!isComplete) return this.#append({ pages }, next)
    if (next.copy?.cursors.length === 0 && sample.serial >= this.#copySerial)
      next = { ...next, base: next.copy, copy: null }
    if (next.base !== null) await this.#appendPoint(pages, next, sample)
    else {
      if (pages.length > 0) await this.#append({ pages }, next)
      this.#options.sampler.queue.shift()
    }
    this.#sample = undefined
    this.#isCopyTurn = sample.serial < this.closingSerial
  }

  async #appendPoint(pages: readonly Uint8Array[], next: Progress, sample: Sample): Promise<void> {
    const { point, startedAtMs, serial } = sample
    // Times keep increasing although the members' clocks differ a little. A larger step back corrects a wrong clock.
    const behindMs = (next.lastPoint?.atMs ?? 0) + 1 - sample.atMs
    const atMs = sample.atMs + (behindMs > 0 && behindMs <= maxDelayMs ? behindMs : 0)
    const sinceMs = next.lastPoint === null ? next.startedAtMs : sample.sinceMs
    const openGap = next.lastGap?.toMs === null ? next.lastGap : undefined
    const coveredUntilMs = openGap?.fromMs ?? sinceMs + this.#options.intervalMs + maxDelayMs
    const endsGap = openGap !== undefined || (next.lastPoint !== null && atMs > coveredUntilMs)
    const lastGap = endsGap ? { fromMs: coveredUntilMs, toMs: atMs } : next.lastGap
    const isClosing = serial >= this.closingSerial
    const isEmpty = next.positions!.every((revision) => revision === 0)
    const kind = isEmpty ? 'empty' : isClosing ? 'closing' : 'point'
    const segment = this.#nextSegment({ kind, atMs, base: next.base!.from })
    const lastPoint = { atMs, startedAtMs, ...(!isEmpty && { id: idOf(this.#timeline, segment) }) }
    await this.#append({ pages, point, coveredUntilMs }, { ...next, lastGap, lastPoint }, segment)
    this.isFinished = isClosing
    this.hasOwnPoint ||= serial >= 0
  }

  #nextSegment(label?: Partial<SegmentInfo>): SegmentInfo {
    const atMs = Math.floor(this.#options.clock.wallClockMs())
    return { sequence: this.#progress.sequence + 1, atMs, writer: this.#id, kind: 'data', base: 0, ...label }
  }

  async #append(
    content: Partial<SegmentContent> & Pick<SegmentContent, 'pages'>,
    next: Progress,
    segment = this.#nextSegment(),
  ) {
    const { runtime, sampler, retentionMs } = this.#options
    const startMs = runtime.nowMs()
    const timeline = this.#timeline
    await timeline.write(segment, { previous: next.previous, point: null, ...content })
    let { keptFrom, startedAtMs } = next
    // Some services allow only one write per second to a name, so most segments without a point leave the head alone.
    if (isPoint(segment) || this.#announced === undefined) {
      if (this.#prunable.timeline === timeline.name) keptFrom = Math.max(keptFrom, this.#prunable.before)
      await this.#writeHead({
        last: segment,
        keptFrom,
        startedAtMs,
        parent: this.#parent,
        retentionMs: `${retentionMs}`,
      })
    }
    // This comes first, because the record lists the samples that wait.
    if (isPoint(segment)) sampler.queue.shift()
    const [{ sequence }, name] = [segment, nameOf(segment)]
    await this.#save({ ...next, sequence, previous: name, digest: crc32(name, next.digest), keptFrom })
    this.#appendMs = [this.#appendMs[1]!, runtime.nowMs() - startMs]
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
    this.#to = this.#options.store.location
    this.#options.sampler.positions = next.positions
  }
}
