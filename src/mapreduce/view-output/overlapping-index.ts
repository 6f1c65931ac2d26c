/** Finds the indexes that a job's output could bypass, because they belong to a view with a shorter or a longer prefix. */
import { fromLatin1, toLatin1 } from '../../base/bytes.js'
import type { KeyValue, KV } from '../../kv/kv.js'
import { GuardSet, type IndexGuard } from '../../protocol/keys/index-guards.js'
import { type IndexRecord, isLive, parseCatalog } from '../../view/indexes/catalog.js'
import { findRequired } from '../../view/indexes/guards.js'
import { rootOf, viewPrefixOf } from '../../view/indexes/index-layout.js'
import { listCatalogs } from '../../view/indexes/stored-indexes.js'

export type OverlappingIndexes = GuardSet<IndexGuard & { readonly index: IndexRecord }>

/** Returns the other views that would refuse a put, each with one of its indexes. */
export async function findOverlappingIndexes(kv: KV, prefix: string, signal: AbortSignal): Promise<OverlappingIndexes> {
  const found: OverlappingIndexes = new GuardSet()
  const get = (key: Uint8Array) => kv.get(key, { signal })
  const add = async (entry: KeyValue | undefined) => {
    if (entry === undefined) return
    const root = toLatin1(entry.key)
    const index = await findRequired(root, parseCatalog(entry)!.indexes.filter(isLive), get)
    if (index !== undefined) found.set({ prefix: viewPrefixOf(root), revision: entry.revision, index })
  }
  await Promise.all(Array.from(prefix, (_, length) => get(fromLatin1(rootOf(prefix.slice(0, length)))).then(add)))
  for await (const { root, entry } of listCatalogs(kv, { prefix: fromLatin1(prefix) }, { signal }))
    if (root !== rootOf(prefix)) await add(entry)
  return found
}
