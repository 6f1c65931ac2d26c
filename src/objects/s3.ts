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
import { linkSignals, unlessAborted } from '../base/signals.js'
import type { S3Options } from '../base/urls.js'
import type { ObjectStore } from './object-store.js'
import { confirmedEtag, rangeBytes, S3Bucket, unexpected, withChecksums } from './s3-bucket.js'
import { S3Client } from './s3-client.js'
import { type S3Settings, s3SettingsOf } from './s3-settings.js'

const defaultRetryMs = 30_000
const abortTimeoutMs = 5000
/** Identifies the upload that has created an object. */
const uploadMark = 'quorate-upload'

/**
 * The size of an upload is not known in advance, and a part is held in memory. These sizes stay within Scaleway's 1,000
 * parts up to 31 GiB, are equal as R2 requires up to 210 GiB, and exceed 1 TiB with Amazon's 10,000 parts.
 */
export const partBytes = (earlierParts: number): number =>
  32 * 1024 * 1024 * 2 ** Math.max(Math.floor((earlierParts - 6000) / 750), 0)

export const openBucket = (settings: S3Settings, retryMs = defaultRetryMs): S3Bucket =>
  new S3Bucket(new S3Client(settings, retryMs))

export class S3Store implements ObjectStore {
  readonly location: string
  readonly #bucket: S3Bucket
  readonly #prefix: string

  constructor(url: string, options?: S3Options, retryMs?: number) {
    const settings = s3SettingsOf(url, options)
    this.location = url.replace(/\/$/, '')
    this.#bucket = openBucket(settings, retryMs)
    this.#prefix = settings.key.replace(/[^/]$/, '$&/')
  }

  /** Rejects if the SDK or credentials are missing. */
  prepare(): Promise<void> {
    return this.#bucket.client.prepare()
  }

  put(name: string, body: Uint8Array, signal: AbortSignal): Promise<void> {
    return this.#bucket.put(this.#prefix + name, body, signal)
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
  readonly #bucket: S3Bucket
  readonly #key: string

  /** Files that share a `bucket` also share its credentials, each look-up of which may be a request. */
  constructor(url: string, options?: S3Options, bucket?: S3Bucket) {
    const settings = s3SettingsOf(url, options)
    this.#url = url
    this.#bucket = bucket ?? openBucket(settings)
    this.#key = settings.key
  }

  get #isDirectory(): boolean {
    return this.#key === '' || this.#key.endsWith('/')
  }

  /** Resolves to undefined if the object is absent or empty, as are the directory markers of some services. */
  async download(signal: AbortSignal): Promise<AsyncIterable<Uint8Array> | undefined> {
    if (this.#isDirectory) return undefined
    const url = this.#url
    const read = (start: number) => this.#bucket.getRange(this.#key, start, rangeBytes, signal)
    const first = await read(0)
    if (!first?.body.length) return undefined
    return (async function* () {
      yield first.body
      for (let position = first.body.length; position < first.size;) {
        const next = await read(position)
        if (next?.etag !== first.etag || next.body.length === 0)
          throw new UnavailableError(`${url} changed while it was read`)
        position += next.body.length
        yield next.body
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
    const mark = randomUUID()
    const tags: string[] = []
    let uploadId: string | undefined
    try {
      await unlessAborted(this.#bucket.client.prepare(), signal)
      for await (const { body, isLast } of partsOf(chunks)) {
        if (isLast && uploadId === undefined) return await this.#bucket.put(this.#key, body, signal)
        uploadId ??= await this.#begin(mark, signal)
        tags.push(await this.#putPart(uploadId, tags.length + 1, body, signal))
      }
      await this.#complete(uploadId!, tags, mark, signal)
    } catch (error) {
      if (uploadId !== undefined) await this.#abort(uploadId)
      throw error
    }
  }

  #begin(mark: string, signal: AbortSignal): Promise<string> {
    const input = { Key: this.#key, Metadata: { [uploadMark]: mark } }
    return this.#bucket.client.send(
      {
        subject: ['POST', this.#key],
        call: (send, sdk, Bucket) => send(new sdk.CreateMultipartUploadCommand({ Bucket, ...input })),
        read: ({ UploadId }) => UploadId || Promise.reject(unexpected('an upload has no id')),
      },
      signal,
    )
  }

  #putPart(UploadId: string, PartNumber: number, body: Uint8Array, signal: AbortSignal): Promise<string> {
    const input = { Key: this.#key, UploadId, PartNumber, Body: body }
    return this.#bucket.client.send(
      {
        subject: ['PUT', this.#key],
        call: (send, sdk, Bucket) => send(withChecksums(new sdk.UploadPartCommand({ Bucket, ...input }))),
        read: confirmedEtag,
      },
      signal,
    )
  }

  async #complete(UploadId: string, tags: readonly string[], mark: string, signal: AbortSignal): Promise<void> {
    const [{ client }, Key] = [this.#bucket, this.#key]
    const input = { Key, UploadId, MultipartUpload: { Parts: tags.map((ETag, at) => ({ ETag, PartNumber: at + 1 })) } }
    const errorCode = await client.send(
      {
        subject: ['POST', Key],
        tolerated: ['NoSuchUpload'],
        call: (send, sdk, Bucket) => send(new sdk.CompleteMultipartUploadCommand({ Bucket, ...input })),
        // S3 sends the status 200, and spaces, before it knows the outcome.
        read: ({ ETag }) => {
          if (ETag === undefined) throw new UnavailableError(`The service has not confirmed the upload of ${this.#url}`)
        },
      },
      signal,
    )
    if (errorCode === undefined) return
    // An earlier attempt may have completed the upload, and lost only its response.
    const found = await client.send(
      {
        subject: ['HEAD', Key],
        call: (send, sdk, Bucket) => send(new sdk.HeadObjectCommand({ Bucket, Key })),
        read: ({ Metadata }) => Metadata?.[uploadMark],
      },
      signal,
    )
    if (found !== mark) throw new UnavailableError(`The service has dropped the upload of ${this.#url}`)
  }

  /** It has its own timeout, because the caller's signal may be the reason for it. */
  async #abort(UploadId: string): Promise<void> {
    const { signal, release } = linkSignals([], { runtime, timeoutMs: abortTimeoutMs, reason: () => undefined })
    const aborted = this.#bucket.client.send(
      {
        subject: ['DELETE', this.#key],
        call: (send, sdk, Bucket) => send(new sdk.AbortMultipartUploadCommand({ Bucket, Key: this.#key, UploadId })),
        read: () => {},
      },
      signal,
    )
    await aborted.then(release, release)
  }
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
