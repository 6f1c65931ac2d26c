/** Tests a running job's record in the store, and how the next coordinator recovers the job's output. */

import { mkdir, readdir, readFile, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { expect } from 'chai'
import { InvalidArgumentError } from '../../../src/base/errors.js'
import { systemRuntime } from '../../../src/base/runtime.js'
import { checkJob } from '../../../src/mapreduce/api/job-options.js'
import type { JobOptions } from '../../../src/mapreduce/index.js'
import { openOutput, toFolder } from '../../../src/mapreduce/index.js'
import { DirectorySink } from '../../../src/mapreduce/output/directory-sink.js'
import { KvSink } from '../../../src/mapreduce/output/kv-sink.js'
import { successText } from '../../../src/mapreduce/output/output-directory.js'
import { countsOf, withCounts } from '../../../src/mapreduce/plan/reduce-tasks.js'
import { type JournalEntry, specMessage } from '../../../src/mapreduce/protocol/record-messages.js'
import { JobMovedError, JobRecord, type RecordOptions, readRecord } from '../../../src/mapreduce/record/job-record.js'
import { jobOf, specOf } from '../../../src/mapreduce/record/job-spec.js'
import { ModelKV } from '../../../src/testing/model-kv.js'
import { ModelStore } from '../../../src/testing/model-store.js'
import { failureOf, until } from '../../support/conditions.js'
import { withTempDirectory } from '../../support/directories.js'

const jobId = '0123456789abcdef0123456789abcdef'
const planned = (elapsedMs: number): JournalEntry => ({
  kind: 'planned',
  digest: undefined,
  latest: [],
  ranges: [],
  splits: 0,
  isLasting: true,
  elapsedMs,
})

describe('the record of a job', () => {
  const spec = (params: unknown = null) =>
    specOf(
      checkJob({ job: 'test', input: { kind: 'kv', prefix: 'in/' }, output: toFolder('out'), params } as JobOptions),
    )

  function start(claimMs = 60_000) {
    const store = new ModelStore()
    const kv = (): ModelKV => new ModelKV({ runtime: systemRuntime, store })
    const options = (nodeId: string): RecordOptions => ({
      kv: kv(),
      runtime: systemRuntime,
      timing: { claimMs, keepMs: 60_000 },
      jobId,
      nodeId,
      address: nodeId,
    })
    return { kv: kv(), options }
  }
  const orphanOf = async (kv: ModelKV) => (await readRecord(kv, jobId)).orphan!

  it('contains every option that affects the output of tasks', () => {
    const input = { kind: 'kv', prefix: Buffer.from('in/') } as const
    const given = { reducers: 3, splitBytes: 4, maxAttempts: 5, skipBadRecords: 6, backupAfterMs: 7, compress: true }
    const job = checkJob({ job: 'test', input, output: { kind: 'array', maxBytes: 8 }, ...given } as JobOptions)
    const recorded = jobOf(specMessage.decode(specMessage.encode(specOf(job))))
    expect(withCounts(recorded, countsOf(job))).to.deep.equal(job)
  })

  it('can be released while a flush is queued behind a write in flight', async () => {
    const { kv, options } = start()
    const record = JobRecord.begin(options('a'), spec(), () => {})
    record.append(planned(1))
    record.flushSoon()
    await record.release()
    expect((await JobRecord.takeOver(options('b'), await orphanOf(kv)))?.journal).to.deep.equal([planned(1)])
  })

  it('cannot be begun by a second node after the job has ended', async () => {
    const { options } = start()
    await JobRecord.begin(options('a'), spec(), () => {}).end([Buffer.from('result')])
    expect(await failureOf(JobRecord.begin(options('b'), spec(), () => {}).flush())).to.be.instanceOf(JobMovedError)
  })

  it('is taken over by one node, which reads all recorded progress, and the old owner is fenced', async () => {
    const { kv, options } = start()
    let moved = 0
    const first = JobRecord.begin(options('a'), spec(), () => moved++)
    first.append(planned(1))
    await first.flush()
    const orphan = await orphanOf(kv)
    expect(await JobRecord.takeOver(options('b'), orphan), 'while it has an owner').to.equal(undefined)
    await kv.delete(`quorate/job/{${jobId}}/claim`)
    const next = await Promise.all(['b', 'c', 'd'].map((id) => JobRecord.takeOver(options(id), orphan)))
    const [second, ...others] = next.filter((record) => record !== undefined)
    expect(others).to.deep.equal([])
    expect(second?.epoch).to.equal(2)
    expect(second?.journal).to.deep.equal([planned(1)])
    first.append(planned(2))
    expect(await failureOf(first.flush())).to.be.instanceOf(JobMovedError)
    expect(await failureOf(first.end([Buffer.from('wrong')]))).to.be.instanceOf(JobMovedError)
    expect(moved).to.equal(1)
    await second?.end([Buffer.from('right'), Buffer.from('piece')])
    const left: string[] = []
    for await (const { key, value } of kv.scan()) left.push(`${Buffer.from(key)} ${Buffer.from(value)}`)
    const base = `quorate/job/{${jobId}}`
    expect(left).to.deep.equal([`${base}/end right`, `${base}/end/0 piece`])
    expect(await kv.ttlMs(`${base}/end`)).to.be.below(60_001)
  })

  it('returns to its owner after a stall if no other node has taken ownership', async () => {
    const { kv, options } = start()
    const record = JobRecord.begin(options('a'), spec(), () => expect.fail('it is still its own'))
    await record.flush()
    await kv.delete(`quorate/job/{${jobId}}/claim`)
    record.append(planned(1))
    await record.flush()
    expect((await readRecord(kv, jobId)).owner?.nodeId).to.equal('a')
    await record.end([])
    expect(await kv.count()).to.equal(0)
  })

  it('expires if no node owns it', async () => {
    const { kv, options } = start(100)
    const record = JobRecord.begin({ ...options('a'), timing: { claimMs: 100, keepMs: 300 } }, spec(), () => {})
    await record.flush()
    await record.release()
    await until(async () => (await kv.count()) === 0, 'nothing is left')
  })

  it("reports an error if it is too large for the store, and stores only the job's outcome", async () => {
    const { kv, options } = start()
    const small = new ModelKV({ runtime: systemRuntime, store: kv.store })
    small.txn = async (request, more) => {
      for (const operation of request.then ?? [])
        if ('put' in operation && operation.value.length > 1000)
          throw new InvalidArgumentError('too large', 'VALUE_TOO_LARGE')
      return kv.txn(request, more)
    }
    const record = JobRecord.begin({ ...options('a'), kv: small }, spec('x'.repeat(2000)), () => {})
    await record.flush()
    expect(record.writeError).to.be.instanceOf(Error)
    expect(await kv.count()).to.equal(0)
    await record.end([Buffer.from('end')])
    expect(await kv.count()).to.equal(1)
  })
})

describe('the output of a job that is taken over', () => {
  const info = { bytes: 4, pairs: 1, checksum: 7 }
  const { signal } = new AbortController()

  it('in a directory keeps its parts, and the old coordinator cannot commit', () =>
    withTempDirectory(async (directory) => {
      const output = toFolder(join(directory, 'out'))
      const sink = (epoch: number) =>
        new DirectorySink(output, { name: 'test', id: jobId, directory: join(directory, `job-${epoch}`), epoch })
      const [first, second, third] = [sink(1), sink(2), sink(3)] as const
      const part = join(await first.prepare(), 'collected')
      await writeFile(part, 'a 1\n')
      await first.accept(0, part, info)
      await second.prepare()
      expect(await second.restore(0, info)).to.equal(true)
      expect(await second.restore(1, info)).to.equal(false)
      expect(await failureOf(first.commit())).to.include({ code: 'ENOENT' })
      const result = await second.commit()
      await third.prepare()
      expect(third.committed).to.deep.equal(result)
      expect(await readFile(join(directory, 'out', 'part-00000'), 'utf8')).to.equal('a 1\n')
      expect((await readdir(directory)).sort()).to.deep.equal(['job-1', 'job-2', 'out'])
    }))

  it('in a directory restores the earlier output that an overwrite had moved aside', () =>
    withTempDirectory(async (directory) => {
      const path = join(directory, 'out')
      await mkdir(join(directory, `.out.${jobId}.old`))
      await writeFile(join(directory, `.out.${jobId}.old`, '_SUCCESS'), successText('earlier', 'e'.repeat(32), []))
      const output = toFolder(path, { overwrite: true })
      const second = new DirectorySink(output, { name: 'test', id: jobId, directory: join(directory, 'job'), epoch: 2 })
      await second.prepare()
      expect(await readdir(path)).to.deep.equal(['_SUCCESS'])
      await second.abort()
      expect((await readdir(directory)).sort()).to.deep.equal(['job', 'out'])
    }))

  it('in the store can be neither committed nor rolled back by the old coordinator', () =>
    withTempDirectory(async (directory) => {
      const kv = new ModelKV({ runtime: systemRuntime })
      const timing = { renewMs: 60_000, expiryMs: 60_000 }
      const sink = (nodeId: string, isContinued: boolean) => {
        const lock = { kv, prefix: 'out/', generation: jobId, nodeId, job: 'test', runtime: systemRuntime, timing }
        const options = { lock, directory: join(directory, nodeId), jobId, keys: 'text' as const, isContinued }
        return new KvSink({ kind: 'kv', prefix: 'out/', overwrite: false }, options)
      }
      const [first, second, third] = [sink('a', false), sink('b', true), sink('c', true)] as const
      /** Gives a sink a part with one pair, whose key is one letter and whose value is 1. */
      const collect = async (to: KvSink, key: string) => {
        const path = join(await to.prepare(signal), 'part')
        await writeFile(path, `\x01${key}\x01\x01`)
        await to.accept(0, path, info)
      }
      await collect(first, 'z')
      await collect(second, 'k')
      expect(await failureOf(first.commit(signal))).to.include({ code: 'OUTPUT_EXISTS' })
      await first.abort()
      const { fence } = await second.commit(signal)
      await third.prepare(signal)
      expect(third.committed).to.deep.equal({ kind: 'kv', generation: jobId, fence, pairs: 1 })
      // The old coordinator has written its block before it found out that it had lost the lock.
      expect(await Array.fromAsync((await openOutput(kv, 'out/')).scan())).to.deep.equal([['k', 1]])
      expect(await kv.count({ prefix: 'out/data/' })).to.equal(1)
    }))
})
