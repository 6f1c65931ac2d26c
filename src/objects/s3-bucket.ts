/**
 * S3Bucket lists objects with their versions, and reads and writes them on the condition of a version.
 *
 * Invariant: a read returns exactly the requested range of the requested version, even if the service ignores headers.
 */
import { QuorateError } from '../base/errors.js'
import { type S3Client, type S3Request, type S3Response, textOf, textsOf } from './s3-client.js'

export interface ObjectVersion {
  readonly size: number
  /** Without its quotes, which some services leave out of a listing. */
  readonly etag: string
}

export interface ListedObject extends ObjectVersion {
  /** The part of the key after the prefix. That of a directory ends with a slash. */
  readonly name: string
}

export const rangeBytes = 8 * 1024 * 1024

const unquoted = (etag = ''): string => etag.replace(/^(?:W\/)?"|"$/g, '')

export class S3Bucket {
  readonly #client: S3Client

  constructor(client: S3Client) {
    this.#client = client
  }

  /** Yields the objects and directories directly below a prefix. A directory marker has the empty name. */
  async *list(prefix: string, signal: AbortSignal): AsyncGenerator<ListedObject> {
    // XML cannot hold every character of a name, so the names are requested in URL encoding.
    const query: Record<string, string> = { 'list-type': '2', prefix, delimiter: '/', 'encoding-type': 'url' }
    for (;;) {
      const { body } = await this.#client.send({ method: 'GET', key: '', query, result: 'ListBucketResult' }, signal)
      const xml = body.toString()
      const isEncoded = textOf(xml, 'EncodingType') === 'url'
      for (const [item, kind] of xml.matchAll(/<(Contents|CommonPrefixes)>.*?<\/\1>/gs))
        for (const key of textsOf(item, kind === 'Contents' ? 'Key' : 'Prefix')) {
          const name = (isEncoded ? decodeURIComponent(key.replaceAll('+', ' ')) : key).slice(prefix.length)
          yield { name, size: Number(textOf(item, 'Size') ?? 0), etag: unquoted(textOf(item, 'ETag')) }
        }
      // A page may be short or empty although more follow.
      if (textOf(xml, 'IsTruncated') !== 'true') return
      const token = textOf(xml, 'NextContinuationToken')
      if (!token || token === query['continuation-token']) throw unexpected('a listing has no new continuation token')
      query['continuation-token'] = token
    }
  }

  /** Resolves to undefined if the object is absent. It reads a byte, because a failed HEAD does not say why. */
  async stat(key: string, signal: AbortSignal): Promise<ObjectVersion | undefined> {
    const { headers, body, errorCode } = await this.#get(key, { range: 'bytes=0-0' }, signal)
    if (errorCode !== undefined) return errorCode === 'InvalidRange' ? { size: 0, etag: '' } : undefined
    return { size: Number(headers['content-range']?.split('/')[1] ?? body.length), etag: unquoted(headers.etag) }
  }

  /** Reads a small object. Resolves to undefined if it is absent. */
  async get(key: string, signal: AbortSignal): Promise<{ readonly body: Buffer; readonly etag: string } | undefined> {
    const { headers, body, errorCode } = await this.#get(key, {}, signal)
    return errorCode === undefined ? { body, etag: unquoted(headers.etag) } : undefined
  }

  /** Fills `into` from an offset. Resolves to false if the object no longer has that version. */
  async read(key: string, etag: string, into: Uint8Array, start: number, signal: AbortSignal): Promise<boolean> {
    for (let done = 0; done < into.length; done += rangeBytes) {
      const length = Math.min(rangeBytes, into.length - done)
      const range = `bytes=${start + done}-${start + done + length - 1}`
      const { headers, body, errorCode } = await this.#get(key, { range, 'if-match': `"${etag}"` }, signal)
      if (errorCode !== undefined || unquoted(headers.etag) !== etag) return false
      if (body.length !== length) throw unexpected(`it has sent ${body.length} bytes for a range of ${length}`)
      into.set(body, done)
    }
    return true
  }

  /**
   * Writes an object if it has this version or, without one, is absent. False may also mean that an earlier try has
   * succeeded, and lost its response.
   */
  async putIf(key: string, etag: string | undefined, body: Uint8Array, signal: AbortSignal): Promise<boolean> {
    const headers = etag === undefined ? { 'if-none-match': '*' } : { 'if-match': `"${etag}"` }
    const tolerated = ['PreconditionFailed', 'ConditionalRequestConflict', 'NoSuchKey']
    const response = await this.#client.send({ method: 'PUT', key, headers, body, tolerated }, signal)
    if (response.errorCode === undefined) confirmedEtag(response)
    return response.errorCode === undefined
  }

  async delete(key: string, signal: AbortSignal): Promise<void> {
    await this.#client.send({ method: 'DELETE', key, tolerated: ['NoSuchKey'] }, signal)
  }

  #get(key: string, headers: NonNullable<S3Request['headers']>, signal: AbortSignal): Promise<S3Response> {
    const tolerated = ['NoSuchKey', 'InvalidRange', 'PreconditionFailed']
    return this.#client.send({ method: 'GET', key, headers, tolerated }, signal)
  }
}

/** A web server that responds with 200 to everything must not count as a confirmation of an upload. */
export function confirmedEtag({ headers, body }: S3Response): string {
  if (headers.etag === undefined || body.includes('<Error>')) throw unexpected('an upload was not confirmed')
  return headers.etag
}

export const unexpected = (problem: string) =>
  new QuorateError('STORAGE_FAILED', `The endpoint does not respond as S3 does: ${problem}`, false)
