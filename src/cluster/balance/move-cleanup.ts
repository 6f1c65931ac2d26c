/**
 * Finishes what a shard move leaves behind in the source group: a frozen shard whose move was interrupted, and the
 * records of a shard that another group owns now. Any leader of the group can do both, from the group's log alone.
 */

import { pause } from '../../base/pacer.js'
import { metaGroup } from '../../engine/kv/codec/command.js'
import { MoveAction } from '../../engine/kv/codec/move-entry.js'
import type { Place } from '../../engine/machine/records/shard-ownership.js'
import type { Replica } from '../../engine/replica.js'
import type { MoveContext } from './move-steps.js'

const keysPerPurge = 512
const purgePauseMs = 5

/**
 * A frozen shard, and nobody who goes on with its move: the other group says whether it has it, and if not, will
 * never have it by this move.
 */
export async function resolveFrozenShard(
  context: MoveContext,
  replica: Replica,
  shard: number,
  { epoch, group }: Place,
): Promise<void> {
  const { refreshMap, router, steps } = context
  if (!router.map.groups.some(({ id }) => id === group)) {
    await refreshMap()
    if (!router.map.groups.some(({ id }) => id === group)) return resolveWithoutTarget(context, replica, shard, epoch)
  }
  const why = await steps.request(group, shard, epoch, { action: MoveAction.refuse, group: replica.group })
  // It has the shard, or knows of a later move: while the shard is frozen here only a later owner can begin one.
  await steps.commit(replica, shard, epoch, { action: why === null ? MoveAction.resume : MoveAction.release })
}

/**
 * The other group is no more, so it will never take the shard. If it had it, it has handed it on before it closed:
 * then one of the groups that there are has it, or had it since, by a later move, and says so for as long as it is
 * there.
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
  const asked = present()
  const epochs = await Promise.all(asked.map((group) => steps.epochIn(group, shard)))
  const wasTaken = epochs.some((each) => each > epoch)
  if (!wasTaken) {
    await refreshMap()
    // One that has closed meanwhile may have handed it to one that was asked before.
    if (asked.some((group) => !present().includes(group))) return
  }
  await steps.commit(replica, shard, epoch, { action: wasTaken ? MoveAction.release : MoveAction.resume })
}

/** Deletes what is left of a shard that is another group's now, some keys at a time. */
export async function purgeShard(
  context: MoveContext,
  replica: Replica,
  shard: number,
  { epoch }: Place,
): Promise<void> {
  const { runtime, steps, signal } = context
  let keys: string[] = []
  for await (const key of replica.machine.keys(shard)) {
    keys.push(key)
    if (keys.length < keysPerPurge) continue
    await steps.commit(replica, shard, epoch, { action: MoveAction.purge, keys })
    keys = []
    await pause(runtime, purgePauseMs, signal)
  }
  if (keys.length > 0) await steps.commit(replica, shard, epoch, { action: MoveAction.purge, keys })
  await steps.commit(replica, shard, epoch, { action: MoveAction.purged })
}
