/**
 * Lists what the data directory of a stopped node holds.
 *
 * Invariant: a listed replica has a readable log that continues its state without a gap. Its records are not verified.
 */
import { CorruptionError, RefusedError } from '../../base/errors.js'
import type { Runtime } from '../../base/runtime.js'
import { warnOnce } from '../../base/warn-once.js'
import type { DataDirectory } from '../../engine/directory/data-directory.js'
import { OwnLineage } from '../../engine/old-copies/own-lineage.js'
import { ReplayedState } from '../../engine/replayed-state.js'
import type { LoadedLog } from '../../engine/storage/log/log-store.js'
import { openLog } from '../../engine/storage/log/open-log.js'
import type { Identity, ReplicaRecord } from '../../engine/storage/metadata/identity.js'
import type { ClusterMap } from '../../shard/map/cluster-map.js'
import { decodeClusterMap } from '../../shard/map/map-codec.js'

export interface StoredReplica {
  readonly directory: DataDirectory
  readonly record: ReplicaRecord
  readonly loaded: LoadedLog
  /** An old copy has forgotten entries that it acknowledged. Its data is usable, but it is no part of a majority. */
  readonly isOldCopy?: boolean
}

export interface Survivor {
  /** The path that the operator named. The directory that is open may be a copy of it. */
  readonly location: string
  readonly identity: Identity
  readonly map: ClusterMap
  readonly replicas: readonly StoredReplica[]
  readonly corrupt: readonly { readonly group: number; readonly reason: string }[]
}

export function noClusterData(location: string): RefusedError {
  return new RefusedError(
    'NO_DATA',
    `${location} holds no data of a cluster: check that it is the data directory of a node`,
  )
}

export const lastTermOf = ({ terms, base }: LoadedLog): number => terms.at(-1)?.term ?? base.term

/** Throws RefusedError `NO_DATA` if the directory has no identity. Warns if it is a recognized old copy. */
export async function examineSurvivor(
  directory: DataDirectory,
  runtime: Runtime,
  location = directory.location,
): Promise<Survivor> {
  const identity = directory.identity()
  const encodedMap = directory.map()
  if (identity === undefined || encodedMap === undefined) throw noClusterData(location)
  const { held, witness } = new OwnLineage(directory, runtime)
  const replicas: StoredReplica[] = []
  const corrupt: Survivor['corrupt'][number][] = []
  for (const record of await directory.replicas()) {
    const { group, initialMembers, isPendingDeletion } = record
    if (isPendingDeletion) continue
    try {
      const { store } = await ReplayedState.open({ checkpoint: directory.state, group, runtime })
      const loaded = await openLog(directory.raftLog, store, group, initialMembers)
      const isOldCopy = held.some((each) => each.group === group && each.incarnation === record.incarnation)
      // A replica that was created to join a group may not have received anything yet.
      if (loaded.lastIndex > 0 || initialMembers.length > 0) replicas.push({ directory, record, loaded, isOldCopy })
    } catch (error) {
      if (!(error instanceof CorruptionError) || error.code !== 'CORRUPTION') throw error
      corrupt.push({ group, reason: error.message })
    }
  }
  if (replicas.some(({ isOldCopy }) => isOldCopy))
    warnOnce(
      'QUORATE_RECOVERY',
      `${location} is an old copy: node ${witness} knew a later state of it. Other directories may hold later writes, so keep them all, and merge them with \`quorate recover DIR… --to FILE\``,
    )
  return { location, identity, map: decodeClusterMap(encodedMap), replicas, corrupt }
}

/** Yields the entries of a replica's log from `firstIndex` on. Throws CorruptionError if some are unreadable. */
export async function* entriesOf(
  { directory, record: { group }, loaded: { lastIndex } }: StoredReplica,
  firstIndex: number,
  signal?: AbortSignal,
) {
  for (let next = firstIndex; next <= lastIndex;) {
    signal?.throwIfAborted()
    const entries = await directory.raftLog.read(group, next, lastIndex, 256 * 1024)
    if (entries.length === 0) throw new CorruptionError(`The log of group ${group} lacks entry ${next}`)
    yield* entries
    next += entries.length
  }
}
