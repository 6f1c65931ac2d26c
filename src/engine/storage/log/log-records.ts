/**
 * Encodes the two kinds of records in a segment: a group's state, and a run of its entries (docs/internals/log.md).
 *
 * Invariant: a state record is complete. It replaces all earlier ones of its group, and alone determines which entries
 * records belong to the group's log.
 */
import { Reader, type Writer } from '../../../base/codec.js'
import { decodeConfiguration, decodeEntries, encodeConfiguration, encodeEntries } from '../../../raft/message-codec.js'
import type { Configuration, Entry, HardState } from '../../../raft/types.js'

/** The index just before the log's first entry, with its term and the configuration in effect at that index. */
export interface LogBase {
  readonly index: number
  readonly term: number
  readonly configuration: Configuration
}

/**
 * A stretch of a group's log that was written by appending only. It ends where the next run starts. Each entries record
 * carries the id of its run, so entries that were truncated are recognized wherever and whenever they are found.
 */
export interface Run {
  readonly id: number
  readonly firstIndex: number
}

export interface LogState {
  readonly kind: 'log'
  readonly hardState: HardState
  readonly base: LogBase
  readonly lastIndex: number
  readonly runs: readonly Run[]
}

export type GroupState = LogState | { readonly kind: 'corrupt'; readonly reason: string } | { readonly kind: 'removed' }

const stateTags = { log: 1, corrupt: 2, removed: 3 } as const

export function encodeState(writer: Writer, state: GroupState): void {
  writer.u8(stateTags[state.kind])
  if (state.kind === 'corrupt') writer.text(state.reason)
  if (state.kind !== 'log') return
  const { hardState, base, lastIndex, runs } = state
  writer.varint(hardState.term).text(hardState.vote ?? '')
  writer.varint(base.index).varint(base.term).bytes(encodeConfiguration(base.configuration))
  writer.varint(lastIndex).varint(runs.length)
  for (const { id, firstIndex } of runs) writer.varint(id).varint(firstIndex)
}

export function decodeState(bytes: Uint8Array): GroupState {
  const reader = new Reader(bytes)
  const tag = reader.u8()
  if (tag === stateTags.removed) return { kind: 'removed' }
  if (tag === stateTags.corrupt) return { kind: 'corrupt', reason: reader.text() }
  const hardState = { term: reader.varint(), vote: reader.text() || null }
  const base = { index: reader.varint(), term: reader.varint(), configuration: decodeConfiguration(reader.bytes()) }
  const lastIndex = reader.varint()
  const runs = Array.from({ length: reader.count(2) }, () => ({ id: reader.varint(), firstIndex: reader.varint() }))
  reader.end()
  return { kind: 'log', hardState, base, lastIndex, runs }
}

export function encodeRunEntries(writer: Writer, run: number, entries: readonly Entry[]): void {
  encodeEntries(writer.varint(run), entries)
}

/** Decodes an entries record. The entries' data are views of `bytes`. */
export function decodeRunEntries(bytes: Uint8Array): { readonly run: number; readonly entries: Entry[] } {
  const reader = new Reader(bytes)
  return { run: reader.varint(), entries: decodeEntries(reader) }
}
