/** Groups the items of a scan, so that the reads for each group take one round trip. */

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
