/**
 * The query for a node's status, and the part of the response on which decisions about membership are based.
 *
 * Invariant: unknown fields are passed through.
 */

import { CorruptionError } from '../base/errors.js'
import type { NodeId } from '../base/node-id.js'
import type { DiskFault } from '../engine/disk-watch.js'
import type { GroupStatus } from '../engine/group-status.js'
import type { DiskSpaceStatus } from '../engine/space/space-monitor.js'
import type { Query } from '../transport/rpc/node-context.js'

export const statusMethod = 'status'

export interface PeerStatus {
  readonly id: NodeId
  readonly state: string
  readonly isClosed?: true
  readonly problems: readonly string[]
  readonly failure: string | null
  readonly failureScope?: 'node' | 'replica'
  readonly failedReplicas?: readonly { readonly group: number }[]
  readonly diskSpace?: Pick<DiskSpaceStatus, 'state'>
  readonly diskFault?: DiskFault
  readonly groups: readonly PeerReplica[]
}

export type PeerReplica = Pick<
  GroupStatus,
  | 'group'
  | 'role'
  | 'term'
  | 'leader'
  | 'voters'
  | 'learners'
  | 'silent'
  | 'receiving'
  | 'isStopped'
  | 'lastIndex'
  | 'isChanging'
  | 'commitIndex'
  | 'durableIndex'
>

export const statusQuery: Query<PeerStatus> = {
  method: statusMethod,
  decode: decodeStatus,
  responderOf: ({ id }) => id,
}

/** Throws CorruptionError `MALFORMED` unless the reply has the structure of a status. */
export function decodeStatus(reply: Uint8Array): PeerStatus {
  let cause: unknown
  try {
    const status: PeerStatus = JSON.parse(Buffer.from(reply).toString())
    if (isWellFormed(status)) return status
  } catch (error) {
    cause = error
  }
  throw new CorruptionError('The response is not the status of a node', 'MALFORMED', { cause })
}

/** Throws if an object or a list is missing altogether. */
function isWellFormed({ id, state, problems, failure, failedReplicas = [], groups }: PeerStatus): boolean {
  const areStrings = (list: readonly unknown[]) => list.every((each) => typeof each === 'string')
  return (
    areStrings([id, state, failure ?? '']) &&
    areStrings(problems) &&
    [...groups, ...failedReplicas].every(({ group }) => Number.isInteger(group)) &&
    groups.every(
      ({ term, voters, learners, silent }) => Number.isInteger(term) && [voters, learners, silent].every(areStrings),
    )
  )
}

const maxListedGroups = 5

/** Names the first few groups, as in "groups 1, 2". */
export function nameGroups(groups: readonly number[]): string {
  const more = groups.length > maxListedGroups ? ` and ${groups.length - maxListedGroups} more` : ''
  return `${groups.length === 1 ? 'group' : 'groups'} ${groups.slice(0, maxListedGroups).join(', ')}${more}`
}
