/**
 * The messages between the node that runs a job (its coordinator) and the nodes that work for it. All are requests of
 * the messenger; every handler may get the same request twice.
 *
 * | method | from | does |
 * |---|---|---|
 * | `mapreduce.describe` | coordinator | which jobs the node has, how many worker threads |
 * | `mapreduce.task` | coordinator | start an attempt of a task |
 * | `mapreduce.beat` | coordinator | keep the job alive on the node; answers with the attempts that it works on |
 * | `mapreduce.report` | worker | an attempt has ended |
 * | `mapreduce.input` | worker | bytes of a split, from the coordinator |
 * | `mapreduce.source` | worker | the files of a split, to read them itself |
 * | `mapreduce.read` | any | bytes that an attempt made, from the node that keeps them |
 * | `mapreduce.end` | coordinator | the job is over: stop its attempts, remove all of it |
 *
 * Of a job only its registered name and plain parameters travel: never code or a URL. Nodes are named by their ids, and
 * each finds another's address in its own list of peers. Paths travel to who may read the files anyway (`SplitFiles`).
 */
import { outputFormats, recordKinds } from '../api/data-formats.js'
import { limits } from '../api/limits.js'
import { maxKeyBytes } from '../shuffle/buffered-pairs.js'
import { maxCutBytes, maxSampledKeys } from '../shuffle/key-ranges.js'
import {
  bytes,
  choice,
  fields,
  finite,
  flag,
  integer,
  late,
  list,
  Message,
  optional,
  type Shaped,
  text,
  variants,
} from '../util/schema.js'

export const Method = {
  describe: 'mapreduce.describe',
  task: 'mapreduce.task',
  beat: 'mapreduce.beat',
  report: 'mapreduce.report',
  input: 'mapreduce.input',
  source: 'mapreduce.source',
  read: 'mapreduce.read',
  end: 'mapreduce.end',
} as const

export const jobId = text(32, /^[0-9a-f]{32}$/)
export const taskId = integer(0, limits.maxTasks * 2)
export const attempt = integer(1, 1_000_000)
export const session = integer(1, 1_000_000_000)
const part = integer(0, limits.maxReducers - 1)
const checksum = integer(0, 0xffffffff)
export const jobName = text(100, /^[A-Za-z0-9][A-Za-z0-9._-]*$/)
export const nodeId = text(256)
const kind = choice('map', 'reduce')

export const shard = integer(0, 0xffff)

export const describeRequest = new Message('describe', fields({ job: jobName }))
export const describeReply = new Message(
  'describe reply',
  fields({
    incarnation: text(32),
    workers: integer(0, 10_000),
    /** Undefined: no such job here. */
    job: optional(
      fields({
        input: optional(choice('lines', 'files', 'csv', 'json')),
        keys: choice('text', 'bytes'),
        sorted: late(flag),
        unordered: late(flag),
      }),
    ),
  }),
)

/** Keys, or how they begin. */
export const splitPoints = list(bytes(maxCutBytes), limits.maxReducers)

const mapFields = {
  partitions: integer(1, limits.maxReducers),
  records: choice(...recordKinds),
  input: variants({
    /** Bytes that the coordinator holds. */
    split: fields({ length: integer(0, limits.maxSplitBytes) }),
    /**
     * Keys of the store, from `from` up to but without `to`; the task stops after `maxBytes` and says where, when that
     * is given.
     */
    range: fields({
      from: bytes(maxKeyBytes),
      to: optional(bytes(maxKeyBytes)),
      maxBytes: optional(integer(1, limits.maxSplitBytes)),
      shard: late(shard),
    }),
    /** The same of the output of a job: without the first bytes of each key, and with values as text. */
    output: fields({
      from: bytes(maxKeyBytes),
      to: optional(bytes(maxKeyBytes)),
      maxBytes: optional(integer(1, limits.maxSplitBytes)),
      prefixBytes: integer(1, maxKeyBytes),
      shard: late(shard),
    }),
    /** A part of the output of the job before, which `before` tells how to make. */
    part: fields({}),
  }),
  /** Of a job that is sorted: the cuts between its parts. None: only a sample of the keys is wanted. */
  splitPoints: late(splitPoints),
}

/** One run that a reduce has to fetch. */
const runReference = fields({
  /** Which of `nodes` keeps it. */
  node: integer(0, limits.maxNodes - 1),
  map: taskId,
  attempt,
  segment: integer(0, limits.maxSegments - 1),
  length: integer(0),
  checksum,
})
export type RunReference = Shaped<typeof runReference>

const reduceFields = {
  part,
  output: choice(...outputFormats),
  nodes: list(nodeId, limits.maxNodes),
  /** In the order of the input. */
  runs: list(runReference, limits.maxRuns),
  /** The maps had a shard each. */
  byShards: late(flag),
}

const reduceWork = fields(reduceFields)
export type ReduceWork = Shaped<typeof reduceWork>
const before = late(fields({ job: jobName, params: bytes(limits.maxParamsBytes), ...reduceFields }))

export const taskWork = variants({ map: fields({ ...mapFields, before }), reduce: reduceWork })
export type TaskWork = Shaped<typeof taskWork>
export type MapWork = Extract<TaskWork, { readonly kind: 'map' }>

export const taskRequest = new Message(
  'task',
  fields({
    jobId,
    /** Rises when the coordinator gave the node up and takes it back: what it did before counts no more. */
    session,
    taskId,
    attempt,
    job: jobName,
    /** MessagePack of the caller's `params`. */
    params: bytes(limits.maxParamsBytes),
    timeoutMs: integer(1),
    /** Where in the store the coordinator writes the output: to be cleaned up, should it die. */
    outputPrefix: optional(bytes(maxKeyBytes)),
    work: taskWork,
    /** Undefined: all as by default. */
    how: late(
      fields({
        /** Of a map: how many bad records it may leave out. */
        skipBadRecords: integer(),
        /** The outputs of maps are packed. */
        compress: flag,
        /** What it makes is to outlive the process. */
        detached: late(flag),
      }),
    ),
  }),
  limits.maxRuns * 8,
)
export type TaskRequest = Parameters<typeof taskRequest.encode>[0]

export const taskReply = new Message('task reply', fields({ incarnation: text(32) }))

export const beatRequest = new Message('beat', fields({ jobId, session }))
export const beatReply = new Message(
  'beat reply',
  fields({ incarnation: text(32), attempts: list(fields({ kind, taskId, attempt }), 10_000) }),
  50_000,
)

/** Warnings of a task are among them, and longer than names. */
const counters = list(fields({ name: text(1000), sum: finite }), limits.maxCounters)

export const outcome = variants({
  mapped: fields({
    /** Runs by segment and part. */
    segments: list(
      fields({ lengths: list(integer(0), limits.maxReducers), checksums: list(checksum, limits.maxReducers) }),
      limits.maxSegments,
    ),
    inputBytes: integer(0),
    records: integer(0),
    pairs: integer(0),
    spilledBytes: integer(0),
    /** Where the next task of the range goes on, when this one stopped early. */
    next: optional(bytes(maxKeyBytes)),
    counters,
    /** Keys, when only these were wanted. */
    sample: late(list(bytes(maxCutBytes), maxSampledKeys)),
    /** Of the runs of the job before. */
    shuffledBytes: late(integer(0)),
  }),
  reduced: fields({
    length: integer(0),
    checksum,
    groups: integer(0),
    pairs: integer(0),
    inputBytes: integer(0),
    spilledBytes: integer(0),
    counters,
  }),
  failed: fields({
    code: text(100),
    message: text(10_000),
    stack: optional(text(20_000)),
    /** The record or key that it happened at. */
    at: optional(text(2000)),
    /** The map whose output could not be had, which has to run again; then the failure is not this task's own. */
    lostMap: optional(fields({ map: taskId, attempt, gone: flag })),
  }),
})
export type Outcome = Shaped<typeof outcome>

export const reportRequest = new Message(
  'report',
  fields({ jobId, session, kind, taskId, attempt, outcome }),
  limits.maxReducers * limits.maxSegments,
)
export type Report = Parameters<typeof reportRequest.encode>[0]
/** `stale`: the attempt counts no more, its output can go. `unknown`: there is no such job, all of it can go. */
export const reportReply = new Message('report reply', fields({ verdict: choice('accepted', 'stale', 'unknown') }))

export const inputRequest = new Message(
  'input',
  fields({ jobId, taskId, offset: integer(0, limits.maxSplitBytes), length: integer(1, limits.maxPieceBytes) }),
)

export const sourceRequest = new Message('source', fields({ jobId, taskId }))
export const sourceReply = fields({
  /** Undefined: its bytes are in no files. */
  files: optional(
    fields({
      pieces: list(
        fields({
          path: text(32_768),
          /** Where it lies, when that is not the path that it is known by. */
          at: optional(text(32_768)),
          /** What is to stand before it: the header of a CSV file that was cut. */
          header: optional(bytes(limits.maxPieceBytes)),
          start: integer(0),
          length: integer(0, limits.maxSplitBytes),
          size: integer(0),
          modifiedMs: finite,
          inode: finite,
        }),
        limits.maxSplitFiles,
      ),
      /** SHA-256 of the split; undefined on the node that runs the job. */
      digest: optional(bytes(32)),
    }),
  ),
})
export const sourceMessage = new Message('source reply', sourceReply, limits.maxSplitFiles * 10)

const readItem = fields({
  kind,
  taskId,
  attempt,
  /** A reduce has one. */
  segment: integer(0, limits.maxSegments - 1),
  /** Which run of the segment; undefined: all of it. */
  part: optional(part),
  offset: integer(0),
  length: integer(1, limits.maxPieceBytes),
})
export type ReadItem = Shaped<typeof readItem>
/** The answer is the bytes of all items, one behind the other. */
export const readRequest = new Message('read', fields({ jobId, items: list(readItem, 10_000) }), 100_000)

export const endRequest = new Message('end', fields({ jobId }))
