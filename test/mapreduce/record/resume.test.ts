import { mkdir, readdir, readFile, rm, truncate, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { text } from 'node:stream/consumers'
import { fileURLToPath } from 'node:url'
import { expect } from 'chai'
import {
  fromFiles,
  type JobOutput,
  type LocalStore,
  openLocal,
  openOutput,
  toFolder,
  toKv,
} from '../../../src/index.js'
import { persistAttempt } from '../../../src/mapreduce/worker/persisted-attempts.js'
import { exitOf, spawnChild } from '../../support/child.js'
import { failureOf, until } from '../../support/conditions.js'
import { withTempDirectory } from '../../support/directories.js'
import { fastTiming, jobs, RunnerCluster, readParts, sortedLines, startedTasks } from '../support/cluster.js'

const main = fileURLToPath(new URL('../../../bundle/command/main.js', import.meta.url))
const letters = [...'abcdefgh']
const expected = letters.map((letter) => `${letter} 64`)
const tasks = ['map-0', 'map-1', 'map-2', 'map-3', 'reduce-0', 'reduce-1', 'reduce-2']

/** Creates the input for four maps, and the parameters that control their job. */
async function prepare(directory: string, gates: readonly string[]) {
  const [input, steering] = [join(directory, 'input'), join(directory, 'steering')]
  await Promise.all([mkdir(input), mkdir(steering)])
  for (let file = 0; file < 64; file++) await writeFile(join(input, `${file}`), letters.join(' '))
  return {
    input,
    params: { folder: steering, gates },
    open: (gate: string) => writeFile(join(steering, `gate-${gate}`), ''),
    untilBegun: (task: string) => until(async () => (await startedTasks(steering)).includes(task), `${task} has begun`),
    expectTwice: async (...twice: string[]) =>
      expect(await startedTasks(steering)).to.deep.equal([...tasks, ...twice].sort()),
  }
}

async function filesIn(directory: string): Promise<string[]> {
  const entries = await readdir(directory, { recursive: true, withFileTypes: true }).catch(() => [])
  return entries.filter((entry) => entry.isFile()).map(({ parentPath, name }) => join(parentPath, name))
}

describe('a detached job on a local store', () => {
  /** Closes the store while a task is running. `reopen` also checks that nothing is left behind. */
  async function interrupt(directory: string, gate: string, output: JobOutput = toFolder(join(directory, 'out'))) {
    const steered = await prepare(directory, [gate])
    const temporaryFolder = join(directory, 'temporary')
    const open = () => openLocal({ location: join(directory, 'store'), temporaryFolder, jobs, workers: 1 })
    const store = await open()
    const { input, params } = steered
    const job = store.mapReduce({
      job: 'steered',
      input: fromFiles(input),
      output,
      params,
      reducers: 3,
      detached: true,
    })
    await steered.untilBegun(gate).finally(() => store.close())
    expect(await failureOf(job.result())).to.include({ code: 'CLOSED' })
    const reopen = async (act: (store: LocalStore, jobId: string) => Promise<unknown>) => {
      const again = await open()
      await act(again, job.jobId).finally(() => again.close())
      expect(await filesIn(temporaryFolder)).to.deep.equal([])
    }
    return { ...steered, reopen, kept: await filesIn(temporaryFolder) }
  }

  it('resumes automatically when the store is reopened, and counts each record once', () =>
    withTempDirectory(async (directory) => {
      const { reopen, open, untilBegun, expectTwice } = await interrupt(directory, 'map-2', toKv({ prefix: 'out/' }))
      await open('map-2')
      await reopen(async (store, jobId) => {
        await untilBegun('reduce-0')
        expect((await store.job(jobId).result()).counters).to.deep.equal({ records: 64 })
        const lines: string[] = []
        for await (const pair of (await openOutput(store.kv, 'out/')).scan()) lines.push(pair.join(' '))
        expect(lines).to.deep.equal(expected)
      })
      await expectTwice('map-2')
    }))

  it('recomputes only the files that were truncated or changed meanwhile', () =>
    withTempDirectory(async (directory) => {
      const { reopen, open, kept, expectTwice } = await interrupt(directory, 'reduce-2')
      const fileOf = (name: RegExp) => kept.find((path) => name.test(path))!
      await truncate(fileOf(/map-0-\d+-0$/), 3)
      for (const path of [/map-1-\d+\.done$/, /map-2-\d+-0$/, /reduce-0-\d+-0$/].map(fileOf)) {
        const bytes = await readFile(path)
        bytes[bytes.length - 1]! ^= 1
        await writeFile(path, bytes)
      }
      await open('reduce-2')
      await reopen((store, jobId) => store.job(jobId).result())
      expect(sortedLines((await readParts(join(directory, 'out'))).all)).to.deep.equal(expected)
      await expectTwice('map-0', 'map-1', 'map-2', 'reduce-0', 'reduce-2')
    }))

  it('fails when its input has changed meanwhile', () =>
    withTempDirectory(async (directory) => {
      const { reopen, input } = await interrupt(directory, 'map-2')
      await rm(join(input, '0'))
      await reopen(async (store, jobId) => {
        expect(await failureOf(store.job(jobId).result())).to.include({ code: 'INPUT_CHANGED' })
      })
    }))

  it('stays resumable for a week, and can be cancelled', () =>
    withTempDirectory(async (directory) => {
      const { reopen } = await interrupt(directory, 'map-2')
      await reopen(async (store, jobId) => {
        expect(await store.kv.ttlMs(`quorate/job/{${jobId}}/options`)).to.be.above(7 * 86_400_000)
        await store.job(jobId).cancel()
        expect(await failureOf(store.job(jobId).result())).to.include({ code: 'JOB_CANCELLED' })
      })
    }))
})

describe("a node's files for a job that ended in its absence", () => {
  it('are removed automatically', async () => {
    const timing = { ...fastTiming, coordinatorTimeoutMs: 150 }
    const cluster = await RunnerCluster.start({ nodes: 0, options: () => ({ timing }) })
    try {
      const directory = join(cluster.directory, 'temporary-0/quorate-jobs/node-node-0/tasks', 'a'.repeat(32))
      await mkdir(directory, { recursive: true })
      const sums = { length: 0, checksum: 0, groups: 0, pairs: 0, inputBytes: 0, spilledBytes: 0, counters: [] }
      const outcome = { kind: 'reduced', ...sums } as const
      await persistAttempt(directory, { kind: 'reduce', taskId: 0, attempt: 1, input: new Uint8Array(32), outcome })
      await cluster.add()
      await until(async () => (await cluster.leftovers()).length === 0, 'it is gone')
    } finally {
      await cluster.close()
    }
  })
})

describe('quorate run --resume', () => {
  it('resumes only the same command after SIGKILL or Ctrl-C, and cleans up when it finishes', () =>
    withTempDirectory(async (cwd) => {
      const { params, open, untilBegun, expectTwice } = await prepare(cwd, ['map-2', 'reduce-1'])
      const start = (reducers = 3) => {
        const options = `input --out out --format text --workers 1 --resume work --reducers ${reducers}`.split(' ')
        const words = [main, 'run', fileURLToPath(jobs['steered']!), '--params', JSON.stringify(params), ...options]
        const child = spawnChild(process.execPath, words, { cwd, timeout: 120_000, killSignal: 'SIGKILL' })
        return { child, said: text(child.stderr), code: exitOf(child) }
      }
      for (const [gate, signal, code] of [
        ['map-2', 'SIGKILL', 'SIGKILL'],
        ['reduce-1', 'SIGINT', 130],
      ] as const) {
        const run = start()
        await untilBegun(gate)
        expect(await start().code, 'a second one at the same time').to.be.above(0)
        run.child.kill(signal)
        expect(await run.code).to.equal(code)
        await open(gate)
      }
      expect(await start(2).said).to.include('holds the state of another command')
      const last = start()
      expect(await last.code, await last.said).to.equal(0)
      expect(sortedLines((await readParts(join(cwd, 'out'))).all)).to.deep.equal(expected)
      await expectTwice('map-2', 'reduce-1')
      expect(await readdir(cwd)).to.have.members(['input', 'steering', 'out'])
    }))
})
