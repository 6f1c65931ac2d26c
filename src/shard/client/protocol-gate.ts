/** Makes a call wait until the node has joined its cluster, and the cluster has the protocol version that it needs. */

import type { AwaitWithin } from '../../base/await-within.js'
import { RefusedError, UnavailableError } from '../../base/errors.js'
import { firstProtocolVersion, protocol } from '../../base/protocol.js'
import { pause } from '../../base/waiting.js'
import type { Remaining } from '../../kv/transactions/backend.js'
import type { ClientContext } from './client-context.js'
import type { OperationSender } from './operation-sender.js'
import { withReason } from './operations.js'

const versionPollMs = 20

interface GateContext extends ClientContext {
  readonly sender: OperationSender
  readonly awaitWithin: AwaitWithin
}

/** What a feature needs that the oldest supported protocol version lacks. */
export interface Requirement {
  readonly version: number
  /** The plural subject of an error message, such as "Transactions". */
  readonly feature: string
}

export function isClusterReady({ sender, router }: GateContext, needs?: Requirement): boolean {
  return !sender.isPaused && router.protocolVersion >= (needs?.version ?? protocol.oldest)
}

/** A cluster's version rises only a moment after its last node has been upgraded, so the call waits for that too. */
export async function awaitCluster(context: GateContext, remaining: Remaining, needs?: Requirement): Promise<void> {
  const { runtime, router, sender, awaitWithin } = context
  try {
    while (!isClusterReady(context, needs)) {
      context.onMapStale?.()
      await awaitWithin(pause(runtime, versionPollMs), remaining, 'the cluster was ready')
    }
  } catch (error) {
    if (!(error instanceof UnavailableError && error.code === 'TIMEOUT')) throw error
    // This comes first, because a threaded node answers it with the engine's latest map.
    const reason = context.whyWaiting?.()
    // The cluster became ready after the last poll.
    if (isClusterReady(context, needs)) throw error
    if (needs === undefined || sender.isPaused || reason !== undefined)
      throw new UnavailableError(
        withReason('The deadline passed before this node had joined its cluster', reason),
        'TIMEOUT',
      )
    const { feature, version } = needs
    const outdated = router.map.nodes.filter(
      ({ maxProtocolVersion = firstProtocolVersion }) => maxProtocolVersion < version,
    )
    throw new RefusedError(
      'WRONG_PROTOCOL',
      `${feature} need protocol version ${version}, but the cluster is at version ${router.protocolVersion}. If these nodes have only just started, try again. Otherwise start them with this release, or remove them: ${outdated.map(({ id }) => id).join(', ')}`,
    )
  }
}
