/**
 * Injected bugs ("mutations") for the core simulator. Each one wraps or replaces a part of a simulated replica, so
 * production code needs no test hooks. They test the simulator, which must catch every one of them within a budget of
 * seeds.
 *
 * Codes in the descriptions, such as D1.1, refer to rows of docs/internals/hazards.md.
 */
import type { MemberId } from '../../../src/base/node-id.js'
import type {
  AppendRequest,
  Consensus,
  Entry,
  HardState,
  Input,
  Message,
  Output,
  PersistWork,
  RaftOptions,
} from '../../../src/raft/types.js'
import type { Invariant } from '../../violation.js'
import { SimulatedLogDisk } from '../log-disk.js'
import { generateBareStorm } from '../plan.js'
import { SimulatedReplica } from '../replica.js'
import { defaultParts, type SimulationParts } from '../simulation.js'
import { coreMutations } from './core-mutations.js'
import { CoreWrapper } from './core-wrapper.js'
import type { Mutation } from './mutation.js'

type CoreClass = new (inner: ReturnType<SimulationParts['createCore']>, options: RaftOptions) => CoreWrapper

function core(name: string, invariant: Invariant, description: string, Wrapper: CoreClass): Mutation {
  return {
    name,
    violates: [invariant],
    description,
    parts: () => ({ ...defaultParts, createCore: (options) => new Wrapper(defaultParts.createCore(options), options) }),
  }
}

function disk(name: string, invariant: Invariant, description: string, Disk: typeof SimulatedLogDisk): Mutation {
  return {
    name,
    violates: [invariant],
    description,
    parts: () => ({
      ...defaultParts,
      createDisk: (id, queue, random, model, observer, configuration) =>
        new Disk(id, queue, random, model, observer, configuration),
    }),
  }
}

function host(name: string, invariant: Invariant, description: string, Replica: typeof SimulatedReplica): Mutation {
  return {
    name,
    violates: [invariant],
    description,
    parts: () => ({
      ...defaultParts,
      createReplica: (id, log, environment, model, clockRate) => new Replica(id, log, environment, model, clockRate),
    }),
  }
}

class VoteNotStored extends SimulatedLogDisk {
  protected override store(work: PersistWork): void {
    super.store(work.hardState === null ? work : { ...work, hardState: { term: work.hardState.term, vote: null } })
  }
}

class TermNotStored extends SimulatedLogDisk {
  protected override store(work: PersistWork): void {
    super.store({ ...work, hardState: null })
  }
}

class HardStateAfterEntries extends SimulatedLogDisk {
  #waiting: HardState | null = null

  protected override store(work: PersistWork): void {
    const hardState = this.#waiting
    this.#waiting = work.hardState
    super.store({ ...work, hardState })
  }
}

class StaleTailKept extends SimulatedLogDisk {
  protected override store(work: PersistWork): void {
    const end = work.truncateFrom === null ? 0 : work.truncateFrom + work.entries.length
    const tail = work.truncateFrom === null ? [] : this.read(end, this.lastIndex, Number.MAX_SAFE_INTEGER)
    super.store(work)
    for (const entry of tail) this.add(entry)
  }
}

/** Sends every message immediately, without waiting for the disk. */
class AcknowledgesBeforeSync extends SimulatedReplica {
  protected override gate(_sequence: number, messages: readonly Message[]): void {
    for (const message of messages) this.release(message)
  }
}

class SelfAcknowledgesBeforeSync extends SimulatedReplica {
  protected override gate(sequence: number, messages: readonly Message[]): void {
    for (const message of messages) {
      if (message.to === this.id && message.type === 'append-reply') this.release(message)
      else super.gate(sequence, [message])
    }
  }
}

class VotesBeforeSync extends SimulatedReplica {
  protected override gate(sequence: number, messages: readonly Message[]): void {
    for (const message of messages) {
      if (message.type === 'vote-reply') this.release(message)
      else super.gate(sequence, [message])
    }
  }
}

class ForgetsHardState extends SimulatedReplica {
  protected override build(options: RaftOptions) {
    return super.build({ ...options, hardState: { term: 0, vote: null } })
  }
}

class AppliedIndexAheadOfState extends SimulatedReplica {
  protected override restoreState(appliedIndex: number): void {
    super.restoreState(Math.max(0, appliedIndex - 1))
    this.appliedIndex = appliedIndex
  }
}

class AppliesTwiceAfterRestart extends SimulatedReplica {
  protected override restoreState(appliedIndex: number): void {
    super.restoreState(appliedIndex)
    this.appliedIndex = Math.max(0, appliedIndex - 1)
  }
}

class FlushesStateAheadOfLog extends SimulatedReplica {
  protected override flushableIndex(): number {
    return this.disk.lastIndex
  }
}

class AppliesStaleEntries extends SimulatedReplica {
  protected override readToApply(
    _core: Consensus,
    firstIndex: number,
    lastIndex: number,
    maxBytes: number,
  ): readonly Entry[] {
    return this.disk.read(firstIndex, lastIndex, maxBytes)
  }
}

class InstallsOlderSnapshot extends SimulatedReplica {
  protected override install(snapshot: Parameters<SimulatedReplica['replaceState']>[0]): void {
    this.replaceState(snapshot)
  }
}

/** A crash between replacing the state and resetting the log leaves a log that ends before the state. */
class ForgetsToResetTheLog extends SimulatedReplica {
  protected override resetLog(): void {}
}

class ResetKeepsTheLog extends SimulatedLogDisk {
  override restore(reset: Parameters<SimulatedLogDisk['restore']>[0]): void {
    super.restore({ ...reset, keepsLater: reset.index < this.lastIndex })
  }
}

class FollowerCommitsBlindly extends CoreWrapper {
  #blind = 0

  override get commitIndex(): number {
    return Math.max(this.inner.commitIndex, this.#blind)
  }

  override step(input: Input): void {
    if (input.type === 'applied') {
      this.inner.step({ type: 'applied', index: Math.min(input.index, this.inner.commitIndex) })
      return
    }
    this.inner.step(input)
    if (input.type !== 'message' || input.message.type !== 'append-request') return
    const message: AppendRequest = input.message
    if (message.term !== this.inner.term || this.inner.termAt(message.previousIndex) !== message.previousTerm) return
    this.#blind = Math.max(this.#blind, Math.min(message.commitIndex, this.inner.lastIndex))
  }
}

/** Serves reads itself, bypassing the core. */
abstract class OwnReads extends CoreWrapper {
  #confirmed: { id: number; index: number }[] = []

  protected abstract confirmsImmediately(): boolean

  override get dirty(): boolean {
    return this.inner.dirty || this.#confirmed.length > 0
  }

  override step(input: Input): void {
    if (input.type === 'read' && this.inner.role === 'leader' && this.confirmsImmediately()) {
      this.#confirmed.push({ id: input.id, index: this.inner.commitIndex })
    } else this.inner.step(input)
  }

  override drain(): Output {
    const output = this.inner.drain()
    const confirmed = this.#confirmed
    this.#confirmed = []
    return { ...output, reads: [...output.reads, ...confirmed] }
  }
}

class ReadsWithoutQuorum extends OwnReads {
  protected confirmsImmediately(): boolean {
    return true
  }
}

class ReadsBeforeOwnCommit extends OwnReads {
  protected confirmsImmediately(): boolean {
    return this.inner.termAt(this.inner.commitIndex) !== this.inner.term
  }
}

class LosesReadsOnStepDown extends CoreWrapper {
  readonly #reads = new Set<number>()
  #steppedDown = false

  override step(input: Input): void {
    const wasLeader = this.inner.role === 'leader'
    if (input.type === 'read' && wasLeader) this.#reads.add(input.id)
    this.inner.step(input)
    if (wasLeader && this.inner.role !== 'leader') this.#steppedDown = true
  }

  override drain(): Output {
    const output = this.inner.drain()
    for (const { id } of output.reads) this.#reads.delete(id)
    if (!this.#steppedDown) return output
    this.#steppedDown = false
    return { ...output, rejected: output.rejected.filter(({ id }) => !this.#reads.has(id)) }
  }
}

/** Modifies messages before the core receives them. */
abstract class Tampered extends CoreWrapper {
  protected abstract tamper(message: Message): Message

  override step(input: Input): void {
    this.inner.step(input.type === 'message' ? { type: 'message', message: this.tamper(input.message) } : input)
  }
}

class VoteIgnoresLog extends Tampered {
  protected tamper(message: Message): Message {
    if (message.type !== 'vote-request' && message.type !== 'pre-vote-request') return message
    // The position must be plausible, or the core would drop the request as malformed.
    const { lastIndex } = this.inner
    return { ...message, lastIndex, lastTerm: this.inner.termAt(lastIndex)! }
  }
}

class AppendIgnoresPreviousTerm extends Tampered {
  protected tamper(message: Message): Message {
    if (message.type !== 'append-request') return message
    return { ...message, previousTerm: this.inner.termAt(message.previousIndex) ?? message.previousTerm }
  }
}

/** Treats replies from an older term, and therefore to an earlier leadership, as replies in the current term. */
class CountsOldAcknowledgements extends Tampered {
  readonly #sent = new Map<MemberId, AppendRequest>()

  protected tamper(message: Message): Message {
    const sent = this.#sent.get(message.from)
    if (message.type !== 'append-reply' || sent === undefined || message.term >= sent.term) return message
    return { ...message, term: sent.term, session: sent.session, sequence: sent.sequence }
  }

  override drain(): Output {
    const output = this.inner.drain()
    for (const message of output.sendNow) if (message.type === 'append-request') this.#sent.set(message.to, message)
    return output
  }
}

class CountsOldReadRounds extends Tampered {
  #round = 0

  protected tamper(message: Message): Message {
    return message.type === 'heartbeat-reply' ? { ...message, round: Math.max(message.round, this.#round) } : message
  }

  override drain(): Output {
    const output = this.inner.drain()
    for (const message of output.sendNow)
      if (message.type === 'heartbeat') this.#round = Math.max(this.#round, message.round)
    return output
  }
}

class TwoVotesInATerm extends CoreWrapper {
  override drain(): Output {
    const output = this.inner.drain()
    return {
      ...output,
      sendAfterPersist: output.sendAfterPersist.map((message) =>
        message.type === 'vote-reply' && message.term === this.inner.term && this.inner.role === 'follower'
          ? { ...message, granted: true }
          : message,
      ),
    }
  }
}

/** The bugs that are injected around the core, as opposed to patched into it. */
const outerMutations: readonly Mutation[] = [
  disk('vote-not-persisted', 'R11', 'The vote is not in the hard state that is written (D1.1, D1.2)', VoteNotStored),
  disk('term-not-persisted', 'R11', 'The term is never written (D1.2)', TermNotStored),
  disk('hard-state-after-entries', 'R11', 'The hard state is stored one write too late (D1.3)', HardStateAfterEntries),
  disk('stale-tail-kept', 'R3', 'A conflict replaces entries and keeps what followed them (D2.12)', StaleTailKept),
  host(
    'acknowledge-before-sync',
    'R11',
    'Messages that must wait for the disk are sent immediately (D1.2, D1.5)',
    AcknowledgesBeforeSync,
  ),
  host(
    'self-acknowledgement-before-sync',
    'R11',
    'The leader counts itself before its own disk is done (D1.4)',
    SelfAcknowledgesBeforeSync,
  ),
  host('vote-before-sync', 'R11', 'Votes are sent before they are durable (D1.2)', VotesBeforeSync),
  host('amnesia', 'R6', 'A restart forgets term and vote (p5)', ForgetsHardState),
  host(
    'applied-index-ahead',
    'R14',
    'The applied index is stored apart from the data, and ahead of it (D1.7)',
    AppliedIndexAheadOfState,
  ),
  host(
    'applied-twice',
    'R14',
    'The applied index is stored apart from the data, and behind it (D1.7)',
    AppliesTwiceAfterRestart,
  ),
  host(
    'applies-stale-log',
    'R14',
    'Committed entries are read from a log whose truncation is still in flight',
    AppliesStaleEntries,
  ),
  host(
    'state-ahead-of-log',
    'R5',
    'The state of entries whose log write is still in flight is flushed',
    FlushesStateAheadOfLog,
  ),
  host(
    'snapshot-moves-back',
    'R13',
    'A snapshot that is older than the state is installed (D6.47)',
    InstallsOlderSnapshot,
  ),
  host(
    'log-not-reset',
    'D10',
    'A restart does not check that the log reaches the installed snapshot (D6.52)',
    ForgetsToResetTheLog,
  ),
  disk(
    'reset-keeps-log',
    'R13',
    'The log store keeps entries that conflict with the snapshot (D6.47)',
    ResetKeepsTheLog,
  ),
  core(
    'follower-commits-blindly',
    'R5',
    'A follower commits up to the leader’s commit index beyond what this append matched (D2.13)',
    FollowerCommitsBlindly,
  ),
  core(
    'read-without-quorum',
    'R15',
    'A leader serves reads without confirming its leadership (D4.34)',
    ReadsWithoutQuorum,
  ),
  core(
    'read-before-own-commit',
    'R15',
    'A new leader answers reads before it has committed in its term (D4.33)',
    ReadsBeforeOwnCommit,
  ),
  core(
    'read-round-ignored',
    'R15',
    'A late heartbeat reply confirms reads that arrived after it was sent (D4.34)',
    CountsOldReadRounds,
  ),
  core(
    'read-lost-on-step-down',
    'R21',
    'Reads that wait are forgotten when leadership is lost (D4.37)',
    LosesReadsOnStepDown,
  ),
  core('vote-ignores-log', 'R4', 'A vote is given without comparing the logs', VoteIgnoresLog),
  core(
    'append-ignores-previous-term',
    'R3',
    'Entries are appended without comparing the term before them',
    AppendIgnoresPreviousTerm,
  ),
  {
    ...core(
      'old-acknowledgements-counted',
      'R23',
      'A reply of an older leadership counts in this one (D2.21)',
      CountsOldAcknowledgements,
    ),
    plan: generateBareStorm,
  },
  core('two-votes-in-a-term', 'R7', 'A second vote is given in a term (D1.1)', TwoVotesInATerm),
]

/** All injected bugs of the core simulator. */
export const mutations: readonly Mutation[] = [...outerMutations, ...coreMutations]
