/**
 * Heap measurements for memory tests. Short-lived objects must never be promoted to the old generation, where they
 * would stay until the next full collection, after costing each minor collection a copy.
 */
import { getHeapSpaceStatistics, setFlagsFromString } from 'node:v8'
import { runInNewContext } from 'node:vm'

setFlagsFromString('--expose-gc')
const collectGarbage = runInNewContext('gc') as () => void

/**
 * Returns the size of the old generation in bytes. With `collected` it first runs full collections, which leave only
 * live objects and promote all of them.
 */
export function oldBytes({ collected = false } = {}): number {
  // The second collection sweeps what the first one marked.
  if (collected) for (let times = 0; times < 2; times++) collectGarbage()
  return getHeapSpaceStatistics()
    .filter(({ space_name }) => space_name === 'old_space' || space_name === 'large_object_space')
    .reduce((sum, { space_used_size }) => sum + space_used_size, 0)
}

/**
 * Bytes of the heap and of buffers that are still in use. Another thread frees large buffers some time after a
 * collection, so this measures until the figure stops falling.
 */
export async function usedBytes(): Promise<number> {
  let lowest = Number.POSITIVE_INFINITY
  for (;;) {
    collectGarbage()
    await new Promise((resolve) => setTimeout(resolve, 5))
    collectGarbage()
    const { heapUsed, arrayBuffers } = process.memoryUsage()
    const used = heapUsed + arrayBuffers
    if (used > lowest - 64 * 1024) return Math.min(used, lowest)
    lowest = used
  }
}
