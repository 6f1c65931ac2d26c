/**
 * A cluster of full nodes in separate processes, which replicate a store, run jobs and can be killed. The test's own
 * process has a client of the cluster.
 */
import type { ChildProcess } from 'node:child_process'
import { mkdtemp, rm } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { dirname, join } from 'node:path'
import { fileURLToPath } from 'node:url'
import { freeAddresses } from '../../../scripts/workspace.js'
import {
  fromFiles,
  fromItems,
  fromJob,
  fromKv,
  type Node,
  openNode,
  toArray,
  toFolder,
  toKv,
} from '../../../src/index.js'
import type { JobInput, JobOptions, JobOutput } from '../../../src/mapreduce/index.js'
import { tcp } from '../../../src/transport/tcp.js'
import { forkChild, isRunning, killChild, nextMessage, sendTo } from '../../support/child.js'
import { Reaper } from '../../support/reaper.js'
import { quickTimers } from '../../support/timers.js'
import { jobs } from './cluster.js'

/** A job in the form that is sent over the IPC channel. */
export interface SentJob {
  /** Default: `steered`. */
  readonly job?: string
  /** The name of a job to chain before this one, with the same parameters and number of reducers. */
  readonly before?: string | undefined
  readonly input: { readonly files: string } | { readonly kv: string } | { readonly items: readonly string[] }
  readonly output: { readonly folder: string; readonly overwrite?: boolean } | { readonly kv: string } | 'array'
  readonly params: unknown
  readonly reducers: number
  readonly splitBytes: number
  readonly compress?: boolean
  readonly detached?: boolean
}

function inputOf({ input }: SentJob): JobInput {
  if ('files' in input) return fromFiles(input.files)
  return 'kv' in input ? fromKv({ prefix: input.kv }) : fromItems(input.items)
}

function outputOf({ output }: SentJob): JobOutput {
  if (output === 'array') return toArray()
  if ('kv' in output) return toKv({ prefix: output.kv })
  return toFolder(output.folder, { overwrite: output.overwrite ?? false })
}

export function optionsOf(sent: SentJob): JobOptions<JobOutput> {
  const { job = 'steered', before, ...options } = sent
  const { params, reducers } = options
  const input = before === undefined ? inputOf(sent) : fromJob({ job: before, input: inputOf(sent), params, reducers })
  return { ...options, job, input, output: outputOf(sent), backupAfterMs: 0 }
}

interface MemberOptions {
  readonly id: string
  readonly location: string
  readonly listen: string
  readonly nodes: readonly { readonly id: string; readonly address: string }[]
  readonly workers: number
}

const file = fileURLToPath(import.meta.url)

export class JobCluster {
  readonly directory: string
  readonly client: Node
  readonly #members: Map<string, { readonly options: MemberOptions; child: ChildProcess }>
  readonly #reaper: Reaper

  private constructor(
    parts: Pick<JobCluster, 'directory' | 'client'>,
    members: Map<string, { readonly options: MemberOptions; child: ChildProcess }>,
    reaper: Reaper,
  ) {
    this.directory = parts.directory
    this.client = parts.client
    this.#members = members
    this.#reaper = reaper
  }

  static async start({
    size = 3,
    workers = () => 1,
  }: {
    readonly size?: number
    readonly workers?: (node: { readonly id: string }) => number
  } = {}): Promise<JobCluster> {
    const reaper = new Reaper()
    const directory = await mkdtemp(join(tmpdir(), 'quorate-jobs-'))
    reaper.add('folder', directory)
    const nodes = (await freeAddresses(size)).map((address, at) => ({ id: `n${at + 1}`, address }))
    const members = new Map(
      nodes.map(({ id, address }) => {
        const options = { id, location: join(directory, id), listen: address, nodes, workers: workers({ id }) }
        return [id, { options, child: startMember(options, reaper) }] as const
      }),
    )
    await Promise.all([...members.values()].map(({ child }) => nextMessage(child)))
    const seeds = nodes.map(({ address }) => address)
    const client = await openNode({ role: 'client', transport: tcp(), seeds, requestTimeoutMs: 30_000 })
    return new JobCluster({ directory, client }, members, reaper)
  }

  get ids(): readonly string[] {
    return [...this.#members.keys()]
  }

  get addresses(): readonly string[] {
    return [...this.#members.values()].map(({ options }) => options.listen)
  }

  /** Starts a job on a member and returns its id. Calls must not overlap. */
  async run(id: string, job: SentJob): Promise<string> {
    const { child } = this.#members.get(id)!
    sendTo(child, job)
    return nextMessage(child)
  }

  async kill(id: string): Promise<void> {
    await killChild(this.#members.get(id)!.child)
  }

  /** Restarts a killed member with its data directory. */
  async restart(id: string): Promise<void> {
    const member = this.#members.get(id)!
    member.child = startMember(member.options, this.#reaper)
    await nextMessage(member.child)
  }

  async restartAll(): Promise<void> {
    const dead = [...this.#members].filter(([, { child }]) => !isRunning(child))
    await Promise.all(dead.map(([id]) => this.restart(id)))
  }

  async close(): Promise<void> {
    await this.client.close()
    await Promise.all(this.ids.map((id) => this.kill(id)))
    await rm(this.directory, { recursive: true, force: true })
    await this.#reaper.end()
  }
}

function startMember(options: MemberOptions, reaper: Reaper): ChildProcess {
  const env = { ...process.env, QUORATE_TEST_GATE: join(dirname(options.location), 'gate') }
  return forkChild(file, [JSON.stringify(options)], { env, reaper })
}

async function main({ id, location, listen, nodes, workers }: MemberOptions): Promise<void> {
  // The parent has exited, so this process is no longer needed.
  process.on('disconnect', () => process.exit())
  const node = await openNode({
    id,
    location,
    transport: tcp({ listen }),
    jobs,
    workers,
    tuning: quickTimers,
    bootstrap: { nodes, groups: 2, replicas: Math.min(nodes.length, 3) },
  })
  await node.ready()
  process.on('message', (job: SentJob) => {
    process.send!(node.mapReduce(optionsOf(job)).jobId)
  })
  process.send!('ready')
}

if (process.argv[1] === file) await main(JSON.parse(process.argv[2]!) as MemberOptions)
