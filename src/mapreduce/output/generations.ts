/**
 * The generations of an output in the store. Each job writes its blocks (blocks.ts) under
 * `<prefix>data/<generation>/<fence>/`, and the manifest (manifest.ts) names the one generation that readers see.
 *
 * Invariants:
 * 1. A prefix gets an output only while it has no keys of the application.
 * 2. Only the keys of a generation are deleted, and only if the manifest names it neither as visible nor as locked.
 * 3. Each coordinator of a job has its own fence, so the blocks of a predecessor never mix with the committed ones.
 */

import { prefixEnd, toBytes, toLatin1 } from '../../base/bytes.js'
import { CorruptionError } from '../../base/errors.js'
import { printableKey } from '../../base/printable.js'
import type { KeyLike, KV, ScanOptions } from '../../kv/kv.js'
import { OutputExistsError } from '../api/errors.js'
import { type Committed, manifestKey, readManifest } from './manifest.js'

function dataPrefix(prefix: KeyLike): Uint8Array {
  return Buffer.concat([toBytes(prefix), Buffer.from('data/')])
}

/** Returns the prefix of a generation's keys. */
export function generationPrefix(prefix: KeyLike, generation: string): Uint8Array {
  return Buffer.concat([dataPrefix(prefix), Buffer.from(`${generation}/`)])
}

/** Returns the prefix that the blocks of an output share. The key of a block's last pair is appended to it. */
export function blockPrefix(prefix: KeyLike, output: Pick<Committed, 'generation' | 'fence' | 'layout'>): Uint8Array {
  // The padding makes the fences sort in numeric order.
  const writer = output.layout === 'blocks' ? `${String(output.fence).padStart(16, '0')}/` : ''
  return Buffer.concat([generationPrefix(prefix, output.generation), Buffer.from(writer)])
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
  await deleteKeys(kv, { prefix: generationPrefix(prefix, generation), signal })
}

/** Removes the blocks that earlier coordinators of the visible generation have left. */
export async function deleteAbandonedBlocks(kv: KV, prefix: KeyLike, signal?: AbortSignal): Promise<void> {
  const { current } = (await readManifest(kv, prefix, signal)).manifest
  if (current?.layout !== 'blocks') return
  await deleteKeys(kv, {
    prefix: generationPrefix(prefix, current.generation),
    lt: blockPrefix(prefix, current),
    signal,
  })
}

async function deleteKeys(kv: KV, range: Pick<ScanOptions, 'prefix' | 'lt' | 'signal'>): Promise<void> {
  const { signal } = range
  const keys: Uint8Array[] = []
  const flush = async (): Promise<void> => {
    await Promise.all(keys.splice(0).map((key) => kv.delete(key, { signal })))
  }
  for await (const key of kv.keys(range)) {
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

/**
 * 0.5.0 has stored these two keys before the blocks of an output, so that the release before it would refuse the output.
 * They have the form of an output at `releaseGuardPrefix`, and mean nothing here.
 */
export const releaseGuardPrefix = 'blocks/'
const releaseGuardNames = [`data/${'0'.repeat(32)}/`, 'manifest'].map((name) => releaseGuardPrefix + name)

/** Returns the first key with the prefix that does not have the form of an output's keys. */
export async function findForeignKey(kv: KV, prefix: KeyLike, signal: AbortSignal): Promise<Uint8Array | undefined> {
  const start = toLatin1(toBytes(prefix))
  const own = [toLatin1(manifestKey(prefix)), ...releaseGuardNames.map((name) => start + name)]
  for await (const { key, generation } of contentsOf(kv, prefix, toBytes(prefix), signal))
    if (generation === undefined && !own.includes(toLatin1(key))) return key
  return undefined
}

/** Throws OutputExistsError if the prefix has a key that no job wrote. */
export async function checkForeignKeys(kv: KV, prefix: KeyLike, signal: AbortSignal): Promise<void> {
  const refusal = (key: Uint8Array) =>
    new OutputExistsError(
      `The output prefix ${printableKey(toBytes(prefix))} holds the key ${printableKey(key)}, which is not part of an output at that prefix: choose an unused prefix, or write ordinary keys with toKv(view, { mode })`,
    )
  const foreign = await findForeignKey(kv, prefix, signal)
  if (foreign !== undefined) throw refusal(foreign)
  const [first] = await Array.fromAsync(kv.keys({ prefix, limit: 1, signal }))
  const { version } = await readManifest(kv, prefix, signal).catch((error) => {
    throw error instanceof CorruptionError && error.code === 'MALFORMED' ? refusal(manifestKey(prefix)) : error
  })
  // A job writes the manifest before any other key, so a manifest that is missing now proves that the key is foreign.
  if (first !== undefined && version === 0) throw refusal(first)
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
