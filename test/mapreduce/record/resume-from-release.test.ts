/** Tests that the tasks of one run never come from builds of two protocol versions, and that old runs are resumed. */
import { createHash } from 'node:crypto'
import { existsSync } from 'node:fs'
import { mkdir, readFile, realpath, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { expect } from 'chai'
import { systemRuntime } from '../../../src/base/runtime.js'
import { fromFiles, type JobInput, toArray } from '../../../src/mapreduce/index.js'
import type { JobRunner } from '../../../src/mapreduce/runner.js'
import { ModelKV } from '../../../src/testing/model-kv.js'
import { Messenger } from '../../../src/transport/rpc/messenger.js'
import { start } from '../../command/support.js'
import { endOf } from '../../support/child.js'
import { failureOf } from '../../support/conditions.js'
import { withTempDirectory } from '../../support/directories.js'
import { releaseCommits, releasedBuild } from '../../support/released-build.js'
import { useNextRelease } from '../../support/releases.js'
import { clusterId, fastTiming, RunnerCluster } from '../support/cluster.js'
import { writeTownsJob } from '../support/towns-job.js'

const rows = Array.from({ length: 300 }, (_, id) => ({ id, town: `town ${id % 3}` }))
const csv = `# exported\nid,town\n${rows.map(({ id, town }) => `${id},"${town}"\n`).join('')}`

type Nodes = Record<'other' | 'current', JobRunner>

describe('a job beside another release', () => {
  const next = useNextRelease()

  const counts = [0, 1, 2].map((town) => [`town ${town}`, 100])

  /** Runs a test with a node of each build. Only the members are peers, and so run tasks. */
  async function withNodes(
    members: () => string[],
    test: (nodes: Nodes & { input: JobInput; closeOther(): Promise<void> }) => Promise<void>,
  ) {
    const nodes = {} as Nodes
    const peers = () => members().map((id) => ({ id, address: id }))
    const cluster = await RunnerCluster.start({ nodes: 0, workers: 1, options: () => ({ jobs, peers }) })
    const jobs = await writeTownsJob(cluster.directory)
    const [nodeId, runtime, path] = ['other', systemRuntime, join(cluster.directory, 'towns.csv')]
    const messenger = new Messenger({ transport: cluster.network.transport(nodeId), runtime, clusterId, nodeId })
    await Promise.all([writeFile(path, csv), messenger.open()])
    const released = (await next.load('mapreduce/runner.js')) as { JobRunner: typeof JobRunner }
    const kv = new ModelKV({ runtime, store: cluster.store })
    const temporaryFolder = join(cluster.directory, 'other')
    nodes.other = new released.JobRunner({
      messenger,
      kv,
      nodeId,
      jobs,
      workers: 1,
      temporaryFolder,
      timing: fastTiming,
      peers,
    })
    nodes.current = (await cluster.add('current')).runner
    const closeOther = () => nodes.other.close().then(() => messenger.close())
    try {
      await kv.put('in/towns.csv', csv)
      await test({ ...nodes, input: fromFiles(path), closeOther })
    } finally {
      await closeOther()
      await cluster.close()
    }
  }

  it('starts over when a node of this build takes it over', () => {
    let members = ['other']
    return withNodes(
      () => members,
      async ({ other, current, input, closeOther }) => {
        const job = other.run({ job: 'towns', input, output: toArray(), splitBytes: 100, detached: true })
        for await (const event of job) if (event.type === 'progress' && event.done >= 5) break
        await closeOther()
        members = ['current']
        const { output, warnings, stats } = await current.job(job.jobId).result()
        expect(output).to.have.property('pairs').with.deep.members(counts)
        expect(warnings).to.deep.equal(['The job started over. No node has the version of the job with which it began'])
        expect(stats.attempts).to.equal(stats.maps + stats.reducers)
      },
    )
  })

  for (const [client, member] of [
    ['other', 'current'],
    ['current', 'other'],
  ] as const)
    it(`is handed over by the ${client} client to the ${member} member, which runs no tasks for that client`, () =>
      withNodes(
        () => [member],
        async (nodes) => {
          const run = (input: JobInput) => nodes[client].run({ job: 'towns', input, output: toArray() }).result()
          expect((await run({ kind: 'kv', prefix: 'in/' })).output.pairs).to.have.deep.members(counts)
          expect(await failureOf(run(nodes.input)))
            .to.include({ code: 'INVALID_JOB' })
            .and.have.property('message')
            .that.includes('upgrade')
        },
      ))

  it('is resumed from 0.4.0 by the same command with a built-in job, and by no other', async function () {
    const old = await releasedBuild(this, releaseCommits['0.4.0'])
    await withTempDirectory(async (temporary) => {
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
    })
  })
})
