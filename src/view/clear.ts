/**
 * Implements `Store.clear`: deletes a range, and then the indexes of the views that lie wholly within it.
 *
 * Invariants:
 * 1. Values are deleted before their index entries, so an interrupted call leaves no value unindexed.
 * 2. The record of totals is deleted before any of their other keys, so no call leaves them with wrong sums.
 */

import { fromLatin1, toLatin1 } from '../base/bytes.js'
import { InvalidArgumentError, QuorateError } from '../base/errors.js'
import { checkOptions } from '../base/options/options.js'
import { withCopiedFence } from '../kv/calls/kv-conveniences.js'
import { limitOf, rangeOf } from '../kv/calls/ranges.js'
import type { ClearOptions, ExtendedKV } from '../kv/extended-kv.js'
import type { DeleteResult, WaitOptions } from '../kv/kv.js'
import { kvShapes } from '../kv/option-shapes.js'
import { encloses, textRangeOf } from '../protocol/keys/footprint.js'
import type { KeyRange } from '../protocol/keys/range-index.js'
import { isCatalogName } from '../protocol/keys/reserved-keys.js'
import { chunksOf, keysPerDelete } from './chunks.js'
import { liftGuard } from './indexes/guards.js'
import { viewPrefixOf } from './indexes/index-layout.js'
import { deleteIndexesOfCleared, listCatalogs } from './indexes/stored-indexes.js'
import { rootOfKey } from './stored-totals.js'

export async function clear(kv: ExtendedKV, callOptions: ClearOptions): Promise<number> {
  const { limit, reverse, signal, timeoutMs, fence, ...bounds } = checkOptions(kvShapes.clear, callOptions)
  if (Object.keys(bounds).length === 0)
    throw new InvalidArgumentError(
      "Expected a prefix or bounds for the keys to delete; to delete everything, pass `{ prefix: '' }`",
    )
  const range = rangeOf(bounds)
  const options = withCopiedFence({ signal, timeoutMs, ...(fence && { fence }) })
  let deleted = 0
  for await (const keys of chunksOf(kv.keys({ ...bounds, limit, reverse, signal, timeoutMs }), keysPerDelete)) {
    const names = keys.map(toLatin1)
    for (const root of new Set(names.map(rootOfKey)))
      if (root !== undefined && (await kv.delete(fromLatin1(root), options)).deleted) deleted++
    const results = await Promise.all(keys.map((key) => kv.delete(key, options)))
    await liftGuardsOfCatalogs(kv, names, results, { signal, timeoutMs })
    deleted += results.filter((result) => result.deleted).length
  }
  if (deleted < limitOf({ limit }))
    for await (const root of viewsWithin(kv, range, { signal, timeoutMs }))
      await deleteIndexesOfCleared(kv, root, options)
  return deleted
}

/** The range may contain catalogs, as that of the whole store does. */
async function liftGuardsOfCatalogs(
  kv: ExtendedKV,
  names: readonly string[],
  results: readonly DeleteResult[],
  wait: WaitOptions,
): Promise<void> {
  for (const [at, name] of names.entries())
    if (isCatalogName(name)) await liftGuard(kv, name, wait, results[at]!.revision)
}

async function* viewsWithin(kv: ExtendedKV, range: KeyRange, wait: WaitOptions): AsyncGenerator<string> {
  try {
    for await (const { root } of listCatalogs(kv, { gte: range.gte, lt: range.lt ?? undefined }, wait))
      if (encloses(textRangeOf(range), textRangeOf(rangeOf({ prefix: fromLatin1(viewPrefixOf(root)) })))) yield root
  } catch (error) {
    // The prefix is too long to have indexes, or a restricted client has met a release that has none.
    if (!(error instanceof QuorateError && ['KEY_TOO_LARGE', 'NOT_ALLOWED'].includes(error.code))) throw error
  }
}
