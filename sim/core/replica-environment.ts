/** The interface between a simulated replica and the simulation around it, and the model of the replica's host. */
import type { MemberId } from '../../src/base/node-id.js'
import type { Consensus, Entry, Message, RaftOptions } from '../../src/raft/types.js'
import type { SeededRandom } from '../../src/testing/seeded-random.js'
import type { InvariantChecker } from './checks/invariants.js'
import type { EventQueue } from './event-queue.js'
import type { SimulatedReplica } from './replica.js'

/** The options of a core that do not depend on the replica. */
export type CoreLimits = Pick<
  RaftOptions,
  | 'electionTimeoutMs'
  | 'heartbeatIntervalMs'
  | 'quiesceAfterHeartbeats'
  | 'mayWaivePromise'
  | 'maxInflightBytes'
  | 'maxAppendBytes'
  | 'maxTailBytes'
  | 'maxUncommittedBytes'
>

/** The behaviour of a host, generated for each run. */
export interface HostModel {
  readonly limits: CoreLimits
  /** The maximum time that inputs wait in order to be drained together. With 0, the host drains after each input. */
  readonly cycleDelayUs: number
  /** Mean time between commit and apply. */
  readonly applyDelayUs: number
  /** Bytes of entries applied in one slice. */
  readonly applySliceBytes: number
  /**
   * The applied entries that the state machine loses in a crash, because it is flushed in the background: none, the
   * latest ones, or all that were not synced.
   */
  readonly losesState: 'never' | 'some' | 'all'
  /** If true, each work item of a write is reported by a separate `persisted` input. */
  readonly reportsEachWork: boolean
  /** The number of applied entries at which the log is compacted, or 0 to disable compaction. */
  readonly compactEntries: number
  /** The number of applied entries that a compaction keeps. */
  readonly compactKeeps: number
  /** The mean time between capturing a snapshot and installing it. */
  readonly snapshotUs: number
  /** Probability of a crash right after a step that changed role or term. */
  readonly crashAtChange: number
  /** The probability that a leader crashes after appending a configuration, before sending it to any other replica. */
  readonly crashAtConfiguration: number
  /** The probability of a crash while a truncation is being written. */
  readonly crashAtTruncation: number
}

/** The outcome of a proposal that was not acknowledged: rejected by the core, replaced by another entry, or unknown. */
export type FailedOutcome = 'refused' | 'lost' | 'unknown'
export type ReadOutcome = 'confirmed' | 'refused' | 'unknown'

/** The services that the simulation provides to a replica. */
export interface ReplicaEnvironment {
  readonly queue: EventQueue
  readonly checker: InvariantChecker
  /** Returns a replica from which to fetch a snapshot, or undefined if the id is unknown. */
  replica(id: MemberId): SimulatedReplica | undefined
  randomReplica(random: SeededRandom): SimulatedReplica
  createCore(options: RaftOptions): Consensus
  /** Returns the random stream with this name, derived from the run's seed. */
  stream(name: string): SeededRandom
  transmit(message: Message): void
  count(fault: string): void
  reach(state: string): void
  /** Records an event in the trace. `detail` is called only if the trace is being printed. */
  trace(id: MemberId, event: string, a: number, b: number, detail: () => string): void
  proposalAccepted(replica: SimulatedReplica, commandId: number, index: number, term: number): void
  /** Called when it is certain that a proposal will not be acknowledged. */
  proposalEnded(replica: SimulatedReplica, commandId: number, outcome: FailedOutcome): void
  acknowledged(replica: SimulatedReplica, commandId: number, index: number): void
  readEnded(replica: SimulatedReplica, readId: number, outcome: ReadOutcome, index: number): void
  applied(replica: SimulatedReplica, entry: Entry): void
}
