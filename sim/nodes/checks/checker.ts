/**
 * The oracle of the node simulator. It observes every replica and every disk across all incarnations, and checks the
 * global state instead of relying on any one node's view. The codes refer to docs/internals/hazards.md.
 *
 * - R1: A term has at most one leader.
 * - R2: A leader never truncates its log.
 * - R3: Log matching holds in memory and on disk.
 * - R4: A leader holds every entry that was committed in an earlier term.
 * - R5: An index has the same command on every replica, forever.
 * - R6: The term, commit index and applied index never decrease within an incarnation. The durable term never
 *   decreases.
 * - R7: A replica votes once per term, even across crashes.
 * - R8: An acknowledged write is on the disks of a quorum, and committed entries are never truncated there.
 * - R10: An applied entry is on the disks of a quorum.
 * - R11: The state that a vote or an acknowledgement promises is on the sender's disk when the message is sent.
 * - R14, R17: The results of each entry match those of the reference machine. In particular, a retried request gets its
 *   first response (K3), and versions increase by one (K2).
 * - L4: Nothing expires before its TTL has passed, measured in true time between the proposals.
 * - R15: A read is served from a state that includes every write that was acknowledged before the read was requested.
 * - R20: A member whose log is gone never runs again.
 * - I3: A guard refuses exactly the puts that the reference machine's does, and moves with its shards.
 * - S1: At most one group serves a shard.
 * - D1: A node loads exactly what it stored.
 */

import { crc32 } from 'node:zlib'
import { type MemberId, nodeOf } from '../../../src/base/node-id.js'
import type { Replica } from '../../../src/engine/replica.js'
import type { GroupWork, LoadedLog, LogBase } from '../../../src/engine/storage/log/log-store.js'
import { type CommandResult, metaGroup, metaShard } from '../../../src/protocol/entries/command.js'
import { hasQuorum } from '../../../src/raft/quorum.js'
import type { Configuration, Consensus, HardState, LogReset, Message, PersistWork } from '../../../src/raft/types.js'
import type { ClusterMap } from '../../../src/shard/map/cluster-map.js'
import { extendHash, LogShape } from '../../core/log-shape.js'
import { InvariantViolation, type ViolationCode } from '../../violation.js'
import type { World } from '../world.js'
import { CommitOrder } from './commit-order.js'
import type { Effect } from './effects.js'
import { type Proposed, ReferenceMachine } from './reference.js'

/** The log of one group on one disk, according to the writes that are known to be durable. */
export class StoredLog {
  /** The replica that owns the log, or null until that replica has run. */
  member: MemberId | null = null
  /** The whole log, including entries that have since been compacted. */
  readonly shape = new LogShape()
  hardState: HardState = { term: 0, vote: null }
  /** True if a record was corrupted and the log has not been loaded intact since. */
  isCorrupt = false
}

/** The state that the checker tracks for a running core. */
interface CoreView {
  readonly node: string
  readonly member: MemberId
  readonly group: number
  readonly log: LogShape
  role: string
  term: number
  commitIndex: number
  appliedIndex: number
}

export interface GroupState {
  /** The prefix hash at each committed index. The hash at index 0 is 0. */
  readonly committed: LogShape
  readonly leaders: Map<number, string>
  /** The group's configuration according to its latest leader, or null before the first leader. */
  configuration: Configuration | null
  configuredIn: number
  /** The highest term that had a leader. */
  highestTerm: number
  /** For each index, the highest term that had a leader when the entry was first observed to be committed. */
  readonly committedIn: number[]
  /** The prefix hash for each index and term. */
  readonly prefixes: Map<number, number>[]
  readonly votes: Map<string, string>
  readonly reference: ReferenceMachine
  /** The highest index that was acknowledged to a client. */
  acknowledged: number
}

export class NodeInvariants {
  readonly #groups = new Map<number, GroupState>()
  readonly #newGroupState: (id: number) => GroupState
  readonly #stored = new Map<string, Map<number, StoredLog>>()
  /** The logs that were wiped or removed, by member and group. */
  readonly #lost = new Map<string, LogShape>()
  /** The logs as they were before their disks were reverted, by member and group. */
  readonly #beforeRevert = new Map<string, LogShape>()
  /** The logs that were ever corrupted, by node and group. */
  readonly #corrupted = new Set<string>()
  readonly #views = new WeakMap<Consensus, CoreView>()
  readonly #world: World
  /** The times at which entries were proposed, by group and content. */
  readonly #proposed = new Map<string, Proposed>()
  readonly commitOrder: CommitOrder
  elections = 0
  /** The number of outgoing messages that were checked. */
  sendsChecked = 0
  readonly reached: Record<string, number> = {}

  /** `clockRate` is the rate of the fastest possible clock. */
  constructor({ groups, shards, placement }: ClusterMap, world: World, clockRate: number) {
    this.#world = world
    this.commitOrder = new CommitOrder({ world, violation: this.violation.bind(this), reach: this.reach.bind(this) })
    const onExpired = (description: string, elapsedUs: number, ttlMs: number) => {
      this.reach('expired')
      if (elapsedUs * clockRate < ttlMs * 1000)
        this.violation(
          'L4',
          `The expiry of ${description} came after ${elapsedUs / 1000} ms, but its TTL is ${ttlMs} ms`,
        )
    }
    const firstGroups = placement === 'gathered' ? 1 : groups.length - 1
    this.#newGroupState = (id) => ({
      committed: new LogShape(),
      leaders: new Map(),
      configuration: null,
      configuredIn: 0,
      highestTerm: 0,
      committedIn: [],
      prefixes: [],
      votes: new Map(),
      reference: new ReferenceMachine({
        group: id,
        shards,
        isInitial: (shard) => (shard === metaShard ? metaGroup : 1 + (shard % firstGroups)) === id,
        onExpired,
        commitOrder: this.commitOrder,
        reach: (state) => this.reach(state),
        sourceOf: (shard, epoch, group) => this.#sourceOf(shard, epoch, group),
        onUnguarded: (shard, prefix) =>
          this.violation('I3', `Group ${id} installs shard ${shard} without the guard of ${prefix}`),
        onKept: (shard, group) => {
          this.reach('shard-kept')
          this.#checkUnserved(shard, group)
        },
      }),
      acknowledged: 0,
    })
    for (const { id } of groups) this.#groups.set(id, this.#newGroupState(id))
  }

  /**
   * Ends the run with a violation. The violation is both thrown and recorded in the world, because production code
   * might catch the exception.
   */
  violation(invariant: ViolationCode, message: string): never {
    const violation = new InvariantViolation(invariant, `At ${(this.#world.nowUs / 1e6).toFixed(6)} s: ${message}`)
    this.#world.fail(violation)
    throw violation
  }

  /** Checks that no group serves the shard that `group` is about to serve (S1). */
  #checkUnserved(shard: number, group: number): void {
    for (const [other, { reference }] of this.#groups)
      if (reference.serves(shard)) this.violation('S1', `Groups ${group} and ${other} both serve shard ${shard}`)
  }

  #sourceOf(shard: number, epoch: number, group: number): ReferenceMachine {
    this.reach('shard-installed')
    this.#checkUnserved(shard, group)
    for (const { reference } of this.#groups.values()) {
      const frozen = reference.frozenFor(shard)
      if (frozen?.group === group && frozen.epoch === epoch) return reference
    }
    return this.violation(
      'S1',
      `Group ${group} installs shard ${shard} in move ${epoch}, but no group has frozen the shard for that move`,
    )
  }

  /** All writes of each user's key, across all groups that have owned its shard. */
  get writes(): ReadonlyMap<string, readonly Effect[]> {
    const all = new Map<string, readonly Effect[]>()
    for (const [group, { reference }] of this.#groups)
      if (group !== metaGroup)
        for (const [key, list] of reference.writes) if (list.length > (all.get(key)?.length ?? 0)) all.set(key, list)
    return all
  }

  reach(state: string): void {
    this.reached[state] = (this.reached[state] ?? 0) + 1
  }

  group(id: number): GroupState {
    let group = this.#groups.get(id)
    if (group === undefined) {
      this.reach('group-begun')
      group = this.#newGroupState(id)
      this.#groups.set(id, group)
    }
    return group
  }

  get groups(): IterableIterator<[number, GroupState]> {
    return this.#groups.entries()
  }

  stored(node: string, group: number): StoredLog {
    let groups = this.#stored.get(node)
    if (groups === undefined) {
      groups = new Map()
      this.#stored.set(node, groups)
    }
    let stored = groups.get(group)
    if (stored === undefined) {
      stored = new StoredLog()
      groups.set(group, stored)
    }
    return stored
  }

  /** Called when a replica creates its log. */
  onCreated(node: string, group: number, base: LogBase): void {
    this.#forget(node, group)
    if (base.index !== 0)
      this.violation('R13', `${node} creates a log for group ${group} at index ${base.index} instead of 0`)
  }

  /**
   * Called when a replica's log is removed. Its promises end with it, because a later replica has a different member
   * id.
   */
  onRemoved(node: string, group: number): void {
    this.#forget(node, group)
  }

  /** Called when the fault injector has corrupted a record of the log. */
  onCorrupted(node: string, group: number): void {
    const stored = this.#stored.get(node)?.get(group)
    if (stored !== undefined) stored.isCorrupt = true
    this.#corrupted.add(`${node} ${group}`)
  }

  /** Returns whether a log of the group on this node was ever corrupted. */
  hadCorruptLog(node: string, group: number): boolean {
    return this.#corrupted.has(`${node} ${group}`)
  }

  /** Returns whether this node's disk holds a corrupt log that has not been replaced yet. */
  hasCorruptLog(node: string): boolean {
    return [...(this.#stored.get(node)?.values() ?? [])].some(({ isCorrupt }) => isCorrupt)
  }

  /** Called when a node's disk is wiped. */
  onWiped(node: string): void {
    for (const [group, stored] of this.#stored.get(node) ?? []) this.#keepLost(stored, group)
    this.#stored.delete(node)
  }

  /** Lists the member and the group of each log on a node's disk. */
  replicasOn(node: string): string[] {
    return [...(this.#stored.get(node) ?? [])].map(([group, { member }]) => `${member} ${group}`)
  }

  /** Called when an image of a disk is taken. The result reverts the logs to it. */
  onImage(node: string): () => void {
    const image = [...(this.#stored.get(node) ?? [])].map(([group, { member, hardState, shape }]) => {
      const copy = Object.assign(new StoredLog(), { member, hardState })
      copy.shape.copyFrom(shape)
      return [group, copy] as const
    })
    return () => {
      for (const [group, { member, shape }] of this.#stored.get(node) ?? [])
        this.#beforeRevert.set(`${member} ${group}`, shape)
      this.#stored.set(node, new Map(image))
      // A check of the replicas reports those of an old copy as corrupt.
      for (const [group] of image) this.#corrupted.add(`${node} ${group}`)
    }
  }

  #forget(node: string, group: number): void {
    this.#keepLost(this.#stored.get(node)?.get(group), group)
    this.#stored.get(node)?.delete(group)
  }

  /** Retains a lost log, because it still counts towards the quorum of entries that were committed before the loss. */
  #keepLost(stored: StoredLog | undefined, group: number): void {
    if (stored !== undefined && stored.member !== null) this.#lost.set(`${stored.member} ${group}`, stored.shape)
  }

  /** Returns whether this member's log still exists and has not been wiped, corrupted or removed. */
  isIntact(member: MemberId, group: number): boolean {
    const stored = this.#stored.get(nodeOf(member))?.get(group)
    return stored?.member === member && !stored.isCorrupt
  }

  /**
   * Returns whether all groups can tolerate the loss of this node's data. This requires that no membership change is in
   * progress or pending, that no voter has lost its log, and that the remaining voters of each group form a majority.
   * No group is guaranteed to survive more than that.
   */
  canLose(node: string, targetMembers: (group: number) => readonly string[]): boolean {
    for (const [group, { configuration }] of this.#groups) {
      // The group has been removed.
      if (targetMembers(group).length === 0) continue
      if (configuration === null || configuration.votersOutgoing.length > 0) return false
      const { voters, learners } = configuration
      if (learners.length > 0 || voters.map(nodeOf).sort().join() !== [...targetMembers(group)].sort().join())
        return false
      const intact = voters.filter((voter) => this.isIntact(voter, group))
      if (intact.length < voters.length) return false
      if (!voters.some((voter) => nodeOf(voter) === node)) continue
      if (intact.filter((voter) => nodeOf(voter) !== node).length * 2 <= voters.length) return false
    }
    return true
  }

  /** Called when a write to the log store has become durable. */
  onStored(node: string, works: readonly GroupWork[]): void {
    for (const { group, work, compactTo } of works) {
      const stored = this.stored(node, group)
      if (compactTo !== undefined) this.#compact(node, group, stored.shape, compactTo)
      if (work === null) continue
      if (work.hardState !== null) this.#storeHardState(node, group, stored, work.hardState)
      if (work.reset !== null) this.#reset(node, group, stored.shape, work.reset)
      const first = work.entries[0]
      if (first === undefined) continue
      if (first.index <= stored.shape.lastIndex) this.#checkTruncation(node, group, stored.shape, work)
      if (first.index > stored.shape.lastIndex + 1) {
        this.violation('R3', `${node} stores entry ${first.index} of group ${group} after ${stored.shape.lastIndex}`)
      }
      stored.shape.truncateFrom(first.index)
      for (const entry of work.entries)
        this.#checkPrefix(group, entry.index, entry.term, stored.shape.append(entry), `${node}'s disk`)
    }
  }

  /** Checks that a log is reset only to a committed index (R13). */
  #reset(node: string, group: number, log: LogShape, { index, term, keepsLater }: LogReset): void {
    const { committed } = this.group(group)
    if (index > committed.lastIndex || committed.termAt(index) !== term) {
      this.violation(
        'R13',
        `${node} resets its log of group ${group} to entry ${index} of term ${term}, which is not in the log committed up to ${committed.lastIndex}`,
      )
    }
    if (keepsLater && log.hashAt(index) === committed.hashAt(index)) return
    if (keepsLater)
      this.violation(
        'R13',
        `${node} keeps the entries after index ${index} of group ${group}, although its log differs from the snapshot there`,
      )
    this.reach('log-reset')
    this.#becomeCommitted(log, group, index)
  }

  /** Replaces a log with the committed log up to this index. */
  #becomeCommitted(log: LogShape, group: number, index: number): void {
    const { committed } = this.group(group)
    log.truncateFrom(1)
    for (let at = 1; at <= index; at++) log.push(committed.termAt(at)!, committed.hashAt(at)!)
  }

  #compact(node: string, group: number, log: LogShape, { index, term }: LogBase): void {
    this.reach('log-compacted')
    const { committed } = this.group(group)
    if (
      index > committed.lastIndex ||
      log.hashAt(index) !== committed.hashAt(index) ||
      committed.termAt(index) !== term
    ) {
      this.violation(
        'R13',
        `${node} compacts its log of group ${group} up to entry ${index} of term ${term}, which is not committed there`,
      )
    }
  }

  #storeHardState(node: string, group: number, stored: StoredLog, { term, vote }: HardState): void {
    if (term < stored.hardState.term)
      this.violation('R6', `The stored term of ${node} in group ${group} goes from ${stored.hardState.term} to ${term}`)
    if (vote !== null) this.#vote(stored.member ?? node, group, term, vote, 'stores')
    stored.hardState = { term, vote }
  }

  #vote(node: string, group: number, term: number, vote: string, verb: string): void {
    const { votes } = this.group(group)
    const key = `${node} ${term}`
    const before = votes.get(key)
    if (before === undefined) votes.set(key, vote)
    else if (before !== vote)
      this.violation(
        'R7',
        `${node} ${verb} a vote for ${vote} in term ${term} of group ${group} after one for ${before}`,
      )
  }

  #checkTruncation(node: string, group: number, shape: LogShape, work: PersistWork): void {
    const { committed } = this.group(group)
    const first = work.entries[0]!
    if (first.index > committed.lastIndex) return
    // Rewriting identical entries is harmless. Only replacing committed entries with different ones is a truncation.
    const hash = shape.hashAt(first.index - 1)
    if (hash === undefined) return
    if (
      shape.hashAt(first.index) === committed.hashAt(first.index) &&
      extendHash(hash, first) !== committed.hashAt(first.index)
    ) {
      // The write may have been issued before the entry was committed and then waited for a hung disk. In that case a
      // quorum holds the entry without this node.
      const { configuration } = this.group(group)
      const holds = (member: MemberId): boolean => {
        const stored = this.#stored.get(nodeOf(member))?.get(group)
        return (
          nodeOf(member) !== node &&
          stored?.member === member &&
          stored.shape.hashAt(first.index) === committed.hashAt(first.index)
        )
      }
      if (configuration !== null && hasQuorum(configuration, holds)) return this.reach('late-truncation')
      this.violation('R8', `${node} replaces committed entry ${first.index} of group ${group} on its disk`)
    }
  }

  /** Checks that an index and a term identify the same prefix wherever they occur (R3). */
  #checkPrefix(group: number, index: number, term: number, hash: number, where: string): void {
    const { prefixes } = this.group(group)
    let terms = prefixes[index]
    if (terms === undefined) {
      terms = new Map()
      prefixes[index] = terms
    }
    const before = terms.get(term)
    if (before === undefined) terms.set(term, hash)
    else if (before !== hash)
      this.violation('R3', `Two logs of group ${group} differ up to index ${index} of term ${term}; one is ${where}`)
  }

  /** Checks that a starting node loads the log that it stored (D1), unless it reports corruption (D2). */
  onLoaded(node: string, group: number, loaded: LoadedLog | undefined): void {
    const stored = this.stored(node, group)
    const { shape, hardState } = stored
    const invariant = stored.isCorrupt ? 'D2' : 'D1'
    if (loaded === undefined) {
      if (shape.lastIndex === 0) return
      this.violation(invariant, `${node} finds no log of group ${group}, but it stored one up to ${shape.lastIndex}`)
    }
    if (loaded.hardState.term !== hardState.term || loaded.hardState.vote !== hardState.vote) {
      this.violation(
        invariant,
        `${node} loads hard state ${JSON.stringify(loaded.hardState)} for group ${group}, but it stored ${JSON.stringify(hardState)}`,
      )
    }
    if (loaded.lastIndex !== shape.lastIndex) {
      this.violation(
        invariant,
        `${node} loads a log of group ${group} up to index ${loaded.lastIndex}, but it stored one up to ${shape.lastIndex}`,
      )
    }
    // The log loaded successfully, so any corrupt record was obsolete.
    stored.isCorrupt = false
    const { base, terms, lastIndex } = loaded
    if (shape.termAt(base.index) !== base.term) {
      this.violation(
        invariant,
        `${node} loads a log of group ${group} that starts after entry ${base.index} of term ${base.term}, but it stored term ${shape.termAt(base.index)}`,
      )
    }
    for (const [position, { term, firstIndex }] of terms.entries()) {
      const end = terms[position + 1]?.firstIndex ?? lastIndex + 1
      for (const index of [firstIndex, end - 1]) {
        if (shape.termAt(index) !== term) {
          this.violation(
            invariant,
            `${node} loads term ${term} at index ${index} of group ${group}, but it stored term ${shape.termAt(index)}`,
          )
        }
      }
    }
  }

  /** Called when a core starts from the contents of its node's disk. */
  onCore(node: string, { group, member, core, appliedIndex }: Replica): void {
    const stored = this.stored(node, group)
    if (stored.member !== null && stored.member !== member)
      this.violation('R7', `${member} reuses the log of group ${group} that belonged to ${stored.member}`)
    if ((this.#lost.get(`${member} ${group}`)?.lastIndex ?? 0) > 0)
      this.violation('R20', `${member} returns to group ${group} with the same identity, although its log is gone`)
    stored.member = member
    const log = new LogShape()
    log.copyFrom(stored.shape)
    this.#views.set(core, {
      node,
      member,
      group,
      log,
      role: core.role,
      term: core.term,
      commitIndex: core.commitIndex,
      appliedIndex,
    })
    if (appliedIndex > log.lastIndex)
      this.violation(
        'D10',
        `${node} starts group ${group} with a state at ${appliedIndex} and a log up to ${log.lastIndex}`,
      )
  }

  /** Called after each drain. Updates and checks the tracked state of the core. */
  onDrained(core: Consensus, work: PersistWork | null): void {
    const view = this.#views.get(core)
    if (view === undefined) return
    const { node, group, log } = view
    const groupState = this.group(group)
    if (work !== null && work.reset !== null) this.#reset(node, group, log, work.reset)
    if (work !== null && work.entries.length > 0) {
      const first = work.entries[0]!
      if (first.index <= log.lastIndex && log.hashAt(first.index) !== extendHash(log.hashAt(first.index - 1)!, first)) {
        this.reach('truncation')
        if (view.role === 'leader' && core.role === 'leader' && core.term === view.term) {
          this.violation(
            'R2',
            `${node}, leader of term ${core.term} in group ${group}, truncates its log from ${first.index}`,
          )
        }
      }
      log.truncateFrom(first.index)
      for (const entry of work.entries)
        this.#checkPrefix(group, entry.index, entry.term, log.append(entry), `${node}'s memory`)
    }
    const { term, commitIndex } = core
    if (term < view.term)
      this.violation('R6', `The term of ${node} in group ${group} goes from ${view.term} to ${term}`)
    if (commitIndex < view.commitIndex)
      this.violation(
        'R6',
        `The commit index of ${node} in group ${group} goes from ${view.commitIndex} to ${commitIndex}`,
      )
    if (core.role === 'leader' && term >= groupState.configuredIn) {
      groupState.configuredIn = term
      groupState.configuration = core.configuration
    }
    if (core.role === 'leader' && (view.role !== 'leader' || term !== view.term)) this.#onLeader(view, groupState, term)
    view.role = core.role
    view.term = term
    view.commitIndex = commitIndex
  }

  #onLeader({ member: node, group, log }: CoreView, groupState: GroupState, term: number): void {
    this.elections++
    const other = groupState.leaders.get(term)
    if (other !== undefined && other !== node)
      this.violation('R1', `${node} and ${other} both lead group ${group} in term ${term}`)
    groupState.leaders.set(term, node)
    groupState.highestTerm = Math.max(groupState.highestTerm, term)
    // Votes can arrive late, so this leader need not hold entries that leaders of later terms have committed since.
    let index = groupState.committed.lastIndex
    while (index > 0 && groupState.committedIn[index]! >= term) index--
    if (log.hashAt(index) !== groupState.committed.hashAt(index)) {
      this.violation(
        'R4',
        `${node} leads group ${group} in term ${term} without committed entry ${index}; its log ends at ${log.lastIndex}`,
      )
    }
  }

  /** Checks that an installed snapshot is committed, and is ahead of the state that it replaces (R13). */
  onRestored(core: Consensus, index: number, term: number): void {
    const view = this.#views.get(core)
    if (view === undefined) return
    const { node, group, log } = view
    this.reach('snapshot-installed')
    if (index <= view.appliedIndex)
      this.violation(
        'R13',
        `${node} installs a snapshot of group ${group} at index ${index}, but had already applied ${view.appliedIndex}`,
      )
    const { committed } = this.group(group)
    if (index > committed.lastIndex || committed.termAt(index) !== term) {
      this.violation(
        'R13',
        `${node} installs a snapshot of group ${group} at entry ${index} of term ${term}, which is not in the log committed up to ${committed.lastIndex}`,
      )
    }
    view.appliedIndex = index
    if (log.hashAt(index) !== committed.hashAt(index)) this.#becomeCommitted(log, group, index)
  }

  /** Called when the core is notified that its state machine has applied up to this index. */
  onApplied(core: Consensus, index: number): void {
    const view = this.#views.get(core)
    if (view !== undefined) this.#advance(core, view, index)
  }

  #advance(core: Consensus, view: CoreView, index: number): void {
    const { node, group } = view
    if (index < view.appliedIndex)
      this.violation('R6', `The applied index of ${node} in group ${group} goes from ${view.appliedIndex} to ${index}`)
    this.#catchUp(core, view, index)
    for (let at = view.appliedIndex + 1; at <= index; at++) this.#commit(core, view, at)
    view.appliedIndex = index
  }

  /**
   * Updates the tracked log, because entries that the core received since its last drain may already be committed and
   * applied.
   */
  #catchUp(core: Consensus, { node, group, log }: CoreView, index: number): void {
    let same = Math.min(index, log.lastIndex)
    while (same > 0 && log.termAt(same) !== core.termAt(same)) {
      // The entry has been compacted, so it was checked earlier.
      if (core.termAt(same) === undefined) break
      same--
    }
    if (same >= index) return
    log.truncateFrom(same + 1)
    for (const entry of core.entries(same + 1, index, Number.MAX_SAFE_INTEGER)) {
      this.#checkPrefix(group, entry.index, entry.term, log.append(entry), `${node}'s memory`)
    }
  }

  #commit(core: Consensus, { node, group, log }: CoreView, index: number): void {
    const groupState = this.group(group)
    const { committed } = groupState
    const hash = log.hashAt(index)
    if (hash === undefined)
      return this.violation(
        'R5',
        `${node} applies entry ${index} of group ${group}, but its log ends at ${log.lastIndex}`,
      )
    if (index <= committed.lastIndex) {
      if (committed.hashAt(index) !== hash)
        this.violation(
          'R5',
          `${node} applies an entry at index ${index} of group ${group} that differs from the one applied earlier`,
        )
      return
    }
    if (index > committed.lastIndex + 1)
      this.violation(
        'R17',
        `${node} applies entry ${index} of group ${group}, but no replica has applied entry ${committed.lastIndex + 1}`,
      )
    committed.push(log.termAt(index)!, hash)
    groupState.committedIn[index] = groupState.highestTerm
    this.#checkDurable('R10', core, group, index, `Entry ${index} of group ${group} is applied by ${node}`)
  }

  /** Checks that an entry is on the disks of a quorum of the configuration that this core uses. */
  #checkDurable(invariant: ViolationCode, core: Consensus, group: number, index: number, description: string): void {
    const { committed } = this.group(group)
    const hash = committed.hashAt(index)
    const holds = (member: MemberId): boolean => {
      const stored = this.#stored.get(nodeOf(member))?.get(group)
      const shape = stored?.member === member ? stored.shape : this.#lost.get(`${member} ${group}`)
      return shape?.hashAt(index) === hash || this.#beforeRevert.get(`${member} ${group}`)?.hashAt(index) === hash
    }
    const { configuration } = core
    if (hasQuorum(configuration, holds)) return
    // The entry may have been committed before a later configuration took effect.
    const earlier = core.configurationAt(index)
    if (earlier !== undefined && hasQuorum(earlier, holds)) return
    // The leader committed the entry under the configuration in its own log. A follower may not have received that
    // configuration yet, because it is joining or because the leader has just left a joint configuration (seed
    // 9001409).
    const { configuration: leaderConfiguration } = this.group(group)
    if (leaderConfiguration !== null && hasQuorum(leaderConfiguration, holds)) return
    const holders = [...configuration.voters, ...configuration.votersOutgoing].filter(holds)
    this.violation(
      invariant,
      `${description}, but its durable copies (on ${holders.join(', ') || 'no replica'}) are not a quorum of ${JSON.stringify(configuration)}`,
    )
  }

  /** Called when a replica that considers itself the leader proposes an entry. */
  onProposed({ group }: Replica, data: Uint8Array): void {
    const key = entryKey(group, data)
    const lastUs = this.#world.nowUs
    this.#proposed.set(key, { firstUs: this.#proposed.get(key)?.firstUs ?? lastUs, lastUs })
  }

  /** Checks an applied command: its bytes must match the log, and its results must match the reference machine. */
  onCommand(core: Consensus, index: number, data: Uint8Array, results: readonly CommandResult[]): void {
    const view = this.#views.get(core)
    if (view === undefined) return
    const { node, group, log } = view
    this.#catchUp(core, view, index)
    const term = log.termAt(index)
    const before = log.hashAt(index - 1)
    if (
      term === undefined ||
      before === undefined ||
      extendHash(before, { term, index, kind: 1, data }) !== log.hashAt(index)
    ) {
      this.violation(
        'R5',
        `${node} applies a command at index ${index} of group ${group} that differs from the entry in its log`,
      )
    }
    if (index !== view.appliedIndex + 1 && log.termAt(view.appliedIndex + 1) === undefined) {
      this.violation('R17', `${node} applies entry ${index} of group ${group} after ${view.appliedIndex}`)
    }
    this.#advance(core, view, index)
    const { reference } = this.group(group)
    const proposed = this.#proposed.get(entryKey(group, data)) ?? { firstUs: 0, lastUs: this.#world.nowUs }
    const problem = reference.violationOf(index, data, results, proposed)
    if (problem !== null) {
      this.violation(
        problem,
        `${node} returns ${JSON.stringify(results)} for entry ${index} of group ${group}; expected ${JSON.stringify(reference.expect(index, data, proposed))}`,
      )
    }
  }

  /** Called when a client's write is acknowledged. */
  onAcknowledged({ member, group, core, appliedIndex }: Replica): void {
    this.#checkDurable(
      'R8',
      core,
      group,
      appliedIndex,
      `${member} acknowledges entry ${appliedIndex} of group ${group}`,
    )
    const groupState = this.group(group)
    groupState.acknowledged = Math.max(groupState.acknowledged, appliedIndex)
  }

  /** Returns the index that a read must reflect if it is requested now. */
  acknowledged(group: number): number {
    return this.group(group).acknowledged
  }

  onRead({ member, group, appliedIndex }: Replica, needed: number): void {
    if (appliedIndex >= needed) return
    this.violation(
      'R15',
      `${member} serves a read of group ${group} at index ${appliedIndex}, but index ${needed} was acknowledged before the read was requested`,
    )
  }

  /** Checks an outgoing message against its sender's disk (R11). */
  onSend(node: string, group: number, message: Message): void {
    const { from, to, term } = message
    const stored = this.stored(node, group)
    this.sendsChecked++
    if (stored.isCorrupt && stored.member === from && message.type !== 'pre-vote-request') {
      this.violation('D2', `${from} sends a ${message.type} in group ${group}, although its log is corrupt`)
    }
    switch (message.type) {
      case 'vote-request':
        if (stored.hardState.term < term || (stored.hardState.term === term && stored.hardState.vote !== from)) {
          this.violation(
            'R11',
            `${from} requests votes in term ${term} of group ${group}; its disk has ${JSON.stringify(stored.hardState)}`,
          )
        }
        return
      case 'vote-reply':
        if (!message.granted) return
        this.#vote(from, group, term, to, 'sends')
        if (stored.hardState.term < term || (stored.hardState.term === term && stored.hardState.vote !== to)) {
          this.violation(
            'R11',
            `${from} votes for ${to} in term ${term} of group ${group}; its disk has ${JSON.stringify(stored.hardState)}`,
          )
        }
        return
      case 'append-reply':
        if (message.accepted && stored.hardState.term <= term && stored.shape.lastIndex < message.matchIndex) {
          this.violation(
            'R11',
            `${from} acknowledges entry ${message.matchIndex} of group ${group}; its disk ends at ${stored.shape.lastIndex}`,
          )
        }
        return
      default:
    }
  }
}

function entryKey(group: number, data: Uint8Array): string {
  return `${group} ${data.length} ${crc32(data)}`
}
