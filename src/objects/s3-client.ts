/**
 * S3Client runs the AWS SDK's commands for one bucket. It loads and configures the SDK, gets credentials, repeats
 * requests, and turns failures into errors.
 *
 * Invariants:
 * 1. Only this file loads the SDK, which is an optional peer dependency.
 * 2. The SDK sends each command once. The retries here are limited by time, and also cover a response's body.
 * 3. Neither an error nor its cause contains credentials, even if the service echoes them.
 */
import http from 'node:http'
import https from 'node:https'
import type * as Sdk from '@aws-sdk/client-s3'
import { isError, messageOf, QuorateError, RefusedError, UnavailableError } from '../base/errors.js'
import { backoff, hedge, jitter, retry } from '../base/retry.js'
import { keepProcessAlive, systemRuntime as runtime } from '../base/runtime.js'
import { type LinkedSignal, linkSignals, unlessAborted } from '../base/signals.js'
import type { S3Credentials } from '../base/urls.js'
import { overdue, waitAtMost } from '../base/waiting.js'
import { amazonEndpoint, checkCredentials, defaultRegion, noCredentials, type S3Settings } from './s3-settings.js'

export interface S3Request<Output, Result, Code> {
  /** The method and the key, for messages. */
  readonly subject: readonly [string, string]
  readonly call: (send: Sdk.S3Client['send'], sdk: typeof Sdk, Bucket: string) => Promise<Output>
  /** Checks the output and reads its body. */
  readonly read: (output: Output) => Result | Promise<Result>
  /** Whether a response should begin soon, and a second copy of the request is cheap and harmless. */
  readonly isQuick?: boolean
  /** The error codes that `send` resolves to. */
  readonly tolerated?: readonly Code[]
}

interface Service {
  readonly region: string
  readonly endpoint: string | undefined
  readonly credentials: NonNullable<S3Settings['credentials']>
}

interface Session {
  readonly s3: Sdk.S3Client
  readonly origin: string
  readonly credentials: S3Credentials
}

/** The SDK adds these fields to its errors. */
type Failure = Error & {
  readonly Code?: string
  readonly $metadata?: { readonly httpStatusCode?: number; readonly clockSkewCorrected?: boolean }
  readonly $response?: RawResponse
}

interface RawResponse {
  readonly statusCode: number
  readonly headers: Readonly<Record<string, string>>
  /** The status as the service sent it. The SDK turns a 200 into a 503 if its body is any error. */
  sentStatus?: number
}

/** A middleware with these options sees the signed request and the raw response. */
export const innermost = { step: 'deserialize', priority: 'low' } as const

/** How long a connection, or a source of credentials, may be silent. */
export const silenceMs = 30_000
/** Amazon advises repeating a small request after this time. */
const hedgeMs = 2000
const credentialsKeepMs = 60_000
const prepareTimeoutMs = 5000
const transientCodes: ReadonlySet<string> = new Set([
  ...['InternalError', 'SlowDown', 'ServiceUnavailable', 'RequestTimeout', 'OperationAborted'],
  ...['BadDigest', 'IncompleteBody', 'XAmzContentSHA256Mismatch'],
])

let loading: Promise<typeof Sdk> | undefined

function loadSdk(): Promise<typeof Sdk> {
  // Bundlers accept a missing package only if `catch` follows the import directly.
  loading ??= import('@aws-sdk/client-s3').catch((cause) => {
    loading = undefined
    const message = 'S3 needs the AWS SDK, which cannot be loaded: run `npm install @aws-sdk/client-s3`'
    throw new QuorateError('NOT_INSTALLED', message, false, { cause })
  })
  return loading
}

function createClient(sdk: typeof Sdk, config: Sdk.S3ClientConfig): Sdk.S3Client {
  // The mode `auto`, which a profile may set, would contact the metadata service.
  return new sdk.S3Client({ defaultsMode: 'standard', ...config })
}

/** Lets the SDK complete the settings from a profile or a role. */
async function findService(sdk: typeof Sdk, { region, endpoint, credentials }: S3Settings): Promise<Service> {
  if (credentials !== undefined) return { region: region!, endpoint, credentials }
  const regionOfProfile = () => createClient(sdk, {}).config.region()
  region ??= await regionOfProfile().catch(() => defaultRegion)
  const { config } = createClient(sdk, { region })
  endpoint ??= await config.serviceConfiguredEndpoint?.()
  return { region, endpoint, credentials: () => config.credentials() }
}

export class S3Client {
  readonly #settings: S3Settings
  readonly #retryMs: number
  #service: Service | undefined
  /** The last session, which is used until `#renewAtMs`. */
  #session: Session | undefined
  #renewAtMs = 0
  #renewing: Promise<Session> | undefined

  /** `retryMs` is how long a request is repeated after transient failures. */
  constructor(settings: S3Settings, retryMs: number) {
    this.#settings = settings
    this.#retryMs = retryMs
  }

  /** Rejects with `NOT_INSTALLED` or `UNAUTHENTICATED`, but not because of an outage. It does not contact S3. */
  async prepare(): Promise<void> {
    await loadSdk()
    if (this.#settings.credentials !== undefined || this.#session !== undefined) return
    const found = this.#renew().catch((error) => error instanceof UnavailableError || Promise.reject(error))
    await waitAtMost(runtime, prepareTimeoutMs, found)
  }

  /** Rejects as `prepare` does, with UnavailableError, with RefusedError `NOT_ALLOWED`, or with `STORAGE_FAILED`. */
  send<Output, Result, const Code extends string = never>(
    request: S3Request<Output, Result, Code>,
    signal: AbortSignal,
  ): Promise<Result | Code> {
    const delayMs = (retries: number) => jitter(runtime, backoff(retries, 100, 4000), 0.5, 1)
    // The time counts from the first failure, which a silent connection takes long to show.
    let deadlineMs: number | undefined
    const onTransient = (error: QuorateError) => {
      deadlineMs ??= runtime.nowMs() + this.#retryMs
      if (runtime.nowMs() >= deadlineMs) throw error
    }
    const options = { runtime, idempotent: true, delayMs, onTransient, signal }
    return retry(options, () => unlessAborted(this.#attempt(request, signal), signal)).finally(keepProcessAlive())
  }

  async #attempt<Output, Result, Code extends string>(
    request: S3Request<Output, Result, Code>,
    signal: AbortSignal,
    isRepeated = false,
  ): Promise<Result | Code> {
    const isKept = runtime.nowMs() < this.#renewAtMs
    const session = isKept ? this.#session! : await this.#renew()
    try {
      return await this.#exchange(session, request, signal)
    } catch (thrown) {
      signal.throwIfAborted()
      if (thrown instanceof QuorateError) throw thrown
      const failure = thrown as Failure
      const code = failure.$metadata?.httpStatusCode === 501 ? 'NotImplemented' : failure.Code
      if (request.tolerated?.includes(code as Code)) return code as Code
      const [method, key] = request.subject
      const error = errorOf(`${method} s3://${this.#settings.bucket}/${key}`, failure, session)
      if (!(error instanceof RefusedError)) throw error
      this.#renewAtMs = 0
      this.#service = undefined
      if (isRepeated || !(isKept || failure.$metadata?.clockSkewCorrected)) throw error
      return this.#attempt(request, signal, true)
    }
  }

  /** The first copy stays in flight beside the second, so a service that is always slow still works. */
  async #exchange<Output, Result>({ s3 }: Session, request: S3Request<Output, Result, string>, signal: AbortSignal) {
    const sdk = await loadSdk()
    const copies = new Set<LinkedSignal>()
    const start = async () => {
      const copy = linkSignals([signal])
      copies.add(copy)
      const send = (command: Sdk.GetObjectCommand) => {
        command.middlewareStack.add((next) => (args) => next(args).then(keepStatus), innermost)
        return s3.send(command, { abortSignal: copy.signal })
      }
      return { copy, output: await request.call(send as Sdk.S3Client['send'], sdk, this.#settings.bucket) }
    }
    try {
      const { copy, output } = (await (request.isQuick ? hedge(runtime, hedgeMs, [1, 2], start) : start()))!
      const result = await request.read(output)
      // Its connection stays open for the next request.
      copy.release()
      copies.delete(copy)
      return result
    } finally {
      for (const copy of copies) copy.abort()
    }
  }

  #renew(): Promise<Session> {
    this.#renewing ??= this.#openSession().finally(() => {
      this.#renewing = undefined
    })
    return this.#renewing
  }

  async #openSession(): Promise<Session> {
    const sdk = await loadSdk()
    const { region, endpoint, credentials } = await this.#lookUp(sdk)
    const s3 = createClient(sdk, {
      region,
      ...(endpoint !== undefined && { endpoint, useFipsEndpoint: false, useDualstackEndpoint: false }),
      forcePathStyle: endpoint !== undefined && endpoint !== amazonEndpoint(region),
      credentials: { ...credentials } as never,
      maxAttempts: 1,
      // Several services refuse the SDK's default checksums. Each body has its MD5 and a signed SHA-256 instead.
      requestChecksumCalculation: 'WHEN_REQUIRED',
      responseChecksumValidation: 'WHEN_REQUIRED',
      expectContinueHeader: false,
      systemClockOffset: this.#session?.s3.config.systemClockOffset ?? 0,
      // The shared agents close idle connections, so a client needs no closing.
      requestHandler: {
        httpAgent: http.globalAgent,
        httpsAgent: https.globalAgent,
        connectionTimeout: silenceMs,
        socketTimeout: silenceMs,
      },
    })
    this.#session = { s3, origin: new URL(endpoint ?? amazonEndpoint(region)).origin, credentials }
    this.#renewAtMs = runtime.nowMs() + credentialsKeepMs
    return this.#session
  }

  async #lookUp(sdk: typeof Sdk) {
    const isOwn = this.#settings.credentials !== undefined
    const source = isOwn ? 'The function `s3.credentials`' : "The AWS SDK's search for credentials"
    const find = async () => {
      this.#service ??= await findService(sdk, this.#settings)
      const { credentials, ...service } = this.#service
      return { ...service, credentials: typeof credentials === 'function' ? await credentials() : credentials }
    }
    const found = await waitAtMost(runtime, silenceMs, find()).catch((error: unknown) => {
      if (error instanceof QuorateError && error.code === 'UNAUTHENTICATED') throw error
      // Its message may quote the secret, as that of `JSON.parse` does, so it is not kept as the cause either.
      const name = isError(error) ? error.name : 'a value'
      if (!isOwn && name === 'CredentialsProviderError' && this.#session === undefined)
        throw noCredentials('the AWS SDK has found no usable profile or role')
      throw new UnavailableError(`${source} threw ${name}`)
    })
    if (found === overdue) throw new UnavailableError(`${source} took over ${silenceMs} ms`)
    return { ...found, credentials: checkCredentials(found.credentials) }
  }
}

function keepStatus<Result extends { response: unknown }>(result: Result): Result {
  const response = result.response as RawResponse
  response.sentStatus = response.statusCode
  return result
}

function errorOf(subject: string, failure: Failure, { origin, credentials }: Session): QuorateError {
  const { Code: code, $metadata, $response } = failure
  const status = $response?.sentStatus ?? $metadata?.httpStatusCode
  if (status === undefined) {
    const reason = messageOf(failure) || (failure as NodeJS.ErrnoException).code
    return new UnavailableError(`${subject} got no response from ${origin}: ${reason}`, undefined, { cause: failure })
  }
  const fallback = status < 300 ? 'the response is incomplete, or not from S3' : ''
  let text = code === undefined ? fallback : `${code}: ${failure.message}`
  for (const secret of Object.values(credentials)) if (secret) text = text.replaceAll(secret, '[hidden]')
  // The SDK's error holds the whole response, in which Amazon repeats the key's id and the token.
  const cause = Object.assign(new Error(`HTTP ${status} ${text.slice(0, 300)}`.trim()), { status })
  const region = status <= 400 && $response?.headers['x-amz-bucket-region']
  const message = `${subject} failed: ${cause.message}${region ? ` (set AWS_REGION to ${region})` : ''}`
  if (status === 401 || status === 403 || code === 'ExpiredToken')
    return new RefusedError('NOT_ALLOWED', message, { cause })
  // Proxies have statuses of their own, such as Cloudflare's 520 and 524.
  const isTransient =
    status < 300 ? code === undefined : status === 408 || status === 429 || (status >= 500 && status !== 501)
  if (isTransient || transientCodes.has(code ?? '')) return new UnavailableError(message, undefined, { cause })
  return new QuorateError('STORAGE_FAILED', message, false, { cause })
}
