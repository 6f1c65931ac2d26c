/**
 * IndexGuarding guards the indexes that 0.4.0 and earlier releases have stored without guards
 * (protocol/keys/index-guards.ts). The leader of the meta group does so once, and records that in the map.
 *
 * Invariant: the work can be interrupted and repeated, and several nodes can do it at once.
 */

import { inBackground } from '../base/background.js'
import { ControlLoop } from '../base/control-loop.js'
import { QuorateError } from '../base/errors.js'
import type { ExtendedKV } from '../kv/extended-kv.js'
import { metaGroup } from '../protocol/entries/command.js'
import { guardStoredViews } from '../view/indexes/stored-indexes.js'
import type { MapKeeper } from './map-keeper.js'
import type { MemberContext } from './member-context.js'
import type { Controller } from './membership.js'

const retryMs = 250

export interface IndexGuardingOptions extends Pick<MemberContext, 'runtime' | 'router' | 'host'> {
  readonly kv: ExtendedKV
  readonly keeper: MapKeeper
}

export class IndexGuarding implements Controller {
  readonly #options: IndexGuardingOptions
  readonly #loop: ControlLoop
  #isRunning = false

  constructor(options: IndexGuardingOptions) {
    this.#options = options
    this.#loop = new ControlLoop(options.runtime, () => this.#reconcile())
  }

  start(): void {
    this.#options.router.onUpdate(() => this.wake())
    this.wake()
  }

  wake(): void {
    if (!this.#options.router.map.hasGuardedIndexes) this.#loop.wake()
  }

  #reconcile(): void {
    const { router, host } = this.#options
    if (router.map.hasGuardedIndexes) return
    this.#loop.wakeWithin(retryMs)
    if (!this.#isRunning && host.replica(metaGroup)?.isLeader) inBackground(this.#guard())
  }

  async #guard(): Promise<void> {
    const { kv, keeper } = this.#options
    const { signal } = this.#loop
    this.#isRunning = true
    try {
      await guardStoredViews(kv, { signal })
      await keeper.change((map) =>
        map.hasGuardedIndexes ? null : { ...map, epoch: map.epoch + 1, hasGuardedIndexes: true },
      )
    } catch (error) {
      // The next pass tries again.
      if (!(error instanceof QuorateError || signal.aborted)) throw error
    } finally {
      this.#isRunning = false
    }
  }

  close(): void {
    this.#loop.close()
  }
}
