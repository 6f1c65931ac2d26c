/**
 * WorkerJob is a worker node's state for one job: its coordinator, its attempts and their outputs.
 *
 * Invariants:
 * 1. A job belongs to the first node that sent work for it, or to the node that took it over with the highest epoch.
 * 2. A message from an older session is refused. A message from a newer session discards all work of the older one.
 * 3. A job ends when nothing has been heard from its coordinator for too long.
 * 4. After `close`, nothing of the job is left on this node. After `leave`, only a detached job's finished attempts
 *    are.
 * 5. Attempts that a previous incarnation of the node persisted are in session 0 and have no coordinator. A coordinator
 *    that takes the job over gets them, and any other coordinator discards them.
 * 6. A copy is either complete or leaves nothing behind. No copy is in flight once another coordinator has taken over.
 */

import { createHash } from 'node:crypto'
import { rm } from 'node:fs/promises'
import { warnOfFailure } from '../../base/background.js'
import { QuorateError } from '../../base/errors.js'
import { sharedController } from '../../base/signals.js'
import { valueToBytes } from '../../base/values/value-codec.js'
import type { Sender } from '../../transport/rpc/messenger.js'
import type { ObjectAccess } from '../objects/object-access.js'
import { type HeldAttempt, maxConcurrentCopies } from '../protocol/record-messages.js'
import type { MapWork, Outcome } from '../protocol/task-messages.js'
import { collect } from './collect.js'
import type { FetchContext } from './fetch.js'
import { outputFilesOf, persistAttempt } from './persisted-attempts.js'
import { type AttemptName, attemptKey, type MemoryBudget, TaskOutputs } from './task-outputs.js'

interface RunningAttempt extends AttemptName {
  readonly controller: AbortController
  readonly done: Promise<void>
  readonly input: Uint8Array
  /** Whether the attempt ran on the coordinator's node, and its output is being fetched from there. */
  readonly isCopy: boolean
}

/**
 * A digest that identifies the input of a map, and the partitioning of its output, within a job. It covers the names of
 * the input's fields, and persisted attempts store it. It changes when the job starts over.
 */
export function digestOfWork(work: MapWork | { readonly kind: 'reduce' }, restarts = 0): Uint8Array {
  // Fields without a value are left out, because they are not sent.
  const input = work.kind === 'map' && [
    Object.entries(work.input).filter(([, value]) => value !== undefined),
    work.splitPoints,
  ]
  return createHash('sha256')
    .update(valueToBytes(restarts === 0 ? input : [input, restarts]))
    .digest()
}

export class WorkerJob {
  readonly id: string
  coordinator: Sender
  readonly outputs: TaskOutputs
  /** The key prefix of the job's output, if that is in the store. */
  readonly outputPrefix: Uint8Array | undefined
  readonly isDetached: boolean
  session: number
  #epoch = 1
  /** Whether this node can read the coordinator's input files directly. It is true until an attempt fails to. */
  canReadInputFiles = true
  /** The job's attempts share it, and with it the cached credentials. */
  objects: ObjectAccess | undefined
  /** Set once an attempt has failed to read from S3. Later ones do not try. */
  objectProblem: string | undefined
  /** The tasks whose process has died on this node at an unknown position. Their next attempts here are traced. */
  readonly tracedTasks = new Set<string>()
  #lastHeardMs: number
  #overdueChecks = 0
  readonly #attempts = new Map<string, RunningAttempt>()
  /** The finished attempts whose output is on this node, in the form that a new coordinator needs. */
  readonly #finished = new Map<string, HeldAttempt>()
  readonly #restored = new Set<string>()
  #closed = false
  #clearing: Promise<void> = Promise.resolve()

  constructor(options: {
    id: string
    coordinator: Sender
    session: number
    nowMs: number
    directory: string
    budget: MemoryBudget
    outputPrefix: Uint8Array | undefined
    isDetached: boolean
  }) {
    this.isDetached = options.isDetached
    this.id = options.id
    this.coordinator = options.coordinator
    this.session = options.session
    this.#lastHeardMs = options.nowMs
    this.outputPrefix = options.outputPrefix
    this.outputs = new TaskOutputs(options.directory, options.budget)
  }

  /** Resolves once the attempts of earlier sessions are gone. */
  get cleared(): Promise<void> {
    return this.#clearing
  }

  get closed(): boolean {
    return this.#closed
  }

  /** The attempts that have started and whose report has not been acknowledged yet. */
  get running(): readonly AttemptName[] {
    return [...this.#attempts.values()].map(({ kind, taskId, attempt }) => ({ kind, taskId, attempt }))
  }

  /** Makes the sender the job's coordinator. */
  async adopt(from: Sender, epoch: number, nowMs: number): Promise<void> {
    if (epoch <= this.#epoch && from.nodeId !== this.coordinator.nodeId)
      throw new QuorateError('NOT_COORDINATOR', `Job ${this.id} is coordinated by another node`, false)
    this.#epoch = Math.max(epoch, this.#epoch)
    this.coordinator = from
    this.session ||= 1
    this.#lastHeardMs = nowMs
    this.#overdueChecks = 0
    await this.#stop(new QuorateError('NOT_COORDINATOR', `Job ${this.id} was taken over`, false), this.#copies)
  }

  get #copies(): RunningAttempt[] {
    return [...this.#attempts.values()].filter(({ isCopy }) => isCopy)
  }

  /**
   * Fetches the output of an attempt from the coordinator's node, at most once. Resolves to whether it is stored here.
   */
  async copy(held: HeldAttempt, context: Omit<FetchContext, 'signal'>): Promise<boolean> {
    if (!this.hasAttempt(held) && this.#copies.length < maxConcurrentCopies)
      await this.start(held, held.input, (signal) => this.#fetch(held, { ...context, signal }), true)
    await this.#attempts.get(attemptKey(held))?.done
    return this.outputs.has(held)
  }

  async #fetch(held: HeldAttempt, context: FetchContext): Promise<void> {
    const { outputs, coordinator, id: jobId } = this
    const files = outputFilesOf(outputs.directory, held)
    try {
      await outputs.ensureDirectory()
      for (const [segment, { path, length }] of files.entries())
        await collect(context, { address: coordinator.address, jobId, name: held, segment, length }, path)
      if (this.isDetached) await persistAttempt(outputs.directory, held)
      await this.restore(held)
    } catch {
      // The files are removed because the same attempt may be copied again.
      await Promise.allSettled(files.map(({ path }) => rm(path, { force: true })))
    }
  }

  /** The attempts that this node is running for the job, or has finished and still holds the output of. */
  get held(): readonly HeldAttempt[] {
    const finished = [...this.#finished.values()].filter((name) => this.outputs.has(name))
    const known = new Set(finished.map(attemptKey))
    const running = [...this.#attempts.values()].filter((name) => !known.has(attemptKey(name)))
    return [
      ...finished,
      ...running.map(({ kind, taskId, attempt, input }) => ({ kind, taskId, attempt, input, outcome: undefined })),
    ]
  }

  /** Records a successful attempt whose output is stored, and persists it if the job is detached. */
  async recordFinished(name: AttemptName, outcome: Outcome): Promise<void> {
    const key = attemptKey(name)
    const input = this.#attempts.get(key)?.input
    if (input === undefined) return
    const held = { ...name, input, outcome }
    if (this.isDetached) await persistAttempt(this.outputs.directory, held)
    this.#finished.set(key, held)
  }

  /** Registers output files that no attempt in this process produced: those of a previous incarnation, or copies. */
  async restore(held: HeldAttempt): Promise<void> {
    const { outputs } = this
    const files = outputFilesOf(outputs.directory, held)
    if (held.outcome?.kind === 'mapped')
      await outputs.storeMap(
        held,
        held.outcome.segments.map((index, at) => ({ data: files[at]!, index })),
      )
    else await outputs.storeReduce(held, files[0] ?? { bytes: new Uint8Array(0) }, files[0]?.length ?? 0)
    this.#finished.set(attemptKey(held), held)
    this.#restored.add(attemptKey(held))
  }

  /** Hard-links an output to `path`. A restored output is refused, because its checksum has to be verified. */
  async link(name: AttemptName, path: string): Promise<boolean> {
    return !this.#restored.has(attemptKey(name)) && this.outputs.link(name, path)
  }

  hasAttempt(name: AttemptName): boolean {
    return this.#attempts.has(attemptKey(name)) || this.outputs.has(name)
  }

  /** Validates the sender and session of a coordinator's message, and records that the coordinator is alive. */
  acceptMessage(from: Sender, session: number | undefined, nowMs: number): void {
    if (this.session === 0) this.coordinator = from
    if (from.nodeId !== this.coordinator.nodeId)
      throw new QuorateError('NOT_COORDINATOR', `Job ${this.id} is coordinated by another node`, false)
    if (session !== undefined && session < this.session)
      throw new QuorateError(
        'STALE_SESSION',
        `Job ${this.id} is in session ${this.session}, but the request is from session ${session}`,
        false,
      )
    this.#lastHeardMs = nowMs
    this.#overdueChecks = 0
    if (session !== undefined && session > this.session) {
      this.session = session
      this.#clearing = this.#clear(
        new QuorateError('STALE_SESSION', 'The coordinator declared this node lost and started a new session', false),
      ).catch(warnOfFailure)
    }
  }

  /**
   * Whether the coordinator has been silent for `timeoutMs`. The first periodic check that finds it overdue still
   * returns false, because after a stall of this process the coordinator's messages may be waiting to be read.
   */
  isAbandoned(nowMs: number, timeoutMs: number): boolean {
    if (nowMs - this.#lastHeardMs < timeoutMs) return false
    return ++this.#overdueChecks > 1
  }

  /** Starts an attempt that this job does not have yet. Resolves when it has ended, and never rejects. */
  start(
    name: AttemptName,
    input: Uint8Array,
    run: (signal: AbortSignal) => Promise<void>,
    isCopy = false,
  ): Promise<void> {
    const key = attemptKey(name)
    const controller = sharedController()
    const { signal } = controller
    const cleared = this.#clearing
    const done = (async () => {
      await cleared
      if (!signal.aborted) await run(signal)
    })()
      .catch(warnOfFailure)
      .finally(() => this.#attempts.delete(key))
    this.#attempts.set(key, { ...name, controller, done, input, isCopy })
    return done
  }

  async #stop(reason: unknown, running = [...this.#attempts.values()]): Promise<void> {
    for (const { controller } of running) controller.abort(reason)
    await this.#clearing
    await Promise.allSettled(running.map(({ done }) => done))
  }

  async #clear(reason: unknown): Promise<void> {
    await this.#stop(reason)
    this.#finished.clear()
    await this.outputs.clear()
  }

  /** Stops every attempt because the node is closing. Removes the outputs unless the job is detached. */
  async leave(reason: unknown): Promise<void> {
    if (!this.isDetached) return this.close(reason)
    this.#closed = true
    await this.#stop(reason)
  }

  /** Stops every attempt and removes all outputs. */
  async close(reason: unknown): Promise<void> {
    this.#closed = true
    this.#clearing = this.#clear(reason)
    await this.#clearing
  }
}
