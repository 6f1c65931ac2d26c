/**
 * JobTurns lets the edits of one job that go through one store take turns. Otherwise all of them but one would lose each
 * round of conditional writes, and n edits would take n²/2 attempts.
 *
 * Invariants:
 * 1. Turns are granted in the order of their calls. They save work, and no edit relies on them to be correct.
 * 2. Waiting for a turn is limited like a request, by the call's signal and timeout.
 */
import { OverloadedError, UnavailableError } from '../base/errors.js'
import { getOrCreate } from '../base/get-or-create.js'
import { checkTimeout } from '../base/options/options.js'
import { rememberedOptions } from '../base/options/refusals.js'
import type { Runtime } from '../base/runtime.js'
import { linkSignals, whenAborted } from '../base/signals.js'
import type { WaitOptions } from '../kv/kv.js'
import { describeJob } from './errors.js'
import { publicIdOf, type QueueRecords } from './records.js'

/** For each job whose turn is taken, the functions that start its waiting edits. */
type WaitingEdits = Map<string, Set<() => void>>

const maxWaitingEdits = 100_000
/** For a store that does not reveal its `requestTimeoutMs`, such as an application's wrapper. */
const fallbackTimeoutMs = 10_000
/** An application may create a Queue object for each call. */
const waitingByStore = new WeakMap<object, WaitingEdits>()

export class JobTurns {
  readonly #records: QueueRecords
  readonly #runtime: Runtime
  readonly #waiting: WaitingEdits

  constructor(records: QueueRecords, runtime: Runtime) {
    this.#records = records
    this.#runtime = runtime
    this.#waiting = getOrCreate(waitingByStore, records.kv, () => new Map())
  }

  isTaken(id: string): boolean {
    return this.#waiting.has(this.#records.prefix + id)
  }

  /** Runs an edit after the earlier edits of the job have ended. */
  async run<Result>(id: string, options: WaitOptions, edit: () => Promise<Result>): Promise<Result> {
    const key = this.#records.prefix + id
    const isTaken = this.isTaken(id)
    const waiting = getOrCreate(this.#waiting, key, () => new Set())
    if (isTaken) await this.#wait(id, waiting, options)
    try {
      return await edit()
    } finally {
      const [startNext] = waiting
      if (startNext === undefined) this.#waiting.delete(key)
      else startNext()
    }
  }

  #wait(id: string, waiting: Set<() => void>, options: WaitOptions): Promise<void> {
    const { kv, name } = this.#records
    const { signal, timeoutMs = Number(rememberedOptions(kv).requestTimeoutMs ?? fallbackTimeoutMs) } = options
    checkTimeout('timeoutMs', timeoutMs)
    signal?.throwIfAborted()
    const job = () => describeJob(name, publicIdOf(id))
    if (waiting.size >= maxWaitingEdits)
      throw new OverloadedError(`${job()} has ${maxWaitingEdits} pending changes: wait for some to finish, then retry`)
    const reason = () =>
      new UnavailableError(
        `${job()} was not changed, because earlier changes of it took more than ${timeoutMs} ms: retry, or raise \`timeoutMs\``,
        'TIMEOUT',
      )
    const stop = linkSignals([signal], { runtime: this.#runtime, timeoutMs, reason })
    return new Promise((resolve, reject) => {
      const start = () => {
        waiting.delete(start)
        stop.release()
        resolve()
      }
      waiting.add(start)
      whenAborted(stop.signal, () => {
        waiting.delete(start)
        reject(stop.signal.reason)
      })
    })
  }
}
