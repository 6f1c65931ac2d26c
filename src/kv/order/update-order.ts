/**
 * UpdateOrder decides when each attempt of an `update`, `updateMany` or `touch` runs. A call that has lost, or whose
 * key is contended, takes a turn (turns.ts). An `update` that is held up even so moves on to a commit queue.
 *
 * The commit queue alone would not do. Most conflicts involve two calls, and a second compare-and-set settles them more
 * cheaply than a round with a reservation. A round also shows a function values that are not stored yet, which
 * `updateMany` must not see, and makes a call wait for the functions of others, which `touch` must not do.
 *
 * Invariants:
 * 1. A call tries to share only in its turn, because the compare-and-sets of earlier calls would disturb the shared
 *    commit.
 * 2. A call that could not share tries again only if it keeps losing. A compare-and-set reserves nothing, so the rounds
 *    of other processes would starve it.
 */
import type { StoreBackend } from '../backend.js'
import type { CompareAndSet, Entries, Repeater } from '../calls/kv-conveniences.js'
import { runSharedUpdate } from '../transactions/run-update.js'
import { type Turn, Turns, writesOf } from './turns.js'

const maxTurnMs = 1000
/** An update that has lost this often to other processes joins a commit queue, which reserves the key. */
const maxLosses = 3

export class UpdateOrder implements Repeater {
  readonly #backend: StoreBackend
  readonly #turns: Turns
  /** Whether the contending updates of a key share commits, with each other and with transactions. */
  readonly #sharesCommits: boolean

  constructor(backend: StoreBackend, { sharesCommits }: { readonly sharesCommits: boolean }) {
    this.#backend = backend
    this.#turns = new Turns(backend.turnTimer)
    this.#sharesCommits = sharesCommits
  }

  async repeat({ keys, next, read, attempt, shared }: CompareAndSet): Promise<Entries> {
    const [backend, turns] = [this.#backend, this.#turns]
    const { work, awaitWithin } = backend.context
    /** The call does not try to share before it has lost this often. */
    let minLosses = 0
    let turn: Turn | undefined
    let lost: { readonly current: Entries } | undefined
    const limit = work.limits.writes
    limit.add(1, 0)
    try {
      for (let losses = 0; ; losses++) {
        const isContended = losses > 0 || turns.isContended(keys)
        if (isContended && (turn === undefined || turn.hasEnded)) turn = turns.join(writesOf(keys))
        const waiting = turn?.waiting
        if (waiting) await awaitWithin(waiting, next, 'the earlier updates of the key had finished')
        const mayShare = this.#sharesCommits && shared !== undefined && losses >= minLosses
        if (mayShare && backend.shouldShare(keys[0]!, Boolean(waiting) || losses >= maxLosses)) {
          minLosses = losses + 1 + maxLosses
          turn?.end()
          turn = lost = undefined
          const outcome = await runSharedUpdate(backend, keys[0]!, shared.change, { ...next(), ...shared.expiry })
          if (outcome !== null) return outcome.done
          continue
        }
        turn?.endAfter(maxTurnMs)
        const outcome = await attempt(waiting || lost === undefined ? await read() : lost.current)
        if ('done' in outcome) return outcome.done
        lost = outcome
      }
    } finally {
      limit.remove(1, 0)
      turn?.end()
    }
  }
}
