/**
 * Shard ownership records how a group's shards differ from the placement at bootstrap: which group serves each shard,
 * through which move, and how far that move has progressed.
 *
 * Epochs number the moves of one shard. A move has an even epoch. If it is refused, the source keeps the shard under
 * the following odd epoch. A shard therefore has at most one owner per epoch, and the higher epoch wins.
 */
import type { Reader, Writer } from '../../../base/codec.js'
import { CorruptionError } from '../../../base/errors.js'
import type { ShardOwner } from '../../../protocol/messages/kv-protocol.js'
import type { StateRecord } from '../../storage/state/record-table.js'

export const OwnershipPhase = {
  /** The group serves the shard. */
  serving: 1,
  /** The shard is frozen, and the destination decides the outcome of the move. */
  leaving: 2,
  /** The destination has installed the shard. */
  gone: 3,
  /** The shard is being received, and is not visible yet. */
  arriving: 4,
  /** The group will not receive the shard through this move or an earlier one. */
  refused: 5,
} as const
export type OwnershipPhase = (typeof OwnershipPhase)[keyof typeof OwnershipPhase]

export interface ShardOwnership {
  readonly phase: OwnershipPhase
  /** The epoch of the move that led to this phase, plus one if the source resumed serving. */
  readonly epoch: number
  /** The other group of the move: its destination or its source. It is meaningless in the `serving` phase. */
  readonly group: number
  /** In the `serving` phase, the epoch of the last move that was offered. */
  readonly offered: number
  /** The shard's time is the group's log time plus this offset. */
  readonly offsetMs: number
  /** In the `arriving` phase, the number of parts received. */
  readonly parts: number
  /** In the `gone` and `refused` phases, whether all of the shard's records have been purged. */
  readonly isClean: boolean
}

/** The ownership of a shard that never moved, in the group to which it was initially assigned. */
export const initialOwnership: ShardOwnership = {
  phase: OwnershipPhase.serving,
  epoch: 0,
  group: 0,
  offered: 0,
  offsetMs: 0,
  parts: 0,
  isClean: false,
}

/** Returns the epoch of the first move after `epoch`. */
export const epochAfter = (epoch: number): number => epoch + 2 - (epoch % 2)

/**
 * The phases that can follow each phase. Any phase can end in a refusal: after a recovery from the loss of a quorum, a
 * group may learn from one that it has missed a move.
 */
const nextPhases: Readonly<Record<OwnershipPhase, readonly OwnershipPhase[]>> = {
  [OwnershipPhase.serving]: [OwnershipPhase.leaving, OwnershipPhase.refused],
  [OwnershipPhase.leaving]: [OwnershipPhase.serving, OwnershipPhase.gone, OwnershipPhase.refused],
  [OwnershipPhase.gone]: [OwnershipPhase.arriving, OwnershipPhase.refused],
  [OwnershipPhase.arriving]: [OwnershipPhase.serving, OwnershipPhase.refused],
  [OwnershipPhase.refused]: [OwnershipPhase.arriving],
}

/** Whether one step of a move can lead from `current` to `next`. */
export function canFollow(current: ShardOwnership, next: ShardOwnership): boolean {
  return next.epoch >= current.epoch && (next.phase === current.phase || nextPhases[current.phase].includes(next.phase))
}

/** Describes an ownership for an error message. */
export function describeOwnership({ phase, epoch }: ShardOwnership): string {
  const [name] = Object.entries(OwnershipPhase).find(([, value]) => value === phase)!
  return `"${name}" in epoch ${epoch}`
}

/** Returns the owner of a shard that this group does not serve. */
export function currentOwner({ phase, epoch, group }: ShardOwnership): ShardOwner {
  // The source still owns an arriving shard. After a refusal it resumes serving, or has never stopped.
  if (phase === OwnershipPhase.arriving) return { group, epoch: epoch - 1 }
  return { group, epoch: phase === OwnershipPhase.refused ? epoch + 1 : epoch }
}

const cleanFlag = 0x10
const formatVersion = 1

export class OwnershipRecord implements StateRecord {
  readonly ownerships: Map<number, ShardOwnership>
  /** The group is being removed, and accepts no more shards. */
  isClosed: boolean

  constructor(ownerships: Iterable<readonly [number, ShardOwnership]> = [], isClosed = false) {
    this.ownerships = new Map(ownerships)
    this.isClosed = isClosed
  }

  get sizeBytes(): number {
    return 64 + this.ownerships.size * 120
  }

  static decode(reader: Reader): OwnershipRecord {
    const version = reader.u8()
    if (version !== formatVersion)
      throw new CorruptionError(`The shard ownership record has unknown version ${version}`)
    const record = new OwnershipRecord([], reader.u8() === 1)
    for (let remaining = reader.count(7); remaining > 0; remaining--) {
      const shard = reader.varint()
      const head = reader.u8()
      const phase = (head & ~cleanFlag) as OwnershipPhase
      if (phase < OwnershipPhase.serving || phase > OwnershipPhase.refused)
        throw new CorruptionError(`The shard ownership record has unknown phase ${head} for shard ${shard}`)
      const [epoch, group, offered, offset, parts] = [
        reader.varint(),
        reader.varint(),
        reader.varint(),
        reader.varint(),
        reader.varint(),
      ]
      const offsetMs = offset % 2 === 0 ? offset / 2 : -(offset + 1) / 2
      record.ownerships.set(shard, { phase, epoch, group, offered, offsetMs, parts, isClean: (head & cleanFlag) !== 0 })
    }
    reader.end()
    return record
  }

  encode(writer: Writer): void {
    writer
      .u8(formatVersion)
      .u8(this.isClosed ? 1 : 0)
      .varint(this.ownerships.size)
    for (const [shard, { phase, epoch, group, offered, offsetMs, parts, isClean }] of this.ownerships)
      writer
        .varint(shard)
        .u8(isClean ? phase | cleanFlag : phase)
        .varint(epoch)
        .varint(group)
        .varint(offered)
        .varint(offsetMs >= 0 ? 2 * offsetMs : -2 * offsetMs - 1)
        .varint(parts)
  }
}

/** Returns the shards that a group serves. `initial` lists those that it was assigned at bootstrap. */
export function servedShards(
  machine: { readonly ownerships: ReadonlyMap<number, ShardOwnership> },
  initial: readonly number[],
) {
  const { ownerships } = machine
  if (ownerships.size === 0) return initial
  const arrived = [...ownerships].filter(([, { phase }]) => phase === OwnershipPhase.serving).map(([shard]) => shard)
  return [...initial.filter((shard) => !ownerships.has(shard)), ...arrived].sort((one, other) => one - other)
}
