/**
 * Keeps this node out of a running cluster that is below the oldest supported protocol version. The messenger is the
 * second line of defence: it exchanges no Raft messages with such members, even if they were unreachable at the start.
 *
 * Invariant: the verdict rests on a map that a running peer has described, never on a stored one. Nodes of this release
 * describe their cluster at the oldest supported version or above, so a cluster of any release can start after a full
 * stop.
 */
import { RefusedError } from '../../base/errors.js'
import { firstProtocolVersion, oldestRelease, protocol } from '../../base/protocol.js'
import { type ClusterMap, isOutdated } from '../../shard/map/cluster-map.js'

/** Throws RefusedError `WRONG_PROTOCOL`, with the upgrade step, if the map that a peer has described is too old. */
export function checkRunningCluster(map: ClusterMap): void {
  if (!isOutdated(map)) return
  const older = map.nodes
    .filter(({ maxProtocolVersion = firstProtocolVersion }) => maxProtocolVersion < protocol.oldest)
    .map(({ id }) => id)
  throw new RefusedError(
    'WRONG_PROTOCOL',
    `Incompatible release: cluster ${map.clusterId} is running at protocol version ${map.protocolVersion ?? firstProtocolVersion}, but this release needs version ${protocol.oldest}. Stop all its members, and then start them with this release. To avoid that stop, run quorate ${oldestRelease} here for now, and upgrade these members to it one at a time, or remove them with its command if they are gone: ${older.join(', ')}`,
  )
}
