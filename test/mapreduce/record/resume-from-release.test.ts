/** Tests that a job which a real build of the last release began keeps its plan, or starts over. */
import { createHash } from 'node:crypto'
import { existsSync } from 'node:fs'
import { mkdir, readFile, realpath, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { expect } from 'chai'
import { systemRuntime } from '../../../src/base/runtime.js'
import type { RecordKind } from '../../../src/mapreduce/api/data-formats.js'
import { fromFiles, type JobRunner, toArray } from '../../../src/mapreduce/index.js'
import { planFiles } from '../../../src/mapreduce/plan/plan-files.js'
import type { HeldSplit, InputPlan } from '../../../src/mapreduce/plan/splits.js'
import { ModelKV } from '../../../src/testing/model-kv.js'
import { Messenger } from '../../../src/transport/rpc/messenger.js'
import { start } from '../../command/support.js'
import { endOf } from '../../support/child.js'
import { withTempDirectory } from '../../support/directories.js'
import { lastRelease, type ReleasedBuild, releaseCommits, releasedBuild } from '../../support/released-build.js'
import { clusterId, fastTiming, RunnerCluster } from '../support/cluster.js'
import { readFile as readRecords } from '../support/read-file.js'
import { writeTownsJob } from '../support/towns-job.js'

const rows = Array.from({ length: 300 }, (_, id) => ({ id, town: `town ${id % 3}` }))
const csv = `# exported\nid,town\n${rows.map(({ id, town }) => `${id},"${town}"\n`).join('')}`
const bytesOf = ({ splits }: InputPlan) =>
  Promise.all((splits as HeldSplit[]).map(async (split) => Buffer.from(await split.read(0, split.length)).toString()))

describe('a job that the last release began', () => {
  let old: ReleasedBuild
  before(async function () {
    this.timeout(120_000)
    old = await releasedBuild(this, releaseCommits[lastRelease])
  })

  const files: [string, RecordKind, string][] = [
    ['CSV', 'csv', csv],
    ['JSON Lines', 'json-file', rows.map((row) => JSON.stringify(row)).join('\n')],
    ['a JSON array', 'json-file', JSON.stringify(rows, null, 2)],
  ]
  for (const [name, records, content] of files) {
    it(`keeps its plan of ${name}`, () =>
      withTempDirectory(async (directory) => {
        const path = join(directory, 'input')
        await writeFile(path, content)
        const options = { splitBytes: 500, maxTasks: 1000, records, signal: new AbortController().signal }
        const released = await old.load<{ planFiles: typeof planFiles }>('mapreduce/plan/plan-files.js')
        const earlier = await released.planFiles([path], undefined, options, { directory })
        const current = await planFiles([path], undefined, options, { directory })
        expect(current.splits.length).to.be.greaterThan(1)
        expect(await bytesOf(current)).to.deep.equal(await bytesOf(earlier))
        expect(current.source!.digest).to.deep.equal(earlier.source!.digest)
      }))
  }

  it('starts over if its input was divided by the rules of protocol version 1', async () => {
    const cluster = await RunnerCluster.start({ nodes: 0, workers: 1, options: () => ({ jobs }) })
    const jobs = await writeTownsJob(cluster.directory)
    const [nodeId, runtime, path] = ['node-0', systemRuntime, join(cluster.directory, 'towns.csv')]
    const messenger = new Messenger({ transport: cluster.network.transport(nodeId), runtime, clusterId, nodeId })
    try {
      await Promise.all([writeFile(path, csv), messenger.open()])
      const released = await old.load<{ JobRunner: typeof JobRunner }>('mapreduce/index.js')
      const placement = { shards: 1, protocolVersion: async () => 1, isScattered: () => false, holdersOf: () => [] }
      const runner = new released.JobRunner({
        messenger,
        kv: new ModelKV({ runtime, store: cluster.store }),
        nodeId,
        jobs,
        workers: 1,
        temporaryFolder: join(cluster.directory, 'temporary-0'),
        timing: fastTiming,
        peers: () => [{ id: nodeId, address: messenger.address }],
        placement: placement as never,
      })
      const job = runner.run({
        job: 'towns',
        input: fromFiles(path),
        output: toArray(),
        splitBytes: 100,
        detached: true,
      })
      job.result().catch(() => {})
      for await (const event of job) if (event.type === 'progress' && event.done >= 5) break
      await runner.close()
      await messenger.close()

      const { output, warnings } = await (await cluster.add()).runner.job(job.jobId).result()
      expect(output)
        .to.have.property('pairs')
        .with.deep.members([0, 1, 2].map((town) => [`town ${town}`, 100]))
      expect(warnings).to.include('The job started over. An earlier release had divided its input by other rules')
    } finally {
      await messenger.close()
      await cluster.close()
    }
  })

  it('fails a task that gets a piece of protocol version 1, even if it may skip bad records', async () => {
    const error = await readRecords('\x1esep=,\nid,town\n1,Oslo\n', 'csv', { skips: true }).catch((error) => error)
    expect(error.message).to.include('divided by the rules of 0.1.0')
  })

  it('is resumed by the same command with a built-in job, and by no other', () =>
    withTempDirectory(async (temporary) => {
      const cwd = await realpath(temporary)
      const state = join(cwd, 'work', '_quorate-run')
      await mkdir(state, { recursive: true })
      await writeFile(join(cwd, 'towns.csv'), csv)
      const original = process.cwd()
      process.chdir(cwd)
      try {
        const store = await old.openLocal({
          location: join(state, 'store'),
          shards: 1,
          temporaryFolder: state,
          workers: 1,
        })
        const job = store.mapReduce({
          job: 'count-by',
          params: { column: 'town' },
          input: old.fromFiles(['towns.csv']),
          output: old.toFolder('out', { format: 'tsv' }),
          splitBytes: 50,
          detached: true,
        })
        job.result().catch(() => {})
        await writeFile(join(state, 'job'), `${job.jobId} ${createHash('sha256').digest('hex')}`)
        for await (const event of job) if (event.type === 'progress' && event.done >= 5) break
        await store.close()
      } finally {
        process.chdir(original)
      }
      expect(existsSync(join(cwd, 'out'))).to.equal(false)
      const run = (column: string) =>
        endOf(start(cwd, 'run', 'count-by', column, 'towns.csv', '--out', 'out', '--resume', 'work', '--json'))
      expect((await run('id')).error).to.include('holds the state of another command')
      const { out, error } = await run('town')
      expect(error).to.equal('')
      // The command would have planned a single task.
      expect(JSON.parse(out).stats.maps).to.be.greaterThan(50)
      const parts = await Promise.all(
        [0, 1, 2, 3, 4, 5, 6, 7].map((part) => readFile(join(cwd, 'out', `part-0000${part}`), 'utf8')),
      )
      expect(parts.join('').trim().split('\n').sort()).to.deep.equal(['town 0\t100', 'town 1\t100', 'town 2\t100'])
    }))
})
