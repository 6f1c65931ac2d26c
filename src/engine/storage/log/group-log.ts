/**
 * GroupLog is what a node keeps in memory about one group's log: everything but the entries themselves. It turns the
 * group's work into the records of a frame.
 *
 * Invariants:
 * 1. A frame gets a state record for every change except an append to the current run.
 * 2. An index is written at most once per run. A truncation or a reset starts a new run, and so does the first append
 *    after opening, because a torn write may have left other entries of the old run on disk.
 * 3. The log has no gaps, its base and its term never fall, and a vote stands for the rest of its term.
 */
import { invariant } from '../../../raft/invariant.js'
import { decodeConfiguration } from '../../../raft/message-codec.js'
import {
  type ConfigurationRecord,
  type Entry,
  EntryKind,
  type HardState,
  type LogReset,
  type PersistWork,
  type TermRun,
} from '../../../raft/types.js'
import { RecordKind } from './frames.js'
import { encodeRunEntries, encodeState, type GroupState, type LogBase, type LogState, type Run } from './log-records.js'
import { LogTable } from './log-table.js'
import type { OpenFrame } from './segment-writer.js'

export interface LoadedLog {
  readonly hardState: HardState
  /** The terms of the entries after the base. */
  readonly terms: readonly TermRun[]
  readonly lastIndex: number
  readonly base: LogBase
  /** The base's configuration, followed by those in later entries, in index order. */
  readonly configurations: readonly ConfigurationRecord[]
}

export interface GroupWork {
  readonly group: number
  /** Null if the write only compacts. */
  readonly work: PersistWork | null
  /**
   * The log's new base. It is ignored unless it is ahead of the current one. The entries up to it must be durable, and
   * durably applied to the state.
   */
  readonly compactTo?: LogBase | undefined
}

export function addState({ records }: OpenFrame, group: number, state: GroupState): void {
  records.add(group, RecordKind.state, (writer) => encodeState(writer, state))
}

export class GroupLog {
  readonly table = new LogTable()
  #hardState: HardState
  #base: LogBase
  #lastIndex: number
  #runs: readonly Run[]
  #canContinueRun = false
  #lastFrameId = -1
  /** The terms and configurations of the entries after the base. */
  #terms: TermRun[] = []
  #configurations: ConfigurationRecord[] = []

  constructor({ hardState, base, lastIndex, runs }: LogState) {
    this.#hardState = hardState
    this.#base = base
    this.#lastIndex = lastIndex
    this.#runs = runs
  }

  get baseIndex(): number {
    return this.#base.index
  }

  get lastIndex(): number {
    return this.#lastIndex
  }

  get hardState(): HardState {
    return this.#hardState
  }

  /** The id of the frame with the last write since opening, or -1. A mere compaction does not count. */
  get lastFrameId(): number {
    return this.#lastFrameId
  }

  state(): LogState {
    return { kind: 'log', hardState: this.#hardState, base: this.#base, lastIndex: this.#lastIndex, runs: this.#runs }
  }

  loaded(): LoadedLog {
    const base = this.#base
    const configurations = [{ index: base.index, configuration: base.configuration }, ...this.#configurations]
    return { hardState: this.#hardState, terms: [...this.#terms], lastIndex: this.#lastIndex, base, configurations }
  }

  /** Applies the work in memory, and adds its records to the frame. */
  write(frame: OpenFrame, { group, work, compactTo }: GroupWork): void {
    const entries = work?.entries ?? []
    const first = entries[0]?.index
    const compacts = compactTo !== undefined && compactTo.index > this.#base.index
    if (work?.hardState) this.#setHardState(work.hardState)
    if (work?.reset) this.#reset(work.reset)
    if (compacts && compactTo.index > this.#base.index) {
      invariant(compactTo.index <= this.#lastIndex, 'A log must not be compacted beyond its last entry')
      this.#moveBase(compactTo, true)
    }
    if (work !== null) {
      this.#assertAppendable(work)
      this.#lastFrameId = frame.id
    }
    const startsRun = first !== undefined && (first <= this.#lastIndex || !this.#canContinueRun)
    if (startsRun) {
      this.assertNewRun(frame.id)
      this.truncate(first)
      this.#runs = [...this.#runs, { id: frame.id, firstIndex: first }]
      this.#canContinueRun = true
    }
    if (startsRun || compacts || work?.hardState || work?.reset) addState(frame, group, this.state())
    if (first === undefined) return
    const run = this.#runs.at(-1)!.id
    const extent = frame.records.add(group, RecordKind.entries, (writer) => encodeRunEntries(writer, run, entries))
    this.table.add(first, frame.segment, extent)
    for (const entry of entries) {
      invariant(entry.index === this.#lastIndex + 1, 'A log must have no gap between its entries')
      this.#lastIndex = entry.index
      this.track(entry)
    }
  }

  #setHardState(next: HardState): void {
    const { term, vote } = this.#hardState
    invariant(next.term >= term, 'The stored term must not fall')
    invariant(next.term > term || vote === null || next.vote === vote, 'A stored vote must not change within its term')
    this.#hardState = next
  }

  #reset(reset: LogReset): void {
    // While a reset waits for disk space, the entries that it keeps can be applied, flushed and compacted.
    if (reset.keepsLater && reset.index < this.#base.index) return
    invariant(reset.index >= this.#base.index, 'A log must not be reset to an index before its base')
    this.#moveBase(reset, reset.keepsLater)
  }

  /** A truncation is stored only as the start of a new run, so it would be lost without an entry at its index. */
  #assertAppendable({ truncateFrom, entries }: PersistWork): void {
    const first = entries[0]?.index
    invariant(truncateFrom === null || truncateFrom === first, 'A truncation must come with an entry at its index')
    invariant(first === undefined || first > this.#base.index, 'A compacted entry must not be written again')
  }

  /** Throws InvariantError unless the id sets a new run's records apart from those that it replaces. */
  assertNewRun(id: number): void {
    invariant(id > (this.#runs.at(-1)?.id ?? -1), 'A new run of entries must have a higher id than the last')
  }

  /** Notes the term and configuration of an entry. Entries that change neither may be omitted. */
  track({ index, term, kind, data }: Entry): void {
    if (this.#terms.at(-1)?.term !== term) this.#terms.push({ term, firstIndex: Math.max(index, this.#base.index + 1) })
    if (kind === EntryKind.configuration && index > this.#base.index)
      this.#configurations.push({ index, configuration: decodeConfiguration(data) })
  }

  /** Discards the entries from `index` on, and releases their records. */
  truncate(index: number): void {
    this.table.truncate(index)
    this.#runs = this.#runs.filter(({ firstIndex }) => firstIndex < index)
    this.#terms = this.#terms.filter(({ firstIndex }) => firstIndex < index)
    this.#configurations = this.#configurations.filter((record) => record.index < index)
    this.#lastIndex = Math.min(this.#lastIndex, index - 1)
    this.#canContinueRun = false
  }

  #moveBase({ index, term, configuration }: LogBase, keepsLater: boolean): void {
    this.#base = { index, term, configuration }
    if (!keepsLater || index >= this.#lastIndex) {
      this.truncate(0)
      this.#lastIndex = index
      return
    }
    this.table.dropBefore(index + 1)
    this.#runs = startAt(this.#runs, index + 1)
    this.#terms = startAt(this.#terms, index + 1)
    this.#configurations = this.#configurations.filter((record) => record.index > index)
  }
}

/** Cuts off the part before `index` from consecutive ranges. */
function startAt<Range extends { readonly firstIndex: number }>(ranges: readonly Range[], index: number): Range[] {
  return ranges
    .filter((_, at) => (ranges[at + 1]?.firstIndex ?? Number.POSITIVE_INFINITY) > index)
    .map((range) => ({ ...range, firstIndex: Math.max(range.firstIndex, index) }))
}
