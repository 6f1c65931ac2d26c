/**
 * CheckedWorkload keeps a client busy with writes, scans, a watch, a lock and a queue, and checks every result. Several
 * workloads, of any builds, can share a cluster: they compete for the lock, and run each other's jobs.
 *
 * Invariant: no call may fail. The first failure or wrong result ends its loop, and `progress` or `stop` throws it.
 */
import { setTimeout as sleep } from 'node:timers/promises'
import { expect } from 'chai'
import type { KV, Node } from '../../src/index.js'
import { until } from './conditions.js'
import { keysOf } from './release-directories.js'
import type { Build } from './released-build.js'

/** The pause after each round of a loop. It is short enough that every restart and transfer meets a call. */
const pauseMs = 20

const numbered = (prefix: string, number: number) => `${prefix}${String(number).padStart(6, '0')}`

/** What the workloads of a cluster have in common. */
export class SharedState {
  /** Keys that never change. They take several pages of a scan, and the middle third is in one shard. */
  readonly fixedKeys = ['fixed/a', 'fixed/{one}', 'fixed/~'].flatMap((prefix) =>
    Array.from({ length: 100 }, (_, at) => numbered(prefix, at)),
  )
  readonly doneJobs = new Set<string>()
  lockToken = -1
  isLocked = false
}

export class CheckedWorkload {
  readonly #kv: KV
  readonly #shared: SharedState
  /** Round `n` writes the key with that number. If `n` is odd, it then deletes the key of the round before. */
  readonly #prefix: string
  readonly #rounds: Record<string, number> = {}
  readonly #loops: Promise<void>[] = []
  readonly #failures: unknown[] = []
  readonly #events: string[] = []
  #isStopping = false
  #close = async () => {}

  private constructor(kv: KV, name: string, shared: SharedState) {
    this.#kv = kv
    this.#shared = shared
    this.#prefix = `${name}/`
  }

  static async start(build: Build, client: Node, name: string, shared: SharedState): Promise<CheckedWorkload> {
    const workload = new CheckedWorkload(client.kv, name, shared)
    await workload.#start(build, client)
    return workload
  }

  async #start(build: Build, { kv, locks }: Node): Promise<void> {
    const shared = this.#shared
    const prefix = this.#prefix
    const watch = kv.watch({ prefix })
    await watch.ready
    const watching = (async () => {
      for await (const event of watch)
        if (event.type !== 'bookmark') this.#events.push(`${event.type} ${Buffer.from(event.key)}`)
    })().catch((error: unknown) => this.#failures.push(error))
    const queue = new build.Queue<string>(kv, 'jobs')
    const worker = queue.work(({ data }) => shared.doneJobs.add(data), {
      onError: (error) => this.#failures.push(error),
    })
    this.#close = async () => {
      await Promise.all([watch.close(), worker.close(), watching])
    }
    this.#repeat('write', async (round) => {
      expect((await kv.put(numbered(prefix, round), `value ${round}`)).version).to.equal(1)
      if (round % 2 === 1) expect((await kv.delete(numbered(prefix, round - 1))).deleted).to.equal(true)
    })
    // These take turns, because a loop for each would use twice the processor time.
    this.#repeat('scan, lock and queue', async (round) => {
      await this.#checkFixed(kv, 90, 20)
      if (round % 5 === 0) await this.checkKeys()
      const handle = await locks.acquire('shared')
      expect([shared.isLocked, Number(handle.token) > shared.lockToken]).to.deep.equal([false, true])
      Object.assign(shared, { isLocked: true, lockToken: Number(handle.token) })
      await kv.get('shared')
      shared.isLocked = false
      await handle.release()
      const job = numbered(prefix, round)
      await queue.add(job)
      await until(() => shared.doneJobs.has(job), `job ${job}`)
    })
  }

  #repeat(name: string, call: (round: number) => Promise<void>): void {
    this.#rounds[name] = 0
    const loop = async () => {
      for (; !this.#isStopping; this.#rounds[name]!++) await call(this.#rounds[name]!).then(() => sleep(pauseMs))
    }
    this.#loops.push(loop().catch((error: unknown) => void this.#failures.push(error)))
  }

  /** The number of rounds whose writes have all been acknowledged. */
  get written(): number {
    return this.#rounds.write!
  }

  /** Checks that a store has the fixed keys, and the result of at least this many rounds of writes. */
  async checkKeys(kv: KV = this.#kv, written = this.written): Promise<void> {
    const own = await keysOf(kv.scan({ prefix: this.#prefix, pageEntries: 100 }))
    const numbers = own.map((key) => Number(key.slice(this.#prefix.length)))
    const settled = written - (written % 2)
    expect(numbers.filter((number) => number < settled).join()).to.equal(
      Array.from({ length: settled / 2 }, (_, at) => 2 * at + 1).join(),
    )
    expect(numbers.every((number, at) => number <= this.written && number > (numbers[at - 1] ?? -1))).to.equal(true)
    await this.#checkFixed(kv, 0, this.#shared.fixedKeys.length + 1)
  }

  async #checkFixed(kv: KV, start: number, limit: number): Promise<void> {
    const expected = this.#shared.fixedKeys.slice(start, start + limit)
    const found = await keysOf(kv.scan({ gte: expected[0]!, lt: 'fixed0', limit, pageEntries: 100 }))
    expect(found.length).to.equal(expected.length)
    expect(found.find((key, at) => key !== expected[at])).to.equal(undefined)
  }

  /** Resolves when every loop has completed another round. */
  async progress(): Promise<void> {
    const before = { ...this.#rounds }
    const hasAdvanced = () => Object.entries(before).every(([name, rounds]) => this.#rounds[name]! > rounds)
    await until(
      () => this.#failures.length > 0 || hasAdvanced(),
      () => ({ before, now: this.#rounds }),
    )
    if (this.#failures.length > 0) throw this.#failures[0]
  }

  /** Ends the loops, and checks that the watch has delivered every write exactly once. */
  async stop(): Promise<void> {
    this.#isStopping = true
    await Promise.all(this.#loops)
    const expected = Array.from({ length: this.written }, (_, round) => [
      `put ${numbered(this.#prefix, round)}`,
      ...(round % 2 === 1 ? [`delete ${numbered(this.#prefix, round - 1)}`] : []),
    ]).flat()
    await until(() => this.#failures.length > 0 || this.#events.length >= expected.length, 'all watch events')
    if (this.#failures.length > 0) throw this.#failures[0]
    expect(this.#events.toSorted()).to.deep.equal(expected.sort())
    await this.checkKeys()
  }

  /** Ends the loops, the watch and the worker without any check. */
  close(): Promise<void> {
    this.#isStopping = true
    return this.#close()
  }
}
