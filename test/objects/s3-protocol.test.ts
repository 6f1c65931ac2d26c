/** Tests the S3 client against a scripted server, with the failures that Amazon documents. */
import { createHash } from 'node:crypto'
import { once } from 'node:events'
import { createServer, type IncomingMessage } from 'node:http'
import type { AddressInfo } from 'node:net'
import { buffer } from 'node:stream/consumers'
import { pipeline } from 'node:stream/promises'
import { inspect } from 'node:util'
import { expect } from 'chai'
import { partBytes, S3File, S3Store } from '../../src/objects/s3.js'
import { s3SettingsOf } from '../../src/objects/s3-settings.js'
import { expectFailure } from '../backup/archive/support.js'
import { S3Mock } from '../support/s3-mock.js'
import { credentials } from '../support/s3-server.js'

type Step = { status?: number; headers?: object; body?: string } | 'reset'
const { signal } = new AbortController()
const failure = (status: number, code: string, message = ''): Step => ({
  status,
  body: `\n <Error><Code>${code}</Code><Message>${message}</Message></Error>`,
})
const stored = { headers: { etag: '"tag"' } }
const begun = { body: '<InitiateMultipartUploadResult><UploadId>a&amp;b</UploadId></InitiateMultipartUploadResult>' }
const large = Buffer.alloc(partBytes(0) + 1)

async function serve(...steps: (Step | (() => Step))[]) {
  const requests: IncomingMessage[] = []
  const server = createServer(async (request, response) => {
    await buffer(request)
    const next = steps[requests.push(request) - 1] ?? failure(400, 'Unscripted')
    const step = typeof next === 'function' ? next() : next
    if (step === 'reset') request.socket.destroy()
    else response.writeHead(step.status ?? 200, { ...step.headers, connection: 'close' }).end(step.body)
  }).listen(0, '127.0.0.1')
  await once(server, 'listening')
  const options = { endpoint: `http://127.0.0.1:${(server.address() as AddressInfo).port}`, credentials }
  const store = new S3Store('s3://bucket/p', options)
  const upload = () => pipeline([large], new S3File('s3://bucket/file', options).createWriteStream())
  return { requests, options, store, upload, [Symbol.asyncDispose]: async () => void server.close() }
}

describe('the S3 client', () => {
  it('retries throttling, server errors and lost connections', async () => {
    await using s3 = await serve(
      failure(503, 'SlowDown'),
      { status: 429 },
      'reset',
      failure(400, 'RequestTimeout'),
      stored,
    )
    await s3.store.put('a', Buffer.from('x'), signal)
    expect(s3.requests).to.have.length(5)
  })

  it("retries Cloudflare's own statuses", async () => {
    await using s3 = await serve({ status: 520, body: 'error code: 520' }, { status: 524, body: '<html>' }, stored)
    await s3.store.put('a', Buffer.from('x'), signal)
    expect(s3.requests).to.have.length(3)
  })

  it('repeats a small request that gets no response, long before the connection times out', async () => {
    await using s3 = await S3Mock.start()
    s3.intercept = () => s3.requests.length % 2 === 1 && 'silence'
    const store = new S3Store('s3://bucket', s3.options, 0)
    await store.put('a', Buffer.from('x'), signal)
    expect(`${await store.get('a', signal)}`).to.equal('x')
    expect(s3.requests.map(({ method }) => method)).to.deep.equal(['PUT', 'PUT', 'GET', 'GET'])
  })

  it('sends a plain body with its MD5 and SHA-256, and none of the checksums that some services refuse', async () => {
    await using s3 = await S3Mock.start()
    const store = new S3Store('s3://bucket', s3.options)
    const body = Buffer.alloc(2.5 * 2 ** 20, 'abcdefg')
    await store.put('a', body, signal)
    expect(body.equals((await store.get('a', signal))!)).to.equal(true)
    expect(s3.requests[0]!.headers).to.include({
      'content-md5': createHash('md5').update(body).digest('base64'),
      'x-amz-content-sha256': createHash('sha256').update(body).digest('hex'),
    })
    const names = s3.requests.flatMap(({ headers }) => Object.keys(headers))
    expect(names.filter((name) => /checksum|trailer|encoding|expect/.test(name))).to.deep.equal([])
  })

  it('takes neither a web page, a redirect nor a missing bucket for success', async () => {
    const moved = { status: 301, headers: { location: '/elsewhere', 'x-amz-bucket-region': 'eu-west-1' } }
    await using s3 = await serve({ body: '<html>' }, moved, failure(404, 'NoSuchBucket'))
    await expectFailure(s3.store.put('a', Buffer.from('x'), signal), 'STORAGE_FAILED', /not confirmed/)
    await expectFailure(s3.store.get('a', signal), 'STORAGE_FAILED', /AWS_REGION to eu-west-1/)
    await expectFailure(s3.store.get('a', signal), 'STORAGE_FAILED', /NoSuchBucket/)
  })

  it('lists through empty and truncated pages, and decodes names', async () => {
    const page = (content: string) => ({ body: `<ListBucketResult><Prefix>p/</Prefix>${content}</ListBucketResult>` })
    const more = (token: string) =>
      `<IsTruncated>true</IsTruncated><NextContinuationToken>${token}</NextContinuationToken>`
    await using s3 = await serve(
      page(more('1+/=')),
      { body: '<ListBucketResult><Key>p/lost' },
      page(`<EncodingType>url</EncodingType><Contents><Key>p/a+b%2B%01</Key></Contents>${more('2')}`),
      page('<Contents><Key>p/&lt;&#38;&#xe9;+</Key></Contents><CommonPrefixes><Prefix>p/d/</Prefix></CommonPrefixes>'),
    )
    expect(await s3.store.list('', signal)).to.deep.equal(['<&é+', 'a b+\x01', 'd/'])
    expect(s3.requests[2]!.url).to.include('continuation-token=1%2B%2F%3D')
  })

  it('retries a transient error inside a 200, and aborts the upload after a permanent one', async () => {
    await using s3 = await serve(
      begun,
      stored,
      stored,
      failure(200, 'InternalError'),
      { body: ' ' },
      failure(200, 'InvalidPart'),
      {},
    )
    await expectFailure(s3.upload(), 'STORAGE_FAILED', /InvalidPart/)
    expect(s3.requests.slice(1, 3).map(({ headers }) => Number(headers['content-length']))).to.deep.equal([2 ** 25, 1])
    expect(s3.requests[6]).to.include({
      method: 'DELETE',
      url: '/bucket/file?uploadId=a%26b&x-id=AbortMultipartUpload',
    })
  })

  it('tells its own upload from an older object if the last response was lost', async () => {
    const mark = 'x-amz-meta-quorate-upload'
    const head = (): Step => ({ headers: { [mark]: s3.requests[0]!.headers[mark] } })
    const steps = [begun, stored, stored, 'reset', failure(404, 'NoSuchUpload'), head] as const
    await using s3 = await serve(...steps, ...steps)
    await s3.upload()
    await expectFailure(s3.upload(), 'UNAVAILABLE', /dropped/)
  })

  it('keeps 10,000 parts within the limits of S3', () => {
    const sizes = Array.from({ length: 10_000 }, (_, at) => partBytes(at))
    for (const size of new Set(sizes)) expect(size).to.be.within(5 * 2 ** 20, 5 * 2 ** 30)
    expect(sizes.reduce((sum, size) => sum + size)).to.be.above(2 ** 40)
    // Scaleway allows 1,000 parts, and R2 only equal ones.
    expect(1000 * sizes[0]!).to.be.above(31 * 2 ** 30)
    expect(sizes.findIndex((size) => size !== sizes[0]) * sizes[0]!).to.be.above(210 * 2 ** 30)
  })

  it('renews expired credentials, and keeps them out of errors', async () => {
    let calls = 0
    await using s3 = await serve(
      {},
      failure(400, 'ExpiredToken'),
      failure(403, 'AccessDenied', `${inspect(credentials)} dummy-2`),
    )
    const storeWith = (provide: () => typeof credentials) =>
      new S3Store('s3://b', { ...s3.options, credentials: provide }, 0)
    const store = storeWith(() => ({ ...credentials, sessionToken: `dummy-${++calls}` }))
    await store.get('a', signal)
    const errors = [
      await expectFailure(store.get('a', signal), 'NOT_ALLOWED', /AccessDenied/),
      await expectFailure(storeWith(() => JSON.parse('dummy')).get('a', signal), 'UNAVAILABLE', /SyntaxError/),
      await expectFailure(
        storeWith(() => ({ ...credentials, accessKeyId: 'dummy\nx' })).get('a', signal),
        'UNAUTHENTICATED',
      ),
    ]
    expect(s3.requests.map(({ headers }) => headers['x-amz-security-token'])).to.deep.equal([
      'dummy-1',
      'dummy-1',
      'dummy-2',
    ])
    expect(inspect(errors)).not.to.include('dummy')
  })

  it('refuses names that a URL would resolve to another object', () => {
    for (const url of ['s3://b/a/../c', 's3://b/.', 's3://b//a', 's3://b/\ud800'])
      expect(() => s3SettingsOf(url, { endpoint: 'http://127.0.0.1:1', credentials }), url).to.throw('well-formed')
  })
})
