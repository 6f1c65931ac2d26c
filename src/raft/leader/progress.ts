/**
 * Owns the leader's view of one follower, and the flow control for it. A follower is in one of three states:
 *
 * - `probe`: the index where the logs match is unknown. One append per session carries entries. Without a reply, an
 *   empty append is sent every heartbeat interval, so a dead follower costs one small message per heartbeat.
 * - `replicate`: the follower's log matches up to `matchIndex`. Entries are pipelined ahead of acknowledgements, within
 *   a window that is measured in bytes.
 * - `snapshot`: the follower's next entry has been compacted. It is offered a snapshot every heartbeat interval until
 *   it acknowledges the offered index.
 *
 * Invariants:
 * 1. matchIndex < nextIndex always holds (hazard D2.22). The match index only increases, because within a term a
 *    follower never loses entries that it accepted.
 * 2. Each decrease of `nextIndex` starts a new session. Rejections from older sessions are stale and are ignored
 *    (hazard D2.21). Acceptances count from any session since the follower became a member. A follower that was removed
 *    and added again continues with a new session, because a reply from its earlier membership could carry a sequence
 *    number that is outstanding now.
 * 3. The in-flight window is empty outside `replicate`, so it cannot leak (hazard D7.53).
 * 4. In `replicate`, if a request is unacknowledged for a whole heartbeat interval, the leader sends one empty append
 *    after the last entry sent. A follower that is merely slow therefore receives nothing twice, and the loss of any
 *    message is detected within about two intervals (hazard D7.55).
 */
import type { MemberId } from '../../base/node-id.js'
import { invariant } from '../invariant.js'
import type { ProgressState, RaftOptions } from '../types.js'
import { SendWindow } from './send-window.js'

/** A pending request to the host for entries that are no longer in memory. */
export interface PendingFetch {
  readonly firstIndex: number
  readonly session: number
  readonly sinceMs: number
}

/** The sizes of the appends in flight to a follower, in the order in which they were sent. */
export class Inflight {
  #lastIndexes: number[] = []
  #sizes: number[] = []
  #head = 0
  #bytes = 0

  get bytes(): number {
    return this.#bytes
  }

  get isEmpty(): boolean {
    return this.#head === this.#sizes.length
  }

  add(lastIndex: number, bytes: number): void {
    this.#lastIndexes.push(lastIndex)
    this.#sizes.push(bytes)
    this.#bytes += bytes
  }

  /** Releases the appends that the follower has acknowledged up to `matchIndex`. */
  release(matchIndex: number): void {
    while (this.#head < this.#sizes.length && this.#lastIndexes[this.#head]! <= matchIndex) {
      this.#bytes -= this.#sizes[this.#head]!
      this.#head++
    }
    if (this.isEmpty) this.clear()
    else if (this.#head >= 64 && this.#head * 2 >= this.#sizes.length) {
      this.#lastIndexes = this.#lastIndexes.slice(this.#head)
      this.#sizes = this.#sizes.slice(this.#head)
      this.#head = 0
    }
  }

  clear(): void {
    this.#lastIndexes.length = 0
    this.#sizes.length = 0
    this.#head = 0
    this.#bytes = 0
  }
}

export class Progress {
  readonly id: MemberId
  readonly inflight = new Inflight()
  readonly #window: SendWindow
  state: ProgressState = 'probe'
  session: number
  /** The session with which this follower's current membership started. */
  readonly firstSession: number
  /** The last time that the leader heard from the follower in this term. */
  lastHeardMs: number
  /** The latest round that the follower has acknowledged. */
  round = 0
  /** In `probe` and `snapshot`: a request is outstanding, and the next one waits for the heartbeat. */
  probeSent = false
  /** In `probe`: this session has already sent its request with entries, so further requests are empty. */
  probedWithEntries = false
  /** In `replicate`: a request has been outstanding for too long, so an empty append is due. */
  checkDue = false
  fetch: PendingFetch | null = null
  /** The last fetch returned no usable entries, so the next one waits for the heartbeat. */
  fetchPaused = false
  #matchIndex = 0
  #nextIndex: number
  #sentSequence = 0
  #repliedSequence = 0
  #sequenceAtHeartbeat = 0
  #unansweredHeartbeats = 0

  constructor(
    id: MemberId,
    nextIndex: number,
    nowMs: number,
    firstSession: number,
    { maxInflightBytes, electionTimeoutMs }: Pick<RaftOptions, 'maxInflightBytes' | 'electionTimeoutMs'>,
  ) {
    this.id = id
    this.#window = new SendWindow(maxInflightBytes, electionTimeoutMs)
    this.firstSession = this.session = firstSession
    this.#nextIndex = nextIndex
    this.lastHeardMs = nowMs
  }

  get matchIndex(): number {
    return this.#matchIndex
  }

  /** The index of the next entry to send. */
  get nextIndex(): number {
    return this.#nextIndex
  }

  get sentSequence(): number {
    return this.#sentSequence
  }

  /** For how many heartbeat intervals the follower has owed a reply to an append, and has sent none. */
  get unansweredHeartbeats(): number {
    return this.#unansweredHeartbeats
  }

  /** Allocates the sequence number of the next request. */
  nextSequence(): number {
    return ++this.#sentSequence
  }

  /** The maximum bytes of entries that may currently be in flight. */
  get windowBytes(): number {
    return this.#window.bytes
  }

  /** Records that the entries up to `lastIndex` were sent without waiting for an acknowledgement. */
  sentUpTo(lastIndex: number, bytes: number, nowMs: number): void {
    invariant(
      this.state === 'replicate' && lastIndex >= this.#nextIndex,
      'Entries may be pipelined only to a follower whose log is known to match',
    )
    this.#nextIndex = lastIndex + 1
    this.inflight.add(lastIndex, bytes)
    this.#window.sent(lastIndex, this.inflight.bytes, nowMs)
  }

  /** Records that an append is still arriving at the follower, which therefore owes no reply yet. */
  recordReceiving(): void {
    this.#unansweredHeartbeats = 0
  }

  recordReply(sequence: number): void {
    this.#unansweredHeartbeats = 0
    if (sequence > this.#repliedSequence) this.#repliedSequence = sequence
  }

  /** Records that the follower's log matches up to an index. Returns whether the match index increased. */
  accept(matchIndex: number, nowMs: number): boolean {
    this.#window.acknowledged(matchIndex, nowMs)
    const hasAdvanced = matchIndex > this.#matchIndex
    if (hasAdvanced) this.#matchIndex = matchIndex
    if (this.state === 'replicate') this.inflight.release(matchIndex)
    else if (matchIndex >= this.#nextIndex - 1) this.state = 'replicate'
    if (this.#nextIndex <= this.#matchIndex) this.#nextIndex = this.#matchIndex + 1
    return hasAdvanced
  }

  /**
   * Restarts probing from an earlier index, because the follower's log does not match just before `nextIndex` or an
   * append was lost.
   */
  stepBack(nextIndex: number): void {
    // Followers never reject a snapshot offer.
    if (this.state === 'snapshot') return
    const next = Math.max(this.#matchIndex + 1, Math.min(nextIndex, this.#nextIndex - 1))
    // A rejection at the match index cannot be valid in this term. Wait for the heartbeat, so that it cannot cause a
    // tight loop.
    const contradicts = this.state === 'probe' && next === this.#nextIndex
    this.#nextIndex = next
    this.state = 'probe'
    this.session++
    this.#clearInflight()
    this.checkDue = false
    this.fetch = null
    this.probeSent = contradicts
    this.probedWithEntries = contradicts
  }

  /**
   * Switches to `snapshot` because the follower's next entry is compacted. The snapshot must reach at least this index.
   */
  needsSnapshot(snapshotIndex: number): void {
    this.#nextIndex = snapshotIndex + 1
    this.state = 'snapshot'
    this.session++
    this.#clearInflight()
    this.checkDue = false
    this.fetch = null
    this.probeSent = false
    this.probedWithEntries = false
  }

  #clearInflight(): void {
    this.inflight.clear()
    this.#window.clear()
  }

  /** Discounts a pause of the host, during which the follower's silence is meaningless. */
  discountPause(lateMs: number): void {
    this.lastHeardMs += lateMs
    this.#window.discountPause(lateMs)
  }

  /** Resumes paused probes and fetches, and checks for overdue replies. It is called once per heartbeat interval. */
  heartbeatPassed(nowMs: number, fetchTimeoutMs: number): void {
    this.probeSent = false
    this.fetchPaused = false
    if (this.fetch !== null && nowMs - this.fetch.sinceMs >= fetchTimeoutMs) this.fetch = null
    if (!this.inflight.isEmpty && this.#repliedSequence < this.#sequenceAtHeartbeat) this.checkDue = true
    // An offer is not answered until the snapshot is installed, so that time counts neither way.
    if (this.state === 'probe' || !this.inflight.isEmpty) this.#unansweredHeartbeats++
    this.#sequenceAtHeartbeat = this.#sentSequence
  }

  /**
   * Makes the next heartbeat check on in-flight appends, however recent they are, because the transport may have lost
   * them.
   */
  suspectLoss(): void {
    this.#sequenceAtHeartbeat = this.#sentSequence
  }
}
