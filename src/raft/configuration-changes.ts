/**
 * Owns membership changes on the leader, which run one at a time. A change of voters goes through a joint configuration
 * (Raft paper §6, thesis §4.3). A change of learners alone takes a single entry.
 *
 * 1. A change starts only if the current configuration is committed and not joint, and an entry of the leader's own
 *    term is committed (hazard D5.39, from Ongaro's 2015 note on single-server changes). A leader's log therefore holds
 *    at most one uncommitted configuration beyond its own.
 * 2. The current leader leaves a joint configuration once that configuration and an entry of the leader's own term are
 *    committed, whether it started the change or succeeded the leader that did (hazard D5.41). This happens only once,
 *    because the configuration in effect is then no longer joint.
 * 3. On every replica, a configuration takes effect when it is appended (`configurations.ts`). Nothing more is sent to
 *    members that it omits.
 * 4. A leader that is not a voter in the current configuration counts in no quorum (hazard D5.44). Once that
 *    configuration is committed, it transfers leadership and steps down whether or not the transfer succeeds.
 * 5. Every request completes. It ends as `configured` when its configuration is committed and no other is in effect, is
 *    rejected immediately, or is rejected as `lost` when leadership ends.
 */
import type { MemberId } from '../base/node-id.js'
import { encodeConfiguration } from './message-codec.js'
import { isVoter, sameMembers } from './quorum.js'
import type { ReplicaState } from './state.js'
import { type Configuration, EntryKind } from './types.js'

/** What a membership change needs from the leader. */
export interface MembershipLeader {
  appendOwn(kind: EntryKind, data: Uint8Array): void
  /** Whether an entry of the leader's own term is committed. */
  readonly ownTermCommitted: boolean
  /** Whether the leader is transferring its leadership. */
  readonly isTransferring: boolean
  /** Gives up leadership, because this replica's removal from the voters is committed. */
  resign(): void
}

export class ConfigurationChanges {
  readonly #state: ReplicaState
  readonly #leader: MembershipLeader
  /** The id of the request in progress, whose configuration is already in the log. */
  #requestId: number | null = null
  #isResigning = false

  constructor(state: ReplicaState, leader: MembershipLeader) {
    this.#state = state
    this.#leader = leader
  }

  /** Starts a change to these voters and learners. */
  configure(id: number, voters: readonly MemberId[], learners: readonly MemberId[]): void {
    const { role, outbox, configurations } = this.#state
    const target: Configuration = { voters, learners, votersOutgoing: [] }
    const current = configurations.current
    if (role !== 'leader') outbox.rejected(id, 'not-leader')
    else if (!isViable(target)) outbox.rejected(id, 'invalid')
    else if (this.#leader.isTransferring) outbox.rejected(id, 'transferring')
    else if (!this.#isSettled) outbox.rejected(id, 'busy')
    else if (sameMembers(current, target)) outbox.configured(id)
    else {
      this.#requestId = id
      const isSameVoters = sameMembers({ ...current, learners: [] }, { ...target, learners: [] })
      this.#append(isSameVoters ? target : { ...target, votersOutgoing: current.voters })
    }
  }

  get #isSettled(): boolean {
    const { configurations, commitIndex } = this.#state
    return (
      configurations.currentIndex <= commitIndex &&
      configurations.current.votersOutgoing.length === 0 &&
      this.#leader.ownTermCommitted
    )
  }

  #append(configuration: Configuration): void {
    this.#leader.appendOwn(EntryKind.configuration, encodeConfiguration(configuration))
  }

  /** Continues the change after the leader's commit index has advanced. */
  committed(): void {
    const { configurations, commitIndex, id, outbox } = this.#state
    if (configurations.currentIndex > commitIndex || !this.#leader.ownTermCommitted) return
    const { current } = configurations
    if (current.votersOutgoing.length > 0) {
      this.#append({ ...current, votersOutgoing: [] })
      return
    }
    if (this.#requestId !== null) outbox.configured(this.#requestId)
    this.#requestId = null
    if (isVoter(current, id) || this.#isResigning) return
    this.#isResigning = true
    this.#leader.resign()
  }

  /** Rejects the request in progress when leadership ends. */
  stopLeading(): void {
    if (this.#requestId !== null) this.#state.outbox.rejected(this.#requestId, 'lost')
    this.#requestId = null
    this.#isResigning = false
  }
}

/** Whether a group can run with these members: there is at least one voter, and no id is empty or listed twice. */
function isViable({ voters, learners }: Configuration): boolean {
  const all = [...voters, ...learners]
  return voters.length > 0 && new Set(all).size === all.length && !all.includes('')
}
