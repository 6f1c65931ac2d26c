/**
 * The encoding of the values in a job's record (job-record.ts), and the messages with which a job moves between nodes.
 * Fields and variants are encoded by position, so their order is part of the format.
 *
 * | method | sender | effect |
 * |---|---|---|
 * | `mapreduce.adopt` | new coordinator | makes the node work for the sender; returns the attempts that it holds |
 * | `mapreduce.copy` | coordinator | makes the node fetch and store an output from the coordinator's node |
 * | `mapreduce.start` | client | makes the node coordinate a job |
 * | `mapreduce.follow` | any node | long poll that returns when the job has made progress or has ended |
 * | `mapreduce.events` | any node | like `follow`, and also returns the events of tasks |
 * | `mapreduce.cancel` | any node | cancels the job |
 */

import { csvChoices, inputFormats, maxColumnsBytes } from '../api/input.js'
import { limits, maxLatestFiles } from '../api/limits.js'
import { maxKeyBytes } from '../shuffle/buffered-pairs.js'
import {
  bytes,
  choice,
  fields,
  finite,
  flag,
  integer,
  list,
  Message,
  optional,
  type Shaped,
  text,
  trailing,
  variants,
} from '../util/schema.js'
import {
  attempt,
  jobId,
  jobName,
  nodeId,
  outcome,
  session,
  shard,
  snapshotId,
  splitPoints,
  taskId,
  viewReference,
  viewSignature,
} from './task-messages.js'

const path = text(32_768)
const epoch = integer(1, 1_000_000)

const csv = fields({
  separator: optional(text(1)),
  headerLine: optional(integer(1)),
  columns: optional(list(text(maxColumnsBytes), maxColumnsBytes)),
  quote: trailing(choice(...csvChoices.quote)),
  escape: trailing(choice(...csvChoices.escape)),
  comment: trailing(text(1)),
  extraCells: trailing(choice(...csvChoices.extraCells)),
  keepRows: trailing(list(choice(...csvChoices.keepRows), csvChoices.keepRows.length)),
})

const stage = { job: jobName, params: bytes(limits.maxParamsBytes), reducers: integer(1, limits.maxReducers) }

const spec = fields({
  format: integer(1, 1),
  /** The number of coordinators that the job has had. */
  epoch,
  ...stage,
  /** The earlier jobs of the chain. */
  before: list(fields(stage), limits.maxStages),
  input: variants({
    files: fields({
      paths: list(path, 100_000),
      encoding: optional(text(100)),
      csv: optional(csv),
      inputFormat: trailing(choice(...inputFormats)),
    }),
    kv: fields({ prefix: bytes(maxKeyBytes) }),
    /** The input exists only in the process that started the job. */
    process: fields({}),
    ranges: fields({
      sources: list(
        fields({ ...viewReference, from: bytes(maxKeyBytes), to: optional(bytes(maxKeyBytes)) }),
        limits.maxSources,
      ),
      snapshot: optional(flag),
    }),
  }),
  output: variants({
    folder: fields({ path, overwrite: flag, format: optional(choice('text', 'tsv', 'json', 'csv')) }),
    kv: fields({ prefix: bytes(maxKeyBytes), overwrite: flag, allowEmpty: trailing(flag) }),
    array: fields({ maxBytes: integer() }),
    view: fields({
      prefix: bytes(maxKeyBytes),
      view: viewSignature,
      mode: choice('merge', 'replace'),
      range: trailing(fields({ from: bytes(maxKeyBytes), to: optional(bytes(maxKeyBytes)) })),
      /** Only 0.4.0 wrote this field, which is ignored. */
      keepUndoMs: trailing(integer()),
      allowEmpty: trailing(flag),
    }),
  }),
  splitBytes: integer(1, limits.maxSplitBytes),
  taskTimeoutMs: integer(1),
  maxAttempts: integer(1),
  backoff: fields({ initialMs: finite, factor: finite, maxMs: finite }),
  timeoutMs: optional(integer(1)),
  skipBadRecords: integer(),
  backupAfterMs: optional(integer()),
  compress: flag,
  detached: flag,
  /** The host name and the working directory that the job's paths refer to. */
  host: text(256),
  cwd: path,
  id: trailing(text(limits.maxNameLength)),
  /** How far the output has got into its view. Once this is set, the job needs neither its input nor its tasks. */
  commit: trailing(choice('writing', 'written')),
})
export type JobSpec = Shaped<typeof spec>
export const specMessage = new Message('job options', spec, 200_000)

export const ownerMessage = new Message('job owner', fields({ nodeId, address: text(1024), epoch }))

const range = fields({
  from: bytes(maxKeyBytes),
  to: optional(bytes(maxKeyBytes)),
  maxBytes: optional(integer(1)),
  prefixBytes: optional(integer(1, maxKeyBytes)),
  shard: optional(shard),
})
const ranges = list(range, limits.maxTasks)

/** The time since the job started. */
const elapsedMs = integer()

const journalEntry = variants({
  planned: fields({
    /** A digest of the input files, which shows whether they have changed. Undefined if the splits are `ranges`. */
    digest: optional(bytes(32)),
    latest: list(fields({ index: integer(), size: integer(), modifiedMs: finite }), maxLatestFiles),
    ranges,
    splits: integer(),
    /** Whether another node can read the input again. */
    isLasting: flag,
    elapsedMs,
    snapshot: trailing(snapshotId),
  }),
  /** The split points of a sorted job. This entry precedes those of all its maps. */
  sampled: fields({ splitPoints, elapsedMs }),
  /** A map is done. Only the node that holds its runs has their index. `remainder` is the unread part of its range. */
  mapped: fields({ taskId, attempt, nodeId, outcome, remainder: ranges, elapsedMs }),
  /** The sink has accepted a part of the output. */
  reduced: fields({ taskId, attempt, nodeId, outcome, elapsedMs }),
})
export type JournalEntry = Shaped<typeof journalEntry>
export const journalMessage = new Message('job journal', fields({ entries: list(journalEntry, 100_000) }), 10_000_000)

/** The response is paginated. `after` is the number of attempts that earlier responses have listed. */
export const adoptRequest = new Message('adopt', fields({ jobId, epoch, after: integer() }))
const heldAttempt = fields({
  kind: choice('map', 'reduce'),
  taskId,
  attempt,
  /** The digest of a map's input. */
  input: bytes(32),
  /** Undefined while the attempt is running. */
  outcome: optional(outcome),
})
export type HeldAttempt = Shaped<typeof heldAttempt>
/** The metadata file next to the output of a persisted attempt. */
export const persistedAttemptMessage = new Message(
  'persisted attempt',
  fields({ format: integer(1, 1), held: heldAttempt }),
  limits.maxReducers * limits.maxSegments,
)
export const adoptReply = new Message(
  'adopt reply',
  fields({
    session: integer(0, 1_000_000_000),
    attempts: list(heldAttempt, limits.maxTasks * 2),
    next: optional(integer()),
  }),
  limits.maxReducers * limits.maxSegments,
)

/** The limit applies to each job. */
export const maxConcurrentCopies = 4
export const copyRequest = new Message(
  'copy',
  fields({ jobId, session, isDetached: flag, outputPrefix: optional(bytes(maxKeyBytes)), held: heldAttempt }),
  limits.maxReducers * limits.maxSegments,
)
export type CopyRequest = Parameters<typeof copyRequest.encode>[0]
export const copyReply = new Message('copy reply', fields({ isStored: flag }))

/** The number of reduce tasks for each job of a chain, where it is known (plan/reduce-tasks.ts). */
export const reducerCounts = list(optional(integer(1, limits.maxReducers)), limits.maxStages)

export const startRequest = new Message('start', fields({ jobId, spec, reducers: trailing(reducerCounts) }), 200_000)
/** `isAccepted` says whether the node now coordinates the job. */
export const startReply = new Message('start reply', fields({ isAccepted: flag }))

const progress = fields({
  phase: choice('map', 'reduce'),
  done: integer(),
  total: integer(),
  bytes: integer(),
  elapsedMs: finite,
})
/** `seen` is the number of finished tasks, over both phases, that the sender already knows of. */
export const followRequest = new Message('follow', fields({ jobId, seen: integer() }))
export const followReply = new Message(
  'follow reply',
  fields({ hasEnded: flag, seen: integer(), progress: optional(progress) }),
)

const label = text(1024)
const eventAttempt = { taskId: label, attempt: integer(), nodeId: label }
const taskEvent = variants({
  'job-started': fields({ jobId, maps: integer(), reducers: integer() }),
  'task-started': fields(eventAttempt),
  'task-finished': fields({ ...eventAttempt, durationMs: finite }),
  'task-failed': fields({
    ...eventAttempt,
    code: label,
    message: text(Number.MAX_SAFE_INTEGER),
    willRetryInMs: optional(finite),
  }),
  'worker-lost': fields({ nodeId: label, tasks: list(label, 1_000_000) }),
})
/** The most events in one reply. */
export const maxEventsPerReply = 100
/**
 * `received` is the number of this coordinator's task events that the sender has. Without it, only new ones are sent.
 */
export const eventsRequest = new Message('events', fields({ jobId, seen: integer(), received: optional(integer()) }))
export const eventsReply = new Message(
  'events reply',
  fields({
    hasEnded: flag,
    seen: integer(),
    progress: optional(progress),
    received: integer(),
    events: list(taskEvent, maxEventsPerReply),
  }),
  2_000_000,
)

export const cancelRequest = new Message('cancel', fields({ jobId, reason: text(10_000) }))
