/** The limits of a job, shared by the option checks and the message schemas. */

export const limits = {
  /** Tasks of a job, maps and reduces each. */
  maxTasks: 100_000,
  maxReducers: 10_000,
  /** Jobs of a chain. */
  maxStages: 32,
  maxParamsBytes: 1024 * 1024,
  /** Segments of one map's output. */
  maxSegments: 10_000,
  /** A split, in bytes; also the largest record. */
  maxSplitBytes: 512 * 1024 * 1024,
  maxSplitFiles: 2048,
  /** What one request for bytes may ask for. */
  maxPieceBytes: 1024 * 1024,
  maxNodes: 10_000,
  /** Runs of one reduce. */
  maxRuns: 1_000_000,
  maxCounters: 1000,
} as const

/** How many of the most recently modified input files a plan records. */
export const maxLatestFiles = 1000
