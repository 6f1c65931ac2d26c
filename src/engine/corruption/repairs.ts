/**
 * Repairs keeps track of the node's corrupt states, and rebuilds them from sound replicas.
 *
 * A replica with a corrupt state still has a sound log, so it keeps its incarnation, and goes on voting and
 * acknowledging. It stops serving, hands over its leadership, stages another member's Raft snapshot beside its state,
 * and restarts on that Raft snapshot (docs/internals/failure-handling.md).
 *
 * Invariants:
 * 1. A corrupt state is marked durably. The mark is deleted only after a Raft snapshot has replaced the state.
 * 2. A corrupt state serves requests only as the last copy: when every other member has responded that it has no better
 *    one. It never sends a Raft snapshot.
 * 3. A state is deleted only after its replacement is durable, or together with the whole state database
 *    (database-replacement.ts).
 */

import { inBackground } from '../../base/background.js'
import { ControlLoop } from '../../base/control-loop.js'
import { CorruptionError, storageFailure, UnavailableError } from '../../base/errors.js'
import type { NodeId } from '../../base/node-id.js'
import { backoff } from '../../base/retry.js'
import type { NodeContext } from '../../transport/rpc/node-context.js'
import type { DataDirectory } from '../directory/data-directory.js'
import type { DiskWatch } from '../disk-watch.js'
import type { Host } from '../host.js'
import type { Incarnations } from '../incarnations.js'
import type { RaftSnapshots } from '../raft-snapshots.js'
import type { Replica } from '../replica.js'
import type { CorruptFile } from '../storage/leveldb/database.js'
import { CorruptFileError } from '../storage/leveldb/database.js'
import { CorruptState } from './corrupt-state.js'
import { Damage, readMark, writeMark } from './corruption-marks.js'
import { DatabaseReplacement } from './database-replacement.js'
import { type HealthRequest, handOver, nodesWith, StateHealth, StateSurveys, type Survey } from './state-health.js'
import { affects, errorOfFile, type StateVerifier } from './state-verifier.js'

export interface RepairsOptions extends NodeContext {
  readonly directory: DataDirectory
  readonly host: Host
  readonly raftSnapshots: RaftSnapshots
  readonly incarnations: Incarnations
  readonly hasHeldReplicas: () => boolean
  readonly verifier: StateVerifier
  /** Called once for each state that is found corrupt. */
  readonly disk: Pick<DiskWatch, 'isSuspect'>
  readonly onFound: (group: number, error: CorruptionError) => void
  readonly onRebuilt: (group: number) => void
  readonly onDatabaseReplaced: () => void
  /** Called when a mark cannot be written, which means that the disk is faulty. */
  readonly onFailure: (error: unknown) => void
}

const passIntervalMs = 200
/** The pause between two requests for a Raft snapshot doubles up to this limit. */
const maxAttemptDelayMs = 30_000
/** How long a verification counts for a promise. The asking node may be waiting for those of other groups. */
const promiseAgeMs = 600_000

export class Repairs {
  readonly #options: RepairsOptions
  readonly #states = new Map<number, CorruptState>()
  /** The errors that came from a state, as opposed to a log. */
  readonly #stateErrors = new WeakSet<CorruptionError>()
  /** The groups whose members are being asked. */
  readonly #surveying = new Set<number>()
  readonly #surveys: StateSurveys
  readonly #replacement: DatabaseReplacement
  readonly #loop: ControlLoop

  constructor(options: RepairsOptions) {
    this.#options = options
    this.#loop = new ControlLoop(options.runtime, () => this.#reconcile())
    this.#surveys = new StateSurveys({ ...options, healthOf: (request) => this.#healthOf(request) })
    this.#replacement = new DatabaseReplacement({
      ...options,
      surveys: this.#surveys,
      onReplaced: async (cause) => {
        options.onDatabaseReplaced()
        const error = new CorruptionError(`The state database was set aside: ${cause.message}`)
        await Promise.all(options.incarnations.liveGroups.map((group) => this.#mark(group, Damage.lost, error)))
      },
    })
  }

  /** The corrupt states, by group. */
  get states(): ReadonlyMap<number, CorruptState> {
    return this.#states
  }

  /** Whether the state database has a corrupt file, and is about to be replaced. */
  get isReplacingDatabase(): boolean {
    return this.#replacement.isExpected
  }

  /**
   * Reads the mark of a replica that is about to be loaded. The only member of a group cannot be rebuilt, so it gets a
   * fresh start: an operator may have restored the files, and any damage that remains is found again.
   */
  async loadMark(group: number, isAlone: boolean): Promise<void> {
    const mark = this.#states.has(group) ? undefined : readMark(this.#options.directory.log, group)
    if (mark === undefined) return
    if (isAlone) return writeMark(this.#options.directory.log, group, null)
    const error = new CorruptionError(mark.reason)
    if (mark.damage === Damage.file) this.declareCorruptDatabase(error)
    this.#add(group, new CorruptState(mark.damage, error))
  }

  /** Records that a group's state cannot be loaded. */
  declareLost(group: number, error: CorruptionError): void {
    void this.#mark(group, Damage.lost, error)
  }

  /** Records that a read of a replica's state, or of a checkpoint of it, has failed. */
  report(replica: Replica, error: CorruptionError): void {
    if (replica.stopped) return
    this.#stateErrors.add(error)
    void this.#mark(replica.group, error instanceof CorruptFileError ? Damage.file : Damage.record, error)
  }

  /**
   * Declares that a replica's state differs from that of the nodes `sources`, which form a majority. Resolves to true
   * once the mark is durable, and to false if there is no such replica or it has no other member to be rebuilt from.
   */
  async declareDivergent(
    group: number,
    incarnation: number,
    reason: string,
    sources?: readonly NodeId[],
  ): Promise<boolean> {
    const replica = this.#options.host.replica(group)
    if (replica?.incarnation !== incarnation || replica.stopped) return false
    if (this.#surveys.unanswered(replica).size === 0) return false
    const marked = this.#mark(group, Damage.divergent, new CorruptionError(reason))
    this.#states.get(group)!.sources = sources
    await marked
    return true
  }

  /** Declares the files that a verification of the state database has found corrupt. */
  declareCorruptFiles(files: readonly CorruptFile[]): void {
    // The verification has already replaced a damaged write-ahead log with the contents of the write buffer.
    for (const file of files.filter((each) => !each.file.endsWith('.log'))) {
      const error = errorOfFile(file)
      for (const replica of this.#running) if (affects(file, replica)) this.report(replica, error)
      // A file that holds no live record must go too, because a compaction would fail on it.
      this.declareCorruptDatabase(error)
    }
  }

  /** Declares that a file of the state database is damaged, without blaming a replica. */
  declareCorruptDatabase(error: CorruptionError): void {
    if (this.#replacement.isWanted) return
    this.#replacement.request(error)
    this.#loop.wakeWithin(0)
  }

  /**
   * Handles a replica that has stopped with an error, and returns whether its state was the cause. It is then restarted
   * from its last flush, because its memory may hold half of an entry.
   */
  recover(replica: Replica, error: unknown): boolean {
    const isFileError = error instanceof CorruptFileError
    if (!isFileError && !(error instanceof CorruptionError && this.#stateErrors.has(error))) return false
    const { group } = replica
    void this.#mark(group, isFileError ? Damage.file : Damage.record, error)
    this.#states.get(group)!.stopAt(replica.appliedIndex)
    this.#options.incarnations.restart(group)
    return true
  }

  /** Deletes the mark of a group whose state was replaced or deleted. */
  async forget(group: number): Promise<void> {
    const { directory } = this.#options
    if (readMark(directory.log, group) === undefined && !this.#states.has(group)) return
    await writeMark(directory.log, group, null)
    this.#states.delete(group)
    this.cleanUp()
  }

  /** Deletes the database that was set aside, once every state has been rebuilt. All replicas must have been loaded. */
  cleanUp(): void {
    if (this.#states.size === 0) inBackground(this.#options.directory.removeReplacedState())
  }

  /** Marks a state in memory at once, and resolves when the mark is durable. It never rejects. */
  async #mark(group: number, damage: Damage, error: CorruptionError): Promise<void> {
    if (error instanceof CorruptFileError) this.declareCorruptDatabase(error)
    const known = this.#states.get(group)
    if (known === undefined) this.#add(group, new CorruptState(damage, error))
    else {
      // The last copy tells each caller about the record that the caller needed.
      if (known.isLastCopy || damage > known.damage) known.error = error
      if (damage <= known.damage) return
      known.damage = damage
      if (damage === Damage.divergent) known.isLastCopy = false
    }
    const { directory, onFailure } = this.#options
    await writeMark(directory.log, group, { damage, reason: error.message }).catch((cause: unknown) => {
      if (!this.#loop.signal.aborted) onFailure(storageFailure('The data directory', cause))
    })
  }

  #add(group: number, state: CorruptState): void {
    const { host, raftSnapshots, onFound } = this.#options
    this.#states.set(group, state)
    const replica = host.replica(group)
    state.isLastCopy = replica !== undefined && this.#isLastCopy(replica, state, this.#surveys.unanswered(replica))
    inBackground(raftSnapshots.stop(group))
    // Waiting watches would otherwise be answered only at their timeout.
    if (!state.isLastCopy) replica?.machine.watches.end('stopped')
    this.#loop.wakeWithin(0)
    onFound(group, state.error)
  }

  get #running(): Replica[] {
    return this.#options.host.replicas.filter(({ stopped }) => !stopped)
  }

  #healthOf({ group, minIndex, wantsPromise }: HealthRequest): StateHealth {
    const { host, incarnations, verifier } = this.#options
    const replica = host.replica(group)
    if (replica === undefined || replica.stopped) {
      if (!incarnations.liveGroups.includes(group)) return StateHealth.useless
      throw new UnavailableError(`The replica of group ${group} is restarting`)
    }
    if (replica.core.lastIndex < minIndex) return StateHealth.useless
    const state = this.#states.get(group)
    if (state !== undefined) return state.isReadable ? StateHealth.readable : StateHealth.useless
    // A Raft snapshot contains only what has been flushed.
    replica.flushSoon()
    if (!wantsPromise || replica.appliedIndex < minIndex) return StateHealth.sound
    if (this.#options.disk.isSuspect) return StateHealth.undecided
    if (verifier.isVerified(replica, 'records', promiseAgeMs))
      return this.#replacement.isRunning ? StateHealth.undecided : StateHealth.kept
    // The verifier reports damage itself, and the next request tries again after any other failure.
    verifier.verify(replica, 'records').catch(() => {})
    return StateHealth.undecided
  }

  #reconcile(): void {
    if (this.#states.size === 0 && !this.#replacement.isWanted) return
    for (const replica of this.#running)
      if (this.#states.has(replica.group) && !this.#surveying.has(replica.group)) inBackground(this.#advance(replica))
    inBackground(this.#replacement.attempt())
    this.#loop.wakeWithin(passIntervalMs)
  }

  /** Takes the next step for a corrupt replica. */
  async #advance(replica: Replica): Promise<void> {
    const { group } = replica
    const state = this.#states.get(group)!
    if (state.verification === 'due') inBackground(this.#verifyFiles(replica, state))
    this.#surveying.add(group)
    const survey = await this.#surveys.run(replica, {
      // Callers wait for the next leader, so this must not wait for a node that is down.
      onResponse: (node, health) => {
        if (health >= StateHealth.sound) inBackground(handOver(replica, [node]))
      },
    })
    this.#surveying.delete(group)
    if (replica.stopped || this.#loop.signal.aborted) return
    state.isLastCopy = this.#isLastCopy(replica, state, survey)
    const sound = nodesWith(survey, StateHealth.sound)
    if (sound.length === 0 && !state.isReadable) await handOver(replica, nodesWith(survey, StateHealth.readable))
    if (sound.length === 0) return
    if (!state.hasHadSource) this.#replacement.reconsider()
    state.hasHadSource = true
    // The nodes of the majority may have left the group since.
    if (state.sources?.every((node) => !survey.has(node))) state.sources = undefined
    if (state.verification === 'done' && !this.#replacement.isExpected) this.#fetchRaftSnapshot(replica, state, sound)
  }

  /** Finds out whether the damage is in a file, which a Raft snapshot in the same database would not remove. */
  async #verifyFiles(replica: Replica, state: CorruptState): Promise<void> {
    state.verification = 'running'
    // The verifier reports damage itself.
    await replica.verify('files').catch(() => {})
    state.verification = replica.stopped ? 'due' : 'done'
  }

  #isLastCopy({ core, member }: Replica, state: CorruptState, survey: Survey): boolean {
    if (state.damage === Damage.divergent || !core.configuration.voters.includes(member)) return false
    const better = state.isReadable ? StateHealth.sound : StateHealth.readable
    // A member that goes down after it has responded does not take the last copy out of service.
    return [...survey.values()].every((health) => (health === null ? state.isLastCopy : health < better))
  }

  #fetchRaftSnapshot(replica: Replica, state: CorruptState, sound: readonly NodeId[]): void {
    const { runtime, raftSnapshots, incarnations, onRebuilt } = this.#options
    const { group } = replica
    const sources = sound.filter((node) => state.sources?.includes(node) ?? true)
    const nowMs = runtime.nowMs()
    if (sources.length === 0 || nowMs < state.nextAttemptMs || raftSnapshots.receiving(group) !== undefined) return
    state.nextAttemptMs = nowMs + backoff(state.attempts, passIntervalMs, maxAttemptDelayMs)
    raftSnapshots.fetchReplacement(replica, sources[state.attempts++ % sources.length]!, () =>
      incarnations.restart(group, async () => {
        await this.forget(group)
        onRebuilt(group)
      }),
    )
  }

  /** Starts no further work. */
  close(): void {
    this.#loop.close()
  }
}
