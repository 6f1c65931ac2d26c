/** Finds the indexes that a job's output bypasses, because they belong to a view with a shorter or a longer prefix. */
import { fromLatin1, toLatin1 } from '../../base/bytes.js'
import type { KeyValue, KV } from '../../kv/kv.js'
import { isLive, parseCatalog } from '../../kv/views/catalog.js'
import { rootOf, viewPrefixOf } from '../../kv/views/index-layout.js'
import { listCatalogs } from '../../kv/views/stored-indexes.js'

/** Returns the prefix of one such view, if there is any. */
export async function findOverlappingIndex(
  kv: KV,
  { encodedPrefix }: { readonly encodedPrefix: string },
  signal: AbortSignal,
): Promise<string | undefined> {
  const isIndexed = (entry: KeyValue | undefined) => parseCatalog(entry)?.indexes.some(isLive)
  const nameOf = ({ key }: KeyValue) => fromLatin1(viewPrefixOf(toLatin1(key))).toString()
  const roots = Array.from(encodedPrefix, (_, length) => fromLatin1(rootOf(encodedPrefix.slice(0, length))))
  const enclosing = (await Promise.all(roots.map((root) => kv.get(root, { signal })))).find(isIndexed)
  if (enclosing !== undefined) return nameOf(enclosing)
  for await (const { root, entry } of listCatalogs(kv, { prefix: fromLatin1(encodedPrefix) }, { signal }))
    if (root !== rootOf(encodedPrefix) && isIndexed(entry)) return nameOf(entry!)
  return undefined
}
