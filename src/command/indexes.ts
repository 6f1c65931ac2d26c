/** The command `indexes`, which lists the indexes of views, and drops one so that an older release can write again. */
import { toLatin1 } from '../base/bytes.js'
import { InvalidArgumentError } from '../base/errors.js'
import { printable } from '../base/printable.js'
import type { WaitOptions } from '../kv/kv.js'
import type { IndexSummary } from '../view/indexes/stored-indexes.js'
import type { Store } from '../view/store.js'
import { storeOptions, withKv } from './client.js'
import type { Command } from './command.js'
import { timeoutOf } from './options.js'

export const indexes: Command = {
  usage: '[<view prefix>] --seeds <address>,…',
  summary: 'Lists the indexes of views with their state, or drops one.',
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
  async run([pattern = ''], cliOptions, print) {
    const { drop, json } = cliOptions
    const wait = timeoutOf(cliOptions)
    if (drop !== undefined && pattern === '')
      throw new InvalidArgumentError('Expected the prefix of a view with --drop')
    const show = (value: object, text: string) => print(printable(json ? JSON.stringify(value) : text))
    return withKv(cliOptions, async (kv) => {
      if (drop === undefined) {
        for await (const index of matchingIndexes(kv, `${pattern}*`, wait)) await show(index, describeIndex(index))
      } else {
        for await (const view of dropIndexes(kv, pattern, drop, wait))
          await show({ view, name: drop, state: 'dropped' }, `${view}  ${drop}  dropped`)
      }
      return 0
    })
  },
}

/** Yields the indexes of the views whose whole prefix matches the pattern, in which `*` stands for any text. */
async function* matchingIndexes(kv: Store, pattern: string, wait: WaitOptions): AsyncGenerator<IndexSummary> {
  const { listIndexes } = await import('../view/indexes/stored-indexes.js')
  const literals = pattern.split('*')
  const matcher = new RegExp(`^${literals.map(RegExp.escape).join('.*')}$`, 's')
  for await (const index of listIndexes(kv, literals[0]!, wait)) if (matcher.test(index.view)) yield index
}

/** Drops an index from all matching views, and yields the prefix of each when it is done. */
async function* dropIndexes(kv: Store, pattern: string, name: string, wait: WaitOptions): AsyncGenerator<string> {
  const { markDropped } = await import('../view/indexes/stored-indexes.js')
  const { rootOf } = await import('../view/indexes/index-layout.js')
  const views = new Set<string>()
  for await (const index of matchingIndexes(kv, pattern, wait)) if (index.name === name) views.add(index.view)
  if (views.size === 0) throw new Error(`No view ${JSON.stringify(pattern)} has the index ${JSON.stringify(name)}`)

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
