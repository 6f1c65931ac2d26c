/**
 * Consumers of `kv.watch` that each watch a range for the whole run. When its process dies or its node closes, a
 * watcher resumes from its saved cursor in the next incarnation, as an application would. Every event is compared with
 * the log.
 *
 * - W1: The events of a shard arrive once each, in revision order, and match the log.
 * - W2: No event is skipped, despite failovers, restarts and snapshots. Every event before a cursor or bookmark was
 *   delivered.
 * - W3: The events of a transaction are consecutive, the last one is marked, and no cursor falls between them.
 * - W4: `CompactedError` occurs only if the history is limited, and its cursor never moves backwards.
 * - W5: At the end, every watcher is ready and has received every event.
 */
import { fromLatin1, toLatin1 } from '../../../src/base/bytes.js'
import { ClosedError, CompactedError } from '../../../src/base/errors.js'
import type { KV, WatchEvent, WatchOptions } from '../../../src/kv/kv.js'
import { shardOf } from '../../../src/protocol/keys/sharding.js'
import { checkIssuer, decodeCursor } from '../../../src/shard/client/watch-cursor.js'
import type { ViolationCode } from '../../violation.js'
import type { NodeInvariants } from '../checks/checker.js'
import type { KnownWrite } from '../checks/known-order.js'
import { keyName, keyPrefix } from '../keys.js'
import type { NodePlan, PlannedWatch } from '../plan.js'
import { describeError, type SimulatedNode } from '../simulated-node.js'
import type { SimulatedProcess, World } from '../world.js'

export interface WatchersEnvironment {
  readonly world: World
  readonly plan: NodePlan
  readonly checker: NodeInvariants
  home(client: number): SimulatedNode
  violation(invariant: ViolationCode, message: string): void
}

/** A history of this size never drops an event during a run. */
export const unboundedHistoryBytes = 64 * 1024 * 1024

/** The interval at which a watcher checks whether its node is back up. */
const pollIntervalUs = 100_000

class Watcher {
  readonly #environment: WatchersEnvironment
  readonly #plan: PlannedWatch
  readonly #name: string
  /** The shard of each key, which every event would otherwise compute again. */
  readonly #shards = new Map<string, number>()
  #cursor: string | undefined
  /**
   * For each shard, the revision up to which all events were delivered. Null until the first starting position is
   * known.
   */
  #delivered: Map<number, number> | null = null
  /** The transaction that is being delivered, with its remaining writes. */
  #current: { readonly shard: number; readonly revision: number; readonly left: Map<string, KnownWrite> } | null = null
  #process: SimulatedProcess | null = null
  /**
   * Reads the cluster id from the current incarnation. A node that is bootstrapping, or was wiped, may not know it yet.
   */
  #clusterId = () => ''

  constructor(environment: WatchersEnvironment, plan: PlannedWatch, number: number) {
    this.#environment = environment
    this.#plan = plan
    this.#name = `Watcher ${number} of ${JSON.stringify(this.#range)}`
    environment.world.schedule(plan.atUs, () => this.#poll())
  }

  /** Starts a watch if the node is up and its current incarnation has none. */
  #poll(): void {
    const { world, home } = this.#environment
    const { process, node, state } = home(this.#plan.client)
    if (process !== null && node !== null && state === 'up' && process !== this.#process) {
      this.#process = process
      let clusterId: string | undefined
      // A status is too expensive to build for each cursor.
      this.#clusterId = () => (clusterId ??= node.status().clusterId)
      process.complete(0, () => void this.#watch(process, node.kv))
    }
    world.schedule(pollIntervalUs, () => this.#poll())
  }

  get #range(): Pick<WatchOptions, 'key' | 'prefix'> {
    const { of, key } = this.#plan
    if (of === 'key') return { key: keyName(key) }
    return of === 'tag' ? { prefix: keyPrefix(key) } : {}
  }

  #isInRange(key: string): boolean {
    const { key: one, prefix = '' } = this.#range
    return one === undefined ? key.startsWith(prefix as string) : key === one
  }

  #violation(invariant: ViolationCode, message: string): void {
    this.#environment.violation(invariant, `${this.#name}: ${message}`)
  }

  async #watch(process: SimulatedProcess, kv: KV): Promise<void> {
    const { checker } = this.#environment
    // A transaction that was partly delivered before the restart is delivered again, because the cursor precedes it.
    this.#current = null
    const watch = kv.watch({
      ...this.#range,
      bookmarks: this.#plan.bookmarks,
      ...(this.#cursor === undefined ? {} : { cursor: this.#cursor }),
    })
    try {
      await watch.ready
      if (this.#cursor === undefined) {
        this.#cursor = watch.cursor
        this.#delivered = this.#positionsOf(watch.cursor)
        checker.reach('watch-began')
      } else checker.reach('watch-resumed')
      for await (const event of watch) {
        if (!process.alive) return
        this.#onEvent(event)
        if (event.type === 'bookmark') this.#onCursor(event.cursor)
        else if (event.isLast) this.#onCursor(watch.cursor)
        if (this.#plan.pauseMs > 0) await new Promise<void>((resolve) => process.schedule(this.#plan.pauseMs, resolve))
      }
    } catch (error) {
      if (error instanceof CompactedError) this.#onGap(error)
      else if (!(error instanceof ClosedError))
        this.#violation('exception', `the watch failed with ${describeError(error)}`)
    }
    // After falling behind, watch again in this incarnation. Otherwise wait for the next one.
    if (process.alive && this.#environment.home(this.#plan.client).state === 'up' && this.#process === process)
      this.#process = null
  }

  #positionsOf(cursor: string): Map<number, number> {
    const decoded = decodeCursor(cursor)
    checkIssuer(decoded, this.#clusterId(), this.#environment.plan.shards)
    return new Map(decoded.positions)
  }

  /** Returns the undelivered writes in the watched range of one shard, up to a revision. */
  #missing(shard: number, upTo = Number.POSITIVE_INFINITY): [key: string, write: KnownWrite][] {
    const { checker, plan } = this.#environment
    const after = this.#delivered?.get(shard)
    if (after === undefined) return []
    const missing: [string, KnownWrite][] = []
    for (const [key, writes] of checker.writes) {
      if (!this.#isInRange(key)) continue
      if (this.#shards.getOrInsertComputed(key, () => shardOf(fromLatin1(key), plan.shards)) !== shard) continue
      for (const write of writes) if (write.revision > after && write.revision <= upTo) missing.push([key, write])
    }
    return missing
  }

  #onEvent(event: WatchEvent): void {
    const { plan, checker } = this.#environment
    if (event.type === 'bookmark') {
      if (this.#current !== null)
        this.#violation(
          'W3',
          `a bookmark arrived inside transaction ${this.#current.revision} of shard ${this.#current.shard}`,
        )
      return checker.reach('watch-bookmark')
    }
    checker.reach('watch-event')
    const key = toLatin1(event.key)
    const shard = shardOf(event.key, plan.shards)
    const description = `${event.type} of ${key}, revision ${event.revision}, shard ${shard}`
    if (!this.#isInRange(key)) return this.#violation('W1', `${description} is not in its range`)
    if (this.#current === null) {
      const missing = this.#missing(shard)
      const revision = Math.min(...missing.map(([, write]) => write.revision))
      const left = new Map(missing.filter(([, write]) => write.revision === revision))
      this.#current = { shard, revision, left }
      if (event.revision !== revision) {
        const isOld = event.revision <= (this.#delivered?.get(shard) ?? 0)
        return this.#violation(
          isOld ? 'W1' : 'W2',
          `${description} follows revision ${this.#delivered?.get(shard)}; expected revision ${revision}`,
        )
      }
    }
    const { left } = this.#current
    const expected =
      shard === this.#current.shard && event.revision === this.#current.revision ? left.get(key) : undefined
    if (expected === undefined)
      return this.#violation(
        'W3',
        `${description} arrived inside transaction ${this.#current.revision} of shard ${this.#current.shard}`,
      )
    const isCorrect =
      event.type === 'delete'
        ? expected.version === 0
        : event.version === expected.version && toLatin1(event.value) === expected.value
    if (!isCorrect) return this.#violation('W1', `${description} does not match the log: ${JSON.stringify(expected)}`)
    left.delete(key)
    if (event.isLast !== (left.size === 0))
      return this.#violation(
        'W3',
        `${description} is ${event.isLast ? '' : 'not '}marked as the last of its transaction, but ${left.size} events remain`,
      )
    if (left.size > 0) return
    this.#delivered!.set(shard, event.revision)
    this.#current = null
  }

  /** Checks that every event before this cursor was delivered. */
  #onCursor(cursor: string): void {
    this.#cursor = cursor
    for (const [shard, position] of this.#positionsOf(cursor)) {
      const [first] = this.#missing(shard, position)
      if (first !== undefined)
        return this.#violation(
          'W2',
          `its cursor is at revision ${position} of shard ${shard}, but revision ${first[1].revision} was not delivered`,
        )
      if (position < (this.#delivered?.get(shard) ?? 0))
        return this.#violation('W2', `its cursor goes back to ${position} in shard ${shard}`)
      this.#delivered?.set(shard, position)
    }
  }

  #onGap({ oldest }: CompactedError): void {
    const { plan, checker } = this.#environment
    checker.reach('watch-compacted')
    if (plan.tuning.historyBytes >= unboundedHistoryBytes)
      this.#violation('W4', 'events were compacted, although the history is unlimited')
    this.#cursor = oldest
    this.#current = null
    for (const [shard, position] of this.#positionsOf(oldest)) {
      if (position < (this.#delivered?.get(shard) ?? 0))
        this.#violation('W4', `the oldest cursor goes back to ${position} in shard ${shard}`)
      this.#delivered?.set(shard, position)
    }
  }

  /** A description of an event that was not delivered yet, or null if the watcher is up to date. */
  get behind(): string | null {
    if (this.#delivered === null) return `${this.#name} is not ready`
    for (const shard of this.#delivered.keys()) {
      const [first] = this.#missing(shard)
      if (first !== undefined)
        return `${this.#name} has not received ${first[0]}, revision ${first[1].revision} of shard ${shard}`
    }
    return null
  }

  get client(): number {
    return this.#plan.client
  }
}

export class NodeWatchers {
  readonly #environment: WatchersEnvironment
  readonly #watchers: Watcher[]

  constructor(environment: WatchersEnvironment) {
    this.#environment = environment
    this.#watchers = environment.plan.watches.map((plan, number) => new Watcher(environment, plan, number))
  }

  /** Describes an event that a watcher on one of these nodes has not received yet. Returns null if there is none. */
  behind(nodes: readonly SimulatedNode[]): string | null {
    for (const watcher of this.#watchers) {
      const problem = nodes.includes(this.#environment.home(watcher.client)) ? watcher.behind : null
      if (problem !== null) return problem
    }
    return null
  }
}
