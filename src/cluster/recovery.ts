/**
 * Recovery from a lost quorum: turns the data directory of one surviving node into a new cluster. It runs offline, and
 * only at an operator's request, never after a timeout.
 *
 * It uses one node rather than several, because the survivors hold different parts of each group's log, and only an
 * election with a majority could tell what was committed. That majority is what was lost. The operator therefore
 * chooses the most up-to-date node (`inspectFolder` shows which), and the others join it with empty directories.
 *
 * Invariants:
 * 1. The directory durably has a new cluster id before it can lead any group alone. If nodes of the old cluster return,
 *    the two sides refuse each other, so no client ever sees two leaders.
 * 2. No data of an intact replica is deleted.
 * 3. An interrupted recovery can be restarted by calling it again.
 */

import { existsSync, lstatSync } from 'node:fs'
import { join, resolve } from 'node:path'
import { RefusedError } from '../base/errors.js'
import { type MemberId, memberId, type NodeId } from '../base/node-id.js'
import { optionTable, takeOptions } from '../base/options/options.js'
import { type Runtime, systemRuntime } from '../base/runtime.js'
import { decodeRecord } from '../engine/machine/records/records.js'
import { DataDirectory, localDatabaseName } from '../engine/storage/directory/data-directory.js'
import { openDirectory } from '../engine/storage/directory/directory.js'
import type { Identity, ReplicaRecord } from '../engine/storage/directory/identity.js'
import { directoryKinds } from '../engine/storage/directory/upgrade.js'
import type { OnUpgrade } from '../engine/storage/directory/upgrade-progress.js'
import type { OpenDatabase } from '../engine/storage/leveldb/database.js'
import type { LoadedLog, LogStore } from '../engine/storage/log/log-store.js'
import { openLog } from '../engine/storage/log/open-log.js'
import { deleteState } from '../engine/storage/state/state-area.js'
import { StateStore } from '../engine/storage/state/state-store.js'
import { encodeMoveEntry, MoveAction } from '../kv/codec/move-entry.js'
import { encodeConfiguration } from '../raft/message-codec.js'
import { EntryKind } from '../raft/types.js'
import { type ClusterMap, initialGroupOf } from '../shard/map/cluster-map.js'
import { decodeClusterMap, encodeClusterMap } from '../shard/map/map-codec.js'

/** The options of `inspectFolder`. */
export interface FolderOptions {
  /** The node's data directory. No process may have it open. */
  readonly location: string
  /** Reports progress if a directory of 0.1.0-preview or 0.1.0 has to be upgraded first, as in `openNode`. */
  readonly onUpgrade?: OnUpgrade | undefined
  /** Replaces the function that opens a LevelDB database. Intended for simulations. Default: LevelDB on disk. */
  readonly openDatabase?: OpenDatabase | undefined
  /** The source of time, timers and randomness, for simulations. Default: the system's. */
  readonly runtime?: Runtime | undefined
}

/**
 * What a data directory holds of one group. Of two nodes, the one with the higher `lastTerm` is more up to date; if the
 * terms are equal, the one with the higher `lastIndex` is.
 */
export interface FolderGroup {
  /** The id of the group. */
  readonly group: number
  /** The Raft term of the last entry in the group's log. */
  readonly lastTerm: number
  /** The index of the last entry in the group's log. */
  readonly lastIndex: number
  /** The voters of the group, according to this directory. */
  readonly voters: readonly MemberId[]
}

/** The contents of a node's data directory, as `inspectFolder` reports them. */
export interface FolderInspection {
  /** The id of the node that the directory belongs to. */
  readonly nodeId: NodeId
  /** The id of the cluster that the directory belonged to when it was inspected. */
  readonly clusterId: string
  /** The groups that have a usable replica in this directory. */
  readonly groups: readonly FolderGroup[]
  /** The groups of the cluster that have no replica, or only a corrupt one, in this directory. */
  readonly missing: readonly number[]
}

/** The options of `recoverFromQuorumLoss`. */
export interface RecoveryOptions extends FolderOptions {
  /**
   * Allows the recovery even if this directory lacks some groups. They start empty, and their data is lost. Default:
   * false, which makes the recovery fail before it changes anything.
   */
  readonly acceptLostGroups?: boolean | undefined
}

/** The result of `recoverFromQuorumLoss`: what the directory held before the recovery, and the new cluster id. */
export interface Recovery extends FolderInspection {
  /** The id of the new cluster. */
  readonly newClusterId: string
}

/** Implements the public function of this name (node/offline.ts). */
export async function inspectFolder(options: FolderOptions): Promise<FolderInspection> {
  return withDirectory(
    takeOptions(optionTable.directory, options),
    async (directory, runtime) => (await examine(directory, runtime)).inspection,
  )
}

/** Implements the public function of this name (node/offline.ts). */
export async function recoverFromQuorumLoss(options: RecoveryOptions): Promise<Recovery> {
  const { acceptLostGroups = false, ...directoryOptions } = takeOptions(optionTable.recovery, options)
  return withDirectory(directoryOptions, (directory, runtime) => recover(directory, runtime, acceptLostGroups))
}

async function withDirectory<Result>(
  options: FolderOptions,
  run: (directory: DataDirectory, runtime: Runtime) => Promise<Result>,
): Promise<Result> {
  const { location, openDatabase, runtime = systemRuntime, onUpgrade } = options
  // Creating empty databases here would mark the directory as a node's, and `openLocal` would then refuse it.
  if (
    openDatabase === undefined &&
    !['log', 'state', localDatabaseName].some((name) => existsSync(join(location, name)))
  ) {
    // Opening reports an invalid path or another kind of directory, but it would also create a missing one.
    const empty = isMissing(location) ? null : await openDirectory({ location, kind: directoryKinds.node })
    await empty?.close()
    throw new RefusedError(
      'NO_DATA',
      `${empty?.location ?? resolve(location)} holds no data of a cluster: check that it is the data directory of a node`,
    )
  }
  const directory = await DataDirectory.open(location, openDatabase, 8 * 1024 * 1024, onUpgrade)
  try {
    return await run(directory, runtime)
  } finally {
    await directory.close()
  }
}

/** Whether nothing exists at a path. A path that is invalid or cannot be examined does not count as missing. */
function isMissing(location: string): boolean {
  try {
    lstatSync(location)
    return false
  } catch (error) {
    return location !== '' && (error as NodeJS.ErrnoException).code === 'ENOENT'
  }
}

interface Examination {
  readonly identity: Identity
  readonly map: ClusterMap
  readonly log: LogStore
  readonly intact: readonly { readonly record: ReplicaRecord; readonly loaded: LoadedLog }[]
  readonly inspection: FolderInspection
}

async function examine(directory: DataDirectory, runtime: Runtime): Promise<Examination> {
  const identity = directory.identity()
  const encodedMap = directory.map()
  if (identity === undefined || encodedMap === undefined)
    throw new RefusedError(
      'NO_DATA',
      `${directory.location} holds no data of a cluster: check that it is the data directory of a node`,
    )
  const map = decodeClusterMap(encodedMap)
  const log = directory.raftLog
  const intact: { record: ReplicaRecord; loaded: LoadedLog }[] = []
  for (const record of await directory.replicas()) {
    if (record.isPendingDeletion || log.corruption(record.group) !== undefined) continue
    const loaded = await load(directory, runtime, log, record)
    // A replica that was created to join a group may not have received anything yet.
    if (loaded !== null && (loaded.lastIndex > 0 || record.initialMembers.length > 0)) intact.push({ record, loaded })
  }
  const groups = intact.map(
    ({ record: { group }, loaded: { terms, lastIndex, base, configurations } }): FolderGroup => {
      const voters = configurations.at(-1)!.configuration.voters
      return { group, lastTerm: terms.at(-1)?.term ?? base.term, lastIndex, voters }
    },
  )
  const present = new Set(groups.map(({ group }) => group))
  const missing = map.groups.map(({ id }) => id).filter((id) => !present.has(id))
  return {
    identity,
    map,
    log,
    intact,
    inspection: { nodeId: identity.nodeId, clusterId: identity.clusterId, groups, missing },
  }
}

/** Loads a replica's log. Returns null if the log or the replica's state is corrupt. */
async function load(
  directory: DataDirectory,
  runtime: Runtime,
  log: LogStore,
  { group, initialMembers }: ReplicaRecord,
): Promise<LoadedLog | null> {
  const store = new StateStore({
    database: directory.state,
    group,
    runtime,
    decode: decodeRecord,
    cacheBytes: () => 0,
    flushBytes: 1,
    flushAfterMs: 1,
    // Nothing is written, so the callbacks do nothing.
    owner: { durableIndex: 0, bufferedBytes: 0, beforeFlush() {}, onFlushed() {}, onFailure() {} },
  })
  try {
    await store.open()
    return await openLog(log, store, group, initialMembers)
  } catch (error) {
    if ((error as { code?: unknown }).code !== 'CORRUPTION') throw error
    return null
  } finally {
    await store.close()
  }
}

async function recover(directory: DataDirectory, runtime: Runtime, acceptLostGroups: boolean): Promise<Recovery> {
  const { identity, map, log, intact, inspection } = await examine(directory, runtime)
  const { missing } = inspection
  if (missing.length > 0 && !acceptLostGroups)
    throw new RefusedError(
      'GROUPS_LOST',
      `${directory.location} has no intact replica of the groups ${missing.join(', ')}, so their data would be lost: recover from another node, or explicitly accept the loss of these groups`,
    )
  const { nodeId } = identity
  const newClusterId = Buffer.from(runtime.randomBytes(8)).toString('hex')
  const address = map.nodes.find(({ id }) => id === nodeId)?.address ?? 'unknown'
  const directoryId = randomId(runtime)
  const groups = map.groups.map(({ id }) => ({ id, members: [nodeId] }))
  const nextMap: ClusterMap = {
    ...map,
    clusterId: newClusterId,
    epoch: map.epoch + 1,
    nodes: [{ id: nodeId, address, directoryId }],
    groups,
  }
  const recreated = missing.map((group): ReplicaRecord => {
    const replicaIncarnation = randomId(runtime)
    return {
      group,
      incarnation: replicaIncarnation,
      initialMembers: [memberId(nodeId, replicaIncarnation)],
      isPendingDeletion: false,
    }
  })
  for (const record of recreated) await resetLostGroup(directory, log, map, record)
  // The directory must belong to the new cluster before it can lead any group alone (invariant 1).
  await directory.assign({ ...identity, clusterId: newClusterId, directoryId }, encodeClusterMap(nextMap), recreated)
  await log.write(
    intact.map(
      ({ record: { group, incarnation: replicaIncarnation }, loaded: { hardState, terms, lastIndex, base } }) => {
        const term = Math.max(hardState.term, terms.at(-1)?.term ?? base.term) + 1
        const configuration = { voters: [memberId(nodeId, replicaIncarnation)], learners: [], votersOutgoing: [] }
        const entry = {
          term,
          index: lastIndex + 1,
          kind: EntryKind.configuration,
          data: encodeConfiguration(configuration),
        }
        return {
          group,
          work: { sequence: 1, hardState: { term, vote: null }, reset: null, truncateFrom: null, entries: [entry] },
        }
      },
    ),
  )
  return { ...inspection, newClusterId }
}

/**
 * Resets the log and state of a lost group. The new replica takes effect when `directory.assign` stores its record.
 */
async function resetLostGroup(
  directory: DataDirectory,
  log: LogStore,
  map: ClusterMap,
  record: ReplicaRecord,
): Promise<void> {
  const { group, initialMembers } = record
  await directory.storeReplica({ ...record, isPendingDeletion: true })
  await log.remove(group)
  await deleteState(directory.state, group, async () => true)
  const configuration = { voters: initialMembers, learners: [], votersOutgoing: [] }
  await log.create(group, { index: 0, term: 0, configuration })
  const entries = ownershipEntries(map, group).map((data, position) => ({
    term: 1,
    index: position + 1,
    kind: EntryKind.command,
    data,
  }))
  const hardState = { term: 1, vote: null }
  await log.write([{ group, work: { sequence: 1, hardState, reset: null, truncateFrom: null, entries } }])
}

/**
 * Returns the log entries that give an empty group the shards that the map assigns to it. With an empty log it would
 * own its shards from the bootstrap.
 */
function ownershipEntries(map: ClusterMap, lost: number): Uint8Array[] {
  const state = { revision: 0, expiryWatermark: 0, forgottenMs: 0, historyUntilMs: 0, timeMs: 0, blocks: [] }
  return (map.moved ?? []).flatMap(({ shard, group, epoch }) => {
    if (epoch === 0) return []
    if (group === lost)
      return [
        encodeMoveEntry(shard, epoch, { action: MoveAction.arrive, group }),
        encodeMoveEntry(shard, epoch, { action: MoveAction.install, part: 0, records: [], state }),
      ]
    if (initialGroupOf(map, shard) !== lost) return []
    // A refused shard belongs to the other group from the next epoch on.
    return [encodeMoveEntry(shard, epoch - 1, { action: MoveAction.refuse, group })]
  })
}

function randomId(runtime: Runtime): number {
  return Buffer.from(runtime.randomBytes(4)).readUInt32BE() || 1
}
