/**
 * Serves the requests that reconcilers send to each other: `prepare-replica` creates a replica on this node if there is
 * none and returns its incarnation, `destroy-replica` destroys a removed one, and `is-member` confirms a membership.
 *
 * Invariant: `is-member` returns `no` only from a leader that a round of its voters has just confirmed, and only if
 * neither the committed nor the latest configuration names the member.
 */

import { Reader, Writer } from '../../base/codec.js'
import { InvalidArgumentError, UnavailableError } from '../../base/errors.js'
import { incarnationOf, type MemberId, nodeOf } from '../../base/node-id.js'
import type { Configuration } from '../../raft/types.js'
import { checkAddressee, type Query } from '../../transport/rpc/node-context.js'
import type { BalanceContext } from '../member-context.js'

export const MembershipResponse = { no: 0, yes: 1, unknown: 2 } as const

/** The timeout of each of these requests. */
export const replicaRequestTimeoutMs = 1000

type ReplicaServiceOptions = Pick<
  BalanceContext,
  'nodeId' | 'messenger' | 'directory' | 'engine' | 'host' | 'directoryId' | 'refreshMap'
>

/** Registers the handlers of the three requests. */
export function serveReplicaRequests(context: ReplicaServiceOptions): void {
  const { messenger } = context
  messenger.handle('prepare-replica', (_from, request) => prepareReplica(context, request))
  messenger.handle('destroy-replica', (_from, request) => destroyReplica(context, request))
  messenger.handle('is-member', (_from, request) => checkMembership(context, request))
}

async function prepareReplica(context: ReplicaServiceOptions, request: Uint8Array): Promise<Uint8Array> {
  const reader = new Reader(request)
  const group = reader.varint()
  const node = reader.text()
  reader.end()
  if (group > 0xfffe) throw new InvalidArgumentError(`Group id ${group} is out of range`)
  checkAddressee(context, node)
  // A request proves no majority: its sender may have been deposed.
  if (context.engine.copyGuard.isHeld(group))
    throw new UnavailableError(`Node ${node} keeps its old copy of group ${group} until the group is healthy`)
  const incarnation = await context.engine.incarnations.prepare(group)
  const reply = new Writer(8).u32(incarnation)
  // The map cannot list a directory that is still joining.
  if (context.directory.pendingAdmission() === undefined) reply.u32(context.directoryId())
  return reply.finish()
}

async function destroyReplica(context: ReplicaServiceOptions, request: Uint8Array): Promise<Uint8Array> {
  const { group, member } = decodeMember(request)
  const { nodeId, engine, refreshMap } = context
  if (nodeOf(member) === nodeId) {
    await engine.incarnations.destroy(group, incarnationOf(member))
    // The whole node may have been removed. Refreshing the map makes its status show that as soon as possible.
    refreshMap().catch(() => {})
  }
  return new Uint8Array(0)
}

/** Reports whether a member belongs to a group. Only the group's leader can tell. */
async function checkMembership(context: ReplicaServiceOptions, request: Uint8Array): Promise<Uint8Array> {
  const { group, member } = decodeMember(request)
  const replica = context.host.replica(group)
  const isReadable =
    replica !== undefined &&
    (await new Promise<boolean>((resolve) => replica.awaitReadable((refusal) => resolve(refusal === null))))
  if (replica === undefined || !isReadable || replica.core.role !== 'leader')
    return Uint8Array.of(MembershipResponse.unknown)
  const { core } = replica
  const names = (configuration: Configuration | undefined) =>
    configuration === undefined ||
    [configuration.voters, configuration.learners, configuration.votersOutgoing].some((list) => list.includes(member))
  const isMember = names(core.configuration) || names(core.configurationAt(core.commitIndex))
  return Uint8Array.of(isMember ? MembershipResponse.yes : MembershipResponse.no)
}

/** Asks a node for a `MembershipResponse`. */
export function membershipQuery(group: number, member: MemberId): Query<number | undefined> {
  const payload = encodeMember(group, member)
  return { method: 'is-member', payload, decode: (reply) => reply[0], timeoutMs: replicaRequestTimeoutMs }
}

export function encodeMember(group: number, member: MemberId): Uint8Array {
  return new Writer(96).varint(group).text(member).finish()
}

function decodeMember(bytes: Uint8Array): { group: number; member: MemberId } {
  const reader = new Reader(bytes)
  const decoded = { group: reader.varint(), member: reader.text() }
  reader.end()
  return decoded
}
