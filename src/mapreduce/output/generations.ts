/**
 * The generations of an output in the store. Each job writes its pairs under `<prefix>data/<generation>/`, and the
 * manifest (manifest.ts) names the one generation that readers see.
 *
 * Invariants:
 * 1. A prefix gets its first output only while none of the application's keys could be taken for a generation's.
 * 2. Only the keys of a generation are deleted, and only if the manifest names it neither as visible nor as locked.
 */

import { prefixEnd, toBytes, toLatin1 } from '../../base/bytes.js'
import { printableKey } from '../../base/printable.js'
import type { KeyLike, KV } from '../../kv/kv.js'
import { OutputExistsError } from '../api/errors.js'
import { manifestKey, readManifest } from './manifest.js'

function dataPrefix(prefix: KeyLike): Uint8Array {
  return Buffer.concat([toBytes(prefix), Buffer.from('data/')])
}

/** Returns the prefix of a generation's keys. Each pair's own key is appended to it. */
export function generationPrefix(prefix: KeyLike, generation: string): Uint8Array {
  return Buffer.concat([dataPrefix(prefix), Buffer.from(`${generation}/`)])
}

/** Removes the pairs of a generation unless it is visible or can still become visible. */
export async function deleteGeneration(
  kv: KV,
  prefix: KeyLike,
  generation: string,
  signal?: AbortSignal,
): Promise<void> {
  // The caller may have been paused since it last read the manifest.
  const { current, claim: lock } = (await readManifest(kv, prefix, signal)).manifest
  if (generation === current?.generation || generation === lock?.generation) return
  await deletePairs(kv, prefix, generation, signal)
}

/** Only the job that holds the lock may delete the pairs of its generation in this way. */
export async function deletePairs(kv: KV, prefix: KeyLike, generation: string, signal?: AbortSignal): Promise<void> {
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

/** Removes the generations that crashed jobs have left. */
export async function sweepGenerations(kv: KV, prefix: KeyLike, signal: AbortSignal): Promise<void> {
  for await (const { generation } of contentsOf(kv, prefix, dataPrefix(prefix), signal))
    if (generation !== undefined) await deleteGeneration(kv, prefix, generation, signal)
}

/** Returns the first key with the prefix that does not have the form of an output's keys. */
export async function findForeignKey(kv: KV, prefix: KeyLike, signal: AbortSignal): Promise<Uint8Array | undefined> {
  for await (const { key, generation } of contentsOf(kv, prefix, toBytes(prefix), signal))
    if (generation === undefined && Buffer.compare(key, manifestKey(prefix)) !== 0) return key
  return undefined
}

/**
 * Throws OutputExistsError if a sweep could delete a key that no job wrote. The application's other keys with the prefix
 * are never changed, and only cause the returned warning.
 */
export async function checkForeignKeys(kv: KV, prefix: KeyLike, signal: AbortSignal): Promise<string[]> {
  const holds = (key: Uint8Array) =>
    `The output prefix ${printableKey(toBytes(prefix))} holds the key ${printableKey(key)}, which is not part of an output at that prefix`
  const foreign = await findForeignKey(kv, prefix, signal)
  for await (const { key, generation } of contentsOf(kv, prefix, dataPrefix(prefix), signal)) {
    if (generation === undefined) continue
    const { manifest, version } = await readManifest(kv, prefix, signal)
    if (manifest.current !== undefined) break
    // A job writes the manifest before any other key, so a manifest that is missing now proves that the key is foreign.
    // One that a failed job has left proves nothing, if the application uses the prefix too.
    if (version === 0 || (foreign !== undefined && generation !== manifest.claim?.generation))
      throw new OutputExistsError(`${holds(key)}: choose an unused prefix`)
  }
  if (foreign === undefined) return []
  return [`${holds(foreign)}. Scans of the prefix also return the output's internal keys: choose an unused prefix`]
}

/** Yields the keys that start with `within`, but only the first of each generation. It only ever moves forward. */
async function* contentsOf(kv: KV, prefix: KeyLike, within: Uint8Array, signal: AbortSignal) {
  const prefixBytes = toBytes(prefix).length
  for (let gte: Uint8Array | undefined = within; gte !== undefined;) {
    const keys: AsyncIterable<Uint8Array> = kv.keys({ prefix: within, gte, signal })
    gte = undefined
    for await (const key of keys) {
      const generation = /^data\/([0-9a-f]{32})\//.exec(toLatin1(key.subarray(prefixBytes)))?.[1]
      yield { key, generation }
      if (generation === undefined) continue
      gte = prefixEnd(generationPrefix(prefix, generation))
      break
    }
  }
}
