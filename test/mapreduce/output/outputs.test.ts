/** Tests that an output is committed atomically and once, and that an unfinished job leaves nothing behind. */
import { mkdir, readdir, readFile, stat, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { crc32 } from 'node:zlib'
import { expect } from 'chai'
import { UnavailableError } from '../../../src/base/errors.js'
import { systemRuntime } from '../../../src/base/runtime.js'
import {
  fromItems,
  JobCancelledError,
  JobFailedError,
  OutputExistsError,
  openOutput,
  toArray,
  toFolder,
  toKv,
} from '../../../src/mapreduce/index.js'
import { DirectorySink } from '../../../src/mapreduce/output/directory-sink.js'
import { generationPrefix } from '../../../src/mapreduce/output/generations.js'
import { manifestKey, manifestMessage, readManifest, writeManifestIf } from '../../../src/mapreduce/output/manifest.js'
import { OutputReader } from '../../../src/mapreduce/output/open-output.js'
import type { ModelKV } from '../../../src/testing/model-kv.js'
import { until } from '../../support/conditions.js'
import { type RunnerCluster, readParts, watch } from '../support/cluster.js'
import { reusedClusters } from '../support/reused-clusters.js'

/** With two reducers, `a` is in part 0 and the others are in part 1. */
const texts = ['a two three', 'two three', 'three']
const counts = [
  ['a', 1],
  ['three', 3],
  ['two', 2],
] as const

describe('job output', () => {
  let cluster: RunnerCluster
  let directory: string

  const clusters = reusedClusters()
  const twoNodes = { nodes: 2, workers: 1 }

  beforeEach(async () => {
    cluster = await clusters.open(twoNodes)
    directory = join(cluster.directory, 'steering')
  })

  const steered = { job: 'steered', splitBytes: 1, reducers: 2, backoff: { initialMs: 1 } }
  const input = (): ReturnType<typeof fromItems> => fromItems(texts)
  const failing = (): unknown => ({ folder: directory, faults: { 'reduce-1': 'throw' } })
  const gated = (): unknown => ({ folder: directory, gates: ['reduce-1'] })
  const openGate = (): Promise<void> => writeFile(join(directory, 'gate-reduce-1'), '')
  const gateReached = (): Promise<void> =>
    until(
      async () => (await readdir(directory).catch(() => [])).some((name) => name.startsWith('started-reduce-1')),
      'the last reduce has begun',
    )
  const thrown = (task: Promise<unknown>): Promise<unknown> =>
    task.then(
      () => undefined,
      (error: unknown) => error,
    )

  describe('to a directory', () => {
    const out = (): string => join(cluster.directory, 'out')
    const siblings = async (): Promise<string[]> =>
      (await readdir(cluster.directory)).filter((name) => name.includes('out'))

    it('has parts and a manifest with their sizes, pairs and checksums', async () => {
      const { output } = await cluster.first.runner
        .run({ ...steered, input: input(), output: toFolder(out()), params: { folder: directory } })
        .result()
      expect((await readdir(out())).sort()).to.deep.equal(['_SUCCESS', 'part-00000', 'part-00001'])
      const manifest = JSON.parse(await readFile(join(out(), '_SUCCESS'), 'utf8'))
      expect(manifest).to.include({ format: 1, job: 'steered' })
      expect(manifest.files).to.deep.equal(output.files)
      for (const { name, bytes, checksum, pairs } of output.files) {
        const content = await readFile(join(out(), name))
        expect(content.length).to.equal(bytes)
        expect(crc32(content)).to.equal(checksum)
        expect(content.toString().split('\n').length - 1).to.equal(pairs)
      }
      expect(await siblings()).to.deep.equal(['out'])
    })

    it('§4.5, M3: appears only when the job succeeds, and leaves nothing if it fails', async () => {
      const job = cluster.first.runner.run({ ...steered, input: input(), output: toFolder(out()), params: failing() })
      for await (const event of job)
        if (event.type === 'task-failed') expect(await stat(out()).catch(({ code }) => code)).to.equal('ENOENT')
      expect(await thrown(job.result())).to.be.instanceOf(JobFailedError)
      expect(await siblings()).to.deep.equal([])
    })

    it('is refused if the path is occupied, and leaves the existing content unchanged', async () => {
      await mkdir(out())
      await writeFile(join(out(), 'mine'), 'precious')
      const job = cluster.first.runner.run({
        ...steered,
        input: input(),
        output: toFolder(out()),
        params: { folder: directory },
      })
      expect(await thrown(job.result())).to.be.instanceOf(OutputExistsError)
      expect(await readdir(out())).to.deep.equal(['mine'])
      // No task has run.
      expect(await readdir(directory).catch(() => [])).to.deep.equal([])
      await writeFile(join(cluster.directory, 'file'), '')
      expect(
        await thrown(
          cluster.first.runner
            .run({ ...steered, input: input(), output: toFolder(join(cluster.directory, 'file')) })
            .result(),
        ),
      ).to.be.instanceOf(OutputExistsError)
    })

    it('M1: is refused for the later of two jobs that finish with the same output', async () => {
      const slow = cluster.first.runner.run({ ...steered, input: input(), output: toFolder(out()), params: gated() })
      await gateReached()
      const other = join(cluster.directory, 'steering-2')
      await (cluster.nodes[1] as (typeof cluster.nodes)[0]).runner
        .run({ ...steered, input: fromItems(['fast']), output: toFolder(out()), params: { folder: other } })
        .result()
      await openGate()
      expect(await thrown(slow.result())).to.be.instanceOf(OutputExistsError)
      expect((await readParts(out())).all).to.equal('fast 1\n')
      expect(await siblings()).to.deep.equal(['out'])
    })

    it('discards partly collected files when a new coordinator takes over', async () => {
      const sinkOf = (epoch: number) =>
        new DirectorySink(toFolder(out()), {
          name: 'steered',
          id: 'a'.repeat(32),
          directory: join(cluster.directory, 'own'),
          epoch,
        })
      const earlier = await sinkOf(1).prepare()
      for (const name of ['part-00000', 'collected-1-1']) await writeFile(join(earlier, name), '')
      const sink = sinkOf(2)
      expect(await readdir(await sink.prepare())).to.deep.equal(['part-00000'])
      await sink.abort()
    })

    it('replaces an earlier output with overwrite, but only when the job succeeds', async () => {
      const first = { ...steered, output: toFolder(out(), { overwrite: true }) }
      await cluster.first.runner.run({ ...first, input: fromItems(['old']), params: { folder: directory } }).result()
      const job = cluster.first.runner.run({
        ...first,
        input: input(),
        params: { ...(failing() as object), folder: `${directory}-2` },
      })
      expect(await thrown(job.result())).to.be.instanceOf(JobFailedError)
      expect((await readParts(out())).all).to.equal('old 1\n')
      await cluster.first.runner.run({ ...first, input: input(), params: { folder: `${directory}-3` } }).result()
      expect((await readParts(out())).all.split('\n').sort()).to.deep.equal(['', 'a 1', 'three 3', 'two 2'])
      expect(await siblings()).to.deep.equal(['out'])
    })
  })

  describe('to an array', () => {
    it('returns the pairs in the order of the parts', async () => {
      const { output, stats } = await cluster.first.runner
        .run({ ...steered, input: input(), output: toArray(), params: { folder: directory } })
        .result()
      expect([...output.pairs].sort()).to.deep.equal(counts)
      expect(stats).to.include({
        maps: 3,
        reducers: 2,
        attempts: 5,
        retried: 0,
        inputRecords: 3,
        mapPairs: 6,
        outputPairs: 3,
      })
    })

    it('fails if it exceeds maxBytes', async () => {
      const job = cluster.first.runner.run({
        ...steered,
        input: input(),
        output: toArray({ maxBytes: 5 }),
        params: { folder: directory },
      })
      const error = await thrown(job.result())
      expect(error).to.be.instanceOf(JobFailedError).with.property('code', 'OUTPUT_FAILED')
    })
  })

  describe('to the store', () => {
    const prefix = 'counts/'
    const output = (overwrite = false): ReturnType<typeof toKv> => toKv({ prefix, overwrite })
    const allKeys = async (): Promise<string[]> => {
      const keys: string[] = []
      for await (const { key } of cluster.first.kv.scan({ prefix })) keys.push(Buffer.from(key).toString())
      return keys
    }
    const blockKeys = async () => (await allKeys()).filter((key) => key.startsWith(`${prefix}data/`))
    /** A job writes its blocks only after its last task, where no gate can hold it. */
    const putBlockOf = ({ jobId }: { jobId: string }) => cluster.first.kv.put(`${prefix}data/${jobId}/block`, '')
    const openedPairs = async (): Promise<unknown[]> => {
      const pairs: unknown[] = []
      for await (const pair of (await openOutput(cluster.first.kv, prefix)).scan()) pairs.push(pair)
      return pairs
    }

    it('is read with openOutput: by key, in order, in ranges, backwards', async () => {
      const { output: result } = await cluster.first.runner
        .run({ ...steered, input: input(), output: output(), params: { folder: directory } })
        .result()
      const opened = await openOutput<number>((cluster.nodes[1] as (typeof cluster.nodes)[0]).kv, prefix)
      expect(opened).to.include({ pairs: 3, job: 'steered', generation: result.generation, fence: result.fence })
      expect(await opened.get('three')).to.equal(3)
      expect(await opened.get('four')).to.equal(undefined)
      expect(await openedPairs()).to.deep.equal(counts)
      const collect = async (options: object): Promise<unknown[]> => {
        const pairs: unknown[] = []
        for await (const pair of opened.scan(options)) pairs.push(pair)
        return pairs
      }
      expect(await collect({ prefix: 't', limit: 1 })).to.deep.equal([['three', 3]])
      expect(await collect({ gte: 'p', lt: 'tw' })).to.deep.equal([['three', 3]])
      expect(await collect({ reverse: true })).to.deep.equal([...counts].reverse())
    })

    it('M3: nothing can be opened before the commit, and nothing is left when the job fails or is cancelled', async () => {
      const slow = cluster.first.runner.run({ ...steered, input: input(), output: output(), params: gated() })
      await gateReached()
      await putBlockOf(slow)
      expect(await thrown(openOutput(cluster.first.kv, prefix)))
        .to.be.instanceOf(UnavailableError)
        .with.property('code', 'NO_OUTPUT')
      await slow.cancel('no longer wanted')
      expect(await thrown(slow.result()))
        .to.be.instanceOf(JobCancelledError)
        .with.property('cause', 'no longer wanted')
      expect(await allKeys()).to.deep.equal(['counts/manifest'])
      const failed = cluster.first.runner.run({
        ...steered,
        input: input(),
        output: output(),
        params: { ...(failing() as object), folder: `${directory}-2` },
      })
      expect(await thrown(failed.result())).to.be.instanceOf(JobFailedError)
      expect(await allKeys()).to.deep.equal(['counts/manifest'])
      expect(await thrown(openOutput(cluster.first.kv, prefix))).to.be.instanceOf(UnavailableError)
    })

    it('replaces an earlier generation atomically, with a higher fence, and removes it', async () => {
      await cluster.first.runner
        .run({ ...steered, input: fromItems(['old']), output: output(), params: { folder: directory } })
        .result()
      const opened = await openOutput<number>(cluster.first.kv, prefix)
      const again = cluster.first.runner.run({
        ...steered,
        input: input(),
        output: output(),
        params: { folder: directory },
      })
      expect(await thrown(again.result())).to.be.instanceOf(OutputExistsError)
      const { output: next } = await cluster.first.runner
        .run({ ...steered, input: input(), output: output(true), params: { folder: directory } })
        .result()
      expect(next.fence).to.be.greaterThan(opened.fence)
      expect(await openedPairs()).to.deep.equal(counts)
      // A reader that opened the earlier generation switches to the new one.
      expect(await opened.get('a')).to.equal(1)
      expect(opened.generation).to.equal(next.generation)
      expect(await blockKeys()).to.have.length(1)
    })

    it('fails a scan whose generation was replaced meanwhile', async () => {
      await cluster.first.runner
        .run({ ...steered, input: input(), output: output(), params: { folder: directory } })
        .result()
      const opened = await openOutput(cluster.first.kv, prefix)
      const scan = opened.scan()
      await scan.next()
      await cluster.first.runner
        .run({ ...steered, input: fromItems(['new']), output: output(true), params: { folder: directory } })
        .result()
      const rest = (async () => {
        for await (const _ of scan);
      })()
      expect(await thrown(rest))
        .to.be.instanceOf(UnavailableError)
        .with.property('code', 'OUTPUT_REPLACED')
      expect(await openedPairs()).to.deep.equal([['new', 1]])
    })

    it('M1: refuses a second job at the same prefix until the first has died', async () => {
      const slow = cluster.first.runner.run({ ...steered, input: input(), output: output(), params: gated() })
      await gateReached()
      const second = cluster.nodes[1] as (typeof cluster.nodes)[0]
      const refused = second.runner.run({
        ...steered,
        input: fromItems(['second']),
        output: output(true),
        params: { folder: `${directory}-2` },
      })
      expect(await thrown(refused.result())).to.be.instanceOf(OutputExistsError)
      // The first job has written data. Its renewals are now blocked, so all other nodes consider it dead.
      await putBlockOf(slow)
      cluster.first.kv.cut = 'both'
      const taken = second.runner.run({
        ...steered,
        input: fromItems(['second']),
        output: output(),
        params: { folder: `${directory}-2` },
      })
      await taken.result()
      expect(await thrown(openOutput(second.kv, prefix).then((opened) => opened.get('second')))).to.equal(undefined)
      // The first job resumes. Its commit must fail, and none of its data may remain.
      cluster.first.kv.cut = 'none'
      await openGate()
      expect(await thrown(slow.result())).to.be.instanceOf(OutputExistsError)
      expect(await openedPairs()).to.deep.equal([['second', 1]])
      expect(await blockKeys()).to.have.length(1)
    })

    it('M8: is cleaned up by the next job after a crash', async () => {
      const dead = 'd'.repeat(32)
      const { kv } = cluster.first
      const unclaimed = await readManifest(kv, prefix)
      await writeManifestIf(kv, prefix, unclaimed, unclaimed.manifest, () => false, undefined)
      for (let number = 0; number < 100; number++)
        await kv.put(Buffer.concat([generationPrefix(prefix, dead), Buffer.from(`key-${number}`)]), 'left')
      await cluster.first.runner
        .run({ ...steered, input: input(), output: output(), params: { folder: directory } })
        .result()
      expect(await blockKeys()).to.have.length(1)
    })

    it('hazard w7: commits once over a store that loses, delays and refuses requests and replies', async () => {
      for (const { kv } of cluster.nodes)
        kv.faults = {
          ...kv.faults,
          maximumDelayMs: 5,
          requestLost: 0.1,
          replyLost: 0.2,
          slow: 0.1,
          slowMs: 300,
          refused: 0.05,
        }
      const job = cluster.first.runner.run({
        ...steered,
        input: input(),
        output: output(),
        params: { folder: directory },
      })
      const { output: result } = await job.result()
      for (const { kv } of cluster.nodes)
        kv.faults = { ...kv.faults, maximumDelayMs: 0, requestLost: 0, replyLost: 0, slow: 0, refused: 0 }
      expect(await openedPairs()).to.deep.equal(counts)
      expect((await readManifest(cluster.first.kv, prefix)).manifest.current).to.include({
        generation: result.generation,
        pairs: 3,
      })
    })

    it('hazard w7: waits for a store that is unavailable at the commit', async () => {
      const { kv } = cluster.first
      const { put } = kv
      clusters.doNotReuse()
      let isPartitioned = false
      // The store stops responding at exactly the write that commits, and recovers later.
      kv.put = async function (this: ModelKV, key, value, options) {
        const isCommit =
          Buffer.compare(Buffer.from(key as Uint8Array), Buffer.from(manifestKey(prefix))) === 0 &&
          manifestMessage.decode(value as Uint8Array).current !== undefined
        if (isCommit && !isPartitioned) {
          isPartitioned = true
          kv.cut = 'replies'
          systemRuntime.schedule(1500, () => {
            kv.cut = 'none'
          })
        }
        return put.call(this, key, value, { ...options, timeoutMs: 300 })
      }
      const result = await cluster.first.runner
        .run({ ...steered, input: input(), output: output(), params: { folder: directory } })
        .result()
      expect(isPartitioned).to.equal(true)
      expect(await openedPairs()).to.deep.equal(counts)
      expect((await openOutput(kv, prefix)).generation).to.equal(result.output.generation)
    })

    it('hazard E1.31: treats output keys only as data, whatever they contain', async () => {
      const job = { ...steered, job: 'faulty', input: fromItems(['a']), params: { how: 'path as key' }, reducers: 1 }
      await cluster.first.runner.run({ ...job, output: output() }).result()
      expect(await (await openOutput(cluster.first.kv, prefix)).get('../../etc/passwd')).to.equal(1)
      const out = join(cluster.directory, 'out')
      await cluster.first.runner.run({ ...job, output: toFolder(out) }).result()
      expect((await readParts(out)).all).to.equal('../../etc/passwd 1\na 1\n')
      expect((await readdir(out)).sort()).to.deep.equal(['_SUCCESS', 'part-00000'])
    })

    it('hazard E1.34: refuses a manually written manifest', async () => {
      await cluster.first.kv.put(manifestKey(prefix), 'not a manifest')
      const error = await thrown(openOutput(cluster.first.kv, prefix))
      expect(error).to.have.property('code', 'MALFORMED')
      const { error: refused } = await watch(
        cluster.first.runner.run({ ...steered, input: input(), output: output(), params: { folder: directory } }),
      )
      expect(refused).to.have.property('code', 'OUTPUT_EXISTS')
    })

    it('opens as an OutputReader that preserves binary keys', async () => {
      await cluster.first.runner
        .run({ job: 'byte-keys', input: fromItems(['abab']), output: output(), reducers: 2 })
        .result()
      const opened = await openOutput(cluster.first.kv, prefix)
      expect(opened).to.be.instanceOf(OutputReader)
      const pairs: unknown[] = []
      for await (const [key, value] of opened.scan()) pairs.push([Buffer.from(key as Uint8Array).toString(), value])
      expect(pairs).to.deep.equal([
        ['ab', 2],
        ['ba', 1],
      ])
      expect(await opened.get(Buffer.from('ab'))).to.equal(2)
    })
  })
})
