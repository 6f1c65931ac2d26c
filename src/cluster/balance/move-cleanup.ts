/**
 * Finishes what a shard move leaves behind in the source group: a frozen shard whose move was interrupted, and the
 * records of a shard that another group owns now. Any leader of the group can do both, from the group's log alone.
 */

import type { ShardOwnership } from '../../engine/machine/records/shard-ownership.js'
import type { Replica } from '../../engine/replica.js'
import { metaGroup } from '../../protocol/entries/command.js'
import { MoveAction } from '../../protocol/entries/move-entry.js'
import type { MoveContext } from './move-steps.js'

/** Deleting a key takes about as long as copying this many bytes. */
const purgeCostBytes = 128

/**
 * Resolves a frozen shard whose move nobody is driving. The target group either has the shard already, or commits to
 * never accepting it in this move.
 */
export async function resolveFrozenShard(
  context: MoveContext,
  replica: Replica,
  shard: number,
  { epoch, group }: ShardOwnership,
): Promise<void> {
  const { refreshMap, router, steps } = context
  if (!router.map.groups.some(({ id }) => id === group)) {
    await refreshMap()
    if (!router.map.groups.some(({ id }) => id === group)) return resolveWithoutTarget(context, replica, shard, epoch)
  }
  const refusal = await steps.request(group, shard, epoch, { action: MoveAction.refuse, group: replica.group })
  // A refusal means that the target has the shard or knows of a later move. While the shard is frozen here, only a
  // later owner can start a move.
  await steps.commit(replica, shard, epoch, { action: refusal === null ? MoveAction.resume : MoveAction.release })
}

/**
 * Resolves a frozen shard whose target group no longer exists, and so will never accept it. If the target did own the
 * shard, it passed the shard on before it closed. One of the existing groups then knows of a later move, and reports
 * that for as long as it exists.
 */
async function resolveWithoutTarget(
  context: MoveContext,
  replica: Replica,
  shard: number,
  epoch: number,
): Promise<void> {
  const { refreshMap, router, steps } = context
  const present = () =>
    router.map.groups.flatMap(({ id, beginsOn }) =>
      id === metaGroup || id === replica.group || beginsOn !== undefined ? [] : [id],
    )
  const queried = present()
  const epochs = await Promise.all(queried.map((group) => steps.epochIn(group, shard)))
  const wasTaken = epochs.some((each) => each > epoch)
  if (!wasTaken) {
    await refreshMap()
    // A group that has closed meanwhile may have passed the shard to a group that had already responded.
    if (queried.some((group) => !present().includes(group))) return
  }
  await steps.commit(replica, shard, epoch, { action: wasTaken ? MoveAction.release : MoveAction.resume })
}

/** Deletes, in batches, the records of a shard that another group owns now. */
export async function purgeShard(
  context: MoveContext,
  replica: Replica,
  shard: number,
  { epoch }: ShardOwnership,
): Promise<void> {
  const { steps, pacer } = context
  let keys: string[] = []
  let bytes = 0
  for await (const key of replica.machine.exports.keys(shard)) {
    keys.push(key)
    bytes += key.length + purgeCostBytes
    if (bytes < pacer.partBytes(replica.group)) continue
    await pacer.part(replica.group, bytes, () =>
      steps.commit(replica, shard, epoch, { action: MoveAction.purge, keys }),
    )
    keys = []
    bytes = 0
  }
  if (keys.length > 0) await steps.commit(replica, shard, epoch, { action: MoveAction.purge, keys })
  await steps.commit(replica, shard, epoch, { action: MoveAction.purged })
}
