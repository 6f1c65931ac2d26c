/**
 * Encodes and decodes Raft messages and runs of entries (docs/internals/formats.md). The log store uses the same
 * encoding for entries.
 *
 * 1. The encoding is canonical: whatever decodes successfully encodes to the same bytes again, so checksums and byte
 *    comparisons are meaningful.
 * 2. Input is never trusted. Unknown types and kinds, counts that exceed the remaining bytes, runs that do not add up
 *    and numbers out of range all throw CorruptionError `MALFORMED`. The core decides whether a decoded message makes
 *    sense.
 * 3. The sender and receiver are not encoded, because the frame carries them. The data of decoded entries are views of
 *    the buffer.
 *
 * A message is its type (u8) and its term, followed by these fields. Numbers are varints unless stated otherwise.
 *
 * | type | fields |
 * |---|---|
 * | pre-vote request | lastIndex, lastTerm, sequence |
 * | vote request | lastIndex, lastTerm, sequence, transfer (u8) |
 * | pre-vote reply, vote reply | granted (u8), sequence |
 * | append request | previousIndex, previousTerm, commitIndex, session, sequence, entries |
 * | append reply | accepted (u8), session, sequence, then matchIndex if accepted, or conflictTerm, conflictIndex |
 * | heartbeat | commitIndex, round, flags (u8: 1 quiesced, 2 waived) |
 * | heartbeat reply | round |
 * | snapshot offer | snapshotIndex, snapshotTerm, session, sequence |
 * | timeout now | none |
 *
 * Entries start with their count. Unless it is 0, it is followed by the first index, then by runs of equal term and
 * kind that add up to the count, then by each entry's length-prefixed data. A run is its term minus the previous run's
 * term, its kind (u8) and its length.
 *
 * A configuration is a version (u8, currently 1), followed by the voters, the learners and the outgoing voters. Each
 * list is a count followed by that many distinct ids (text).
 */

import { Reader, Writer } from '../base/codec.js'
import { CorruptionError } from '../base/errors.js'
import type { MemberId } from '../base/node-id.js'
import { unreachable } from './invariant.js'
import { type Configuration, type Entry, EntryKind, type Heartbeat, type Message, type Mutable } from './types.js'

const MessageType = {
  'pre-vote-request': 1,
  'pre-vote-reply': 2,
  'vote-request': 3,
  'vote-reply': 4,
  'append-request': 5,
  'append-reply': 6,
  heartbeat: 7,
  'heartbeat-reply': 8,
  'snapshot-offer': 9,
  'timeout-now': 10,
} as const satisfies Record<Message['type'], number>

const messageTypes = new Map<number, Message['type']>(
  Object.entries(MessageType).map(([type, value]) => [value, type as Message['type']]),
)
const quiescedFlag = 1
const waivedFlag = 2
const kinds = new Set<number>(Object.values(EntryKind))

function malformed(detail: string): CorruptionError {
  return new CorruptionError(`Malformed Raft message: ${detail}`, 'MALFORMED')
}

/** Writes consecutive entries. The term and kind are written once per run. */
export function encodeEntries(writer: Writer, entries: readonly Entry[]): void {
  const count = entries.length
  writer.varint(count)
  if (count === 0) return
  writer.varint(entries[0]!.index)
  let previousTerm = 0
  let start = 0
  while (start < count) {
    const { term, kind } = entries[start]!
    let end = start + 1
    while (end < count && entries[end]!.term === term && entries[end]!.kind === kind) end++
    writer
      .varint(term - previousTerm)
      .u8(kind)
      .varint(end - start)
    previousTerm = term
    start = end
  }
  for (const entry of entries) writer.bytes(entry.data)
}

/** Reads what `encodeEntries` wrote. Each entry's data is a view of the reader's buffer. Throws CorruptionError. */
export function decodeEntries(reader: Reader): Entry[] {
  const count = reader.count()
  if (count === 0) return []
  const firstIndex = reader.varint()
  if (firstIndex === 0) throw malformed('entries start at index 0')
  if (firstIndex > Number.MAX_SAFE_INTEGER - count) throw malformed('entries extend beyond the largest possible index')
  const runs: { term: number; kind: EntryKind; length: number }[] = []
  let covered = 0
  let term = 0
  let kind = -1
  while (covered < count) {
    const termDelta = reader.varint()
    const runKind = reader.u8()
    const length = reader.varint()
    if (!kinds.has(runKind)) throw malformed(`unknown entry kind ${runKind}`)
    if (length === 0 || length > count - covered)
      throw malformed('the run lengths do not add up to the number of entries')
    if (termDelta === 0 && (term === 0 || runKind === kind))
      throw malformed('a run does not differ from the previous run')
    term += termDelta
    if (term > Number.MAX_SAFE_INTEGER) throw malformed('a term is out of range')
    kind = runKind
    covered += length
    runs.push({ term, kind: runKind as EntryKind, length })
  }
  const entries: Entry[] = []
  let index = firstIndex
  for (const run of runs) {
    for (let position = 0; position < run.length; position++) {
      entries.push({ term: run.term, index, kind: run.kind, data: reader.bytes() })
      index++
    }
  }
  return entries
}

const configurationVersion = 1

/** Encodes the data of a configuration entry. The log store uses the same encoding for configurations. */
export function encodeConfiguration(configuration: Configuration): Uint8Array {
  const writer = new Writer()
  writer.u8(configurationVersion)
  for (const ids of [configuration.voters, configuration.learners, configuration.votersOutgoing]) {
    writer.varint(ids.length)
    for (const id of ids) writer.text(id)
  }
  return writer.finish()
}

/**
 * Reads what `encodeConfiguration` wrote. Throws CorruptionError, also if a member appears twice in a list or is both a
 * voter and a learner.
 */
export function decodeConfiguration(data: Uint8Array): Configuration {
  const reader = new Reader(data)
  const version = reader.u8()
  if (version !== configurationVersion) throw malformed(`unknown configuration version ${version}`)
  const voters = decodeIds(reader)
  const learners = decodeIds(reader)
  const votersOutgoing = decodeIds(reader)
  reader.end()
  for (const id of learners) if (voters.includes(id)) throw malformed('a member is both a voter and a learner')
  return { voters, learners, votersOutgoing }
}

function decodeIds(reader: Reader): MemberId[] {
  const ids = new Set<MemberId>()
  const count = reader.count(2)
  for (let position = 0; position < count; position++) {
    const id = reader.text()
    if (id === '') throw malformed('a member has an empty id')
    ids.add(id)
  }
  if (ids.size !== count) throw malformed('a member is listed twice in a configuration')
  return [...ids]
}

/** Writes one message, without its sender and receiver. */
export function encodeMessage(writer: Writer, message: Message): void {
  writer.u8(MessageType[message.type]).varint(message.term)
  switch (message.type) {
    case 'pre-vote-request':
      writer.varint(message.lastIndex).varint(message.lastTerm).varint(message.sequence)
      break
    case 'vote-request':
      writer
        .varint(message.lastIndex)
        .varint(message.lastTerm)
        .varint(message.sequence)
        .u8(message.transfer ? 1 : 0)
      break
    case 'pre-vote-reply':
    case 'vote-reply':
      writer.u8(message.granted ? 1 : 0).varint(message.sequence)
      break
    case 'append-request':
      writer
        .varint(message.previousIndex)
        .varint(message.previousTerm)
        .varint(message.commitIndex)
        .varint(message.session)
        .varint(message.sequence)
      encodeEntries(writer, message.entries)
      break
    case 'append-reply':
      writer
        .u8(message.accepted ? 1 : 0)
        .varint(message.session)
        .varint(message.sequence)
      if (message.accepted) writer.varint(message.matchIndex)
      else writer.varint(message.conflictTerm).varint(message.conflictIndex)
      break
    case 'heartbeat':
      writer
        .varint(message.commitIndex)
        .varint(message.round)
        .u8((message.isQuiesced ? quiescedFlag : 0) | (message.isWaived ? waivedFlag : 0))
      break
    case 'heartbeat-reply':
      writer.varint(message.round)
      break
    case 'snapshot-offer':
      writer.varint(message.snapshotIndex).varint(message.snapshotTerm).varint(message.session).varint(message.sequence)
      break
    case 'timeout-now':
      break
    default:
      unreachable(message)
  }
}

function decodeFlag(reader: Reader): boolean {
  const flag = reader.u8()
  if (flag > 1) throw malformed(`a flag has the value ${flag} instead of 0 or 1`)
  return flag === 1
}

/**
 * Reads one message, taking `from` and `to` from the frame. A buffer may hold several messages, so the caller calls
 * `reader.end()` after the last one. Throws CorruptionError.
 */
export function decodeMessage(reader: Reader, from: MemberId, to: MemberId): Message {
  const typeByte = reader.u8()
  const type = messageTypes.get(typeByte)
  if (type === undefined) throw malformed(`unknown type ${typeByte}`)
  const term = reader.varint()
  // The properties of an object literal are evaluated in order, so the fields are read in the order written here.
  switch (type) {
    case 'pre-vote-request':
      return { type, from, to, term, lastIndex: reader.varint(), lastTerm: reader.varint(), sequence: reader.varint() }
    case 'vote-request':
      return {
        type,
        from,
        to,
        term,
        lastIndex: reader.varint(),
        lastTerm: reader.varint(),
        sequence: reader.varint(),
        transfer: decodeFlag(reader),
      }
    case 'pre-vote-reply':
    case 'vote-reply':
      return { type, from, to, term, granted: decodeFlag(reader), sequence: reader.varint() }
    case 'append-request':
      return {
        type,
        from,
        to,
        term,
        previousIndex: reader.varint(),
        previousTerm: reader.varint(),
        commitIndex: reader.varint(),
        session: reader.varint(),
        sequence: reader.varint(),
        entries: decodeEntries(reader),
      }
    case 'append-reply': {
      const accepted = decodeFlag(reader)
      const session = reader.varint()
      const sequence = reader.varint()
      if (accepted)
        return {
          type,
          from,
          to,
          term,
          accepted,
          session,
          sequence,
          matchIndex: reader.varint(),
          conflictTerm: 0,
          conflictIndex: 0,
        }
      return {
        type,
        from,
        to,
        term,
        accepted,
        session,
        sequence,
        matchIndex: 0,
        conflictTerm: reader.varint(),
        conflictIndex: reader.varint(),
      }
    }
    case 'heartbeat': {
      const heartbeat: Mutable<Heartbeat> = {
        type,
        from,
        to,
        term,
        commitIndex: reader.varint(),
        round: reader.varint(),
      }
      const flags = reader.u8()
      if (flags > (quiescedFlag | waivedFlag)) throw malformed(`a heartbeat has the unknown flags ${flags}`)
      if (flags & waivedFlag) heartbeat.isWaived = true
      if (flags & quiescedFlag) heartbeat.isQuiesced = true
      return heartbeat
    }
    case 'heartbeat-reply':
      return { type, from, to, term, round: reader.varint() }
    case 'snapshot-offer':
      return {
        type,
        from,
        to,
        term,
        snapshotIndex: reader.varint(),
        snapshotTerm: reader.varint(),
        session: reader.varint(),
        sequence: reader.varint(),
      }
    case 'timeout-now':
      return { type, from, to, term }
    default:
      return unreachable(type)
  }
}
