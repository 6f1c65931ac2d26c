/**
 * ClusterTransactions owns what the transactions of a KV client have in common, and gives each call a coordinator.
 *
 * Invariant: nothing is sent before every node of the cluster runs a release that has transactions.
 */

import type { AwaitWithin } from '../../../base/await-within.js'
import { toBytes, toLatin1 } from '../../../base/bytes.js'
import type { KeyLike } from '../../../kv/kv.js'
import { CallWindow } from '../../../kv/order/call-window.js'
import { CommitQueues } from '../../../kv/order/commit-queues.js'
import { Turns } from '../../../kv/order/turns.js'
import type { CallOptions, Coordinator, Remaining } from '../../../kv/transactions/backend.js'
import type { ClientContext } from '../client-context.js'
import type { OperationSender } from '../operation-sender.js'
import { ClusterSnapshots } from '../pins/cluster-snapshots.js'
import { isClusterReady } from '../protocol-gate.js'
import type { ScanSource } from '../scan.js'
import { Contender } from './contender.js'
import { ClusterCoordinator, type CoordinatorContext } from './coordinator.js'
import { TransactionRequests } from './requests.js'
import { Resolver } from './resolver.js'
import { TwoPhaseCommit } from './two-phase-commit.js'

export interface ClusterTransactionsOptions extends ClientContext {
  readonly sender: OperationSender
  readonly requestTimeoutMs: number
  readonly awaitWithin: AwaitWithin
  readonly shardsByGroup: ScanSource['shardsByGroup']
}

export class ClusterTransactions {
  readonly resolver: Resolver
  readonly snapshots: ClusterSnapshots
  readonly #context: CoordinatorContext

  constructor(options: ClusterTransactionsOptions) {
    const { runtime, awaitWithin } = options
    this.snapshots = new ClusterSnapshots(options)
    const requests = new TransactionRequests(options.sender, options.router)
    this.resolver = new Resolver(requests, runtime)
    const twoPhaseCommit = new TwoPhaseCommit({ runtime, requests, resolver: this.resolver, awaitWithin })
    const context = { ...options, requests, twoPhaseCommit, tickets: { highest: 0 } }
    this.#context = {
      ...context,
      queues: new CommitQueues({
        runtime,
        awaitWithin,
        read: (key, wait) => requests.read(key, wait),
        createReservation: () => new Contender(context),
      }),
      turns: new Turns(runtime),
      window: new CallWindow(runtime),
    }
  }

  begin(remaining: Remaining, options: CallOptions): Coordinator {
    return new ClusterCoordinator(this.#context, remaining, options)
  }

  shouldShare(key: KeyLike, isHeldUp: boolean): boolean {
    const { queues } = this.#context
    if (isHeldUp) return isClusterReady(this.#context)
    return !queues.isEmpty && queues.has(toLatin1(toBytes(key)))
  }
}
