/**
 * The messages between a job's coordinator and the nodes that run its tasks. All are requests of the messenger, and
 * every handler may receive the same request twice. Fields and variants are encoded by position.
 *
 * | method | sender | effect |
 * |---|---|---|
 * | `mapreduce.describe` | coordinator | returns whether the node has a job, and how many tasks it runs at a time |
 * | `mapreduce.task` | coordinator | starts an attempt of a task |
 * | `mapreduce.beat` | coordinator | heartbeat that keeps the job alive on the node; returns its running attempts |
 * | `mapreduce.report` | worker | reports the outcome of an attempt |
 * | `mapreduce.input` | worker | reads bytes of a split from the coordinator |
 * | `mapreduce.source` | worker | returns the files of a split, so that the worker can read them directly |
 * | `mapreduce.read` | any node | reads bytes of an attempt's output from the node that holds it |
 * | `mapreduce.end` | coordinator | ends the job: stops its attempts and removes its data |
 *
 * A message identifies a job by its registered name and plain parameters, and never carries code or its URL. It
 * identifies nodes by id, and the receiver looks up their addresses in its own list of peers. Paths are sent only to
 * nodes that may read the files anyway (`SplitFiles`).
 */

import { outputFormats, recordKinds } from '../api/data-formats.js'
import { causeLimits } from '../api/errors.js'
import { limits } from '../api/limits.js'
import { viewCodecs } from '../api/views.js'
import { maxKeyBytes } from '../shuffle/buffered-pairs.js'
import { maxSampledKeys, maxSplitPointBytes } from '../shuffle/key-ranges.js'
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

export const viewSignature = fields({
  codec: choice(...viewCodecs),
  hasSchema: flag,
  hasParts: flag,
  indexes: list(text(maxKeyBytes), 500),
})
const namedView = { name: optional(text(limits.maxNameLength)), view: optional(viewSignature) }
export const viewReference = { ...namedView, prefix: bytes(maxKeyBytes) }
export const snapshotId = text(4 * 1024 * 1024)
/** The versions of the jobs of a chain, separated by spaces. */
export const jobVersion = text(128 * limits.maxStages)

/**
 * Releases can differ in how they divide and read input, so a node runs tasks only for a coordinator of its own
 * `protocolVersion`. The second field is always nil.
 */
export const describeRequest = new Message(
  'describe',
  fields({ job: jobName, unused: trailing(flag), protocolVersion: trailing(integer(1)) }),
)

export const describeReply = new Message(
  'describe reply',
  fields({
    incarnation: text(32),
    workers: integer(0, 10_000),
    /** Undefined if the node does not have the job. */
    job: optional(
      fields({
        input: optional(choice('lines', 'files', 'csv', 'json')),
        keys: choice('text', 'bytes'),
        sorted: trailing(flag),
        unordered: trailing(flag),
        version: trailing(jobVersion),
        parses: trailing(text(20)),
        reads: trailing(list(fields(namedView), 100)),
        writes: trailing(list(fields(namedView), 1)),
      }),
    ),
  }),
)

/** The split points between the partitions of a sorted job. Each is a key or a prefix of a key. */
export const splitPoints = list(bytes(maxSplitPointBytes), limits.maxReducers)

const mapFields = {
  partitions: integer(1, limits.maxReducers),
  records: choice(...recordKinds),
  input: variants({
    /** Bytes that the worker fetches from the coordinator, unless it can read their files or objects. */
    split: fields({ length: integer(0, limits.maxSplitBytes), isInObjects: trailing(flag) }),
    /**
     * The keys of the store from `from` (inclusive) to `to` (exclusive). If `maxBytes` is set, the task stops after
     * that many bytes and reports the next key.
     */
    range: fields({
      from: bytes(maxKeyBytes),
      to: optional(bytes(maxKeyBytes)),
      maxBytes: optional(integer(1, limits.maxSplitBytes)),
      shard: trailing(shard),
    }),
    /** Like `range`, but over the blocks of a job's output, whose keys share `prefixBytes`. Values become text. */
    output: fields({
      from: bytes(maxKeyBytes),
      to: optional(bytes(maxKeyBytes)),
      maxBytes: optional(integer(1, limits.maxSplitBytes)),
      prefixBytes: integer(1, maxKeyBytes),
      shard: trailing(shard),
    }),
    /** A partition of the output of the previous job in the chain. `before` describes the reduce that produces it. */
    part: fields({}),
  }),
  /** The split points between the partitions of a sorted job. An empty list requests only a sample of the keys. */
  splitPoints: trailing(splitPoints),
}

/** A run that a reduce has to fetch. */
const runReference = fields({
  /** The index in `nodes` of the node that holds the run. */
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
  /** The runs in input order. */
  runs: list(runReference, limits.maxRuns),
  /** Whether each map read a single shard. */
  byShards: trailing(flag),
  /** The view for which the pairs are encoded. */
  target: trailing(fields(viewReference)),
}

const reduceWork = fields(reduceFields)
export type ReduceWork = Shaped<typeof reduceWork>
const before = trailing(fields({ job: jobName, params: bytes(limits.maxParamsBytes), ...reduceFields }))

/** The view or range to which the keys belong, and the snapshot from which they are read. */
const keyOrigin = { source: trailing(fields(viewReference)), snapshot: trailing(snapshotId) }

export const taskWork = variants({ map: fields({ ...mapFields, before, ...keyOrigin }), reduce: reduceWork })
export type TaskWork = Shaped<typeof taskWork>
export type MapWork = Extract<TaskWork, { readonly kind: 'map' }>

export const taskRequest = new Message(
  'task',
  fields({
    jobId,
    /** Increases when the coordinator has declared the node lost. The node's work from earlier sessions is void. */
    session,
    taskId,
    attempt,
    job: jobName,
    /** The caller's `params`, encoded as MessagePack. */
    params: bytes(limits.maxParamsBytes),
    timeoutMs: integer(1),
    /** The key prefix of the job's output, which the worker cleans up if the coordinator dies. */
    outputPrefix: optional(bytes(maxKeyBytes)),
    work: taskWork,
    /** Undefined if all settings have their defaults. */
    settings: trailing(
      fields({
        /** How many bad records a map may skip. */
        skipBadRecords: integer(),
        /** Whether the outputs of maps are compressed. */
        compress: flag,
        /** Whether the task's output must outlive the process. */
        detached: trailing(flag),
      }),
    ),
    /** The version of the job, and how often it has started over. */
    run: trailing(fields({ version: jobVersion, restarts: integer() })),
  }),
  limits.maxRuns * 8,
)
export type TaskRequest = Parameters<typeof taskRequest.encode>[0]

export const taskReply = new Message('task reply', fields({ incarnation: text(32) }))

export const heartbeatRequest = new Message('beat', fields({ jobId, session }))
export const heartbeatReply = new Message(
  'beat reply',
  fields({ incarnation: text(32), attempts: list(fields({ kind, taskId, attempt }), 10_000) }),
  50_000,
)

/** The counters also carry the task's warnings, which are longer than the names of counters. */
const counters = list(fields({ name: text(1000), sum: finite }), limits.maxCounters)

const causeText = text(causeLimits.textLength)
const cause = fields({
  parent: integer(-1, causeLimits.count),
  isMember: flag,
  message: causeText,
  name: trailing(causeText),
  code: trailing(causeText),
  stack: trailing(text(causeLimits.stackLength)),
  json: trailing(causeText),
})

export const outcome = variants({
  mapped: fields({
    /** For each segment, the length and checksum of each partition's run. */
    segments: list(
      fields({ lengths: list(integer(0), limits.maxReducers), checksums: list(checksum, limits.maxReducers) }),
      limits.maxSegments,
    ),
    inputBytes: integer(0),
    records: integer(0),
    pairs: integer(0),
    spilledBytes: integer(0),
    /** The key at which the range continues, if the task stopped early. */
    next: optional(bytes(maxKeyBytes)),
    counters,
    /** The sampled keys, if only a sample was requested. */
    sample: trailing(list(bytes(maxSplitPointBytes), maxSampledKeys)),
    /** In a chain, the size of the runs that the task read from the previous job. */
    shuffledBytes: trailing(integer(0)),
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
    /** The record or key at which the failure occurred. */
    at: optional(text(2000)),
    /** The map whose output was unavailable and must be produced again. If set, this task is not at fault. */
    lostMap: optional(fields({ map: taskId, attempt, gone: flag })),
    causes: trailing(list(cause, causeLimits.count)),
  }),
})
export type Outcome = Shaped<typeof outcome>

export const reportRequest = new Message(
  'report',
  fields({ jobId, session, kind, taskId, attempt, outcome }),
  limits.maxReducers * limits.maxSegments,
)
export type Report = Parameters<typeof reportRequest.encode>[0]
/**
 * `stale`: the attempt no longer counts, so its output can be deleted. `unknown`: the receiver does not have the job,
 * so all of the job's data can be deleted.
 */
export const reportReply = new Message('report reply', fields({ verdict: choice('accepted', 'stale', 'unknown') }))

export const inputRequest = new Message(
  'input',
  fields({ jobId, taskId, offset: integer(0, limits.maxSplitBytes), length: integer(1, limits.maxPieceBytes) }),
)

export const sourceRequest = new Message('source', fields({ jobId, taskId }))
export const sourceReply = fields({
  /** Undefined if the split's bytes are not in files. */
  files: optional(
    fields({
      pieces: list(
        fields({
          path: text(32_768),
          /** The path to read, if it differs from the path by which the file is known. */
          at: optional(text(32_768)),
          /** Bytes to prepend: the header of a CSV file, for a piece from the middle of the file. */
          header: optional(bytes(limits.maxPieceBytes)),
          start: integer(0),
          length: integer(0, limits.maxSplitBytes),
          size: integer(0),
          modifiedMs: finite,
          inode: finite,
          /** Set if the path is the URL of an object. */
          etag: trailing(text(1024)),
        }),
        limits.maxSplitFiles,
      ),
      /** The SHA-256 of the split. Undefined on the coordinator's own node, and for objects. */
      digest: optional(bytes(32)),
    }),
  ),
})
export const sourceMessage = new Message('source reply', sourceReply, limits.maxSplitFiles * 11)

const readItem = fields({
  kind,
  taskId,
  attempt,
  /** The output of a reduce has a single segment. */
  segment: integer(0, limits.maxSegments - 1),
  /** The partition whose run to read. Undefined selects the whole segment. */
  part: optional(part),
  offset: integer(0),
  length: integer(1, limits.maxPieceBytes),
})
export type ReadItem = Shaped<typeof readItem>
/** The response is the concatenation of the bytes of all items. */
export const readRequest = new Message('read', fields({ jobId, items: list(readItem, 10_000) }), 100_000)

export const endRequest = new Message('end', fields({ jobId }))
