/** A cluster of JobRunners in the test's process, with a real transport, real task processes and a model store. */
import { statSync } from 'node:fs'
import { mkdtemp, readdir, readFile, rm } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { systemRuntime } from '../../../src/base/runtime.js'
import type { JobTiming } from '../../../src/mapreduce/api/timing.js'
import type { JobEvent, JobHandle } from '../../../src/mapreduce/index.js'
import { JobRunner } from '../../../src/mapreduce/runner.js'
import type { JobRunnerOptions } from '../../../src/mapreduce/runner-options.js'
import { ModelKV, reliableFaults } from '../../../src/testing/model-kv.js'
import { ModelStore } from '../../../src/testing/model-store.js'
import { MemoryNetwork } from '../../../src/transport/memory.js'
import { Messenger } from '../../../src/transport/rpc/messenger.js'
import { tcp } from '../../../src/transport/tcp.js'
import { jobs } from './jobs.js'

export const clusterId = Buffer.from('mapredte')

export { jobs }

/** Timeouts that are short because everything runs on one machine, but long enough for a busy one. */
export const fastTiming: Partial<JobTiming> = {
  heartbeatMs: 50,
  nodeTimeoutMs: 1000,
  // On a busy disk, a task process takes seconds to load its first job.
  noWorkersTimeoutMs: 60_000,
  coordinatorTimeoutMs: 3000,
  // No speculative attempts: tests count attempts, and may block a task for any length of time.
  backupAfterMs: 0,
  claim: { renewMs: 200, expiryMs: 1000 },
}

export interface TestNode {
  readonly id: string
  readonly runner: JobRunner
  readonly messenger: Messenger
  readonly kv: ModelKV
  readonly directory: string
}

export interface ClusterOptions {
  readonly nodes?: number
  readonly workers?: number
  readonly transport?: 'memory' | 'tcp'
  /** Returns additional options for the node with this index. */
  readonly options?: (number: number) => Partial<JobRunnerOptions>
}

export class RunnerCluster {
  readonly network = new MemoryNetwork({ seed: 1 })
  readonly store = new ModelStore()
  readonly nodes: TestNode[] = []
  /** A directory for the test's inputs and outputs. */
  directory: string
  readonly #root: string
  readonly #options: ClusterOptions

  private constructor(directory: string, options: ClusterOptions) {
    this.directory = directory
    this.#root = directory
    this.#options = options
  }

  static async start(options: ClusterOptions = {}): Promise<RunnerCluster> {
    const cluster = new RunnerCluster(await mkdtemp(join(tmpdir(), 'quorate-mapreduce-')), options)
    for (let number = 0; number < (options.nodes ?? 3); number++) await cluster.add()
    return cluster
  }

  get first(): TestNode {
    return this.nodes[0] as TestNode
  }

  /** Adds a node, which all other nodes see at once. */
  async add(id = `node-${this.nodes.length}`): Promise<TestNode> {
    const { transport = 'memory', workers = 2, options } = this.#options
    const number = this.nodes.length
    const messenger = new Messenger({
      transport: transport === 'memory' ? this.network.transport(id) : tcp({ listen: '127.0.0.1:0' }),
      runtime: systemRuntime,
      clusterId,
      nodeId: id,
    })
    await messenger.open()
    const kv = new ModelKV({ runtime: systemRuntime, store: this.store, requestTimeoutMs: 20_000 })
    const directory = join(this.#root, `temporary-${number}`)
    const runner = new JobRunner({
      messenger,
      kv,
      nodeId: id,
      jobs,
      temporaryFolder: directory,
      workers,
      timing: fastTiming,
      peers: () => this.nodes.map((node) => ({ id: node.id, address: node.messenger.address })),
      ...options?.(number),
    })
    const node: TestNode = { id, runner, messenger, kv, directory }
    this.nodes.push(node)
    return node
  }

  /** Isolates a node from the network, so that the other nodes see what they would see if its process had died. */
  async isolate(node: TestNode): Promise<void> {
    this.network.isolate(node.id)
  }

  /** The files that the runners have left in their temporary directories. */
  async leftovers(): Promise<string[]> {
    const left: string[] = []
    for (const { directory } of this.nodes) {
      for (const entry of await readdir(directory, { recursive: true, withFileTypes: true }).catch(() => [])) {
        if (!entry.isDirectory()) left.push(join(entry.parentPath, entry.name))
      }
    }
    return left
  }

  /** Prepares the running nodes for another test, with an empty store, a new `directory` and no faults. */
  async reset(): Promise<void> {
    this.network.heal()
    this.network.setFaults({})
    for (const { kv } of this.nodes) Object.assign(kv, { faults: reliableFaults, cut: 'none' })
    for await (const key of this.first.kv.keys()) await this.first.kv.delete(key)
    this.directory = await mkdtemp(join(this.#root, 'test-'))
  }

  async close(): Promise<void> {
    await Promise.all(this.nodes.map(({ runner }) => runner.close()))
    await Promise.all(this.nodes.map(({ messenger }) => messenger.close()))
    await rm(this.#root, { recursive: true, force: true })
  }
}

/** Collects all events of a job, and its error if it fails. */
export async function watch(job: JobHandle): Promise<{ events: JobEvent[]; error: unknown }> {
  const events: JobEvent[] = []
  for await (const event of job) events.push(event)
  const error = await job.result().then(
    () => undefined,
    (thrown: unknown) => thrown,
  )
  return { events, error }
}

/** Reads the part files of a directory output, both concatenated and separately. */
export async function readParts(directory: string): Promise<{ all: string; parts: string[] }> {
  const names = (await readdir(directory)).filter((name) => name.startsWith('part-')).sort()
  const parts = await Promise.all(names.map((name) => readFile(join(directory, name), 'utf8')))
  return { all: parts.join(''), parts }
}

/** The sorted lines of a text without the empty ones, which is how the lab tests compare outputs. */
export function sortedLines(text: string): string[] {
  return text
    .split('\n')
    .filter((line) => line !== '')
    .sort()
}

/** The tasks of a `steered` job, each listed once per start, regardless of its attempt numbers. */
export async function startedTasks(directory: string): Promise<string[]> {
  const tasks: string[] = []
  for (const file of await readdir(directory)) {
    const task = /^started-(.+)-\d+$/.exec(file)?.[1]
    // Tests poll this, and reading each file asynchronously would keep a processor busy.
    if (task !== undefined) tasks.push(...Array<string>(statSync(join(directory, file)).size).fill(task))
  }
  return tasks.sort()
}
