/**
 * The membership checks of the core simulator: tracks the configurations in each log and verifies that they are legal.
 *
 * - R12: A leader appends a configuration only after the previous configuration and an entry of its own term are
 *   committed. Each change keeps the voters, enters a joint configuration of the old and new voters, or leaves a joint
 *   configuration for its incoming half. A core uses the last configuration in its log from the time it is appended.
 * - R13: A snapshot is the committed state at its index, has the term and configuration of that index, and never moves
 *   a replica backwards.
 * - R16: A replica campaigns only if it is a voter in the current configuration or in one that may still be the
 *   committed one. Learners, and replicas that know that they were removed, never campaign.
 */
import type { MemberId } from '../../../src/base/node-id.js'
import { decodeConfiguration } from '../../../src/raft/message-codec.js'
import { isVoter, sameMembers } from '../../../src/raft/quorum.js'
import {
  type Configuration,
  type ConfigurationRecord,
  type Consensus,
  type Entry,
  EntryKind,
  type PersistWork,
} from '../../../src/raft/types.js'
import { InvariantViolation } from '../../violation.js'

function describe({ voters, learners, votersOutgoing }: Configuration): string {
  return `[${voters}${learners.length > 0 ? ` learners ${learners}` : ''}${votersOutgoing.length > 0 ? ` outgoing ${votersOutgoing}` : ''}]`
}

/** The configurations in one replica's log, reconstructed from its persist work. */
class ConfigurationView {
  records: readonly ConfigurationRecord[] = []
  /** The pair that was last compared. The comparison is skipped while both are unchanged. */
  #comparedRecord: ConfigurationRecord | undefined
  #comparedConfiguration: Configuration | undefined

  get last(): ConfigurationRecord {
    return this.records[this.records.length - 1] as ConfigurationRecord
  }

  compare(id: MemberId, core: Consensus): void {
    const { last } = this
    const { configuration } = core
    if (last === this.#comparedRecord && configuration === this.#comparedConfiguration) return
    this.#comparedRecord = last
    this.#comparedConfiguration = configuration
    if (!sameMembers(last.configuration, configuration)) {
      throw new InvariantViolation(
        'R12',
        `${id} uses configuration ${describe(configuration)}, but the last one in its log, at index ${last.index}, is ${describe(last.configuration)}`,
      )
    }
  }
}

export class ConfigurationChecker {
  readonly #views = new Map<MemberId, ConfigurationView>()
  /** The committed configurations, in ascending index order. */
  #committed: ConfigurationRecord[] = []
  /**
   * Configurations that leaders appended and that are not known to be committed. Some may be in flight to other
   * replicas even though no log holds them.
   */
  #pending: ConfigurationRecord[] = []

  #view(id: MemberId): ConfigurationView {
    let view = this.#views.get(id)
    if (view === undefined) {
      view = new ConfigurationView()
      this.#views.set(id, view)
    }
    return view
  }

  /** Called when a core has been built from the contents of its disk. */
  started(id: MemberId, records: readonly ConfigurationRecord[], core: Consensus): void {
    const view = this.#view(id)
    view.records = records
    if (this.#committed.length === 0 && (records[0] as ConfigurationRecord).configuration.voters.length > 0)
      this.#committed.push(records[0] as ConfigurationRecord)
    view.compare(id, core)
  }

  /** Called when the core emits work for its disk. */
  persistWork(id: MemberId, core: Consensus, work: PersistWork): void {
    const view = this.#view(id)
    if (work.reset !== null) {
      const { index, keepsLater } = work.reset
      // The configuration in the work comes from the core, so it would agree with a core that kept a wrong one.
      const { configuration } = this.#committed.findLast((record) => record.index <= index) ?? work.reset
      view.records = [
        { index, configuration },
        ...(keepsLater ? view.records.filter((record) => record.index > index) : []),
      ]
    }
    const { truncateFrom } = work
    if (truncateFrom !== null && view.last.index >= truncateFrom)
      view.records = view.records.filter(({ index }) => index < truncateFrom)
    for (const entry of work.entries) {
      if (entry.kind !== EntryKind.configuration) continue
      const configuration = decodeConfiguration(entry.data)
      if (core.role === 'leader' && entry.term === core.term)
        this.#checkChange(id, core, view.last, entry, configuration)
      view.records = [...view.records, { index: entry.index, configuration }]
    }
  }

  #checkChange(id: MemberId, core: Consensus, before: ConfigurationRecord, entry: Entry, after: Configuration): void {
    this.#pending.push({ index: entry.index, configuration: after })
    const change = `${id}, leader of term ${core.term}, appends ${describe(after)} at ${entry.index}`
    if (before.index > core.commitIndex)
      throw new InvariantViolation(
        'R12',
        `${change}, but the previous configuration, at index ${before.index}, is not committed`,
      )
    if (core.termAt(core.commitIndex) !== core.term)
      throw new InvariantViolation('R12', `${change}, before an entry of that term is committed`)
    const plain = { ...after, learners: [] }
    const { voters, votersOutgoing } = before.configuration
    const leavesJoint = votersOutgoing.length > 0 && sameMembers(plain, { voters, learners: [], votersOutgoing: [] })
    const entersJoint =
      votersOutgoing.length === 0 &&
      sameMembers({ ...plain, voters: [] }, { voters: [], learners: [], votersOutgoing: voters })
    const keepsVoters = votersOutgoing.length === 0 && sameMembers(plain, { voters, learners: [], votersOutgoing: [] })
    if (!leavesJoint && !entersJoint && !keepsVoters)
      throw new InvariantViolation(
        'R12',
        `${change}, which is not a legal successor of ${describe(before.configuration)}`,
      )
  }

  drained(id: MemberId, core: Consensus): void {
    this.#view(id).compare(id, core)
  }

  /** The configurations that may still appear in a log, in addition to those that logs hold now. */
  get pending(): Configuration[] {
    return this.#pending.map(({ configuration }) => configuration)
  }

  /** Called when a replica is the first to commit up to an index. */
  committed(id: MemberId, commitIndex: number): void {
    if (this.#pending.length > 0) this.#pending = this.#pending.filter(({ index }) => index > commitIndex)
    const last = this.#committed[this.#committed.length - 1]?.index ?? -1
    const view = this.#view(id)
    if (view.last.index <= last) return
    for (const record of view.records)
      if (record.index > last && record.index <= commitIndex) this.#committed.push(record)
  }

  /** Called when a replica starts to campaign. */
  campaigns(id: MemberId, core: Consensus): void {
    const { records } = this.#view(id)
    let first = records.length - 1
    while (first > 0 && (records[first] as ConfigurationRecord).index > core.commitIndex) first--
    // A replica whose removal is not committed yet may be the only one that can commit it.
    if (records.slice(first).some(({ configuration }) => isVoter(configuration, id)) || isVoter(core.configuration, id))
      return
    throw new InvariantViolation(
      'R16',
      `${id} is a ${core.role}, but is not a voter in ${describe(core.configuration)}`,
    )
  }

  /** Called when a snapshot replaces a replica's state. */
  installed(id: MemberId, index: number, configuration: Configuration): void {
    let expected: Configuration | undefined
    for (const record of this.#committed) if (record.index <= index) expected = record.configuration
    if (expected !== undefined && sameMembers(expected, configuration)) return
    throw new InvariantViolation(
      'R13',
      `${id} installs a snapshot up to index ${index} with configuration ${describe(configuration)}; expected ${expected === undefined ? 'none' : describe(expected)}`,
    )
  }
}
