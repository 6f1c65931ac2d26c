/**
 * Chooses the number of task processes and their memory, so that they fit beside the node when their heaps are full.
 *
 * Invariant: a value that the application has set is never changed.
 */
import type { Resources } from '../../base/resources.js'
import { defaultTaskHeapBytes, defaultTaskMemoryBytes } from '../api/limits.js'

interface TaskSizes {
  readonly workers: number
  readonly taskHeapBytes: number
  readonly taskMemoryBytes: number
}

const mebibyte = 2 ** 20
/** The memory of a task process besides its heap and its pairs. */
const overheadBytes = 64 * mebibyte

/** Fills in the sizes that are not set. Tasks become fewer before they become smaller, because a job may need its heap. */
export function taskSizes(
  options: { readonly [Name in keyof TaskSizes]?: number | undefined },
  { processors, memoryBytes }: Resources,
): TaskSizes {
  // A member under load needs up to 600 MiB, and its application needs some more.
  const budget = memoryBytes - Math.min(768 * mebibyte, (memoryBytes * 3) / 8)
  const share = (budget - overheadBytes) / (defaultTaskHeapBytes + defaultTaskMemoryBytes)
  const scaled = (bytes: number) => Math.floor((bytes / mebibyte) * clamp(share, 1 / 8, 1)) * mebibyte
  const { taskHeapBytes = scaled(defaultTaskHeapBytes), taskMemoryBytes = scaled(defaultTaskMemoryBytes) } = options
  const fitting = Math.floor(budget / (taskHeapBytes + taskMemoryBytes + overheadBytes))
  return { workers: options.workers ?? clamp(fitting, 1, processors), taskHeapBytes, taskMemoryBytes }
}

const clamp = (value: number, min: number, max: number): number => Math.max(min, Math.min(value, max))
