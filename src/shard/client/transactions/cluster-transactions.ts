/**
 * ClusterTransactions is the backend of `kv.transaction()` for nodes, clients and local stores. It connects each call
 * to the client's reads, to two-phase commit, and to the queue for contended keys.
 *
 * Invariant: nothing is sent before every node of the cluster runs a release that has transactions.
 */
import { RefusedError, UnavailableError } from '../../../base/errors.js'
import { firstProtocolVersion, transactionProtocolVersion } from '../../../base/protocol.js'
import type { Runtime } from '../../../base/runtime.js'
import { pause } from '../../../base/waiting.js'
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
import { ReadOperation, ScanOperation, withReason } from '../operations.js'
import { countGroups, type ScanSource, scanGroups } from '../scan.js'
import { Contender, type ContenderOptions } from './contender.js'
import { TransactionRequests } from './requests.js'
import { Resolver } from './resolver.js'
import { TwoPhaseCommit } from './two-phase-commit.js'
import { validateReads } from './validation.js'

const versionPollMs = 20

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
  readonly #shared: Shared

  constructor(options: ClusterTransactionsOptions) {
    const { runtime, awaitWithin } = options
    this.owner = options.owner
    this.runtime = runtime
    this.limits = options.limits
    this.requestTimeoutMs = options.requestTimeoutMs
    this.awaitWithin = awaitWithin
    const requests = new TransactionRequests(options.sender, options.router)
    this.resolver = new Resolver(requests, runtime)
    const twoPhaseCommit = new TwoPhaseCommit({ runtime, requests, resolver: this.resolver, awaitWithin })
    this.#shared = { ...options, requests, twoPhaseCommit, tickets: { highest: 0 } }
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
    this.ready = isReady(shared) ? null : awaitProtocolVersion(shared, remaining)
  }

  async read(key: Uint8Array, onPosition: (position: ReadPosition) => void): Promise<KeyValue | undefined> {
    const { router, sender } = this.#shared
    const shard = shardOf(key, router.shards)
    const query = { group: router.groupOf(shard), consistency: Consistency.tracked, onPosition }
    const result = await sender.send(new ReadOperation(query, shard, key), this.#remaining())
    return result && { key, value: Buffer.from(result.value), version: result.version, revision: result.revision }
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
    this.#shared.sender.metrics.transactionConflicts++
    this.#contender ??= new Contender(this.#shared)
    return this.#contender.awaitTurn(footprint, attemptMs, this.#remaining)
  }

  end(): void {
    this.#contender?.release()
  }
}

function isReady({ sender, router }: Shared): boolean {
  return !sender.isPaused && router.protocolVersion >= transactionProtocolVersion
}

/** A cluster's version rises only a moment after its last node has started or upgraded, so the call waits for it. */
async function awaitProtocolVersion(shared: Shared, remaining: Remaining): Promise<void> {
  const { runtime, router, sender, awaitWithin } = shared
  try {
    while (!isReady(shared)) {
      shared.onMapStale?.()
      await awaitWithin(pause(runtime, versionPollMs), remaining, 'the cluster was ready')
    }
  } catch (error) {
    if (!(error instanceof UnavailableError && error.code === 'TIMEOUT')) throw error
    const reason = shared.whyWaiting?.()
    if (sender.isPaused || reason !== undefined)
      throw new UnavailableError(
        withReason('The deadline passed before this node had joined its cluster', reason),
        'TIMEOUT',
      )
    const outdated = router.map.nodes.filter(
      ({ maxProtocolVersion = firstProtocolVersion }) => maxProtocolVersion < transactionProtocolVersion,
    )
    throw new RefusedError(
      'WRONG_PROTOCOL',
      `Transactions need protocol version ${transactionProtocolVersion}, but the cluster is at version ${router.protocolVersion}: start these nodes with this release, or remove them: ${outdated.map(({ id }) => id).join(', ')}`,
    )
  }
}
