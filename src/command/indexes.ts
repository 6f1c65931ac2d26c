/** The command `indexes`, which lists the indexes of views, and drops one so that an older release can write again. */
import { toLatin1 } from '../base/bytes.js'
import type { WaitOptions } from '../kv/kv.js'
import type { IndexSummary } from '../view/indexes/stored-indexes.js'
import type { Store } from '../view/store.js'
import { storeOptions } from './client.js'
import type { Command } from './command.js'
import { listOrDrop, type ViewPattern } from './list-or-drop.js'

export const indexes: Command = {
  usage: '[<view prefix>] --seeds <address>,…',
  options: {
    ...storeOptions,
    drop: 'drop the index with this name from the view, in whose prefix * matches any text; exits with 1 if there is none',
    json: 'print one line of JSON for each index',
  },
  flags: ['json'],
  arguments: 0,
  more: 1,
  examples: [
    'quorate indexes --seeds 127.0.0.1:7001',
    'quorate indexes users/ --drop email --seeds 127.0.0.1:7001',
    "quorate indexes 'tenants/*/users/' --drop email --seeds 127.0.0.1:7001",
  ],
  run: listOrDrop({ list: matchingIndexes, describe: describeIndex, drop: dropIndexes }),
}

async function* matchingIndexes(kv: Store, pattern: ViewPattern, wait: WaitOptions): AsyncGenerator<IndexSummary> {
  const { listIndexes } = await import('../view/indexes/stored-indexes.js')
  for await (const index of listIndexes(kv, pattern.prefix, wait)) if (pattern.matches(index.view)) yield index
}

/** Drops an index from all matching views, and yields the prefix of each when it is done. */
async function* dropIndexes(kv: Store, pattern: ViewPattern, name: string, wait: WaitOptions): AsyncGenerator<string> {
  const { markDropped } = await import('../view/indexes/stored-indexes.js')
  const { rootOf } = await import('../view/indexes/index-layout.js')
  const views = new Set<string>()
  for await (const index of matchingIndexes(kv, pattern, wait)) if (index.name === name) views.add(index.view)
  if (views.size === 0) throw new Error(`No view ${JSON.stringify(pattern.text)} has the index ${JSON.stringify(name)}`)

  // Writers are released in all views before the slow part begins.
  for (const view of views)
    await markDropped(kv, rootOf(toLatin1(Buffer.from(view))), (index) => index.name === name, wait)
  for (const view of views) {
    await kv.view(view).dropIndex(name, wait)
    yield view
  }
}

function describeIndex({ view, name, isUnique, isMulti, state, visitedKeys, failure }: IndexSummary): string {
  const kind = `${isUnique ? 'unique' : 'secondary'}${isMulti ? ', multi' : ''}`
  const detail = visitedKeys === null ? failure : `${visitedKeys} keys visited`
  return `${view}  ${name} (${kind})  ${state}${detail === null ? '' : `: ${detail}`}`
}
