/**
 * Finds a `reduce` that takes its context for CouchDB's `rereduce` flag in code that is out of sight, such as a bound
 * or wrapped function. No proxy notices a test for truth, so the task's keys are reduced again with `false`.
 *
 * Invariants:
 * 1. The further passes follow the real one, and their results are discarded.
 * 2. A pass has all values of all keys, so its side effects are those of a repeated task, which every job must allow.
 * 3. There is none if `reduce` has used its context, or has waited for anything, which it cannot do in CouchDB.
 */
import { crc32 } from 'node:zlib'
import { inBackground } from '../../base/background.js'
import { systemRuntime } from '../../base/runtime.js'
import { yieldTick } from '../../base/waiting.js'
import { report } from '../api/column-findings.js'
import type { AnyJob, JobKey, ReduceContext } from '../api/job.js'
import { wrapperOf } from '../api/mistakes.js'
import { type Group, reduceGroups } from './group-loop.js'

type Context = ReduceContext<JobKey, unknown>

/** Results that depend on chance, time or state hardly repeat this often for each argument. */
const confirmations = 8

export class RereduceCheck {
  readonly #job: AnyJob
  readonly #groups: () => Iterable<Group>
  readonly #context: Context
  #isRuledOut = false
  #checksum = 0

  /** `groups` starts at the task's first key each time that it is called. */
  constructor(job: AnyJob, groups: () => Iterable<Group>, context: Context) {
    this.#job = job
    this.#groups = groups
    this.#context = context
  }

  /** Runs the real pass, like `reduceGroups`. */
  async reduce(failureAt: (key: JobKey, cause: unknown) => unknown): Promise<number> {
    let hasWaited = false
    inBackground(yieldTick(systemRuntime).then(() => (hasWaited = true)))
    const watched = new Proxy(this.#context, {
      get: (target, name) => {
        this.#isRuledOut = true
        return Reflect.get(target, name)
      },
    })
    const emit = (key: JobKey, result: unknown) => {
      this.#context.emit(key, result)
      if (!this.#isRuledOut) this.#checksum = checksumOf(result, this.#checksum)
    }
    const count = await this.#pass((key, values) => this.#job.reduce(key, values, watched), emit, failureAt)
    this.#isRuledOut ||= hasWaited
    return count
  }

  /** Reports the job if `false` always changes its results. Call it when the work of the real pass has ended. */
  async conclude(): Promise<void> {
    if (this.#isRuledOut) return
    const job = this.#job
    const withArgument = (third: unknown) => this.#trial((key, values) => job.reduce(key, values, third as Context))
    const withFalse = await withArgument(false)
    if (withFalse === this.#checksum) return
    for (let i = 0; i < confirmations; i++) if ((await withArgument(this.#context)) !== this.#checksum) return
    for (let i = 0; i < confirmations; i++) if ((await withArgument(false)) !== withFalse) return
    // `rereduce ? sum(values) : keys.length` is right if every value is 1, which only a real list of keys shows.
    const withKeyList = await this.#trial((key, values) => {
      const all = [...values]
      return job.reduce(all.map((_, id) => [key, `${id}`]) as never, all, false as never)
    })
    // A function that merely insists on a context has no results without one.
    if (withKeyList !== this.#checksum && (withFalse || withKeyList)) report(this.#context, 'hidden flag', job.name)
  }

  /** Resolves to the checksum of the results, which is 0 if there are none or if `reduce` throws. */
  async #trial(reduce: AnyJob['reduce']): Promise<number> {
    let checksum = 0
    const emit = (_: JobKey, result: unknown) => (checksum = checksumOf(result, checksum))
    await this.#pass(reduce, emit, (_, cause) => cause).catch(() => (checksum = 0))
    return checksum
  }

  #pass(reduce: AnyJob['reduce'], emit: Context['emit'], failureAt: (key: JobKey, cause: unknown) => unknown) {
    const job = { ...this.#job, ...wrapperOf(this.#job), reduce }
    return reduceGroups(job, this.#groups(), { ...this.#context, emit }, failureAt)
  }
}

function checksumOf(result: unknown, previous: number): number {
  try {
    return crc32(`${JSON.stringify(result, (_, part) => (typeof part === 'bigint' ? `${part}` : part))}\n`, previous)
  } catch {
    // A view's codec may accept what JSON does not.
    return previous
  }
}
