/**
 * ServedReplica is what KvService needs from a replica: a way to propose entries, and a state to read. It is
 * implemented by the member of a Raft group (replica.ts) and by the local store's replica, which has neither a log nor
 * peers (local-replica.ts).
 */
import { CorruptionError } from '../base/errors.js'
import { type CommandResult, stampEntry } from '../protocol/entries/command.js'
import { type ExpiryItem, encodeExpiryEntry } from '../protocol/entries/expiry-entry.js'
import { type Refusal, ReplyStatus } from '../protocol/messages/kv-protocol.js'
import { emptyBody, type ReplyTo } from '../protocol/messages/replies.js'
import type { Assent, LeadershipEvidence } from '../raft/types.js'
import type { KvMachine } from './machine/kv-machine.js'

export type WriteReply = (results: readonly CommandResult[] | null, refusal: Refusal | null) => void
/**
 * Reports that a read may proceed, or why it is refused. `index` is the applied index that the state must have reached
 * when it is read; if it is absent, the current state will do.
 */
export type ReadReply = (refusal: Refusal | null, index?: number) => void

/** What is known about a replica's corrupt state. */
export interface Corruption {
  /** The error with which a request fails if the last copy cannot serve it. */
  readonly error: CorruptionError
  /** No other replica has a better state, so this one serves what it can still read. */
  readonly isLastCopy: boolean
  /** The state cannot apply further entries, so it is good for stale reads only. */
  readonly isStuck: boolean
  /** The state cannot be read at all. */
  readonly isLost?: boolean
}

export interface ServedReplica {
  readonly group: number
  readonly machine: KvMachine
  /** The applied index of the state that a read sees now. */
  readonly appliedIndex: number
  /** Whether the replica has stopped serving requests. */
  readonly stopped: boolean
  readonly isLeader: boolean
  /** Whether the replica is the leader, has applied all that was committed before its term, and may serve. */
  readonly isCurrent: boolean
  /** Whether the replica must count the downtime before its term before it serves as the leader (downtime.ts). */
  readonly awaitsDowntime?: boolean
  /** The leader's node id, to which clients are redirected. It is empty if the leader is unknown or is this replica. */
  readonly leaderNode: string
  /** The replica's current Raft term. */
  readonly term: number
  /** Returns the log time with which to stamp an entry that is proposed now. Only a leader may call it. */
  logTimeMs(): number
  /**
   * Proposes an entry that is already stamped. `reply` is called once, when the entry is durable and applied, or is
   * refused.
   */
  propose(data: Uint8Array, reply: WriteReply): void
  /** Returns the entries between the applied state and the next proposal, or null if they are not all in memory. */
  unappliedEntries(): readonly Uint8Array[] | null
  /** Calls `reply` once, when the state reflects every write that was acknowledged before this call. */
  awaitReadable(reply: ReadReply, evidence?: LeadershipEvidence): void
  /**
   * This member's confirmation of its term, which accompanies a read that starts on its node and is served by the
   * leader. It is undefined if the replica cannot confirm anything.
   */
  readonly assent: Assent | undefined
  /** Calls `reply` once, when there is a state that a stale read may see. */
  awaitAny(reply: ReadReply): void
  /** Callbacks that end a wait early when the replica stops leading or starts serving. Each must remove itself. */
  readonly leaderWaits?: Set<() => void>
  /** Set while the state is corrupt. */
  readonly corruption?: Corruption | null
  /** Whether no other replica could take over if this one failed to apply an entry. */
  readonly isOnlyCopy?: boolean
  /** Reports that a read found the state corrupt. The replica must stop, or set `corruption`. */
  reportCorruption(error: CorruptionError): void
}

/** Looks up the replicas of a node. */
export interface ReplicaSource {
  replica(group: number): ServedReplica | undefined
}

/** Returns the result of `read`. If the state is corrupt, it reports that and returns null. */
export function readOrReport<Result>(replica: ServedReplica, read: () => Result): Result | null {
  try {
    return read()
  } catch (error) {
    if (!(error instanceof CorruptionError)) throw error
    replica.reportCorruption(error)
    return null
  }
}

export function refuse(replica: ServedReplica, refusal: Refusal, reply: ReplyTo): void {
  switch (refusal) {
    case 'not-leader':
      return reply(ReplyStatus.notLeader, Buffer.from(replica.leaderNode))
    case 'overloaded':
      return reply(ReplyStatus.overloaded, emptyBody)
    case 'lost':
      return reply(ReplyStatus.lost, emptyBody)
    case 'stopped':
      return reply(ReplyStatus.stopped, emptyBody)
    default:
      refusal satisfies never
  }
}

/** Proposes an entry of the leader's own, for which no client waits. Resolves to whether it was applied. */
export function proposeEntry(replica: ServedReplica, entry: Uint8Array): Promise<boolean> {
  return new Promise((resolve) => replica.propose(entry, (_results, refusal) => resolve(refusal === null)))
}

/** Proposes an expiry entry, and resolves to whether it was applied. */
export function proposeExpiry(replica: ServedReplica, items: readonly ExpiryItem[]): Promise<boolean> {
  const entry = encodeExpiryEntry(items)
  stampEntry(entry, replica.logTimeMs())
  return proposeEntry(replica, entry)
}
