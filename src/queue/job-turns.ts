/**
 * JobTurns lets the edits of one job that go through one store take turns. Otherwise all of them but one would lose each
 * round of conditional writes, and n edits would take n²/2 attempts.
 *
 * Invariants:
 * 1. Turns are granted in the order of their calls. They save work, and no edit relies on them to be correct.
 * 2. Waiting for a turn is limited like a request, by the call's signal and timeout.
 */
import { UnavailableError } from '../base/errors.js'
import { getOrCreate } from '../base/get-or-create.js'
import { checkTimeout } from '../base/options/options.js'
import type { Runtime } from '../base/runtime.js'
import { linkSignals, whenAborted } from '../base/signals.js'
import { workOf } from '../base/store-work.js'
import type { WaitOptions } from '../kv/kv.js'
import { KeyOrder } from '../kv/order/key-order.js'
import { describeJob } from './errors.js'
import { publicIdOf, type QueueRecords } from './records.js'

/** An application may create a Queue object for each call. */
const turnsByStore = new WeakMap<object, KeyOrder>()

export class JobTurns {
  readonly #records: QueueRecords
  readonly #runtime: Runtime
  readonly #order: KeyOrder

  constructor(records: QueueRecords, runtime: Runtime) {
    this.#records = records
    this.#runtime = runtime
    this.#order = getOrCreate(turnsByStore, records.kv, () => new KeyOrder())
  }

  /** Runs an edit after the earlier edits of the job have ended. Consecutive shared edits run side by side. */
  async run<Result>(
    id: string,
    mode: 'shared' | 'exclusive',
    options: WaitOptions,
    edit: () => Promise<Result>,
  ): Promise<Result> {
    const limit = workOf(this.#records.kv).limits.transactions
    limit.add(1, 0)
    const keys = [{ name: this.#records.prefix + id }]
    const access = mode === 'shared' ? { reads: keys, writes: [] } : { reads: [], writes: keys }
    const turn = Promise.withResolvers<void>()
    let isFirst = false
    const leave = this.#order.enter(access, () => {
      isFirst = true
      turn.resolve()
    })
    try {
      if (!isFirst) await this.#wait(id, turn.promise, options)
      return await edit()
    } finally {
      limit.remove(1, 0)
      leave()
    }
  }

  async #wait(id: string, turn: Promise<void>, options: WaitOptions): Promise<void> {
    const { kv, name } = this.#records
    const { signal, timeoutMs = workOf(kv).requestTimeoutMs } = options
    checkTimeout('timeoutMs', timeoutMs)
    signal?.throwIfAborted()
    const job = () => describeJob(name, publicIdOf(id))
    const reason = () =>
      new UnavailableError(
        `${job()} was not changed, because earlier changes of it took more than ${timeoutMs} ms: retry, or raise \`timeoutMs\``,
        'TIMEOUT',
      )
    const stop = linkSignals([signal], { runtime: this.#runtime, timeoutMs, reason })
    try {
      await Promise.race([turn, new Promise<void>((resolve) => whenAborted(stop.signal, () => resolve()))])
      stop.signal.throwIfAborted()
    } finally {
      stop.release()
    }
  }
}
