/** Tests that a job which a real build of 0.1.0 began keeps its plan, and that such a build can read today's pieces. */
import { createHash } from 'node:crypto'
import { existsSync } from 'node:fs'
import { mkdir, readFile, realpath, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { expect } from 'chai'
import type { RecordKind } from '../../../src/mapreduce/api/data-formats.js'
import { planFiles } from '../../../src/mapreduce/plan/plan-files.js'
import type { HeldSplit, InputPlan } from '../../../src/mapreduce/plan/splits.js'
import { start } from '../../command/support.js'
import { endOf } from '../../support/child.js'
import { freePorts, withTempDirectory } from '../../support/directories.js'
import { currentBuild, type ReleasedBuild, releaseCommits, releasedBuild } from '../../support/released-build.js'
import { readFile as readRecords } from '../support/read-file.js'

const rows = Array.from({ length: 300 }, (_, id) => ({ id, town: `town ${id % 3}` }))
const csv = `# exported\nid,town\n${rows.map(({ id, town }) => `${id},"${town}"\n`).join('')}`
const bytesOf = ({ splits }: InputPlan) =>
  Promise.all((splits as HeldSplit[]).map(async (split) => Buffer.from(await split.read(0, split.length)).toString()))

describe('a job that the previous release began', () => {
  let old: ReleasedBuild
  before(async function () {
    this.timeout(120_000)
    old = await releasedBuild(this, releaseCommits['0.1.0'])
  })

  const files: [string, RecordKind, string][] = [
    ['CSV', 'csv', csv],
    ['JSON Lines', 'json-file', rows.map((row) => JSON.stringify(row)).join('\n')],
    ['a JSON array', 'json-file', JSON.stringify(rows, null, 2)],
  ]
  for (const [name, records, content] of files) {
    it(`keeps its plan of ${name}, which is also the plan in a cluster that is not fully upgraded`, () =>
      withTempDirectory(async (directory) => {
        const path = join(directory, 'input')
        await writeFile(path, content)
        const options = { splitBytes: 500, maxTasks: 1000, records, signal: new AbortController().signal }
        const released = await old.load<{ planFiles: typeof planFiles }>('mapreduce/plan-files.js')
        const earlier = await released.planFiles([path], undefined, options, { directory })
        const plan = (isVersion1: boolean, earlierDigest?: Uint8Array) =>
          planFiles([path], undefined, { ...options, isVersion1 }, { directory, earlierDigest })
        // Only the wording of the warning differs.
        const normalized = async (of: InputPlan) =>
          (await bytesOf(of)).map((text) => text.replace(/^.*\n(?=id,town\n$)/s, ''))
        for (const kept of [await plan(false, earlier.source!.digest), await plan(true)]) {
          expect(await normalized(kept)).to.deep.equal(await normalized(earlier))
          expect(kept.source!.digest).to.deep.equal(earlier.source!.digest)
        }
        const current = await plan(false)
        expect(current.source!.digest).not.to.deep.equal(earlier.source!.digest)
        expect(await bytesOf(await plan(false, current.source!.digest))).to.deep.equal(await bytesOf(current))
      }))
  }

  it('refuses what a node of that release could not read', async () => {
    const errorOf = (content: string, more = {}) =>
      readRecords(content, 'csv', { isVersion1: true, splitBytes: 1, ...more }).catch((error) => error)
    expect(await errorOf(csv, { quote: '' })).to.include({ code: 'WRONG_PROTOCOL' })
    expect(await errorOf('{"a":1}\n{"a":2}\n')).to.include({ code: 'WRONG_PROTOCOL' })
  })

  it('shares its input with an upgraded node, and the other way round', () =>
    withTempDirectory(async (directory) => {
      const path = join(directory, 'towns.csv')
      await writeFile(path, csv)
      const members = (await freePorts(2)).map((port, at) => ({ id: `n${at}`, address: `127.0.0.1:${port}` }))
      // Only one node runs tasks, so that each build reads the pieces of the other.
      for (const worker of [0, 1]) {
        const builds = [old, currentBuild]
        const nodes = await Promise.all(
          members.map(({ id, address }, at) =>
            builds[at]!.openNode({
              id,
              location: join(directory, id),
              workers: at === worker ? 1 : 0,
              transport: builds[at]!.tcp({ listen: address }),
              bootstrap: { nodes: members, groups: 1 },
            }),
          ),
        )
        try {
          const [node, build] = [nodes[1 - worker]!, builds[1 - worker]!]
          await node.ready()
          const job = {
            job: 'count-by',
            params: { column: 'town' },
            input: build.fromFiles(path),
            splitBytes: 1000,
          } as const
          const { output } = await node.mapReduce({ ...job, output: build.toArray(), reducers: 1 }).result()
          expect(output.pairs).to.deep.equal([0, 1, 2].map((town) => [`town ${town}`, 100]))
          if (build === old) continue
          const table = node.mapReduce({ ...job, output: build.toFolder(join(directory, 'out'), { format: 'csv' }) })
          expect(await table.result().catch((error) => error)).to.include({ code: 'WRONG_PROTOCOL' })
        } finally {
          await Promise.all(nodes.map((node) => node.close()))
        }
      }
    }))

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
