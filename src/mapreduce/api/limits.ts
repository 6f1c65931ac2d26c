/** The limits of a job, shared by the option checks and the message schemas. */

export const limits = {
  /** The most map tasks, and the most reduce tasks, in one job. */
  maxTasks: 100_000,
  maxReducers: 10_000,
  /** The most jobs in one chain. */
  maxStages: 32,
  /** The most views and ranges in one input. */
  maxSources: 16,
  /** The length of the name of an input, and of a job's `id`. */
  maxNameLength: 200,
  maxParamsBytes: 1024 * 1024,
  /** The most segments in the output of one map task. */
  maxSegments: 10_000,
  /** The size of the largest split, and so of the largest record. */
  maxSplitBytes: 512 * 1024 * 1024,
  maxSplitFiles: 2048,
  /** The most bytes that one fetch request may ask for. */
  maxPieceBytes: 1024 * 1024,
  maxNodes: 10_000,
  /** The most runs that one reduce task merges. */
  maxRuns: 1_000_000,
  maxCounters: 1000,
} as const

/** How many of the most recently modified input files a plan records. */
export const maxLatestFiles = 1000

/** The lowest `taskHeapBytes`. Node.js itself needs about half of it. */
export const minTaskHeapBytes = 16 * 1024 * 1024

export const defaultTaskHeapBytes = 512 * 1024 * 1024
export const defaultTaskMemoryBytes = 64 * 1024 * 1024
