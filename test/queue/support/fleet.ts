/** Runs workers of one queue in several simulated processes, and records when their handlers run. */
import { pause } from '../../../src/base/waiting.js'
import type { Watch, WatchOptions } from '../../../src/kv/kv.js'
import { Queue } from '../../../src/queue/index.js'
import type { ModelFaults, ModelKV } from '../../../src/testing/model-kv.js'
import type { SimulatedProcess } from '../../../src/testing/simulated-runtime.js'
import type { Simulation } from './simulation.js'

export interface Member {
  readonly process: SimulatedProcess
  readonly client: ModelKV
  readonly errors: unknown[]
  close(): Promise<void>
}

export interface Start {
  readonly member: Member
  readonly atMs: number
  /** How many handlers whose signal had not aborted were running, including this one. */
  readonly running: number
}

export interface MemberOptions {
  readonly concurrency?: number
  readonly faults?: Partial<ModelFaults>
  readonly clockRate?: number
  /** Whether the worker's watch reports no event about settings and permits. */
  readonly isDeaf?: boolean
}

export class Fleet implements Disposable {
  /** The data of a job is its duration. */
  readonly queue: Queue<number>
  readonly starts: Start[] = []
  readonly members: Member[] = []
  readonly #simulation: Simulation
  readonly #running = new Set<{ member: Member; signal: AbortSignal }>()

  constructor(simulation: Simulation) {
    this.#simulation = simulation
    this.queue = new Queue(simulation.kv, 'work', { runtime: simulation.runtime })
  }

  /** The member of each handler whose signal has not aborted. */
  get running(): Member[] {
    return [...this.#running].filter(({ signal }) => !signal.aborted).map(({ member }) => member)
  }

  /** Adds jobs that take `durationMs` on average. */
  async add(count: number, durationMs: number): Promise<void> {
    const add = () => this.queue.add(durationMs * (0.75 + this.#simulation.runtime.random() / 2))
    await Promise.all(Array.from({ length: count }, add))
  }

  join({ concurrency = 5, faults, clockRate, isDeaf }: MemberOptions = {}): Member {
    const { runtime, connect } = this.#simulation
    const process = runtime.process(`worker ${this.members.length}`, { clockRate })
    const client = connect(process, faults && { faults })
    if (isDeaf) {
      const watch = client.watch.bind(client)
      client.watch = (options?: WatchOptions): Watch =>
        watch(options?.prefix === 'queues/work/c' ? { ...options, prefix: 'queues/work/cancelled/' } : options)
    }
    const member: Member = { process, client, errors: [], close: () => worker.close() }
    const worker = new Queue<number>(client, 'work', { runtime: process }).work(
      async ({ data }, { signal }) => {
        const handler = { member, signal }
        this.#running.add(handler)
        this.starts.push({ member, atMs: runtime.nowMs(), running: this.running.length })
        await pause(process, data, signal).finally(() => this.#running.delete(handler))
      },
      { concurrency, onError: (error) => member.errors.push(error) },
    )
    this.members.push(member)
    return member
  }

  joinMany(count: number, options?: MemberOptions): Member[] {
    return Array.from({ length: count }, () => this.join(options))
  }

  /** Resolves to the starts of the next `durationMs`. */
  async observe(durationMs: number): Promise<Start[]> {
    const before = this.starts.length
    await this.#simulation.runtime.sleep(durationMs)
    return this.starts.slice(before)
  }

  /** The keys of permits and of the rate. */
  async limitKeys(): Promise<string[]> {
    const keys = await Array.fromAsync(this.#simulation.kv.keys(), (key) => Buffer.from(key).toString())
    return keys.filter((key) => /^queues\/work\/(?:concurrency|rate)\//.test(key))
  }

  [Symbol.dispose](): void {
    for (const { client } of this.members) client.close()
  }
}
