/** HeldGroup combines several locks into one handle, which is held for as long as all of them are. */
import { selfCheckingSignal } from '../base/held-time.js'
import { linkSignals } from '../base/signals.js'
import { yieldInLoops } from '../base/yielding.js'
import type { LockGroup, LockHandle, ReleaseResult } from './types.js'

export class HeldGroup implements LockGroup {
  readonly handles: readonly LockHandle[]
  readonly signal: AbortSignal

  constructor(handles: readonly LockHandle[]) {
    this.handles = handles
    // The link needs no release: the handles, and so their signals, live exactly as long as the group.
    const lost = linkSignals(handles.map(({ signal }) => signal))
    // Reading `held` makes each handle check the clocks and report a loss.
    this.signal = selfCheckingSignal(lost, () => void this.held)
  }

  get held(): boolean {
    return this.handles.every(({ held }) => held)
  }

  async release(): Promise<ReleaseResult> {
    const results = await Promise.all(this.handles.map((handle) => handle.release()))
    return results.find(({ released }) => !released) ?? { released: true }
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.release()
  }
}

yieldInLoops(HeldGroup.prototype)
