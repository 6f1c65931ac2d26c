/**
 * S3Bucket lists objects with their versions, and reads and writes them on the condition of a version.
 *
 * Invariants:
 * 1. A read returns exactly the requested range of the requested version, even if the service ignores headers.
 * 2. A web server that responds with 200 to everything counts neither as an empty bucket nor as a confirmed upload.
 */
import { createHash } from 'node:crypto'
import type { Readable } from 'node:stream'
import type { GetObjectOutput, PutObjectCommand, PutObjectRequest, UploadPartCommand } from '@aws-sdk/client-s3'
import { QuorateError, UnavailableError } from '../base/errors.js'
import { systemRuntime } from '../base/runtime.js'
import { overdue, waitAtMost, yieldTick } from '../base/waiting.js'
import { innermost, type S3Client, silenceMs } from './s3-client.js'

export interface ObjectVersion {
  readonly size: number
  /** Without its quotes, which some services leave out of a listing. */
  readonly etag: string
}

export interface ListedObject extends ObjectVersion {
  /** The part of the key after the prefix. That of a directory ends with a slash. */
  readonly name: string
}

export interface ObjectContent extends ObjectVersion {
  readonly body: Buffer
}

export const rangeBytes = 8 * 1024 * 1024
const maxQuickBytes = 512 * 1024
const maxResponseBytes = 256 * 1024 * 1024
const hashSliceBytes = 1024 * 1024

const unquoted = (etag = ''): string => etag.replace(/^(?:W\/)?"|"$/g, '')

export class S3Bucket {
  readonly client: S3Client
  /** Set once the service has said that it does not implement a condition. */
  lacksConditions = false

  constructor(client: S3Client) {
    this.client = client
  }

  /** Yields the objects and directories with a prefix, up to the next slash. A directory marker has the empty name. */
  async *list(prefix: string, signal: AbortSignal): AsyncGenerator<ListedObject> {
    for (let token: string | undefined; ;) {
      const page = await this.#listPage(prefix, token, signal)
      const nameOf = (key = '') =>
        (page.EncodingType === 'url' ? decodeURIComponent(key.replaceAll('+', ' ')) : key).slice(prefix.length)
      for (const { Key, Size = 0, ETag } of page.Contents ?? [])
        yield { name: nameOf(Key), size: Size, etag: unquoted(ETag) }
      for (const { Prefix } of page.CommonPrefixes ?? []) yield { name: nameOf(Prefix), size: 0, etag: '' }
      // A page may be short or empty although more follow.
      if (!page.IsTruncated) return
      if (!page.NextContinuationToken || page.NextContinuationToken === token)
        throw unexpected('a listing has no new continuation token')
      token = page.NextContinuationToken
    }
  }

  #listPage(Prefix: string, ContinuationToken: string | undefined, signal: AbortSignal) {
    // XML cannot hold every character of a name, so the names are requested in URL encoding.
    const input = { Prefix, ContinuationToken, Delimiter: '/', EncodingType: 'url' } as const
    return this.client.send(
      {
        subject: ['GET', Prefix],
        isQuick: true,
        call: (send, sdk, Bucket) => {
          const command = new sdk.ListObjectsV2Command({ Bucket, ...input })
          // The SDK takes any document, and an empty body, for a listing without objects.
          command.middlewareStack.add((next) => (args) => next(args).then(requireListing), innermost)
          return send(command)
        },
        read: (page) => page,
      },
      signal,
    )
  }

  /** Resolves to undefined if the object is absent. It reads a byte, because a failed HEAD does not say why. */
  async stat(key: string, signal: AbortSignal): Promise<ObjectVersion | undefined> {
    const found = await this.getRange(key, 0, 1, signal)
    return found && { size: found.size, etag: found.etag }
  }

  /** Reads a small object. Resolves to undefined if it is absent. */
  get(key: string, signal: AbortSignal): Promise<ObjectContent | undefined> {
    return this.#get(key, undefined, signal)
  }

  /** Reads from any version. Beyond the end of an object, the result has no bytes and an empty ETag. */
  getRange(key: string, start: number, length: number, signal: AbortSignal): Promise<ObjectContent | undefined> {
    return this.#get(key, `bytes=${start}-${start + length - 1}`, signal)
  }

  /** Fills `into` from an offset. Resolves to false if the object no longer has that version. */
  async read(key: string, etag: string, into: Uint8Array, start: number, signal: AbortSignal): Promise<boolean> {
    for (let done = 0; done < into.length; done += rangeBytes) {
      const length = Math.min(rangeBytes, into.length - done)
      const found = await this.getRange(key, start + done, length, signal)
      if (found?.etag !== etag) return false
      if (found.body.length !== length)
        throw unexpected(`it has sent ${found.body.length} bytes for a range of ${length}`)
      into.set(found.body, done)
    }
    return true
  }

  /**
   * Google decompresses an object with `Content-Encoding: gzip` and ignores the range, unless the request accepts gzip.
   * Only a second request does, because a proxy might otherwise compress plain objects.
   */
  async #get(
    Key: string,
    Range: string | undefined,
    signal: AbortSignal,
    acceptsGzip = false,
  ): Promise<ObjectContent | undefined> {
    const read = async ({ Body, ContentRange, ETag }: GetObjectOutput) => {
      const stream = Body as Readable
      if (Range !== undefined && ContentRange === undefined && ETag?.startsWith('W/') && !acceptsGzip) {
        stream.destroy()
        return 'Transformed' as const
      }
      const body = await collect(stream)
      return { body, size: Number(ContentRange?.split('/')[1] ?? body.length), etag: unquoted(ETag) }
    }
    const result = await this.client.send(
      {
        subject: ['GET', Key],
        isQuick: true,
        tolerated: ['NoSuchKey', 'InvalidRange'],
        call: (send, sdk, Bucket) => {
          const command = new sdk.GetObjectCommand({ Bucket, Key, Range })
          // The header must not be signed, because Google's proxies rewrite it.
          const headers = { 'accept-encoding': 'gzip' }
          if (acceptsGzip) command.middlewareStack.add((next) => (args) => next(withHeaders(args, headers)), innermost)
          return send(command)
        },
        read,
      },
      signal,
    )
    if (result === 'Transformed') return this.#get(Key, Range, signal, true)
    if (result === 'InvalidRange') return { body: Buffer.alloc(0), size: 0, etag: '' }
    return result === 'NoSuchKey' ? undefined : result
  }

  async put(key: string, body: Uint8Array, signal: AbortSignal): Promise<void> {
    await this.#put(key, body, undefined, signal)
  }

  /**
   * Writes an object if it has this version or, without one, is absent. False may also mean that an earlier try has
   * succeeded, and lost its response. If the service lacks the condition, the object is written without it.
   */
  async putIf(key: string, etag: string | undefined, body: Uint8Array, signal: AbortSignal): Promise<boolean> {
    // HTTP requires the quotes, but Ceph compares the header with the bare ETag.
    const conditions = etag === undefined ? [{ IfNoneMatch: '*' }] : [{ IfMatch: `"${etag}"` }, { IfMatch: etag }]
    for (const condition of conditions) {
      const code = await this.#put(key, body, condition, signal)
      if (code === undefined) return true
      if (code === 'NotImplemented') {
        this.lacksConditions = true
        await this.put(key, body, signal)
        return true
      }
      if (code !== 'PreconditionFailed' || etag === undefined || (await this.get(key, signal))?.etag !== etag)
        return false
    }
    throw unexpected(`it refuses a conditional write of ${key}, although If-Match has the object's ETag`)
  }

  #put(
    Key: string,
    body: Uint8Array,
    condition: Pick<PutObjectRequest, 'IfMatch' | 'IfNoneMatch'> | undefined,
    signal: AbortSignal,
  ) {
    const input = { Key, Body: body, ...condition }
    return this.client.send(
      {
        subject: ['PUT', Key],
        // Two copies of a conditional write would conflict.
        isQuick: body.length <= maxQuickBytes && !condition,
        tolerated: condition ? ['PreconditionFailed', 'ConditionalRequestConflict', 'NoSuchKey', 'NotImplemented'] : [],
        call: (send, sdk, Bucket) => send(withChecksums(new sdk.PutObjectCommand({ Bucket, ...input }))),
        read: (output) => void confirmedEtag(output),
      },
      signal,
    )
  }

  async delete(Key: string, signal: AbortSignal): Promise<void> {
    await this.client.send(
      {
        subject: ['DELETE', Key],
        isQuick: true,
        tolerated: ['NoSuchKey'],
        call: (send, sdk, Bucket) => send(new sdk.DeleteObjectCommand({ Bucket, Key })),
        read: () => {},
      },
      signal,
    )
  }
}

function withHeaders<Args extends { request: unknown }>(args: Args, headers: Record<string, string>): Args {
  Object.assign((args.request as { headers: object }).headers, headers)
  return args
}

async function requireListing<Result extends { response: unknown }>(result: Result): Promise<Result> {
  const response = result.response as { readonly statusCode: number; body: Readable | Buffer }
  const body = await collect(response.body as Readable)
  response.body = body
  if (response.statusCode >= 300 || /<\/(?:ListBucketResult|Error)>\s*$/.test(`${body.subarray(-100)}`)) return result
  throw new UnavailableError('The listing of a bucket is incomplete, or not from S3')
}

async function collect(stream: Readable): Promise<Buffer> {
  const chunks: Buffer[] = []
  const iterator = stream[Symbol.asyncIterator]()
  for (let bytes = 0; bytes <= maxResponseBytes;) {
    // In older versions of the SDK, the connection's timeout ends with the headers.
    const next = await waitAtMost(systemRuntime, silenceMs, iterator.next())
    if (next === overdue) throw new Error(`the connection was silent for ${silenceMs} ms`)
    if (next.done) return Buffer.concat(chunks)
    chunks.push(next.value)
    bytes += next.value.length
  }
  throw unexpected(`a response exceeds ${maxResponseBytes} bytes`)
}

/**
 * Adds the MD5, which a bucket with Object Lock requires, and the SHA-256 for the signature. The SDK would hash a whole
 * part at once, and delay the heartbeats of a Raft leader in this thread.
 */
export function withChecksums<Command extends PutObjectCommand | UploadPartCommand>(command: Command): Command {
  const body = command.input.Body as Uint8Array
  const headers = async () => {
    const [md5, sha256] = [createHash('md5'), createHash('sha256')]
    for (let at = 0; at < body.length; at += hashSliceBytes) {
      if (at > 0) await yieldTick(systemRuntime)
      for (const hash of [md5, sha256]) hash.update(body.subarray(at, at + hashSliceBytes))
    }
    return { 'content-md5': md5.digest('base64'), 'x-amz-content-sha256': sha256.digest('hex') }
  }
  const { middlewareStack } = command as PutObjectCommand
  middlewareStack.add((next) => async (args) => next(withHeaders(args, await headers())), { step: 'build' })
  return command
}

export function confirmedEtag({ ETag }: { readonly ETag?: string | undefined }): string {
  if (ETag === undefined) throw unexpected('an upload was not confirmed')
  return ETag
}

export const unexpected = (problem: string) =>
  new QuorateError('STORAGE_FAILED', `The endpoint does not respond as S3 does: ${problem}`, false)
