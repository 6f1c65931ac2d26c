/**
 * StagingArea owns the keys that a job keeps in the store until it has written a view: the lock of the view, and the
 * parts of the output.
 *
 *     quorate/job/view/HASH                            the lock of the view, with the id of its job
 *     quorate/job/view/HASH/JOB/PART.CHECKSUM/OFFSET   a piece of a staged part
 *
 * Invariants:
 * 1. The lock counts while its job has a coordinator or can get one.
 * 2. Each coordinator of the job writes the lock again. Its new revision fences off the earlier coordinators.
 * 3. Every piece has a time to live, so the parts of a job that no node ever continues do not stay forever.
 */
import { createHash } from 'node:crypto'
import { createReadStream } from 'node:fs'
import { appendFile, writeFile } from 'node:fs/promises'
import { asBuffer } from '../../base/bytes.js'
import type { ExtendedKV } from '../../kv/extended-kv.js'
import type { Fence } from '../../kv/kv.js'
import { jobRecordPrefix } from '../../protocol/keys/reserved-keys.js'
import { OutputExistsError } from '../api/errors.js'
import type { PartInfo, ViewOutput } from '../api/output.js'
import { detachedKeepMs, type JobRecord, readRecord } from '../record/job-record.js'
import type { Retry } from './view-writer.js'

const pieceBytes = 256 * 1024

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
   */
  async lock(signal: AbortSignal): Promise<void> {
    let holder = this.#jobId
    const take = async (lock: { readonly value: Uint8Array } | undefined) => {
      // Without this job's record, other jobs would consider its lock abandoned.
      await this.#record?.flush()
      holder = lock === undefined ? this.#jobId : asBuffer(lock.value).toString()
      if (holder !== this.#jobId) await this.#requireAbandoned(holder, signal)
      return this.#jobId
    }
    const options = { signal, ttlMs: Number.POSITIVE_INFINITY }
    this.#lockRevision = (await this.#kv.update(this.#lockKey, take, options))!.revision
    if (holder !== this.#jobId) await this.#kv.clear({ prefix: this.#prefixOf(holder), signal })
  }

  async #requireAbandoned(holder: string, signal: AbortSignal): Promise<void> {
    const { owner, orphan } = await readRecord(this.#kv, holder, signal)
    if (orphan === undefined) return
    const { id = holder, job, input } = orphan.spec
    // No node can continue a job whose input existed only in the process of its coordinator.
    if (owner === undefined && input.kind === 'process') return
    throw new OutputExistsError(`Job ${id} (${job}) is writing this view: wait until it has ended`)
  }

  /** Copies a part from a file to the store. */
  async upload(part: number, info: PartInfo, path: string, maxValueBytes: number, retry: Retry): Promise<void> {
    const prefix = this.#prefixOfPart(part, info)
    let offset = 0
    for await (const piece of createReadStream(path, { highWaterMark: Math.min(pieceBytes, maxValueBytes) })) {
      await retry((signal) => this.#kv.put(`${prefix}${offset}`, piece, { ttlMs: 2 * detachedKeepMs, signal }))
      offset += piece.length
    }
  }

  /** Copies a part from the store to a file. */
  async download(part: number, info: PartInfo, path: string, retry: Retry): Promise<void> {
    const prefix = this.#prefixOfPart(part, info)
    await writeFile(path, '')
    for (let offset = 0; offset < info.bytes;) {
      const piece = await retry((signal) => this.#kv.get(`${prefix}${offset}`, { signal }))
      if (piece === undefined) throw new Error(`The staged output under ${jobRecordPrefix} was deleted`)
      await appendFile(path, piece.value)
      offset += piece.value.length
    }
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
  #prefixOfPart(part: number, { checksum }: PartInfo): string {
    return `${this.#prefixOf(this.#jobId)}${part}.${checksum}/`
  }
}
