/** Groups the items of a scan, so that the reads for each group take one round trip. */

/** Yields arrays of `size` items. The last array is shorter, and may be empty. */
export async function* chunksOf<Item>(items: AsyncIterable<Item>, size: number): AsyncGenerator<Item[], void, void> {
  let chunk: Item[] = []
  for await (const item of items) {
    if (chunk.push(item) < size) continue
    yield chunk
    chunk = []
  }
  yield chunk
}
