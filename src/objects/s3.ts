/**
 * S3Store keeps objects under a prefix of a bucket. S3File reads and writes one object of any size.
 *
 * Invariants:
 * 1. An object appears completely or not at all. A failed multipart upload is aborted, because its parts cost money.
 * 2. A download never mixes two versions of an object.
 */

import { randomUUID } from 'node:crypto'
import { PassThrough, Writable } from 'node:stream'
import { inBackground } from '../base/background.js'
import { InvalidArgumentError, UnavailableError } from '../base/errors.js'
import { systemRuntime as runtime } from '../base/runtime.js'
import { linkSignals } from '../base/signals.js'
import type { S3Options } from '../base/urls.js'
import type { ObjectStore } from './object-store.js'
import { confirmedEtag, rangeBytes, S3Bucket, unexpected } from './s3-bucket.js'
import { S3Client, type S3Request, textOf } from './s3-client.js'
import { type S3Settings, s3SettingsOf } from './s3-settings.js'

const defaultRetryMs = 30_000
const abortTimeoutMs = 5000
/** Identifies the upload that has created an object. */
const uploadHeader = 'x-amz-meta-quorate-upload'

/** S3 allows 10,000 parts of 5 MiB to 5 GiB. These sizes reach over 1 TiB, and are equal for the first 39 GiB. */
export const partBytes = (earlierParts: number): number =>
  8 * 1024 * 1024 * 2 ** Math.max(Math.floor((earlierParts - 4250) / 750), 0)

export const openBucket = (settings: S3Settings): S3Bucket => new S3Bucket(new S3Client(settings, defaultRetryMs))

export class S3Store implements ObjectStore {
  readonly location: string
  readonly #client: S3Client
  readonly #bucket: S3Bucket
  readonly #prefix: string

  constructor(url: string, options?: S3Options, retryMs = defaultRetryMs) {
    const settings = s3SettingsOf(url, options)
    this.location = url.replace(/\/$/, '')
    this.#client = new S3Client(settings, retryMs)
    this.#bucket = new S3Bucket(this.#client)
    this.#prefix = settings.key.replace(/[^/]$/, '$&/')
  }

  async put(name: string, body: Uint8Array, signal: AbortSignal): Promise<void> {
    await putBytes(this.#client, { key: this.#prefix + name, body }, signal)
  }

  async get(name: string, signal: AbortSignal): Promise<Uint8Array | undefined> {
    return (await this.#bucket.get(this.#prefix + name, signal))?.body
  }

  async list(directory: string, signal: AbortSignal): Promise<string[]> {
    const names = new Set<string>()
    for await (const { name } of this.#bucket.list(this.#prefix + directory, signal)) if (name !== '') names.add(name)
    return [...names].sort()
  }

  delete(name: string, signal: AbortSignal): Promise<void> {
    return this.#bucket.delete(this.#prefix + name, signal)
  }
}

export class S3File {
  readonly #url: string
  readonly #client: S3Client
  readonly #key: string

  constructor(url: string, options?: S3Options) {
    const settings = s3SettingsOf(url, options)
    this.#url = url
    this.#client = new S3Client(settings, defaultRetryMs)
    this.#key = settings.key
  }

  get #isDirectory(): boolean {
    return this.#key === '' || this.#key.endsWith('/')
  }

  /** Resolves to undefined if the object is absent or empty, as are the directory markers of some services. */
  async download(signal: AbortSignal): Promise<AsyncIterable<Uint8Array> | undefined> {
    if (this.#isDirectory) return undefined
    const url = this.#url
    const tolerated = ['NoSuchKey', 'InvalidRange', 'PreconditionFailed']
    const read = (start: number, condition?: S3Request['headers']) => {
      const headers = { ...condition, range: `bytes=${start}-${start + rangeBytes - 1}` }
      return this.#client.send({ method: 'GET', key: this.#key, headers, tolerated }, signal)
    }
    const first = await read(0)
    if (first.errorCode !== undefined || first.body.length === 0) return undefined
    const size = Number(first.headers['content-range']?.split('/')[1] ?? first.body.length)
    return (async function* () {
      yield first.body
      for (let position = first.body.length; position < size; ) {
        const { body, errorCode } = await read(position, { 'if-match': first.headers.etag ?? '*' })
        if (errorCode !== undefined || body.length === 0) throw new UnavailableError(`${url} changed while it was read`)
        position += body.length
        yield body
      }
    })()
  }

  /** The stream finishes when the object exists. If it is destroyed, it closes after the upload has been aborted. */
  createWriteStream(): Writable {
    if (this.#isDirectory) throw new InvalidArgumentError(`${this.#url} names no object: append a name to it`)
    const chunks = new PassThrough()
    const destroyed = new AbortController()
    const uploaded = this.#upload(chunks.iterator({ destroyOnReturn: false }), destroyed.signal)
    const settled = uploaded.catch((error: Error) => void writable.destroy(error))
    const writable: Writable = new Writable({
      write: (chunk, _encoding, done) => void chunks.write(chunk, done),
      final: (done) => {
        chunks.end()
        uploaded.then(() => done(), done)
      },
      destroy: (error, done) => {
        destroyed.abort()
        chunks.destroy()
        inBackground(settled.then(() => done(error)))
      },
    })
    return writable
  }

  async #upload(chunks: AsyncIterable<Uint8Array>, signal: AbortSignal): Promise<void> {
    const [client, key, mark] = [this.#client, this.#key, randomUUID()]
    const tags: string[] = []
    let uploadId: string | undefined
    try {
      for await (const { body, isLast } of partsOf(chunks)) {
        if (isLast && uploadId === undefined) return void (await putBytes(client, { key, body }, signal))
        uploadId ??= await this.#begin(mark, signal)
        tags.push(await putBytes(client, { key, body, query: { partNumber: `${tags.length + 1}`, uploadId } }, signal))
      }
      await this.#complete(uploadId!, tags, mark, signal)
    } catch (error) {
      if (uploadId !== undefined) await this.#abort(uploadId)
      throw error
    }
  }

  async #begin(mark: string, signal: AbortSignal): Promise<string> {
    const request = { key: this.#key, query: { uploads: '' }, headers: { [uploadHeader]: mark } }
    const result = 'InitiateMultipartUploadResult'
    const { body } = await this.#client.send({ ...request, method: 'POST', result }, signal)
    const uploadId = textOf(body.toString(), 'UploadId')
    if (!uploadId) throw unexpected('an upload has no id')
    return uploadId
  }

  async #complete(uploadId: string, tags: readonly string[], mark: string, signal: AbortSignal): Promise<void> {
    const key = this.#key
    const parts = tags.map((tag, at) => `<Part><PartNumber>${at + 1}</PartNumber><ETag>${tag}</ETag></Part>`)
    const body = Buffer.from(`<CompleteMultipartUpload>${parts.join('')}</CompleteMultipartUpload>`)
    const request = { key, body, query: { uploadId }, result: 'CompleteMultipartUploadResult' }
    const { errorCode } = await this.#client.send({ ...request, method: 'POST', tolerated: ['NoSuchUpload'] }, signal)
    if (errorCode === undefined) return
    // An earlier attempt may have completed the upload, and lost only its response.
    const { headers } = await this.#client.send({ method: 'HEAD', key }, signal)
    if (headers[uploadHeader] !== mark) throw new UnavailableError(`The service has dropped the upload of ${this.#url}`)
  }

  /** It has its own timeout, because the caller's signal may be the reason for it. */
  async #abort(uploadId: string): Promise<void> {
    const { signal, release } = linkSignals([], { runtime, timeoutMs: abortTimeoutMs, reason: () => undefined })
    await this.#client.send({ method: 'DELETE', key: this.#key, query: { uploadId } }, signal).then(release, release)
  }
}

/** Resolves to the ETag. */
async function putBytes(client: S3Client, request: Omit<S3Request, 'method'>, signal: AbortSignal): Promise<string> {
  return confirmedEtag(await client.send({ ...request, method: 'PUT' }, signal))
}

/** Parts are cut to their exact size, because some services require equal ones. */
async function* partsOf(chunks: AsyncIterable<Uint8Array>): AsyncGenerator<{ body: Uint8Array; isLast: boolean }> {
  let buffered: Uint8Array[] = []
  let bytes = 0
  let parts = 0
  for await (const chunk of chunks) {
    buffered.push(chunk)
    bytes += chunk.length
    for (let size = partBytes(parts); bytes > size; size = partBytes(++parts)) {
      const all = Buffer.concat(buffered)
      buffered = [all.subarray(size)]
      bytes -= size
      yield { body: all.subarray(0, size), isLast: false }
    }
  }
  yield { body: Buffer.concat(buffered), isLast: true }
}
