/**
 * ClusterTransactions is the backend of `kv.transaction()` for nodes, clients and local stores. It connects each call
 * to the client's reads, to two-phase commit, and to the queue for contended keys.
 *
 * Invariant: nothing is sent before every node of the cluster runs a release that has transactions.
 */

import { transactionProtocolVersion } from '../../../base/protocol.js'
import type { Runtime } from '../../../base/runtime.js'
import type { AwaitWithin } from '../../../kv/calls/kv-conveniences.js'
import { Consistency } from '../../../kv/codec/kv-protocol.js'
import type { KeyValue, ReadPosition, ScanOptions } from '../../../kv/kv.js'
import type { Limits } from '../../../kv/limits.js'
import { shardOf } from '../../../kv/sharding.js'
import type {
  AttemptFootprint,
  Committed,
  Conflict,
  Coordinator,
  PagePosition,
  Remaining,
  TransactionBackend,
} from '../../../kv/transactions/backend.js'
import type { ClientContext } from '../client-context.js'
import type { OperationSender } from '../operation-sender.js'
import { ReadOperation, ScanOperation, toKeyValue } from '../operations.js'
import { ClusterSnapshots } from '../pins/cluster-snapshots.js'
import { awaitProtocolVersion, hasProtocolVersion } from '../protocol-gate.js'
import { countGroups, type ScanSource, scanGroups } from '../scan.js'
import { Contender, type ContenderOptions } from './contender.js'
import { TransactionRequests } from './requests.js'
import { Resolver } from './resolver.js'
import { TwoPhaseCommit } from './two-phase-commit.js'
import { validateReads } from './validation.js'

export interface ClusterTransactionsOptions extends ClientContext {
  readonly owner: object
  readonly sender: OperationSender
  readonly requestTimeoutMs: number
  readonly awaitWithin: AwaitWithin
  readonly shardsByGroup: ScanSource['shardsByGroup']
}

/** What all calls of a client share. */
interface Shared extends ClusterTransactionsOptions, ContenderOptions {
  readonly twoPhaseCommit: TwoPhaseCommit
}

export class ClusterTransactions implements TransactionBackend {
  readonly owner: object
  readonly runtime: Runtime
  readonly limits: Limits
  readonly requestTimeoutMs: number
  readonly awaitWithin: AwaitWithin
  readonly resolver: Resolver
  readonly snapshots: ClusterSnapshots
  readonly #shared: Shared

  constructor(options: ClusterTransactionsOptions) {
    const { runtime, awaitWithin } = options
    this.owner = options.owner
    this.runtime = runtime
    this.limits = options.limits
    this.requestTimeoutMs = options.requestTimeoutMs
    this.awaitWithin = awaitWithin
    this.snapshots = new ClusterSnapshots(options)
    const requests = new TransactionRequests(options.sender, options.router)
    this.resolver = new Resolver(requests, runtime)
    const twoPhaseCommit = new TwoPhaseCommit({ runtime, requests, resolver: this.resolver, awaitWithin })
    this.#shared = { ...options, requests, twoPhaseCommit, tickets: { highest: 0 } }
  }

  onConflict(): void {
    this.#shared.sender.metrics.transactionConflicts++
  }

  begin(remaining: Remaining): Coordinator {
    return new ClusterCoordinator(this.#shared, remaining)
  }
}

class ClusterCoordinator implements Coordinator {
  readonly ready: Promise<void> | null
  readonly #shared: Shared
  readonly #remaining: Remaining
  #contender: Contender | null = null

  constructor(shared: Shared, remaining: Remaining) {
    this.#shared = shared
    this.#remaining = remaining
    this.ready = hasProtocolVersion(shared, transactionProtocolVersion)
      ? null
      : awaitProtocolVersion(shared, transactionProtocolVersion, 'Transactions', remaining)
  }

  async read(key: Uint8Array, onPosition: (position: ReadPosition) => void): Promise<KeyValue | undefined> {
    const { router, sender } = this.#shared
    const shard = shardOf(key, router.shards)
    const query = { group: router.groupOf(shard), consistency: Consistency.tracked, onPosition }
    const result = await sender.send(new ReadOperation(query, shard, key), this.#remaining())
    return toKeyValue(key, result)
  }

  scan(options: ScanOptions, onPage: (position: PagePosition) => void): AsyncIterable<KeyValue> {
    return scanGroups(options, this.#scanSource(onPage))
  }

  count(options: ScanOptions, onPage: (position: PagePosition) => void): Promise<number> {
    return countGroups(options, this.#scanSource(onPage))
  }

  #scanSource(onPage: (position: PagePosition) => void): ScanSource {
    const { limits, shardsByGroup, sender } = this.#shared
    const fetch: ScanSource['fetch'] = async (group, request) => {
      const query = { group, consistency: Consistency.tracked, onPosition: undefined }
      const page = await sender.send(new ScanOperation(query, request), this.#remaining())
      onPage({ group, index: page.appliedIndex, shards: request.shards! })
      return page
    }
    return { limits, shardsByGroup, fetch }
  }

  validate(footprint: AttemptFootprint): Promise<Conflict | null> {
    return validateReads(this.#shared.requests, footprint, null, this.#remaining)
  }

  commit(footprint: AttemptFootprint): Promise<Conflict | Committed> {
    return this.#shared.twoPhaseCommit.commit(footprint, this.#contender?.ticket ?? null, this.#remaining)
  }

  awaitTurn(footprint: AttemptFootprint, attemptMs: number): Promise<void> {
    this.#contender ??= new Contender(this.#shared)
    return this.#contender.awaitTurn(footprint, attemptMs, this.#remaining)
  }

  end(): void {
    this.#contender?.release()
  }
}
