/**
 * The table of all options: the names and kinds of value that each call of the package accepts. A new option needs one
 * line here, and the call that takes it does not compile without that line. foreign-options.ts decides what a call does
 * with the options of other calls.
 *
 * Value ranges are checked where the values are used.
 */
import {
  anything,
  boolean,
  booleanOr,
  bytes,
  callback,
  httpServer,
  iterable,
  keyBound,
  list,
  logger,
  messenger,
  nested,
  number,
  numbers,
  record,
  records,
  required,
  runtime,
  type Shape,
  shape,
  signal,
  store,
  string,
  stringOrNull,
  stringOrStrings,
  strings,
  time,
  tracerProvider,
  transaction,
  transport,
} from './option-kinds.js'

// Options of the key-value store.

const wait = shape({ signal, timeoutMs: number })
const read = shape({ ...wait, consistency: string, onPosition: callback })
const fenced = shape({
  ...wait,
  // The fence is data rather than nested options, so that a key's entry can be passed as a fence.
  fence: {
    ...record,
    expected: 'the `guard` of a lock (on a handle, call `guard()`), or an object with `key` and `revision`',
  },
})
const conditions = shape({ ifVersion: number, ifRevision: number })
const write = shape({ ...fenced, ...conditions })
const expiry = shape({ ttlMs: number, lease: record })
const range = shape({ prefix: bytes, gt: bytes, gte: bytes, lt: bytes, lte: bytes })
const viewScan = shape({ ...read, ...range, reverse: boolean, limit: number, pageEntries: number })
const viewRange = shape({ prefix: keyBound, gt: keyBound, gte: keyBound, lt: keyBound, lte: keyBound })
const viewSelection = shape({ ...viewRange, reverse: boolean, limit: number })

const writeLimits = shape({
  maxKeyBytes: number,
  maxValueBytes: number,
  maxBatchOperations: number,
  maxBatchBytes: number,
})
const limits = shape({ ...writeLimits, maxPageEntries: number, maxPageBytes: number })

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
  oldVersionBytes: number,
  sessionTtlMs: number,
  compactLogBytes: number,
  compactLogEntries: number,
  snapshotChunkBytes: number,
  snapshotBytesPerSecond: number,
})

// Options of locks, nodes and data directories.

const locks = shape({
  prefix: string,
  ttlMs: number,
  session: nested(shape({ ttlMs: number, lockDelayMs: number })),
  label: string,
})
const acquire = shape({ ...wait, label: string, ttlMs: number, mode: string })

const common = shape({
  transport: required(transport),
  clusterId: string,
  requestTimeoutMs: number,
  attemptTimeoutMs: number,
  limits: nested(limits),
  tuning: nested(tuning),
  locks: nested(shape({ ...locks, runtime })),
  logger,
  runtime,
})

// Secrets are checked where they are used, because the messages of this table repeat a wrong value.
const s3 = { endpoint: string, region: string, credentials: anything }
const archiveAccess = {
  encryptionKey: anything,
  s3: nested(shape(s3)),
}
const jobStorage = nested(shape({ ...s3, allow: strings }))
const archive = {
  ...nested(shape({ to: required(string), retentionMs: number, intervalMs: number, ...archiveAccess })),
  expected: "an object, such as { to: 's3://backups/shop' }",
}
const restoreTime = {
  ...time,
  expected: 'a Date, a number or a string',
  accepts: (value: unknown) => typeof value === 'string' || time.accepts(value),
}
const restoreSource = shape({ from: required(string), at: restoreTime, cluster: string, ...archiveAccess })
const restoreFrom = {
  ...nested(restoreSource),
  type: 'string',
  expected: 'a string, or an object with `from`',
} as const

const bootstrap = shape({
  nodes: records,
  groups: number,
  shards: number,
  replicas: number,
  name: string,
  restoreFrom,
})
const diskReserve = booleanOr(nested(shape({ fraction: number, maxBytes: number })))
const directory = shape({ location: required(string), openDatabase: callback, onUpgrade: callback, runtime })

const tasks = shape({
  jobs: record,
  workers: number,
  temporaryFolder: string,
  taskHeapBytes: number,
  taskMemoryBytes: number,
  jobStorage,
})

const faults = shape({
  minDelayMs: number,
  maxDelayMs: number,
  dropProbability: number,
  repeatProbability: number,
  reorderProbability: number,
  reorderMinMs: number,
  reorderMaxMs: number,
})

// Options that abstract-level applies itself.

const encodings = shape({ keyEncoding: anything, valueEncoding: anything })
const levelRange = shape({
  gt: anything,
  gte: anything,
  lt: anything,
  lte: anything,
  reverse: anything,
  limit: anything,
})

const jobTiming = shape({
  heartbeatMs: number,
  nodeTimeoutMs: number,
  noWorkersTimeoutMs: number,
  backupAfterMs: number,
  coordinatorTimeoutMs: number,
  record: nested(shape({ claimMs: required(number), keepMs: required(number) })),
  claim: nested(shape({ renewMs: required(number), expiryMs: required(number) })),
})

const tcpSecurity = shape({
  secret: stringOrStrings,
  tls: nested(shape({ key: required(bytes), cert: required(bytes), ca: required(bytes) })),
  clients: records,
  insecureAllowPlain: boolean,
})

const due = { delayMs: number, runAt: time }
const retries = { maxAttempts: number, retryAfterMs: number, maxRetryAfterMs: number }
const newJob = {
  ...wait,
  ...due,
  ...retries,
  near: string,
  priority: number,
  jobTimeoutMs: number,
  keepResultMs: number,
}

/** The options of each call or family of calls. Each entry is its own object, because it identifies the call. */
export const options = {
  tracing: shape({ includeKeys: boolean, tracerProvider }),
  wait,
  read,
  write,
  put: shape({ ...write, ...expiry }),
  increment: shape({ ...write, ...expiry }),
  transaction: shape({ ...fenced, ...expiry }),
  runTransaction: shape({ ...fenced, readOnly: boolean }),
  transactionPut: shape({ ...expiry }),
  transactionScan: shape({ ...range, reverse: boolean, limit: number, pageEntries: number, keysOnly: boolean }),
  getOrPut: shape({ ...fenced, ...expiry }),
  change: shape({ ...fenced, ...expiry }),
  clear: shape({ ...fenced, ...range, reverse: boolean, limit: number }),
  administer: shape({ ...wait }),
  addGroup: shape({ ...wait, requestId: string }),
  checkStop: shape({ ...wait, wait: boolean }),
  removeNode: shape({ ...wait, force: boolean }),
  lease: shape({ ttlMs: number, marginMs: number }),
  backup: shape({ ...wait, onProgress: callback }),
  verifyArchive: shape({ ...wait, cluster: string, ...archiveAccess }),
  salvage: shape({ ...wait, onProgress: callback, onFinding: callback }),
  check: shape({ ...wait, repair: boolean, groups: numbers, onProgress: callback }),
  scan: shape({ ...viewScan, keysOnly: boolean }),
  viewScan,
  watch: shape({ key: bytes, ...range, cursor: string, bookmarks: boolean, signal }),
  snapshot: shape({ ...wait, ...range, withCursor: boolean, id: string }),
  follow: shape({
    key: keyBound,
    ...viewRange,
    cursor: stringOrNull,
    bookmarks: boolean,
    signal,
    onUnreadable: callback,
  }),
  mirror: shape({ ...wait, key: keyBound, ...viewRange, maxStaleMs: number, maxBytes: number, onUnreadable: callback }),
  sync: shape({ ...wait }),
  viewWatch: shape({ key: bytes, ...range, cursor: string, bookmarks: boolean, signal, onUnreadable: callback }),
  partsScan: shape({ ...viewScan, ...viewRange }),
  valueScan: shape({ ...viewScan, onUnreadable: callback }),
  partsValueScan: shape({ ...viewScan, ...viewRange, onUnreadable: callback }),
  transactionValueScan: shape({ ...viewSelection, pageEntries: number, onUnreadable: callback }),
  withSchema: shape({ upgrade: callback }),
  partsClear: shape({ ...fenced, ...viewSelection }),
  partsWatch: shape({ key: list, ...viewRange, cursor: string, bookmarks: boolean, signal, onUnreadable: callback }),
  page: shape({ ...read, ...viewSelection, cursor: stringOrNull, onUnreadable: callback }),
  transactionViewScan: shape({ ...viewSelection, pageEntries: number }),
  transactionPage: shape({ ...viewSelection, cursor: stringOrNull, onUnreadable: callback }),
  indexGet: shape({ ...wait }),
  buildIndexes: shape({ ...wait, repair: boolean }),
  dropIndex: shape({ ...wait }),

  member: shape({
    ...common,
    ...directory,
    role: string,
    id: string,
    bootstrap: booleanOr(nested(bootstrap)),
    seeds: strings,
    openTimeoutMs: number,
    rejoinIfCorrupt: boolean,
    checkIntervalMs: number,
    zone: string,
    deadAfterMs: number,
    diskReserve,
    archive,
    thread: boolean,
    ...tasks,
    directoryTimeoutMs: number,
  }),
  client: shape({ ...common, role: string, seeds: required(strings), openTimeoutMs: number, jobStorage }),
  local: shape({
    ...directory,
    shards: number,
    restoreFrom,
    logger: { ...logger, accepts: (value: unknown) => !value || logger.accepts(value) },
    tuning: common.tuning,
    diskReserve,
    archive,
    limits: nested(limits),
    requestTimeoutMs: number,
    recordCacheBytes: number,
    cacheBytes: number,
    locks: nested(shape({ ...locks, runtime })),
    ...tasks,
    directoryTimeoutMs: number,
  }),
  open: shape({
    location: string,
    transport: {
      expected: 'a transport, a function that creates one, or the URL of its module',
      accepts: (value: unknown) => typeof value === 'function' || 'href' in Object(value) || transport.accepts(value),
    },
    env: record,
    ...tasks,
    directoryTimeoutMs: number,
    diskReserve,
    archive,
    onUpgrade: callback,
    requestTimeoutMs: number,
    attemptTimeoutMs: number,
    openTimeoutMs: number,
    limits: common.limits,
    tuning: common.tuning,
    locks: common.locks,
    logger,
    thread: boolean,
  }),
  shutdown: shape({ ...wait, server: httpServer, drainMs: number }),
  memory: shape({ shards: number, limits: nested(writeLimits), requestTimeoutMs: number, locks: nested(locks) }),
  directory,
  recovery: shape({ ...directory, acceptLostGroups: boolean }),
  survivors: shape({ ...wait, onProgress: callback, acceptLostGroups: boolean, temporaryFolder: string }),

  tcp: shape({
    ...tcpSecurity,
    listen: string,
    advertise: string,
    insecureAllowRemote: boolean,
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
    faults: nested(faults),
    maxFrameBytes: number,
    maxQueueBytes: number,
    peerStates: boolean,
  }),
  networkEndpoint: shape({ runtime }),
  crash: shape({ silent: boolean }),
  cut: shape({ oneWay: boolean }),

  locks: shape({ ...locks, runtime }),
  acquire,
  run: shape({ ...acquire, onLost: string }),
  guardedPut: shape({ ...wait, ...conditions, ...expiry }),
  guardedDelete: shape({ ...wait, ...conditions }),
  listLocks: shape({ ...wait, prefix: string }),
  watchLock: shape({ signal }),
  statusHandler: shape({ path: string }),
  closeLocks: shape({ timeoutMs: number }),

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
  }),
  fromJob: shape({ job: anything, input: required(record), params: anything, reducers: number }),
  fromKv: shape({ ...range, snapshot: boolean }),
  fromView: shape({ ...viewRange, snapshot: boolean }),
  fromSeveral: shape({ snapshot: boolean }),
  toView: shape({ ...viewRange, mode: string, keepUndoMs: number }),
  undoOutput: shape({ ...wait }),
  jobs: shape({ ...wait }),
  toFolder: shape({ overwrite: boolean, format: string }),
  toKv: shape({ prefix: required(bytes), overwrite: boolean }),
  toArray: shape({ maxBytes: number }),
  jobRunner: shape({
    messenger: required(messenger),
    kv: required(store),
    nodeId: required(string),
    peers: required(callback),
    placement: record,
    jobs: record,
    temporaryFolder: required(string),
    prepareFolder: callback,
    runtime,
    workers: number,
    taskHeapBytes: number,
    taskMemoryBytes: number,
    jobStorage,
    outputMemoryBytes: number,
    timing: nested(jobTiming),
  }),
  openOutput: shape({ ...read }),
  output: shape({ ...viewScan }),

  queue: shape({
    ...retries,
    maxCrashes: number,
    maxJobs: number,
    maxDelayedJobs: number,
    keepFailedMs: number,
    leaseMs: number,
    runtime,
    keepResultMs: number,
    jobTimeoutMs: number,
  }),
  addJob: shape({ ...newJob, id: string, transaction, replace: boolean }),
  tryAddJob: shape({ ...newJob, id: required(string), transaction }),
  cancelJob: shape({ ...wait, transaction }),
  rescheduleJob: shape({ ...wait, ...due, transaction }),
  jobOperations: shape({ ...newJob }),
  inspectQueue: shape({ ...wait }),
  listJobs: shape({ ...wait, state: string, limit: number }),
  countJobs: shape({ ...read, limit: number }),
  retryJob: shape({ ...fenced, ...due }),
  work: shape({ concurrency: number, onError: callback, signal }),

  level: shape({
    ...encodings,
    prefix: bytes,
    spread: boolean,
    crossShardBatch: string,
    consistency: string,
    timeoutMs: number,
    waitFor: string,
    fence: record,
  }),
  levelOpen: shape({ passive: anything }),
  sublevel: shape({ ...encodings, separator: anything }),
  levelRead: shape({ ...read }),
  levelPut: shape({ ...write, ...expiry }),
  levelDelete: shape({ ...write }),
  levelBatch: shape({ ...write, ...expiry }),
  levelIterator: shape({ ...read, ...levelRange, keys: anything, values: anything }),
  levelClear: shape({ ...fenced, ...levelRange }),
} satisfies Readonly<Record<string, Shape>>

/**
 * Objects that are parts of transactions, jobs and other arguments. Callers do not share them between calls, so the
 * options of other calls are not tolerated in them.
 */
export const parts = {
  restoreSource,
  faults,
  limits,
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
  kvOutput: shape({ kind: string, prefix: required(bytes), overwrite: boolean }),
  viewOutput: shape({
    kind: string,
    prefix: required(bytes),
    view: required(record),
    mode: required(string),
    keepUndoMs: number,
    range: record,
    declaration: record,
  }),
  arrayOutput: shape({ kind: string, maxBytes: required(number) }),
  request: shape({ if: list, then: list, else: list }),
  tcpClient: shape({ secret: stringOrStrings, name: string, readOnly: boolean, prefix: bytes }),
  definition: shape({
    name: string,
    input: string,
    keys: string,
    sorted: boolean,
    unordered: boolean,
    exactNumbers: boolean,
    fields: callback,
    reads: callback,
    writes: callback,
    map: callback,
    combine: callback,
    sortValues: callback,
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
    exactNumbers: boolean,
    reads: callback,
    writes: callback,
    outputKey: callback,
    left: callback,
    right: callback,
    join: callback,
    format: callback,
  }),
} satisfies Readonly<Record<string, Shape>>

/** An operation of a transaction or batch. The caller may have spread an entry, an event or shared options into it. */
export const operation = shape({ get: bytes, put: bytes, delete: bytes, value: bytes, ...expiry })

/** An operation of a `quorate/level` batch. Its key and value can have any type. */
export const levelOperation = shape({
  ...encodings,
  type: string,
  key: anything,
  value: anything,
  sublevel: anything,
  ...expiry,
  ifVersion: number,
  ifRevision: number,
  fence: record,
})

/** A condition of a transaction. The caller may have spread an entry or an event into it. */
export const condition = shape({ key: bytes, version: number, revision: number, value: bytes, absent: boolean })
