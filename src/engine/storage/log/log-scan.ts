/**
 * LogScan rebuilds the logs of all groups from the contents of the segment files, and finds out what was lost.
 *
 * Invariants:
 * 1. The newest segment alone determines each group's state. Damage there makes a group corrupt if the group may have
 *    had a record in the damaged part, and has no state record after it.
 * 2. Only the last frame may be dropped as torn, and only if the anchor does not cover it.
 * 3. A group is intact if every index that its state calls for is in an intact record, in whichever file. A missing,
 *    old or corrupt file therefore affects exactly the groups that needed it.
 */
import { type Entry, EntryKind } from '../../../raft/types.js'
import type { Anchor } from './anchor.js'
import { bytesOf, type Frame, type FrameRecord, findFrames, isIntact, RecordKind } from './frames.js'
import { GroupLog } from './group-log.js'
import { blockBytes } from './log-files.js'
import { decodeRunEntries, decodeState, type GroupState, type LogState } from './log-records.js'
import type { Segment } from './segment-pool.js'
import type { LogEnd } from './segment-writer.js'

export interface ScannedLog {
  readonly logs: Map<number, GroupLog>
  /** The groups that were marked as corrupt earlier, with the reasons. */
  readonly marks: Map<number, string>
  /** The groups that this scan found to be corrupt, with the reasons. */
  readonly losses: Map<number, string>
  /** The file of the newest segment. */
  readonly newest: Segment | null
  /** Where the log can continue. It is null if the newest segment is missing or damaged. */
  readonly end: LogEnd | null
  /** The highest segment number that may have been used. */
  readonly lastNumber: number
}

/** An intact entries record, which may be obsolete. */
interface FoundEntries {
  readonly segment: Segment
  readonly segmentNumber: number
  readonly record: FrameRecord
  readonly run: number
  readonly firstIndex: number
  readonly lastIndex: number
  /** The entries that start a term or hold a configuration. */
  readonly landmarks: readonly Entry[]
}

interface ScannedFile {
  readonly segment: Segment
  readonly number: number
  readonly bytes: Uint8Array
  readonly frames: readonly Frame[]
}

const noData = new Uint8Array(0)

export class LogScan {
  readonly #anchor: Anchor
  readonly #replicas: readonly number[]
  readonly #found = new Map<number, FoundEntries[]>()
  readonly #states = new Map<number, GroupState>()
  readonly #losses = new Map<number, string>()
  #newest: ScannedFile | null = null
  #lastNumber: number
  #isNewestDamaged = false

  /** `replicas` lists the groups of which the node has a replica. They are corrupt if their logs may have been lost. */
  constructor(anchor: Anchor, replicas: readonly number[]) {
    this.#anchor = anchor
    this.#replicas = replicas
    this.#lastNumber = anchor.segment
  }

  /** Examines the contents of one file. Files may be added in any order. */
  add(segment: Segment, bytes: Uint8Array): void {
    const frames = findFrames(bytes, this.#anchor.salt)
    const last = frames.at(-1)
    if (last === undefined) return
    const number = last.segment
    this.#lastNumber = Math.max(this.#lastNumber, number)
    // The crash came while the segment was being started, so the previous one is still the newest.
    if (number > this.#anchor.segment && last.ordinal === 0 && !isComplete(bytes, last)) return
    const newest = this.#newest
    if (newest === null || (number - newest.number || last.ordinal - newest.frames.at(-1)!.ordinal) > 0)
      this.#newest = { segment, number, bytes, frames }
    for (const { directory } of frames)
      for (const record of directory?.records ?? [])
        if (record.kind === RecordKind.entries && isIntact(bytes, record))
          this.#addEntries(segment, number, record, bytesOf(bytes, record))
  }

  #addEntries(segment: Segment, segmentNumber: number, record: FrameRecord, bytes: Uint8Array): void {
    const { run, entries } = decodeRunEntries(bytes)
    const landmarks = entries
      .filter(({ term, kind }, at) => kind === EntryKind.configuration || term !== entries[at - 1]?.term)
      // A view would keep the whole file in memory.
      .map((entry) => ({ ...entry, data: entry.kind === EntryKind.configuration ? Buffer.from(entry.data) : noData }))
    const found = this.#found.getOrInsertComputed(record.group, () => [])
    const [firstIndex, lastIndex] = [entries[0]!.index, entries.at(-1)!.index]
    found.push({ segment, segmentNumber, record, run, firstIndex, lastIndex, landmarks })
  }

  /** Records that these groups may have lost a record of the newest segment. */
  lose(groups: readonly number[], reason: string): void {
    this.#isNewestDamaged = true
    for (const group of groups) {
      this.#states.delete(group)
      if (this.#replicas.includes(group)) this.#losses.set(group, `The log of group ${group} is corrupt: ${reason}`)
    }
  }

  finish(): ScannedLog {
    const newest = this.#newest !== null && this.#newest.number >= this.#anchor.segment ? this.#newest : null
    if (newest === null && this.#anchor.segment > 0)
      this.lose(this.#replicas, 'the newest segment file is empty, corrupt or an old copy')
    const end = newest && this.#replay(newest)
    if (end !== null) this.#dropTornRecords(end)
    const logs = new Map<number, GroupLog>()
    const marks = new Map<number, string>()
    for (const [group, state] of this.#states) {
      if (state.kind === 'corrupt') marks.set(group, state.reason)
      const log = state.kind === 'log' ? this.#assemble(group, state) : null
      if (log !== null) logs.set(group, log)
    }
    return {
      logs,
      marks,
      losses: this.#losses,
      lastNumber: this.#lastNumber,
      newest: newest?.segment ?? null,
      end: this.#isNewestDamaged ? null : end,
    }
  }

  /** Returns the last frame, with its padding, if it is complete but the anchor does not prove that it is durable. */
  unanchoredFrame(): { readonly segment: Segment; readonly bytes: Uint8Array; readonly offset: number } | null {
    if (this.#newest === null) return null
    const { segment, number, bytes, frames } = this.#newest
    const last = frames.at(-1)!
    const isAnchored = (number - this.#anchor.segment || last.ordinal - this.#anchor.frames) < 0
    if (isAnchored || !isComplete(bytes, last)) return null
    const { offset, end } = last
    return { segment, bytes: Buffer.concat([bytes.subarray(offset, end)], end - offset), offset }
  }

  /** Derives the groups' states from the newest segment, and returns its end. */
  #replay({ segment, number, bytes, frames }: ScannedFile): LogEnd {
    const anchor = number === this.#anchor.segment ? this.#anchor : { frames: 0, fileBytes: 0, lastGroups: [] }
    const last = frames.at(-1)!
    const isTorn = last.ordinal >= anchor.frames && !isComplete(bytes, last)
    const count = Math.max(anchor.frames, isTorn ? last.ordinal : last.ordinal + 1)
    const byOrdinal = new Map(frames.map((frame) => [frame.ordinal, frame]))
    const name = `segment-${segment.id}`
    let lastGroups: readonly number[] = []
    for (let ordinal = 0; ordinal < count; ordinal++) {
      const records = byOrdinal.get(ordinal)?.directory?.records
      if (records === undefined) {
        const named = byOrdinal.get(ordinal + 1)?.directory?.previousGroups
        const groups = named ?? (ordinal === anchor.frames - 1 ? anchor.lastGroups : this.#replicas)
        this.lose(groups, `write ${ordinal} in ${name} is corrupt or missing`)
        continue
      }
      for (const record of records) {
        if (isIntact(bytes, record)) this.#apply(record, bytesOf(bytes, record))
        else this.lose([record.group], `the record at byte ${record.offset} of ${name} has a wrong checksum`)
      }
      lastGroups = records.map(({ group }) => group)
    }
    // A file that was cut lost nothing if an unused block remains after its last frame.
    if (bytes.length < anchor.fileBytes && last.end + blockBytes > bytes.length)
      this.lose(this.#replicas, `${name} was truncated`)
    return { segment, number, frames: count, position: isTorn ? last.offset : last.end, lastGroups }
  }

  /** The next write replaces a torn frame, so an intact copy of a record in it must not stand in for its original. */
  #dropTornRecords(end: LogEnd): void {
    const isKept = ({ segment, record }: FoundEntries) => segment !== end.segment || record.offset < end.position
    for (const [group, found] of this.#found) this.#found.set(group, found.filter(isKept))
  }

  #apply({ group, kind }: FrameRecord, bytes: Uint8Array): void {
    if (kind === RecordKind.state) {
      this.#states.set(group, decodeState(bytes))
      this.#losses.delete(group)
      return
    }
    const state = this.#states.get(group)
    if (state?.kind !== 'log') return
    const { run, entries } = decodeRunEntries(bytes)
    // The record may also be a copy of an older one, which extends nothing.
    if (run === state.runs.at(-1)?.id)
      this.#states.set(group, { ...state, lastIndex: Math.max(state.lastIndex, entries.at(-1)!.index) })
  }

  /** Collects the records that a group's state calls for. Returns null if one is missing. */
  #assemble(group: number, state: LogState): GroupLog | null {
    const log = new GroupLog(state)
    const byRun = new Map(state.runs.map(({ id }): [number, FoundEntries[]] => [id, []]))
    for (const found of this.#found.get(group) ?? []) byRun.get(found.run)?.push(found)
    let next = state.base.index + 1
    for (const [at, { id }] of state.runs.entries()) {
      const end = state.runs[at + 1]?.firstIndex ?? state.lastIndex + 1
      // Of a record and its copy, the copy is used, so that the older file can be freed.
      const records = byRun.get(id)!.sort((a, b) => a.firstIndex - b.firstIndex || b.segmentNumber - a.segmentNumber)
      for (const { segment, record, firstIndex, lastIndex, landmarks } of records) {
        if (next >= end || firstIndex > next) break
        if (lastIndex < next) continue
        log.table.add(firstIndex, segment, record)
        const firstNeeded = landmarks.findLastIndex(({ index }) => index <= next)
        for (const entry of landmarks.slice(firstNeeded)) if (entry.index < end) log.track(entry)
        next = Math.min(lastIndex + 1, end)
      }
      if (next < end) break
    }
    if (next > state.lastIndex) return log
    log.truncate(0)
    this.#losses.set(group, `The log of group ${group} is corrupt: the record with entry ${next} is corrupt or missing`)
    return null
  }
}

function isComplete(bytes: Uint8Array, { directory }: Frame): boolean {
  return directory?.records.every((record) => isIntact(bytes, record)) ?? false
}
