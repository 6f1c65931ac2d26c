/**
 * TotalsReader reads the sums of one declaration. A current read waits until the record's cursor has passed the writes
 * that its tracker has seen. While the process is not reading, it has no watch, unless it must audit another function.
 *
 * Invariants:
 * 1. Sums are returned only together with a record that shows their generation as served, and without failures.
 * 2. The record of a current read is read after the call began, and after its tracker was created.
 */
import { inBackground } from '../base/background.js'
import { fromLatin1, toLatin1 } from '../base/bytes.js'
import { ControlLoop } from '../base/control-loop.js'
import { detached } from '../base/detached.js'
import { RefusedError, UnavailableError } from '../base/errors.js'
import { linkSignals, unlessAborted } from '../base/signals.js'
import { Waiters } from '../base/waiting.js'
import type { DecodingWatch, KeyValue, ReadPosition, ScanOptions } from '../kv/kv.js'
import type { EncodedRange } from '../view/key-parts.js'
import {
  type Failure,
  failuresOf,
  isBuilt,
  isStopped,
  KeyKind,
  parseTotalsRecord,
  requestKeyOf,
  type TotalsRecord,
  totalsBaseOf,
} from '../view/stored-totals.js'
import { describeSource } from './contribution.js'
import {
  type Definition,
  isHistoryGone,
  ownRecordOf,
  recordKeyOf,
  subjectOf,
  tryAgain,
  watchOwn,
} from './definition.js'
import { checkValues } from './function-check.js'
import { GroupSums } from './group-sums.js'
import { type Goal, hasReached, Tracker } from './tracker.js'

/** One call. Its signal also carries its deadline. */
export interface Read {
  readonly signal: AbortSignal
  readonly isStale: boolean
  /** What the call is waiting for, for the message of a timeout. */
  awaited: string | undefined
}

/** A state of the totals, and the entry of one group in it. */
export interface Found {
  readonly record: TotalsRecord
  readonly entry: KeyValue | undefined
}

const idleMs = 30_000
/** A request may reach no maintainer, so it is repeated. */
const requestIntervalMs = 1000
const requestTtlMs = 60_000
const timeoutMs = Number.POSITIVE_INFINITY

export class TotalsReader {
  /** Increases whenever a build or a check advances. */
  progress = 0
  readonly #definition: Definition
  readonly #signal: AbortSignal
  readonly #idle: ControlLoop
  readonly #changed = new Waiters()
  #changes = 0
  #records: DecodingWatch | undefined
  #tracker: Tracker | undefined
  #served: string | null
  #calls = 0
  #lastCallMs = 0
  #requestedMs = Number.NEGATIVE_INFINITY

  constructor(definition: Definition, record: TotalsRecord, signal: AbortSignal) {
    this.#definition = definition
    this.#signal = signal
    this.#served = record.served
    this.#idle = new ControlLoop(definition.runtime, () => this.#closeIfIdle())
  }

  /** Reads the record, and the entry of a group if one is given. */
  async read(group: string | undefined, read: Read): Promise<Found> {
    if (!read.isStale) return this.#watching(() => this.#readCurrent(group, read))
    for (;;) {
      const found = await this.#readStored(group, read)
      if (!isStopped(found.record)) return found
      const failure = await this.#firstFailure(found.record, read)
      if (failure !== undefined) throw this.#stopped(found.record, failure)
    }
  }

  /** Reads the groups of a range of encoded parts. Their keys lack the base. */
  async readRange(range: EncodedRange & Pick<ScanOptions, 'reverse' | 'limit'>, read: Read) {
    const { kv, root } = this.#definition
    const { signal } = read
    for (;;) {
      const { record } = await this.read(undefined, read)
      const base = totalsBaseOf(root, record.served!, KeyKind.group)
      const bounds = { ...range, gte: fromLatin1(base + range.gte), lt: fromLatin1(base + range.lt) }
      const entries = await Array.fromAsync(kv.scan({ ...bounds, signal, timeoutMs }))
      // A generation that is no longer served is being deleted.
      const after = (await this.#fetch(undefined, signal)).record
      if (after.served === record.served && !isStopped(after))
        return { record, entries: entries.map((entry) => ({ ...entry, key: entry.key.subarray(base.length) })) }
    }
  }

  /** Reads the first group in a range of encoded parts, from the generation that a read has just seen. */
  async firstGroup({ served }: TotalsRecord, { gte, lt }: EncodedRange, { signal }: Read): Promise<string | undefined> {
    const { kv, root } = this.#definition
    const base = totalsBaseOf(root, served!, KeyKind.group)
    const range = { gte: fromLatin1(base + gte), lt: fromLatin1(base + lt), limit: 1 }
    const [key] = await Array.fromAsync(kv.keys({ ...range, signal, timeoutMs }))
    return key && toLatin1(key).slice(base.length)
  }

  /** Resolves when a first build has ended, and the process's function agrees with it. */
  untilBuilt(read: Read): Promise<void> {
    return this.#watching(async () => {
      for (;;) {
        const changes = await this.#listen(read.signal)
        const { record } = await this.#fetch(undefined, read.signal)
        if (record.served !== null) return this.confirm(record, read.signal)
        read.awaited = delayOf(record)
        await this.#nextChange(changes, read)
      }
    })
  }

  /** Rejects with `TOTALS_MISMATCH` unless the process's function agrees with the values that are counted and served. */
  async confirm(record: TotalsRecord, signal: AbortSignal): Promise<void> {
    const definition = this.#definition
    if (record.function === definition.digest || record.served === null) return
    if (isBuilt(record)) {
      const tracker = this.#tracker?.suits(record) && this.#tracker.isAuditing ? this.#tracker : this.#track(record)
      if (await unlessAborted(tracker.sync(), signal)) return unlessAborted(tracker.audit(), signal)
    }
    await checkValues({ definition, generation: record.served, wait: { signal }, onProgress: this.#onProgress })
  }

  readonly #onProgress = (): void => void this.progress++

  async #readStored(group: string | undefined, read: Read): Promise<Found> {
    // The groups of a range are read from the leader, which must not be ahead of the record.
    const found = await this.#fetch(group, read.signal, group !== undefined)
    if (found.record.served !== null) return found
    throw new UnavailableError(`The ${subjectOf(this.#definition)} are being built`, 'NOT_READY')
  }

  async #readCurrent(group: string | undefined, read: Read): Promise<Found> {
    const { signal } = read
    let synced: { readonly tracker: Tracker; readonly goal: Goal } | undefined
    for (;;) {
      const changes = await this.#listen(signal)
      const tracker = this.#tracker
      const sync = synced?.tracker === tracker ? synced?.goal : tracker && unlessAborted(tracker.sync(), signal)
      const [found, goal] = await Promise.all([this.#fetch(group, signal), sync])
      const { record } = found
      if (tracker !== undefined && goal) synced = { tracker, goal }
      if (record.phase === 'current') {
        const isSuited = tracker?.suits(record) === true
        if (isSuited && goal && hasReached(record.cursor!, goal)) {
          if (isStopped(record)) {
            await this.#awaitCorrection(changes, record, read)
            continue
          }
          read.awaited = 'this process is comparing its function with the one that maintains them'
          if (record.function !== this.#definition.digest) await unlessAborted(tracker.audit(), signal)
          return found
        }
        if (!isSuited || (!goal && this.#canReplace(tracker, record))) {
          if (this.#tracker === tracker) this.#track(record)
          continue
        }
        if (!goal) this.#request()
      }
      read.awaited = delayOf(record)
      await this.#nextChange(changes, read)
    }
  }

  /** Whether a new tracker may do better than one that has ended. Throws unless that one has only lost its history. */
  #canReplace(tracker: Tracker, record: TotalsRecord): boolean {
    const { failure, cursor } = tracker
    if (failure === undefined) return true
    if (isHistoryGone(failure)) return record.cursor !== cursor
    if (this.#tracker === tracker) this.#tracker = undefined
    throw failure
  }

  #track(record: TotalsRecord): Tracker {
    this.#tracker?.close()
    this.#tracker = detached(() => new Tracker(this.#definition, record, this.#signal, this.#onProgress))
    this.#idle.wakeWithin(idleMs)
    return this.#tracker
  }

  /** Asks for a retry and a newer cursor. A client that may not write waits for the maintainer's next bookmark. */
  #request(): void {
    const { kv, root, runtime } = this.#definition
    if (runtime.nowMs() < this.#requestedMs + requestIntervalMs) return
    this.#requestedMs = runtime.nowMs()
    kv.put(requestKeyOf(root), '', { ttlMs: requestTtlMs, signal: this.#signal }).catch(() => {})
  }

  async #fetch(group: string | undefined, signal: AbortSignal, mayBeStale = false): Promise<Found> {
    const definition = this.#definition
    const { kv, root } = definition
    for (let isStale = mayBeStale; ; isStale = false) {
      const served = this.#served
      const keys = [recordKeyOf(definition)]
      if (group !== undefined && served !== null)
        keys.push(fromLatin1(totalsBaseOf(root, served, KeyKind.group) + group))
      const positions = new Set<string>()
      const onPosition = ({ group, index }: ReadPosition) => positions.add(`${group} ${index}`)
      const stale = isStale ? ({ consistency: 'stale', onPosition } as const) : {}
      const [stored, entry] = await kv.getMany(keys, { ...stale, signal, timeoutMs })
      // Stale reads of two keys may show two states, and a replica may be older than the record.
      if (isStale && (positions.size > 1 || !isServing(stored, definition.id, served))) continue
      const record = ownRecordOf(definition, stored)
      this.#served = record.served
      if (record.served === served || group === undefined) return { record, entry }
    }
  }

  /** Resolves to undefined if the failures have been corrected since the record was read. */
  async #firstFailure({ generation }: TotalsRecord, { signal }: Read): Promise<Failure | undefined> {
    const { kv, root } = this.#definition
    return (await Array.fromAsync(failuresOf(kv, root, generation, { limit: 1, signal })))[0]
  }

  #describeFailure({ failures }: TotalsRecord, { name, reason }: Failure): string {
    const key = describeSource(this.#definition, fromLatin1(this.#definition.format.encodedPrefix + name))
    return `have stopped at the key ${key}${failures === 1 ? '' : ` and ${failures - 1} more`}: ${reason}`
  }

  #stopped(record: TotalsRecord, failure: Failure): RefusedError {
    return new RefusedError(
      'TOTALS_STOPPED',
      `The ${subjectOf(this.#definition)} ${this.#describeFailure(record, failure)}. Correct or delete the value, or correct the function`,
    )
  }

  /** Throws `TOTALS_STOPPED`, unless this process's function is correct for the failed value, so that waiting may help. */
  async #awaitCorrection(changes: number, record: TotalsRecord, read: Read): Promise<void> {
    const failure = await this.#firstFailure(record, read)
    if (failure === undefined) return
    const own = await tryAgain(this.#definition, failure.name, read.signal)
    const group = own?.kind === 'counted' ? await this.#fetch(own.group, read.signal) : undefined
    const hasRoom = own?.kind !== 'counted' || new GroupSums(group!.entry?.value).hasRoomFor(own)
    if (own?.kind === 'failed' || !hasRoom) throw this.#stopped(record, failure)
    this.#request()
    read.awaited = `they ${this.#describeFailure(record, failure)}. This process's function does not fail there, but another process maintains them`
    await this.#nextChange(changes, read)
  }

  /** Makes sure that the record is watched, and resolves to the number of its changes so far. */
  async #listen(signal: AbortSignal): Promise<number> {
    this.#records ??= detached(() => this.#watchRecord())
    this.#records.takesBatches = false
    await unlessAborted(this.#records.ready, signal)
    return this.#changes
  }

  #watchRecord(): DecodingWatch {
    const watch = watchOwn(this.#definition.kv, { key: recordKeyOf(this.#definition), signal: this.#signal })
    const onChange = () => {
      this.#changes++
      this.progress++
      this.#changed.wakeAll()
    }
    const follow = async () => {
      for await (const _ of watch) onChange()
    }
    const onEnd = () => {
      if (this.#records === watch) this.#records = undefined
      onChange()
    }
    follow().then(onEnd, onEnd)
    return watch
  }

  async #nextChange(changes: number, read: Read): Promise<void> {
    if (this.#changes === changes)
      await unlessAborted(this.#changed.wait(this.#definition.runtime, requestIntervalMs), read.signal)
  }

  async #watching<Result>(work: () => Promise<Result>): Promise<Result> {
    this.#calls++
    try {
      return await work()
    } finally {
      if (--this.#calls === 0 && this.#records !== undefined) this.#records.takesBatches = true
      this.#lastCallMs = this.#definition.runtime.nowMs()
      this.#idle.wakeWithin(idleMs)
    }
  }

  #closeIfIdle(): void {
    if (this.#calls > 0 || this.#definition.runtime.nowMs() < this.#lastCallMs + idleMs)
      return this.#idle.wakeWithin(idleMs)
    inBackground(this.#records?.close())
    this.#records = undefined
    if (this.#tracker?.isAuditing) return this.#auditInBackground()
    this.#tracker?.close()
    this.#tracker = undefined
  }

  /** Keeps the list of unchecked keys short, and ends the audit once the process's own function has taken over. */
  #auditInBackground(): void {
    const { runtime } = this.#definition
    const { signal, release } = linkSignals([this.#signal], { runtime, timeoutMs: idleMs, reason: () => undefined })
    // The next call meets the same error.
    this.read(undefined, { signal, isStale: false, awaited: undefined }).then(release, release)
  }

  close(): void {
    this.#idle.close()
  }
}

const delayOf = (record: TotalsRecord): string =>
  isBuilt(record)
    ? 'their maintainer is behind, or no process that may write has declared them'
    : `they are being built, and have counted ${record.values} values`

function isServing(entry: KeyValue | undefined, id: string, served: string | null): boolean {
  const record = parseTotalsRecord(entry)
  return record?.id === id && record.served === served
}
