/**
 * Runs the operations of a plan through real KV clients, on members and on client nodes. Each operation is recorded in
 * a history, and its outcome is compared with the log.
 *
 * Invariants:
 * 1. Every put writes a unique value, so any value in a read or in the log can be traced to one operation.
 * 2. If an operation's process dies, the outcome of the operation remains unknown.
 */

import {
  ClosedError,
  ConditionFailedError,
  LeaseLostError,
  OutcomeUnknownError,
  OverloadedError,
  UnavailableError,
} from '../../../src/base/errors.js'
import type { LeaseHandle } from '../../../src/kv/calls/lease-handle.js'
import { permanent } from '../../../src/kv/calls/update-rules.js'
import type { BatchOperation, KV, LifetimeOptions, TxnOperation } from '../../../src/kv/kv.js'
import { shardOf } from '../../../src/protocol/keys/sharding.js'
import { JoinedError } from '../../../src/shard/client/operations.js'
import { type History, recordHistory } from '../../../src/testing/history.js'
import type { ViolationCode } from '../../violation.js'
import { keyName } from '../keys.js'
import type { PlannedOperation, PlannedStep } from '../planned-events.js'
import { describeError, type SimulatedNode } from '../simulated-node.js'
import type { SimulatedProcess, World } from '../world.js'
import type { ProcessLeases } from './leases.js'

export interface WorkloadEnvironment {
  readonly world: World
  readonly history: History
  readonly leases: ProcessLeases
  /** The number of shards. */
  readonly shards: number
  /** Returns the node on which a client runs. */
  home(client: number): SimulatedNode
  violation(invariant: ViolationCode, message: string): void
  trace(node: string, event: string, detail?: string): void
}

export class NodeWorkload {
  readonly counts: Record<string, number> = {}
  readonly #environment: WorkloadEnvironment
  /** The last version that each client saw of each key. */
  readonly #seen = new Map<number, Map<number, number>>()
  /** The number of pending operations in each process. */
  readonly #pending = new Map<SimulatedProcess, number>()
  #stopped = false

  constructor(environment: WorkloadEnvironment, operations: readonly PlannedOperation[]) {
    this.#environment = environment
    operations.forEach((operation, number) => {
      environment.world.schedule(operation.atUs, () => {
        if (!this.#stopped) this.#begin(operation, number)
      })
    })
  }

  /** Stops starting operations. */
  stop(): void {
    this.#stopped = true
  }

  async #expiryOptions(
    { lifetime, keys, timeoutMs }: PlannedOperation,
    kv: KV,
    process: SimulatedProcess,
  ): Promise<LifetimeOptions> {
    const options = this.#environment.leases.optionsFor(lifetime, kv, process)
    const { lease } = options
    if (lease === undefined) return options
    // Attach before the operation is recorded, so that all requests of one operation are sent in the same tick.
    const shard = shardOf(Buffer.from(keyName(keys[0]!)), this.#environment.shards)
    const attach = () => (lease as LeaseHandle).attach(shard, { timeoutMs })
    await attach().catch((error: unknown) => (error instanceof JoinedError ? attach() : Promise.reject(error)))
    return { lease }
  }

  /** The number of operations in live processes that are still waiting for a response. */
  get pending(): number {
    let sum = 0
    for (const [process, count] of this.#pending) if (process.alive) sum += count
    return sum
  }

  #count(name: string): void {
    this.counts[name] = (this.counts[name] ?? 0) + 1
  }

  #begin(operation: PlannedOperation, number: number): void {
    const home = this.#environment.home(operation.client)
    const { process, node } = home
    if (process === null || node === null) return this.#count('not-asked')
    process.complete(0, () => {
      this.#count('asked')
      this.#pending.set(process, (this.#pending.get(process) ?? 0) + 1)
      const kv = recordHistory(node.kv, this.#environment.history, `client-${operation.client}`)
      // The checker knows from the log exactly when a lease ended, so the recorder must not add its estimate.
      kv.lease = (options) => node.kv.lease(options)
      const ended = this.#run(kv, operation, number, process).then(
        () => {
          this.#count(`${operation.op}-ok`)
          if (operation.consistency !== 'linearizable') this.#count(`${operation.consistency}-ok`)
        },
        (error: unknown) => this.#onError(operation, error),
      )
      void ended.then(() => this.#pending.set(process, (this.#pending.get(process) ?? 0) - 1))
    })
  }

  #onError({ op, abortAfterMs }: PlannedOperation, error: unknown): void {
    if (error instanceof ConditionFailedError) this.#count(`${op}-condition-failed`)
    else if (error instanceof OutcomeUnknownError) this.#count(`${op}-unknown`)
    else if (error instanceof LeaseLostError) this.#count(`${op}-lease-lost`)
    else if (error instanceof UnavailableError) this.#count(`${op}-unavailable`)
    else if (error instanceof OverloadedError) this.#count(`${op}-overloaded`)
    else if (error instanceof ClosedError) this.#count(`${op}-closed`)
    else if (abortAfterMs !== null && error instanceof Error && error.name === 'AbortError')
      this.#count(`${op}-aborted`)
    else this.#environment.violation('exception', `A ${op} failed with an unexpected error: ${describeError(error)}`)
  }

  #versions(client: number): Map<number, number> {
    let versions = this.#seen.get(client)
    if (versions === undefined) {
      versions = new Map()
      this.#seen.set(client, versions)
    }
    return versions
  }

  #step(
    { kind, key }: PlannedStep,
    { client, valueBytes }: PlannedOperation,
    number: number,
    expiry: LifetimeOptions,
  ): TxnOperation {
    if (kind === 'put') return { put: keyName(key), value: uniqueValue(client, number, valueBytes), ...expiry }
    return kind === 'get' ? { get: keyName(key) } : { delete: keyName(key) }
  }

  async #run(kv: KV, operation: PlannedOperation, number: number, process: SimulatedProcess): Promise<void> {
    const { client, op, keys, valueBytes, condition, consistency, timeoutMs, abortAfterMs } = operation
    const versions = this.#versions(client)
    const key = keys[0]!
    let signal: AbortSignal | undefined
    if (abortAfterMs !== null) {
      const controller = new AbortController()
      signal = controller.signal
      process.schedule(abortAfterMs, () => controller.abort())
    }
    const wait = { timeoutMs, ...(signal === undefined ? {} : { signal }) }
    const ifVersion = condition === 'none' ? {} : { ifVersion: condition === 'absent' ? 0 : (versions.get(key) ?? 0) }
    const isPut = op === 'put' || op === 'getOrPut' || op === 'txn' || op === 'batch'
    const expiry =
      isPut && operation.lifetime.kind !== 'for-ever' ? await this.#expiryOptions(operation, kv, process) : permanent
    try {
      switch (op) {
        case 'get': {
          const found = await kv.get(keyName(key), { ...wait, consistency })
          if (consistency !== 'stale') versions.set(key, found?.version ?? 0)
          return
        }
        case 'getMany': {
          const found = await kv.getMany(keys.map(keyName), { ...wait, consistency })
          if (consistency === 'stale') return
          for (const [position, each] of keys.entries()) versions.set(each, found[position]?.version ?? 0)
          return
        }
        case 'ttlMs':
          await kv.ttlMs(keyName(key), { ...wait, consistency })
          return
        case 'put': {
          const { version } = await kv.put(keyName(key), uniqueValue(client, number, valueBytes), {
            ...wait,
            ...ifVersion,
            ...expiry,
          })
          versions.set(key, version)
          if (operation.lifetime.kind === 'revoked') await this.#environment.leases.revoke(process, timeoutMs)
          return
        }
        case 'txn': {
          const compare = condition === 'none' ? [] : [{ key: keyName(key), version: ifVersion.ifVersion! }]
          const branches = [operation.steps, operation.otherwise].map((steps) =>
            steps.map((step) => this.#step(step, operation, number, expiry)),
          )
          const { succeeded, results } = await kv.txn({ if: compare, then: branches[0]!, else: branches[1]! }, wait)
          this.#count(succeeded ? 'txn-then' : 'txn-else')
          for (const [position, step] of (succeeded ? operation.steps : operation.otherwise).entries()) {
            const result = results[position]
            versions.set(step.key, result !== undefined && 'version' in result ? result.version : 0)
          }
          return
        }
        case 'batch':
          await kv.batch(
            operation.steps.map((step) => this.#step(step, operation, number, expiry) as BatchOperation),
            wait,
          )
          return
        case 'increment':
          versions.set(key, (await kv.increment(keyName(key), (number % 7) - 2, { ...wait, ...ifVersion })).version)
          return
        case 'getOrPut':
          versions.set(
            key,
            (await kv.getOrPut(keyName(key), uniqueValue(client, number, valueBytes), { ...wait, ...expiry })).version,
          )
          return
        case 'update': {
          const value = uniqueValue(client, number, valueBytes)
          let attempts = 0
          // Each attempt writes a unique value. Some updates delete the key or leave it unchanged instead.
          const change = () => (number % 5 === 0 ? null : number % 7 === 0 ? undefined : `${value}!${attempts++}`)
          versions.set(
            key,
            (await kv.update(keyName(key), change, { ...wait, ttlMs: Number.POSITIVE_INFINITY }))?.version ?? 0,
          )
          return
        }
        case 'count':
          await kv.count({ gte: keyName(key), limit: keys[1]!, ...wait, consistency })
          return
        case 'delete':
          await kv.delete(keyName(key), { ...wait, ...ifVersion })
          versions.set(key, 0)
          return
        case 'scan': {
          for await (const entry of kv.scan({ gte: keyName(key), limit: keys[1]!, ...wait, consistency })) void entry
          return
        }
        default:
          op satisfies never
      }
    } catch (error) {
      if (error instanceof ConditionFailedError) versions.set(key, error.actualVersion)
      throw error
    }
  }
}

/** Returns a value that no other put writes. */
export function uniqueValue(client: number, number: number, bytes: number): string {
  return `${client}.${number}${'.'.repeat(bytes)}`
}
