/**
 * ClusterCoordinator is the store's side of one `transaction` call. It sends the call's reads and its commit, and
 * decides how the call waits for contended keys: in a queue that shares commits, or alone with its own ticket.
 *
 * A call passes through up to three stages:
 * - Optimistic: it reads and commits without waiting. Most calls end here.
 * - Sharing: after a conflict, or if a queue writes one of its keys, it runs in that queue's rounds (commit-queues.ts).
 * - Alone: if it does not fit in a round, or has used up its rounds, it reserves its keys (contender.ts).
 *
 * Invariants:
 * 1. What a run has read in a round is checked by a commit, even if the run has no writes. The exception is an
 *    `update` that has seen a stored entry: that read was made during the call, and is linearizable by itself.
 * 2. A call that goes on alone never shares again, so it keeps its ticket and cannot starve.
 * 3. Conflicting writers that go on alone wait in their client, and only the first asks the leader. Waiting at the
 *    leader takes repeated requests, whose number would grow with the square of a burst.
 */

import type { AwaitWithin } from '../../../base/await-within.js'
import { toLatin1 } from '../../../base/bytes.js'
import { OutcomeUnknownError } from '../../../base/errors.js'
import type { KeyValue, ScanOptions } from '../../../kv/kv.js'
import type { CallWindow, WindowCall } from '../../../kv/order/call-window.js'
import { bytesOf, type CommitQueues, maxRoundBytes } from '../../../kv/order/commit-queues.js'
import { QueuedCall, type Round } from '../../../kv/order/commit-round.js'
import type { Turn, Turns } from '../../../kv/order/turns.js'
import {
  type AttemptFootprint,
  type CallOptions,
  type Committed,
  type Conflict,
  type Coordinator,
  hasPredictions,
  type KeyState,
  notShared,
  type PagePosition,
  type Remaining,
} from '../../../kv/transactions/backend.js'
import { expiryRuleVersion } from '../../../protocol/entries/expiry.js'
import { type Footprint, withoutSums } from '../../../protocol/keys/footprint.js'
import { Consistency } from '../../../protocol/messages/kv-protocol.js'
import type { ClientContext } from '../client-context.js'
import type { OperationSender } from '../operation-sender.js'
import { ScanOperation } from '../operations.js'
import { awaitCluster, isClusterReady } from '../protocol-gate.js'
import { countGroups, type ScanSource, scanGroups } from '../scan.js'
import { Contender, type ContenderOptions, holdMsFor } from './contender.js'
import type { TwoPhaseCommit } from './two-phase-commit.js'
import { validateReads } from './validation.js'

/** A call goes on alone after this many rounds, or if its function spends longer than this on its own work. */
const maxRounds = 3
const maxSharedRunMs = 250

/** What all calls of a client have in common. */
export interface CoordinatorContext extends ClientContext, ContenderOptions {
  readonly awaitWithin: AwaitWithin
  readonly sender: OperationSender
  readonly shardsByGroup: ScanSource['shardsByGroup']
  readonly twoPhaseCommit: TwoPhaseCommit
  readonly queues: CommitQueues
  readonly turns: Turns
  readonly window: CallWindow
}

export class ClusterCoordinator implements Coordinator {
  readonly #context: CoordinatorContext
  readonly #remaining: Remaining
  readonly #sharedKey: string | undefined
  readonly #timeoutMs: number
  #window: WindowCall
  #hasSentCommit = false

  // The state of a sharing call.
  #queued: QueuedCall | null = null
  /** The round in which it is this call's turn. */
  #round: Round | null = null
  /** Whether the turn began after the function's last run, which is therefore to be repeated in it. */
  #isTurnUnused = false
  #roundsLeft: number
  /** The part of the window's `ownMs` that belongs to earlier runs of the function. */
  #earlierOwnMs = 0

  // The state of a call that goes on alone: its position among this client's calls, and its reservation at the leaders.
  #localTurn: Turn | null = null
  #contender: Contender | null = null

  constructor(context: CoordinatorContext, remaining: Remaining, { timeoutMs, readOnly, sharedKey }: CallOptions) {
    this.#context = context
    this.#remaining = remaining
    this.#sharedKey = sharedKey
    this.#roundsLeft = readOnly ? 0 : maxRounds
    this.#timeoutMs = timeoutMs
    this.#window = this.#enterWindow()
  }

  #enterWindow(): WindowCall {
    const { window, awaitWithin } = this.#context
    return window.begin(this.#timeoutMs, (admitted) =>
      awaitWithin(admitted, this.#remaining, 'the earlier transactions of this process had finished'),
    )
  }

  start(): Promise<void> | null {
    if (!isClusterReady(this.#context)) return this.#awaitCluster()
    if (this.#sharedKey === undefined) return null
    // The key is known to be contended, so the call joins its queue at once, as if it had read and written the key.
    const key = { name: this.#sharedKey, revision: 0, value: null, expiry: undefined }
    return this.#join({ reads: [key], writes: [key], ranges: [] }, 0)
  }

  /** The call's timing begins again afterwards. Otherwise the wait would count as a function too slow to share. */
  async #awaitCluster(): Promise<void> {
    await awaitCluster(this.#context, this.#remaining)
    this.#window.end()
    this.#window = this.#enterWindow()
  }

  needsCommit(footprint: AttemptFootprint): boolean {
    if (this.#round === null || footprint.reads.length === 0) return false
    const isSingleFreshRead = this.#sharedKey !== undefined && footprint.reads.length === 1
    return !isSingleFreshRead || hasPredictions(footprint)
  }

  read(key: Uint8Array): Promise<KeyState> {
    return this.#round === null ? this.#fetch(key) : this.#readInRound(this.#round, key)
  }

  async #readInRound({ states }: Round, key: Uint8Array): Promise<KeyState> {
    const name = toLatin1(key)
    const state = states.get(name) ?? (await this.#fetch(key))
    // Another call may have added a prediction during the fetch.
    if (!states.has(name)) states.set(name, state)
    return state
  }

  #fetch(key: Uint8Array): Promise<KeyState> {
    return this.#window.send(() => this.#context.queues.read(key, this.#remaining))
  }

  scan(options: ScanOptions, onPage: (position: PagePosition) => void): AsyncIterable<KeyValue> {
    return scanGroups(options, this.#scanSource(onPage))
  }

  count(options: ScanOptions, onPage: (position: PagePosition) => void): Promise<number> {
    return countGroups(options, this.#scanSource(onPage))
  }

  #scanSource(onPage: (position: PagePosition) => void): ScanSource {
    const { limits, shardsByGroup, sender, router } = this.#context
    const fetch: ScanSource['fetch'] = async (group, wanted) => {
      const request = { ...wanted, asksExpiry: router.protocolVersion >= expiryRuleVersion }
      const query = { group, consistency: Consistency.tracked, onPosition: undefined }
      const page = await this.#window.send(() => sender.send(new ScanOperation(query, request), this.#remaining()))
      onPage({ group, index: page.appliedIndex, shards: request.shards!, isPermanent: page.isPermanent })
      return page
    }
    return { limits, shardsByGroup, fetch }
  }

  async validate(footprint: AttemptFootprint): Promise<Conflict | null> {
    // Only a commit can check a prediction.
    if (hasPredictions(footprint)) return { name: undefined, mustRunAlone: true }
    return this.#window.send(() => validateReads(this.#context.requests, footprint, null, this.#remaining))
  }

  commit(footprint: AttemptFootprint, runMs: number): Promise<Conflict | Committed> {
    return this.#window.send(() => this.#commit(footprint, runMs))
  }

  /** All waits are in this method, because each further asynchronous step would cost every commit a promise. */
  async #commit(footprint: AttemptFootprint, runMs: number): Promise<Conflict | Committed> {
    const { twoPhaseCommit, awaitWithin } = this.#context
    if (footprint.writes.some(({ lease }) => lease)) await twoPhaseCommit.registerLeases(footprint, this.#remaining)

    const contendedKey = this.#keyToQueueFor(footprint, runMs)
    if (contendedKey !== undefined) {
      // If the call ends while it waits, its next step reports that, with the key.
      await this.#join(footprint, runMs).catch(() => {})
      const conflict = this.#checkAfterJoining(footprint, contendedKey)
      if (conflict !== null) return conflict
    }

    const round = this.#round
    if (round !== null && this.#fitsRound(footprint)) {
      const conflict = this.#addToRound(round, footprint)
      if (conflict !== null) return conflict
      await awaitWithin(round.closed.promise, this.#remaining, 'the commit was sent')
    } else {
      this.#queued?.end()
    }

    this.#hasSentCommit = true
    const ticket = (round ?? this.#contender)?.ticket ?? null
    try {
      const verdict = await twoPhaseCommit.commit(footprint, ticket, this.#remaining)
      if (round !== null && 'name' in verdict) round.hasConflict = true
      return verdict
    } catch (error) {
      // A commit without writes has no effect, whatever its outcome.
      if (footprint.writes.length === 0 && error instanceof OutcomeUnknownError) return { name: undefined }
      throw error
    }
  }

  /** Returns a key whose queue the call should join first, because its commit would conflict with that queue's. */
  #keyToQueueFor(footprint: Footprint, runMs: number): string | undefined {
    if (this.#round !== null) return undefined
    const name = this.#contendedKey(footprint)
    return name !== undefined && this.#mayShare(footprint, runMs) ? name : undefined
  }

  /** Checks a run from before the call's turn. If its reads are outdated, the call keeps the turn for the next run. */
  #checkAfterJoining(footprint: AttemptFootprint, contendedKey: string): Conflict | null {
    if (this.#round === null) return { name: contendedKey }
    const name = this.#round.findChange(footprint)
    if (name === undefined) return null
    this.#isTurnUnused = true
    return { name }
  }

  /** Shows a run's writes to the later calls and ends the turn, unless the run has a conflict within the round. */
  #addToRound(round: Round, footprint: AttemptFootprint): Conflict | null {
    // Functions run side by side if their last runs had no conflict, but this time they may have used other keys.
    const name = round.findChange(footprint)
    if (name !== undefined) return { name }
    round.add(footprint)
    this.#queued!.ran.resolve(true)
    return null
  }

  async awaitTurn(footprint: AttemptFootprint, attemptMs: number, runMs: number): Promise<void> {
    if (this.#isTurnUnused) {
      this.#isTurnUnused = false
      return
    }
    this.#round = null
    // A call that only reads joins a queue, but does not start one: its client may not be allowed to commit.
    const hasQueue = this.#hasSentCommit || this.#contendedKey(footprint) !== undefined
    if (hasQueue && this.#mayShare(footprint, runMs)) return this.#join(footprint, runMs)
    this.#queued?.end()
    if (this.#sharedKey !== undefined) throw notShared
    this.#roundsLeft = 0
    return this.#awaitTurnAlone(this.#expectedFootprint(footprint, runMs), attemptMs)
  }

  /** If a round has stopped the function before its writes, the run before shows better what it needs. */
  #expectedFootprint(last: Footprint, runMs: number): Footprint {
    const wasStopped = !Number.isFinite(runMs) && last.writes.length === 0
    return wasStopped && this.#queued !== null ? this.#queued.footprint : last
  }

  async #awaitTurnAlone(footprint: Footprint, attemptMs: number): Promise<void> {
    const { turns, twoPhaseCommit, awaitWithin } = this.#context
    const access = twoPhaseCommit.accessOf(footprint)
    if (footprint.writes.length > 0) this.#localTurn ??= turns.join(withoutSums(access))
    if (this.#localTurn?.waiting) {
      // The call ahead may be waiting for what this one has reserved for an earlier run without writes.
      this.#contender?.release()
      await awaitWithin(this.#localTurn.waiting, this.#remaining, 'the earlier calls had finished')
    }
    this.#contender ??= new Contender(this.#context)
    await this.#contender.awaitTurn(access, attemptMs, this.#remaining)
    this.#localTurn?.endAfter(holdMsFor(attemptMs))
  }

  #contendedKey(footprint: Footprint): string | undefined {
    const { queues } = this.#context
    if (queues.isEmpty) return undefined
    return [...footprint.reads, ...withoutSums(footprint).writes].find(({ name }) => queues.has(name))?.name
  }

  #mayShare(footprint: Footprint, runMs: number): boolean {
    // Waiting for admission and for reads does not count: it is longest in a burst, when sharing is needed most.
    const isQuick = Number.isFinite(runMs) && this.#window.ownMs() - this.#earlierOwnMs <= maxSharedRunMs
    return this.#roundsLeft > 0 && isQuick && this.#fitsRound(footprint)
  }

  /** A scan would not see the writes of the round, and a prediction cannot be prepared in another group. */
  #fitsRound(footprint: Footprint): boolean {
    const { requests, router } = this.#context
    const groups = [...footprint.reads, ...footprint.writes].map(({ name }) => router.groupOf(requests.shardOf(name)))
    const isInOneGroup = groups.every((group) => group === groups[0])
    return isInOneGroup && footprint.ranges.length === 0 && bytesOf(footprint) <= maxRoundBytes / 4
  }

  /** Leaves the current round, if any, and resolves when the call has its turn in the next one. */
  #join(footprint: Footprint, runMs: number): Promise<void> {
    const { queues, awaitWithin } = this.#context
    return this.#window.send(async () => {
      this.#roundsLeft--
      this.#earlierOwnMs = this.#window.ownMs()
      this.#queued?.end()
      this.#queued = new QueuedCall(footprint, Math.min(runMs, maxSharedRunMs), this.#sharedKey !== undefined)
      queues.join(this.#queued)
      this.#round = await awaitWithin(this.#queued.turn.promise, this.#remaining, 'the earlier calls had finished')
    })
  }

  end(): void {
    this.#queued?.end()
    this.#contender?.release()
    this.#localTurn?.end()
    this.#window.end()
  }
}
