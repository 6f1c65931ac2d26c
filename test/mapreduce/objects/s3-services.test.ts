/** Runs jobs against mocks of the services that differ from SeaweedFS. */
import { mkdtemp, rm } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { gunzipSync, gzipSync } from 'node:zlib'
import { expect } from 'chai'
import { fromFiles, fromItems, type LocalStore, openLocal, toArray, toFolder } from '../../../src/index.js'
import { expectFailure } from '../../backup/archive/support.js'
import { etagOf, S3Mock, s3Error } from '../../support/s3-mock.js'

describe('jobs on other S3 services', () => {
  let s3: S3Mock
  let location: string
  let store: LocalStore
  before(async () => {
    s3 = await S3Mock.start()
    location = await mkdtemp(join(tmpdir(), 'quorate-services-'))
    store = await openLocal({ location, jobStorage: s3.options, workers: 1 })
  })
  beforeEach(() => {
    s3.objects.clear()
    s3.requests.length = 0
    s3.intercept = () => undefined
  })
  after(async () => {
    await store?.close()
    await s3?.[Symbol.asyncDispose]()
    await rm(location, { recursive: true, force: true })
  })

  const put = (key: string, content: string | Buffer) => s3.objects.set(key, Buffer.from(content))
  const count = async (path: string) => {
    const job = { job: 'word-count', input: fromFiles(`s3://shop/${path}`), output: toArray(), reducers: 1 } as const
    return (await store.mapReduce(job).result()).output.pairs.join(' ')
  }
  const write = (word: string) => {
    const output = toFolder('s3://shop/out', { overwrite: true })
    return store.mapReduce({ job: 'word-count', input: fromItems([word]), output, reducers: 1 }).result()
  }
  const parts = () => [...s3.objects].filter(([key]) => key.includes('/part-')).map(([, body]) => `${body}`)
  const listings = () => s3.requests.filter(({ key }) => key === '').length

  it('reads an object that Google decompresses unless an unsigned header accepts gzip', async () => {
    put('logs/a.log.gz', gzipSync('tea\n'.repeat(1000)))
    s3.intercept = ({ key, headers }) => {
      const stored = s3.objects.get(key)
      if (headers.authorization!.includes('accept-encoding')) return s3Error(403, 'SignatureDoesNotMatch')
      if (stored === undefined || headers['accept-encoding'] === 'gzip') return undefined
      return { status: 200, headers: { etag: `W/${etagOf(stored)}` }, body: gunzipSync(stored) }
    }
    for (const path of ['logs', 'logs/a.log.gz']) expect(await count(path), path).to.equal('tea,1000')
  })

  it("reads a directory under Amazon's policy for its prefix, and reports a refusal elsewhere", async () => {
    put('texts/a', 'tea')
    put('private/a', 'milk')
    s3.intercept = ({ key, query }) => !(key || query.get('prefix')!).startsWith('texts/') && s3Error(403, 'Denied')
    for (const path of ['texts', 'texts/', 'texts/*']) expect(await count(path), path).to.equal('tea,1')
    await expectFailure(count('private'), 'INPUT_UNREADABLE', /private failed: HTTP 403/)
  })

  it('reports the refusal of an object, and not that it is absent, if only listing is allowed', async () => {
    put('a', 'tea')
    s3.intercept = ({ key }) => key !== '' && s3Error(403, 'Denied')
    await expectFailure(count('a'), 'INPUT_UNREADABLE', /HTTP 403/)
  })

  for (const part of ['', '.', '..'])
    it(`refuses a directory whose keys have the part "${part}"`, async () => {
      put('logs/a', 'tea')
      put(`logs/${part}/b`, 'milk')
      for (const path of ['logs', 'logs/**'])
        await expectFailure(count(path), 'INPUT_UNREADABLE', /some keys begin with "logs\/\.*\/"/)
    })

  it('lists only the names with the literal start of a pattern in a large directory', async () => {
    for (let at = 0; at < 10_000; at++) put(`logs/2025-${at}`, 'old')
    for (const name of ['2026-a', '2026-b', '2026-c/d', '2026+e']) put(`logs/${name}`, name.at(-1)!)
    const expected = { '2026-*': 'a,1 b,1 d,1', '2026-[b]': 'b,1', '2026-+(a|b)': 'a,1 b,1', '2026+?': 'e,1' }
    for (const [pattern, pairs] of Object.entries(expected)) {
      s3.requests.length = 0
      expect(await count(`logs/${pattern}`), pattern).to.equal(pairs)
      expect(listings(), pattern).to.be.at.most(5)
    }
  })

  it('lists a small directory once for all alternatives of a pattern', async () => {
    put('logs/7-a', 'tea')
    expect(await count('logs/{1..100}-*')).to.equal('tea,1')
    expect(listings()).to.be.at.most(3)
  })

  it('replaces an output on Ceph, which compares If-Match with the bare ETag', async () => {
    s3.intercept = ({ headers }) => headers['if-match']?.startsWith('"') && s3Error(412, 'PreconditionFailed')
    await write('monday')
    expect((await write('tuesday')).warnings).to.deep.equal([])
    expect(parts()).to.deep.equal(['tuesday 1\n'])
    const commit = s3.requests.findLast(({ method, key }) => method === 'PUT' && key === 'out/_SUCCESS')!
    expect(commit.headers).to.have.property('if-match')
  })

  it('fails before it uploads a part if the service refuses every If-Match', async () => {
    await write('monday')
    s3.requests.length = 0
    s3.intercept = ({ headers }) => 'if-match' in headers && s3Error(412, 'PreconditionFailed')
    await expectFailure(write('tuesday'), 'STORAGE_FAILED', /refuses a conditional write/)
    expect(s3.requests.filter(({ key }) => key.includes('/part-'))).to.deep.equal([])
    expect([...s3.objects.keys()]).to.have.length(2)
    expect(parts()).to.deep.equal(['monday 1\n'])
  })

  it('writes and replaces an output on Backblaze, which has no conditional writes, with a warning', async () => {
    s3.intercept = ({ headers }) =>
      ('if-match' in headers || 'if-none-match' in headers) && s3Error(501, 'NotImplemented')
    for (const word of ['monday', 'tuesday']) {
      expect((await write(word)).warnings.join()).to.match(/no conditional writes/)
      expect(parts()).to.deep.equal([`${word} 1\n`])
    }
  })
})
