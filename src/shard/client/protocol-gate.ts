/** Makes a call wait until the node has joined its cluster, and the cluster has the protocol version that it needs. */
import { RefusedError, UnavailableError } from '../../base/errors.js'
import { firstProtocolVersion } from '../../base/protocol.js'
import { pause } from '../../base/waiting.js'
import type { AwaitWithin } from '../../kv/calls/kv-conveniences.js'
import type { Remaining } from '../../kv/transactions/backend.js'
import type { ClientContext } from './client-context.js'
import type { OperationSender } from './operation-sender.js'
import { withReason } from './operations.js'

const versionPollMs = 20

interface GateContext extends ClientContext {
  readonly sender: OperationSender
  readonly awaitWithin: AwaitWithin
}

export function hasProtocolVersion({ sender, router }: GateContext, version: number): boolean {
  return !sender.isPaused && router.protocolVersion >= version
}

/** A cluster's version rises only a moment after its last node has been upgraded, so the call waits for it. */
export async function awaitProtocolVersion(
  context: GateContext,
  version: number,
  feature: string,
  remaining: Remaining,
): Promise<void> {
  const { runtime, router, sender, awaitWithin } = context
  try {
    while (!hasProtocolVersion(context, version)) {
      context.onMapStale?.()
      await awaitWithin(pause(runtime, versionPollMs), remaining, 'the cluster was ready')
    }
  } catch (error) {
    if (!(error instanceof UnavailableError && error.code === 'TIMEOUT')) throw error
    // This comes first, because a threaded node answers it with the engine's latest map.
    const reason = context.whyWaiting?.()
    // The cluster became ready after the last poll.
    if (hasProtocolVersion(context, version)) throw error
    if (sender.isPaused || reason !== undefined)
      throw new UnavailableError(
        withReason('The deadline passed before this node had joined its cluster', reason),
        'TIMEOUT',
      )
    const outdated = router.map.nodes.filter(
      ({ maxProtocolVersion = firstProtocolVersion }) => maxProtocolVersion < version,
    )
    throw new RefusedError(
      'WRONG_PROTOCOL',
      `${feature} need protocol version ${version}, but the cluster is at version ${router.protocolVersion}. If these nodes have only just started, try again. Otherwise start them with this release, or remove them: ${outdated.map(({ id }) => id).join(', ')}`,
    )
  }
}
