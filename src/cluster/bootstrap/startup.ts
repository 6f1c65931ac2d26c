/**
 * Beginning: who a data folder is, and what an empty one is made:
 *
 * | folder | options | what happens |
 * |---|---|---|
 * | data | any | it rejoins as what its folder says; a new address is put into the map |
 * | data, and the other founders have not all come yet | `bootstrap` with a list | it founds by that list, whatever the one before was |
 * | the same | `seeds` alone | it founds on, and joins their cluster instead when that does not know it |
 * | empty | `bootstrap` without a list, or a list of this node alone | it founds a cluster |
 * | empty | `bootstrap` with a list | it founds together with the others of the list; when one of them knows an earlier folder of it, it joins as a new one instead |
 * | empty | `seeds` | it joins the cluster of the first seed that answers |
 *
 * Invariants:
 * 1. Nothing but `bootstrap` creates a cluster, and no timer ever does.
 * 2. A node whose folder was lost is never again who it was: its replicas are new ones (hazards p5, D5.45).
 */

import { CorruptionError, InvalidArgumentError, RefusedError } from '../../base/errors.js'
import { memberId } from '../../base/node-id.js'
import { checkMemberLevel } from '../../base/protocol.js'
import type { Runtime } from '../../base/runtime.js'
import type { Timers } from '../../base/timers.js'
import type { DataFolder } from '../../engine/storage/directory/data-directory.js'
import {
  checkIdentity,
  type Entrance,
  type Identity,
  type ReplicaRecord,
} from '../../engine/storage/directory/identity.js'
import { type BootstrapOptions, type ClusterMap, levelOf } from '../../shard/map/cluster-map.js'
import { makeClusterMap } from '../../shard/map/initial-map.js'
import { decodeClusterMap, encodeClusterMap } from '../../shard/map/map-codec.js'
import type { Messenger } from '../../transport/rpc/messenger.js'
import type { Address } from '../../transport/transport.js'
import { isSamePlace } from './advertised-address.js'
import { whoIsThere } from './introduction.js'
import { describeCluster } from './seeds.js'

/** What the options say of how a node comes into a cluster. */
export interface BeginningSettings {
  readonly location: string
  readonly id: string | undefined
  readonly bootstrap: BootstrapOptions | undefined
  readonly seeds: readonly Address[]
  readonly runtime: Runtime
  readonly openTimeoutMs: number
}

/** What a folder says, or what an empty one is made to say. */
export interface Beginning {
  readonly identity: Identity
  readonly map: ClusterMap
}

/** How long a node that joins under a known id waits for the one of that id to show that it lives. */
const namesakeTimeoutMs = 500

/** How a node is going to start, decided from its data directory and its options before anything is written. */
export interface StartupPlan {
  readonly nodeId: string
  /** What the directory holds; undefined if it is empty. */
  readonly stored: Beginning | undefined
  /** The map that the bootstrap list describes; undefined without a list, or once the cluster is bootstrapped. */
  readonly listed: ClusterMap | undefined
  /**
   * Whether the messenger must be open before `applyStartupPlan`: a joining node asks its seeds, and a node that
   * bootstraps alone knows its address only once it listens.
   */
  readonly needsNetwork: boolean
}

/** Checks the options against the directory, and chooses the node's id. Rejects as documented for `openNode`. */
export async function planStartup(
  directory: DataFolder,
  settings: BeginningSettings,
  timers: Timers,
): Promise<StartupPlan> {
  const { id, bootstrap, runtime } = settings
  const stored = readBeginning(directory, id)
  if (stored !== undefined) await checkNotRemoved(directory, stored)
  // The bootstrap list applies until the cluster is bootstrapped, and is ignored from then on.
  const listApplies = stored === undefined || directory.entrance()?.kind === 'founding'
  const listed =
    listApplies && bootstrap?.nodes !== undefined
      ? makeClusterMap({ ...bootstrap, nodes: bootstrap.nodes }, timers)
      : undefined
  if (stored === undefined) checkEntrance(settings, listed)
  const nodeId = stored?.identity.nodeId ?? id ?? `node-${Buffer.from(runtime.randomBytes(6)).toString('hex')}`
  if (listed !== undefined) checkListed(nodeId, listed)
  return { nodeId, stored, listed, needsNetwork: stored === undefined && listed === undefined }
}

/** Makes the node's identity and first cluster map durable, unless the directory has them already, and returns them. */
export async function applyStartupPlan(
  { nodeId, stored, listed }: StartupPlan,
  directory: DataFolder,
  messenger: Messenger,
  settings: BeginningSettings,
  timers: Timers,
): Promise<Beginning> {
  const { bootstrap, runtime } = settings
  if (stored === undefined) {
    if (bootstrap === undefined) return join(directory, messenger, nodeId, settings)
    const map = listed ?? makeClusterMap({ ...bootstrap, nodes: [{ id: nodeId, address: messenger.address }] }, timers)
    return found(directory, nodeId, map, listed !== undefined, runtime)
  }
  if (listed === undefined) return stored
  await directory.foundBy({ ...directory.entrance()!, listId: listed.clusterId }, encodeClusterMap(listed))
  return { ...stored, map: listed }
}

/** Who a folder is; undefined for an empty one. */
function readBeginning(folder: DataFolder, nodeId: string | undefined): Beginning | undefined {
  const identity = folder.identity()
  if (identity === undefined) return undefined
  checkIdentity(folder.location, identity, { nodeId })
  const map = folder.map()
  if (map === undefined) throw new CorruptionError(`${folder.location} holds no cluster map`)
  return { identity, map: decodeClusterMap(map) }
}

export function removedError(location: string, { nodeId, clusterId }: Identity): RefusedError {
  const text = `node ${nodeId} was removed from cluster ${clusterId}, or another folder has taken its place: ${location} is of no use any more. To join again, start with an empty folder and \`seeds\``
  return new RefusedError('REMOVED', text)
}

/** Throws RefusedError `REMOVED` when the folder knows that its node was removed, and no group can need it any more. */
async function checkNotRemoved(folder: DataFolder, { identity, map }: Beginning): Promise<void> {
  if (
    folder.entrance() !== undefined ||
    map.nodes.find(({ id }) => id === identity.nodeId)?.incarnation === identity.incarnation
  )
    return
  if ((await folder.replicas()).every(({ isDoomed }) => isDoomed)) throw removedError(folder.location, identity)
}

/** Throws unless the options say how a node with an empty folder comes into a cluster. */
function checkEntrance({ location, id, bootstrap, seeds }: BeginningSettings, listed: ClusterMap | undefined): void {
  if (bootstrap === undefined && seeds.length === 0)
    throw new RefusedError(
      'NO_DATA',
      `${location} holds no data: only \`bootstrap\` creates a cluster, and only \`seeds\` lead to one`,
    )
  if (bootstrap !== undefined && seeds.length > 0)
    throw new InvalidArgumentError(
      'Expected either `bootstrap` or `seeds` for an empty folder: a node founds a cluster or joins one',
    )
  if (listed !== undefined && id === undefined)
    throw new InvalidArgumentError('Expected `id` to say which of the bootstrap nodes this is')
}

function checkListed(nodeId: string, listed: ClusterMap): void {
  if (!listed.nodes.some(({ id }) => id === nodeId))
    throw new InvalidArgumentError(`Node ${nodeId} is not among the bootstrap nodes`)
}

export function foundingReplicas(map: ClusterMap, nodeId: string): ReplicaRecord[] {
  const own = map.groups.filter(({ members }) => members.includes(nodeId))
  return own.map(({ id: group, members }) => ({
    group,
    life: 0,
    founders: members.map((node) => memberId(node, 0)),
    isDoomed: false,
  }))
}

/** Makes an empty folder that of a founder. */
async function found(
  folder: DataFolder,
  nodeId: string,
  founders: ClusterMap,
  isListed: boolean,
  runtime: Runtime,
): Promise<Beginning> {
  if (founders.nodes.length > 1) {
    const identity = { nodeId, clusterId: founders.clusterId, originId: founders.clusterId, incarnation: 0 }
    const entrance: Entrance = { kind: 'founding', incarnation: drawIncarnation(runtime), listId: founders.clusterId }
    await folder.claim(identity, encodeClusterMap(founders), [], entrance)
    return { identity, map: founders }
  }
  // Nobody else can tell this folder from an earlier one that is lost: the cluster's id must, since others may have
  // joined that one.
  const clusterId = Buffer.from(runtime.randomBytes(8)).toString('hex')
  const map = { ...founders, clusterId }
  const identity = { nodeId, clusterId, originId: isListed ? founders.clusterId : clusterId, incarnation: 0 }
  await folder.claim(identity, encodeClusterMap(map), foundingReplicas(map, nodeId))
  return { identity, map }
}

/** Makes an empty folder that of a new node of the cluster that the seeds belong to. */
async function join(
  folder: DataFolder,
  messenger: Messenger,
  nodeId: string,
  settings: BeginningSettings,
): Promise<Beginning> {
  const { runtime, openTimeoutMs } = settings
  // All nodes may be given the same seeds, this one among them.
  const seeds = settings.seeds.filter((seed) => !isSamePlace(seed, messenger.address))
  if (seeds.length === 0)
    throw new InvalidArgumentError(
      `Expected \`seeds\` to name another node than this one, ${messenger.address}: only \`bootstrap\` creates a cluster`,
    )
  const map = await describeCluster(messenger, seeds, runtime, openTimeoutMs)
  checkMemberLevel(`cluster ${map.clusterId}`, levelOf(map))
  messenger.setClusterId(Buffer.from(map.clusterId, 'hex'))
  await checkGone(map, messenger)
  const incarnation = drawIncarnation(runtime)
  const identity = { nodeId, clusterId: map.clusterId, originId: map.clusterId, incarnation }
  await folder.claim(identity, encodeClusterMap(map), [], { kind: 'joining', incarnation })
  return { identity, map }
}

/** Throws RefusedError `ID_IN_USE` when another process lives where the map has this node's id. */
export async function checkGone(map: ClusterMap, messenger: Messenger): Promise<void> {
  const { nodeId } = messenger
  const address = map.nodes.find(({ id }) => id === nodeId)?.address
  if (address === undefined || isSamePlace(address, messenger.address)) return
  try {
    await messenger.request(address, 'introduce', whoIsThere(map), { timeoutMs: namesakeTimeoutMs })
  } catch (error) {
    // Who has our own id refuses to talk to us.
    if (error instanceof RefusedError && error.code === 'WRONG_NODE')
      throw new RefusedError('ID_IN_USE', `node ${nodeId} of this cluster lives at ${address}`)
  }
}

/** Generates a directory id, which is never 0. */
function drawIncarnation(runtime: Runtime): number {
  return Buffer.from(runtime.randomBytes(4)).readUInt32BE() || 1
}
