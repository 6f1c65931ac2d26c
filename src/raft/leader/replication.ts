/**
 * Owns what a leader sends and how it handles the replies: appends, heartbeats, read rounds and check-quorum.
 *
 * 1. Appends are built during the drain from everything that arrived before it, so any number of proposals share one
 *    append per follower. Heartbeats are sent on a timer, separately from appends, so that bulk data never delays them.
 *    Both carry the term in which leadership was won (hazard D3.32).
 * 2. A request's entries directly follow its previous index, and their terms match the current log. Entries fetched
 *    from disk are verified before they are sent (hazards D2.16, D2.17).
 * 3. A rejection moves the next index back by whole terms, so repair takes at most one round trip per term in which the
 *    logs differ (hazard D2.19).
 * 4. The commit index is sent with the next append or heartbeat. A commit alone sends nothing, so followers learn of
 *    the last commit of a burst within a heartbeat interval. A heartbeat's commit index never exceeds what its receiver
 *    is known to hold.
 * 5. The leader's own match index advances only through its acknowledgement to itself, which waits for its disk (hazard
 *    D1.4).
 * 6. A leader steps down if no quorum has responded for an election timeout (check-quorum, timed per follower; hazard
 *    D3.25). It also steps down if its disk has completed no write for that long and another replica could lead (hazard
 *    D3.31). Time during which the host was paused does not count, because replies may still be unread. After a pause,
 *    overdue reads are rejected at the next heartbeat rather than at the late one (hazard p10).
 * 7. A read round contacts only as many voters as a quorum needs, preferring those that responded most recently. If
 *    they do not respond quickly, it contacts all voters. Additional replies would confirm nothing more, and would wake
 *    every follower, which costs a sixth of the read throughput with two followers.
 */
import type { MemberId } from '../../base/node-id.js'
import { unreachable } from '../invariant.js'
import { entryBytes } from '../log.js'
import { hasQuorum, isVoter, membersOf, quorumValue } from '../quorum.js'
import type { ReplicaState, Transitions } from '../state.js'
import type { AppendReply, Entry, Heartbeat, HeartbeatReply, Mutable, PeerProgress } from '../types.js'
import type { Commit } from './commit.js'
import { Lease } from './lease.js'
import { Progress } from './progress.js'
import { Quiescence } from './quiescence.js'
import type { Reads } from './reads.js'

/** The fraction of a heartbeat interval after which an unconfirmed read round is sent to all voters. */
const broadcastDelayFraction = 0.1
/** A follower is stalled when it has answered no append for this many election timeouts. A slow disk takes less. */
const stalledAfterTimeouts = 5

export class Replication {
  readonly #state: ReplicaState
  readonly #commit: Commit
  readonly #reads: Reads
  readonly #transitions: Transitions
  readonly #lease: Lease
  /** The progress of every other member. It is empty on a non-leader. */
  readonly #peers = new Map<MemberId, Progress>()
  /** The highest session of any member that was removed during this leadership. */
  #endedSession = 0
  #ownMatchIndex = 0
  #nextHeartbeatMs = Number.POSITIVE_INFINITY
  /** When to check whether a read round has waited too long for its replies. */
  #broadcastAtMs = Number.POSITIVE_INFINITY
  readonly #quiescence: Quiescence
  /** The log's last index at the previous heartbeat. */
  #lastIndexAtHeartbeat = 0
  #isReadTimeoutDeferred = false
  readonly #matchIndexOf = (voter: MemberId): number =>
    voter === this.#state.id ? this.#ownMatchIndex : (this.#peers.get(voter)?.matchIndex ?? 0)
  readonly #roundOf = (voter: MemberId): number =>
    voter === this.#state.id ? this.#reads.round : (this.#peers.get(voter)?.round ?? 0)

  constructor(state: ReplicaState, commit: Commit, reads: Reads, transitions: Transitions) {
    this.#state = state
    this.#commit = commit
    this.#reads = reads
    this.#quiescence = new Quiescence(state.options)
    this.#transitions = transitions
    this.#lease = new Lease(state)
  }

  get nextTickMs(): number {
    return Math.min(this.#nextHeartbeatMs, this.#broadcastAtMs)
  }

  /** The leader's view of a follower, for tests and status reports. */
  progressOf(peer: MemberId): Progress | undefined {
    return this.#peers.get(peer)
  }

  /** The leader's view of every other member. It is empty on a non-leader. */
  progress(): PeerProgress[] {
    const { heartbeatIntervalMs, electionTimeoutMs } = this.#state.options
    const maxUnanswered = (stalledAfterTimeouts * electionTimeoutMs) / heartbeatIntervalMs
    return [...this.#peers.values()].map(({ id, matchIndex, nextIndex, state, unansweredHeartbeats }) => {
      const isActive = this.#isActive(id)
      return { peer: id, matchIndex, nextIndex, state, isActive, isStalled: unansweredHeartbeats > maxUnanswered }
    })
  }

  /** Starts replication after an election was won. The new term's no-op must be the last entry. */
  start(): void {
    this.#ownMatchIndex = 0
    this.#endedSession = 0
    this.#nextHeartbeatMs = this.#heartbeatAfter(0)
    this.#quiescence.end(this.#state.nowMs)
    this.#isReadTimeoutDeferred = false
    this.#lease.start(this.#reads.round + 1)
    this.configurationChanged()
  }

  /** Applies a new configuration: it forgets removed members and starts probing new ones. */
  configurationChanged(): void {
    const { id, nowMs, configuration, log, options } = this.#state
    const members = new Set(membersOf(configuration))
    for (const [peer, { session }] of this.#peers) {
      if (members.has(peer)) continue
      this.#peers.delete(peer)
      this.#endedSession = Math.max(this.#endedSession, session)
    }
    for (const member of members) {
      if (member !== id && !this.#peers.has(member)) {
        this.#peers.set(member, new Progress(member, log.lastIndex, nowMs, this.#endedSession + 1, options))
      }
    }
  }

  /** Records that a read has asked for the lease, whether or not it holds. */
  leaseRequested(): void {
    this.#lease.requested()
  }

  /** Whether a read may be served without contacting other members. */
  get holdsLease(): boolean {
    return this.#lease.holds(this.#roundOf)
  }

  stop(): void {
    this.#peers.clear()
    this.#nextHeartbeatMs = this.#broadcastAtMs = Number.POSITIVE_INFINITY
  }

  /**
   * The next multiple of the heartbeat interval that is at least `minDelayMs` away. All leaders on a node, including
   * quiesced ones, therefore send at the same instants and share frames.
   */
  #heartbeatAfter(minDelayMs: number): number {
    const { intervalMs } = this.#quiescence
    return (Math.floor((this.#state.nowMs + minDelayMs) / intervalMs) + 1) * intervalMs
  }

  /** Discounts a pause of the host, during which the followers' silence is meaningless. */
  discountPause(lateMs: number): void {
    for (const progress of this.#peers.values()) progress.discountPause(lateMs)
  }

  /** Handles a tick on the leader. */
  tick(): void {
    const { nowMs, options } = this.#state
    if (nowMs < this.#nextHeartbeatMs) {
      if (nowMs >= this.#broadcastAtMs) this.#broadcastIfOverdue()
      return
    }
    // The periodic heartbeats below reach every voter anyway.
    this.#broadcastAtMs = Number.POSITIVE_INFINITY
    const isLate = nowMs >= this.#nextHeartbeatMs + options.heartbeatIntervalMs
    this.#quiescence.heartbeatPassed(this.#isIdle(), nowMs)
    // Replies to a late heartbeat get a full interval to arrive before reads time out.
    this.#nextHeartbeatMs = this.#heartbeatAfter(isLate ? options.heartbeatIntervalMs : 0)
    if (!this.#canLead()) return this.#transitions.stepDown()
    this.#isReadTimeoutDeferred = isLate && !this.#isReadTimeoutDeferred
    if (!this.#isReadTimeoutDeferred) this.#reads.heartbeatPassed()
    this.#lease.roundSent(this.#reads.nextRound())
    for (const progress of this.#peers.values()) {
      this.#sendHeartbeat(progress)
      progress.heartbeatPassed(nowMs, options.electionTimeoutMs)
    }
  }

  /** Whether nothing has happened since the last heartbeat, and every responsive follower is up to date. */
  #isIdle(): boolean {
    const { log, commitIndex, nowMs, options } = this.#state
    const isUnchanged = log.lastIndex === this.#lastIndexAtHeartbeat
    this.#lastIndexAtHeartbeat = log.lastIndex
    if (!isUnchanged || commitIndex < log.lastIndex || this.#reads.waiting > 0) return false
    for (const { state, matchIndex, lastHeardMs } of this.#peers.values()) {
      const isCaughtUp = state === 'replicate' && matchIndex === log.lastIndex
      if (!isCaughtUp && lastHeardMs > nowMs - 2 * options.electionTimeoutMs) return false
    }
    return true
  }

  /** Restores the normal heartbeat interval, because there is work to do. */
  unquiesce(): void {
    if (this.#quiescence.end(this.#state.nowMs)) this.#nextHeartbeatMs = this.#heartbeatAfter(0)
  }

  #canLead(): boolean {
    const { id, configuration, isAlone, isDiskStalled, options } = this.#state
    if (isAlone) return true
    // A successor serves no read before it has committed an entry. If it could not, a leader with a full disk stays.
    if (isDiskStalled && (!options.isDiskFull?.() || hasQuorum(configuration, (voter) => this.#canWrite(voter))))
      return false
    return hasQuorum(configuration, (voter) => voter === id || this.#isActive(voter))
  }

  /** Whether a follower has space, and has stored entries since the last heartbeat or was sent none. */
  #canWrite(peer: MemberId): boolean {
    const progress = this.#peers.get(peer)
    const keepsUp = progress?.state === 'replicate' && progress.unansweredHeartbeats === 0
    return keepsUp && this.#isActive(peer) && !this.#state.options.isPeerFull?.(peer)
  }

  #isActive(peer: MemberId): boolean {
    const progress = this.#peers.get(peer)
    return progress !== undefined && this.#quiescence.isActive(progress, this.#state.nowMs)
  }

  /** Tells a member that has lost its leader who leads, if the next heartbeat is far away. */
  onPreVoteRequest(peer: MemberId): void {
    const progress = this.#peers.get(peer)
    if (progress !== undefined && this.#quiescence.isQuiesced) this.#sendHeartbeat(progress)
  }

  #sendHeartbeat(progress: Progress): void {
    const { id, term, commitIndex, outbox } = this.#state
    const known = Math.min(progress.matchIndex, commitIndex)
    const heartbeat: Mutable<Heartbeat> = {
      type: 'heartbeat',
      from: id,
      to: progress.id,
      term,
      commitIndex: known,
      round: this.#reads.round,
    }
    if (this.#lease.isWaived) heartbeat.isWaived = true
    if (this.#quiescence.isQuiesced) heartbeat.isQuiesced = true
    outbox.now(heartbeat)
  }

  /**
   * Starts a round for the reads that have arrived, and confirms it immediately if this replica is a quorum by itself.
   */
  beginReads(): void {
    if (!this.#reads.begin()) return
    this.unquiesce()
    this.#lease.roundSent(this.#reads.round)
    const { configuration, id } = this.#state
    const contacted = new Set([id])
    const voters = this.#voters.sort((left, right) => right.round - left.round)
    for (const progress of voters) {
      if (hasQuorum(configuration, (voter) => contacted.has(voter))) break
      this.#sendHeartbeat(progress)
      contacted.add(progress.id)
    }
    if (contacted.size <= voters.length)
      this.#broadcastAtMs = Math.min(this.#broadcastAtMs, this.#reads.oldestMs + this.#broadcastDelayMs)
    this.#reads.confirm(quorumValue(configuration, this.#roundOf))
  }

  /** The progress of all other voters. */
  get #voters(): Progress[] {
    const { configuration } = this.#state
    return [...this.#peers.values()].filter((progress) => isVoter(configuration, progress.id))
  }

  get #broadcastDelayMs(): number {
    return this.#state.options.heartbeatIntervalMs * broadcastDelayFraction
  }

  /** Sends a heartbeat to every voter if a read round has waited too long. */
  #broadcastIfOverdue(): void {
    const dueMs = this.#reads.oldestMs + this.#broadcastDelayMs
    const isDue = dueMs <= this.#state.nowMs
    this.#broadcastAtMs = isDue ? Number.POSITIVE_INFINITY : dueMs
    if (isDue) for (const progress of this.#voters) this.#sendHeartbeat(progress)
  }

  /** Whether a drain would send appends or fetch entries. */
  get hasSomethingToSend(): boolean {
    for (const progress of this.#peers.values()) {
      if (this.#wantsToSend(progress)) return true
    }
    return false
  }

  #wantsToSend(progress: Progress): boolean {
    if (progress.nextIndex <= this.#state.log.snapshotIndex) return true
    switch (progress.state) {
      case 'snapshot':
        return !progress.probeSent
      case 'probe':
        return !progress.probeSent
      case 'replicate':
        return progress.checkDue || this.#canSendAhead(progress)
      default:
        return unreachable(progress.state)
    }
  }

  #canSendAhead(progress: Progress): boolean {
    if (progress.nextIndex > this.#state.log.lastIndex || progress.inflight.bytes >= progress.windowBytes) return false
    if (progress.nextIndex >= this.#state.log.tailFirstIndex) return true
    return progress.fetch === null && !progress.fetchPaused
  }

  /** Sends each follower as many entries as its window allows. */
  sendAppends(): void {
    for (const progress of this.#peers.values()) {
      if (this.#wantsToSend(progress)) this.#sendTo(progress)
    }
  }

  #sendTo(progress: Progress): void {
    const { log, options } = this.#state
    if (progress.nextIndex <= log.snapshotIndex) progress.needsSnapshot(log.snapshotIndex)
    switch (progress.state) {
      case 'snapshot':
        this.#offerSnapshot(progress)
        return
      case 'probe': {
        const entries = progress.probedWithEntries
          ? []
          : log.entries(progress.nextIndex, log.lastIndex, options.maxAppendBytes)
        this.#sendAppend(progress, entries)
        progress.probeSent = true
        progress.probedWithEntries = true
        return
      }
      case 'replicate':
        if (progress.checkDue) {
          progress.checkDue = false
          this.#sendAppend(progress, [])
        }
        while (this.#canSendAhead(progress)) {
          const maxBytes = Math.min(options.maxAppendBytes, progress.windowBytes)
          const entries = log.entries(progress.nextIndex, log.lastIndex, maxBytes)
          if (entries.length === 0) {
            this.#fetch(progress)
            return
          }
          this.#sendAhead(progress, entries)
        }
        return
      default:
        unreachable(progress.state)
    }
  }

  #sendAhead(progress: Progress, entries: readonly Entry[]): void {
    this.#sendAppend(progress, entries)
    let bytes = 0
    for (const entry of entries) bytes += entryBytes(entry)
    progress.sentUpTo(progress.nextIndex + entries.length - 1, bytes, this.#state.nowMs)
  }

  /** Sends an append that starts at the follower's next index. `entries` may be empty. */
  #sendAppend(progress: Progress, entries: readonly Entry[]): void {
    const { id, term, commitIndex, log, outbox } = this.#state
    const previousIndex = progress.nextIndex - 1
    outbox.now({
      type: 'append-request',
      from: id,
      to: progress.id,
      term,
      previousIndex,
      previousTerm: log.termAt(previousIndex)!,
      entries,
      commitIndex,
      session: progress.session,
      sequence: progress.nextSequence(),
    })
  }

  #offerSnapshot(progress: Progress): void {
    const { id, term, log, outbox } = this.#state
    const snapshotTerm = log.termAt(log.snapshotIndex)!
    const { session } = progress
    const sequence = progress.nextSequence()
    outbox.now({
      type: 'snapshot-offer',
      from: id,
      to: progress.id,
      term,
      snapshotIndex: log.snapshotIndex,
      snapshotTerm,
      session,
      sequence,
    })
    progress.probeSent = true
  }

  #fetch(progress: Progress): void {
    const { log, outbox, options, nowMs } = this.#state
    const firstIndex = progress.nextIndex
    progress.fetch = { firstIndex, session: progress.session, sinceMs: nowMs }
    outbox.fetchEntries({
      peer: progress.id,
      firstIndex,
      lastIndex: Math.min(log.tailFirstIndex - 1, log.lastIndex),
      maxBytes: options.maxAppendBytes,
    })
  }

  /**
   * Handles entries fetched from the log store. An empty list means that they could not be read. Entries that are no
   * longer needed are dropped.
   */
  onFetched(peer: MemberId, entries: readonly Entry[]): void {
    const progress = this.#peers.get(peer)
    if (progress === undefined || progress.fetch === null) return
    const { firstIndex, session } = progress.fetch
    const isForPendingFetch = entries.length === 0 || entries[0]!.index === firstIndex
    // This result belongs to a fetch of an earlier leadership or session. The pending fetch will still complete.
    if (!isForPendingFetch) return
    progress.fetch = null
    if (entries.length === 0 || !this.#matchesLog(entries)) {
      progress.fetchPaused = true
      return
    }
    const isWanted = progress.state === 'replicate' && progress.session === session && progress.nextIndex === firstIndex
    if (isWanted) this.#sendAhead(progress, entries)
  }

  #matchesLog(entries: readonly Entry[]): boolean {
    let index = entries[0]!.index
    // The entries were compacted while they were being read, so the term of the preceding entry is no longer known.
    if (index <= this.#state.log.snapshotIndex) return false
    for (const entry of entries) {
      if (entry.index !== index || entry.term !== this.#state.log.termAt(index)) return false
      index++
    }
    return true
  }

  /** Records the hint without sending anything, so a failing transport cannot cause a loop. */
  onUnreachable(peer: MemberId): void {
    this.#peers.get(peer)?.suspectLoss()
    if (this.#peers.has(peer) && this.#quiescence.isQuiesced && !this.#canLead()) this.#transitions.stepDown()
  }

  /**
   * Handles an append reply of the current term, from a member or from this replica itself. Returns false if it matches
   * no request that was sent.
   */
  onAppendReply(message: AppendReply): boolean {
    const { id, log } = this.#state
    if (message.accepted && message.matchIndex > log.lastIndex) return false
    if (message.from === id) {
      if (message.accepted && message.matchIndex > this.#ownMatchIndex) {
        this.#ownMatchIndex = message.matchIndex
        this.#commit.advance(this.#matchIndexOf)
      }
      return message.accepted
    }
    const progress = this.#peers.get(message.from)
    if (progress === undefined || message.session > progress.session) return false
    const isEarlier = message.session < progress.firstSession
    if (!isEarlier && message.sequence > progress.sentSequence) return false
    progress.lastHeardMs = this.#state.nowMs
    if (isEarlier) return true
    progress.recordReply(message.sequence)
    if (message.accepted) {
      if (progress.accept(message.matchIndex, this.#state.nowMs)) this.#commit.advance(this.#matchIndexOf)
    } else if (message.session === progress.session) {
      progress.stepBack(this.#nextIndexAfter(message, progress.nextIndex - 1))
    }
    return true
  }

  /**
   * The next index to try after a rejection: the one after the last index at which the logs can match, according to the
   * follower's hint (end of §5.3). All entries of a term come from one leader, so two logs that both contain a term
   * have the same entries for it up to the end of the shorter run.
   */
  #nextIndexAfter(message: AppendReply, previousIndex: number): number {
    if (message.conflictTerm === 0) return message.conflictIndex
    const { log } = this.#state
    // Up to the conflict, the follower's terms are at most `conflictTerm`. Beyond this index, the leader's log has only
    // later terms.
    const index = log.lastIndexWithTermAtMost(message.conflictTerm, previousIndex)
    if (log.termAt(index) === message.conflictTerm) return index + 1
    return Math.min(index, message.conflictIndex - 1) + 1
  }

  /** Handles a heartbeat reply of the current term. Returns false if it matches no heartbeat that was sent. */
  onHeartbeatReply(message: HeartbeatReply): boolean {
    const progress = this.#peers.get(message.from)
    if (progress === undefined || message.round > this.#reads.round) return false
    progress.lastHeardMs = this.#state.nowMs
    if (progress.matchIndex < this.#state.log.lastIndex) this.unquiesce()
    if (message.round > progress.round) {
      progress.round = message.round
      this.#reads.confirm(quorumValue(this.#state.configuration, this.#roundOf))
    }
    return true
  }
}
