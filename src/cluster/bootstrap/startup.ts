/**
 * Decides how a node starts, from its data directory and its options, and initializes an empty directory:
 *
 * | directory | options | result |
 * |---|---|---|
 * | has data | any | the node rejoins with the stored identity, and puts a changed address into the map |
 * | has data, bootstrap unfinished | `bootstrap` with a list | it continues the bootstrap with this list, whatever the previous list was |
 * | has data, bootstrap unfinished | only `seeds` | it continues the bootstrap, but joins the seeds' cluster if that does not know it |
 * | empty | `bootstrap` without a list, or listing only this node | it creates a cluster, or with `seeds` joins theirs |
 * | empty | `bootstrap` with a list | it bootstraps with the listed nodes, or joins as a new node if one of them knows an earlier directory of it |
 * | empty | `seeds` | it joins the cluster of the first seed that responds |
 * | empty | `clusterId` | it joins that cluster, through `seeds` or the other listed nodes |
 *
 * Invariants:
 * 1. Only `bootstrap` without `clusterId` creates a cluster, and a node with `seeds` never does so alone. A timeout
 *    never does.
 * 2. A node that lost its data directory never resumes its old identity: its replicas are new incarnations (hazards p5,
 *    D5.45).
 * 3. The backup of `restoreFrom` is verified before the directory gets an identity.
 * 4. A directory of a restored cluster opens only with a `restoreFrom` that selects the same backup, or with none.
 */

import { identifyBackup } from '../../backup/restore.js'
import { checkSameRestore, encodeSetting, noSetting } from '../../backup/restore-from.js'
import { CorruptionError, InvalidArgumentError, RefusedError, UnavailableError } from '../../base/errors.js'
import { memberId } from '../../base/node-id.js'
import { checkMemberVersion, protocol } from '../../base/protocol.js'
import type { Runtime } from '../../base/runtime.js'
import type { Timers } from '../../base/timers.js'
import type { DataDirectory } from '../../engine/directory/data-directory.js'
import type { Identity, PendingAdmission, ReplicaRecord } from '../../engine/storage/metadata/identity.js'
import {
  type BootstrapOptions,
  beginningAt,
  type ClusterMap,
  isOutdated,
  protocolVersionOf,
} from '../../shard/map/cluster-map.js'
import { makeClusterMap } from '../../shard/map/initial-map.js'
import { decodeClusterMap, encodeClusterMap } from '../../shard/map/map-codec.js'
import type { Messenger } from '../../transport/rpc/messenger.js'
import type { Address } from '../../transport/transport.js'
import { isSameAddress } from '../discovery/advertised-address.js'
import { anonymousIntroduction } from '../discovery/introduction.js'
import { checkExpectedCluster, checkNoOlderMembers, describeCluster } from '../discovery/seeds.js'
import { checkNotSecondCluster } from '../identity/second-cluster.js'
import { checkBootstrappedFromBackup, withRestore } from './initial-restore.js'

/** The options that determine how a node enters a cluster. */
export interface StartupSettings {
  readonly location: string
  readonly id: string | undefined
  readonly clusterId?: string | undefined
  readonly bootstrap: BootstrapOptions | undefined
  readonly seeds: readonly Address[]
  readonly runtime: Runtime
  readonly openTimeoutMs: number
}

/** The identity and cluster map with which a node starts. */
export interface StartupState {
  readonly identity: Identity
  readonly map: ClusterMap
}

/** The key in the log database. */
const restoreSettingKey = Uint8Array.of(0x00, 0x0e)

/** How long a node that joins under a known id waits for a response from the existing node with that id. */
const idProbeTimeoutMs = 500

/** How a node is going to start, decided from its data directory and its options before anything is written. */
export interface StartupPlan {
  readonly nodeId: string
  /** What the directory holds; undefined if it is empty. */
  readonly stored: StartupState | undefined
  /** The map that the bootstrap list describes; undefined without a list, or once the cluster is bootstrapped. */
  readonly listed: ClusterMap | undefined
  /** Whether the node is about to create a cluster of itself alone. */
  readonly createsAlone: boolean
  /** The id of the backup in `restoreFrom`; undefined without that option, or once the cluster is bootstrapped. */
  readonly backupId: string | undefined
  /** The restore setting that the directory must record; undefined if nothing changes. */
  readonly restoreSetting: Uint8Array | undefined
  /**
   * Whether the messenger must be open before `applyStartupPlan`: a joining node asks its seeds, a member with an
   * outdated map looks for older members, and a node that bootstraps alone learns its address, and may be called by a
   * cluster that it belongs to already.
   */
  readonly needsNetwork: boolean
}

/** Checks the options against the directory, and chooses the node's id. Rejects as documented for `openNode`. */
export async function planStartup(
  directory: DataDirectory,
  settings: StartupSettings,
  timers: Timers,
): Promise<StartupPlan> {
  const { id, clusterId, bootstrap, runtime } = settings
  const stored = readStartupState(directory)
  const isBootstrapping = directory.pendingAdmission()?.kind === 'founding'
  if (stored !== undefined && !isBootstrapping) {
    await checkNotSecondCluster(directory, clusterId)
    checkExpectedCluster(directory.location, stored.identity.clusterId, clusterId)
    await checkNotRemoved(directory, stored)
  }
  // The bootstrap list applies until the cluster is bootstrapped, and is ignored from then on.
  const listApplies = stored === undefined ? mayCreateCluster(settings) : isBootstrapping && !prefersSeeds(settings)
  const listed =
    listApplies && bootstrap?.nodes !== undefined
      ? makeClusterMap({ ...bootstrap, nodes: bootstrap.nodes }, timers)
      : undefined
  if (stored === undefined) checkEntryOptions(settings, listed)
  const nodeId = stored?.identity.nodeId ?? id ?? `node-${Buffer.from(runtime.randomBytes(6)).toString('hex')}`
  if (listed !== undefined) checkListed(nodeId, listed)
  const path = bootstrap?.restoreFrom
  const restoreSetting =
    stored !== undefined && !listApplies
      ? await checkRestoreSetting(directory, stored.map, path)
      : path === undefined
        ? undefined
        : encodeSetting(path)
  const backupId = path !== undefined && listApplies ? await identifyBackup(path) : undefined
  const needsNetwork =
    stored === undefined
      ? listed === undefined || listed.nodes.length === 1
      : !isBootstrapping && isOutdated(stored.map)
  const createsAlone = listApplies && isAlone(bootstrap) && (stored === undefined || listed !== undefined)
  const restoring = listed && withRestore(listed, backupId)
  return { nodeId, stored, listed: restoring, createsAlone, backupId, restoreSetting, needsNetwork }
}

/** Whether `bootstrap` describes a cluster of one node. */
export function isAlone(bootstrap: BootstrapOptions | undefined): boolean {
  return bootstrap !== undefined && (bootstrap.nodes?.length ?? 1) === 1
}

/** Seeds show that there are other members, and a sole initial member has nobody else who could tell it so. */
export function prefersSeeds({ bootstrap, seeds }: Pick<StartupSettings, 'bootstrap' | 'seeds'>): boolean {
  return bootstrap === undefined || (isAlone(bootstrap) && seeds.length > 0)
}

/** Whether the options let a node with an empty directory take part in creating a cluster. */
export function mayCreateCluster(settings: Pick<StartupSettings, 'bootstrap' | 'seeds' | 'clusterId'>): boolean {
  return settings.clusterId === undefined && !prefersSeeds(settings)
}

/** Resolves to the setting that a directory with data must record. */
async function checkRestoreSetting(
  { location, log }: DataDirectory,
  map: ClusterMap,
  source: BootstrapOptions['restoreFrom'],
): Promise<Uint8Array | undefined> {
  const setting = log.getSync(restoreSettingKey)
  if (source === undefined) return map.restore && setting === undefined ? noSetting : undefined
  checkBootstrappedFromBackup(map)
  return checkSameRestore(source, { location, backupId: map.restore!.backupId, setting }, identifyBackup)
}

/** Makes the node's identity and first cluster map durable, unless the directory has them already, and returns them. */
export async function applyStartupPlan(
  { nodeId, stored, listed, backupId, restoreSetting, needsNetwork }: StartupPlan,
  directory: DataDirectory,
  messenger: Messenger,
  settings: StartupSettings,
  timers: Timers,
): Promise<StartupState> {
  const { bootstrap, runtime } = settings
  if (restoreSetting !== undefined) await directory.storeRecord(restoreSettingKey, restoreSetting)
  if (stored === undefined) {
    if (!mayCreateCluster(settings)) return initializeForJoin(directory, messenger, nodeId, settings)
    const map =
      listed ??
      withRestore(
        makeClusterMap({ ...bootstrap, nodes: [{ id: nodeId, address: messenger.address }] }, timers),
        backupId,
      )
    return initializeForBootstrap(directory, nodeId, map, listed !== undefined, runtime)
  }
  if (needsNetwork) await checkNoOlderMembers(messenger, stored.map, hintsOf({ ...settings, id: nodeId }))
  if (listed === undefined) return stored
  await directory.switchBootstrapList(
    { ...directory.pendingAdmission()!, listId: listed.clusterId },
    encodeClusterMap(listed),
  )
  return { ...stored, map: listed }
}

/** Reads the identity and the map from a data directory; undefined if it is empty. */
function readStartupState(directory: DataDirectory): StartupState | undefined {
  const identity = directory.identity()
  if (identity === undefined) return undefined
  const map = directory.map()
  if (map === undefined)
    throw new CorruptionError(`The data directory ${directory.location} has an identity but no cluster map`)
  return { identity, map: decodeClusterMap(map) }
}

export function removedError(location: string, { nodeId, clusterId }: Identity): RefusedError {
  const text = `Node ${nodeId} was removed from cluster ${clusterId}, or a node with another data directory has taken over its id, so ${location} can no longer be used. To join again, start with an empty directory and \`seeds\`. Keep this one until the cluster is healthy`
  return new RefusedError('REMOVED', text)
}

/** Throws RefusedError `REMOVED` if the stored map shows that the node was removed, and no group can still need it. */
async function checkNotRemoved(directory: DataDirectory, { identity, map }: StartupState): Promise<void> {
  if (
    directory.pendingAdmission() !== undefined ||
    map.nodes.find(({ id }) => id === identity.nodeId)?.directoryId === identity.directoryId
  )
    return
  if ((await directory.replicas()).every(({ isPendingDeletion }) => isPendingDeletion))
    throw removedError(directory.location, identity)
}

type EntrySettings = Pick<StartupSettings, 'location' | 'id' | 'clusterId' | 'bootstrap' | 'seeds'>

/** Returns the addresses of other nodes that the options name. */
export function hintsOf({ id, bootstrap, seeds }: EntrySettings): Address[] {
  return [...(bootstrap?.nodes ?? []).flatMap((node) => (node.id === id ? [] : [node.address])), ...seeds]
}

/** Throws unless the options let a node with an empty data directory create or join a cluster. */
export function checkEntryOptions(settings: EntrySettings, listed: ClusterMap | undefined): void {
  const { location, id, clusterId, bootstrap, seeds } = settings
  if (clusterId !== undefined && hintsOf(settings).length === 0)
    throw new RefusedError(
      'NO_DATA',
      `${location} holds no data of cluster ${clusterId}, and \`clusterId\` forbids creating a cluster. Check that the node's volume is mounted. If its data is lost, pass \`seeds\` to copy it from the other members. A restore creates a new cluster, so leave \`clusterId\` out for that`,
    )
  if (bootstrap === undefined && seeds.length === 0)
    throw new RefusedError(
      'NO_DATA',
      `${location} holds no data: pass \`bootstrap\` to create a cluster, or \`seeds\` to join one`,
    )
  if (mayCreateCluster(settings) && seeds.length > 0)
    throw new InvalidArgumentError(
      'Expected either `bootstrap` or `seeds` for an empty data directory, got both: a node either creates a cluster or joins one',
    )
  if (listed !== undefined && id === undefined)
    throw new InvalidArgumentError('Expected `id` to be set to the id of one of the bootstrap nodes')
}

export function checkListed(nodeId: string, listed: ClusterMap): void {
  if (!listed.nodes.some(({ id }) => id === nodeId))
    throw new InvalidArgumentError(
      `Node ${nodeId} is not among the bootstrap nodes: add it to \`bootstrap.nodes\`, or join through \`seeds\``,
    )
}

export function initialReplicas(map: ClusterMap, nodeId: string): ReplicaRecord[] {
  const own = map.groups.filter(({ members }) => members.includes(nodeId))
  return own.map(({ id: group, members }) => ({
    group,
    incarnation: 0,
    initialMembers: members.map((node) => memberId(node, 0)),
    isPendingDeletion: false,
  }))
}

/** Initializes an empty directory for an initial member. */
async function initializeForBootstrap(
  directory: DataDirectory,
  nodeId: string,
  initialMap: ClusterMap,
  isListed: boolean,
  runtime: Runtime,
): Promise<StartupState> {
  if (initialMap.nodes.length > 1) {
    const identity: Identity = {
      nodeId,
      clusterId: initialMap.clusterId,
      originId: initialMap.clusterId,
      directoryId: 0,
    }
    const pending: PendingAdmission = {
      kind: 'founding',
      directoryId: randomDirectoryId(runtime),
      listId: initialMap.clusterId,
    }
    await directory.assign(identity, encodeClusterMap(initialMap), [], pending)
    return { identity, map: initialMap }
  }
  // No peer can distinguish this directory from an earlier, lost one, whose cluster other nodes may have joined. A
  // random cluster id keeps the two apart.
  const clusterId = Buffer.from(runtime.randomBytes(8)).toString('hex')
  const map = beginningAt({ ...initialMap, clusterId }, protocol.latest)
  const identity: Identity = {
    nodeId,
    clusterId,
    originId: isListed ? initialMap.clusterId : clusterId,
    directoryId: 0,
  }
  if (map.restore === undefined) await directory.storeLoneStart({ clusterId, atMs: runtime.wallClockMs() })
  await directory.assign(identity, encodeClusterMap(map), initialReplicas(map, nodeId))
  return { identity, map }
}

/** Initializes an empty directory for a new node of the seeds' cluster. */
async function initializeForJoin(
  directory: DataDirectory,
  messenger: Messenger,
  nodeId: string,
  settings: StartupSettings,
): Promise<StartupState> {
  const { runtime, openTimeoutMs } = settings
  // All nodes may share one list of seeds, which then includes this node.
  const seeds = hintsOf(settings).filter((seed) => !isSameAddress(seed, messenger.address))
  if (seeds.length === 0)
    throw new InvalidArgumentError(
      `Expected \`seeds\` to name a node other than this one (${messenger.address}): to create a cluster, pass \`bootstrap\` without \`seeds\``,
    )
  const map = await describeCluster(messenger, seeds, runtime, openTimeoutMs, settings.clusterId).catch((error) => {
    if (!(error instanceof UnavailableError && isAlone(settings.bootstrap)) || settings.clusterId !== undefined)
      throw error
    const hint =
      'A node with `seeds` never creates a cluster alone. Start the other members, or remove `seeds` for the first start of a new cluster'
    throw new UnavailableError(`${error.message}. ${hint}`, error.code, { cause: error.cause })
  })
  checkMemberVersion(`cluster ${map.clusterId}`, protocolVersionOf(map))
  messenger.setClusterId(Buffer.from(map.clusterId, 'hex'))
  await checkIdNotInUse(map, messenger)
  if (map.restore !== undefined && settings.bootstrap?.restoreFrom === undefined)
    await directory.storeRecord(restoreSettingKey, noSetting)
  const directoryId = randomDirectoryId(runtime)
  const identity: Identity = { nodeId, clusterId: map.clusterId, originId: map.clusterId, directoryId }
  await directory.assign(identity, encodeClusterMap(map), [], { kind: 'joining', directoryId })
  return { identity, map }
}

/**
 * Throws RefusedError `ID_IN_USE` if another process with this node's id runs at the address that the map has for it.
 */
export async function checkIdNotInUse(map: ClusterMap, messenger: Messenger): Promise<void> {
  const { nodeId } = messenger
  const address = map.nodes.find(({ id }) => id === nodeId)?.address
  if (address === undefined || isSameAddress(address, messenger.address)) return
  try {
    await messenger.request(address, 'introduce', anonymousIntroduction(map), { timeoutMs: idProbeTimeoutMs })
  } catch (error) {
    // A node refuses requests from a peer that has its own id.
    if (error instanceof RefusedError && error.code === 'WRONG_NODE')
      throw new RefusedError(
        'ID_IN_USE',
        `Node ${nodeId} of this cluster is already running at ${address}: stop it, or choose another id`,
      )
  }
}

/** Generates a directory id, which is never 0. */
export function randomDirectoryId(runtime: Runtime): number {
  return Buffer.from(runtime.randomBytes(4)).readUInt32BE() || 1
}
