/** Runs several engines with the default timers on a simulated clock and network, with their databases in memory. */
import { join } from 'node:path'
import { systemRuntime } from '../../../src/base/runtime.js'
import { defaultTimers } from '../../../src/base/timers.js'
import { DataDirectory } from '../../../src/engine/directory/data-directory.js'
import { Engine } from '../../../src/engine/engine.js'
import type { Replica } from '../../../src/engine/replica.js'
import { defaultTuning } from '../../../src/engine/tuning.js'
import { memoryDatabases } from '../../support/memory-database.js'
import { World } from '../../transport/support/simulated-nodes.js'
import { putBatch } from './engine-fixture.js'

/** Completes disk operations without the simulated clock, which stands still while an engine opens. */
const immediate = { ...systemRuntime, defer: queueMicrotask }

export class SimulatedEngines extends World {
  readonly engines = new Map<string, Engine>()
  readonly directories: DataDirectory[] = []
  /** A test that expects a failure replaces this. */
  onFailure = (error: unknown): void => {
    throw error
  }
  #groups: number[] = []
  #sequence = 0

  /** Opens one engine for each id, and returns when the first one leads all groups. */
  async open(location: string, ids: readonly string[], groups: number): Promise<void> {
    const { runtime } = this
    this.network.setFaults({ minDelayMs: 1, maxDelayMs: 1 })
    this.#groups = Array.from({ length: groups }, (_, index) => index + 1)
    for (const nodeId of ids) {
      const directory = await DataDirectory.open(join(location, nodeId), memoryDatabases(immediate), 0)
      this.directories.push(directory)
      for (const group of this.#groups)
        await directory.storeReplica({ group, incarnation: 0, initialMembers: ids, isPendingDeletion: false })
      const engine = await Engine.open({
        nodeId,
        directory,
        runtime,
        messenger: (await this.node(nodeId, { nodeId })).messenger,
        tuning: defaultTuning,
        timers: { ...defaultTimers, isSharedBy: () => true },
        router: { addressOf: (id) => id },
        onFailure: (error) => this.onFailure(error),
        onStatus: () => {},
      })
      this.engines.set(nodeId, engine)
    }
    await this.timeUntil(() => this.isLedBy([ids[0]!]))
  }

  replicas(ids: Iterable<string> = this.engines.keys()): Replica[] {
    return [...ids].flatMap((id) => this.engines.get(id)!.host.replicas)
  }

  /** The highest term of any group. */
  get term(): number {
    return Math.max(...this.replicas().map(({ term }) => term))
  }

  /** Whether every group has a leader on one of these nodes that has committed an entry. */
  isLedBy(ids: Iterable<string>): boolean {
    const leaders = this.replicas(ids).filter(({ isCurrent }) => isCurrent)
    return this.#groups.every((group) => leaders.some((leader) => leader.group === group))
  }

  /** Proposes a write at every leader. */
  write(): void {
    for (const replica of this.replicas())
      if (replica.isLeader) replica.propose(putBatch(++this.#sequence, 'key', 'value'), () => {})
  }

  /** Advances the clock. Writes keep busy groups from quiescing. */
  async run(durationMs: number, isBusy: boolean): Promise<void> {
    for (let leftMs = durationMs; leftMs > 0; leftMs -= 500) {
      if (isBusy) this.write()
      await this.runtime.advance(Math.min(leftMs, 500))
    }
  }

  /** Advances the clock until a condition holds, and returns the simulated milliseconds that this took. */
  async timeUntil(condition: () => boolean): Promise<number> {
    for (let elapsedMs = 0; elapsedMs < 20_000; elapsedMs += 10) {
      if (condition()) return elapsedMs
      await this.runtime.advance(10)
    }
    throw new Error(`The condition did not hold within 20 simulated seconds: ${condition}`)
  }

  override async close(): Promise<void> {
    for (const engine of this.engines.values()) await this.runtime.settle(engine.close())
    for (const directory of this.directories) await directory.close()
    await super.close()
  }
}
