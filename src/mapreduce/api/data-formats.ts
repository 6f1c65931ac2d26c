/** The names of input and output formats. Messages carry their positions in these lists. */

/** How a map cuts its input. They travel by their places: new ones come last. */
export const recordKinds = ['lines', 'whole', 'csv', 'json', 'json-file'] as const

/** How entries are cut into records. `json-file`: as `json`, but a file that is one array has its items as records. */
export type RecordKind = (typeof recordKinds)[number]

/** What a reduce writes. They travel by their places: new ones come last. */
export const outputFormats = ['lines', 'pairs', 'tsv', 'json'] as const
export type OutputFormat = (typeof outputFormats)[number]
