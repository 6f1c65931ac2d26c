/**
 * JobRecord: what stands in the store of a running job, so that it outlives the node that coordinates it.
 *
 *     quorate/job/{id}/claim      who coordinates it; goes by itself when that node is gone
 *     quorate/job/{id}/options    what was asked for, and how many have coordinated it: its epoch
 *     quorate/job/{id}/journal/n  the plan and the tasks that are done, in the order in which that came about
 *     quorate/job/{id}/end        its result, or its error
 *
 * Invariants:
 * 1. A job's keys are in one shard, and each write of them has the claim as its condition: who has lost it writes
 *    nothing more.
 * 2. Each coordinator has a greater epoch than all before it: the fencing token of the job's output.
 * 3. Each key has a time to live, and is written again in time while the job runs: nothing stays for ever.
 * 4. One write is under way at most; what is noted meanwhile goes with the next.
 */
import { messageOf } from '../../base/errors.js'
import { isTransient, retry } from '../../base/retry.js'
import type { Runtime } from '../../base/runtime.js'
import type { Compare, KeyValue, KV, TxnOperation } from '../../engine/kv/kv.js'
import {
  type JobSpec,
  type JournalEntry,
  journalMessage,
  ownerMessage,
  specMessage,
} from '../protocol/record-messages.js'

const prefix = 'quorate/job/'

export interface RecordTiming {
  /** A coordinator that does not renew its claim for so long has lost it. */
  readonly claimMs: number
  /** How long the rest stays when nobody renews it, and how long a result can be fetched. */
  readonly keepMs: number
}
export const defaultRecordTiming: RecordTiming = { claimMs: 4000, keepMs: 600_000 }

const dayMs = 86_400_000
/** A job that is detached waits a week for a node, though its keys were written a day before. */
const detachedKeepMs = 8 * dayMs

/** A piece of the journal that is longer than this gets no more entries. */
const pieceBytes = 64 * 1024
/** What is written again because it is old, at a time. */
const refreshBytes = 512 * 1024

export type RecordKey = 'claim' | 'options' | 'end' | `end/${number}` | `journal/${string}`

export function recordKey(jobId: string, name: RecordKey): string {
  return `${prefix}{${jobId}}/${name}`
}

/** Another node has taken the job over: this one has no say in it any more. */
export class JobMovedError extends Error {
  constructor(jobId: string) {
    super(`another node has taken over job ${jobId}`)
  }
}

interface Piece {
  readonly name: RecordKey
  readonly entries: JournalEntry[]
  bytes: Uint8Array
  isDirty: boolean
  writtenMs: number
}

export interface RecordOptions {
  readonly kv: KV
  readonly runtime: Runtime
  readonly timing: RecordTiming
  readonly jobId: string
  readonly nodeId: string
  readonly address: string
  /** Ends the tries to write an end for which the store was away. */
  readonly signal?: AbortSignal
}

/** A job that was found in the store without a coordinator. */
export interface OrphanedJob {
  readonly spec: JobSpec
  readonly specRevision: number
}

export class JobRecord {
  readonly #options: RecordOptions
  readonly #pieces: Piece[] = []
  #spec: JobSpec
  #specWrittenMs = Number.NEGATIVE_INFINITY
  /** Of the claim; 0: it is not there yet. */
  #claimRevision = 0
  #writing: Promise<void> | undefined
  #cancelTimer: () => void = () => {}
  #state: 'held' | 'moved' | 'ended' = 'held'
  /** Why the job is not recorded, though it should be. */
  problem: unknown
  /** Told at once when another node has taken the job over. */
  onMoved: () => void = () => {}

  private constructor(options: RecordOptions, spec: JobSpec) {
    this.#options = options
    this.#spec = spec
  }

  /** Begins the record of a new job. Writes in the background. */
  static begin(options: RecordOptions, spec: JobSpec, onMoved: () => void): JobRecord {
    const record = new JobRecord(options, spec)
    record.onMoved = onMoved
    void record.#write().catch(() => {})
    return record
  }

  /** Takes over a job that has lost its coordinator; undefined when somebody else was faster, or it has ended. */
  static async takeOver(options: RecordOptions, { spec, specRevision }: OrphanedJob): Promise<JobRecord | undefined> {
    const record = new JobRecord(options, { ...spec, epoch: spec.epoch + 1 })
    const isTaken = await record.#claim([{ key: record.#key('options'), revision: specRevision }])
    if (!isTaken) return undefined
    const journal = options.kv.scan({ prefix: `${record.#key('journal/')}` })
    for await (const { key, value } of journal) {
      const name = Buffer.from(key)
        .toString()
        .slice(record.#key('claim').length - 'claim'.length) as RecordKey
      const { entries } = journalMessage.decode(value)
      // Of unknown age: written again soon.
      record.#pieces.push({
        ...{ name, entries: [...entries], bytes: value, isDirty: false },
        writtenMs: Number.NEGATIVE_INFINITY,
      })
    }
    record.#renewLater()
    return record
  }

  get epoch(): number {
    return this.#spec.epoch
  }

  /** All that was noted, by earlier coordinators too. */
  get journal(): readonly JournalEntry[] {
    return this.#pieces.flatMap(({ entries }) => entries)
  }

  #key(name: RecordKey): string {
    return recordKey(this.#options.jobId, name)
  }

  /** Notes what has come about. It is in the store a little later, or when `flush` has resolved. */
  note(entry: JournalEntry): void {
    if (this.#state !== 'held') return
    let piece = this.#pieces.at(-1)
    if (piece === undefined || piece.bytes.length > pieceBytes) {
      // Names in the order of their numbers.
      const name = `journal/${String(this.#pieces.length).padStart(8, '0')}` as const
      piece = { name, entries: [], bytes: new Uint8Array(0), isDirty: true, writtenMs: Number.NEGATIVE_INFINITY }
      this.#pieces.push(piece)
    }
    piece.entries.push(entry)
    piece.isDirty = true
  }

  /** Writes what was noted without waiting for the next renewal. */
  flushSoon(): void {
    this.flush().catch(() => {})
  }

  /** Resolves when all that was noted is in the store, and the claim was held then. @throws JobMovedError */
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

  /** One write of all that is new, and some of what is old. */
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
      const condition: Compare[] = this.#claimRevision === 0 ? [{ key: this.#key('options'), absent: true }] : []
      while (!(await this.#claim(condition))) {
        const found = await this.#look()
        if (found === 'moved') {
          this.#state = 'moved'
          this.onMoved()
          throw new JobMovedError(this.#options.jobId)
        }
        condition.splice(0, condition.length, ...found)
      }
    } catch (error) {
      if (error instanceof JobMovedError || isTransient(error, { idempotent: true })) throw error
      // It cannot be recorded, as it is too large for this store: it goes on as one that ends with this node.
      this.problem = error
      await this.#leave([])
    }
  }

  /**
   * After a condition did not hold: whether the job is another's now, or else what has to hold next time. The claim may
   * have run out while this process was stalled or the store away; while nobody has taken it, it is ours to take.
   */
  async #look(): Promise<Compare[] | 'moved'> {
    const { kv, nodeId } = this.#options
    const [claim, spec, end] = await kv.getMany([this.#key('claim'), this.#key('options'), this.#key('end')])
    if (end !== undefined) return 'moved'
    if (spec !== undefined && specMessage.decode(spec.value).epoch !== this.epoch) return 'moved'
    if (claim !== undefined) {
      if (ownerMessage.decode(claim.value).nodeId !== nodeId) return 'moved'
      // A write has come through whose answer was lost.
      this.#claimRevision = claim.revision
      return []
    }
    this.#claimRevision = 0
    if (spec === undefined) for (const piece of this.#pieces) piece.isDirty = true
    if (spec === undefined) this.#specWrittenMs = Number.NEGATIVE_INFINITY
    return [{ key: this.#key('options'), revision: spec?.revision ?? 0 }]
  }

  /** Takes or renews the claim, and writes what is due with it. False: a condition did not hold. */
  async #claim(conditions: readonly Compare[]): Promise<boolean> {
    const { kv, runtime, timing, nodeId, address } = this.#options
    const { claimMs } = timing
    const keepMs = this.#spec.detached ? detachedKeepMs : timing.keepMs
    const nowMs = runtime.nowMs()
    const claimKey = this.#key('claim')
    const then: TxnOperation[] = [
      { put: claimKey, value: ownerMessage.encode({ nodeId, address, epoch: this.epoch }), ttlMs: claimMs },
    ]
    const isDue = (writtenMs: number): boolean => nowMs - writtenMs > Math.min(keepMs / 2, dayMs)
    const writesSpec = isDue(this.#specWrittenMs)
    if (writesSpec) then.push({ put: this.#key('options'), value: specMessage.encode(this.#spec), ttlMs: keepMs })
    const written: [Piece, number][] = []
    let bytes = 0
    for (const piece of this.#pieces) {
      if (!piece.isDirty && (!isDue(piece.writtenMs) || bytes > refreshBytes)) continue
      if (piece.isDirty) piece.bytes = journalMessage.encode({ entries: piece.entries })
      bytes += piece.bytes.length
      then.push({ put: this.#key(piece.name), value: piece.bytes, ttlMs: keepMs })
      written.push([piece, piece.entries.length])
    }
    const mine: Compare =
      this.#claimRevision === 0 ? { key: claimKey, absent: true } : { key: claimKey, revision: this.#claimRevision }
    const { succeeded, revision } = await kv.txn({ if: [mine, ...conditions], then })
    if (!succeeded) return false
    this.#claimRevision = revision
    if (writesSpec) this.#specWrittenMs = nowMs
    for (const [piece, entries] of written) {
      piece.writtenMs = nowMs
      piece.isDirty = piece.entries.length > entries
    }
    return true
  }

  /**
   * Ends the record: of all that was noted only how the job ended is left, for those who ask. Without `end`, nothing
   * is. While the store is away it is tried on in the background: else a job that was cancelled would be taken over.
   * @throws JobMovedError; what the store refuses, after which another end may be given
   */
  async end(end: readonly Uint8Array[]): Promise<void> {
    await this.#stopWriting()
    if (this.#state === 'moved') throw new JobMovedError(this.#options.jobId)
    try {
      await this.#leave(end)
    } catch (error) {
      if (!isTransient(error, { idempotent: true })) throw error
      const { runtime, timing, signal } = this.#options
      if (!signal?.aborted)
        retry({ runtime, idempotent: true, delayMs: 200, timeoutMs: timing.keepMs, signal }, () =>
          this.#leave(end),
        ).catch(() => {})
    }
  }

  /** Lets another node take the job over at once. */
  async release(): Promise<void> {
    await this.#stopWriting()
    if (this.#state !== 'held') return
    this.#state = 'moved'
    await this.#options.kv.delete(this.#key('claim'), { ifRevision: this.#claimRevision })
  }

  async #stopWriting(): Promise<void> {
    this.#cancelTimer()
    // A flush may wait behind the write that is under way.
    while (this.#writing !== undefined) await this.#writing.catch(() => {})
    this.#cancelTimer()
  }

  async #leave(end: readonly Uint8Array[]): Promise<void> {
    this.#state = 'ended'
    this.#cancelTimer()
    const { kv, timing, jobId } = this.#options
    const ttlMs = timing.keepMs
    const [head, ...more] = end
    for (const [index, value] of more.entries()) await kv.put(this.#key(`end/${index}`), value, { ttlMs })
    const gone = ['claim', 'options', ...this.#pieces.map(({ name }) => name)] as const
    const then: TxnOperation[] = gone.map((name) => ({ delete: this.#key(name) }))
    if (head !== undefined) then.push({ put: this.#key('end'), value: head, ttlMs })
    const claimKey = this.#key('claim')
    const { succeeded } = await kv.txn({ if: [{ key: claimKey, revision: this.#claimRevision }], then })
    if (succeeded) return
    if ((await this.#look()) === 'moved') {
      this.#state = 'moved'
      throw new JobMovedError(jobId)
    }
    await kv.txn({ if: [{ key: claimKey, revision: this.#claimRevision }], then })
  }
}

/** The ids of all jobs that run, or have lost their coordinator. */
export async function* recordedJobs(kv: KV, signal: AbortSignal): AsyncGenerator<string> {
  const pattern = /\{([0-9a-f]{32})\}\/options$/
  for await (const key of kv.keys({ prefix, signal })) {
    const jobId = pattern.exec(Buffer.from(key).toString())?.[1]
    if (jobId !== undefined) yield jobId
  }
}

/** What the store says of a job. */
export interface RecordedJob {
  readonly owner: { readonly nodeId: string; readonly address: string } | undefined
  readonly orphan: OrphanedJob | undefined
  readonly end: KeyValue | undefined
}

export async function readRecord(kv: KV, jobId: string, signal?: AbortSignal): Promise<RecordedJob> {
  const keys = (['claim', 'options', 'end'] as const).map((name) => recordKey(jobId, name))
  const [claim, spec, end] = await kv.getMany(keys, { signal })
  return {
    owner: claim === undefined ? undefined : ownerMessage.decode(claim.value),
    orphan: spec === undefined ? undefined : { spec: specMessage.decode(spec.value), specRevision: spec.revision },
    end,
  }
}

/** Why a job will not outlive its coordinator, as a warning. */
export function unrecorded(problem: unknown): string {
  return `the job could not be recorded in the store, so it would have ended with its node: ${messageOf(problem)}`
}

/** Whether a job is to outlive its coordinator. While the store cannot be reached it may be. */
export async function isRecorded(kv: KV, jobId: string, signal?: AbortSignal): Promise<boolean> {
  return readRecord(kv, jobId, signal).then(
    ({ orphan }) => orphan !== undefined && orphan.spec.input.kind !== 'own',
    () => true,
  )
}
