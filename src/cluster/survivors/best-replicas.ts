/**
 * Chooses the best surviving replica of each data group: the intact one that would win an election.
 *
 * Invariant: a replica is chosen only after its files, its records and its log have been verified, so that damage leads
 * to the next replica, and not to a backup with missing keys.
 */
import { fromLatin1 } from '../../base/bytes.js'
import { CorruptionError } from '../../base/errors.js'
import { getOrCreate } from '../../base/get-or-create.js'
import { type MemberId, memberId } from '../../base/node-id.js'
import type { Runtime } from '../../base/runtime.js'
import { readMark } from '../../engine/corruption/corruption-marks.js'
import { ReplayedState } from '../../engine/replayed-state.js'
import { isDamage } from '../../engine/storage/metadata/format-version.js'
import { valuePrefix } from '../../engine/storage/state/state-layout.js'
import { metaGroup } from '../../protocol/entries/command.js'
import { ReplayedGroup } from './replayed-group.js'
import { readTraces, type TracedGroup } from './settlement.js'
import type { RecoveredGroup, SkippedReplica } from './summary.js'
import { lastTermOf, type StoredReplica, type Survivor } from './survivor.js'

export interface BestReplica extends TracedGroup {
  readonly source: RecoveredGroup
}

interface Candidate extends StoredReplica {
  readonly survivor: Survivor
}

const newestFirst = ({ loaded: one }: Candidate, { loaded: other }: Candidate) =>
  lastTermOf(other) - lastTermOf(one) || other.lastIndex - one.lastIndex

export async function chooseReplicas(survivors: readonly Survivor[], runtime: Runtime, signal: AbortSignal) {
  const skipped: SkippedReplica[] = []
  const byGroup = new Map<number, Candidate[]>()
  for (const survivor of survivors) {
    skipped.push(...survivor.corrupt.map((each) => ({ location: survivor.location, ...each })))
    for (const replica of survivor.replicas)
      getOrCreate(byGroup, replica.record.group, () => []).push({ ...replica, survivor })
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
