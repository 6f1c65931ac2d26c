/**
 * StagingArea owns the keys that a job keeps in the store until it has written a view: the lock of the view, and the
 * parts of the output.
 *
 *     quorate/job/view/HASH                            the lock of the view, with the id of its job
 *     quorate/job/view/HASH/JOB/PART.CHECKSUM/OFFSET   a piece of a staged part
 *
 * Invariants:
 * 1. The lock counts while its job has a coordinator or can get one. That of an undo has a lease, and always counts.
 * 2. Each coordinator of the job writes the lock again. Its new revision fences off the earlier coordinators.
 */
import { createHash } from 'node:crypto'
import { createReadStream } from 'node:fs'
import { asBuffer } from '../../base/bytes.js'
import { UnavailableError } from '../../base/errors.js'
import type { ExtendedKV } from '../../kv/extended-kv.js'
import type { Fence, Lease } from '../../kv/kv.js'
import { jobRecordPrefix } from '../../kv/reserved-keys.js'
import { OutputExistsError } from '../api/errors.js'
import type { PartInfo, ViewOutput } from '../api/output.js'
import { detachedKeepMs, type JobRecord, readRecord } from '../record/job-record.js'
import { pieceBytes, StoredFile } from './stored-file.js'
import type { Retry } from './view-writer.js'

/** The ids of jobs are hexadecimal, so they never start like this. */
export const undoIdPrefix = 'undo-'

export class StagingArea {
  readonly #kv: ExtendedKV
  readonly #jobId: string
  readonly #record: JobRecord | undefined
  readonly #lockKey: string
  #lockRevision: number | undefined

  constructor(kv: ExtendedKV, { prefix }: ViewOutput, jobId: string, record: JobRecord | undefined) {
    this.#kv = kv
    this.#jobId = jobId
    this.#record = record
    this.#lockKey = `${jobRecordPrefix}view/${createHash('sha256').update(prefix).digest('hex').slice(0, 32)}`
  }

  /** The fence for writes to the view. It is valid after `lock`. */
  get fence(): Fence {
    return { key: this.#lockKey, revision: this.#lockRevision! }
  }

  /**
   * Takes the lock, and removes the parts of the job that had abandoned it, if any.
   * @throws OutputExistsError if another job is writing the view
   * @throws UnavailableError while an undo is, so that the caller retries
   */
  async lock(signal: AbortSignal, lease?: Lease): Promise<void> {
    let holder = this.#jobId
    const take = async (lock: { readonly value: Uint8Array } | undefined) => {
      // Without this job's record, other jobs would consider its lock abandoned.
      await this.#record?.flush()
      holder = lock === undefined ? this.#jobId : asBuffer(lock.value).toString()
      if (holder !== this.#jobId) await this.#requireAbandoned(holder, signal)
      return this.#jobId
    }
    const options = lease === undefined ? { signal, ttlMs: Number.POSITIVE_INFINITY } : { signal, lease }
    this.#lockRevision = (await this.#kv.update(this.#lockKey, take, options))!.revision
    if (holder !== this.#jobId) await this.#kv.clear({ prefix: this.#prefixOf(holder), signal })
  }

  async #requireAbandoned(holder: string, signal: AbortSignal): Promise<void> {
    if (holder.startsWith(undoIdPrefix)) throw new UnavailableError('An undo is writing this view: wait for it')
    const { owner, orphan } = await readRecord(this.#kv, holder, signal)
    if (orphan === undefined) return
    const { id = holder, job, input } = orphan.spec
    // No node can continue a job whose input existed only in the process of its coordinator.
    if (owner === undefined && input.kind === 'process') return
    throw new OutputExistsError(`Job ${id} (${job}) is writing this view: wait until it has ended`)
  }

  /** Copies a part from a file to the store. */
  async upload(part: number, info: PartInfo, path: string, maxValueBytes: number, retry: Retry): Promise<void> {
    const chunks = createReadStream(path, { highWaterMark: pieceBytes })
    // The expiry removes the pieces of a job that no node ever continues.
    await this.#fileOf(part, info, retry).upload(chunks, maxValueBytes, 2 * detachedKeepMs)
  }

  /** Copies a part from the store to a file. */
  async download(part: number, info: PartInfo, path: string, retry: Retry): Promise<void> {
    if (!(await this.#fileOf(part, info, retry).download(info.bytes, path)))
      throw new Error(`The staged output under ${jobRecordPrefix} was deleted`)
  }

  /** Removes the staged parts and the lock, unless a later coordinator needs them. */
  async remove(): Promise<void> {
    const key = this.#lockKey
    const lock = await this.#kv.get(key)
    if (lock === undefined || asBuffer(lock.value).toString() !== this.#jobId) return
    // Once the view is written, no coordinator needs the parts, whichever of them has the lock.
    if (lock.revision !== this.#lockRevision && this.#record?.commit !== 'written') return
    const fence = { key, revision: lock.revision }
    for await (const staged of this.#kv.keys({ prefix: this.#prefixOf(this.#jobId) }))
      await this.#kv.transaction((tx) => tx.delete(staged), { fence })
    await this.#kv.delete(key, { fence })
  }

  #prefixOf(jobId: string): string {
    return `${this.#lockKey}/${jobId}/`
  }

  /** The checksum keeps the pieces of different attempts apart. */
  #fileOf(part: number, { checksum }: PartInfo, retry: Retry): StoredFile {
    return new StoredFile(this.#kv, `${this.#prefixOf(this.#jobId)}${part}.${checksum}/`, retry)
  }
}
