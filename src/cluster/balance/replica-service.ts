/** TODO */

import { Reader, Writer } from '../../base/codec.js'
import { InvalidArgumentError, UnavailableError } from '../../base/errors.js'
import { lifeOf, type MemberId, type NodeId, nodeOf } from '../../base/node-id.js'
import type { Host } from '../../engine/host.js'
import type { Lives } from '../../engine/incarnations.js'
import type { Configuration } from '../../raft/types.js'
import type { MessengerFace } from '../../transport/rpc/messenger.js'

export interface ReplicaServiceOptions {
  readonly nodeId: NodeId
  readonly messenger: MessengerFace
  readonly host: Host
  readonly lives: Lives
  /** Brings the router's map up to date. Rejects with a QuorateError if the latest map cannot be read now. */
  readonly refreshMap: () => Promise<unknown>
}

export const MembershipAnswer = { no: 0, yes: 1, unknown: 2 } as const

/** The timeout of each of these requests. */
export const replicaRequestTimeoutMs = 1000

/** Registers the handlers of the three requests. */
export function serveReplicaRequests(options: ReplicaServiceOptions): void {
  const { messenger } = options
  messenger.handle('prepare-replica', (_from, request) => prepareReplica(options, request))
  messenger.handle('destroy-replica', (_from, request) => destroyReplica(options, request))
  messenger.handle('is-member', (_from, request) => checkMembership(options, request))
}

async function prepareReplica(options: ReplicaServiceOptions, request: Uint8Array): Promise<Uint8Array> {
  const reader = new Reader(request)
  const group = reader.varint()
  const node = reader.text()
  reader.end()
  if (group > 0xfffe) throw new InvalidArgumentError(`there is no group ${group}`)
  if (node !== options.nodeId) throw new UnavailableError(`this is node ${options.nodeId}, not ${node}`)
  const life = await options.lives.prepare(group)
  return new Writer(4).u32(life).finish()
}

async function destroyReplica(options: ReplicaServiceOptions, request: Uint8Array): Promise<Uint8Array> {
  const { group, member } = decodeMember(request)
  const { nodeId, lives, refreshMap } = options
  if (nodeOf(member) === nodeId) {
    await lives.destroy(group, lifeOf(member))
    // It may be that the whole node was removed: it must not look well for longer than that takes to hear.
    refreshMap().catch(() => {})
  }
  return new Uint8Array(0)
}

/** Whether a member belongs to a group, as far as a leader can say. */
async function checkMembership(options: ReplicaServiceOptions, request: Uint8Array): Promise<Uint8Array> {
  const { group, member } = decodeMember(request)
  const replica = options.host.replica(group)
  const isReadable =
    replica !== undefined &&
    (await new Promise<boolean>((resolve) => replica.awaitReadable((refusal) => resolve(refusal === null))))
  if (replica === undefined || !isReadable || replica.core.role !== 'leader')
    return Uint8Array.of(MembershipAnswer.unknown)
  const { core } = replica
  const names = (configuration: Configuration | undefined) =>
    configuration === undefined ||
    [configuration.voters, configuration.learners, configuration.votersOutgoing].some((list) => list.includes(member))
  const isMember = names(core.configuration) || names(core.configurationAt(core.commitIndex))
  return Uint8Array.of(isMember ? MembershipAnswer.yes : MembershipAnswer.no)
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
