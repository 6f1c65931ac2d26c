/** Tells tests which binary of LevelDB runs. CI runs the storage tests a second time with `QUORATE_LEVELDB=stock`. */
import { loadBinding } from '../../src/engine/storage/leveldb/binding.js'
import { inapplicable } from './not-run.js'

const { leveldb } = await loadBinding()

export const isStock = leveldb.build === 'stock'

/** Leaves a test of quorate's own build out of a run on the stock binary. */
export function requireOwnBuild(context: Mocha.Context): void {
  if (isStock) inapplicable(context)
}
