/** Groups the items of a scan, so that each group takes one round trip or one transaction. */
import { QuorateError } from '../base/errors.js'
import type { ExtendedKV } from '../kv/extended-kv.js'
import type { FenceOptions } from '../kv/kv.js'
import { BufferedTransaction } from '../kv/transactions/buffered-transaction.js'

export type Step<Result> = (attempt: BufferedTransaction, keys: readonly Uint8Array[]) => Promise<Result>

export const keysPerDelete = 1000
/** With one chunk at a time, the client and the nodes would wait for each other. */
const chunksInFlight = 3
/** A step that fails with one of these codes may succeed with fewer keys. */
const splitCodes = ['TOO_MANY_OPERATIONS', 'BATCH_TOO_LARGE', 'CONFLICT']

/** Runs a step in one transaction, or in several if that is too large. Resolves to the result of each. */
export async function runStep<Result>(
  kv: ExtendedKV,
  keys: readonly Uint8Array[],
  options: FenceOptions,
  step: Step<Result>,
): Promise<Result[]> {
  if (keys.length === 0) return []
  try {
    return [await kv.transaction((tx) => step(BufferedTransaction.of(tx, kv), keys), options)]
  } catch (error) {
    if (keys.length === 1 || !(error instanceof QuorateError && splitCodes.includes(error.code))) throw error
    const first = await runStep(kv, keys.slice(0, keys.length >> 1), options, step)
    return first.concat(await runStep(kv, keys.slice(keys.length >> 1), options, step))
  }
}

/** Yields arrays whose items add up to `size`. The last array is smaller, and may be empty. */
export async function* chunksOf<Item>(
  items: AsyncIterable<Item>,
  size: number,
  sizeOf = (_item: Item) => 1,
): AsyncGenerator<Item[], void, void> {
  let chunk: Item[] = []
  let total = 0
  for await (const item of items) {
    chunk.push(item)
    total += sizeOf(item)
    if (total < size) continue
    yield chunk
    chunk = []
    total = 0
  }
  yield chunk
}

/** Handles a few chunks at a time. A failure closes the generator, and is reported once the others have ended. */
export async function forEachChunk<Item>(
  chunks: AsyncGenerator<Item[]>,
  handle: (chunk: Item[]) => Promise<unknown>,
): Promise<void> {
  const loops = Array.from({ length: chunksInFlight }, async () => {
    for await (const chunk of chunks) await handle(chunk)
  })
  await Promise.allSettled(loops)
  await Promise.all(loops)
}
