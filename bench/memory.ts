/** Reports the memory of this process, including its worker threads. */
import { readFileSync } from 'node:fs'

/** All sizes are in bytes. */
export interface MemoryStatus {
  readonly rss: number
  /**
   * The resident part of mapped files, such as LevelDB's tables, which the kernel reclaims under memory pressure. 0 on
   * platforms that do not report it.
   */
  readonly mappedFiles: number
  /** The sum over all threads, as is `external`. */
  readonly heapUsed: number
  readonly external: number
}

interface ThreadReport {
  readonly javascriptHeap: { readonly usedMemory: number; readonly externalMemory: number }
  readonly workers: readonly ThreadReport[]
}

function mappedFileBytes(): number {
  if (process.platform !== 'linux') return 0
  const kilobytes = /^RssFile:\s+(\d+) kB$/m.exec(readFileSync('/proc/self/status', 'latin1'))?.[1]
  return Number(kilobytes ?? 0) * 1024
}

const heapsOf = ({ javascriptHeap, workers }: ThreadReport): ThreadReport['javascriptHeap'][] => [
  javascriptHeap,
  ...workers.flatMap(heapsOf),
]

export function memoryStatus(): MemoryStatus {
  const resident = { rss: process.memoryUsage.rss(), mappedFiles: mappedFileBytes() }
  // `process.memoryUsage()` covers only the heap of the calling thread, and the node has a thread of its own.
  const heaps = heapsOf(Object.assign(process.report, { excludeNetwork: true }).getReport() as ThreadReport)
  return {
    ...resident,
    heapUsed: heaps.reduce((sum, { usedMemory }) => sum + usedMemory, 0),
    external: heaps.reduce((sum, { externalMemory }) => sum + externalMemory, 0),
  }
}
