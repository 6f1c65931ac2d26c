/**
 * DigestJob is one replica's part in one comparison. It verifies the node's files, holds a checkpoint, applies the log
 * to it up to the common index, and computes the digest. The caller starts each step with a request.
 *
 * Invariants:
 * 1. A digest is that of the state at exactly the requested index. If the replica cannot produce that state, the
 *    outcome is `none`.
 * 2. A failed read makes the outcome `corrupt` only if the replica is still running. One that is being removed or
 *    rebuilt may fail to read anything.
 * 3. The checkpoint and the log are released before the outcome is reported.
 */
import { CorruptionError, messageOf, UnavailableError } from '../../base/errors.js'
import { pollUntil, retry } from '../../base/retry.js'
import type { Runtime } from '../../base/runtime.js'
import { sharedController, whenAborted } from '../../base/signals.js'
import { Waiters } from '../../base/waiting.js'
import type { HeldState } from '../raft-snapshots.js'
import { ReplayedState } from '../replayed-state.js'
import type { Replica } from '../replica.js'
import { type DigestRequest, type DigestResponse, type DigestResult, DigestStep } from './digest-messages.js'
import type { FileVerification } from './file-verification.js'
import { digestState, pageBytes } from './state-digest.js'

/** How long a replica may take to apply and flush an index that another replica has reached, or to get a checkpoint. */
const catchUpMs = 10_000
const catchUpPollMs = 10
const checkpointRetryMs = 250
/** The most bytes of log entries that are applied on top of the checkpoint. Their changes stay in memory. */
const maxReplayBytes = 32 * 1024 * 1024
const replaySliceMs = 1
/** A request waits this long for its step to end, and is then answered with the progress. */
const responseMs = 500
/** A digest ends when less than this, and less than this share of the disk, is free, and it is still falling. */
const minFreeBytes = 2 * 1024 ** 3
const minFreeShare = 0.1
/** Free space counts as falling below this share of what the digest began with. */
const minRemainingShare = 0.75
const diskCheckIntervalMs = 1000

/** What a job needs from the `DigestService`. */
export interface DigestEnvironment {
  readonly runtime: Runtime
  /** The number of shards in the cluster. */
  readonly shards: number
  readonly files: FileVerification
  /** Holds a new checkpoint. Rejects with a transient error if there is no capacity for it. */
  hold(group: number): Promise<HeldState>
  /** Waits after work that read `bytes` and took `workMs`. */
  rest(work: { bytes: number; workMs: number; isUrgent: boolean }, signal: AbortSignal): Promise<void>
  /** Describes why a group has no running replica on this node. */
  absenceOf(group: number): DigestResult
}

export class DigestJob {
  /** Resolves when the job has ended and released everything. It never rejects. */
  readonly ended: Promise<void>
  readonly #environment: DigestEnvironment
  readonly #replica: Replica
  readonly #controller = sharedController()
  #step: DigestStep = DigestStep.verify
  /** Set while the current step is complete and the next one has not been requested. */
  #ready: { readonly index: () => number; readonly proceed: (index: number) => void } | null = null
  #result: DigestResult | null = null
  /** The requests that wait for the current step to end. */
  readonly #waiters = new Waiters()
  #isUrgent = false
  #bytes = 0
  #fraction = 0
  #workingSinceMs: number

  constructor(environment: DigestEnvironment, replica: Replica, { checkId, isUrgent }: DigestRequest) {
    this.#environment = environment
    this.#replica = replica
    this.#isUrgent = isUrgent
    this.#workingSinceMs = environment.runtime.nowMs()
    this.ended = this.#run(checkId)
      .catch((error: unknown) => this.#resultOfFailure(error))
      .then((result) => {
        this.#result = result
        this.#waiters.wakeAll()
      })
  }

  /** Starts the requested step if it is the next one, and responds when it has ended or after a short time. */
  async respond({ step, index, isUrgent }: DigestRequest): Promise<DigestResponse> {
    this.#isUrgent = isUrgent
    if (step === this.#step + 1 && this.#ready !== null) {
      this.#step = step
      this.#ready.proceed(index)
      this.#ready = null
    }
    if (this.#result === null && this.#ready === null) await this.#waiters.wait(this.#environment.runtime, responseMs)
    if (step !== this.#step && this.#result?.outcome !== 'corrupt' && this.#result?.outcome !== 'none')
      return { outcome: 'none', reason: 'The steps of the digest were requested out of order' }
    if (this.#result !== null) return this.#result
    if (this.#ready !== null) return { outcome: 'ready', index: this.#ready.index() }
    return { outcome: 'working', fraction: this.#fraction, bytes: this.#bytes }
  }

  cancel(): void {
    this.#controller.abort(new UnavailableError('The digest was cancelled'))
  }

  async #run(checkId: string): Promise<DigestResult> {
    const { runtime, shards, files } = this.#environment
    const replica = this.#replica
    const { group, incarnation } = replica
    this.#checkRunning()
    const warnings = await files.run(checkId, group, (bytes) => this.#pace(bytes))
    const reason = files.takeFinding(checkId, group)
    if (reason !== undefined) return { outcome: 'corrupt', reason }
    const minIndex = await this.#awaitNextStep(() => replica.appliedIndex)
    const held = await this.#hold(minIndex)
    try {
      const checkDiskSpace = await watchDiskSpace(held)
      const index = await this.#awaitNextStep(() => held.index)
      const state = await ReplayedState.open({ checkpoint: held.checkpoint, group, runtime })
      await this.#replay(state, index)
      held.releaseLog()
      let diskCheckMs = runtime.nowMs() + diskCheckIntervalMs
      const pace = async (bytes: number, fraction: number) => {
        this.#fraction = fraction
        if (runtime.nowMs() >= diskCheckMs) {
          diskCheckMs = runtime.nowMs() + diskCheckIntervalMs
          await checkDiskSpace()
        }
        // A page of small records is as much work as one of large records.
        return this.#pace(bytes, Math.max(bytes, pageBytes))
      }
      return { outcome: 'digest', incarnation, warnings, ...(await digestState({ state, group, shards, pace })) }
    } finally {
      held.close()
    }
  }

  #resultOfFailure(error: unknown): DigestResult {
    const replica = this.#replica
    if (replica.stopped) return this.#environment.absenceOf(replica.group)
    if (replica.corruption !== null) return { outcome: 'corrupt', reason: replica.corruption.error.message }
    if (!(error instanceof CorruptionError) || error.code === 'WRONG_PROTOCOL')
      return { outcome: 'none', reason: messageOf(error) }
    replica.reportCorruption(error)
    return { outcome: 'corrupt', reason: error.message }
  }

  /** Flushes the state at `minIndex` or later, and holds a checkpoint of it. */
  async #hold(minIndex: number): Promise<HeldState> {
    const { runtime } = this.#environment
    const replica = this.#replica
    const { signal } = this.#controller
    await this.#catchUp(minIndex, () => replica.appliedIndex)
    await this.#catchUp(minIndex, () => {
      if (replica.flushedIndex < minIndex) replica.flushSoon()
      return replica.flushedIndex
    })
    const { flushedIndex } = replica
    const retries = { runtime, signal, idempotent: true, delayMs: checkpointRetryMs, timeoutMs: catchUpMs }
    const held = await retry(retries, () => this.#environment.hold(replica.group))
    if (held.index >= flushedIndex) return held
    held.close()
    throw new CorruptionError(
      `The state of group ${replica.group} was written up to index ${flushedIndex}, but its files end at index ${held.index}`,
    )
  }

  async #replay(state: ReplayedState, index: number): Promise<void> {
    const { runtime } = this.#environment
    const replica = this.#replica
    if (state.index > index) throw new UnavailableError(`The replica's checkpoint is later than index ${index}`)
    await this.#catchUp(index, () => replica.core.commitIndex)
    let bytes = 0
    const isReached = await state.advanceTo(index, {
      read: async (...range) => {
        const entries = await replica.readCommitted(...range).catch((cause: unknown) => {
          // The state is not to blame. The next verification of the files deals with a corrupt entry.
          throw new UnavailableError(messageOf(cause), 'UNAVAILABLE', { cause })
        })
        for (const { data } of entries) bytes += data.length
        if (bytes <= maxReplayBytes) return entries
        throw new UnavailableError(`The replica's checkpoint is too far behind index ${index}`)
      },
      pace: () => this.#pace(0),
      isPaceDue: () => runtime.nowMs() - this.#workingSinceMs >= replaySliceMs,
    })
    if (!isReached)
      throw new UnavailableError(`The replica's log no longer has the entries from index ${state.index + 1} on`)
  }

  /** Waits until `reached` returns at least `index`. */
  async #catchUp(index: number, reached: () => number): Promise<void> {
    const { runtime } = this.#environment
    const polling = { runtime, delayMs: catchUpPollMs, timeoutMs: catchUpMs, signal: this.#controller.signal }
    const isReached = await pollUntil(polling, () => {
      this.#checkRunning()
      return reached() >= index
    })
    if (!isReached)
      throw new UnavailableError(`The replica is behind: it did not reach index ${index} within ${catchUpMs} ms`)
    this.#workingSinceMs = runtime.nowMs()
  }

  async #pace(bytes: number, costBytes = bytes): Promise<void> {
    const { runtime } = this.#environment
    this.#bytes += bytes
    const workMs = runtime.nowMs() - this.#workingSinceMs
    await this.#environment.rest({ bytes: costBytes, workMs, isUrgent: this.#isUrgent }, this.#controller.signal)
    this.#checkRunning()
    this.#workingSinceMs = runtime.nowMs()
  }

  #checkRunning(): void {
    this.#controller.signal.throwIfAborted()
    const { stopped, corruption } = this.#replica
    if (stopped || corruption !== null) throw new UnavailableError('The replica has stopped or is corrupt')
  }

  /** Reports that the current step is complete, and resolves to the index in the request for the next one. */
  #awaitNextStep(index: () => number): Promise<number> {
    this.#checkRunning()
    const { signal } = this.#controller
    return new Promise((resolve, reject) => {
      const unsubscribe = whenAborted(signal, () => reject(signal.reason))
      const proceed = (next: number) => {
        unsubscribe()
        resolve(next)
      }
      this.#ready = { index, proceed }
      this.#waiters.wakeAll()
    })
  }
}

/**
 * A checkpoint keeps the tables that LevelDB replaces, and all replicas hold one at the same time. A check must not
 * fill their disks, but it may run on disks that are full already. Resolves to a function that rejects if it must end.
 */
async function watchDiskSpace({ checkpoint }: HeldState): Promise<() => Promise<void>> {
  const start = await checkpoint.diskSpace?.()
  if (start === undefined) return async () => {}
  const floorBytes = Math.min(minFreeBytes, minFreeShare * start.totalBytes, minRemainingShare * start.freeBytes)
  return async () => {
    const { freeBytes } = await checkpoint.diskSpace!()
    if (freeBytes >= floorBytes) return
    throw new UnavailableError(
      `The node's disk is filling up and has only ${freeBytes} bytes of free disk space, so it ended its digest: make space, or check while less is written`,
    )
  }
}
