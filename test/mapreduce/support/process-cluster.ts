/**
 * JobRunners in separate processes, connected over TCP, which tests can kill and suspend. The test's own process has a
 * runner without worker threads, which coordinates.
 */
import type { ChildProcess } from 'node:child_process'
import { mkdtemp, rm } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'
import { systemRuntime } from '../../../src/base/runtime.js'
import { JobRunner } from '../../../src/mapreduce/runner.js'
import { ModelKV } from '../../../src/testing/model-kv.js'
import { Messenger } from '../../../src/transport/rpc/messenger.js'
import { tcp } from '../../../src/transport/tcp.js'
import { forkChild, killChild, nextMessage, sendTo } from '../../support/child.js'
import { clusterId, fastTiming, jobs } from './cluster.js'

export type ChildMessage = { readonly type: 'address'; readonly address: string }
export type ParentMessage =
  | { readonly type: 'peers'; readonly peers: readonly { readonly id: string; readonly address: string }[] }
  | { readonly type: 'run'; readonly items: readonly string[]; readonly output: string; readonly params: unknown }

const script = fileURLToPath(new URL('./child-node.js', import.meta.url))

export interface ProcessNode {
  readonly id: string
  readonly child: ChildProcess
  readonly address: string
  readonly directory: string
}

export class ProcessCluster {
  readonly directory: string
  readonly nodes = new Map<string, ProcessNode>()
  readonly #messenger: Messenger
  readonly runner: JobRunner

  private constructor(directory: string, messenger: Messenger) {
    this.directory = directory
    this.#messenger = messenger
    this.runner = new JobRunner({
      messenger,
      nodeId: 'coordinator',
      jobs,
      temporaryFolder: join(directory, 'coordinator'),
      workers: 0,
      timing: fastTiming,
      kv: new ModelKV({ runtime: systemRuntime }),
      peers: () => this.#peers(),
    })
  }

  static async start(nodes: number): Promise<ProcessCluster> {
    const messenger = new Messenger({
      transport: tcp({ listen: '127.0.0.1:0' }),
      runtime: systemRuntime,
      clusterId,
      nodeId: 'coordinator',
    })
    await messenger.open()
    const cluster = new ProcessCluster(await mkdtemp(join(tmpdir(), 'quorate-processes-')), messenger)
    await Promise.all(Array.from({ length: nodes }, (_, number) => cluster.spawn(`child-${number}`)))
    return cluster
  }

  #peers(): { id: string; address: string }[] {
    return [...this.nodes.values()].map(({ id, address }) => ({ id, address }))
  }

  /** Starts a node. A node that ran before gets the same directory again. */
  async spawn(id: string): Promise<ProcessNode> {
    const directory = join(this.directory, id)
    const child = forkChild(script, [id, directory])
    const message = await nextMessage<ChildMessage>(child)
    const node: ProcessNode = { id, child, address: message.address, directory }
    this.nodes.set(id, node)
    for (const { child: other } of this.nodes.values())
      sendTo(other, { type: 'peers', peers: this.#peers() } satisfies ParentMessage)
    return node
  }

  /** Starts a job that the given node coordinates. */
  run(id: string, job: { readonly items: readonly string[]; readonly output: string; readonly params: unknown }): void {
    sendTo((this.nodes.get(id) as ProcessNode).child, { type: 'run', ...job } satisfies ParentMessage)
  }

  async kill(id: string): Promise<void> {
    await killChild(this.nodes.get(id)!.child)
  }

  async close(): Promise<void> {
    await this.runner.close()
    await Promise.all([...this.nodes.keys()].map((id) => this.kill(id)))
    await this.#messenger.close()
    await rm(this.directory, { recursive: true, force: true })
  }
}
