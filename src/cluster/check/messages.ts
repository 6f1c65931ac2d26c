/** The requests between the coordinator of a replica check and the nodes (docs/internals/check-coordinator.md). */
import { Reader, Writer } from '../../base/codec.js'
import { CorruptionError } from '../../base/errors.js'
import type { MemberId } from '../../base/node-id.js'
import type { RunningCheck } from './report.js'

export const CheckMethod = {
  view: 'check-view',
  repair: 'check-repair',
  discard: 'check-discard',
  announce: 'check-announce',
} as const

/** What a running replica knows of its group. */
export interface ReplicaView {
  readonly member: MemberId
  /** A random id that changes whenever the replica is loaded again: after a rebuild, and after a restart. */
  readonly loadId: string
  /** Whether its state is known to be corrupt and has not been rebuilt yet, or its database is being replaced. */
  readonly isCorrupt: boolean
  readonly term: number
  readonly isLeader: boolean
  readonly knowsLeader: boolean
  readonly commitIndex: number
  readonly voters: readonly MemberId[]
  /** Whether the configuration is joint, or is not known to be committed. */
  readonly isChanging: boolean
  readonly learners: readonly MemberId[]
}

/** Asks a group's leader to rebuild the replica `odd`, whose digest differed from that of `agreeing`. */
export interface Verdict {
  readonly group: number
  readonly index: number
  readonly odd: MemberId
  /** The load id that the odd replica had before the comparison. */
  readonly loadId: string
  readonly agreeing: readonly MemberId[]
}

/** Why a leader has not started a rebuild. `isBusy` means that a replica of the group is being rebuilt or catching up. */
export interface Obstacle {
  readonly isBusy: boolean
  readonly reason: string
}

export const blocked = (reason: string): Obstacle => ({ isBusy: false, reason })
export const busy = (reason: string): Obstacle => ({ isBusy: true, reason })

/** A leader's order to the odd replica. It is valid only in that leader's term, and with these voters. */
export interface DiscardOrder extends Verdict {
  readonly term: number
  readonly voters: readonly MemberId[]
}

export interface CheckNotice {
  readonly level: 'info' | 'warn' | 'error'
  readonly text: string
}

/** Tells a node about a running check. `progress` is null when the check has ended. */
export interface Announcement {
  readonly checkId: string
  readonly progress: RunningCheck | null
  readonly notice: CheckNotice | null
}

const levels = ['info', 'warn', 'error'] as const
const fractionScale = 10_000

function writeMembers(writer: Writer, members: readonly MemberId[]): Writer {
  writer.varint(members.length)
  for (const member of members) writer.text(member)
  return writer
}

function readMembers(reader: Reader): MemberId[] {
  const members: MemberId[] = []
  for (let left = reader.varint(); left > 0; left--) members.push(reader.text())
  return members
}

export function encodeGroup(group: number): Uint8Array {
  return new Writer(4).varint(group).finish()
}

/** A node without a running replica responds with no bytes. */
export function encodeView(view: ReplicaView | null): Uint8Array {
  if (view === null) return new Uint8Array(0)
  const { member, loadId, isCorrupt, term, isLeader, knowsLeader, commitIndex, voters, isChanging, learners } = view
  const writer = new Writer(128).text(member).text(loadId).varint(term).varint(commitIndex)
  writer.u8(Number(isCorrupt)).u8(Number(isLeader)).u8(Number(knowsLeader)).u8(Number(isChanging))
  return writeMembers(writeMembers(writer, voters), learners).finish()
}

export function decodeView(bytes: Uint8Array): ReplicaView | null {
  if (bytes.length === 0) return null
  const reader = new Reader(bytes)
  return {
    member: reader.text(),
    loadId: reader.text(),
    term: reader.varint(),
    commitIndex: reader.varint(),
    isCorrupt: reader.u8() === 1,
    isLeader: reader.u8() === 1,
    knowsLeader: reader.u8() === 1,
    isChanging: reader.u8() === 1,
    voters: readMembers(reader),
    learners: readMembers(reader),
  }
}

export function writeVerdict({ group, index, odd, loadId, agreeing }: Verdict): Writer {
  return writeMembers(new Writer(128).varint(group).varint(index).text(odd).text(loadId), agreeing)
}

export function readVerdict(reader: Reader): Verdict {
  return {
    group: reader.varint(),
    index: reader.varint(),
    odd: reader.text(),
    loadId: reader.text(),
    agreeing: readMembers(reader),
  }
}

export function encodeOrder(order: DiscardOrder): Uint8Array {
  return writeMembers(writeVerdict(order).varint(order.term), order.voters).finish()
}

export function decodeOrder(bytes: Uint8Array): DiscardOrder {
  const reader = new Reader(bytes)
  return { ...readVerdict(reader), term: reader.varint(), voters: readMembers(reader) }
}

export function encodeObstacle({ isBusy, reason }: Obstacle): Uint8Array {
  return new Writer(128).u8(Number(isBusy)).text(reason).finish()
}

export function decodeObstacle(bytes: Uint8Array): Obstacle {
  const reader = new Reader(bytes)
  return { isBusy: reader.u8() === 1, reason: reader.text() }
}

export function encodeAnnouncement({ checkId, progress, notice }: Announcement): Uint8Array {
  const writer = new Writer(128).text(checkId).u8(Number(progress !== null))
  if (progress !== null) {
    const { node, isBackground, phase, group, doneGroups, totalGroups, fraction } = progress
    writer.text(node).u8(Number(isBackground))
    writer.u8(Number(phase === 'rebuilding')).varint(group)
    writer.varint(doneGroups).varint(totalGroups)
    writer.varint(Math.floor(fraction * fractionScale))
  }
  if (notice !== null) writer.u8(levels.indexOf(notice.level)).text(notice.text)
  return writer.finish()
}

export function decodeAnnouncement(bytes: Uint8Array): Announcement {
  const reader = new Reader(bytes)
  const checkId = reader.text()
  const progress = reader.u8() === 0 ? null : readProgress(reader, checkId)
  if (reader.remaining === 0) return { checkId, progress, notice: null }
  const level = levels[reader.u8()]
  if (level === undefined) throw new CorruptionError('The notice of a check has an unknown level', 'MALFORMED')
  return { checkId, progress, notice: { level, text: reader.text() } }
}

function readProgress(reader: Reader, id: string): RunningCheck {
  return {
    id,
    node: reader.text(),
    isBackground: reader.u8() === 1,
    phase: reader.u8() === 1 ? 'rebuilding' : 'comparing',
    group: reader.varint(),
    doneGroups: reader.varint(),
    totalGroups: reader.varint(),
    fraction: reader.varint() / fractionScale,
  }
}
