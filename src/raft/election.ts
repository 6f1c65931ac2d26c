/**
 * Owns leader election: the election timer, this replica's campaigns, and its replies to other candidates. Below, T is
 * the election timeout.
 *
 * 1. A campaign starts with a pre-vote, which changes no term or vote on any replica (thesis §9.6). The term is
 *    incremented only after a quorum has granted the pre-vote.
 * 2. The timer restarts with a new random duration in [T, 2T) when this replica hears the current leader, grants a
 *    vote, starts a campaign or loses leadership. The duration is longer after a heartbeat from a quiesced leader
 *    (`quiescence.ts`). The timer never restarts on granting a pre-vote, rejecting a vote or repeating a vote (hazard
 *    D3.24).
 * 3. A leader ignores vote and pre-vote requests, including their terms. So does a replica that heard a leader of this
 *    or an earlier term less than T ago, or that started less than T ago and may have heard one before. The leader
 *    lease (`lease.ts`) depends on this promise. The exceptions are a request from that same leader, which has
 *    evidently stepped down, and a campaign that the leader requested. A replica forgets its leader when it starts to
 *    campaign (hazard D3.23).
 * 4. A replica votes once per term, only for a log that is at least as up to date as its own (§5.4.1), and announces
 *    the vote only once it is durable. This includes a candidate's vote for itself, which is a message to itself and
 *    must be durable before any other replica learns of the new term (hazards D1.2, D1.4).
 * 5. A reply counts only in the campaign whose sequence number it echoes. Learners, non-members, leaders and replicas
 *    whose removal is committed never campaign (hazards D3.26, D3.28). They all still vote on request, because a
 *    replica may be a voter in a configuration that it has not received yet (hazard D3.27).
 * 6. A replica whose disk is stalled does not campaign, because it could not persist its promises. On a slow disk,
 *    candidates and voters wait longer for the outcome (`persistence.ts`).
 * 7. A tick that is late by a heartbeat interval or more means that the host was paused, and messages from a live
 *    leader may still be unread. The deadline is then extended once by that delay, up to one election timeout (hazard
 *    p10).
 * 8. Two events shorten the wait and do nothing else. Neither breaks a promise, and both lead to a pre-vote after a
 *    partly random delay. First, if the leader's node disconnects or falls silent, it has probably died. Unless the
 *    leader is heard again, followers then wait only until their promise expires (T after they last heard it). They
 *    campaign one heartbeat interval apart, in an order that rotates with the term. Second, if two candidates in the
 *    same term may split the vote, the one with the better log, or else the greater id, retries without waiting for the
 *    full timeout.
 * 9. A candidate waits longer after each failed campaign. Otherwise, hundreds of groups that hold elections at once on
 *    a busy machine would keep it so busy that no election finishes in time.
 * 10. If the leader's process is reported down, the promise of invariant 3 shrinks to what a lease may depend on: T after
 *    the last heartbeat that did not waive it, or after a restart. The followers then campaign half a heartbeat
 *    interval apart. A false report deposes nobody, unless a quorum gets it: the others still refuse the pre-vote.
 * 11. A leader that hears no quorum steps down and requests pre-votes at once. Such a request proves that its leadership
 *    and its lease are over, so followers that still hear it drop their promise, and campaign in their order.
 * 12. If a round trip is longer than the interval between ordered campaigns, they would split the vote. A voter therefore
 *    waits at least T/2 after it grants a pre-vote to an earlier one, but only once, because that one may never win.
 */
import type { MemberId } from '../base/node-id.js'
import { quiescedPromiseMs, quiescedTimeoutFactor } from './leader/quiescence.js'
import { hasQuorum, votersOf } from './quorum.js'
import type { ReplicaState, Transitions } from './state.js'
import type { PreVoteReply, PreVoteRequest, VoteReply, VoteRequest } from './types.js'

/** The backoff limit: a campaign lasts at most this many election timeouts, plus a random fraction of one. */
const maxBackoffTimeouts = 4

export class Election {
  readonly #state: ReplicaState
  readonly #transitions: Transitions
  #deadlineMs: number
  #isDeadlineExtended = false
  /** When to resend the request to voters that have not granted it, and the delay until the resend after that. */
  #resendAtMs = Number.POSITIVE_INFINITY
  #resendDelayMs = 0
  /** The number of campaigns since this replica last heard a leader or was the leader. */
  #campaigns = 0
  /** When a leader was last heard, and which one. This replica promises not to vote against it for a while. */
  #leaderHeardMs: number
  #lastLeader: MemberId | null = null
  /** How long that promise lasts. */
  #promiseMs: number
  /** Until then, a leader's lease may depend on the promise. */
  #leaseUntilMs: number
  /** When the leader was first reported down since it was last heard. */
  #downSinceMs = Number.POSITIVE_INFINITY
  /** Until then, such reports are ignored, because the leader has been heard long after one. */
  #doubtUntilMs = Number.NEGATIVE_INFINITY
  /** Whether the leader requested this campaign. */
  #isForTransfer = false
  readonly #granted = new Set<MemberId>()
  /** Whether the wait was shortened because the connection to the leader broke. */
  #isExpedited = false
  /** Whether this replica would still postpone its campaign for an earlier one (invariant 12). */
  #mayYield = false
  #sequence: number

  constructor(state: ReplicaState, transitions: Transitions) {
    this.#state = state
    this.#transitions = transitions
    // Start at a random number, so that replies to a campaign from before a restart are unlikely to match.
    this.#sequence = Math.floor(state.options.random() * 2 ** 31)
    this.#promiseMs = state.options.electionTimeoutMs
    // The replica may have heard a leader just before it restarted, unless it is in term 0 or is the only voter.
    this.#leaderHeardMs = state.term > 0 && !state.isAlone ? state.nowMs : Number.NEGATIVE_INFINITY
    this.#leaseUntilMs = this.#leaderHeardMs + state.options.electionTimeoutMs
    this.#deadlineMs = this.#firstDeadline()
  }

  /** The time at which a non-leader next needs a tick. */
  get nextTickMs(): number {
    return this.#state.role === 'follower' ? this.#deadlineMs : Math.min(this.#deadlineMs, this.#resendAtMs)
  }

  /** A deadline that is `timeouts` election timeouts from now, plus a random fraction of one. */
  #randomDeadline(timeouts = 1): number {
    const { electionTimeoutMs, random } = this.#state.options
    return this.#state.nowMs + electionTimeoutMs * (timeouts + random())
  }

  /** Restarts the election timer with a new random deadline. */
  restartTimer(timeouts = 1): void {
    this.#deadlineMs = this.#randomDeadline(timeouts)
    this.#isDeadlineExtended = false
    this.#isExpedited = false
  }

  /** Starts a campaign in a moment (invariant 11). */
  campaignSoon(): void {
    this.#deadlineMs = this.#state.nowMs + this.#state.options.heartbeatIntervalMs / 10
  }

  /** Handles a broken connection to a peer, or its silence (invariant 8). */
  onUnreachable(peer: MemberId): void {
    const { role, leader, nowMs, options } = this.#state
    if (leader === peer) this.#promiseMs = Math.min(this.#promiseMs, options.electionTimeoutMs)
    // Ignore repeated reports. Otherwise the delay would be randomized again and again until it came out short.
    if (role !== 'follower' || leader !== peer || this.#isExpedited || !this.#state.isVoter) return
    this.#isExpedited = this.#mayYield = true
    const { heartbeatIntervalMs, electionTimeoutMs, random } = options
    const waitMs = (this.#campaignRank(peer) + random() / 2) * heartbeatIntervalMs
    // This applies even if it is later than the previous deadline, because the campaign order must not be random.
    this.#deadlineMs = Math.max(nowMs, this.#leaderHeardMs + this.#promiseMs) + Math.min(waitMs, electionTimeoutMs)
  }

  /** Handles the report that a peer's process is not running (invariant 10). It follows `onUnreachable`. */
  onDown(peer: MemberId): void {
    const { role, leader, nowMs, isVoter, options } = this.#state
    if (role !== 'follower' || leader !== peer || this.#downSinceMs <= nowMs) return
    this.#downSinceMs = nowMs
    if (nowMs < this.#doubtUntilMs) return
    this.#promiseMs = Math.max(this.#leaseUntilMs - this.#leaderHeardMs, 0)
    if (!isVoter) return
    // Even the first candidate waits a moment, so that the others have got their reports when it asks them.
    const intervals = this.#campaignRank(peer) / 2 + (1 + options.random()) / 20
    const startMs = Math.max(nowMs, this.#leaseUntilMs)
    this.#deadlineMs = Math.min(this.#deadlineMs, startMs + intervals * options.heartbeatIntervalMs)
  }

  /**
   * The first deadline after startup. A sole voter has no reason to wait, and in term 0 there is no leader to wait for.
   * In later terms there may be a leader, and the promise made to it before the restart still holds. After that, the
   * voters campaign in a fixed order: replicas that have just started know no leader, and random deadlines would make
   * them collide in some of hundreds of groups.
   */
  #firstDeadline(): number {
    const { isAlone, isVoter, term, nowMs, options } = this.#state
    const { heartbeatIntervalMs, electionTimeoutMs, random } = options
    if (isAlone) return nowMs
    if (!isVoter) return this.#randomDeadline()
    const promiseMs = term > 0 ? electionTimeoutMs : 0
    return (
      nowMs + promiseMs + Math.min((this.#campaignRank(null) + random() / 2) * heartbeatIntervalMs, electionTimeoutMs)
    )
  }

  /**
   * The number of voters that campaign before a voter when the leader is gone. All voters notice the loss at the same
   * time, and would otherwise compete with each other.
   */
  #campaignRank(leader: MemberId | null, id = this.#state.id): number {
    const { configuration, term } = this.#state
    const others = votersOf(configuration)
      .filter((voter) => voter !== leader)
      .sort()
    return (others.indexOf(id) + term) % others.length
  }

  /** Records a message from the leader of the current term. */
  leaderHeard(isQuiesced = false): void {
    const { nowMs, leader, options } = this.#state
    // A dead leader's last messages may arrive after the report, but not much later. Without this doubt, a link that
    // refuses connections in one direction would start a pre-vote after every heartbeat.
    if (leader !== this.#lastLeader) this.#doubtUntilMs = Number.NEGATIVE_INFINITY
    else if (nowMs - this.#downSinceMs >= options.heartbeatIntervalMs / 4)
      this.#doubtUntilMs = nowMs + options.electionTimeoutMs
    this.#downSinceMs = Number.POSITIVE_INFINITY
    this.#leaderHeardMs = this.#state.nowMs
    this.#lastLeader = this.#state.leader
    this.#campaigns = 0
    this.#mayYield = false
    this.#promiseMs = isQuiesced ? quiescedPromiseMs(this.#state.options) : this.#state.options.electionTimeoutMs
    this.restartTimer(isQuiesced ? quiescedTimeoutFactor : 1)
  }

  /** Records a heartbeat that may count towards its sender's lease. */
  leasePromised(): void {
    this.#leaseUntilMs = this.#state.nowMs + this.#state.options.electionTimeoutMs
  }

  /** Handles a tick on a non-leader. */
  tick(): void {
    const state = this.#state
    const { heartbeatIntervalMs, electionTimeoutMs } = state.options
    const lateMs = state.nowMs - this.#deadlineMs
    if (lateMs >= heartbeatIntervalMs && !this.#isDeadlineExtended) {
      this.#deadlineMs = state.nowMs + Math.min(lateMs, electionTimeoutMs)
      this.#isDeadlineExtended = true
    } else if (state.nowMs >= this.#deadlineMs) this.#timeout()
    else if (state.role !== 'follower' && state.nowMs >= this.#resendAtMs) this.#requestVotes()
  }

  #timeout(): void {
    const state = this.#state
    this.restartTimer()
    state.leader = null
    if (!state.mayLead || state.isDiskStalled) {
      state.role = 'follower'
      return
    }
    this.#begin('pre-candidate')
    this.#granted.add(state.id)
    if (this.#won()) this.#campaign(false)
    else this.#requestVotes()
  }

  /** Whether the last campaign was requested by a leader as part of a transfer. */
  get isForTransfer(): boolean {
    return this.#isForTransfer
  }

  /** Campaigns immediately, without a pre-vote, because the leader is transferring to this replica (thesis §3.10). */
  campaignForTransfer(): void {
    this.#state.leader = null
    this.#campaign(true)
  }

  #begin(role: 'pre-candidate' | 'candidate'): void {
    this.#state.role = role
    this.#sequence++
    this.#resendDelayMs = this.#state.options.heartbeatIntervalMs
    this.#granted.clear()
  }

  #campaign(isForTransfer: boolean): void {
    const state = this.#state
    state.enterTerm(state.term + 1, state.id)
    this.#isForTransfer = isForTransfer
    this.#mayYield = false
    this.#begin('candidate')
    this.restartTimer(Math.min(++this.#campaigns, maxBackoffTimeouts))
    this.#deadlineMs += state.persistence.allowanceMs
    state.outbox.afterPersist({
      type: 'vote-reply',
      from: state.id,
      to: state.id,
      term: state.term,
      granted: true,
      sequence: this.#sequence,
    })
    this.#requestVotes()
  }

  /**
   * Sends a request to every other voter that has not granted one yet. It is repeated after one heartbeat interval, and
   * then every two intervals, so that a lost message does not cost an election timeout.
   */
  #requestVotes(): void {
    const { id, term, log, outbox, role, configuration, nowMs, options } = this.#state
    this.#resendAtMs = nowMs + this.#resendDelayMs
    this.#resendDelayMs = 2 * options.heartbeatIntervalMs
    for (const to of votersOf(configuration)) {
      if (to === id || this.#granted.has(to)) continue
      const request = { from: id, to, lastIndex: log.lastIndex, lastTerm: log.lastTerm, sequence: this.#sequence }
      if (role === 'candidate')
        this.#state.sendOnceDurable({ type: 'vote-request', term, ...request, transfer: this.#isForTransfer })
      else outbox.now({ type: 'pre-vote-request', term: term + 1, ...request })
    }
  }

  #won(): boolean {
    return hasQuorum(this.#state.configuration, (voter) => this.#granted.has(voter))
  }

  /** Whether the promise to a live leader prevents this replica from supporting the candidate (invariant 3). */
  isLeaderAlive(candidate: MemberId): boolean {
    const { role, nowMs } = this.#state
    if (role === 'leader') return true
    return this.#lastLeader !== candidate && nowMs - this.#leaderHeardMs < this.#promiseMs
  }

  #isUpToDate(lastTerm: number, lastIndex: number): boolean {
    const { log } = this.#state
    return lastTerm > log.lastTerm || (lastTerm === log.lastTerm && lastIndex >= log.lastIndex)
  }

  onPreVoteRequest(message: PreVoteRequest): void {
    const state = this.#state
    if (this.isLeaderAlive(message.from)) return
    // A delayed request from the campaign that made it the leader carries the current term (invariant 11).
    if (message.from === state.leader && message.term > state.term) {
      this.#promiseMs = 0
      this.onUnreachable(message.from)
    }
    const granted = message.term > state.term && this.#isUpToDate(message.lastTerm, message.lastIndex)
    if (granted && this.#mayYield) this.#yieldTo(message.from)
    // A rejection carries this replica's own term, so that a candidate that is behind catches up (hazard D3.23,
    // openraft#1796).
    const term = granted ? message.term : state.term
    state.sendWithTerm({
      type: 'pre-vote-reply',
      from: state.id,
      to: message.from,
      term,
      granted,
      sequence: message.sequence,
    })
  }

  #yieldTo(candidate: MemberId): void {
    const leader = this.#lastLeader
    if (candidate === leader || this.#campaignRank(leader, candidate) > this.#campaignRank(leader)) return
    this.#mayYield = false
    this.#state.role = 'follower'
    this.#deadlineMs = this.#randomDeadline(0.5)
  }

  onPreVoteReply(message: PreVoteReply): void {
    const state = this.#state
    if (
      state.role !== 'pre-candidate' ||
      message.sequence !== this.#sequence ||
      !message.granted ||
      message.term !== state.term + 1
    )
      return
    this.#granted.add(message.from)
    if (this.#won()) this.#campaign(false)
  }

  /**
   * Handles a vote request of the current term. The inbox has already adopted a later term or rejected an earlier one.
   */
  onVoteRequest(message: VoteRequest): void {
    const state = this.#state
    // A different message may have advanced the term, which does not end the promise made to the leader of an earlier
    // term.
    const isPromised = !message.transfer && this.isLeaderAlive(message.from)
    const canVote = state.vote === message.from || (state.vote === null && state.leader === null && !isPromised)
    const granted = canVote && this.#isUpToDate(message.lastTerm, message.lastIndex)
    // A repeated request gets the same reply and changes nothing, because the candidate may have won or lost since.
    if (granted && state.vote === null) {
      state.castVote(message.from)
      // Abandon any pre-vote of this replica's own, which would only compete with the candidate that it just voted for.
      this.#transitions.becomeFollower(state.term, null)
      this.restartTimer()
      this.#deadlineMs += state.persistence.allowanceMs
    }
    if (state.role === 'candidate' && this.#outranks(message)) {
      const { heartbeatIntervalMs, random } = state.options
      // The other voters have this long to choose between the two candidates.
      const choiceMs = heartbeatIntervalMs * (1 + random()) + state.persistence.allowanceMs
      this.#deadlineMs = Math.min(this.#deadlineMs, state.nowMs + choiceMs)
    }
    this.#replyToVote(message, granted)
  }

  /** Whether this replica should retry before another candidate of the same term (invariant 8). */
  #outranks({ from, lastTerm, lastIndex }: VoteRequest): boolean {
    const { log, id } = this.#state
    if (!this.#isUpToDate(lastTerm, lastIndex)) return true
    return lastTerm === log.lastTerm && lastIndex === log.lastIndex && id > from
  }

  rejectVote(message: VoteRequest): void {
    this.#replyToVote(message, false)
  }

  #replyToVote(message: VoteRequest, granted: boolean): void {
    const { id, term } = this.#state
    this.#state.sendOnceDurable({
      type: 'vote-reply',
      from: id,
      to: message.from,
      term,
      granted,
      sequence: message.sequence,
    })
  }

  /** Handles a vote reply of the current term. */
  onVoteReply(message: VoteReply): void {
    if (this.#state.role !== 'candidate' || message.sequence !== this.#sequence || !message.granted) return
    this.#granted.add(message.from)
    if (!this.#won()) return
    this.#campaigns = 0
    this.#transitions.becomeLeader()
  }
}
