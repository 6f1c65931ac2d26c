/**
 * Resolver finishes decided transactions: it resolves their parts, and then has their commit records forgotten. A
 * client uses it for its own transactions, and a leader for those whose client has died or stalled.
 *
 * Invariants:
 * 1. A commit record is forgotten only after every part has confirmed its resolve.
 * 2. The recovery resolves a part only by what the home's log says.
 * 3. No failure is reported. Whatever remains in a shard is found again by its leader.
 */

import { inBackground } from '../../../base/background.js'
import type { Cancel, Runtime } from '../../../base/runtime.js'
import { StepAction, StepOutcome } from '../../../protocol/entries/commit-step.js'
import type {
  CommitRecord,
  PreparedPart,
  TransactionRecovery,
} from '../../../protocol/entries/unfinished-transactions.js'
import type { TransactionRequests } from './requests.js'

/** Commit records are forgotten together after this time, so that a transaction costs one command less. */
const forgetDelayMs = 50
/** These steps have their own timeout, because they must go on after the caller's has passed. */
const stepOptions = { timeoutMs: 10_000 }

export class Resolver implements TransactionRecovery {
  readonly #requests: TransactionRequests
  readonly #runtime: Runtime
  /** The ids of the commit records that may be forgotten, by home. */
  #finished = new Map<number, string[]>()
  #cancelForget: Cancel | null = null
  readonly #recovering = new Set<string>()

  constructor(requests: TransactionRequests, runtime: Runtime) {
    this.#requests = requests
    this.#runtime = runtime
  }

  /** Resolves the parts in `shards`, and then has the commit record in `home` forgotten, if any. It never rejects. */
  async resolve(id: string, shards: readonly number[], isCommitted: boolean, home?: number): Promise<void> {
    const step = { action: StepAction.resolve, id, isCommitted }
    try {
      await Promise.all(shards.map((shard) => this.#requests.step(shard, step, stepOptions)))
    } catch {
      return
    }
    if (home === undefined) return
    this.#finished.getOrInsertComputed(home, () => []).push(id)
    this.#cancelForget ??= this.#runtime.schedule(forgetDelayMs, () => this.#forget())
  }

  #forget(): void {
    const finished = this.#finished
    this.#finished = new Map()
    this.#cancelForget = null
    for (const [home, ids] of finished)
      this.#requests.step(home, { action: StepAction.forget, ids }, stepOptions).catch(() => {})
  }

  recoverPart(shard: number, { id, home, generation }: PreparedPart): void {
    this.#recoverOnce(`part ${shard} ${id}`, async () => {
      const inquiry = { action: StepAction.inquire, id, generation }
      const answer = await this.#requests.step(home, inquiry, stepOptions).catch(() => null)
      if (answer !== null) await this.resolve(id, [shard], answer.outcome === StepOutcome.done)
    })
  }

  recoverCommit(home: number, { id, shards }: CommitRecord): void {
    this.#recoverOnce(`commit ${id}`, () => this.resolve(id, shards, true, home))
  }

  #recoverOnce(name: string, recover: () => Promise<void>): void {
    if (this.#recovering.has(name)) return
    this.#recovering.add(name)
    inBackground(recover().finally(() => this.#recovering.delete(name)))
  }

  close(): void {
    this.#cancelForget?.()
  }
}
