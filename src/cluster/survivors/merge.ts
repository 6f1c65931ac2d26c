/**
 * Merges the surviving directories of a cluster into one backup (docs/internals/recovery.md).
 *
 * Invariants:
 * 1. Every refusal comes before the first byte of the backup.
 * 2. Memory holds the effects of the unflushed log entries, as in a running node. Other keys are read a page at a time.
 * 3. A replica is chosen only after its files, its records and its log have been verified, so that damage leads to the
 *    next replica, and not to a backup with missing keys.
 */
import type { Writable } from 'node:stream'
import { type BackupPart, RestoreInProgressError, writeBackup } from '../../backup/backup.js'
import { GroupBackup } from '../../backup/group-backup.js'
import { fromLatin1 } from '../../base/bytes.js'
import { CorruptionError, RefusedError } from '../../base/errors.js'
import { type MemberId, memberId } from '../../base/node-id.js'
import { checkMemberVersion } from '../../base/protocol.js'
import type { Runtime } from '../../base/runtime.js'
import { readMark } from '../../engine/corruption/corruption-marks.js'
import { ReplayedState } from '../../engine/replayed-state.js'
import { isRestoring } from '../../engine/service/shard-gate.js'
import { isDamage } from '../../engine/storage/metadata/format-version.js'
import { valuePrefix } from '../../engine/storage/state/state-layout.js'
import { metaGroup } from '../../protocol/entries/command.js'
import { assignmentsOf, type ClusterMap, type MapShard, protocolVersionOf } from '../../shard/map/cluster-map.js'
import { isCurrent, mayHavePartialTransactions } from './atomicity.js'
import { ReplayedGroup } from './replayed-group.js'
import { hasNeverPrepared, readTraces, settleTransactions, type TracedGroup } from './settlement.js'
import { applyOwners, chooseOwners, type RecoveredShard, shardsWith } from './shard-owners.js'
import type { RecoveredGroup, RecoverToBackupOptions, RecoverySummary, SkippedReplica } from './summary.js'
import { lastTermOf, type StoredReplica, type Survivor } from './survivor.js'

export interface MergeOptions
  extends Pick<RecoverToBackupOptions, 'acceptLostGroups' | 'onProgress' | 'encryptionKey'> {
  readonly runtime: Runtime
  readonly signal: AbortSignal
  /** The directories that could not be opened. */
  readonly unreadable: readonly SkippedReplica[]
}

const chunkBytes = 256 * 1024

/** `survivors` must not be empty. */
export async function mergeSurvivors(
  survivors: readonly Survivor[],
  writable: Writable,
  { runtime, signal, unreadable, acceptLostGroups, ...options }: MergeOptions,
): Promise<RecoverySummary> {
  const map = latestMap(survivors)
  const { clusterId, shards } = map
  const { chosen, skipped } = await chooseReplicas(survivors, runtime, signal)
  skipped.unshift(...unreadable)
  const replayed = chosen.map((each) => each.replayed)
  const owners = chooseOwners(map, replayed)
  const sources = new Map(chosen.map(({ source }) => [source.group, source]))
  // A former owner's copy must not hide that the directories of a whole group were left out.
  const lacking = assignmentsOf(map).filter(({ shard, group }) => {
    const { copy } = owners[shard]!
    return copy === 'lost' || (copy === 'outdated' && !sources.has(group))
  })
  if (lacking.length > 0 && !acceptLostGroups) throw lossRefusal(map, lacking, skipped)
  const used = replayed.filter(({ group }) => owners.some((owner) => owner.group === group))
  if (used.some((each) => isRestoring(each, map.restore))) throw new RestoreInProgressError()
  for (const each of used) await applyOwners(each, map, owners)
  const isComplete = (group: number) => sources.get(group)?.hasMajority === true
  const { committed, inDoubt } = settleTransactions(chosen, owners, (shard) => isCurrent(owners[shard]!, isComplete))
  const unprepared = chosen.filter(({ replayed, traces }) => hasNeverPrepared(replayed.replica, traces))
  // The survivors of different groups may have stopped at different times. The backup is of the latest.
  const stops = used.map(({ machine }) => machine.clocks?.wallClockMsAt(machine.timeMs))
  const knownStops = stops.filter((each) => each !== undefined)
  const stoppedAtMs = knownStops.length === 0 ? null : Math.max(...knownStops)
  const parts = used.map(({ state }, at) => {
    const backup = new GroupBackup(state)
    if (stops[at] !== undefined) backup.lagMs = stoppedAtMs! - stops[at]
    backup.settle(shards, committed)
    backup.finish()
    return partOf(backup)
  })
  const source = { clusterId, shards, stoppedAtMs, openBackupParts: async () => parts }
  return {
    ...(await writeBackup(writable, source, { ...options, signal, timeoutMs: undefined }, runtime)),
    clusterId,
    groups: used.map(({ group }) => sources.get(group)!),
    skipped,
    lostShards: shardsWith('lost', owners),
    outdatedShards: owners.filter((owner) => isOutdated(owner, sources, map)).map(({ shard }) => shard),
    inDoubt,
    mayHavePartialTransactions: mayHavePartialTransactions({
      owners,
      isComplete,
      hasNeverPrepared: (group) => unprepared.some(({ source }) => source.group === group),
    }),
  }
}

/** Throws RefusedError unless all survivors belong to one cluster, whose logs this release can interpret. */
function latestMap(survivors: readonly Survivor[]): ClusterMap {
  const first = survivors[0]!
  for (const { location, identity, map } of survivors) {
    if (identity.clusterId !== first.identity.clusterId)
      throw new RefusedError(
        'WRONG_CLUSTER',
        `${location} belongs to cluster ${identity.clusterId}, but ${first.location} to cluster ${first.identity.clusterId}: name the directories of one cluster only. A directory that was recovered in place has become another cluster`,
      )
    checkMemberVersion(`The cluster of ${location}`, protocolVersionOf(map))
  }
  return survivors.map(({ map }) => map).reduce((latest, map) => (map.epoch > latest.epoch ? map : latest))
}

/** Whether the shard's writes have gone elsewhere: to a later owner, or to the members that replaced its replica. */
function isOutdated(
  { copy, group, destination = group }: RecoveredShard,
  sources: ReadonlyMap<number, RecoveredGroup>,
  map: ClusterMap,
): boolean {
  if (copy !== 'latest') return copy === 'outdated'
  const { nodeId, hasMajority } = sources.get(group)!
  const isMember = map.groups.some(({ id, members }) => id === group && members.includes(nodeId))
  return !sources.has(destination) || (!hasMajority && !isMember)
}

function lossRefusal(map: ClusterMap, lost: readonly MapShard[], skipped: readonly SkippedReplica[]) {
  const holders = map.groups
    .filter(({ id }) => lost.some(({ group }) => group === id))
    .map(({ id, members }) => `group ${id} was on ${members.join(', ')}`)
  const damage = skipped.map(({ location, reason }) => `skipped in ${location}: ${reason}`)
  return new RefusedError(
    'GROUPS_LOST',
    `No directory has an intact copy of ${lost.length} of the ${map.shards} shards (${[...holders, ...damage].join('; ')}): add the directories of other survivors, or accept the loss of these keys with \`acceptLostGroups\``,
  )
}

function partOf(backup: GroupBackup): BackupPart {
  let after: Uint8Array | null = null
  let isFinished = false
  return {
    next: async () => {
      if (isFinished) return null
      const { records, isLast } = await backup.read(after, chunkBytes)
      after = records.at(-1)?.[0] ?? after
      isFinished = isLast
      return records
    },
    close: () => {},
  }
}

interface BestReplica extends TracedGroup {
  readonly source: RecoveredGroup
}

interface Candidate extends StoredReplica {
  readonly survivor: Survivor
}

const newestFirst = ({ loaded: one }: Candidate, { loaded: other }: Candidate) =>
  lastTermOf(other) - lastTermOf(one) || other.lastIndex - one.lastIndex

/** Chooses the best surviving replica of each data group: the intact one that would win an election. */
async function chooseReplicas(survivors: readonly Survivor[], runtime: Runtime, signal: AbortSignal) {
  const skipped: SkippedReplica[] = []
  const byGroup = new Map<number, Candidate[]>()
  for (const survivor of survivors) {
    skipped.push(...survivor.corrupt.map((each) => ({ location: survivor.location, ...each })))
    for (const replica of survivor.replicas)
      byGroup.getOrInsertComputed(replica.record.group, () => []).push({ ...replica, survivor })
  }
  byGroup.delete(metaGroup)
  const chosen: BestReplica[] = []
  for (const [group, candidates] of [...byGroup].sort(([one], [other]) => one - other))
    for (const candidate of candidates.sort(newestFirst)) {
      try {
        await verifyState(candidate, runtime, signal)
        const replayed = await ReplayedGroup.open(candidate, runtime, signal)
        chosen.push({ replayed, traces: await readTraces(candidate, signal), source: describe(candidate, candidates) })
        break
      } catch (error) {
        if (!isDamage(error)) throw error
        skipped.push({ location: candidate.survivor.location, group, reason: error.message })
      }
    }
  return { chosen, skipped }
}

function describe(best: Candidate, candidates: readonly Candidate[]): RecoveredGroup {
  const { survivor, record, loaded } = best
  // Each committed entry is in the log of one member of any majority, and so in a log that is as new as all of theirs.
  const supporters = candidates
    .filter((each) => !each.isOldCopy && newestFirst(best, each) <= 0)
    .map((each) => memberId(each.survivor.identity.nodeId, each.record.incarnation))
  const isMajorityOf = (members: readonly MemberId[]) =>
    2 * members.filter((member) => supporters.includes(member)).length > members.length
  const { voters, votersOutgoing } = loaded.configurations.at(-1)!.configuration
  return {
    group: record.group,
    location: survivor.location,
    nodeId: survivor.identity.nodeId,
    lastTerm: lastTermOf(loaded),
    lastIndex: loaded.lastIndex,
    hasMajority: isMajorityOf(voters) && (votersOutgoing.length === 0 || isMajorityOf(votersOutgoing)),
  }
}

/** Throws CorruptionError unless the replica's stored state is intact. */
async function verifyState({ directory, record: { group } }: StoredReplica, runtime: Runtime, signal: AbortSignal) {
  const mark = readMark(directory.log, group)
  if (mark !== undefined) throw new CorruptionError(mark.reason)
  const { store, machine } = await ReplayedState.open({ checkpoint: directory.state, group, runtime })
  const pace = async () => signal.throwIfAborted()
  const range = { gte: fromLatin1(store.prefix), lt: fromLatin1(`${store.prefix}\xff\xff\xff`) }
  const corrupt = (await directory.state.verifyFiles?.(pace, range))?.find(({ keys }) => keys !== null)
  if (corrupt) throw new CorruptionError(`The database file ${corrupt.file} is corrupt: ${corrupt.reason}`)
  for await (const _verified of store.records('', valuePrefix, true)) {
    signal.throwIfAborted()
    if (store.appliedIndex === 0) throw new CorruptionError('The state has records, but has lost its applied index')
  }
  await machine.census.verifyAll({ readsValues: true, pace })
}
