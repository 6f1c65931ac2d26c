/** Tests how task processes live with their parent: its options, its signals, its output and its end. */
import { execFile } from 'node:child_process'
import { once } from 'node:events'
import { readFile, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { createInterface } from 'node:readline'
import { fileURLToPath } from 'node:url'
import { promisify } from 'node:util'
import { expect } from 'chai'
import { exitOf, spawnChild } from '../../support/child.js'
import { failureOf, until } from '../../support/conditions.js'
import { withTempDirectory } from '../../support/directories.js'
import { jobs } from '../support/cluster.js'

const bundled = (path: string) => new URL(`../../../bundle/${path}`, import.meta.url)
const run = promisify(execFile)

/** The arguments for an application that runs one job and prints its result. */
function application(directory: string, job: string, params: unknown, prelude = ''): string[] {
  const program = `
    import { fromItems, openLocal, toArray } from '${bundled('index.js')}'
    ${prelude}
    const jobs = { ${job}: new URL('${jobs[job]}') }
    const store = await openLocal({ location: ${JSON.stringify(directory)}, shards: 1, workers: 1, jobs })
    const options = { input: fromItems(['a']), output: toArray(), params: ${JSON.stringify(params)}, maxAttempts: 1 }
    console.log(JSON.stringify((await store.mapReduce({ job: '${job}', reducers: 1, ...options }).result()).output.pairs))
    if (process.getActiveResourcesInfo().includes('ProcessWrap')) console.log('an idle process holds the application')
    await store.close()`
  return ['--input-type', 'module', '-e', program]
}

/** Whether a process is gone. One that nobody has reaped yet counts too, as happens in a container without an init. */
async function hasEnded(pid: number): Promise<boolean> {
  try {
    process.kill(pid, 0)
  } catch {
    return true
  }
  return /\) Z /.test(await readFile(`/proc/${pid}/stat`, 'utf8').catch(() => ''))
}

describe('a task process', () => {
  it('ends with a parent that is killed while the task blocks, and so does a program that the task started', () =>
    withTempDirectory(async (directory) => {
      const words = application(directory, 'crashing', { how: 'block', at: 'a' })
      const parent = spawnChild(process.execPath, words, { stdio: ['ignore', 'pipe', 'inherit'] })
      const [line] = await once(createInterface(parent.stdout!), 'line')
      parent.kill('SIGKILL')
      const pids = (line as string).split(' ').map(Number)
      try {
        for (const pid of pids) await until(() => hasEnded(pid), `process ${pid} has ended`, 20_000)
      } finally {
        for (const pid of pids) if (!(await hasEnded(pid))) process.kill(pid, 'SIGKILL')
      }
    }))

  it('inherits loaders but not the debugger, and does not keep the application alive when it is idle', () =>
    withTempDirectory(async (directory) => {
      const preload = join(directory, 'pre load.cjs')
      await writeFile(preload, "if (require('node:worker_threads').isMainThread) console.log('preloaded')")
      const env = { ...process.env, NODE_OPTIONS: `--inspect=127.0.0.1:0 --require ${JSON.stringify(preload)}` }
      const words = application(join(directory, 'store'), 'crashing', { how: 'print', at: 'a' })
      const { stdout, stderr } = await run(process.execPath, words, { env, timeout: 60_000 })
      expect(stdout).to.equal('preloaded\npreloaded\nby console\nby stream\n[["key of a",1]]\n')
      expect(stderr.match(/Debugger listening/g)).to.have.length(1)
    }))

  it('finishes its task after Ctrl-C if the application handles that', () =>
    withTempDirectory(async (directory) => {
      const params = { folder: directory, gates: ['map-0'] }
      const prelude = "process.on('SIGINT', () => console.log('handled'))"
      const words = application(join(directory, 'store'), 'steered', params, prelude)
      const parent = spawnChild(process.execPath, words, {
        detached: true,
        timeout: 60_000,
        stdio: ['ignore', 'pipe', 'inherit'],
      })
      const lines = createInterface(parent.stdout!)[Symbol.asyncIterator]()
      await until(async () => (await failureOf(readFile(join(directory, 'started-map-0-1')))) === undefined)
      process.kill(-parent.pid!, 'SIGINT')
      expect((await lines.next()).value).to.equal('handled')
      await writeFile(join(directory, 'gate-map-0'), '')
      expect((await lines.next()).value).to.equal('[["a",1]]')
      await exitOf(parent)
    }))

  it("keeps its output out of a command's result", () =>
    withTempDirectory(async (directory) => {
      const input = join(directory, 'input')
      await writeFile(input, 'a\n')
      const words = [
        bundled('command/main.js'),
        'run',
        jobs['crashing']!,
        input,
        '--params',
        '{"how":"print","at":"a"}',
      ]
      const paths = words.map((word) => (typeof word === 'string' ? word : fileURLToPath(word)))
      expect(await run(process.execPath, paths)).to.deep.equal({
        stdout: 'key of a\t1\n',
        stderr: 'by console\nby stream\n',
      })
    }))

  it('has the heap limit of --task-heap, and its failure names that flag', () =>
    withTempDirectory(async (directory) => {
      const input = join(directory, 'input')
      await writeFile(input, 'a\n')
      // Only the first attempt fills the heap, which keeps the test short.
      const job = join(directory, 'greedy.mjs')
      await writeFile(
        job,
        `import { defineJob } from '${bundled('mapreduce/index.js')}'
        const map = (_record, { attempt }) => { for (const all = []; attempt === 1; ) all.push({}); throw 'again' }
        export default defineJob({ name: 'greedy', map, reduce() {} })`,
      )
      const words = [fileURLToPath(bundled('command/main.js')), 'run', job, input, '--task-heap', '24M']
      const { stderr } = (await failureOf(run(process.execPath, words))) as { stderr: string }
      expect(stderr).to.match(/^quorate run: .*input: The task ran out of memory.* \(now 24 MiB\).* --task-heap\].*\n$/)
    }))
})
