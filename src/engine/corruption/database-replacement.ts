/**
 * DatabaseReplacement gets rid of a damaged file by replacing the whole state database with an empty one. LevelDB could
 * delete the file only by compacting it, which may fail for good or abort the process.
 *
 * Invariants:
 * 1. The database is replaced only if, for every group, another node has just verified its copy and is keeping it.
 * 2. A node promises nothing from the moment at which it asks the others. Of several nodes with damaged files, at least
 *    one therefore keeps each group's state.
 */
import type { CorruptionError } from '../../base/errors.js'
import { jitter } from '../../base/retry.js'
import type { Runtime } from '../../base/runtime.js'
import type { DataDirectory } from '../directory/data-directory.js'
import type { Host } from '../host.js'
import type { Incarnations } from '../incarnations.js'
import { handOver, nodesWith, StateHealth, type StateSurveys } from './state-health.js'

export interface DatabaseReplacementOptions {
  readonly directory: DataDirectory
  readonly runtime: Runtime
  readonly host: Host
  readonly incarnations: Incarnations
  readonly surveys: StateSurveys
  /** Called when the database is empty, before the replicas are loaded again. */
  readonly onReplaced: (cause: CorruptionError) => Promise<void>
  /** Whether the database holds states of an old copy, for which no other node has promised anything. */
  readonly hasHeldReplicas: () => boolean
}

/** The longest pause before the next attempt while other nodes are verifying, and after they have declined. */
const undecidedDelayMs = 400
const declinedDelayMs = 10_000

export class DatabaseReplacement {
  readonly #options: DatabaseReplacementOptions
  /** Why the database should be replaced; null if it should not. */
  #cause: CorruptionError | null = null
  #isRunning = false
  #wasDeclined = false
  #nextAttemptMs = 0

  constructor(options: DatabaseReplacementOptions) {
    this.#options = options
  }

  request(cause: CorruptionError): void {
    if (this.#options.directory.canReplaceState) this.#cause ??= cause
  }

  /** Makes the next attempt due, because a node has become reachable that the last attempt may have missed. */
  reconsider(): void {
    this.#wasDeclined = false
    this.#nextAttemptMs = 0
  }

  get isWanted(): boolean {
    return this.#cause !== null
  }

  get isRunning(): boolean {
    return this.#isRunning
  }

  /** Whether the database is likely to be replaced soon, so that a Raft snapshot should not be written to it. */
  get isExpected(): boolean {
    return this.#isRunning || (this.isWanted && !this.#wasDeclined)
  }

  /** Makes an attempt if one is due. */
  async attempt(): Promise<void> {
    const { runtime, host, incarnations, surveys, directory, onReplaced } = this.#options
    const cause = this.#cause
    if (cause === null || this.#isRunning || runtime.nowMs() < this.#nextAttemptMs) return
    this.#isRunning = true
    let delayMs = undecidedDelayMs
    try {
      const { replicas } = host
      const responses = await Promise.all(replicas.map((replica) => surveys.run(replica, { wantsPromise: true })))
      const keepers = responses.map((survey) => nodesWith(survey, StateHealth.kept))
      this.#wasDeclined = responses.some((survey) => nodesWith(survey, StateHealth.undecided).length === 0)
      if (this.#wasDeclined) delayMs = declinedDelayMs
      const isCovered = (group: number) => replicas.some((each, at) => each.group === group && keepers[at]!.length > 0)
      const isSafe = () => incarnations.liveGroups.every(isCovered) && !this.#options.hasHeldReplicas()
      if (!isSafe()) return
      await Promise.all(replicas.map((replica, at) => handOver(replica, keepers[at]!)))
      await incarnations.restartAll(async () => {
        // A group may have been created here in the meantime.
        if (!isSafe()) return
        await directory.replaceState()
        await onReplaced(cause)
        this.#cause = null
        this.#wasDeclined = false
      })
    } finally {
      this.#isRunning = false
      // The delay is random, because two nodes that ask at the same time obstruct each other.
      this.#nextAttemptMs = runtime.nowMs() + jitter(runtime, delayMs, 0, 1)
    }
  }
}
