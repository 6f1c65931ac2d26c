/** An election is the lock of its name: who holds it leads. */

import { ClosedError } from '../base/errors.js'
import { checkOptions, noOptions, optionTable } from '../base/options/options.js'
import { type LinkedSignal, linkSignals } from '../base/signals.js'
import type { AcquireOptions, Election, Leader, LockHandle, Locks } from './types.js'

export class LockElection implements Election {
  readonly name: string
  readonly #locks: Pick<Locks, 'acquire' | 'watch'>
  /** What ends the campaigns under way. */
  readonly #campaigns = new Set<LinkedSignal>()
  readonly #won = new Set<LockHandle>()

  constructor(name: string, locks: Pick<Locks, 'acquire' | 'watch'>) {
    this.name = name
    this.#locks = locks
  }

  async campaign(given: AcquireOptions = noOptions): Promise<LockHandle> {
    const options = checkOptions(optionTable.acquire, given)
    // Who campaigns again is done with the reigns that are over.
    for (const handle of this.#won) if (!handle.held && this.#won.delete(handle)) void handle.release()
    const campaign = linkSignals([options.signal])
    this.#campaigns.add(campaign)
    try {
      const handle = await this.#locks.acquire(this.name, { ...options, signal: campaign.signal })
      this.#won.add(handle)
      return handle
    } finally {
      campaign.release()
      this.#campaigns.delete(campaign)
    }
  }

  async resign(): Promise<void> {
    for (const campaign of this.#campaigns) campaign.abort(new ClosedError(`no longer a candidate for "${this.name}"`))
    const won = [...this.#won]
    this.#won.clear()
    await Promise.all(won.map((handle) => handle.release()))
  }

  async *observe(
    options: { readonly signal?: AbortSignal | undefined } = {},
  ): AsyncGenerator<Leader | null, void, void> {
    let last: bigint | null | undefined
    for await (const { holder } of this.#locks.watch(this.name, options)) {
      const token = holder?.token ?? null
      if (token === last) continue
      last = token
      yield holder && { leader: holder.label, token: holder.token }
    }
  }
}
