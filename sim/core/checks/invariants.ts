/**
 * The oracle of the core simulator. It observes every replica and every disk, and after each step checks the global
 * state instead of relying on any one node's view. The codes refer to docs/internals/hazards.md.
 *
 * - R1 (election safety): A term has at most one leader, and only that leader sends appends and heartbeats in the term.
 * - R2: A leader never truncates its log, and does not remain leader after a snapshot has replaced its log.
 * - R3 (log matching): The same index and term imply identical prefixes, in memory, on disk and in messages.
 * - R4 (leader completeness): A leader holds every entry that was committed in an earlier term.
 * - R5 (state machine safety): An index has the same command on all replicas and across restarts.
 * - R6: The term and the commit index never decrease.
 * - R7: A replica votes once per term, even across crashes.
 * - R8: A write is in the durable logs of a quorum when it is acknowledged, and is never lost afterwards.
 * - R9: A leader commits by counting replicas only for entries of its own term.
 * - R10: A committed entry is in the durable logs of a quorum.
 * - R11 (persist before send): The state that a vote, vote request or acknowledgement promises is on the sender's disk.
 * - R12, R13, R16 (membership and snapshots): See configuration-checker.ts.
 * - R14: The state at an applied index is the same on every replica.
 * - R15: A read reflects everything that was committed before the read was requested.
 * - R17: Every entry is applied exactly once, in order.
 */
import type { MemberId } from '../../../src/base/node-id.js'
import { hasQuorum } from '../../../src/raft/quorum.js'
import type { Configuration, Consensus, Entry, Message, PersistWork } from '../../../src/raft/types.js'
import { InvariantViolation, type ViolationCode } from '../../violation.js'
import type { SimulatedLogDisk } from '../log-disk.js'
import { LogShape, mixHash } from '../log-shape.js'
import { ConfigurationChecker } from './configuration-checker.js'

const emptyConfiguration: Configuration = { voters: [], learners: [], votersOutgoing: [] }

/** The state that the checker tracks for a replica's running core. */
interface CoreView {
  /** The core's in-memory log, reconstructed from its persist work. */
  readonly log: LogShape
  role: string
  term: number
  commitIndex: number
  /** The configuration after the last step, and the configuration under which the commit index last advanced. */
  configuration: Configuration
  committedBy: Configuration
}

export class InvariantChecker {
  readonly #disks = new Map<MemberId, SimulatedLogDisk>()
  readonly #views = new Map<MemberId, CoreView>()
  readonly #cores = new Map<MemberId, Consensus>()
  readonly #leaders = new Map<number, MemberId>()
  readonly #leadersToCheck: { readonly id: MemberId; readonly term: number }[] = []
  readonly #votes = new Map<MemberId, Map<number, MemberId>>()
  /** The highest index that was acknowledged, by member and term. */
  readonly #matchIndexes = new Map<string, number>()
  readonly #storedVotes = new Map<MemberId, { term: number; vote: MemberId | null }>()
  /** The prefix hash for each index and term. */
  readonly #prefixes: Map<number, number>[] = []
  /** The prefix that is known to be committed. */
  readonly #committed = new LogShape()
  /** For each committed index, the configuration whose quorum committed it. */
  readonly #committedUnder: (Configuration | undefined)[] = [undefined]
  readonly #configurations = new ConfigurationChecker()
  /** The entry that was applied at each index. */
  readonly #applied: (Entry | undefined)[] = []
  readonly #committedInTerm = new Map<number, number>()
  readonly #stateHashes: number[] = [0]
  readonly #acknowledged = new Map<number, number>()
  elections = 0
  /** How often a leader committed while another replica still considered itself the leader of an earlier term. */
  twoLeaders = 0

  constructor(ids: readonly MemberId[], disks: Iterable<SimulatedLogDisk>) {
    for (const disk of disks) this.#disks.set(disk.id, disk)
    for (const id of ids) {
      this.#views.set(id, {
        log: new LogShape(),
        role: 'follower',
        term: 0,
        commitIndex: 0,
        configuration: emptyConfiguration,
        committedBy: emptyConfiguration,
      })
      this.#votes.set(id, new Map())
      this.#storedVotes.set(id, { term: 0, vote: null })
    }
  }

  /** The highest index known to be committed anywhere. */
  get maxCommitted(): number {
    return this.#committed.lastIndex
  }

  /** The prefix that is known to be committed. */
  get committedPrefix(): LogShape {
    return this.#committed
  }

  /** The number of writes that were acknowledged to clients. */
  get acknowledgedWrites(): number {
    return this.#acknowledged.size
  }

  /** Returns the leader of a term, if one was observed. */
  leaderOf(term: number): MemberId | undefined {
    return this.#leaders.get(term)
  }

  #view(id: MemberId): CoreView {
    return this.#views.get(id) as CoreView
  }

  #disk(id: MemberId): SimulatedLogDisk {
    return this.#disks.get(id) as SimulatedLogDisk
  }

  #registerPrefix(invariant: ViolationCode, where: string, index: number, term: number, hash: number): void {
    let terms = this.#prefixes[index]
    if (terms === undefined) {
      terms = new Map()
      this.#prefixes[index] = terms
    }
    const known = terms.get(term)
    if (known === undefined) terms.set(term, hash)
    else if (known !== hash)
      throw new InvariantViolation(
        invariant,
        `${where}: the log up to entry ${index} of term ${term} differs from another log with the same entry`,
      )
  }

  /** Called when a core has been built from its disk. */
  started(id: MemberId, core: Consensus, appliedIndex: number): void {
    const disk = this.#disk(id)
    const view = this.#view(id)
    if (core.term < disk.hardState.term)
      throw new InvariantViolation(
        'R6',
        `${id} restarts at term ${core.term}, but its disk holds term ${disk.hardState.term}`,
      )
    if (core.lastIndex !== disk.lastIndex) {
      throw new InvariantViolation(
        'R8',
        `${id} restarts with ${core.lastIndex} entries, but its disk holds ${disk.lastIndex}`,
      )
    }
    // A snapshot can have a term that this replica has never seen.
    if (disk.shape.lastTerm > disk.hardState.term && disk.lastIndex > disk.base.index) {
      throw new InvariantViolation(
        'R11',
        `${id}: an entry of term ${disk.shape.lastTerm} is on disk, but the stored term is ${disk.hardState.term}`,
      )
    }
    if (core.commitIndex < appliedIndex)
      throw new InvariantViolation(
        'R6',
        `${id} restarts with commit index ${core.commitIndex}, below its applied index ${appliedIndex}`,
      )
    const seenTerm = this.#storedVotes.get(id)?.term ?? 0
    if (core.term < seenTerm)
      throw new InvariantViolation('R6', `${id} restarts at term ${core.term}, after term ${seenTerm} was durable`)
    view.log.copyFrom(disk.shape)
    view.role = core.role
    view.term = core.term
    view.commitIndex = core.commitIndex
    view.configuration = core.configuration
    view.committedBy = core.configuration
    this.#cores.set(id, core)
    this.#configurations.started(id, disk.configurations(), core)
  }

  stopped(id: MemberId): void {
    this.#cores.delete(id)
  }

  /** Called after each input. Checks the invariants that do not need the log. */
  stepped(id: MemberId, core: Consensus): void {
    const view = this.#view(id)
    const term = core.term
    const commitIndex = core.commitIndex
    const role = core.role
    if (term < view.term) throw new InvariantViolation('R6', `${id}: term went back from ${view.term} to ${term}`)
    if (commitIndex < view.commitIndex)
      throw new InvariantViolation('R6', `${id}: commit index went back from ${view.commitIndex} to ${commitIndex}`)
    if (commitIndex > core.lastIndex)
      throw new InvariantViolation(
        'R6',
        `${id}: commit index ${commitIndex} is beyond its log, which ends at ${core.lastIndex}`,
      )
    if (role === 'leader') {
      if (view.role !== 'leader' || view.term !== term) this.#elected(id, term)
      else if (commitIndex > view.commitIndex && core.termAt(commitIndex) !== term) {
        throw new InvariantViolation(
          'R9',
          `${id}, leader of term ${term}, committed entry ${commitIndex} of term ${core.termAt(commitIndex)} by counting`,
        )
      }
    }
    if (role !== view.role && (role === 'pre-candidate' || role === 'candidate'))
      this.#configurations.campaigns(id, core)
    view.role = role
    view.term = term
    if (commitIndex !== view.commitIndex) {
      view.commitIndex = commitIndex
      // A commit in this step may have caused the next configuration to be appended.
      view.committedBy = view.configuration
    }
    view.configuration = core.configuration
  }

  #elected(id: MemberId, term: number): void {
    const known = this.#leaders.get(term)
    if (known !== undefined)
      throw new InvariantViolation(
        'R1',
        `${id} leads term ${term}, which ${known} ${known === id ? 'has already led' : 'also leads'}`,
      )
    this.#leaders.set(term, id)
    this.#leadersToCheck.push({ id, term })
    this.elections++
  }

  /**
   * Called when the core emits work for its disk. `leaderTermBefore` is the term that the replica led when the cycle
   * began, or 0 if it was not the leader.
   */
  persistWork(id: MemberId, core: Consensus, work: PersistWork, leaderTermBefore: number): void {
    const log = this.#view(id).log
    const isSameLeadership = leaderTermBefore !== 0 && core.role === 'leader' && core.term === leaderTermBefore
    this.#configurations.persistWork(id, core, work)
    if (work.reset !== null) {
      const { index, term, keepsLater } = work.reset
      if (index > this.maxCommitted || this.#committed.termAt(index) !== term) {
        throw new InvariantViolation(
          'R13',
          `${id} resets its log to index ${index} of term ${term}, which does not match the committed log`,
        )
      }
      if (!keepsLater && log.lastIndex > index && log.hashAt(index) === this.#committed.hashAt(index)) {
        throw new InvariantViolation(
          'R13',
          `${id} drops the entries after index ${index}, although its log matches the snapshot at that index`,
        )
      }
      if (keepsLater && log.hashAt(index) !== this.#committed.hashAt(index)) {
        throw new InvariantViolation(
          'R13',
          `${id} keeps the entries after index ${index}, although its log differs from the snapshot at that index`,
        )
      }
      if (isSameLeadership && log.hashAt(index) !== this.#committed.hashAt(index)) {
        throw new InvariantViolation(
          'R2',
          `${id}, leader of term ${leaderTermBefore}, remains leader after a snapshot up to index ${index} replaced its log`,
        )
      }
      log.restore(index, this.#committed, keepsLater)
    }
    if (work.truncateFrom !== null) {
      if (isSameLeadership) {
        throw new InvariantViolation(
          'R2',
          `${id}, leader of term ${leaderTermBefore}, truncates its log from ${work.truncateFrom}`,
        )
      }
      if (work.entries.length > 0 && (work.entries[0] as Entry).index !== work.truncateFrom) {
        throw new InvariantViolation(
          'R3',
          `${id}: truncated from ${work.truncateFrom}, but the entries start at ${(work.entries[0] as Entry).index}`,
        )
      }
      log.truncateFrom(work.truncateFrom)
    }
    for (const entry of work.entries) {
      if (entry.index !== log.lastIndex + 1)
        throw new InvariantViolation('R3', `${id}: entry ${entry.index} follows ${log.lastIndex}`)
      if (entry.term < log.lastTerm)
        throw new InvariantViolation(
          'R3',
          `${id}: entry ${entry.index} of term ${entry.term} follows one of term ${log.lastTerm}`,
        )
      this.#registerPrefix('R3', id, entry.index, entry.term, log.append(entry))
    }
  }

  /** Called after a drain, when the persist work is known. Checks the invariants that need the log. */
  drained(id: MemberId, core: Consensus): void {
    const view = this.#view(id)
    const log = view.log
    if (core.lastIndex !== log.lastIndex || core.termAt(log.lastIndex) !== log.lastTerm) {
      throw new InvariantViolation(
        'R3',
        `${id}: log ends at ${core.lastIndex}, but its persist work ends at ${log.lastIndex}`,
      )
    }
    this.#configurations.drained(id, core)
    while (this.#leadersToCheck.length > 0) {
      const { id: leader, term } = this.#leadersToCheck.pop() as { id: MemberId; term: number }
      this.#checkLeaderComplete(leader, term)
    }
    // Compare even if the commit index is unchanged, because the in-memory log below it could have been replaced.
    const hash = log.hashAt(view.commitIndex)
    const known = this.#committed.hashAt(view.commitIndex)
    if (known === undefined) this.#committedNew(id, core.term, view)
    else if (known !== hash)
      throw new InvariantViolation(
        'R5',
        `${id}: its committed log up to index ${view.commitIndex} differs from the log that was committed earlier`,
      )
  }

  #checkLeaderComplete(leader: MemberId, term: number): void {
    let index = 0
    for (const [committedIn, last] of this.#committedInTerm) if (committedIn < term && last > index) index = last
    const hash = this.#view(leader).log.hashAt(index)
    if (hash !== this.#committed.hashAt(index))
      throw new InvariantViolation(
        'R4',
        `${leader}, leader of term ${term}, lacks entries that were committed up to index ${index}`,
      )
  }

  #committedNew(id: MemberId, term: number, view: CoreView): void {
    const before = this.maxCommitted
    if (view.log.hashAt(before) !== this.#committed.hashAt(before)) {
      throw new InvariantViolation(
        'R5',
        `${id} commits up to index ${view.commitIndex}, but its log differs from the log committed up to index ${before}`,
      )
    }
    for (let index = before + 1; index <= view.commitIndex; index++) {
      this.#committed.push(view.log.termAt(index) as number, view.log.hashAt(index) as number)
      this.#committedUnder.push(view.committedBy)
    }
    this.#configurations.committed(id, view.commitIndex)
    this.#committedInTerm.set(term, view.commitIndex)
    this.#checkQuorum('R10', `${id} of term ${term} committed ${view.commitIndex}`, view.commitIndex)
    for (const [other, core] of this.#cores) {
      if (core.role !== 'leader') continue
      if (core.term > term) this.#checkLeaderComplete(other, core.term)
      else if (core.term < term) this.twoLeaders++
    }
  }

  #checkQuorum(invariant: ViolationCode, context: string, index: number): void {
    const configuration = this.#committedUnder[index]
    if (configuration === undefined) return
    const hash = this.#committed.hashAt(index)
    if (hasQuorum(configuration, (id) => this.#disk(id).shape.hashAt(index) === hash)) return
    const holders = [...this.#disks.values()].filter(({ shape }) => shape.hashAt(index) === hash).map(({ id }) => id)
    const { voters, votersOutgoing } = configuration
    throw new InvariantViolation(
      invariant,
      `${context}, but only ${holders} hold it; the voters were ${voters}${votersOutgoing.length > 0 ? ` and ${votersOutgoing}` : ''}`,
    )
  }

  /** Called when a work item has become durable. */
  stored(disk: SimulatedLogDisk, work: PersistWork): void {
    const before = this.#storedVotes.get(disk.id) as { term: number; vote: MemberId | null }
    const { term, vote } = disk.hardState
    if (term < before.term)
      throw new InvariantViolation('R6', `${disk.id}: the term on disk went back from ${before.term} to ${term}`)
    if (term === before.term && before.vote !== null && vote !== before.vote) {
      throw new InvariantViolation(
        'R7',
        `${disk.id}: the vote of term ${term} on disk changed from ${before.vote} to ${vote}`,
      )
    }
    before.term = term
    before.vote = vote
    const { entries, reset } = work
    if (reset?.keepsLater === false && disk.lastIndex !== reset.index + entries.length)
      throw new InvariantViolation(
        'R13',
        `Disk of ${disk.id}: entries up to index ${disk.lastIndex} survive a snapshot that replaces the log at ${reset.index}`,
      )
    if (entries.length > 0) {
      const last = entries[entries.length - 1] as Entry
      const hash = disk.shape.hashAt(last.index)
      if (hash !== undefined) this.#registerPrefix('R3', `Disk of ${disk.id}`, last.index, last.term, hash)
      if (disk.lastIndex !== last.index)
        throw new InvariantViolation(
          'R3',
          `Disk of ${disk.id}: the log has ${disk.lastIndex} entries after a write that ends at index ${last.index}`,
        )
      if (last.term > term)
        throw new InvariantViolation(
          'R11',
          `Disk of ${disk.id}: an entry of term ${last.term} became durable before the term itself`,
        )
    }
    if (work.truncateFrom !== null || work.reset !== null)
      this.#checkQuorum(
        'R10',
        `The log on the disk of ${disk.id} was truncated or reset with index ${this.maxCommitted} committed`,
        this.maxCommitted,
      )
  }

  /** Called when a replica sends a message, to the network or to itself. */
  released(message: Message, core: Consensus): void {
    const { from, term } = message
    const disk = this.#disk(from)
    const durable = disk.hardState
    switch (message.type) {
      case 'pre-vote-request':
      case 'pre-vote-reply':
        return
      case 'heartbeat': {
        this.#checkLeaderMessage(from, term)
        const matchIndex = this.#matchIndexes.get(`${message.to} ${term}`) ?? 0
        if (message.commitIndex > matchIndex)
          throw new InvariantViolation(
            'R23',
            `${from} tells ${message.to} to commit index ${message.commitIndex}, but it acknowledged only ${matchIndex} in term ${term}`,
          )
        return
      }
      case 'append-request': {
        this.#checkLeaderMessage(from, term)
        if (core.role !== 'leader' || core.term !== term) return
        const log = this.#view(from).log
        if (log.termAt(message.previousIndex) !== message.previousTerm) {
          throw new InvariantViolation(
            'R3',
            `${from} sends entries after index ${message.previousIndex} of term ${message.previousTerm}, but its own entry there has term ${log.termAt(message.previousIndex)}`,
          )
        }
        let index = message.previousIndex
        for (const entry of message.entries) {
          index++
          if (entry.index !== index || entry.term !== log.termAt(index)) {
            throw new InvariantViolation(
              'R3',
              `${from} sends entry ${entry.index} of term ${entry.term} where its log has ${index} of term ${log.termAt(index)}`,
            )
          }
        }
        if (message.commitIndex > core.commitIndex)
          throw new InvariantViolation(
            'R10',
            `${from} announces commit index ${message.commitIndex}, but its own is ${core.commitIndex}`,
          )
        return
      }
      case 'heartbeat-reply':
        if (durable.term < term)
          throw new InvariantViolation(
            'R11',
            `${from} replies to a heartbeat of term ${term}, but its stored term is ${durable.term}`,
          )
        return
      case 'vote-request':
        if (durable.term < term || (durable.term === term && durable.vote !== from)) {
          throw new InvariantViolation(
            'R11',
            `${from} requests votes in term ${term}, but its disk holds term ${durable.term} and a vote for ${durable.vote}`,
          )
        }
        return
      case 'vote-reply': {
        if (durable.term < term)
          throw new InvariantViolation(
            'R11',
            `${from} replies to a vote request in term ${term}, but its stored term is ${durable.term}`,
          )
        if (!message.granted) return
        const votes = this.#votes.get(from) as Map<number, MemberId>
        const before = votes.get(term)
        if (before !== undefined && before !== message.to)
          throw new InvariantViolation('R7', `${from} votes for ${before} and for ${message.to} in term ${term}`)
        votes.set(term, message.to)
        if (durable.term === term && durable.vote !== message.to) {
          throw new InvariantViolation(
            'R11',
            `${from} votes for ${message.to} in term ${term}; the vote on disk is for ${durable.vote}`,
          )
        }
        return
      }
      case 'append-reply': {
        if (durable.term < term)
          throw new InvariantViolation(
            'R11',
            `${from} acknowledges an append in term ${term}, but its stored term is ${durable.term}`,
          )
        const key = `${from} ${term}`
        if (message.accepted)
          this.#matchIndexes.set(key, Math.max(message.matchIndex, this.#matchIndexes.get(key) ?? 0))
        // Once the disk has a later term, the entries may legitimately be gone, because the replica took them into
        // account when it voted in that term.
        if (!message.accepted || durable.term !== term) return
        const match = message.matchIndex
        if (disk.lastIndex < match)
          throw new InvariantViolation(
            'R11',
            `${from} acknowledges up to index ${match} in term ${term}, but its log on disk ends at ${disk.lastIndex}`,
          )
        const leader = this.#leaders.get(term)
        if (leader === undefined)
          throw new InvariantViolation('R1', `${from} acknowledges an append of term ${term}, which has no leader`)
        const leaderCore = this.#cores.get(leader)
        if (leaderCore?.role !== 'leader' || leaderCore.term !== term) return
        // Below its snapshot, a replica matches the committed log, which the leader of an old term may not have.
        if (match < disk.base.index) return
        if (disk.shape.hashAt(match) !== this.#view(leader).log.hashAt(match)) {
          throw new InvariantViolation(
            'R3',
            `${from} acknowledges up to ${match} in term ${term}, but its log differs from the leader's there`,
          )
        }
        return
      }
      case 'snapshot-offer':
      case 'timeout-now':
        if (this.#leaders.get(term) !== from)
          throw new InvariantViolation('R1', `${from} sends ${message.type} in term ${term}, which it does not lead`)
        return
      default: {
        const never: never = message
        throw new Error(`Unknown message ${JSON.stringify(never)}`)
      }
    }
  }

  #checkLeaderMessage(from: MemberId, term: number): void {
    const leader = this.#leaders.get(term)
    if (leader !== from)
      throw new InvariantViolation(
        'R1',
        `${from} sends a leader's message in term ${term}, whose leader is ${leader ?? 'unknown'}`,
      )
  }

  /** Called when a replica applies an entry. Returns the hash of the resulting state. */
  applied(id: MemberId, entry: Entry, appliedBefore: number, stateBefore: number): number {
    if (entry.index !== appliedBefore + 1)
      throw new InvariantViolation('R17', `${id} applies ${entry.index} after ${appliedBefore}`)
    const state = mixHash(stateBefore, this.#hashOfEntry(entry))
    const known = this.#stateHashes[entry.index]
    if (known === undefined) {
      if (entry.index > this.maxCommitted)
        throw new InvariantViolation('R5', `${id} applies entry ${entry.index}, which is not committed`)
      this.#stateHashes[entry.index] = state
      this.#applied[entry.index] = entry
    } else if (known !== state) {
      throw new InvariantViolation(
        'R14',
        `${id}: the state after entry ${entry.index} differs from the state first seen at that index`,
      )
    }
    return state
  }

  #hashOfEntry(entry: Entry): number {
    let hash = mixHash(entry.kind, entry.term)
    for (let position = 0; position < entry.data.length; position++)
      hash = Math.imul(hash ^ (entry.data[position] as number), 0x01000193)
    return hash
  }

  /** Returns the state hash at an applied index, as computed by the first replica that reached it. */
  stateHashAt(index: number): number {
    return this.#stateHashes[index] as number
  }

  /** Called when a replica installs another replica's snapshot. */
  installed(
    id: MemberId,
    snapshot: { index: number; term: number; stateHash: number; configuration: Configuration },
    appliedBefore: number,
  ): void {
    const { index, term, stateHash, configuration } = snapshot
    if (index <= appliedBefore)
      throw new InvariantViolation(
        'R13',
        `${id} moves back from applied index ${appliedBefore} to a snapshot up to index ${index}`,
      )
    if (stateHash !== this.#stateHashes[index] || term !== this.#committed.termAt(index)) {
      throw new InvariantViolation(
        'R13',
        `${id} installs a snapshot up to index ${index} of term ${term} that differs from the committed state there`,
      )
    }
    this.#configurations.installed(id, index, configuration)
  }

  /** Called before the core learns of a restored snapshot. The snapshot raises the commit index, even on a leader. */
  restored(id: MemberId, index: number): void {
    const view = this.#view(id)
    view.commitIndex = Math.max(view.commitIndex, index)
  }

  /** Configurations that leaders appended and that may still appear in logs. */
  get pendingConfigurations(): Configuration[] {
    return this.#configurations.pending
  }

  /** All applied entries, in order. */
  get appliedEntries(): readonly Entry[] {
    return this.#applied.filter((entry) => entry !== undefined)
  }

  /** Called when a client's write at this index is acknowledged. */
  acknowledge(id: MemberId, commandId: number, index: number): void {
    if (index > this.maxCommitted)
      throw new InvariantViolation('R8', `${id} acknowledges the write at index ${index}, which is not committed`)
    this.#checkQuorum('R8', `${id} acknowledges the write at ${index}`, index)
    this.#acknowledged.set(commandId, index)
  }

  /** Returns the index at which a command was acknowledged, or undefined if it was not acknowledged. */
  indexOf(commandId: number): number | undefined {
    return this.#acknowledged.get(commandId)
  }

  /**
   * Called when a read is confirmed at an index. `floor` is the value of `maxCommitted` when the read was requested.
   */
  readConfirmed(id: MemberId, index: number, floor: number): void {
    if (index < floor)
      throw new InvariantViolation(
        'R15',
        `${id} confirms a read at index ${index}, but index ${floor} was committed before the read was requested`,
      )
  }

  /** Checks at the end of a run that every member's log holds every acknowledged write at its acknowledged index. */
  checkFinal(members: readonly MemberId[], commandIdOf: (entry: Entry) => number | undefined): void {
    for (const [commandId, index] of this.#acknowledged) {
      const entry = this.#applied[index]
      if (entry === undefined || commandIdOf(entry) !== commandId) {
        throw new InvariantViolation(
          'R8',
          `The acknowledged write ${commandId} is not the entry that was applied at its index ${index}`,
        )
      }
      for (const id of members) {
        if (this.#disk(id).shape.hashAt(index) !== this.#committed.hashAt(index)) {
          throw new InvariantViolation(
            'R8',
            `The acknowledged write ${commandId} at ${index} is not in the log of ${id}`,
          )
        }
      }
    }
  }
}
