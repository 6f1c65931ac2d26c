/**
 * The codes that editors suggest for `error.code`. With a plain `string` in a union, TypeScript would drop the others.
 *
 * Invariant: these are exactly the codes of docs/errors.md, cluster-errors.md and job-errors.md. A test compares them.
 */

/** The code of a `QuorateError`. It can be any string, because applications and later releases add their own codes. */
// biome-ignore format: an alphabetical word list
export type ErrorCode =
  | 'ATTEMPT_LOST' | 'BAD_BACKUP' | 'BAD_CURSOR' | 'BAD_RESULT' | 'BATCH_TOO_LARGE' | 'CLOSED' | 'COMPACTED'
  | 'CONDITION_FAILED' | 'CONFLICT' | 'COORDINATOR_LOST' | 'CORRUPTION' | 'CROSS_SHARD' | 'CYCLIC_INPUT' | 'DISK_FULL'
  | 'DISK_STALLED' | 'EMPTY_KEY' | 'FENCED' | 'FOLDER_IN_USE' | 'GROUPS_LOST' | 'ID_IN_USE' | 'INDEX_KEY_TYPE'
  | 'INDEX_MISMATCH' | 'INDEX_NOT_READY'
  | 'INPUT_CHANGED' | 'INPUT_UNREADABLE' | 'INSECURE_LISTEN' | 'INTERNAL' | 'INVALID_ARGUMENT' | 'INVALID_JOB'
  | 'INVALID_KEY' | 'INVALID_PARTITION' | 'INVALID_RECORD' | 'INVALID_VALUE' | 'INVARIANT_VIOLATED' | 'JOB_CANCELLED'
  | 'JOB_CHANGED' | 'JOB_ENDED' | 'JOB_FAILED' | 'JOB_ID_IN_USE'
  | 'JOB_TIMEOUT' | 'KEY_TOO_LARGE' | 'LATE_EMIT' | 'LEASE_FULL' | 'LEASE_LOST'
  | 'LOCK_LOST' | 'LOCK_NOT_HELD' | 'LOCK_TIMEOUT' | 'MALFORMED' | 'MAP_OUTPUT_LOST' | 'MESSAGE_TOO_LARGE'
  | 'NOT_ALLOWED' | 'NOT_A_NUMBER' | 'NOT_COORDINATOR' | 'NOT_EMPTY' | 'NOT_INSTALLED' | 'NOT_READY' | 'NOT_UNIQUE'
  | 'NO_DATA' | 'NO_OUTPUT' | 'NO_SNAPSHOT' | 'NO_SPACE'
  | 'NO_WORKERS' | 'NUMBER_OUT_OF_RANGE' | 'OPEN_FAILED' | 'OTHER_DIRECTORY'
  | 'OTHER_FOUNDERS' | 'OUTCOME_UNKNOWN' | 'OUTPUT_EXISTS' | 'OUTPUT_FAILED' | 'OUTPUT_LOST' | 'OUTPUT_REPLACED'
  | 'OUTSIDE_SNAPSHOT' | 'OVERLOADED' | 'PAGE_TOO_LARGE' | 'QUEUE_JOB_CANCELLED' | 'QUEUE_JOB_FAILED'
  | 'QUEUE_JOB_NOT_FOUND' | 'QUEUE_JOB_TIMEOUT' | 'QUORUM_AT_RISK' | 'READ_NOT_AWAITED' | 'READ_ONLY'
  | 'RECORD_TOO_LARGE' | 'REFUSED' | 'REMOVED' | 'REPORT_REFUSED' | 'RESULT_TOO_LARGE' | 'RUN_DAMAGED' | 'SNAPSHOT_GONE'
  | 'SNAPSHOT_LOST' | 'SPARK_FAILED' | 'STALE_SESSION' | 'STORAGE_FAILED' | 'TASK_FAILED' | 'TASK_TIMEOUT'
  | 'THREAD_FAILED' | 'TIMEOUT' | 'TOO_MANY_BAD_RECORDS' | 'TOO_MANY_OPERATIONS' | 'TOO_MANY_TASKS' | 'UNAUTHENTICATED'
  | 'UNAVAILABLE' | 'UNKNOWN_JOB' | 'UNKNOWN_METHOD' | 'UNREADABLE_VALUE' | 'UNRECOVERABLE' | 'USER_ERROR'
  | 'VALUE_TOO_LARGE' | 'WORKER_CRASHED' | 'WORKER_LOST' | 'WRONG_CLUSTER' | 'WRONG_FOLDER' | 'WRONG_NODE'
  | 'WRONG_PROTOCOL'
  | (string & {})

/** The code of a `LevelError`. It can be any string, because later releases may add codes. */
// biome-ignore format: an alphabetical word list
export type LevelErrorCode =
  | 'LEVEL_ABORTED' | 'LEVEL_CONNECTION_LOST' | 'LEVEL_CORRUPTION' | 'LEVEL_DATABASE_NOT_OPEN' | 'LEVEL_INVALID_KEY'
  | 'LEVEL_INVALID_VALUE' | 'LEVEL_NOT_SUPPORTED' | 'LEVEL_REMOTE_ERROR' | (string & {})
