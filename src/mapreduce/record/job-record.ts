/**
 * JobRecord keeps the state of a running job in the store, so that the job outlives the node that coordinates it.
 *
 *     quorate/job/{id}/claim      the owner key, which names the coordinator; expires when that node is gone
 *     quorate/job/{id}/options    the job's options and its epoch, which counts its coordinators
 *     quorate/job/{id}/journal/n  the plan and the finished tasks, in chronological order
 *     quorate/job/{id}/history    the failed attempts, and the deaths of coordinators (job-history.ts)
 *     quorate/job/{id}/run        the version of the job, and why it has started over
 *     quorate/job/{id}/tasks      the number of reduce tasks, or that the plan has yet to choose it
 *     quorate/job/{id}/marked     exists if the output directory has a marker (output/job-marker.ts)
 *     quorate/job/{id}/end        the job's result or error
 *
 * Invariants:
 * 1. All keys of a job are in one shard, and every write is conditional on the owner key. A coordinator that has lost
 *    its ownership writes nothing more.
 * 2. Each coordinator has a higher epoch than all before it. The epoch is the fencing token of the job's output.
 * 3. Every key has a time to live, and is rewritten in time while the job runs, so no key stays forever.
 * 4. At most one write is in flight. Entries that are appended meanwhile go into the next write.
 */

import { messageOf } from '../../base/errors.js'
import { isTransient, retry } from '../../base/retry.js'
import type { Compare, KeyValue, KV, TxnOperation, WaitOptions } from '../../kv/kv.js'
import { jobRecordPrefix as prefix } from '../../protocol/keys/reserved-keys.js'
import type { JobStoreContext, RunnerContext } from '../api/runner-context.js'
import type { RecordTiming } from '../api/timing.js'
import {
  type JobSpec,
  type JournalEntry,
  journalMessage,
  ownerMessage,
  specMessage,
} from '../protocol/record-messages.js'
import { storeRetry } from '../util/store-retry.js'
import { emptyHistory, historyMessage, type JobHistory, runMessage, tasksMessage, withDeath } from './job-history.js'

const dayMs = 86_400_000
/** A detached job waits a week for a node. The eighth day covers keys that were last rewritten a day earlier. */
export const detachedKeepMs = 8 * dayMs

/** Once a piece of the journal exceeds this size, new entries go into the next piece. */
const pieceBytes = 64 * 1024
/** The limit on the bytes that one write rewrites only to extend their time to live. */
const refreshBytes = 512 * 1024

export type RecordKey =
  'claim' | 'options' | 'history' | 'run' | 'tasks' | 'marked' | 'end' | `end/${number}` | `journal/${string}`

export function recordKey(jobId: string, name: RecordKey): string {
  return `${prefix}{${jobId}}/${name}`
}

/** Another node has taken the job over, so this node must stop coordinating it. */
export class JobMovedError extends Error {
  constructor(jobId: string) {
    super(`Another node has taken over job ${jobId}`)
  }
}

interface Piece {
  readonly name: RecordKey
  readonly entries: JournalEntry[]
  bytes: Uint8Array
  isDirty: boolean
  writtenMs: number
}

export interface RecordOptions extends JobStoreContext {
  readonly timing: RecordTiming
  readonly jobId: string
  readonly address: string
  /** Stops the background retries of an outcome that could not be written because the store was unreachable. */
  readonly signal?: AbortSignal
}

export function recordOptionsOf(context: RunnerContext, jobId: string, signal: AbortSignal): RecordOptions {
  return { ...context, timing: context.timing.record, jobId, address: context.messenger.address, signal }
}

/** A job that is recorded in the store, in the form that is needed to take it over once it has no coordinator. */
export interface OrphanedJob {
  readonly spec: JobSpec
  readonly specRevision: number
  /** The revision of a dead coordinator's owner key. Without it, the ownership must have expired. */
  readonly ownerRevision?: number | undefined
}

export class JobRecord {
  readonly #options: RecordOptions
  readonly #pieces: Piece[] = []
  #spec: JobSpec
  #specWrittenMs = Number.NEGATIVE_INFINITY
  #writtenSpec: JobSpec | undefined
  #isMarked = false
  #history = emptyHistory
  #writtenHistory = emptyHistory
  /** The revision of the owner key, or 0 if that key does not exist yet. */
  #ownerRevision = 0
  #writing: Promise<void> | undefined
  #cancelTimer: () => void = () => {}
  #state: 'held' | 'moved' | 'ended' = 'held'
  /** The error that kept the job from being recorded, if any. */
  writeError: unknown
  /** Called as soon as this record finds that another node has taken the job over. */
  onMoved: () => void = () => {}

  private constructor(options: RecordOptions, spec: JobSpec) {
    this.#options = options
    this.#spec = spec
  }

  /** Creates the record of a new job. The first write happens in the background. */
  static begin(
    options: RecordOptions,
    spec: JobSpec,
    onMoved: () => void,
    reducers?: JobHistory['reducers'],
  ): JobRecord {
    const record = new JobRecord(options, spec)
    if (reducers !== undefined) record.note({ reducers })
    record.onMoved = onMoved
    void record.#write().catch(() => {})
    return record
  }

  /**
   * Takes over a job that has lost its coordinator. Resolves to undefined if another node was faster or the job ended.
   */
  static async takeOver(
    options: RecordOptions,
    { spec, specRevision, ownerRevision = 0 }: OrphanedJob,
  ): Promise<JobRecord | undefined> {
    const record = new JobRecord(options, { ...spec, epoch: spec.epoch + 1 })
    record.#ownerRevision = ownerRevision
    const isTaken = await record.#writeAsOwner([{ key: record.#key('options'), revision: specRevision }])
    if (!isTaken) return undefined
    const journal = options.kv.scan({ prefix: `${record.#key('journal/')}` })
    for await (const { key, value } of journal) {
      const name = Buffer.from(key)
        .toString()
        .slice(record.#key('claim').length - 'claim'.length) as RecordKey
      const { entries } = journalMessage.decode(value)
      // The age of the piece is unknown, so it is rewritten soon.
      record.#pieces.push({
        name,
        entries: [...entries],
        bytes: value,
        isDirty: false,
        writtenMs: Number.NEGATIVE_INFINITY,
      })
    }
    const [stored, run, tasks] = await options.kv.getMany(
      (['history', 'run', 'tasks'] as const).map((name) => record.#key(name)),
    )
    if (stored !== undefined) record.#history = historyMessage.decode(stored.value)
    if (run !== undefined) record.note(runMessage.decode(run.value))
    if (tasks !== undefined) record.note(tasksMessage.decode(tasks.value))
    if (record.#history.releasedEpoch !== spec.epoch) record.note(withDeath(record.#history, record.journal))
    // The death is in the store before the job gets a chance to kill this node too.
    if (!(await record.#writeAsOwner([]))) return undefined
    record.#renewLater()
    return record
  }

  get epoch(): number {
    return this.#spec.epoch
  }

  /** All journal entries, including those of previous coordinators. */
  get journal(): readonly JournalEntry[] {
    return this.#pieces.flatMap(({ entries }) => entries)
  }

  get history(): JobHistory {
    return this.#history
  }

  /** Changes the history. It is written together with the journal. */
  note(change: Partial<JobHistory>): void {
    this.#history = { ...this.#history, ...change }
  }

  /** Records, in a key of its own, that the marker beside the output directory exists. */
  noteMarker(): void {
    this.#isMarked = true
    // That key is written whenever the spec is.
    this.#spec = { ...this.#spec }
  }

  /** Empties the journal, because the job starts over. */
  restart(restarts: readonly string[]): void {
    this.note({ restarts, version: undefined, failures: [] })
    this.#rewritePieces(() => [])
  }

  get commit(): JobSpec['commit'] {
    return this.#spec.commit
  }

  /** Records how far the output has got into its view. The job is then detached, so that some node finishes it. */
  setCommitState(commit: NonNullable<JobSpec['commit']>): void {
    const { input, detached } = this.#spec
    // No node takes over a job whose input is in another process, but the input is no longer needed.
    const lasting = input.kind === 'process' ? ({ kind: 'ranges', sources: [], snapshot: false } as const) : input
    this.#spec = { ...this.#spec, commit, input: lasting, detached: true, timeoutMs: undefined }
    if (!detached) this.#rewritePieces(({ entries }) => entries)
  }

  /** The pieces are new objects, so that a write in flight does not mark them as written. */
  #rewritePieces(entriesOf: (piece: Piece) => JournalEntry[]): void {
    for (const [at, piece] of this.#pieces.entries()) {
      const entries = entriesOf(piece)
      const isDirty = piece.isDirty || entries !== piece.entries
      this.#pieces[at] = { ...piece, entries, isDirty, writtenMs: Number.NEGATIVE_INFINITY }
    }
  }

  #key(name: RecordKey): string {
    return recordKey(this.#options.jobId, name)
  }

  get #keepMs(): number {
    return this.#spec.detached ? detachedKeepMs : this.#options.timing.keepMs
  }

  /** Appends an entry to the journal. It is written with the next renewal of the ownership, or by `flush`. */
  append(entry: JournalEntry): void {
    if (this.#state !== 'held') return
    let piece = this.#pieces.at(-1)
    if (piece === undefined || piece.bytes.length > pieceBytes) {
      // The padding makes the names sort in numeric order.
      const name = `journal/${String(this.#pieces.length).padStart(8, '0')}` as const
      piece = { name, entries: [], bytes: new Uint8Array(0), isDirty: true, writtenMs: Number.NEGATIVE_INFINITY }
      this.#pieces.push(piece)
    }
    piece.entries.push(entry)
    piece.isDirty = true
  }

  /** Starts to write the appended entries without waiting for the next renewal. */
  flushSoon(): void {
    this.flush().catch(() => {})
  }

  /**
   * Resolves once all appended entries are in the store, written while this node owned the job.
   * @throws JobMovedError if another node has taken the job over
   */
  async flush(): Promise<void> {
    await this.#writing?.catch(() => {})
    await this.#write()
  }

  #renewLater(): void {
    if (this.#state !== 'held') return
    this.#cancelTimer()
    const delayMs = this.#options.timing.claimMs / 3
    this.#cancelTimer = this.#options.runtime.schedule(delayMs, () => void this.#write().catch(() => {}))
  }

  /** Writes all new entries and some keys that are due for a rewrite, unless a write is already in flight. */
  #write(): Promise<void> {
    this.#writing ??= this.#writeNow().finally(() => {
      this.#writing = undefined
      this.#renewLater()
    })
    return this.#writing
  }

  async #writeNow(): Promise<void> {
    if (this.#state === 'moved') throw new JobMovedError(this.#options.jobId)
    if (this.#state === 'ended') return
    try {
      // A client that got no response hands its job to another node, by which time the job may have ended.
      const absent = this.#ownerRevision === 0 ? (['options', 'end'] as const) : []
      const condition = absent.map((name): Compare => ({ key: this.#key(name), absent: true }))
      while (!(await this.#writeAsOwner(condition))) {
        const found = await this.#resolveConflict()
        if (found === 'moved') {
          this.#state = 'moved'
          this.onMoved()
          throw new JobMovedError(this.#options.jobId)
        }
        condition.splice(0, condition.length, ...found)
      }
    } catch (error) {
      if (error instanceof JobMovedError || isTransient(error, { idempotent: true })) throw error
      // The job is too large for this store to record. It continues, but will not outlive this node.
      this.writeError = error
      await this.#writeOutcome([])
    }
  }

  /**
   * Finds out why a conditional write failed. Resolves to `moved` if another node has the job, or else to the
   * conditions for the next try. The ownership may have expired while this process was stalled or the store was
   * unreachable. This node may take it again as long as no other node has.
   */
  async #resolveConflict(): Promise<Compare[] | 'moved'> {
    const { kv, nodeId } = this.#options
    const [owner, spec, end] = await kv.getMany([this.#key('claim'), this.#key('options'), this.#key('end')])
    if (end !== undefined) return 'moved'
    if (spec !== undefined && specMessage.decode(spec.value).epoch !== this.epoch) return 'moved'
    if (owner !== undefined) {
      if (ownerMessage.decode(owner.value).nodeId !== nodeId) return 'moved'
      // An earlier write succeeded, but its response was lost.
      this.#ownerRevision = owner.revision
      return []
    }
    this.#ownerRevision = 0
    if (spec === undefined) for (const piece of this.#pieces) piece.isDirty = true
    if (spec === undefined) this.#specWrittenMs = Number.NEGATIVE_INFINITY
    return [{ key: this.#key('options'), revision: spec?.revision ?? 0 }]
  }

  /**
   * Takes or renews the ownership, and writes everything that is due in the same transaction. Resolves to false if a
   * condition failed.
   */
  async #writeAsOwner(conditions: readonly Compare[]): Promise<boolean> {
    const { kv, runtime, timing, nodeId, address } = this.#options
    const { claimMs } = timing
    const keepMs = this.#keepMs
    const nowMs = runtime.nowMs()
    const ownerKey = this.#key('claim')
    const then: TxnOperation[] = [
      { put: ownerKey, value: ownerMessage.encode({ nodeId, address, epoch: this.epoch }), ttlMs: claimMs },
    ]
    const isDue = (writtenMs: number): boolean => nowMs - writtenMs > Math.min(keepMs / 2, dayMs)
    const spec = this.#spec
    const writesSpec = spec !== this.#writtenSpec || isDue(this.#specWrittenMs)
    if (writesSpec) then.push({ put: this.#key('options'), value: specMessage.encode(spec), ttlMs: keepMs })
    if (writesSpec && this.#isMarked) then.push({ put: this.#key('marked'), value: '', ttlMs: keepMs })
    const history = this.#history
    if (history !== (writesSpec ? emptyHistory : this.#writtenHistory))
      then.push(
        { put: this.#key('history'), value: historyMessage.encode(history), ttlMs: keepMs },
        { put: this.#key('run'), value: runMessage.encode(history), ttlMs: keepMs },
        { put: this.#key('tasks'), value: tasksMessage.encode(history), ttlMs: keepMs },
      )
    const written: [Piece, number][] = []
    let bytes = 0
    for (const piece of this.#pieces) {
      if (!piece.isDirty && (!isDue(piece.writtenMs) || bytes > refreshBytes)) continue
      if (piece.isDirty) piece.bytes = journalMessage.encode({ entries: piece.entries })
      bytes += piece.bytes.length
      then.push({ put: this.#key(piece.name), value: piece.bytes, ttlMs: keepMs })
      written.push([piece, piece.entries.length])
    }
    const isOwner: Compare =
      this.#ownerRevision === 0 ? { key: ownerKey, absent: true } : { key: ownerKey, revision: this.#ownerRevision }
    const { succeeded, revision } = await kv.txn({ if: [isOwner, ...conditions], then })
    if (!succeeded) return false
    this.#ownerRevision = revision
    if (writesSpec) this.#specWrittenMs = nowMs
    this.#writtenSpec = spec
    this.#writtenHistory = history
    for (const [piece, entries] of written) {
      piece.writtenMs = nowMs
      piece.isDirty = piece.entries.length > entries
    }
    return true
  }

  /**
   * Replaces the record with the job's outcome, or deletes it if `end` is empty. While the store is unreachable, the
   * write is retried in the background, because otherwise a cancelled job would be taken over.
   * @throws JobMovedError, or the error with which the store rejects the outcome; the caller may then pass another one
   */
  async end(end: readonly Uint8Array[]): Promise<void> {
    await this.#stopWriting()
    if (this.#state === 'moved') throw new JobMovedError(this.#options.jobId)
    try {
      await this.#writeOutcome(end)
    } catch (error) {
      if (!isTransient(error, { idempotent: true })) throw error
      const { runtime, timing, signal } = this.#options
      if (!signal?.aborted)
        retry({ ...storeRetry, runtime, timeoutMs: timing.keepMs, signal }, () => this.#writeOutcome(end)).catch(
          () => {},
        )
    }
  }

  /** Gives up the ownership, so that another node can take the job over at once and does not count a death. */
  async release(): Promise<void> {
    await this.#stopWriting()
    if (this.#state !== 'held') return
    this.#state = 'moved'
    const ownerKey = this.#key('claim')
    const value = historyMessage.encode({ ...this.#history, releasedEpoch: this.epoch })
    await this.#options.kv.txn({
      if: [{ key: ownerKey, revision: this.#ownerRevision }],
      then: [{ delete: ownerKey }, { put: this.#key('history'), value, ttlMs: this.#keepMs }],
    })
  }

  async #stopWriting(): Promise<void> {
    this.#cancelTimer()
    // This is a loop because a flush may be waiting behind the write in flight.
    while (this.#writing !== undefined) await this.#writing.catch(() => {})
    this.#cancelTimer()
  }

  async #writeOutcome(end: readonly Uint8Array[]): Promise<void> {
    this.#state = 'ended'
    this.#cancelTimer()
    const { kv, timing, jobId } = this.#options
    const ttlMs = timing.keepMs
    const [head, ...pieces] = end
    for (const [index, value] of pieces.entries()) await kv.put(this.#key(`end/${index}`), value, { ttlMs })
    const obsolete = [
      'claim',
      'options',
      'history',
      'run',
      'tasks',
      'marked',
      ...this.#pieces.map(({ name }) => name),
    ] as const
    const then: TxnOperation[] = obsolete.map((name) => ({ delete: this.#key(name) }))
    if (head !== undefined) then.push({ put: this.#key('end'), value: head, ttlMs })
    const ownerKey = this.#key('claim')
    const { succeeded } = await kv.txn({ if: [{ key: ownerKey, revision: this.#ownerRevision }], then })
    if (succeeded) return
    if ((await this.#resolveConflict()) === 'moved') {
      this.#state = 'moved'
      throw new JobMovedError(jobId)
    }
    await kv.txn({ if: [{ key: ownerKey, revision: this.#ownerRevision }], then })
  }
}

/** Yields the ids of the jobs that have one of these keys: by default, those that have not ended. */
export async function* recordedJobs(kv: KV, wait: WaitOptions, names = 'options'): AsyncGenerator<string> {
  const pattern = new RegExp(`\\{([0-9a-f]{32})\\}/(?:${names})$`)
  for await (const key of kv.keys({ ...wait, prefix })) {
    const jobId = pattern.exec(Buffer.from(key).toString())?.[1]
    if (jobId !== undefined) yield jobId
  }
}

/** A job's record as read from the store. */
export interface RecordedJob {
  readonly owner: { readonly nodeId: string; readonly address: string } | undefined
  readonly ownerRevision: number | undefined
  readonly orphan: OrphanedJob | undefined
  readonly end: KeyValue | undefined
}

export async function readRecord(
  kv: KV,
  jobId: string,
  signal?: AbortSignal,
  timeoutMs?: number,
): Promise<RecordedJob> {
  const keys = (['claim', 'options', 'end'] as const).map((name) => recordKey(jobId, name))
  const [owner, spec, end] = await kv.getMany(keys, { signal, timeoutMs })
  return {
    owner: owner === undefined ? undefined : ownerMessage.decode(owner.value),
    ownerRevision: owner?.revision,
    orphan: spec === undefined ? undefined : { spec: specMessage.decode(spec.value), specRevision: spec.revision },
    end,
  }
}

/** The warning for a job that could not be recorded, and so cannot outlive its coordinator. */
export function unrecordedWarning(error: unknown): string {
  return `The job could not be recorded in the store, so it would not have survived the loss of its node: ${messageOf(error)}`
}

/** Whether another node could take the job over. Resolves to true while the store is unreachable. */
export async function isRecorded(kv: KV, jobId: string, signal?: AbortSignal): Promise<boolean> {
  return readRecord(kv, jobId, signal).then(
    ({ orphan }) => orphan !== undefined && orphan.spec.input.kind !== 'process',
    () => true,
  )
}
