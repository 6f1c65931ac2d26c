/**
 * The names of the input and output formats.
 *
 * Invariant: messages encode a format as its index in these lists, so new formats must be added at the end.
 */

export const recordKinds = ['lines', 'whole', 'csv', 'json', 'json-file'] as const

/**
 * How a map task divides entries into records. `json-file` is like `json`, except that a file that consists of one
 * array yields its items as records. With `csv`, the format of each file is detected, and the task checks that the job
 * accepts it.
 */
export type RecordKind = (typeof recordKinds)[number]

/** The formats in which a reduce task can write its part. */
export const outputFormats = ['lines', 'pairs', 'tsv', 'json', 'csv'] as const
export type OutputFormat = (typeof outputFormats)[number]
