/**
 * Archiver runs on every member that has the option `archive`, and in a local store. It follows the archive record,
 * starts a tenure when the record's owner is absent, silent or stuck, and reports the status.
 *
 * Invariant: timing decides only who works. The archive stays correct however many do (chain-writer.ts).
 */

import type { ArchiveOptions, ArchiveStatus } from '../../base/archive-types.js'
import { inBackground } from '../../base/background.js'
import { ConditionFailedError, messageOf } from '../../base/errors.js'
import { failureFields, type ReportNotice } from '../../base/notice-fields.js'
import type { Runtime } from '../../base/runtime.js'
import { sharedController } from '../../base/signals.js'
import type { StoreClock } from '../../base/store-clock.js'
import { Waiters, waitAtMost } from '../../base/waiting.js'
import type { ObjectStore } from '../../objects/object-store.js'
import { openObjectStore } from '../../objects/open.js'
import type { PinContext } from '../../shard/client/pins/pin-attempt.js'
import { Envelope } from './envelope.js'
import { newProgress, revisionsOfLastPoint } from './progress.js'
import type { Observation } from './sampler.js'
import { defaultIntervalMs, defaultRetentionMs, keysOf } from './settings.js'
import { type ArchiveRecord, heartbeatMs, Tenure } from './tenure.js'

/** The place of the archive record, outside the keys of the store. */
export interface RecordSlot {
  read(signal: AbortSignal): Promise<{ readonly value: Uint8Array; readonly version: number } | undefined>
  /** Rejects with ConditionFailedError unless the record has this version, which is 0 if it is absent. */
  write(value: Uint8Array, ifVersion: number, signal: AbortSignal): Promise<{ readonly version: number }>
}

/** The store that is archived. */
export interface ArchivedStore {
  readonly nodeId: string
  readonly context: PinContext
  readonly clock: StoreClock
  readonly slot: RecordSlot
  readonly clusterId: () => string
  /** Distinguishes a local store from its copies, which have the same id. */
  readonly location?: string
  /** A local store as it was opened. */
  readonly opened?: Observation
  /** Whether no other member can go on archiving. */
  readonly isAlone: () => boolean
  readonly onNotice: ReportNotice
}

export type ArchiverFactory = (archived: ArchivedStore) => Archiver

const pollMs = 500
const closingPollMs = 20
/** How long closing waits for a last point. It is shorter if other members go on archiving. */
const closeTimeoutsMs = { alone: 10_000, withOthers: 3000 }
const catchUpTimeoutMs = 5000
const silentAfterMs = 2.5 * heartbeatMs
/** After this long, a member that reaches the destination replaces one that does not. */
const stuckAfterMs = 10_000
/** A failure that lasts longer than this is reported. The tenure goes on retrying. */
const requestRetryMs = 2000
/** A full disk may still accept an empty file. */
const probeBytes = 64 * 1024
const errorLogIntervalMs = 10_000

/** Loads what the destination needs. It sends no request, because an unreachable one must not keep a store closed. */
export async function prepareArchiver(options: ArchiveOptions): Promise<ArchiverFactory> {
  const store = await openObjectStore(options.to, options.s3, requestRetryMs)
  return (archived) => new Archiver(options, store, archived)
}

export class Archiver {
  readonly #settings: { readonly intervalMs: number; readonly retentionMs: number }
  readonly #store: ObjectStore
  readonly #archived: ArchivedStore
  readonly #runtime: Runtime
  readonly #envelope: Envelope
  /** On the monotonic clock, because the store's time is not known yet. */
  readonly #openedAtMs: number
  readonly #closed = sharedController()
  readonly #waiters = new Waiters()
  readonly #caughtUp = Promise.withResolvers<void>()
  #record: ArchiveRecord | undefined
  /** The record of the store from which this one was recovered or copied. */
  #inherited: ArchiveRecord | undefined
  #version = 0
  /** When the record was last seen to change, and when its owner was last seen to be new or to work. */
  #changedAtMs = 0
  #workingAtMs = 0
  #probe: 'none' | 'running' | 'passed' = 'none'
  /** Why this node cannot follow the record. */
  #error: string | null = null
  #errorLoggedAtMs = Number.NEGATIVE_INFINITY
  #tenure: Tenure | undefined
  #running: Promise<boolean> | undefined
  #closingSinceMs: number | undefined
  /** The last segment that was known when closing began. */
  #closingAfter: number | undefined
  #closeError: string | undefined

  constructor(options: ArchiveOptions, store: ObjectStore, archived: ArchivedStore) {
    const { intervalMs = defaultIntervalMs, retentionMs = defaultRetentionMs } = options
    this.#settings = { intervalMs, retentionMs }
    this.#store = store
    this.#archived = archived
    this.#runtime = archived.context.runtime
    this.#envelope = new Envelope(keysOf(options))
    this.#openedAtMs = this.#runtime.nowMs()
  }

  start(): void {
    this.#running ??= this.#run()
    inBackground(this.#running)
  }

  wake(): void {}

  /**
   * Resolves once the writes of earlier runs are archived, an attempt has failed, or five seconds have passed. Without
   * this wait, a script that exits soon after opening would never archive anything.
   */
  async catchUp(): Promise<void> {
    await waitAtMost(this.#runtime, catchUpTimeoutMs, this.#caughtUp.promise)
  }

  status(): ArchiveStatus {
    const { to = this.#store.location, archiver = null, error = null, progress } = this.#record ?? {}
    const sinceMs = progress?.lastPoint?.startedAtMs ?? progress?.sinceMs
    // A point in the future shows that the archiver's clock was set back, or merely that another member's is behind.
    const ageMs = Math.ceil(
      sinceMs === undefined ? this.#runtime.nowMs() - this.#openedAtMs : this.#archived.clock.wallClockMs() - sinceMs,
    )
    return {
      to,
      isEncrypted: (progress ?? this.#envelope).keyId !== '',
      archiver,
      lastPointAtMs: progress?.lastPoint?.atMs ?? null,
      ageMs: Math.max(archiver === this.#archived.nodeId ? Math.abs(ageMs) : ageMs, 0),
      isCopyingBase: progress !== undefined && (progress.base === null || progress.copy !== null),
      error: this.#error ?? error,
      differingOptions: this.#record === undefined ? [] : this.#differencesFrom(this.#record),
      lastGap: progress?.lastGap ?? null,
      ...(this.#closeError !== undefined && { closeError: this.#closeError }),
    }
  }

  #differencesFrom({ to, retentionMs, progress }: ArchiveRecord): string[] {
    return [
      ...(to === this.#store.location ? [] : ['to']),
      ...(retentionMs === `${this.#settings.retentionMs}` ? [] : ['retentionMs']),
      ...(progress.keyId === this.#envelope.keyId ? [] : ['encryptionKey']),
    ]
  }

  /**
   * Tries to store a last point, and closes. Any member does this, because the one that archives may be the last to
   * close, and then has no majority.
   */
  async finish(): Promise<void> {
    const hasStopped = this.#closed.signal.aborted
    this.#closingSinceMs = this.#archived.clock.wallClockMs()
    this.#closingAfter = this.#record?.progress.sequence
    this.#tenure?.finish()
    this.#waiters.wakeAll()
    const isAlone = this.#archived.isAlone()
    const timeoutMs = isAlone ? closeTimeoutsMs.alone : closeTimeoutsMs.withOthers
    const isStored = this.#running === undefined || (await waitAtMost(this.#runtime, timeoutMs, this.#running)) === true
    this.close()
    // The last member to close has no majority, and cannot tell whether another one has stored the last point.
    if (isStored || !(isAlone || this.#record?.isStuck || this.#tenure?.hasWaitingLastPoint)) return
    const reason = hasStopped ? 'the store had stopped serving' : `archiving took longer than ${timeoutMs} ms`
    this.#closeError = this.status().error ?? reason
    const text = `the latest writes may be missing from the archive until archiving resumes: ${this.#closeError}`
    this.#archived.onNotice('warn', text, { code: 'ARCHIVE_FAILED' })
  }

  close(): void {
    this.#closed.abort()
    this.#caughtUp.resolve()
    this.#waiters.wakeAll()
  }

  get #isClosing(): boolean {
    return this.#closingSinceMs !== undefined
  }

  /** Resolves when the archiver closes, to whether a last point is stored. */
  async #run(): Promise<boolean> {
    const { signal } = this.#closed
    await this.#archived.clock.settling
    while (!signal.aborted) {
      try {
        await this.#read()
        if (this.#hasLastPoint()) return true
        if (this.#isOwnTurn() && (await this.#serve())) return true
      } catch (error) {
        if (!(error instanceof ConditionFailedError || signal.aborted)) this.#error = messageOf(error)
      }
      if (this.#isClosing && (this.#error !== null || this.#tenure?.isRefused)) return false
      if (!signal.aborted) await this.#waiters.wait(this.#runtime, this.#isClosing ? closingPollMs : pollMs)
    }
    return false
  }

  /** Whether another member has stored a last point since this one began to close. */
  #hasLastPoint(): boolean {
    if (this.#closingSinceMs === undefined || this.#record === undefined) return false
    const { isClosing, progress } = this.#record
    // The time alone would also accept an old point of a clock that was ahead.
    this.#closingAfter ??= progress.sequence
    return (
      isClosing &&
      progress.sequence > this.#closingAfter &&
      (progress.lastPoint?.startedAtMs ?? 0) > this.#closingSinceMs
    )
  }

  get #origin(): string {
    return `${this.#archived.clusterId()}${this.#archived.location ?? ''}`
  }

  async #read(): Promise<void> {
    const { slot } = this.#archived
    const { value, version = 0 } = (await slot.read(this.#closed.signal)) ?? {}
    const found: ArchiveRecord | undefined = value && JSON.parse(Buffer.from(value).toString())
    const record = found?.origin === this.#origin ? found : undefined
    if (version !== this.#version) this.#changedAtMs = this.#runtime.nowMs()
    if (!record?.isStuck || record.archiver !== this.#record?.archiver) {
      this.#workingAtMs = this.#runtime.nowMs()
      if (this.#probe === 'passed') this.#probe = 'none'
    }
    this.#record = record
    this.#inherited = found
    this.#version = version
    this.#error = null
  }

  #isOwnTurn(): boolean {
    const record = this.#record
    const nowMs = this.#runtime.nowMs()
    if (!record?.archiver || record.archiver === this.#archived.nodeId) return true
    // A stuck archiver has more points in its queue than the record keeps.
    if (this.#isClosing) return !record.isClosing && !record.isStuck && this.#differencesFrom(record).length === 0
    if (nowMs - this.#workingAtMs > stuckAfterMs) {
      if (this.#probe === 'passed') return true
      if (this.#probe === 'none') inBackground(this.#probeDestination())
    }
    return nowMs - this.#changedAtMs > silentAfterMs
  }

  /** After a success, the archiver gets some more time, because the destination may just have returned for all. */
  async #probeDestination(): Promise<void> {
    this.#probe = 'running'
    this.#probe = (await this.#canWrite().catch(() => false)) ? 'passed' : 'none'
    this.#workingAtMs = this.#runtime.nowMs()
  }

  async #canWrite(): Promise<boolean> {
    const { signal } = this.#closed
    const { timeline, sequence } = this.#record!.progress
    if (sequence > 0 && !(await this.#store.list('', signal)).includes(`${timeline}/`)) return false
    await this.#store.put(`${timeline}/probe`, Buffer.alloc(probeBytes), signal)
    await this.#store.delete(`${timeline}/probe`, signal)
    return true
  }

  async #serve(): Promise<boolean> {
    const { nodeId, context, clock, clusterId, opened, onNotice } = this.#archived
    const [runtime, store, envelope] = [this.#runtime, this.#store, this.#envelope]
    const newTimeline = () => `${clusterId()}-${Buffer.from(runtime.randomBytes(4)).toString('hex')}`
    const progress =
      this.#record?.progress ??
      newProgress(newTimeline(), envelope.keyId, clock.wallClockMs(), this.#inherited?.progress)
    const claim = {
      origin: this.#origin,
      archiver: nodeId,
      retentionMs: `${this.#settings.retentionMs}`,
      isClosing: this.#isClosing,
      progress,
    }
    const record = { to: store.location, error: null, isStuck: false, ...this.#record, ...claim }
    const stored = record.to === store.location ? revisionsOfLastPoint(progress) : undefined
    if (opened?.revisions.every((revision, shard) => revision === (stored?.[shard] ?? 0))) this.#caughtUp.resolve()
    await this.#write(record)
    onNotice('info', `archiving to ${store.location}`, { code: 'ARCHIVE_PROGRESS' })
    const callbacks = {
      writeRecord: (next: ArchiveRecord) => this.#write(next),
      onError: (error: unknown) => this.#logError(error),
      onAttempt: () => this.#caughtUp.resolve(),
      onGap: (reason: string) =>
        onNotice('warn', `the archive has a gap until a new base copy is complete: ${reason}`, { code: 'ARCHIVE_GAP' }),
    }
    const parts = { runtime, clock, store, envelope, context, opened, newTimeline, signal: this.#closed.signal }
    this.#tenure = new Tenure({ ...this.#settings, ...parts, ...callbacks }, record)
    if (this.#isClosing) this.#tenure.finish()
    return this.#tenure.run()
  }

  #logError(error: unknown): void {
    if (this.#runtime.nowMs() - this.#errorLoggedAtMs < errorLogIntervalMs) return
    this.#errorLoggedAtMs = this.#runtime.nowMs()
    const text = `archiving has failed, and will be retried: ${messageOf(error)}`
    this.#archived.onNotice('warn', text, failureFields('ARCHIVE_FAILED', error))
  }

  async #write(record: ArchiveRecord): Promise<void> {
    const { slot, onNotice } = this.#archived
    const { version } = await slot.write(Buffer.from(JSON.stringify(record)), this.#version, this.#closed.signal)
    if (this.#record?.error && record.error === null)
      onNotice('info', 'archiving works again', { code: 'ARCHIVE_PROGRESS' })
    this.#version = version
    this.#record = record
  }
}
