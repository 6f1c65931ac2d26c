/**
 * The generations of an output in the store. Each job writes its pairs under `<prefix>data/<generation>/`, and the
 * manifest (manifest.ts) names the one generation that readers see.
 */
import { prefixEnd, toBytes } from '../../base/bytes.js'
import type { KeyLike, KV } from '../../engine/kv/kv.js'

function dataPrefix(prefix: KeyLike): Uint8Array {
  return Buffer.concat([toBytes(prefix), Buffer.from('data/')])
}

/** Returns the prefix of a generation's keys. Each pair's own key is appended to it. */
export function generationPrefix(prefix: KeyLike, generation: string): Uint8Array {
  return Buffer.concat([dataPrefix(prefix), Buffer.from(`${generation}/`)])
}

/** Removes the pairs of a generation that is not visible and can no longer become visible. */
export async function deleteGeneration(
  kv: KV,
  prefix: KeyLike,
  generation: string,
  signal?: AbortSignal,
): Promise<void> {
  const keys: Uint8Array[] = []
  const flush = async (): Promise<void> => {
    await Promise.all(keys.splice(0).map((key) => kv.delete(key, { signal })))
  }
  for await (const { key } of kv.scan({ prefix: generationPrefix(prefix, generation), signal })) {
    keys.push(key)
    if (keys.length >= 64) await flush()
  }
  await flush()
}

/** Removes every generation except those in `keep`, which cleans up after crashed jobs. */
export async function sweepGenerations(
  kv: KV,
  prefix: KeyLike,
  keep: readonly (string | undefined)[],
  signal: AbortSignal,
): Promise<void> {
  const data = dataPrefix(prefix)
  const end = prefixEnd(data)
  let from: Uint8Array | undefined = data
  while (from !== undefined) {
    let found: Uint8Array | undefined
    for await (const { key } of kv.scan({ gte: from, lt: end, limit: 1, signal })) found = key
    if (found === undefined) return
    const generation = Buffer.from(found.subarray(data.length, data.length + 32)).toString('latin1')
    if (!keep.includes(generation)) await deleteGeneration(kv, prefix, generation, signal)
    from = prefixEnd(generationPrefix(prefix, generation))
  }
}
