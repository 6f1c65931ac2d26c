/**
 * The table of all options: for each call of the package their names, and what their values are. A new option is one
 * line here; where it is missing, the call that takes it does not compile.
 *
 * Ranges are checked where the values are used.
 */
import {
  anything,
  bytes,
  callback,
  flag,
  flagOr,
  type Kind,
  list,
  logger,
  number,
  record,
  records,
  required,
  runtime,
  type Shape,
  shape,
  signal,
  text,
  textOrTexts,
  texts,
  transport,
  within,
} from './option-kinds.js'

// The store.

const wait = shape({ signal, timeoutMs: number })
const read = shape({ ...wait, consistency: text, onPosition: callback })
const fenced = shape({
  ...wait,
  // Data: the entry of a key is one.
  fence: { ...record, expected: 'the `guard` of a lock, or an object with `key` and `revision`' },
})
const write = shape({ ...fenced, ifVersion: number, ifRevision: number })
const lifetime = shape({ ttlMs: number, lease: record })
const range = shape({ prefix: bytes, gt: bytes, gte: bytes, lt: bytes, lte: bytes })

const limits = shape({
  maxKeyBytes: number,
  maxValueBytes: number,
  maxBatchOperations: number,
  maxBatchBytes: number,
  maxPageEntries: number,
  maxPageBytes: number,
})

const tuning = shape({
  electionTimeoutMs: number,
  heartbeatIntervalMs: number,
  maxInflightBytes: number,
  maxAppendBytes: number,
  maxTailBytes: number,
  maxUncommittedBytes: number,
  recordCacheBytes: number,
  flushBytes: number,
  flushAfterMs: number,
  cacheBytes: number,
  historyBytes: number,
  historyKeepMs: number,
  sessionTtlMs: number,
  compactLogBytes: number,
  compactLogEntries: number,
  snapshotChunkBytes: number,
  snapshotBytesPerSecond: number,
})

// Locks, nodes, folders.

const locks = shape({
  prefix: text,
  session: within(shape({ ttlMs: number, lockDelayMs: number, renewEveryMs: number })),
  label: text,
})
const acquire = shape({ ...wait, label: text, ttlMs: number, mode: text })

const common = shape({
  transport: required(transport),
  requestTimeoutMs: number,
  attemptTimeoutMs: number,
  limits: within(limits),
  tuning: within(tuning),
  locks: within(shape({ ...locks, runtime })),
  logger,
  runtime,
})

const bootstrap = shape({ nodes: records, groups: number, shards: number, replicas: number, name: text })
const folder = shape({ location: required(text), openDatabase: callback, onUpgrade: callback, runtime })

const faults = shape({
  minDelayMs: number,
  maxDelayMs: number,
  dropProbability: number,
  repeatProbability: number,
  reorderProbability: number,
  reorderMinMs: number,
  reorderMaxMs: number,
})

// What abstract-level takes beside our own; and classic-level, so that code written for it runs on.

const encodings = shape({ keyEncoding: anything, valueEncoding: anything })
const levelCall = shape({
  ...{ ...encodings, sublevel: anything, snapshot: anything, keys: anything, values: anything },
  ...{ sync: anything, fillCache: anything, highWaterMark: anything, highWaterMarkBytes: anything },
})

const tcpSecurity = shape({
  secret: textOrTexts,
  tls: within(shape({ key: required(bytes), cert: required(bytes), ca: required(bytes) })),
  clients: records,
  insecureAllowPlain: flag,
})

/** By what they are given to. */
export const options = {
  wait,
  read,
  fenced,
  write,
  put: shape({ ...write, ...lifetime }),
  change: shape({ ...fenced, ...lifetime }),
  clear: shape({ ...fenced, ...range, reverse: flag, limit: number }),
  addGroup: shape({ ...wait, requestId: text }),
  lease: shape({ ttlMs: number, marginMs: number }),
  backup: shape({ ...wait, onProgress: callback }),
  scan: shape({ ...read, ...range, reverse: flag, limit: number, keysOnly: flag, pageEntries: number }),
  watch: shape({ key: bytes, ...range, cursor: text, bookmarks: flag, signal }),

  member: shape({
    ...common,
    ...folder,
    role: text,
    id: text,
    bootstrap: flagOr(within(bootstrap)),
    seeds: texts,
    openTimeoutMs: number,
    jobs: record,
    workers: number,
    temporaryFolder: text,
    taskMemoryBytes: number,
  }),
  client: shape({ ...common, role: text, seeds: required(texts), openTimeoutMs: number }),
  local: shape({
    ...folder,
    shards: number,
    limits: within(limits),
    requestTimeoutMs: number,
    recordCacheBytes: number,
    cacheBytes: number,
    locks: within(shape({ ...locks, runtime })),
    jobs: record,
    workers: number,
    temporaryFolder: text,
    taskMemoryBytes: number,
  }),
  folder,
  recovery: shape({ ...folder, acceptLostGroups: flag }),

  tcp: shape({
    ...tcpSecurity,
    listen: text,
    advertise: text,
    insecureAllowRemote: flag,
    maxFrameBytes: number,
    maxQueueBytes: number,
    maxConnections: number,
    maxConnectionsPerHost: number,
    maxHalfOpenConnections: number,
    handshakeTimeoutMs: number,
    frameTimeoutMs: number,
    silenceTimeoutMs: number,
    pingIntervalMs: number,
    onRefused: callback,
    runtime,
  }),
  tcpSecurity,
  network: shape({
    runtime,
    seed: number,
    faults: within(faults),
    maxFrameBytes: number,
    maxQueueBytes: number,
    peerStates: flag,
  }),
  networkEnd: shape({ runtime }),
  crash: shape({ silent: flag }),
  cut: shape({ oneWay: flag }),

  locks: shape({ ...locks, runtime }),
  acquire,
  run: shape({ ...acquire, onLost: text }),
  listLocks: shape({ ...wait, prefix: text }),
  watchLock: shape({ signal }),
  statusHandler: shape({ path: text }),
  closeLocks: shape({ timeoutMs: number }),

  job: shape({
    // A name that is none has a code of its own.
    job: anything,
    input: required(record),
    output: required(record),
    params: anything,
    reducers: number,
    splitBytes: number,
    taskTimeoutMs: number,
    maxAttempts: number,
    skipBadRecords: number,
    backupAfterMs: number,
    compress: flag,
    detached: flag,
    backoff: within(shape({ initialMs: number, factor: number, maxMs: number })),
    engine: text,
    signal,
    timeoutMs: number,
  }),
  fromFiles: shape({ encoding: text, separator: text, headerLine: number, columns: texts }),
  fromJob: shape({ job: anything, input: required(record), params: anything, reducers: number }),
  fromKv: shape({ prefix: required(bytes) }),
  toFolder: shape({ overwrite: flag, format: text }),
  toKv: shape({ prefix: required(bytes), overwrite: flag }),
  toArray: shape({ maxBytes: number }),
  output: shape({ ...wait, prefix: bytes, gte: bytes, lt: bytes, reverse: flag, limit: number }),

  queue: shape({
    ...{ maxAttempts: number, retryAfterMs: number, maxRetryAfterMs: number },
    ...{ maxJobs: number, keepFailedMs: number, leaseMs: number, runtime },
  }),
  addJob: shape({ ...wait, delayMs: number, near: text }),
  work: shape({ concurrency: number, onError: callback }),

  level: shape({
    ...encodings,
    ...{ prefix: bytes, spread: flag, crossShardBatch: text, consistency: text, timeoutMs: number, waitFor: text },
    fence: record,
    ...{ createIfMissing: anything, errorIfExists: anything, passive: anything },
  }),
  levelCall,
} satisfies Readonly<Record<string, Shape>>

/**
 * Parts of transactions and jobs. They are not shared by several calls, so no option of another call is let through.
 */
export const parts = {
  faults,
  limits,
  request: shape({ if: list, then: list, else: list }),
  tcpClient: shape({ secret: textOrTexts, name: text, readOnly: flag, prefix: bytes }),
  definition: shape({
    ...{ name: text, input: text, keys: text, sorted: flag, unordered: flag },
    ...{ map: callback, combine: callback, sortValues: callback, reduce: callback },
    ...{ partition: callback, format: callback },
  }),
  join: shape({
    ...{ name: text, input: text, keep: text, sorted: flag, unordered: flag },
    ...{ left: callback, right: callback, join: callback, format: callback },
  }),
} satisfies Readonly<Record<string, Shape>>

const misplaced: Kind = { expected: 'a condition in the `if` of `txn`: an operation has none', accepts: () => false }

/** An operation of a transaction or batch. Its author may have spread an entry, an event or shared options into it. */
export const operation = shape({
  ...{ get: bytes, put: bytes, delete: bytes, value: bytes, ...lifetime },
  ...{ ifVersion: misplaced, ifRevision: misplaced, fence: misplaced },
})

/** An operation of a batch of `quorate/level`. Its keys and values are of any type. */
export const levelOperation = shape({
  ...{ ...encodings, type: text, key: anything, value: anything, sublevel: anything },
  ...{ ...lifetime, ifVersion: number, ifRevision: number, fence: record },
})

/** A condition of a transaction. Its author may have spread an entry or an event into it. */
export const condition = shape({ key: bytes, version: number, revision: number, value: bytes, absent: flag })

/** What entries and events of the store have beside. */
export const entryNames: readonly string[] = ['key', 'value', 'version', 'revision', 'created', 'type', 'isLast']

/** What `run` hands to its callback, who may hand it on whole for the sake of its signal. */
export const scopeNames: readonly string[] = ['fence', 'guard', 'signal', 'handle']
