/** An S3 bucket in memory, on loopback. A test gives it the behavior of a particular service with `intercept`. */
import { createHash } from 'node:crypto'
import { once } from 'node:events'
import { createServer, type IncomingHttpHeaders, type OutgoingHttpHeaders } from 'node:http'
import type { AddressInfo } from 'node:net'
import { buffer } from 'node:stream/consumers'
import { credentials } from './s3-server.js'

export interface MockRequest {
  readonly method: string
  /** It is empty for a listing. */
  readonly key: string
  readonly query: URLSearchParams
  readonly headers: IncomingHttpHeaders
  readonly body: Buffer
}

interface MockResponse {
  readonly status: number
  readonly headers?: OutgoingHttpHeaders
  readonly body?: string | Buffer
}

const pageKeys = 1000

export const s3Error = (status: number, code: string): MockResponse => ({
  status,
  body: `<Error><Code>${code}</Code><Message>${code}</Message></Error>`,
})

export const etagOf = (body: Buffer): string => `"${createHash('md5').update(body).digest('hex')}"`

export class S3Mock {
  readonly objects = new Map<string, Buffer>()
  readonly requests: MockRequest[] = []
  /** Returns a response in place of the usual one, or `'silence'` to send none. */
  intercept: (request: MockRequest) => MockResponse | 'silence' | false | undefined = () => undefined
  readonly #server = createServer(async (incoming, outgoing) => {
    const { pathname, searchParams: query } = new URL(incoming.url!, 'http://127.0.0.1')
    const key = decodeURIComponent(pathname.split('/').slice(2).join('/'))
    const body = await buffer(incoming).catch(() => undefined)
    if (body === undefined) return
    const request = { method: incoming.method!, key, query, headers: incoming.headers, body }
    this.requests.push(request)
    const response = this.intercept(request) || this.#respond(request)
    if (response !== 'silence') outgoing.writeHead(response.status, response.headers).end(response.body)
  })

  static async start(objects: Record<string, string | Buffer> = {}): Promise<S3Mock> {
    const mock = new S3Mock()
    for (const [key, content] of Object.entries(objects)) mock.objects.set(key, Buffer.from(content))
    await once(mock.#server.listen(0, '127.0.0.1'), 'listening')
    return mock
  }

  get options() {
    return { endpoint: `http://127.0.0.1:${(this.#server.address() as AddressInfo).port}`, credentials }
  }

  get environment() {
    return {
      AWS_ENDPOINT_URL: this.options.endpoint,
      AWS_ACCESS_KEY_ID: credentials.accessKeyId,
      AWS_SECRET_ACCESS_KEY: credentials.secretAccessKey,
      AWS_EC2_METADATA_DISABLED: 'true',
    }
  }

  #respond({ method, key, query, headers, body }: MockRequest): MockResponse {
    if (key === '') return this.#list(query)
    const found = this.objects.get(key)
    if (method === 'DELETE') {
      this.objects.delete(key)
      return { status: 204 }
    }
    if (method === 'PUT') {
      const wanted = headers['if-match']?.replaceAll('"', '')
      if (wanted !== undefined && found === undefined) return s3Error(404, 'NoSuchKey')
      if (found && (headers['if-none-match'] || (wanted !== undefined && `"${wanted}"` !== etagOf(found))))
        return s3Error(412, 'PreconditionFailed')
      this.objects.set(key, body)
      return { status: 200, headers: { etag: etagOf(body) } }
    }
    if (found === undefined) return s3Error(404, 'NoSuchKey')
    const etag = etagOf(found)
    if (headers.range === undefined) return { status: 200, headers: { etag }, body: found }
    const [first, last] = headers.range.match(/\d+/g)!.map(Number) as [number, number]
    if (first >= found.length) return s3Error(416, 'InvalidRange')
    const range = `bytes ${first}-${Math.min(last, found.length - 1)}/${found.length}`
    return { status: 206, headers: { etag, 'content-range': range }, body: found.subarray(first, last + 1) }
  }

  #list(query: URLSearchParams): MockResponse {
    const [prefix, after] = [query.get('prefix') ?? '', query.get('continuation-token') ?? '']
    const names = new Set<string>()
    for (const key of this.objects.keys())
      if (key.startsWith(prefix)) names.add(key.slice(0, key.indexOf('/', prefix.length) + 1 || undefined))
    const remaining = [...names].filter((name) => name > after).sort()
    const items = remaining.slice(0, pageKeys).map((name) => {
      const found = this.objects.get(name)
      return found === undefined
        ? `<CommonPrefixes><Prefix>${name}</Prefix></CommonPrefixes>`
        : `<Contents><Key>${name}</Key><Size>${found.length}</Size><ETag>${etagOf(found)}</ETag></Contents>`
    })
    const isTruncated = remaining.length > pageKeys
    items.push(`<IsTruncated>${isTruncated}</IsTruncated>`)
    if (isTruncated) items.push(`<NextContinuationToken>${remaining[pageKeys - 1]}</NextContinuationToken>`)
    return { status: 200, body: `<ListBucketResult>${items.join('')}</ListBucketResult>` }
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#server.close().closeAllConnections()
  }
}
