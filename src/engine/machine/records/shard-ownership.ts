/**
 * Places: which shards a group has, where they are not where they were when the cluster was founded: who serves each,
 * by which move, and how far that move is.
 *
 * Epochs count the moves of one shard. A move has an even one; the odd one after it is the source's, which goes on with
 * the shard when the move was refused. So a shard has one owner at most in each epoch, and the later one is right.
 */
import type { Reader, Writer } from '../../../base/codec.js'
import { CorruptionError } from '../../../base/errors.js'
import type { ShardOwner } from '../../kv/codec/kv-protocol.js'
import type { StateRecord } from '../../storage/state/record-table.js'

export const PlacePhase = {
  /** The group has the shard. */
  serving: 1,
  /** Nobody may write it: the destination decides. */
  leaving: 2,
  /** The destination has it. */
  gone: 3,
  /** It is being filled, and nobody sees it. */
  arriving: 4,
  /** The group will not have it by this move, nor by an earlier one. */
  refused: 5,
} as const
export type PlacePhase = (typeof PlacePhase)[keyof typeof PlacePhase]

export interface Place {
  readonly phase: PlacePhase
  /** Of the move that led to this phase; of a shard that was kept, one more. */
  readonly epoch: number
  /** Where it goes, went, or comes from; of a shard that is served without meaning. */
  readonly group: number
  /** Of a shard that is served: the last move that was begun. */
  readonly offered: number
  /** The shard's time is the group's log time and this. */
  readonly offsetMs: number
  /** Of a shard that arrives: how many parts of it are here. */
  readonly parts: number
  /** Of a shard that is gone or refused: nothing of it is left here. */
  readonly isClean: boolean
}

/** Of a shard that was never moved, in the group that it was given to at first. */
export const firstPlace: Place = {
  phase: PlacePhase.serving,
  epoch: 0,
  group: 0,
  offered: 0,
  offsetMs: 0,
  parts: 0,
  isClean: false,
}

/** The epoch of the next move after this one. */
export const epochAfter = (epoch: number): number => epoch + 2 - (epoch % 2)

/** Who has a shard that this group does not serve. */
export function ownerBy({ phase, epoch, group }: Place): ShardOwner {
  // What arrives is the source's still; what was refused it goes on with, or has never stopped serving.
  if (phase === PlacePhase.arriving) return { group, epoch: epoch - 1 }
  return { group, epoch: phase === PlacePhase.refused ? epoch + 1 : epoch }
}

const cleanFlag = 0x10
const formatVersion = 1

export class PlacesRecord implements StateRecord {
  readonly places: Map<number, Place>
  /** The group is to be no more: it takes no shards. */
  isClosed: boolean

  constructor(places: Iterable<readonly [number, Place]> = [], isClosed = false) {
    this.places = new Map(places)
    this.isClosed = isClosed
  }

  get sizeBytes(): number {
    return 64 + this.places.size * 120
  }

  static decode(reader: Reader): PlacesRecord {
    const version = reader.u8()
    if (version !== formatVersion) throw new CorruptionError(`unknown version ${version} of the places of shards`)
    const record = new PlacesRecord([], reader.u8() === 1)
    for (let left = reader.count(7); left > 0; left--) {
      const shard = reader.varint()
      const head = reader.u8()
      const phase = (head & ~cleanFlag) as PlacePhase
      if (phase < PlacePhase.serving || phase > PlacePhase.refused)
        throw new CorruptionError(`unknown phase ${head} of shard ${shard}`)
      const [epoch, group, offered, offset, parts] = [
        reader.varint(),
        reader.varint(),
        reader.varint(),
        reader.varint(),
        reader.varint(),
      ]
      const offsetMs = offset % 2 === 0 ? offset / 2 : -(offset + 1) / 2
      record.places.set(shard, { phase, epoch, group, offered, offsetMs, parts, isClean: (head & cleanFlag) !== 0 })
    }
    reader.end()
    return record
  }

  encode(writer: Writer): void {
    writer
      .u8(formatVersion)
      .u8(this.isClosed ? 1 : 0)
      .varint(this.places.size)
    for (const [shard, { phase, epoch, group, offered, offsetMs, parts, isClean }] of this.places)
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
