/**
 * What is in the keys of a job's record (job-record.ts), and the messages by which a job changes hands:
 *
 * | method | from | does |
 * |---|---|---|
 * | `mapreduce.adopt` | new coordinator | the node's work is for it from now on; answers with what the node has |
 * | `mapreduce.copy` | coordinator | fetch and keep what an attempt has made on the coordinator's node |
 * | `mapreduce.start` | client | coordinate this job |
 * | `mapreduce.follow` | any | answers when the job is further, or over |
 * | `mapreduce.cancel` | any | cancel the job |
 */

import { maxColumnsBytes } from '../api/input.js'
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
  variants,
} from '../util/schema.js'
import { attempt, jobId, jobName, nodeId, outcome, session, shard, splitPoints, taskId } from './task-messages.js'

export const RecordMethod = {
  adopt: 'mapreduce.adopt',
  copy: 'mapreduce.copy',
  start: 'mapreduce.start',
  follow: 'mapreduce.follow',
  cancel: 'mapreduce.cancel',
} as const

const path = text(32_768)
const epoch = integer(1, 1_000_000)

const csv = fields({
  separator: optional(text(1)),
  headerLine: optional(integer(1)),
  columns: optional(list(text(maxColumnsBytes), maxColumnsBytes)),
})

const stage = { job: jobName, params: bytes(limits.maxParamsBytes), reducers: integer(1, limits.maxReducers) }

const spec = fields({
  format: integer(1, 1),
  /** How many have coordinated the job. */
  epoch,
  ...stage,
  /** The jobs of a chain before this one. */
  before: list(fields(stage), limits.maxStages),
  input: variants({
    files: fields({ paths: list(path, 100_000), encoding: optional(text(100)), csv: optional(csv) }),
    kv: fields({ prefix: bytes(maxKeyBytes) }),
    /** Nobody but the process that started the job has it. */
    own: fields({}),
  }),
  output: variants({
    folder: fields({ path, overwrite: flag, format: optional(choice('text', 'tsv', 'json')) }),
    kv: fields({ prefix: bytes(maxKeyBytes), overwrite: flag }),
    array: fields({ maxBytes: integer() }),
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
  /** The machine and the folder in which paths count. */
  host: text(256),
  folder: path,
})
export type JobSpec = Shaped<typeof spec>
export const specMessage = new Message('job options', spec, 200_000)

export const ownerMessage = new Message('job claim', fields({ nodeId, address: text(1024), epoch }))

const range = fields({
  from: bytes(maxKeyBytes),
  to: optional(bytes(maxKeyBytes)),
  maxBytes: optional(integer(1)),
  prefixBytes: optional(integer(1, maxKeyBytes)),
  shard: optional(shard),
})
const ranges = list(range, limits.maxTasks)

/** Since the job was started. */
const elapsedMs = integer()

const journalEntry = variants({
  planned: fields({
    /** Of an input in files: tells whether they are as they were. Undefined: its splits are the ranges. */
    digest: optional(bytes(32)),
    latest: list(fields({ index: integer(), size: integer(), modifiedMs: finite }), maxLatestFiles),
    ranges,
    splits: integer(),
    /** Whether the input can be read again elsewhere. */
    isLasting: flag,
    elapsedMs,
  }),
  /** Of a job that is sorted: where its parts begin. Comes before all maps. */
  cut: fields({ splitPoints, elapsedMs }),
  /** A map is done. Its runs are known to the node that has them. `rest`: what it left of its range. */
  mapped: fields({ taskId, attempt, nodeId, outcome, rest: ranges, elapsedMs }),
  /** The output has a part. */
  reduced: fields({ taskId, attempt, nodeId, outcome, elapsedMs }),
})
export type JournalEntry = Shaped<typeof journalEntry>
export const journalMessage = new Message('job journal', fields({ entries: list(journalEntry, 100_000) }), 10_000_000)

/** `after`: how many attempts were told before; all of them may be more than goes into an answer. */
export const adoptRequest = new Message('adopt', fields({ jobId, epoch, after: integer() }))
const heldAttempt = fields({
  kind: choice('map', 'reduce'),
  taskId,
  attempt,
  /** Of a map: which input it was given. */
  input: bytes(32),
  /** Undefined: it still runs. */
  outcome: optional(outcome),
})
export type HeldAttempt = Shaped<typeof heldAttempt>
/** What stands beside the output of an attempt that outlives its process. */
export const keptMessage = new Message(
  'kept attempt',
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

/** Of one job. */
export const copiesAtOnce = 4
export const copyRequest = new Message(
  'copy',
  fields({ jobId, session, isDetached: flag, outputPrefix: optional(bytes(maxKeyBytes)), held: heldAttempt }),
  limits.maxReducers * limits.maxSegments,
)
export type CopyRequest = Parameters<typeof copyRequest.encode>[0]
export const copyReply = new Message('copy reply', fields({ isKept: flag }))

export const startRequest = new Message('start', fields({ jobId, spec }), 200_000)
/** `isTaken`: the node coordinates the job. */
export const startReply = new Message('start reply', fields({ isTaken: flag }))

const progress = fields({
  phase: choice('map', 'reduce'),
  done: integer(),
  total: integer(),
  bytes: integer(),
  elapsedMs: finite,
})
/** `seen`: how many tasks are known to be done, over both phases. */
export const followRequest = new Message('follow', fields({ jobId, seen: integer() }))
export const followReply = new Message(
  'follow reply',
  fields({ hasEnded: flag, seen: integer(), progress: optional(progress) }),
)

export const cancelRequest = new Message('cancel', fields({ jobId, reason: text(10_000) }))
