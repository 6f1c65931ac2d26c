/** The entry point of `quorate/mapreduce`. It contains only re-exports. */

export type { ErrorCode } from '../base/error-codes.js'
export type { QuorateError, QuorateErrorOptions } from '../base/errors.js'
export type { JobStorageOptions, S3Credentials, S3Options } from '../base/urls.js'
export type * from '../kv/kv.js'
export type * from '../kv/transaction.js'
export type * from '../view/store.js'
export type * from '../view/view.js'
export type { AggregateParams, AggregateRow } from './api/aggregate-params.js'
export type { ReadyJobName } from './api/built-in-jobs.js'
export {
  type AttemptRecord,
  type CauseRecord,
  JobCancelledError,
  JobFailedError,
  type JobFailure,
  OutputExistsError,
  TaskError,
} from './api/errors.js'
export type { JobEvent, JobEvents } from './api/events.js'
export {
  type ByteStream,
  type CsvOptions,
  type FromFilesOptions,
  type FromJobOptions,
  fromFiles,
  fromItems,
  fromJob,
  type InputFormat,
  type InputItem,
  type JobInput,
  type KeySource,
} from './api/input.js'
export {
  type Counter,
  defineJob,
  type InputRecord,
  type Job,
  type JobDefinition,
  type JobKey,
  type MapContext,
  type RecordOf,
  type ReduceContext,
  type ReduceResult,
  type StreamingJobDefinition,
  type TaskContext,
} from './api/job.js'
export type { JobHandle } from './api/job-handle.js'
export type { JobOptions } from './api/job-options.js'
export type { JobResult, JobStats, JobSummary } from './api/job-result.js'
export { defineJoin, type JoinDefinition, type JoinKey, type JoinSides } from './api/join.js'
export {
  type ArrayOutput,
  type ArrayResult,
  type FolderFormat,
  type FolderOutput,
  type FolderResult,
  type JobOutput,
  type KvOutput,
  type KvResult,
  type OutputFile,
  type PartInfo,
  type ResultOf,
  type ToViewOptions,
  toArray,
  toFolder,
  toKv,
  type ViewOutput,
  type ViewResult,
} from './api/output.js'
export { type ParseNumberOptions, parseNumber } from './api/parse-number.js'
export type * from './api/registered-jobs.js'
export { type FromKvOptions, fromKv, type InputSnapshotOptions } from './api/store-input.js'
export type { AnyView, KeyOfView, ValueOfView, ViewFactory, ViewRecord, ViewSignature } from './api/views.js'
export type { Committed, Manifest } from './output/manifest.js'
export { type OutputReader, type OutputScanOptions, openOutput } from './output/open-output.js'
export type { JobStatus } from './runner.js'
export type { DecimalMark } from './util/number-text.js'
