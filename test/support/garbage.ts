/**
 * Heap measurements for memory tests. Short-lived objects must never be promoted to the old generation, where they
 * would stay until the next full collection, after costing each minor collection a copy.
 */
import { GCProfiler, getHeapSpaceStatistics, setFlagsFromString } from 'node:v8'
import { runInNewContext } from 'node:vm'

setFlagsFromString('--expose-gc')
const collectGarbage = runInNewContext('gc') as () => void
const isOld = (space: string): boolean => space === 'old_space' || space === 'large_object_space'

/**
 * Returns the size of the old generation in bytes. With `collected` it first runs full collections, which leave only
 * live objects and promote all of them.
 */
export function oldBytes({ collected = false } = {}): number {
  // The second collection sweeps what the first one marked.
  if (collected) for (let times = 0; times < 2; times++) collectGarbage()
  return getHeapSpaceStatistics()
    .filter(({ space_name }) => isOld(space_name))
    .reduce((sum, { space_used_size }) => sum + space_used_size, 0)
}

/**
 * Returns the bytes that `work` adds to the old generation. V8 may run a full collection at any point of the work, so
 * the bytes that such a collection frees are counted too.
 */
export function oldBytesAddedBy(work: () => void): number {
  const before = oldBytes({ collected: true })
  const profiler = new GCProfiler()
  profiler.start()
  work()
  let added = oldBytes() - before
  for (const { gcType, beforeGC, afterGC } of profiler.stop().statistics) {
    const sizeOf = ({ heapSpaceStatistics }: typeof beforeGC) =>
      heapSpaceStatistics.reduce((sum, space) => sum + (isOld(space.spaceName) ? space.spaceUsedSize : 0), 0)
    if (gcType === 'MarkSweepCompact') added += Math.max(0, sizeOf(beforeGC) - sizeOf(afterGC))
  }
  return added
}

/**
 * Bytes of the heap and of buffers that are still in use. Another thread frees large buffers some time after a
 * collection, so this measures until the figure stops falling.
 */
export async function usedBytes({ withHeap = true } = {}): Promise<number> {
  let lowest = Number.POSITIVE_INFINITY
  for (;;) {
    collectGarbage()
    await new Promise((resolve) => setTimeout(resolve, 5))
    collectGarbage()
    const { heapUsed, arrayBuffers } = process.memoryUsage()
    const used = (withHeap ? heapUsed : 0) + arrayBuffers
    if (used > lowest - 64 * 1024) return Math.min(used, lowest)
    lowest = used
  }
}
