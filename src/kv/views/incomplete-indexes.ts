/**
 * Finds the holders of unique index keys by reading a view's values, while some of them may have no entry.
 *
 * Invariants:
 * 1. A write uses only a scan that began after it. Concurrent writes share one, and see each other through the entries.
 * 2. The scan is outside the transaction, where it would conflict with every other write. Its result is only a hint.
 */
import { toLatin1 } from '../../base/bytes.js'
import { getOrCreate } from '../../base/get-or-create.js'
import type { IndexSet, MaintainedIndex } from './index-set.js'

/** The names that have each position, or null if the view is too large to read. */
type Holders = ReadonlyMap<string, readonly string[]> | null

interface Scan {
  readonly result: Promise<Holders>
  hasBegun: boolean
}

const maxScannedValues = 10_000
/** The latest scan for each index of a store. */
const scans = new WeakMap<object, Map<string, Scan>>()

export function findHolders(set: IndexSet, index: MaintainedIndex): Promise<Holders> {
  const latest = getOrCreate(scans, set.kv, () => new Map<string, Scan>())
  const previous = latest.get(index.base)
  if (previous?.hasBegun === false) return previous.result
  const run = async () => {
    await previous?.result.catch(() => {})
    scan.hasBegun = true
    try {
      return await readHolders(set, index)
    } finally {
      if (latest.get(index.base) === scan) latest.delete(index.base)
    }
  }
  const scan: Scan = { result: run(), hasBegun: false }
  latest.set(index.base, scan)
  return scan.result
}

async function readHolders(set: IndexSet, index: MaintainedIndex): Promise<Holders> {
  const { prefix } = set.format
  if ((await set.kv.count({ prefix, limit: maxScannedValues + 1 })) > maxScannedValues) return null
  const holders = new Map<string, string[]>()
  for await (const { key, value } of set.kv.scan({ prefix })) {
    const name = toLatin1(key)
    for (const position of set.knownPositionsOf(index, name, value)?.keys() ?? [])
      getOrCreate(holders, position, () => []).push(name)
  }
  return holders
}
