/** A state store owner that has no log, and rethrows every storage failure. */
import type { StateOwner } from '../../../src/engine/storage/state/state-store.js'

export function stateOwner(beforeFlush: () => void = () => {}): StateOwner {
  return {
    durableIndex: Number.MAX_SAFE_INTEGER,
    bufferedBytes: 0,
    beforeFlush,
    onFlushed() {},
    onFailure(error) {
      throw error
    },
  }
}
