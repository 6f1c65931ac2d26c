/** The options of jobs, and the fields of inputs, outputs and definitions. */
import {
  anything,
  boolean,
  bytes,
  callback,
  defined,
  iterable,
  keyBound,
  list,
  nested,
  number,
  record,
  required,
  shape,
  signal,
  string,
  stringOrStrings,
  strings,
} from '../../base/options/option-kinds.js'
import { deletedRange, range, viewRange } from '../../kv/option-shapes.js'
import { s3 } from '../../objects/option-shapes.js'

const jobStorage = nested(shape({ ...s3, allow: defined(strings) }))

/** The options of a node that concern its tasks. */
export const tasks = shape({
  jobs: record,
  workers: number,
  temporaryFolder: string,
  taskHeapBytes: number,
  taskMemoryBytes: number,
  jobStorage,
})

export const jobShapes = {
  job: shape({
    // The job is validated elsewhere, because an invalid job name has its own error code.
    job: anything,
    id: string,
    input: required(record),
    output: required(record),
    params: anything,
    reducers: number,
    splitBytes: number,
    taskTimeoutMs: number,
    maxAttempts: number,
    skipBadRecords: number,
    backupAfterMs: number,
    compress: boolean,
    detached: boolean,
    backoff: nested(shape({ initialMs: number, factor: number, maxMs: number })),
    engine: string,
    signal,
    timeoutMs: number,
  }),
  fromFiles: shape({
    encoding: string,
    inputFormat: string,
    separator: string,
    headerLine: number,
    columns: strings,
    quote: string,
    escape: string,
    comment: string,
    extraCells: string,
    keepRows: strings,
  }),
  fromJob: shape({ job: anything, input: required(record), params: anything, reducers: number }),
  fromKv: shape({ ...range, snapshot: boolean }),
  fromView: shape({ ...viewRange, snapshot: boolean }),
  fromSeveral: shape({ snapshot: boolean }),
  toView: shape({ ...deletedRange(keyBound), mode: string, allowEmpty: boolean }),
  toFolder: shape({ overwrite: boolean, format: string }),
  toKv: shape({ prefix: required(bytes), overwrite: boolean, allowEmpty: boolean }),
  toArray: shape({ maxBytes: number }),
}

const names = stringOrStrings
/** The params of `aggregate` that add a column to its result. */
export const aggregateShape = { count: boolean, sum: names, mean: names, min: names, max: names, distinct: names }
const countBy = shape({ column: required(string) })

/** The params of the built-in jobs that take any. */
export const paramShapes = {
  grep: shape({ pattern: required(string) }),
  'count-by': countBy,
  'count-by-json': countBy,
  aggregate: shape({ by: names, ...aggregateShape, where: names, top: number, order: string, decimal: string }),
}

/** The objects that a caller may have built or changed by hand. */
export const jobParts = {
  filesInput: shape({
    kind: string,
    paths: required(strings),
    stream: record,
    encoding: string,
    csv: record,
    inputFormat: string,
  }),
  kvInput: shape({ kind: string, prefix: required(bytes) }),
  rangesInput: shape({ kind: string, sources: required(list), snapshot: boolean }),
  itemsInput: shape({ kind: string, items: required(iterable) }),
  jobInput: shape({ kind: string, job: anything, input: required(record), params: anything, reducers: number }),
  folderOutput: shape({ kind: string, path: required(string), overwrite: boolean, format: string }),
  kvOutput: shape({ kind: string, prefix: required(bytes), overwrite: boolean, allowEmpty: boolean }),
  viewOutput: shape({
    kind: string,
    prefix: required(bytes),
    view: required(record),
    mode: required(string),
    allowEmpty: boolean,
    range: record,
    declaration: record,
    checkBounds: callback,
  }),
  arrayOutput: shape({ kind: string, maxBytes: required(number) }),
  definition: shape({
    name: string,
    input: string,
    keys: string,
    sorted: boolean,
    unordered: boolean,
    fields: callback,
    reads: callback,
    writes: callback,
    map: callback,
    combine: callback,
    sortValues: callback,
    streamValues: boolean,
    reduce: callback,
    partition: callback,
    format: callback,
  }),
  join: shape({
    name: string,
    input: string,
    keep: string,
    sorted: boolean,
    unordered: boolean,
    reads: callback,
    writes: callback,
    outputKey: callback,
    left: callback,
    right: callback,
    join: callback,
    format: callback,
  }),
}
