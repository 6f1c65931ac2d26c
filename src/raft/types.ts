/**
 * The interface between the pure consensus core (RaftCore) and its host: messages, inputs and outputs.
 *
 * Rules of this boundary:
 * 1. The core is synchronous and has no clock, timer, I/O, promise or randomness of its own. Time enters through
 *    `tick`, and randomness through `options.random`.
 * 2. Outgoing messages go to one of two lists with different types: those that may be sent immediately, and those that
 *    may be sent only once the persist work up to the same drain is durable. Votes, append acknowledgements and the
 *    leader's acknowledgement to itself can appear only in the second list.
 * 3. The host writes persist work in sequence order, and reports each completed write with `persisted`.
 * 4. The core never reads a command's data. The only entries that it decodes are configuration entries.
 */
import type { MemberId } from '../base/node-id.js'

export const EntryKind = { noop: 0, command: 1, configuration: 2 } as const
export type EntryKind = (typeof EntryKind)[keyof typeof EntryKind]

export interface Entry {
  readonly term: number
  readonly index: number
  readonly kind: EntryKind
  readonly data: Uint8Array
}

export interface HardState {
  readonly term: number
  /** The candidate that this replica voted for in `term`, or null if it has not voted. */
  readonly vote: MemberId | null
}

/**
 * The members of a group. It has no voters on a replica that was created to join a group and has not yet learned its
 * members.
 */
export interface Configuration {
  readonly voters: readonly MemberId[]
  /**
   * Members that receive the log but count in no quorum. In a joint configuration, an outgoing voter may already be
   * listed here.
   */
  readonly learners: readonly MemberId[]
  /** In a joint configuration, the voters before the change. Empty otherwise. */
  readonly votersOutgoing: readonly MemberId[]
}

/**
 * A configuration and the index of the entry that holds it. A log's first record may instead have the snapshot's index,
 * or index 0 for the group's initial members.
 */
export interface ConfigurationRecord {
  readonly index: number
  readonly configuration: Configuration
}

/** A run of consecutive entries of one term, from `firstIndex` up to the next run's first index. */
export interface TermRun {
  readonly term: number
  readonly firstIndex: number
}

/**
 * The Raft role of a replica. A `pre-candidate` is finding out whether it could win an election, before it starts one.
 */
export type Role = 'follower' | 'pre-candidate' | 'candidate' | 'leader'

interface Envelope {
  readonly from: MemberId
  readonly to: MemberId
  /** The sender's term. In a pre-vote, it is the term in which the candidate would campaign. */
  readonly term: number
}

export interface PreVoteRequest extends Envelope {
  readonly type: 'pre-vote-request'
  readonly lastIndex: number
  readonly lastTerm: number
  /** Echoed by the reply, so that a reply to an earlier campaign never counts in a later one. */
  readonly sequence: number
}

/** `term` is the requested term if the pre-vote is granted, and the sender's own term otherwise. */
export interface PreVoteReply extends Envelope {
  readonly type: 'pre-vote-reply'
  readonly granted: boolean
  readonly sequence: number
}

export interface VoteRequest extends Envelope {
  readonly type: 'vote-request'
  readonly lastIndex: number
  readonly lastTerm: number
  readonly sequence: number
  /**
   * The leader requested this campaign with `timeout-now`, so a voter may grant it despite having heard the leader
   * recently.
   */
  readonly transfer: boolean
}

export interface VoteReply extends Envelope {
  readonly type: 'vote-reply'
  readonly granted: boolean
  readonly sequence: number
}

export interface AppendRequest extends Envelope {
  readonly type: 'append-request'
  readonly previousIndex: number
  readonly previousTerm: number
  readonly entries: readonly Entry[]
  readonly commitIndex: number
  /**
   * The leader increments the session whenever it resets replication to this follower. A rejection counts only in the
   * current session. An acceptance counts in any session of this leadership, because entries that a follower accepted
   * in a term stay accepted for the rest of that term.
   */
  readonly session: number
  /** Increases with each request to this follower, and is echoed by the reply. */
  readonly sequence: number
}

export interface AppendReply extends Envelope {
  readonly type: 'append-reply'
  readonly session: number
  readonly sequence: number
  /** If accepted, the last index known to match the leader's log. If rejected, 0. */
  readonly matchIndex: number
  readonly accepted: boolean
  /**
   * If rejected, the term of the conflicting entry and the first index of that term. If the log is too short, they are
   * 0 and the last index + 1.
   */
  readonly conflictTerm: number
  readonly conflictIndex: number
}

/** Keeps followers from campaigning, carries the commit index, and confirms leadership for a round of reads. */
export interface Heartbeat extends Envelope {
  readonly type: 'heartbeat'
  /** Never exceeds the last index that this follower is known to hold. */
  readonly commitIndex: number
  /** The leader's own round counter, never an id supplied by a caller (hazard D4.34). */
  readonly round: number
  /** Present if the group is quiesced, so that the next heartbeat will come later than usual (`quiescence.ts`). */
  readonly isQuiesced?: true
  /** Present if no lease depends on this round, so that the follower need not promise anything (`lease.ts`). */
  readonly isWaived?: true
}

/** A message whose optional fields are still being added. */
export type Mutable<Fields> = { -readonly [Name in keyof Fields]: Fields[Name] }

export interface HeartbeatReply extends Envelope {
  readonly type: 'heartbeat-reply'
  readonly round: number
}

/**
 * Tells a follower that it needs a snapshot, because the leader has compacted the next entry that it needs. The leader
 * repeats the offer every heartbeat interval. Once the follower holds `snapshotIndex`, it sends an accepting append
 * reply with that match index.
 */
export interface RaftSnapshotOffer extends Envelope {
  readonly type: 'snapshot-offer'
  /** The index after which the sender's log starts. The snapshot to fetch must reach at least this index. */
  readonly snapshotIndex: number
  readonly snapshotTerm: number
  /** `session` and `sequence` use the same counters as append requests. */
  readonly session: number
  readonly sequence: number
}

/**
 * Sent by a leader that is transferring leadership, to make the receiver campaign immediately (thesis §3.10). Only a
 * voter that follows this leader in this term obeys it.
 */
export interface TimeoutNow extends Envelope {
  readonly type: 'timeout-now'
}

/** Messages that may be sent immediately. */
export type MessageNow =
  PreVoteRequest | PreVoteReply | AppendRequest | Heartbeat | HeartbeatReply | RaftSnapshotOffer | TimeoutNow
/**
 * Messages that may be sent only once the persist work of this drain and of all earlier drains is durable. If this
 * drain has no persist work, they still wait for earlier writes in flight. The host delivers messages addressed to this
 * replica back to the core, in order and without loss.
 */
export type MessageAfterPersist = VoteRequest | VoteReply | PreVoteReply | AppendReply | HeartbeatReply
export type Message = MessageNow | MessageAfterPersist

/**
 * A member's statement, made after a read began, that it was in this term. It counts as that member's reply to a round
 * of heartbeats.
 */
export interface Assent {
  readonly from: MemberId
  readonly term: number
}

/**
 * Evidence that can spare the leader a round of heartbeats to confirm its leadership: its lease, which assumes that
 * clocks run at similar rates, or the assent of the member on the requesting node.
 */
export interface LeadershipEvidence {
  readonly lease?: boolean
  readonly assent?: Assent | undefined
}

export type Input =
  /** Advances time, in monotonic milliseconds that never decrease. It is also the timestamp of all following inputs. */
  | { readonly type: 'tick'; readonly nowMs: number }
  | { readonly type: 'message'; readonly message: Message }
  /** Proposes one command. The host chooses `id`, which is returned in `accepted` or `rejected`. */
  | { readonly type: 'propose'; readonly id: number; readonly data: Uint8Array }
  /**
   * Requests the index that must be applied before a linearizable read is served. The result is returned in `reads` or
   * `rejected`.
   *
   * With `lease`, the leader responds without contacting other members while its lease holds. That assumes similar
   * clock rates, and the host must step a tick immediately before. With an `assent`, the leader does the same if it
   * forms a quorum with the assenting member.
   */
  | ({ readonly type: 'read'; readonly id: number } & LeadershipEvidence)
  /**
   * Asks the leader to change the membership. The result is returned in `configured`, once the new configuration is
   * committed and no other is in effect, or in `rejected`.
   */
  | {
      readonly type: 'configure'
      readonly id: number
      readonly voters: readonly MemberId[]
      readonly learners: readonly MemberId[]
    }
  /**
   * Asks the leader to transfer leadership to a voter, or to one of its choice if `to` is null. The result is returned
   * in `transferred`, once that voter is known to lead, or in `rejected`.
   */
  | { readonly type: 'transfer'; readonly id: number; readonly to: MemberId | null }
  /** The persist work with this sequence number, and all earlier work, is durable. */
  | { readonly type: 'persisted'; readonly sequence: number }
  /** The state machine has applied all entries up to this index. */
  | { readonly type: 'applied'; readonly index: number }
  /**
   * The entries that `fetch` requested, as read from the log store, consecutive from its `firstIndex`. The core
   * validates them against its own terms.
   */
  | { readonly type: 'fetched'; readonly peer: MemberId; readonly entries: readonly Entry[] }
  /** The log store has deleted the entries up to this index, which is applied and durable. */
  | { readonly type: 'compacted'; readonly index: number }
  /**
   * The state machine was replaced by a snapshot at this index, which is beyond the applied index. `configuration` is
   * the one in effect at that index.
   */
  | { readonly type: 'restored'; readonly index: number; readonly term: number; readonly configuration: Configuration }
  /**
   * A hint that the transport lost its connection to a peer. If that peer is the leader, a follower waits only until
   * its promise not to vote has expired. `isDown` means that the peer's process is not running, so that only a promise
   * on which a lease may depend is worth waiting for.
   */
  | { readonly type: 'unreachable'; readonly peer: MemberId; readonly isDown?: boolean }

/** Restarts the log immediately after an index. */
export interface LogReset {
  readonly index: number
  readonly term: number
  /** The configuration in effect at `index`. */
  readonly configuration: Configuration
  /**
   * Whether the store keeps its entries after `index`, which requires that its entry at `index` has `term`. Otherwise
   * it discards all entries.
   */
  readonly keepsLater: boolean
}

/** One atomic write, which applies the reset, then the truncation, then the append, together with the hard state. */
export interface PersistWork {
  readonly sequence: number
  /** The new hard state, or null if it has not changed. */
  readonly hardState: HardState | null
  /**
   * If set, the log now starts after `reset.index`, and `truncateFrom` and `entries` apply after that. Null if the
   * start of the log is unchanged.
   */
  readonly reset: LogReset | null
  /**
   * Entries from this index on are discarded and replaced by `entries`, which starts at this index. Null if nothing is
   * truncated.
   */
  readonly truncateFrom: number | null
  /** Consecutive entries to append. It may be empty when only the hard state changed. */
  readonly entries: readonly Entry[]
}

export interface FetchRequest {
  readonly peer: MemberId
  readonly firstIndex: number
  readonly lastIndex: number
  readonly maxBytes: number
}

/**
 * The reason why a request was rejected:
 * - `not-leader`: this replica is not the leader.
 * - `overloaded`: too many requests are waiting, or this one waited too long.
 * - `busy`: another membership change or transfer is in progress, or the term's first entry is not yet committed.
 * - `invalid`: the configuration is invalid, or there is no such voter to transfer leadership to.
 * - `lost`: leadership was lost, and the request may still take effect.
 * - `timeout`: the target of a transfer did not take over in time.
 * - `transferring`: this leader is transferring its leadership.
 */
export type RejectReason = 'not-leader' | 'overloaded' | 'busy' | 'invalid' | 'lost' | 'timeout' | 'transferring'

/**
 * How a leader replicates to a follower: it probes for the index where their logs match, pipelines entries ahead of
 * acknowledgements, or waits for the follower to install a snapshot.
 */
export type ProgressState = 'probe' | 'replicate' | 'snapshot'

/** The leader's view of another member. */
export interface PeerProgress {
  readonly peer: MemberId
  /** The follower's log matches the leader's up to this index. */
  readonly matchIndex: number
  readonly nextIndex: number
  readonly state: ProgressState
  /** Whether the leader heard from the follower within the last election timeout. */
  readonly isActive: boolean
  /**
   * Whether the follower has stopped answering appends. It may be active all the same, because a reply to a heartbeat
   * does not wait for the disk. It then confirms reads, but is of no use for a commit.
   */
  readonly isStalled: boolean
}

/**
 * A snapshot that this replica needs, and the member that offered it. The request is repeated while the snapshot is
 * needed. Any snapshot that reaches at least `index` is sufficient, from any member.
 */
export interface InstallRequest {
  readonly from: MemberId
  readonly index: number
  readonly term: number
}

export interface Output {
  sendNow: MessageNow[]
  sendAfterPersist: MessageAfterPersist[]
  persist: PersistWork | null
  /**
   * Proposals that this leader appended to its log. A proposal is committed if its index is committed with the same
   * term.
   */
  accepted: { readonly id: number; readonly index: number; readonly term: number }[]
  rejected: { readonly id: number; readonly reason: RejectReason }[]
  /** Reads for which leadership is confirmed. The host serves each one once its `index` is applied. */
  reads: { readonly id: number; readonly index: number }[]
  fetch: FetchRequest[]
  configured: { readonly id: number }[]
  transferred: { readonly id: number }[]
  install: InstallRequest | null
}

export interface RaftOptions {
  readonly id: MemberId
  /** The configuration in effect at `snapshotIndex`, followed by those in later entries, in ascending order. */
  readonly configurations: readonly ConfigurationRecord[]
  /** The state of the log store. A new replica has `{ term: 0, vote: null }`, no term runs and last index 0. */
  readonly hardState: HardState
  readonly terms: readonly TermRun[]
  readonly lastIndex: number
  /**
   * The log starts immediately after this index. Earlier entries were compacted or never stored here. It is 0 for a
   * complete log.
   */
  readonly snapshotIndex: number
  readonly snapshotTerm: number
  /** An index that is known to be committed, because the state store has applied it. */
  readonly commitIndex: number
  readonly nowMs: number
  /** A follower campaigns after hearing no leader for a random time in [electionTimeoutMs, 2 * electionTimeoutMs). */
  readonly electionTimeoutMs: number
  readonly heartbeatIntervalMs: number
  /**
   * A leader quiesces after being idle for this many heartbeats (`quiescence.ts`). Set it only if the host detects node
   * failures itself. Default: never.
   */
  readonly quiesceAfterHeartbeats?: number
  /** Whether the host has heard nothing from a member's node for an election timeout. Default: never. */
  readonly isSilent?: (peer: MemberId) => boolean
  /** Whether the disk is busy with a write that is expected to take long, and so has not stalled. Default: never. */
  readonly isDiskBusy?: (nowMs: number) => boolean
  /** Whether writes wait for disk space. Unlike a disk that hangs, a full one can serve reads. Default: never. */
  readonly isDiskFull?: () => boolean
  /** Whether a member may lack the disk space to take part in an election. Default: never. */
  readonly isPeerFull?: (peer: MemberId) => boolean
  /** Whether heartbeats waive the followers' promise while no read uses the lease (`lease.ts`). Default: false. */
  readonly waivesPromise?: boolean
  /** The maximum bytes of entries in flight to one follower. */
  readonly maxInflightBytes: number
  /** The maximum bytes of entries in one append request. A single larger entry is still sent, on its own. */
  readonly maxAppendBytes: number
  /**
   * The maximum bytes of entries kept in memory. Entries that are not yet durable or committed are kept regardless, and
   * unapplied entries are kept up to four times this limit.
   */
  readonly maxTailBytes: number
  /** The maximum bytes of uncommitted entries in the log. Further proposals are rejected as overloaded. */
  readonly maxUncommittedBytes: number
  /** Returns a uniformly distributed number in [0, 1). */
  readonly random: () => number
}

/** The Raft state of a replica. */
export interface RaftStatus {
  /** The id of this replica in its group. */
  readonly id: MemberId
  /** The current role of this replica. */
  readonly role: Role
  /** The current Raft term, which increases with each election. */
  readonly term: number
  /** The leader of the current term, or null if none is known. */
  readonly leader: MemberId | null
  /** The index of the last log entry that this replica knows to be committed. */
  readonly commitIndex: number
  /** The index of the last log entry that this replica has applied to its state. */
  readonly appliedIndex: number
  /** The index of the last entry in this replica's log. */
  readonly lastIndex: number
  /** Entries up to this index are on this replica's disk. The commit index may be ahead of it. */
  readonly durableIndex: number
  /** The number of malformed messages that this replica has ignored since it was created. */
  readonly malformedMessages: number
}

/**
 * The core's interface to its host, implemented by `RaftCore`.
 *
 * The host calls `step` for each input, and then calls `drain` once to collect all their output. The host pulls
 * committed entries itself: it applies from its applied index up to `status().commitIndex`, reading from `entries()`
 * and falling back to its log store when that returns fewer entries than requested.
 */
export interface Consensus {
  step(input: Input): void
  drain(): Output
  /** True if `drain` would return any output. */
  readonly dirty: boolean
  readonly role: Role
  readonly term: number
  readonly leader: MemberId | null
  /** Whether this leader is transferring its leadership, during which it accepts no proposals. */
  readonly isTransferring: boolean
  /** Whether this leader took over through a leadership transfer, rather than through an election after a timeout. */
  readonly wasHandedOver: boolean
  readonly commitIndex: number
  readonly lastIndex: number
  /** The first index that the log still holds, or the last index + 1 if the log is empty. */
  readonly firstIndex: number
  /** The configuration in effect, which is the last one in the log, whether committed or not. */
  readonly configuration: Configuration
  /** The configuration in effect at an index from `firstIndex` - 1 to `lastIndex`. Undefined for any other index. */
  configurationAt(index: number): Configuration | undefined
  /** The leader's view of each other member. Empty if this replica is not the leader. */
  progress(): readonly PeerProgress[]
  status(): RaftStatus
  /**
   * The term of the entry at an index from `firstIndex` - 1 to `lastIndex`. Undefined for any other index. It never
   * needs to read from disk.
   */
  termAt(index: number): number | undefined
  /**
   * The entries in [firstIndex, lastIndex] that are in memory, up to `maxBytes` but at least one. Empty if `firstIndex`
   * is no longer in memory.
   */
  entries(firstIndex: number, lastIndex: number, maxBytes: number): readonly Entry[]
  /**
   * The time at which the core next needs a tick, on the clock of `tick`. The host does not need to wake up earlier.
   */
  readonly nextTickMs: number
  /** Reports that more of a large append request has reached a peer, which therefore does not count as stalled. */
  peerReceiving?(peer: MemberId): void
}
