/**
 * Decides which surviving group owns each shard. The groups' replicas may have stopped at different steps of a move, so
 * a shard can have two owners or none according to their logs.
 *
 * Invariants:
 * 1. The complete copy with the highest epoch wins. A partly received or partly purged copy never does.
 * 2. After `applyOwners`, no group is in the middle of a move, and only the owner serves a shard.
 */
import { isHeld } from '../../engine/machine/moves.js'
import {
  epochAfter,
  initialOwnership,
  OwnershipPhase,
  type ShardOwnership,
} from '../../engine/machine/records/shard-ownership.js'
import { assignmentsOf, type ClusterMap, initialGroupOf, type MapShard } from '../../shard/map/cluster-map.js'
import type { ReplayedGroup } from './replayed-group.js'

/** A shard's assignment after a recovery. Its epoch is above all known ones, or 0 if no move of it ever began. */
export interface RecoveredShard extends MapShard {
  /** `outdated` if a later owner is known, whose copy has not survived. A `lost` shard has its group from the map. */
  readonly copy: 'latest' | 'outdated' | 'lost'
  /** If the copy was frozen for a move: the destination, which may have served the shard since. */
  readonly destination: number | undefined
}

function ownershipIn({ group, machine }: ReplayedGroup, map: ClusterMap, shard: number): ShardOwnership | null {
  return machine.ownershipOf(shard) ?? (initialGroupOf(map, shard) === group ? initialOwnership : null)
}

/** A frozen copy has the epoch of its move, but is older than the copy that this move installs. */
const rankOf = ({ phase, epoch }: ShardOwnership) => (phase === OwnershipPhase.leaving ? epoch - 0.5 : epoch)

/** Returns the assignments of all shards, indexed by shard. */
export function chooseOwners(map: ClusterMap, groups: readonly ReplayedGroup[]): RecoveredShard[] {
  return assignmentsOf(map).map((assigned): RecoveredShard => {
    const { shard } = assigned
    let best: { readonly group: number; readonly ownership: ShardOwnership } | undefined
    let ownedEpoch = assigned.epoch
    let highestEpoch = assigned.epoch
    for (const replayed of groups) {
      const ownership = ownershipIn(replayed, map, shard)
      if (ownership === null) continue
      highestEpoch = Math.max(highestEpoch, ownership.epoch, ownership.offered)
      if (replayed.hasReleased(shard)) ownedEpoch = Math.max(ownedEpoch, ownership.epoch)
      if (isHeld(ownership) && (best === undefined || rankOf(ownership) > rankOf(best.ownership)))
        best = { group: replayed.group, ownership }
    }
    const { group } = best ?? assigned
    return {
      shard,
      group,
      epoch: highestEpoch === 0 ? 0 : epochAfter(highestEpoch),
      target: assigned.target === group ? 0 : assigned.target,
      copy: best === undefined ? 'lost' : rankOf(best.ownership) < ownedEpoch ? 'outdated' : 'latest',
      destination: best?.ownership.phase === OwnershipPhase.leaving ? best.ownership.group : undefined,
    }
  })
}

/** Makes a group serve the shards that it owns, of which the lost ones are empty, and give up the others. */
export async function applyOwners(
  replayed: ReplayedGroup,
  map: ClusterMap,
  owners: readonly RecoveredShard[],
): Promise<void> {
  const changed = new Map<number, ShardOwnership>()
  for (const { shard, group, epoch, copy } of owners) {
    if (epoch === 0) continue
    const before = ownershipIn(replayed, map, shard)
    if (group === replayed.group) {
      if (copy === 'lost') await replayed.clear(shard)
      changed.set(shard, { ...initialOwnership, epoch, offered: epoch, offsetMs: before?.offsetMs ?? 0 })
    } else if (before !== null)
      changed.set(shard, { ...initialOwnership, phase: OwnershipPhase.gone, epoch, group, isClean: before.isClean })
  }
  replayed.setOwnerships(changed)
}

export function shardsWith(copy: RecoveredShard['copy'], owners: readonly RecoveredShard[]): number[] {
  return owners.filter((owner) => owner.copy === copy).map(({ shard }) => shard)
}
