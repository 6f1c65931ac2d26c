/** Tests chains, in which a job reads the output of another job. */
import { mkdtemp, readdir, rm, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { expect } from 'chai'
import { fromItems, fromJob, fromKv, type JobInput, type JobOptions, toArray } from '../../../src/mapreduce/index.js'
import type { Steering } from '../../fixtures/jobs/steered.js'
import { failureOf, until } from '../../support/conditions.js'
import { jobs, RunnerCluster, watch } from '../support/cluster.js'

/** The word with n letters occurs n times. */
const words = Array.from({ length: 60 }, (_, at) => 'a'.repeat(at + 1))
const texts = words.map((_, at) => words.slice(at).join(' '))
const ranking = words.map((word) => [`${word.length}`.padStart(6, '0'), word])

describe('a chain of jobs', () => {
  let cluster: RunnerCluster

  before(async () => {
    const { relay: _relay, ...fewer } = jobs
    cluster = await RunnerCluster.start({ workers: 1, options: (number) => (number === 1 ? { jobs: fewer } : {}) })
    await Promise.all(texts.map((text, at) => cluster.first.kv.put(`text/${at}`, text)))
  })
  after(() => cluster.close())

  const pairsOf = async (job: string, input: JobInput, options: Partial<JobOptions> = {}) =>
    (await cluster.first.runner.run({ job, input, ...options, output: toArray() }).result()).output.pairs

  async function rank(source: JobInput, options: Partial<JobOptions> = {}, steering: Partial<Steering> = {}) {
    const params = { folder: await mkdtemp(join(cluster.directory, 'job-')), ...steering }
    const input = fromJob({ job: 'steered', input: source, params, reducers: 5 })
    const given = { job: 'by-count', input, params, reducers: 3, splitBytes: 10_000, ...options }
    return { job: cluster.first.runner.run({ ...given, output: toArray() }), folder: params.folder }
  }

  it('has one ordered result with the counters of all jobs, in threads and inline', async () => {
    for (const source of [fromItems(texts), fromKv({ prefix: 'text/' })]) {
      const told: unknown[] = []
      for (const engine of ['threads', 'inline'] as const) {
        const { job } = await rank(source, { engine, compress: source.kind === 'kv', splitBytes: 2000 })
        const { output, counters, stats, warnings } = await job.result()
        expect(output.pairs).to.deep.equal(ranking)
        expect({ counters, warnings }).to.deep.equal({ counters: { records: 60, counts: 60 }, warnings: [] })
        expect(stats.inputRecords).to.equal(60)
        told.push([stats.maps, stats.inputBytes, stats.mapPairs, stats.shuffledBytes])
      }
      expect(told[0]).to.deep.equal(told[1])
    }
    expect(await cluster.leftovers()).to.deep.equal([])
  })

  it('passes on any number of values per key, unchanged and in order, on nodes that have all its jobs', async () => {
    const long = 'x'.repeat(600_000)
    const values = ['12', 12, new Date(0), Uint8Array.of(65), long, { a: [null] }]
    const shown = ['12', '12', '"1970-01-01T00:00:00.000Z"', 'A', long, '{"a":[null]}']
    const counts = fromJob({ job: 'word-count', input: fromItems(['a']) })
    const pairs = await pairsOf('relay', fromJob({ job: 'relay', input: counts, params: values }))
    expect(pairs).to.deep.equal(values.map((value, at) => ['all', ['all', shown[at], value]]))
  })

  it('splits values for a job that reads lines, and keeps the order of an intermediate sorted job', async () => {
    const given = fromJob({ job: 'relay', input: fromItems(['']), params: ['f\nb\nd', 'a\ne\nc\nb'] })
    const pairs = await pairsOf('relay', fromJob({ job: 'sort', input: given }))
    expect(pairs.map(([, record]) => (record as string[])[0]).join('')).to.equal('abbcdef')
  })

  it('produces no output for empty input', async () => {
    for (const engine of ['threads', 'inline'] as const)
      expect((await (await rank(fromItems([]), { engine })).job.result()).output.pairs).to.deep.equal([])
  })

  it('names the job and the pair at which it fails, or skips that pair', async () => {
    const input = fromJob({ job: 'relay', input: fromItems(['']), params: ['seven', 7] })
    const options = { params: { folder: cluster.directory }, maxAttempts: 1 }
    expect(String(await failureOf(pairsOf('by-count', input, options)))).to.include('by-count: all: "seven": TypeError')
    expect(await pairsOf('by-count', input, { ...options, skipBadRecords: 1 })).to.deep.equal([['000007', 'all']])
  })

  it('is refused if a job is unknown or invalid, or if the chain is too long', async () => {
    const input = fromItems([''])
    const refusal = async (before: JobInput) => String(await failureOf(pairsOf('relay', before)))
    expect(await refusal(fromJob({ job: 'missing', input }))).to.include('No node has all of the jobs missing, relay')
    expect(await refusal(fromJob({ job: 'relay', input, reducers: 0 }))).to.include('`reducers` must be an integer')
    let long = input
    for (let count = 1; count < 32; count++) long = fromJob({ job: 'relay', input: long, params: [1], reducers: 1 })
    expect(await pairsOf('relay', long)).to.deep.equal([['all', ['all', '1', 1]]])
    expect(await refusal(fromJob({ job: 'relay', input: long }))).to.include('at most 32 jobs')
  })

  it('reruns a map of the first job if its output is missing when the second job needs it', async () => {
    // The job is detached, so that all outputs are in files.
    const { job, folder: directory } = await rank(fromKv({ prefix: 'text/' }), { detached: true }, { gates: ['map-1'] })
    for await (const event of job) if (event.type === 'task-finished' && event.taskId === 'map-0') break
    for (const path of await cluster.leftovers()) if (/map-0-\d+-0$/.test(path)) await rm(path)
    await writeFile(join(directory, 'gate-map-1'), '')
    const { output, stats } = await job.result()
    expect(output.pairs).to.deep.equal(ranking)
    expect(stats.retried).to.be.above(0)
  })

  it("§4.9: recomputes a lost node's outputs for each job, and counts them once", async () => {
    const gates = ['reduce-0', 'reduce-1', 'reduce-2']
    const { job, folder: directory } = await rank(fromItems(texts), {}, { gates })
    const watching = watch(job)
    await until(async () => (await readdir(directory)).filter((name) => name.includes('reduce')).length >= gates.length)
    await cluster.isolate(cluster.nodes[2]!)
    await Promise.all(gates.map((gate) => writeFile(join(directory, `gate-${gate}`), '')))
    const { output, counters } = await job.result()
    expect(output.pairs).to.deep.equal(ranking)
    expect(counters).to.deep.equal({ records: 60, counts: 60 })
    const lost = (await watching).events.flatMap((event) => (event.type === 'worker-lost' ? event.tasks : []))
    expect(lost.filter((task) => task.startsWith('map'))).to.have.length.above(1)
  })
})
