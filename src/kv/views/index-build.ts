/**
 * Builds, repairs and drops indexes while writes go on. Each call can be interrupted and repeated, and several
 * processes can make it at once.
 *
 * Invariants:
 * 1. An index is in the catalog before its build lists the keys, so every key is indexed by the build or by its writer.
 * 2. A build writes an entry only in a transaction that has read the current value, and the catalog with the index.
 * 3. An index is marked as dropping before its entries are deleted, so no writer or build adds any afterwards.
 */
import { fromLatin1, toLatin1 } from '../../base/bytes.js'
import { QuorateError } from '../../base/errors.js'
import { noOptions } from '../../base/options/options.js'
import type { WaitOptions } from '../kv.js'
import { BufferedTransaction } from '../transactions/buffered-transaction.js'
import { type Catalog, emptyCatalog, liveRecords, parseCatalog, withRecords, withState } from './catalog.js'
import { chunksOf } from './chunks.js'
import { addEntry, checkSize, type IndexEntry, keyOfEntry, readListedName } from './index-maintenance.js'
import type { IndexSet, LiveIndex } from './index-set.js'
import type { BuildIndexesOptions } from './types.js'

type Step = (attempt: BufferedTransaction, keys: readonly Uint8Array[]) => Promise<void>

/** Writers of these keys may have to wait for the step, so it is kept short. */
const keysPerStep = 64
/** A step that fails with one of these codes may succeed with fewer keys. */
const splitCodes = ['TOO_MANY_OPERATIONS', 'BATCH_TOO_LARGE', 'CONFLICT']

export async function buildIndexes(set: IndexSet, { repair = false, ...wait }: BuildIndexesOptions): Promise<void> {
  const registered = await changeCatalog(set, wait, (catalog) => {
    set.liveIn(catalog)
    return withRecords(catalog, set.declared, 'building')
  })
  const indexes = set.liveIn(registered).filter(({ state }) => repair || state === 'building')
  if (indexes.length === 0) return
  await inSteps(set, set.format.prefix, wait, (attempt, keys) => addMissing(attempt, set, indexes, keys))
  for (const index of repair ? indexes : [])
    await inSteps(set, fromLatin1(index.base), wait, (attempt, keys) => deleteLeftovers(attempt, set, index, keys))
  await changeCatalog(set, wait, (catalog) => {
    checkStillValid(set, indexes, catalog)
    return withState(catalog, ({ id }) => indexes.some((index) => index.id === id), 'ready')
  })
}

/** Resolves to whether the catalog listed the index. */
export async function dropIndex(set: IndexSet, name: string, wait: WaitOptions): Promise<boolean> {
  const marked = await changeCatalog(set, wait, (catalog) =>
    withState(catalog, (each) => each.name === name, 'dropping'),
  )
  const dropped = marked.indexes.filter((record) => record.name === name)
  for (const record of dropped) {
    await set.kv.clear({ ...wait, prefix: fromLatin1(set.baseOf(record)) })
    await changeCatalog(set, wait, (catalog) => ({
      ...catalog,
      indexes: catalog.indexes.filter(({ id }) => id !== record.id),
    }))
  }
  return dropped.length > 0
}

function changeCatalog(set: IndexSet, wait: WaitOptions, change: (catalog: Catalog) => Catalog): Promise<Catalog> {
  return set.kv.transaction(async (tx) => {
    const before = parseCatalog(await tx.get(set.catalogKey)) ?? emptyCatalog
    const after = change(before)
    if (JSON.stringify(after) !== JSON.stringify(before)) tx.put(set.catalogKey, JSON.stringify(after))
    return after
  }, wait)
}

/** Runs `step` over all keys with a prefix, in one transaction for each chunk. */
async function inSteps({ kv }: IndexSet, prefix: string | Uint8Array, wait: WaitOptions, step: Step): Promise<void> {
  const run = async (keys: readonly Uint8Array[]): Promise<void> => {
    try {
      await kv.transaction((tx) => step(BufferedTransaction.of(tx, kv), keys), wait)
    } catch (error) {
      if (keys.length <= 1 || !(error instanceof QuorateError && splitCodes.includes(error.code))) throw error
      await run(keys.slice(0, keys.length >> 1))
      await run(keys.slice(keys.length >> 1))
    }
  }
  for await (const keys of chunksOf(kv.keys({ ...wait, prefix }), keysPerStep)) await run(keys)
}

async function addMissing(
  attempt: BufferedTransaction,
  set: IndexSet,
  indexes: readonly LiveIndex[],
  keys: readonly Uint8Array[],
): Promise<void> {
  const [catalog, ...values] = await attempt.getMany([set.catalogKey, ...keys])
  checkStillValid(set, indexes, parseCatalog(catalog) ?? emptyCatalog)
  const entries = indexes.flatMap((index) =>
    keys.flatMap((key, at): IndexEntry[] => {
      const name = toLatin1(key)
      const position = set.positionOf(index, name, values[at]?.value)
      return position === undefined ? [] : [checkSize(attempt, set, { index, position, name })]
    }),
  )
  await attempt.getMany(entries.map(keyOfEntry))
  // The value's expiry is not known, so a new entry is permanent, and an entry from the value's writer is kept.
  for (const entry of entries)
    if ((await readListedName(attempt, set, entry)) !== entry.name) await addEntry(attempt, set, entry, noOptions)
}

async function deleteLeftovers(
  attempt: BufferedTransaction,
  set: IndexSet,
  index: LiveIndex,
  keys: readonly Uint8Array[],
): Promise<void> {
  const entries = (await attempt.getMany(keys)).filter((entry) => entry !== undefined)
  const names = entries.map((entry) => set.listedName(entry))
  const values = await attempt.getMany(names.map(fromLatin1))
  for (const [at, { key }] of entries.entries())
    if (set.storedPositionOf(index, names[at]!, values[at]?.value) !== toLatin1(key).slice(index.base.length))
      attempt.delete(key)
}

function checkStillValid(set: IndexSet, indexes: readonly LiveIndex[], catalog: Catalog): void {
  const dropped = indexes.find((index) => !liveRecords(catalog).some(({ id }) => id === index.id))
  if (dropped !== undefined) throw set.notReadyError(dropped, 'was dropped while it was being built')
  const reset = indexes.find((index) =>
    catalog.indexes.some(({ id, resetId }) => id === index.id && resetId !== index.resetId),
  )
  if (reset !== undefined)
    throw set.notReadyError(reset, 'was reset by an import while it was being built: call `buildIndexes()` again')
}
