/** Leader election on top of a lock: the holder of the lock with the election's name is the leader. */

import { inBackground } from '../base/background.js'
import { ClosedError } from '../base/errors.js'
import { checkOptions } from '../base/options/options.js'
import { closable, publicMethods } from '../base/public-calls.js'
import type { Runtime } from '../base/runtime.js'
import { type LinkedSignal, linkSignals, waitFor } from '../base/signals.js'
import type { WaitOptions } from '../kv/kv.js'
import { lockShapes } from './option-shapes.js'
import type { AcquireOptions, Election, Leader, LockHandle, LockInspection, Locks } from './types.js'

export class LockElection implements Election {
  readonly name: string
  readonly #locks: Pick<Locks, 'acquire' | 'watch'>
  readonly #runtime: Runtime
  /** The signals that abort the campaigns in progress. */
  readonly #campaigns = new Set<LinkedSignal>()
  readonly #leaderships = new Set<LockHandle>()

  constructor(name: string, locks: Pick<Locks, 'acquire' | 'watch'>, runtime: Runtime) {
    this.#runtime = runtime
    this.name = name
    this.#locks = locks
  }

  async campaign(rawOptions?: AcquireOptions): Promise<LockHandle> {
    const options = checkOptions(lockShapes.acquire, rawOptions)
    // A new campaign releases the handles of leaderships that have ended.
    for (const handle of this.#leaderships)
      if (!handle.held && this.#leaderships.delete(handle)) inBackground(handle.release())
    const campaign = linkSignals([options.signal])
    this.#campaigns.add(campaign)
    try {
      const handle = await this.#locks.acquire(this.name, { ...options, signal: campaign.signal })
      this.#leaderships.add(handle)
      return handle
    } finally {
      campaign.release()
      this.#campaigns.delete(campaign)
    }
  }

  resign(options?: WaitOptions): Promise<void> {
    return waitFor(() => this.#resign(), options, this.#runtime, `The leadership of "${this.name}" was not given up`)
  }

  async #resign(): Promise<void> {
    for (const campaign of this.#campaigns)
      campaign.abort(new ClosedError(`The campaign for "${this.name}" ended because resign() was called`))
    const leaderships = [...this.#leaderships]
    this.#leaderships.clear()
    await Promise.all(leaderships.map((handle) => handle.release()))
  }

  observe(options?: { readonly signal?: AbortSignal | undefined }): AsyncGenerator<Leader | null, void, void> {
    const states = this.#locks.watch(this.name, options)[Symbol.asyncIterator]()
    return closable(leadersOf({ [Symbol.asyncIterator]: () => states }), () => inBackground(states.return?.()))
  }
}

publicMethods(LockElection.prototype)

async function* leadersOf(states: AsyncIterable<LockInspection>): AsyncGenerator<Leader | null, void, void> {
  let last: string | null | undefined
  for await (const { holder } of states) {
    // A store that is reverted to an older copy can give the same token to another holder.
    const identity = holder && `${holder.token} ${holder.id}`
    if (identity === last) continue
    last = identity
    yield holder && { leader: holder.label, token: holder.token }
  }
}
