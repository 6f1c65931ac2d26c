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
import { type Node, openNode } from '../../../src/index.js'
import { tcp } from '../../../src/transport/tcp.js'
import { forkChild, isRunning, killChild, nextMessage, sendTo } from '../../support/child.js'
import { Reaper } from '../../support/reaper.js'
import { usualThreadMode } from '../../support/thread-mode.js'
import type { MemberOptions } from './member-main.js'
import type { SentJob } from './sent-job.js'

const file = fileURLToPath(new URL('./member-main.js', import.meta.url))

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
    threadMode = usualThreadMode,
  }: {
    readonly size?: number
    readonly workers?: (node: { readonly id: string }) => number
    readonly threadMode?: { readonly thread?: boolean }
  } = {}): Promise<JobCluster> {
    const reaper = new Reaper()
    const directory = await mkdtemp(join(tmpdir(), 'quorate-jobs-'))
    reaper.add('folder', directory)
    const nodes = (await freeAddresses(size)).map((address, at) => ({ id: `n${at + 1}`, address }))
    const members = new Map(
      nodes.map(({ id, address }) => {
        const location = join(directory, id)
        const options: MemberOptions = { id, location, listen: address, nodes, workers: workers({ id }), ...threadMode }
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
