/**
 * A stamp names a durable state of a data directory, and a lineage lists the states that a directory has been in. This
 * file owns their comparison and their encodings (docs/internals/old-copies.md).
 *
 * Invariant: a lineage never lacks a stamp that it has issued, however many runs follow.
 */

import type { Reader, Writer } from '../../base/codec.js'
import { CorruptionError } from '../../base/errors.js'
import type { NodeId } from '../../base/node-id.js'

export interface Stamp {
  readonly directoryId: number
  /** Rises whenever the directory is found to be an old copy. */
  readonly generation: number
  /** The id of the run that brought the log to `position`. Both are 0 if no run of this generation has written. */
  readonly run: number
  /** The end of the log's durable frames. */
  readonly position: number
}

/** The time from one start of the node to the next. It wrote the positions after `start`, up to the next run's. */
export interface Run {
  readonly id: number
  readonly start: number
}

export interface Lineage {
  readonly generation: number
  /** Oldest first. */
  readonly runs: readonly Run[]
}

/** What precedes the Raft messages of a bundle. */
export interface StampExchange {
  readonly own: Stamp
  /** The latest stamp of the receiver that the sender remembers. */
  readonly remembered: Stamp
  /** The position of the last `remembered` that the sender got from the receiver, and compared with its lineage. */
  readonly comparedPosition: number
  readonly wantsReply: boolean
}

/** Supplies and examines the stamps with which bundles begin. */
export interface BundleStamps {
  /** Until this time, the node takes part in no election, except one that a leader has requested. */
  readonly abstainsUntilMs?: number
  exchangeFor(node: NodeId, wantsReply: boolean): StampExchange | undefined
  /** Returns whether the bundle's messages may be delivered. It may stop replicas. */
  admit(node: NodeId, exchange: StampExchange): boolean
}

export const maxRuns = 256

export function emptyStamp(directoryId: number, generation = 0): Stamp {
  return { directoryId, generation, run: 0, position: 0 }
}

/** Runs that wrote nothing are left out, so that a crash loop does not push the others off the list. */
export function withRun({ generation, runs }: Lineage, run: Run): Lineage {
  return { generation, runs: [...runs.filter(({ start }) => start < run.start), run].slice(-maxRuns) }
}

export function stampAt({ generation, runs }: Lineage, directoryId: number, position: number): Stamp {
  const run = runs.findLast(({ start }) => start < position)
  return run === undefined ? emptyStamp(directoryId, generation) : { directoryId, generation, run: run.id, position }
}

/** Whether a stamp proves that the directory once had writes that its log, which ends at `end`, does not have. */
export function lacks(lineage: Lineage, end: number, stamp: Stamp): boolean {
  // No replica of an earlier generation participates any more, so nothing that it forgot matters.
  if (stamp.generation !== lineage.generation) return stamp.generation > lineage.generation
  const { run } = stampAt(lineage, stamp.directoryId, stamp.position)
  // A position before the first listed run proves nothing.
  return stamp.position > end || (run !== 0 && run !== stamp.run)
}

export function isLater(stamp: Stamp, other: Stamp): boolean {
  return (stamp.generation - other.generation || stamp.position - other.position) > 0
}

export function writeStamp(writer: Writer, { directoryId, generation, run, position }: Stamp): void {
  writer.varint(directoryId).varint(generation).u32(run).varint(position)
}

export function readStamp(reader: Reader): Stamp {
  return { directoryId: reader.varint(), generation: reader.varint(), run: reader.u32(), position: reader.varint() }
}

/** Writes an exchange after its length, which is below 128, and so a varint of one byte. */
export function writeExchange(writer: Writer, { own, remembered, comparedPosition, wantsReply }: StampExchange): void {
  const start = writer.u8(0).length
  writeStamp(writer, own)
  writeStamp(writer, remembered)
  writer.varint(comparedPosition).u8(Number(wantsReply))
  writer.patchU8(start - 1, writer.length - start)
}

/** Skips further bytes, which a later release may add. */
export function readExchange(reader: Reader): StampExchange {
  const end = reader.varint() + reader.position
  const exchange = {
    own: readStamp(reader),
    remembered: readStamp(reader),
    comparedPosition: reader.varint(),
    wantsReply: reader.u8() === 1,
  }
  if (reader.position > end) throw new CorruptionError('The stamps of a bundle are truncated')
  if (reader.position < end) reader.raw(end - reader.position)
  return exchange
}
