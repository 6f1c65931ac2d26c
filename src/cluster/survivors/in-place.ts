/**
 * Turns the data directory of one survivor into a new cluster.
 *
 * Invariants:
 * 1. The directory durably has a new cluster id before it can lead any group alone. If nodes of the old cluster return,
 *    the two sides refuse each other, so no client ever sees two leaders.
 * 2. The newest complete copy of each shard is kept.
 * 3. An interrupted recovery can be restarted by calling it again.
 * 4. A data group gets its sole voter, its shards and their raised revisions in one write. The result looks like an
 *    installed Raft snapshot, so nodes that join copy the state instead of the log.
 */
import { revisionFloor } from '../../backup/revision-floor.js'
import { RefusedError } from '../../base/errors.js'
import { memberId, type NodeId } from '../../base/node-id.js'
import type { Runtime } from '../../base/runtime.js'
import { warnOnce } from '../../base/warn-once.js'
import { writeMark } from '../../engine/corruption/corruption-marks.js'
import type { DataDirectory } from '../../engine/directory/data-directory.js'
import { isDamage } from '../../engine/storage/metadata/format-version.js'
import { deleteState } from '../../engine/storage/state/state-area.js'
import { metaGroup } from '../../protocol/entries/command.js'
import { encodeConfiguration } from '../../raft/message-codec.js'
import { EntryKind } from '../../raft/types.js'
import {
  assignmentOf,
  assignmentsOf,
  type ClusterMap,
  type MapNode,
  type MapShard,
} from '../../shard/map/cluster-map.js'
import { initialSizeOf } from '../../shard/map/group-count.js'
import { encodeClusterMap } from '../../shard/map/map-codec.js'
import { mayHavePartialTransactions } from './atomicity.js'
import { ReplayedGroup } from './replayed-group.js'
import { hasNeverPrepared, readTraces } from './settlement.js'
import { applyOwners, chooseOwners, type RecoveredShard, shardsWith } from './shard-owners.js'
import { lastTermOf, type StoredReplica, type Survivor } from './survivor.js'

export interface InPlaceOptions {
  readonly directory: DataDirectory
  readonly runtime: Runtime
  /** The groups of the map that the survivor lacks. */
  readonly missing: readonly number[]
  readonly acceptLostGroups: boolean
}

export async function recoverInPlace(survivor: Survivor, options: InPlaceOptions) {
  const { directory, runtime, missing, acceptLostGroups } = options
  const { location, identity, map, replicas } = survivor
  const { nodeId } = identity
  if (missing.length > 0 && !acceptLostGroups)
    throw lossRefusal(location, `intact replica of the groups ${missing.join(', ')}`)
  const { groups, unreadable, highestRevision } = await replayAll(survivor, runtime)
  // The shards of an unreadable group stay where the map has them.
  const allOwners = chooseOwners(map, [...groups.values()])
  const owners = allOwners.filter(
    ({ copy, shard }) => copy === 'latest' || !unreadable.has(assignmentOf(map, shard).group),
  )
  const lost = shardsWith('lost', owners)
  if (lost.length > 0 && !acceptLostGroups)
    throw lossRefusal(location, `complete copy of the moving shards ${lost.join(', ')}`)
  const outdated = shardsWith('outdated', owners).join(', ')
  if (outdated !== '')
    warnOnce('QUORATE_RECOVERY', `${location} has the shards ${outdated} only as they were before their last move`)
  const mayBePartial = await judgeTransactions(survivor, allOwners, unreadable)
  const revision = revisionFloor(highestRevision, runtime)
  const isRestoring =
    map.restore?.isDone === false || [...groups.values()].some((each) => each.machine.restoration.isOpen)
  const rewrite = async (replica: StoredReplica, replayed: ReplayedGroup | undefined) => {
    if (replayed !== undefined) {
      await applyOwners(replayed, map, owners)
      // An unfinished restore can be repeated only while the revisions are 0, and raises them when it ends.
      if (!isRestoring || replayed.machine.restoration.isDone)
        for (const { shard, group } of owners) if (group === replayed.group) replayed.setRevision(shard, revision)
    }
    await makeSoleVoter(nodeId, replica, replayed)
  }
  const recreated = []
  for (const group of missing) {
    const replica = await recreate(directory, nodeId, group, randomId(runtime))
    await rewrite(replica, group === metaGroup ? undefined : await ReplayedGroup.open(replica, runtime))
    recreated.push(replica.record)
  }
  const clusterId = Buffer.from(runtime.randomBytes(8)).toString('hex')
  const directoryId = randomId(runtime)
  const address = map.nodes.find(({ id }) => id === nodeId)?.address ?? 'unknown'
  const nextMap = { ...mapOfOne(map, { id: nodeId, address, directoryId }, owners), clusterId }
  await directory.assign({ ...identity, clusterId, directoryId }, encodeClusterMap(nextMap), recreated)
  for (const replica of replicas) await rewrite(replica, groups.get(replica.record.group))
  return { newClusterId: clusterId, mayHavePartialTransactions: mayBePartial }
}

async function judgeTransactions(
  { identity: { nodeId }, replicas }: Survivor,
  owners: readonly RecoveredShard[],
  unreadable: ReadonlySet<number>,
): Promise<boolean> {
  const [complete, unprepared] = [new Set<number>(), new Set<number>()]
  for (const replica of replicas) {
    const { record, loaded, isOldCopy } = replica
    if (record.group === metaGroup) continue
    const { voters, votersOutgoing } = loaded.configurations.at(-1)!.configuration
    const isAlone = [...voters, ...votersOutgoing].every((voter) => voter === memberId(nodeId, record.incarnation))
    // A replica that an interrupted recovery has rewritten is alone too, but has not elected itself yet.
    if (isAlone && !isOldCopy && loaded.hardState.vote !== null) complete.add(record.group)
    const traces = await readTraces(replica).catch((error) => (isDamage(error) ? undefined : Promise.reject(error)))
    if (traces !== undefined && hasNeverPrepared(replica, traces)) unprepared.add(record.group)
  }
  return mayHavePartialTransactions({
    // An unreadable group keeps its keys, so it is not simply lost.
    owners: owners.map((owner) => (unreadable.has(owner.group) ? { ...owner, copy: 'outdated' } : owner)),
    isComplete: (group) => complete.has(group),
    hasNeverPrepared: (group) => unprepared.has(group),
  })
}

function lossRefusal(location: string, lacking: string): RefusedError {
  return new RefusedError(
    'GROUPS_LOST',
    `${location} has no ${lacking}, so their data would be lost: use all survivors with "quorate recover DIRECTORY… --to FILE" (in a program, recoverToBackup), or accept the loss with \`acceptLostGroups\``,
  )
}

/** Replays the data groups. A corrupt one is kept as it is, because it may be the only copy of its other keys. */
async function replayAll({ location, map, replicas }: Survivor, runtime: Runtime) {
  const groups = new Map<number, ReplayedGroup>()
  const unreadable = new Set<number>()
  let highestRevision = 0
  for (const replica of replicas) {
    const { group } = replica.record
    if (group === metaGroup) continue
    try {
      const replayed = await ReplayedGroup.open(replica, runtime)
      for (let shard = 0; shard < map.shards; shard++)
        highestRevision = Math.max(highestRevision, replayed.machine.revisionOf(shard))
      groups.set(group, replayed)
    } catch (error) {
      if (!isDamage(error)) throw error
      unreadable.add(group)
      warnOnce(
        'QUORATE_RECOVERY',
        `group ${group} in ${location} is corrupt, so it may not serve, and its fencing tokens cannot be raised: ${error.message}`,
      )
    }
  }
  return { groups, unreadable, highestRevision }
}

function mapOfOne(map: ClusterMap, node: MapNode, owners: readonly MapShard[]): ClusterMap {
  const assignments = assignmentsOf(map)
  for (const { shard, group, epoch, target } of owners) assignments[shard] = { shard, group, epoch, target }
  // The stored map may be older or newer than the replica that has a shard.
  const ids = [...new Set([...map.groups.map(({ id }) => id), ...owners.map(({ group }) => group)])]
  return {
    ...map,
    epoch: map.epoch + 1,
    nodes: [node],
    groups: ids.sort((one, other) => one - other).map((id) => ({ id, members: [node.id] })),
    initialSize: initialSizeOf(map),
    lastGroup: Math.max(map.lastGroup ?? 0, ...ids),
    moved: assignments.filter(({ epoch, target }) => epoch > 0 || target !== 0),
  }
}

/** Empties the log and state of a lost group. The new replica takes effect when `directory.assign` stores its record. */
async function recreate(
  directory: DataDirectory,
  nodeId: NodeId,
  group: number,
  incarnation: number,
): Promise<StoredReplica> {
  const configuration = soleVoter(nodeId, incarnation)
  const record = { group, incarnation, initialMembers: configuration.voters, isPendingDeletion: false }
  await directory.storeReplica({ ...record, isPendingDeletion: true })
  await directory.raftLog.remove(group)
  await deleteState(directory.state, group, async () => true)
  await writeMark(directory.log, group, null)
  return { directory, record, loaded: await directory.raftLog.create(group, { index: 0, term: 0, configuration }) }
}

/** Replaces the replica's log with its edited state or, without such a state, appends the configuration to the log. */
async function makeSoleVoter(
  nodeId: NodeId,
  { directory, record: { group, incarnation }, loaded }: StoredReplica,
  replayed: ReplayedGroup | undefined,
): Promise<void> {
  const term = Math.max(loaded.hardState.term, lastTermOf(loaded)) + 1
  const index = loaded.lastIndex + 1
  const configuration = soleVoter(nodeId, incarnation)
  await replayed?.persist({ index, term, configuration })
  const entry = { term, index, kind: EntryKind.configuration, data: encodeConfiguration(configuration) }
  const change = replayed
    ? { reset: { index, term, configuration, keepsLater: false }, entries: [] }
    : { reset: null, entries: [entry] }
  const work = { sequence: 1, hardState: { term, vote: null }, truncateFrom: null, ...change }
  await directory.raftLog.write([{ group, work }])
}

function soleVoter(nodeId: NodeId, incarnation: number) {
  return { voters: [memberId(nodeId, incarnation)], learners: [], votersOutgoing: [] }
}

function randomId(runtime: Runtime): number {
  return Buffer.from(runtime.randomBytes(4)).readUInt32BE() || 1
}
