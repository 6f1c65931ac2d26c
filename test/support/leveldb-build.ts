/** Tells tests which binary of LevelDB runs. CI runs the storage tests a second time with `QUORATE_LEVELDB=stock`. */
import { loadBinding } from '../../src/engine/storage/leveldb/binding.js'
import { inapplicable, notRun } from './not-run.js'

const { leveldb } = await loadBinding()

export const isStock = leveldb.build === 'stock'

/** Reports the test as not run unless quorate's own build runs, or the stock binary was asked for. */
export function requireOwnBuild(context: Mocha.Context): void {
  if (process.env.QUORATE_LEVELDB === 'stock') inapplicable(context)
  if (isStock) notRun(context, `it needs quorate's build of LevelDB, but ${leveldb.reason}`)
}
