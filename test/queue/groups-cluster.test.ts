/**
 * Tests job groups on three node processes and two worker processes, through kills and shard moves. Jobs are added
 * until the last fault is over, so each fault meets busy groups however fast the host is.
 */
import { join } from 'node:path'
import { expect } from 'chai'
import { freeAddresses } from '../../scripts/workspace.js'
import { isTransient } from '../../src/base/retry.js'
import { type Node, openNode } from '../../src/index.js'
import { Queue } from '../../src/queue/index.js'
import { tcp } from '../../src/transport/tcp.js'
import { forkChild, killChild, nextMessage, sendTo } from '../support/child.js'
import { until } from '../support/conditions.js'
import { withTempDirectory } from '../support/directories.js'
import { NodeProcess } from '../support/node-process.js'
import { Reaper } from '../support/reaper.js'
import type { HangPoint, WorkerMessage } from './support/group-worker.js'

const workerProgram = new URL('./support/group-worker.js', import.meta.url)
const groups = Array.from({ length: 24 }, (_, at) => `tenant ${at}`)
const backlogJobs = 6
const hangPoints: readonly HangPoint[] = ['before completing', 'while completing', 'after completing']

/** Keeps a backlog in each group, and follows the groups' logs. */
class Load {
  readonly #client: Node
  readonly #queue: Queue<number>
  readonly #added = new Map<string, number>()
  logs = new Map<string, number[]>()

  constructor(client: Node) {
    this.#client = client
    this.#queue = new Queue(client.kv, 'work')
  }

  #doneIn(group: string): number {
    return this.logs.get(group)?.length ?? 0
  }

  async readLogs(): Promise<void> {
    const entries = await Array.fromAsync(this.#client.kv.view<number[]>('logs/').scan())
    this.logs = new Map(entries.map(({ key, value }) => [key, value]))
  }

  /** The counter is in the transaction, so a call with an unknown outcome neither skips nor repeats a number. */
  async #fill(group: string): Promise<void> {
    const wanted = this.#doneIn(group) + backlogJobs
    if ((this.#added.get(group) ?? 0) > wanted - backlogJobs / 2) return
    await this.#client.kv.transaction(async (transaction) => {
      const counters = transaction.view(this.#client.kv.view<number>('added/'))
      const added = (await counters.get(group))?.value ?? 0
      for (let number = added; number < wanted; number++) await this.#queue.add(number, { group, transaction })
      counters.put(group, Math.max(added, wanted))
    })
    this.#added.set(group, wanted)
  }

  /** Adds jobs until the condition holds. */
  async #runUntil(condition: () => boolean, what: string): Promise<void> {
    const step = async () => {
      for (const outcome of await Promise.allSettled([this.readLogs(), ...groups.map((group) => this.#fill(group))]))
        if (outcome.status === 'rejected' && !isTransient(outcome.reason, { idempotent: true })) throw outcome.reason
      return condition()
    }
    await until(step, () => [what, groups.map((group) => this.#doneIn(group))], undefined, 100)
  }

  async during<Result>(fault: Promise<Result>, what: string): Promise<Result> {
    let isOver = false
    const [result] = await Promise.all([fault.finally(() => (isOver = true)), this.#runUntil(() => isOver, what)])
    return result
  }

  /** Waits until every group has completed two further jobs. */
  async progress(what: string): Promise<void> {
    await this.readLogs()
    const before = groups.map((group) => this.#doneIn(group))
    await this.#runUntil(() => groups.every((group, at) => this.#doneIn(group) >= before[at]! + 2), `progress ${what}`)
  }
}

describe('job groups on a cluster of processes', function () {
  this.timeout(400_000)

  it('run in order and complete exactly once through kills of workers and of a node, and shard moves', () =>
    withTempDirectory(async (directory) => {
      await using stack = new AsyncDisposableStack()
      const reaper = stack.adopt(new Reaper(), (each) => each.end())
      const seeds = await freeAddresses(3)
      const bootstrap = { nodes: seeds.map((address, at) => ({ id: `n${at}`, address })), groups: 2, shards: 4 }
      const nodes = bootstrap.nodes.map(({ id, address }) => {
        const options = { id, location: join(directory, id), listen: address, bootstrap }
        return stack.adopt(new NodeProcess(options, { reaper }), (node) => node.kill())
      })
      await Promise.all(nodes.map((node) => node.start()))
      const client = stack.use(await openNode({ role: 'client', transport: tcp(), seeds, requestTimeoutMs: 60_000 }))
      const { kv, cluster } = client

      const violations: string[] = []
      const startWorker = () => {
        const child = forkChild(workerProgram, seeds, { reaper, stdio: ['ignore', 'ignore', 'ignore', 'ipc'] })
        child.on('message', (message: WorkerMessage) => 'violation' in message && violations.push(message.violation))
        return stack.adopt(child, async () => void (await killChild(child)))
      }
      const workers = [startWorker(), startWorker()]
      const load = new Load(client)
      await load.progress('at the start')

      for (const point of hangPoints) {
        const worker = workers.shift()!
        sendTo(worker, point)
        await load.during(
          nextMessage<WorkerMessage>(worker, (message) => 'hangs' in message),
          `a job hangs ${point}`,
        )
        await killChild(worker)
        workers.push(startWorker())
      }
      await load.progress('after the kills of workers')

      const { shard, group: source } = await cluster.explain(`{${groups[0]}}`)
      const leader = (await client.clusterStatus()).groups.find(({ group }) => group === source)?.leader
      const victim = nodes.find(({ id }) => id === leader) ?? nodes[0]!
      await victim.kill()
      await load.progress('without a node')
      await load.during(victim.start(), 'the restart of the node')

      for (const target of [3 - source, source]) {
        await load.during(cluster.moveShard(shard, target), 'the move of a shard')
        expect(await cluster.explain(`{${groups[0]}}`)).to.include({ group: target })
        await load.progress('after the move of a shard')
      }

      const keysLeft = async () => (await Array.fromAsync(kv.view('queues/').keys())).slice(0, 10)
      await until(async () => (await kv.count({ prefix: 'queues/' })) === 0, keysLeft, undefined, 200)
      await load.readLogs()
      for (const group of groups) {
        const length = (await kv.view<number>('added/').get(group))!.value
        expect(load.logs.get(group), group).to.deep.equal(Array.from({ length }, (_, number) => number))
      }
      expect(violations).to.deep.equal([])
    }))
})
