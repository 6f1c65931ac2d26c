/**
 * What the old generation of the heap holds. What was given up soon after it was made must never get there: it would
 * stay until the next full collection, and cost each minor one a copy.
 */
import { getHeapSpaceStatistics, setFlagsFromString } from 'node:v8'
import { runInNewContext } from 'node:vm'

setFlagsFromString('--expose-gc')
const collectGarbage = runInNewContext('gc') as () => void

/** Bytes of the old generation; `collected`: only of what is still in use, which is all old from then on. */
export function oldBytes({ collected = false } = {}): number {
  // What the first one finds is swept by the second.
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
  let least = Number.POSITIVE_INFINITY
  for (;;) {
    collectGarbage()
    await new Promise((resolve) => setTimeout(resolve, 5))
    collectGarbage()
    const { heapUsed, arrayBuffers } = process.memoryUsage()
    const used = heapUsed + arrayBuffers
    if (used > least - 64 * 1024) return Math.min(used, least)
    least = used
  }
}
