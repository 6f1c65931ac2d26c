/**
 * S3Client signs and sends the requests for one bucket, retries them, and turns failures into errors.
 *
 * Invariants:
 * 1. It contacts only the endpoint, and follows no redirect.
 * 2. Every body is sent with its checksums, so the service confirms only what has arrived intact.
 * 3. An error contains neither credentials nor a request, even if the service echoes them.
 */
import { createHash, subtle } from 'node:crypto'
import { request as httpRequest, type IncomingHttpHeaders } from 'node:http'
import { request as httpsRequest } from 'node:https'
import { AwsV4Signer } from 'aws4fetch'
import { isError, messageOf, QuorateError, RefusedError, UnavailableError } from '../base/errors.js'
import { backoff, jitter, retry } from '../base/retry.js'
import { formatDateMs, keepProcessAlive, systemRuntime as runtime } from '../base/runtime.js'
import { unlessAborted } from '../base/signals.js'
import type { S3Credentials } from '../base/urls.js'
import { overdue, waitAtMost } from '../base/waiting.js'
import { checkCredentials, type S3Settings } from './s3-settings.js'

export interface S3Request {
  readonly method: 'GET' | 'HEAD' | 'PUT' | 'POST' | 'DELETE'
  readonly key: string
  readonly query?: Readonly<Record<string, string>>
  readonly headers?: Readonly<Record<string, string>>
  readonly body?: Uint8Array
  /** The root element of a complete response. S3 may send the status 200 before it knows that it will fail. */
  readonly result?: string
  /** The error codes that the caller handles itself. */
  readonly tolerated?: readonly string[]
}

export interface S3Response {
  readonly headers: IncomingHttpHeaders
  readonly body: Buffer
  /** Set if the request has failed in a tolerated way. */
  readonly errorCode?: string
}

type HttpResponse = S3Response & { readonly status: number }

/** How long a connection, or the function that returns credentials, may be silent. */
const silenceMs = 30_000
const credentialsKeepMs = 60_000
const maxResponseBytes = 256 * 1024 * 1024
const transientCodes: ReadonlySet<string> = new Set([
  ...['InternalError', 'SlowDown', 'ServiceUnavailable', 'RequestTimeout', 'OperationAborted'],
  ...['BadDigest', 'IncompleteBody', 'XAmzContentSHA256Mismatch'],
])
const transientStatuses: ReadonlySet<number> = new Set([408, 429, 500, 502, 503, 504])

// Node.js compiles this class at its first use, which would otherwise stall a running store.
void Headers

export class S3Client {
  readonly #settings: S3Settings
  readonly #retryMs: number
  #cached: { readonly credentials: S3Credentials; readonly untilMs: number } | undefined

  /** `retryMs` is how long a request is repeated after transient failures. */
  constructor(settings: S3Settings, retryMs: number) {
    this.#settings = settings
    this.#retryMs = retryMs
  }

  /** Rejects with UnavailableError, RefusedError `NOT_ALLOWED`, or `STORAGE_FAILED` for any other refusal. */
  send(request: S3Request, signal: AbortSignal): Promise<S3Response> {
    const delayMs = (retries: number) => jitter(runtime, backoff(retries, 100, 4000), 0.5, 1)
    // The time counts from the first failure, which a silent connection takes long to show.
    let deadlineMs: number | undefined
    const onTransient = (error: QuorateError) => {
      deadlineMs ??= runtime.nowMs() + this.#retryMs
      if (runtime.nowMs() >= deadlineMs) throw error
    }
    const options = { runtime, idempotent: true, delayMs, onTransient, signal }
    return retry(options, () => this.#attempt(request, signal)).finally(keepProcessAlive())
  }

  async #attempt(request: S3Request, signal: AbortSignal): Promise<S3Response> {
    const cached = this.#cached && this.#cached.untilMs > runtime.nowMs() ? this.#cached.credentials : undefined
    const credentials = cached ?? (await unlessAborted(this.#fetchCredentials(), signal))
    const { url, headers } = await this.#sign(request, credentials)
    const subject = `${request.method} s3://${this.#settings.bucket}/${request.key || request.query?.['prefix'] || ''}`
    const response = await exchange(url, { ...request, headers }, signal).catch((error: NodeJS.ErrnoException) => {
      signal.throwIfAborted()
      throw new UnavailableError(`${subject} got no response from ${url.origin}: ${messageOf(error) || error.code}`)
    })
    const { status, body } = response
    if (status < 300 && (request.result === undefined || body.includes(`</${request.result}>`))) return response
    const errorCode = textOf(body.toString(), 'Code') ?? ''
    if (request.tolerated?.includes(errorCode)) return { ...response, errorCode }
    const message = `${subject} failed: ${describeFailure(response, credentials)}`
    if (status === 401 || status === 403 || errorCode === 'ExpiredToken') {
      this.#cached = undefined
      if (cached !== undefined) return this.#attempt(request, signal)
      throw new RefusedError('NOT_ALLOWED', message)
    }
    if (transientStatuses.has(status) || transientCodes.has(errorCode) || (status < 300 && errorCode === ''))
      throw new UnavailableError(message)
    throw new QuorateError('STORAGE_FAILED', message, false)
  }

  async #fetchCredentials(): Promise<S3Credentials> {
    const { credentials: source } = this.#settings
    if (typeof source !== 'function') return source
    const result = await waitAtMost(runtime, silenceMs, (async () => source())()).catch((error: unknown) => {
      // Its message may quote the secret, as that of `JSON.parse` does.
      throw new UnavailableError(`The function \`s3.credentials\` threw ${isError(error) ? error.name : 'a value'}`)
    })
    if (result === overdue) throw new UnavailableError(`The function \`s3.credentials\` took over ${silenceMs} ms`)
    this.#cached = { credentials: checkCredentials(result), untilMs: runtime.nowMs() + credentialsKeepMs }
    return this.#cached.credentials
  }

  async #sign({ method, key, query = {}, headers, body }: S3Request, { sessionToken, ...keys }: S3Credentials) {
    const { bucketUrl, region } = this.#settings
    const search = Object.entries(query).map(([name, value]) => `${name}=${encode(value)}`)
    const sha256 = Buffer.from(await subtle.digest('SHA-256', body ?? new Uint8Array(0))).toString('hex')
    // A bucket with Object Lock requires the MD5.
    const md5 = body && { 'content-md5': createHash('md5').update(body).digest('base64') }
    const signed = await new AwsV4Signer({
      ...keys,
      ...(sessionToken && { sessionToken }),
      method,
      url: `${bucketUrl}/${key.split('/').map(encode).join('/')}?${search.join('&')}`,
      headers: { ...headers, ...md5, 'x-amz-content-sha256': sha256 },
      service: 's3',
      region,
      datetime: formatDateMs(runtime.wallClockMs()).replace(/[:-]|\.\d+/g, ''),
    }).sign()
    return { url: signed.url, headers: Object.fromEntries(signed.headers) }
  }
}

/** Signatures require RFC 3986, which reserves five characters more than `encodeURIComponent`. */
const encode = (text: string) =>
  encodeURIComponent(text).replace(/[!'()*]/g, (found) => `%${found.charCodeAt(0).toString(16).toUpperCase()}`)

function exchange(url: URL, { method, headers, body }: S3Request, signal: AbortSignal): Promise<HttpResponse> {
  return new Promise((resolve, reject) => {
    const send = url.protocol === 'https:' ? httpsRequest : httpRequest
    const request = send(url, { method, headers, signal, timeout: silenceMs }, (response) => {
      const chunks: Buffer[] = []
      let bytes = 0
      response.on('error', reject).on('data', (chunk: Buffer) => {
        chunks.push(chunk)
        bytes += chunk.length
        if (bytes > maxResponseBytes) request.destroy(new Error(`the response exceeds ${maxResponseBytes} bytes`))
      })
      response.on('end', () =>
        resolve({ status: response.statusCode!, headers: response.headers, body: Buffer.concat(chunks) }),
      )
    })
    request.on('timeout', () => request.destroy(new Error(`the connection was silent for ${silenceMs} ms`)))
    request.on('error', reject).end(body)
  })
}

function describeFailure({ status, headers, body }: HttpResponse, credentials: S3Credentials): string {
  const xml = body.toString()
  const region = status <= 400 && headers['x-amz-bucket-region']
  const fallback = status < 300 ? 'the response is incomplete, or not from S3' : undefined
  let text = [textOf(xml, 'Code') ?? fallback, textOf(xml, 'Message')].filter(Boolean).join(': ')
  for (const secret of Object.values(credentials)) if (secret) text = text.replaceAll(secret, '[hidden]')
  return `HTTP ${status} ${text.slice(0, 300)}${region ? ` (set AWS_REGION to ${region})` : ''}`.trim()
}

const entities: Readonly<Record<string, string>> = { amp: '&', lt: '<', gt: '>', quot: '"', apos: "'" }

/** Returns the texts of the XML elements with this name. S3's elements with text have no attributes. */
export function textsOf(xml: string, name: string): string[] {
  return Array.from(xml.matchAll(new RegExp(`<${name}>([^<]*)</${name}>`, 'g')), ([, text]) =>
    text!.replace(/&(?:(amp|lt|gt|quot|apos)|#(\d{1,6}|x[\da-fA-F]{1,5}));/g, (_, entity, code) =>
      entity ? entities[entity]! : String.fromCodePoint(Number(`0${code}`)),
    ),
  )
}

export const textOf = (xml: string, name: string): string | undefined => textsOf(xml, name)[0]
