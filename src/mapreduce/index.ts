/** The public face of MapReduce: re-exports, nothing else. */
export type { QuorateError, QuorateErrorOptions } from '../base/errors.js'
export type { Cancel, Runtime } from '../base/runtime.js'
export type * from '../engine/kv/kv.js'
export type {
  Channel,
  MessageHandler,
  MessengerFace,
  PeerListener,
  RequestHandler,
  RequestOptions,
  Sender,
} from '../transport/messenger-types.js'
export type { Address, Identity, PeerState, Rights } from '../transport/transport.js'
export type { CoordinatorTiming } from './coordinator.js'
export {
  type AttemptRecord,
  JobCancelledError,
  JobFailedError,
  type JobFailure,
  OutputExistsError,
  TaskError,
} from './errors.js'
export type { JobEvent, JobEvents } from './events.js'
export {
  type ByteStream,
  type CsvOptions,
  type FromFilesOptions,
  type FromJobOptions,
  fromFiles,
  fromItems,
  fromJob,
  fromKv,
  type InputItem,
  type JobInput,
} from './input.js'
export {
  type Counter,
  defineJob,
  type InputRecord,
  type Job,
  type JobDefinition,
  type JobKey,
  type MapContext,
  type ReduceContext,
  type TaskContext,
} from './job.js'
export { JobHandle } from './job-handle.js'
export type { JobOptions, JobResult, JobStats } from './job-options.js'
export type { RecordTiming } from './job-record.js'
export { defineJoin, type JoinDefinition, type JoinKey, type JoinSides } from './join.js'
export { OutputReader, type OutputScanOptions, openOutput } from './open-output.js'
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
  toArray,
  toFolder,
  toKv,
} from './output.js'
export type { ClaimTiming, Committed, Manifest } from './output-claim.js'
export type { Placement } from './placement.js'
export type { ReadyJobName } from './ready-jobs.js'
export type * from './registered-jobs.js'
export type { JobStatus } from './runner.js'
export { defaultJobTiming, JobRunner, type JobRunnerOptions, type JobTiming } from './runner.js'
export type { PeerAddress } from './worker-service.js'
