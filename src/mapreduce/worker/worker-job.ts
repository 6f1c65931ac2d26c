/**
 * WorkerJob: what a node keeps of one job that it works for: which coordinator it belongs to, its attempts and their
 * outputs.
 *
 * Invariants:
 * 1. A job belongs to the node that named it first, or to who took it over since, in the order of the epochs.
 * 2. A message of an older session is refused, one of a newer session ends all that was done in the older.
 * 3. A job that hears nothing of its coordinator for long is over.
 * 4. After `close` nothing of it is left on this node; after `leave`, what a job that is detached has finished.
 * 5. What an earlier life of the node has kept is in session 0, and is nobody's: a coordinator that takes the job over
 *    gets it, and any other ends it.
 * 6. A copy is whole or leaves nothing, and none is under way once another coordinator has taken over.
 */
import { createHash } from 'node:crypto'
import { rm } from 'node:fs/promises'
import { QuorateError } from '../../base/errors.js'
import { sharedController } from '../../base/signals.js'
import type { Sender } from '../../transport/rpc/messenger.js'
import { copiesAtOnce, type HeldAttempt } from '../protocol/record-messages.js'
import type { Outcome, TaskWork } from '../protocol/task-messages.js'
import { valueToBytes } from '../util/value-codec.js'
import { collect } from './collect.js'
import type { FetchContext } from './fetch.js'
import { keep, keptFiles } from './persisted-attempts.js'
import { type AttemptName, attemptKey, type MemoryBudget, TaskOutputs } from './task-outputs.js'

interface RunningAttempt extends AttemptName {
  readonly controller: AbortController
  readonly done: Promise<void>
  readonly input: Uint8Array
  /** It has run on the coordinator's node, and is being fetched from there. */
  readonly isCopy: boolean
}

/** Tells the input of a map, and how its output is divided, from every other that the job may have. */
export function digestOfWork(work: TaskWork): Uint8Array {
  // A field without a value does not travel.
  const input = work.kind === 'map' && [
    Object.entries(work.input).filter(([, value]) => value !== undefined),
    work.splitPoints,
  ]
  return createHash('sha256').update(valueToBytes(input)).digest()
}

export class WorkerJob {
  readonly id: string
  coordinator: Sender
  readonly outputs: TaskOutputs
  /** Where in the store the coordinator writes. */
  readonly outputPrefix: Uint8Array | undefined
  readonly isDetached: boolean
  session: number
  #epoch = 1
  /** Whether the files of the coordinator can be read here, as far as is known. */
  hasFiles = true
  #lastHeardMs: number
  #overdue = 0
  readonly #attempts = new Map<string, RunningAttempt>()
  /** What attempts have come to whose output is here, as a new coordinator has to know it. */
  readonly #finished = new Map<string, HeldAttempt>()
  readonly #restored = new Set<string>()
  #closed = false
  #clearing: Promise<void> = Promise.resolve()

  constructor(options: {
    id: string
    coordinator: Sender
    session: number
    nowMs: number
    folder: string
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
    this.outputs = new TaskOutputs(options.folder, options.budget)
  }

  get closed(): boolean {
    return this.#closed
  }

  /** Attempts that were started and not yet reported. */
  get running(): readonly AttemptName[] {
    return [...this.#attempts.values()].map(({ kind, taskId, attempt }) => ({ kind, taskId, attempt }))
  }

  /** Another node coordinates the job from now on. */
  async adopt(from: Sender, epoch: number, nowMs: number): Promise<void> {
    if (epoch <= this.#epoch && from.nodeId !== this.coordinator.nodeId)
      throw new QuorateError('NOT_COORDINATOR', `job ${this.id} is another node's`, false)
    this.#epoch = Math.max(epoch, this.#epoch)
    this.coordinator = from
    this.session ||= 1
    this.#lastHeardMs = nowMs
    this.#overdue = 0
    await this.#stop(new QuorateError('NOT_COORDINATOR', `job ${this.id} was taken over`, false), this.#copies)
  }

  get #copies(): RunningAttempt[] {
    return [...this.#attempts.values()].filter(({ isCopy }) => isCopy)
  }

  /** Fetches what an attempt has made on the coordinator's node, once. Resolves to whether it is here. */
  async copy(held: HeldAttempt, context: Omit<FetchContext, 'signal'>): Promise<boolean> {
    if (!this.knows(held) && this.#copies.length < copiesAtOnce)
      this.start(held, held.input, (signal) => this.#fetch(held, { ...context, signal }), true)
    await this.#attempts.get(attemptKey(held))?.done
    return this.outputs.has(held)
  }

  async #fetch(held: HeldAttempt, context: FetchContext): Promise<void> {
    const { outputs, coordinator, id: jobId } = this
    const files = keptFiles(outputs.folder, held)
    try {
      await outputs.makeFolder()
      for (const [segment, { path, length }] of files.entries())
        await collect(context, { address: coordinator.address, jobId, name: held, segment, length }, path)
      if (this.isDetached) await keep(outputs.folder, held)
      await this.restore(held)
    } catch {
      // The attempt may come again under its name.
      await Promise.allSettled(files.map(({ path }) => rm(path, { force: true })))
    }
  }

  /** All that this node works on or has done for the job, and has an output of. */
  get held(): readonly HeldAttempt[] {
    const finished = [...this.#finished.values()].filter((name) => this.outputs.has(name))
    const known = new Set(finished.map(attemptKey))
    const running = [...this.#attempts.values()].filter((name) => !known.has(attemptKey(name)))
    return [
      ...finished,
      ...running.map(({ kind, taskId, attempt, input }) => ({ kind, taskId, attempt, input, outcome: undefined })),
    ]
  }

  /** An attempt has come to its end, and its output is kept. */
  async finished(name: AttemptName, outcome: Outcome): Promise<void> {
    const key = attemptKey(name)
    const input = this.#attempts.get(key)?.input
    if (input === undefined) return
    const held = { ...name, input, outcome }
    if (this.isDetached) await keep(this.outputs.folder, held)
    this.#finished.set(key, held)
  }

  /** Takes up files that no attempt of this process has made: of an earlier life of the node, or copies. */
  async restore(held: HeldAttempt): Promise<void> {
    const { outputs } = this
    const files = keptFiles(outputs.folder, held)
    if (held.outcome?.kind === 'mapped')
      await outputs.storeMap(
        held,
        held.outcome.segments.map((index, at) => ({ data: files[at]!, index })),
      )
    else await outputs.storeReduce(held, files[0] ?? { bytes: new Uint8Array(0) }, files[0]?.length ?? 0)
    this.#finished.set(attemptKey(held), held)
    this.#restored.add(attemptKey(held))
  }

  /** Puts an output at a path without a copy, unless it was restored: that has to be checked. */
  async link(name: AttemptName, path: string): Promise<boolean> {
    return !this.#restored.has(attemptKey(name)) && this.outputs.link(name, path)
  }

  knows(name: AttemptName): boolean {
    return this.#attempts.has(attemptKey(name)) || this.outputs.has(name)
  }

  /** Checks and notes a message of the coordinator. */
  hear(from: Sender, session: number | undefined, nowMs: number): void {
    if (this.session === 0) this.coordinator = from
    if (from.nodeId !== this.coordinator.nodeId)
      throw new QuorateError('NOT_COORDINATOR', `job ${this.id} is another node's`, false)
    if (session !== undefined && session < this.session)
      throw new QuorateError('STALE_SESSION', `job ${this.id} is in a later session`, false)
    this.#lastHeardMs = nowMs
    this.#overdue = 0
    if (session !== undefined && session > this.session) {
      this.session = session
      this.#clearing = this.#clear(
        new QuorateError('STALE_SESSION', 'the coordinator gave this node up meanwhile', false),
      )
    }
  }

  /**
   * Looked at from time to time: whether the coordinator is given up. Not at the first look that finds it overdue:
   * after a stall of this process its messages wait to be read.
   */
  isAbandoned(nowMs: number, timeoutMs: number): boolean {
    if (nowMs - this.#lastHeardMs < timeoutMs) return false
    return ++this.#overdue > 1
  }

  /** Starts an attempt, once. `run` must not throw. */
  start(name: AttemptName, input: Uint8Array, run: (signal: AbortSignal) => Promise<void>, isCopy = false): void {
    const key = attemptKey(name)
    const controller = sharedController()
    const { signal } = controller
    const cleared = this.#clearing
    const done = (async () => {
      await cleared
      if (!signal.aborted) await run(signal)
    })().finally(() => this.#attempts.delete(key))
    this.#attempts.set(key, { ...name, controller, done, input, isCopy })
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

  /** The node closes: stops every attempt, and removes what is not to outlive it. */
  async leave(reason: unknown): Promise<void> {
    if (!this.isDetached) return this.close(reason)
    this.#closed = true
    await this.#stop(reason)
  }

  /** Stops every attempt and removes everything. */
  async close(reason: unknown): Promise<void> {
    this.#closed = true
    this.#clearing = this.#clear(reason)
    await this.#clearing
  }
}
