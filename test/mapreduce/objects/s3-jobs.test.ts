/** Runs jobs from and to a real S3 server. */
import { spawnSync } from 'node:child_process'
import { existsSync } from 'node:fs'
import { mkdir, readFile, writeFile } from 'node:fs/promises'
import { dirname, join } from 'node:path'
import { fileURLToPath } from 'node:url'
import { gzipSync } from 'node:zlib'
import { expect } from 'chai'
import { freeAddresses } from '../../../scripts/workspace.js'
import { fromFiles, openNode, toArray, toFolder } from '../../../src/index.js'
import { ObjectAccess } from '../../../src/mapreduce/objects/object-access.js'
import { ObjectSink } from '../../../src/mapreduce/objects/object-sink.js'
import { Method } from '../../../src/mapreduce/protocol/methods.js'
import { S3Store } from '../../../src/objects/s3.js'
import { tcp } from '../../../src/transport/tcp.js'
import { lines, withProject } from '../../spark/support.js'
import { killChild, nextMessage, sendTo, spawnChild } from '../../support/child.js'
import { failureOf, until } from '../../support/conditions.js'
import { withTempDirectory } from '../../support/directories.js'
import { notRun } from '../../support/not-run.js'
import { type S3Proxy, startProxy } from '../../support/s3-proxy.js'
import { type S3Server, startS3 } from '../../support/s3-server.js'
import { fastTiming, RunnerCluster, sortedLines } from '../support/cluster.js'

describe('jobs on S3', () => {
  const { signal } = new AbortController()
  let s3: S3Server
  let proxies: S3Proxy[]
  let cluster: RunnerCluster
  let store: S3Store
  let base: string
  let relayed = 0
  let tests = 0
  before(async () => {
    s3 = await startS3()
    proxies = await Promise.all([0, 1, 2].map(() => startProxy(s3)))
    const allowOf = (node: number) => ['s3://backups/jobs', ...(node === 0 ? ['s3://backups/jobs-private'] : [])]
    const options = (node: number) => ({
      jobStorage: { ...proxies[node]!.options, allow: allowOf(node) },
      workers: Math.min(node, 1),
      // The tests count fetched bytes, and a busy node that counted as lost would have its splits read again.
      timing: { ...fastTiming, nodeTimeoutMs: 30_000, coordinatorTimeoutMs: 60_000 },
    })
    cluster = await RunnerCluster.start({ options })
    for (const { messenger } of cluster.nodes) {
      const request = messenger.request.bind(messenger)
      messenger.request = (...call) => {
        if (call[1] === Method.input) relayed++
        return request(...call)
      }
    }
  })
  beforeEach(() => {
    base = `s3://backups/jobs/${tests++} +ü%20`
    store = new S3Store(base, s3.options)
    relayed = 0
    for (const proxy of proxies) Object.assign(proxy, { requests: 0, rangeBytes: 0, before: () => {} })
  })
  after(async () => {
    await cluster?.close()
    for (const proxy of proxies ?? []) proxy.close()
    await s3?.close()
  })

  const put = (name: string, content: string | Uint8Array) => store.put(name, Buffer.from(content), signal)
  const textOf = async (name: string) => Buffer.from((await store.get(name, signal))!).toString()
  const run = (input: string | string[], options = {}) =>
    cluster.first.runner
      .run({ job: 'word-count', input: fromFiles(input), output: toArray(), reducers: 1, ...options })
      .result()
  const words = async (input: string | string[]) => (await run(input)).output.pairs.map(([word]) => word).join(' ')
  /** The lines of the output, which must have no other objects than `_SUCCESS` lists. */
  const committed = async () => {
    const names = JSON.parse(await textOf('out/_SUCCESS')).files.map(({ name }: { name: string }) => name)
    expect(await store.list('out/', signal)).to.deep.equal(['_SUCCESS', ...names])
    return sortedLines((await Promise.all(names.map((name: string) => textOf(`out/${name}`)))).join(''))
  }

  const json = lines(30_000, (at) => JSON.stringify({ id: at % 7, note: 'x'.repeat(200) }))
  const csv = `id,note\n${lines(30_000, (at) => `${at % 7},"${'x'.repeat(200)}\n${at}"`)}`
  const parquet = (path: string) => {
    const query = `copy (select range % 7 id, md5(range::text) from range(200000)) to '${path}' (row_group_size 20000)`
    expect(spawnSync('duckdb', ['-c', query]).status, 'duckdb').to.equal(0)
    return readFile(path)
  }
  for (const [name, content, maxFetches] of [
    ['a.txt', () => json, 1.1],
    ['a.jsonl', () => json, 1.1],
    ['a.parquet', parquet, 1.1],
    ['a.csv', () => csv, 2.3],
    ['a.json', () => `[${json.trim().replaceAll('\n', ',')}]`, 3.3],
    ['indented.json', () => `[${json.trim().replaceAll('\n', ',\n')}]`, 2.3],
    ['a.csv.gz', () => gzipSync(csv), undefined],
    ['utf-16.csv', () => Buffer.from(`\ufeff${csv}`, 'utf16le'), undefined],
  ] as const)
    it(`reads ${name} like a local file${maxFetches ? ', with each worker fetching its own ranges' : ''}`, async () => {
      const path = join(cluster.directory, name)
      const bytes = await content(path)
      await Promise.all([writeFile(path, bytes), put(name, bytes)])
      const job = { splitBytes: 1_000_000, ...(name !== 'a.txt' && { job: 'count-by', params: { column: 'id' } }) }
      const [found, expected] = [await run(`${base}/${name}`, job), await run(path, { ...job, engine: 'inline' })]
      expect(found).to.deep.include({ output: expected.output, warnings: [] })
      expect(found.stats.maps).to.be.above(4)
      if (maxFetches === undefined) return
      const [planned, one, other] = proxies.map(({ rangeBytes }) => rangeBytes / bytes.length)
      expect(one! + other!, `${found.stats.retried} retries`).to.be.within(0.99, 1)
      expect(planned! + 1).to.be.below(maxFetches)
      expect(relayed).to.equal(0)
    })

  it('matches patterns and directories, also beside local files', async () => {
    const files = { 'in/a.log': 'a', 'in/b.txt': 'b', 'in/x/c.log': 'c', 'in/_d.log': 'd', 'in/e': '', 'in2/f': 'f' }
    for (const [name, text] of Object.entries(files)) await put(name, text)
    const expected = { in: 'a b c', 'in/': 'a b c', 'in/*.log': 'a', '**/*.log': 'a c', 'in{/x,2}': 'c f', 'in/e': '' }
    for (const [path, found] of Object.entries(expected)) expect(await words(`${base}/${path}`), path).to.equal(found)
    await writeFile(join(cluster.directory, 'local'), 'z')
    expect(await words([`${base}/in2`, join(cluster.directory, 'local')])).to.equal('f z')
    for (const path of ['i', 'in/*.csv'])
      expect(await failureOf(run(`${base}/${path}`)))
        .to.include({ code: 'INPUT_UNREADABLE' })
        .and.match(/s3:\/\/backups/)
  })

  it('sends no request for a place that a node does not allow', async () => {
    for (const url of ['s3://backups/jobs2/a', 's3://backups', 's3://backups/job*']) {
      expect(await failureOf(run(url)), url).to.include({ code: 'NOT_ALLOWED' })
      expect(await failureOf(run(base, { output: toFolder(url) })), url).to.include({ code: 'NOT_ALLOWED' })
    }
    expect(await failureOf(run('s3://backups/jobs/../a'))).to.include({ code: 'INVALID_ARGUMENT' })
    expect(proxies[0]!.requests).to.equal(0)
    await new S3Store('s3://backups/jobs-private', s3.options).put('a', Buffer.from('tea'), signal)
    const { output, warnings } = await run('s3://backups/jobs-private/a')
    expect(output.pairs).to.deep.equal([['tea', 1]])
    expect(warnings.join()).to.match(/through the coordinator.*jobStorage.allow/)
    expect([proxies[1]!.requests, proxies[2]!.requests, relayed]).to.deep.equal([0, 0, 1])
  })

  it('takes no other URL for a path', async () => {
    for (const url of ['gs://a/b', 's3a://a/b', 's3:/a/b', 'file:///a']) {
      expect(await failureOf(run(url)), url)
        .to.include({ code: 'INPUT_UNREADABLE' })
        .and.match(/is a URL/)
      expect(await failureOf(run(base, { output: toFolder(url) })), url).to.match(/is a URL/)
      expect(existsSync(dirname(url))).to.equal(false)
    }
  })

  for (const change of ['replaced', 'deleted'])
    it(`fails and leaves no output if an object is ${change} after the plan`, async () => {
      await put('a', 'old')
      for (const proxy of proxies.slice(1))
        proxy.before = () => (change === 'deleted' ? store.delete('a', signal) : put('a', 'new'))
      expect(await failureOf(run(`${base}/a`, { output: toFolder(`${base}/out`) }))).to.include({
        code: 'INPUT_CHANGED',
      })
      expect(await store.list('out/', signal)).to.deep.equal([])
    })

  it('replaces only the output of a job, and only with `overwrite`', async () => {
    const write = (path: string, overwrite: boolean, from = 'in/a') =>
      run(`${base}/${from}`, { output: toFolder(`${base}/${path}`, { overwrite }), reducers: 2 })
    await put('in/a', 'one two')
    expect((await write('out', false)).warnings).to.deep.equal([])
    await put('in/a', 'three')
    expect(await failureOf(write('out', false))).to.include({ code: 'OUTPUT_EXISTS' })
    for (const path of ['in', 'in/a', 'in/a/b'])
      expect(await failureOf(write(path, true)), path).to.include({ code: 'OUTPUT_EXISTS' })
    expect(await failureOf(write('out', true, 'out'))).to.include({ code: 'CYCLIC_INPUT' })
    expect(await committed()).to.deep.equal(['one 1', 'two 1'])
    await write('out/', true)
    expect(await committed()).to.deep.equal(['three 1'])
  })

  it('reads and writes on the command line, also with --resume', () =>
    withProject({}, async (project) => {
      await put('a.txt', 'tea tea')
      const ending = await project.run(
        ['word-count', `${base}/*.txt`, '--out', `${base}/out`, '--resume', 'state'],
        s3.environment,
      )
      expect(ending).to.include({ code: 0, error: '' })
      expect(await committed()).to.deep.equal(['tea\t2'])
    }))

  it('keeps the progress of --resume while the credentials are wrong', () => {
    const library = new URL('../../../src/mapreduce/jobs/word-count.js', import.meta.url)
    const job = `import job from '${library}'
      export default { ...job, name: 'own', reduce(...args) {
        if (!process.env.INTERRUPT) return job.reduce(...args)
        process.kill(process.ppid, 'SIGINT')
        return new Promise(() => {})
      } }`
    return withProject({ 'job.mjs': job }, async (project) => {
      await put('a.txt', 'tea tea')
      const words = ['./job.mjs', `${base}/a.txt`, '--out', `${base}/out`, '--resume', 'state']
      const runWith = (more: object) => project.run(words, { ...s3.environment, ...more })
      expect((await runWith({ INTERRUPT: '1' })).code).to.equal(130)
      for (const secret of ['wrong', ''])
        expect((await runWith({ AWS_SECRET_ACCESS_KEY: secret })).error).to.include('is kept')
      expect((await runWith({})).code).to.equal(0)
      expect(await committed()).to.deep.equal(['tea\t2'])
    })
  })

  describe('the commit', () => {
    /** A coordinator that has uploaded its only part. */
    const writer = async (job: string, epoch: number, text: string, overwrite = true) => {
      const access = new ObjectAccess({ ...proxies[epoch]!.options, allow: [base] })
      const own = { name: 'test', id: job.repeat(32), epoch, directory: join(cluster.directory, 'parts') }
      const sink = new ObjectSink(toFolder(`${base}/out`, { overwrite }), access, own)
      const path = join(await sink.prepare(signal), 'part')
      if (sink.committed) return sink
      await writeFile(path, text)
      await sink.accept(0, path, { bytes: text.length, pairs: 1, checksum: 0 }, signal)
      return sink
    }
    const atCommit = (act: () => unknown) => {
      proxies[1]!.before = ({ method, url }) => {
        if (method !== 'PUT' || !url!.includes('_SUCCESS')) return
        proxies[1]!.before = () => {}
        return act()
      }
    }

    it('keeps the output of a successor that has overtaken a stalled coordinator', async () => {
      const stalled = await writer('a', 1, 'stale')
      atCommit(async () => (await writer('a', 2, 'current')).commit(signal))
      await stalled.commit(signal)
      await stalled.abort()
      expect(await committed()).to.deep.equal(['current'])
    })

    it('keeps the earlier output if the successor has cancelled the job', async () => {
      await (await writer('b', 1, 'earlier')).commit(signal)
      const stalled = await writer('a', 1, 'stale')
      atCommit(async () => (await writer('a', 2, 'cancelled')).abort())
      expect(await failureOf(stalled.commit(signal))).to.include({ code: 'OUTPUT_EXISTS' })
      expect(await committed()).to.deep.equal(['earlier'])
    })

    it('survives a lost response, and is found by the next coordinator', async () => {
      atCommit(() => 'lose response')
      const result = await (await writer('a', 1, 'first', false)).commit(signal)
      expect((await writer('a', 2, 'second', false)).committed).to.deep.equal(result)
      expect(await committed()).to.deep.equal(['first'])
    })

    it('decides which parts a later job reads, and removes those of killed jobs', async () => {
      await writer('a', 1, 'killed')
      expect(await failureOf(run(`${base}/out`))).to.match(/has not succeeded/)
      const { files } = await (await writer('b', 1, 'complete', false)).commit(signal)
      expect(await committed()).to.deep.equal(['complete'])
      await writer('c', 1, 'unfinished')
      for (const path of ['out', 'out/part-*']) expect(await words(`${base}/${path}`)).to.equal('complete')
      await store.delete(`out/${files[0]!.name}`, signal)
      expect(await failureOf(run(`${base}/out`))).to.include({ code: 'INPUT_UNREADABLE' })
    })
  })

  it('continues after the coordinator is killed, on members that share no files and no host name', async function () {
    const unshare = ['--map-root-user', '--mount', '--uts']
    if (spawnSync('unshare', [...unshare, 'true']).status !== 0) notRun(this, '`unshare` cannot create namespaces here')
    const text = lines(200_000, (at) => `tea ${'abcd'[at % 4]}`)
    await put('in/a', text)
    await withTempDirectory(async (directory) => {
      const seeds = await freeAddresses(3)
      const nodes = seeds.map((address, at) => ({ id: `n${at}`, address }))
      // Each member sees only its own directory, at the same path.
      const script = 'hostname "$0" && mount --bind "$TMPDIR/$0" "$TMPDIR" && cd "$TMPDIR" && exec "$@"'
      const program = fileURLToPath(new URL('./isolated-member.js', import.meta.url))
      for (const { id } of nodes) await mkdir(join(directory, id))
      const members = nodes.map(({ id, address: listen }, at) => {
        const jobStorage = { ...proxies[at]!.options, allow: [base] }
        const options = JSON.stringify({ id, listen, location: 'data', bootstrap: { nodes }, jobStorage })
        return spawnChild('unshare', [...unshare, 'sh', '-c', script, id, process.execPath, program, options], {
          env: { ...process.env, TMPDIR: directory },
          stdio: ['ignore', 'inherit', 'inherit', 'ipc'],
        })
      })
      try {
        await Promise.all(members.map((member) => nextMessage(member)))
        let parts = 0
        proxies[0]!.before = ({ url }) => url!.includes('/part-') && ++parts > 3 && new Promise(() => {})
        sendTo(members[0]!, [`${base}/in`, `${base}/out`])
        const jobId = await nextMessage<string>(members[0]!)
        await until(() => parts === 5, 'three parts are uploaded, and two are held')
        await killChild(members[0]!)
        const client = await openNode({ role: 'client', transport: tcp(), seeds })
        const { warnings } = await client
          .job(jobId)
          .result()
          .finally(() => client.close())
        expect(warnings).to.deep.equal([])
        expect(await committed()).to.deep.equal([...[...'abcd'].map((word) => `${word} 50000`), 'tea 200000'])
        expect(await store.list('out/', signal)).to.include(`part-00000-${jobId}-2`)
      } finally {
        await Promise.all(members.map((member) => killChild(member)))
      }
    })
  })
})
