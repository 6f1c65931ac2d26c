/**
 * Decides, for every call, what happens to a foreign option: an option that only other calls have. Programs share one
 * options object among calls, so a foreign option is accepted if ignoring it is harmless. It is refused if ignoring it
 * could change what is written, deleted, returned or protected.
 *
 * Invariants:
 * 1. Every entry of option-table.ts has an entry here, or this file does not compile.
 * 2. An option that is in neither list of shareable names is refused by every call that does not have it. A new option
 *    is therefore never ignored by accident.
 */
import type { Shape } from './option-kinds.js'
import { levelOperation, operation, options } from './option-table.js'
import {
  coversEveryKey,
  type Exception,
  hasType,
  is,
  isInEffect,
  isInEffectIn,
  isInEveryKey,
  isPartOfScope,
  type Refusal,
} from './refusals.js'

/** Shareable options about waiting, resources and diagnostics. Nobody takes them for a description of data. */
// biome-ignore format: one name per line would take a screen
const settingNames = [
  'signal', 'timeoutMs', 'consistency', 'onPosition', 'onProgress', 'onError', 'onLost', 'label', 'bookmarks',
  'keysOnly', 'pageEntries', 'marginMs', 'concurrency', 'logger', 'runtime', 'transport', 'requestTimeoutMs',
  'attemptTimeoutMs', 'openTimeoutMs', 'limits', 'tuning', 'locks', 'bootstrap', 'openDatabase', 'onUpgrade', 'seeds',
  'jobs', 'workers', 'temporaryFolder', 'taskHeapBytes', 'taskMemoryBytes', 'recordCacheBytes', 'cacheBytes',
  'acceptLostGroups', 'jobStorage',
  'rejoinIfCorrupt', 'thread', 'diskReserve', 'directoryTimeoutMs',
  'listen', 'advertise', 'insecureAllowPlain', 'insecureAllowRemote', 'maxFrameBytes', 'maxQueueBytes',
  'maxConnections', 'maxConnectionsPerHost', 'maxHalfOpenConnections', 'handshakeTimeoutMs', 'frameTimeoutMs',
  'silenceTimeoutMs', 'onRefused', 'pingIntervalMs', 'faults', 'peerStates', 'silent', 'oneWay', 'splitBytes',
  'taskTimeoutMs', 'maxAttempts', 'backupAfterMs', 'backoff', 'retryAfterMs', 'maxRetryAfterMs', 'maxJobs', 'waitFor',
  'keepFailedMs', 'crossShardBatch', 'passive', 'sync', 'fillCache', 'highWaterMark', 'highWaterMarkBytes', 'reducers',
  'skipBadRecords', 'detached', 'spread', 'tls', 'checkIntervalMs',
] as const

/** Shareable options that select, describe or protect data, or that read like a field of a stored value. */
// biome-ignore format: one name per line would take a screen
const dataNames = [
  'key', 'keys', 'values', 'prefix', 'gt', 'gte', 'lt', 'lte', 'limit', 'reverse', 'cursor', 'near', 'fence', 'guard',
  'handle', 'ifVersion', 'ifRevision', 'requestId', 'ttlMs', 'lease', 'leaseMs', 'delayMs', 'overwrite',
  'createIfMissing', 'errorIfExists', 'sublevel', 'snapshot', 'maxBytes', 'keyEncoding', 'valueEncoding', 'encoding',
  'format', 'compress', 'separator', 'headerLine', 'columns', 'secret', 'clients', 'id', 'role', 'location', 'path',
  'shards', 'session', 'mode', 'seed', 'job', 'input', 'output', 'params', 'engine',
] as const

type Name = (typeof settingNames)[number] | (typeof dataNames)[number]
type Refusals = { readonly [Option in Name]?: Refusal | undefined }

/** The options that a call accepts and ignores, unless its entry refuses them. */
export const shareableNames: ReadonlySet<string> = new Set([...settingNames, ...dataNames])

function refuse(names: readonly Name[], advice?: string, unless?: Exception): Refusals {
  return Object.fromEntries(names.map((name) => [name, { ...(advice && { advice }), ...(unless && { unless }) }]))
}

/** Withdraws refusals that were spread in before. */
function accept(...names: readonly Name[]): Refusals {
  return Object.fromEntries(names.map((name) => [name, undefined]))
}

// Refusals that many calls have in common.

const bounds = ['gt', 'gte', 'lt', 'lte'] as const
const noLimit = refuse(['limit'], undefined, is(Number.POSITIVE_INFINITY))
const noOrder = refuse(['reverse'], undefined, is(false))
const noKeyList = refuse(['keys'], 'name the keys in `getMany` or `batch`', hasType('boolean'))
const noSelection = { ...refuse(['key', 'prefix', ...bounds, 'cursor', 'maxBytes']), ...noKeyList, ...noLimit }
const noCondition = refuse(['ifVersion', 'ifRevision'])
const noExpiry = { ...refuse(['ttlMs'], undefined, is(Number.POSITIVE_INFINITY)), ...refuse(['lease', 'leaseMs']) }
const noDelay = refuse(['delayMs'], undefined, is(0))
const noSecurity = refuse(['secret', 'tls', 'clients'], 'it belongs to `tcp()`, and protects only connections')
const noCompression = refuse(['compress'], 'compress the data yourself', is(false))
const noEncoding = refuse(['keyEncoding', 'valueEncoding', 'encoding', 'format'])
/** A number is the fencing token in the scope of `lock.run`, which callers pass on for its signal. */
const noFence = {
  ...refuse(['fence'], 'only writes of keys can be fenced', hasType('bigint')),
  ...refuse(['guard', 'handle'], 'only writes of keys can be fenced', isPartOfScope),
}
const noExistenceCheck = {
  ...refuse(['errorIfExists'], 'check yourself whether it exists', is(false)),
  ...refuse(['createIfMissing'], 'check yourself whether it exists', is(true)),
}

/** A call that reads or writes the store. */
const storeCall: Refusals = {
  ...noCondition,
  ...refuse(['sublevel'], 'call the method of the sublevel, or use `kv.view(prefix)`', is(null)),
  ...refuse(['snapshot'], 'read through the result of `kv.snapshot()` instead', is(null)),
  ...refuse(
    ['keyEncoding', 'valueEncoding', 'encoding', 'format'],
    'choose the encoding with `kv.view(prefix, codec)`',
  ),
  ...refuse(['values'], 'choose the encoding with `kv.view(prefix, codec)`', hasType('boolean')),
  ...noKeyList,
}

/** A call that names its keys. The options of the scan that found the keys are harmless. */
const keyCall: Refusals = {
  ...storeCall,
  ...refuse(
    ['prefix'],
    'put the prefix in the key, or use `kv.view(prefix)`; for a range, use `scan` or `clear`',
    isInEveryKey,
  ),
  ...refuse(['key'], 'pass the key as an argument', isInEveryKey),
  ...refuse(['limit'], 'pass fewer keys', coversEveryKey),
}

const keyWrite: Refusals = {
  ...keyCall,
  ...noDelay,
  ...noCompression,
  ...noSecurity,
  ...refuse(['guard', 'handle'], 'pass the guard as `fence`', isPartOfScope),
  ...refuse(['requestId'], 'the store deduplicates its own retries; to deduplicate yours, use a condition'),
  ...refuse(['leaseMs'], 'use `ttlMs` or `lease`'),
  ...refuse(['overwrite'], 'to write only a new key, use `ifVersion: 0` of `put`', is(true)),
  ...refuse(['errorIfExists'], 'to write only a new key, use `ifVersion: 0` of `put`', is(false)),
  ...refuse(['createIfMissing'], 'to write only an existing key, use `update`', is(true)),
}

const transaction: Refusals = {
  ...keyWrite,
  ...refuse(['ifVersion', 'ifRevision'], 'put the condition in the `if` of `txn`'),
}

const anOperation: Refusals = {
  ...transaction,
  ...refuse(['fence', 'guard', 'handle'], 'pass `fence` in the options of the batch or transaction'),
}

/** A call that covers a range. Anything that looks like a filter is refused, or the call would cover too much. */
const rangeCall: Refusals = {
  ...refuse(dataNames, 'select keys with `prefix`, `gt`, `gte`, `lt` and `lte`'),
  ...accept('fence', 'guard', 'handle', 'ttlMs', 'lease', 'leaseMs', 'requestId', 'reverse', 'overwrite'),
  ...accept('delayMs', 'createIfMissing', 'errorIfExists', 'compress', 'secret', 'clients'),
  ...storeCall,
  ...noLimit,
  ...refuse(['key'], 'for one key, use `get` or `delete`'),
  ...refuse(['cursor'], 'it belongs to `watch` and `page`; to continue after a key, pass that key as `gt`', is(null)),
}

const rangeDelete: Refusals = {
  ...rangeCall,
  ...noDelay,
  ...refuse(['keys', 'values'], 'to delete particular keys, use `delete` or `batch`'),
  ...refuse(['lease'], 'to delete the keys of a lease, use `lease.revoke`'),
  ...refuse(['guard', 'handle'], 'pass the guard as `fence`', isPartOfScope),
}

const indexChange: Refusals = {
  ...storeCall,
  ...noFence,
  ...noExpiry,
  ...noDelay,
  ...refuse(Object.keys(noSelection) as Name[], 'an index covers the whole view', is(Number.POSITIVE_INFINITY)),
}

/** abstract-level applies the encodings itself. */
const levelEncodings = accept('keyEncoding', 'valueEncoding')
const levelRange = { ...levelEncodings, ...refuse(['prefix'], 'use `gte` and `lt`, or a sublevel') }

const lockCall: Refusals = {
  ...noDelay,
  ...noCondition,
  ...noKeyList,
  ...refuse(['prefix', 'session'], 'it belongs to `createLocks()`, or to `locks` of `openNode()`', isInEffect),
  ...refuse(['lease', 'leaseMs', 'marginMs'], 'a lock has its own lease; set its duration with `ttlMs`'),
  ...refuse(['limit', 'concurrency'], 'for several holders, use `locks.semaphore(name, permits)`', is(1)),
  ...refuse(['onLost'], 'listen to the `signal` of the handle', hasType('string')),
}

const clusterChange: Refusals = { ...noFence, ...noCondition, ...noDelay, ...refuse(['requestId']) }

/** A call that opens a store. */
const opening: Refusals = {
  ...noEncoding,
  ...noCompression,
  ...noExpiry,
  ...noFence,
  ...noExistenceCheck,
  ...refuse(['maxBytes']),
  ...refuse(['overwrite'], 'delete the data directory yourself', is(false)),
  ...refuse(['prefix'], 'use `kv.view(prefix)`, or `locks.prefix` for locks', isInEffectIn('locks')),
  ...refuse(['session'], 'pass it as `locks.session`', isInEffectIn('locks')),
}

const openingNode: Refusals = {
  ...opening,
  ...refuse(
    Object.keys(options.tcp).filter((name) => name !== 'runtime') as Name[],
    'pass it to the transport, as in `transport: tcp({ … })`',
    isInEffectIn('transport'),
  ),
  ...refuse(['seed'], 'pass the addresses of other nodes as `seeds`', hasType('number')),
}

/** The input or output of a job. `checkJob` compares the options of a job that it was given with the job's own. */
const jobPart: Refusals = { ...noSelection, ...noEncoding, ...refuse(['sublevel', 'snapshot']) }
const jobOutput: Refusals = {
  ...jobPart,
  ...noOrder,
  ...noCondition,
  ...refuse(
    ['separator', 'headerLine', 'columns'],
    'use `format` of `toFolder()`, or the `format` function of the job',
  ),
}
const storedOutput = { ...jobOutput, ...noExpiry, ...noFence, ...noSecurity, ...noCompression, ...noExistenceCheck }

const queueSettings = refuse(
  ['maxAttempts', 'retryAfterMs', 'maxRetryAfterMs', 'maxJobs', 'keepFailedMs', 'leaseMs'],
  'it belongs to `new Queue()`',
  isInEffect,
)
const queueCall: Refusals = {
  ...noEncoding,
  ...noCompression,
  ...noExpiry,
  ...refuse(['prefix'], 'the name of the queue determines its keys'),
  ...refuse(['backoff'], 'use `retryAfterMs` and `maxRetryAfterMs` of `add()` or `new Queue()`'),
  ...queueSettings,
}
const newJob: Refusals = {
  ...queueCall,
  ...noCondition,
  ...refuse(
    ['id', 'key', 'requestId', 'overwrite', 'errorIfExists'],
    'to add a job only once, pass an `id` to `add()`',
  ),
}
const addJob: Refusals = {
  ...newJob,
  ...refuse(['overwrite'], 'use `replace` of `add()`'),
  ...refuse(['fence'], 'pass the `operations` of the job to a fenced `batch`', hasType('bigint')),
  ...refuse(['guard', 'handle'], 'pass the `operations` of the job to a fenced `batch`', isPartOfScope),
}
const jobCall: Refusals = { ...noSelection, ...noFence, ...noCondition, ...noDelay }

/** How a call is named in errors, and the foreign options that it refuses. */
export interface CallRules {
  readonly calls: readonly string[]
  readonly refuses: Readonly<Record<string, Refusal | undefined>>
}

function entry(calls: string, ...refusals: readonly Refusals[]): CallRules {
  return { calls: calls.split(', '), refuses: Object.assign(Object.create(null), ...refusals) }
}

const table: { readonly [Call in keyof typeof options]: CallRules } = {
  tracing: entry('enableTracing()'),
  wait: entry('this call', noCondition),
  read: entry('get(), getMany(), ttlMs()', keyCall),
  put: entry('put()', keyWrite),
  write: entry('delete()', keyWrite, accept('overwrite', 'errorIfExists', 'createIfMissing', 'compress')),
  increment: entry(
    'increment()',
    keyWrite,
    refuse([...bounds, 'limit'], 'to keep a counter within bounds, use `update`'),
  ),
  transaction: entry('txn(), batch()', transaction),
  runTransaction: entry(
    'transaction()',
    keyWrite,
    noExpiry,
    refuse(['ifVersion', 'ifRevision'], 'test the entry in the function of the transaction'),
    refuse(['key', 'prefix', 'limit'], 'the function of the transaction chooses the keys'),
    refuse(['maxAttempts'], 'limit the attempts with `timeoutMs`'),
  ),
  transactionPut: entry(
    'tx.put(), tx.increment()',
    keyWrite,
    refuse(['ifVersion', 'ifRevision'], 'test the entry that `tx.get` returns'),
    refuse(['fence', 'guard', 'handle'], 'pass `fence` in the options of the transaction'),
  ),
  transactionScan: entry('tx.scan(), tx.keys(), tx.count()', rangeCall),
  getOrPut: entry('getOrPut()', keyWrite, refuse(['overwrite'], 'use `put`', is(false))),
  change: entry(
    'update(), updateMany(), touch()',
    keyWrite,
    refuse(['ifVersion', 'ifRevision'], 'use `put`, or test the current entry in the callback of `update`'),
  ),
  clear: entry('clear()', rangeDelete),
  scan: entry('scan(), keys(), values(), count()', rangeCall),
  viewScan: entry('scan(), keys(), values(), count()', rangeCall),
  watch: entry('watch()', rangeCall),
  snapshot: entry('snapshot()', rangeCall, noExpiry, refuse(['cursor'], 'to get a cursor, pass `withCursor: true`')),
  follow: entry('follow()', rangeCall, noOrder),
  mirror: entry('mirror()', rangeCall, noOrder),
  sync: entry('mirror.sync()'),
  viewWatch: entry('watch() of a view', rangeCall),
  partsScan: entry('scan(), keys(), values(), count()', rangeCall),
  valueScan: entry('scan(), values() of a view', rangeCall),
  partsValueScan: entry('scan(), values() of a view', rangeCall),
  transactionValueScan: entry('scan(), values() of a view', rangeCall),
  withSchema: entry('withSchema()'),
  partsClear: entry('clear()', rangeDelete),
  partsWatch: entry('watch()', rangeCall),
  page: entry('page()', rangeCall),
  transactionViewScan: entry('tx.scan(), tx.keys(), tx.count()', rangeCall),
  transactionPage: entry('page()', rangeCall),
  indexGet: entry('get() of an index', storeCall, refuse(['key', 'prefix'], 'for a range, use `scan` of the index')),
  buildIndexes: entry('buildIndexes()', indexChange),
  dropIndex: entry('dropIndex(), destroy()', indexChange),
  lease: entry(
    'lease()',
    noFence,
    refuse(['id', 'key', 'keys', 'lease'], 'attach keys with `put(key, value, { lease })`'),
    refuse(['leaseMs'], 'use `ttlMs`'),
    refuse(['onLost'], 'listen to the `signal` of the lease', hasType('string')),
  ),

  administer: entry('moveShard(), removeGroup(), undrain(), transfer()', clusterChange, accept('requestId')),
  removeNode: entry('cluster.remove(), cluster.replace(), cluster.drain()', clusterChange, accept('requestId')),
  checkStop: entry('checkStop()', noCondition),
  addGroup: entry('addGroup()', clusterChange, refuse(['id', 'shards'], 'the cluster chooses it; see `moveShard`')),
  salvage: entry(
    'salvageLocal(), checkLocal()',
    { ...noEncoding, ...noCompression, ...noSecurity, ...noFence, ...noCondition, ...noExpiry },
    refuse(Object.keys(noSelection) as Name[], 'all keys are read', is('', Number.POSITIVE_INFINITY)),
    refuse(['snapshot', 'sublevel', 'shards', 'overwrite']),
  ),
  backup: entry(
    'backup(), restore()',
    { ...noEncoding, ...noCompression, ...noSecurity, ...noFence, ...noCondition, ...noExpiry },
    refuse(Object.keys(noSelection) as Name[], 'a backup always contains all keys', is('', Number.POSITIVE_INFINITY)),
    refuse(['snapshot', 'sublevel', 'shards']),
    refuse(['overwrite'], 'a backup is restored only into an empty store', is(false)),
  ),
  check: entry(
    'cluster.check()',
    clusterChange,
    accept('requestId'),
    refuse([...(Object.keys(noSelection) as Name[]), 'shards', 'id'], 'a check covers whole groups; use `groups`'),
  ),

  member: entry(
    'openNode()',
    openingNode,
    refuse(['shards'], 'pass it as `bootstrap: { shards }`', isInEffectIn('bootstrap')),
  ),
  client: entry('openNode()', openingNode, refuse(['thread'], 'a client runs in the calling thread', is(false))),
  local: entry(
    'openLocal()',
    opening,
    noSecurity,
    refuse(['checkIntervalMs'], 'a local store has no replicas to compare', is(Number.POSITIVE_INFINITY)),
    refuse(['thread'], 'a local store runs in the calling thread', is(false)),
    refuse(['listen', 'advertise'], 'a local store has no network; use `openNode()`'),
    refuse(['seeds'], 'a local store joins no cluster; use `openNode()`', ({ value }) => Object(value).length === 0),
    refuse(['role'], 'a local store joins no cluster; use `openNode()`', is('member')),
    refuse(['bootstrap'], 'pass `shards` directly, or use `openNode()` for a cluster', ({ value, options: given }) => {
      const { nodes = [], shards = given.shards } = Object(value)
      return shards === given.shards && !(nodes?.length > 1)
    }),
  ),
  open: entry(
    'open()',
    refuse([...settingNames, ...dataNames]),
    refuse(
      ['id', 'role', 'bootstrap', 'seeds', 'listen', 'advertise', 'secret', 'tls', 'clients', 'shards'],
      'set its QUORATE_* variable, also possible in the option `env`, or use `openNode()`',
    ),
    refuse(['path'], 'use `location`'),
    refuse(['timeoutMs'], 'use `directoryTimeoutMs` or `openTimeoutMs`'),
  ),
  shutdown: entry('shutdown()', refuse(['delayMs'], 'use `drainMs`'), refuse(['workers', 'waitFor'])),
  memory: entry(
    'openMemory()',
    opening,
    noSecurity,
    refuse(['location', 'jobs'], 'a store in memory has no files and no jobs; use `openLocal()`'),
    refuse(
      ['listen', 'advertise', 'seeds', 'role', 'bootstrap'],
      'a store in memory joins no cluster; use `openNode()`',
    ),
    refuse(['runtime'], 'a store in memory has its own clock; call `advance()`'),
  ),
  verifyArchive: entry('verifyArchive()', refuse(dataNames)),
  directory: entry('inspectFolder()'),
  recovery: entry('recoverFromQuorumLoss()', noFence),
  survivors: entry(
    'recoverToBackup()',
    { ...noEncoding, ...noCompression, ...noSecurity, ...noFence, ...noCondition, ...noExpiry },
    refuse(Object.keys(noSelection) as Name[], 'all keys are recovered', is('', Number.POSITIVE_INFINITY)),
    refuse(['snapshot', 'sublevel', 'shards', 'overwrite']),
  ),

  tcp: entry(
    'tcp()',
    noCompression,
    refuse(['prefix'], 'restrict a client in its entry of `clients`'),
    refuse(['key'], 'pass it as `tls.key`'),
    refuse(['faults']),
  ),
  tcpSecurity: entry(
    'secure()',
    refuse(Object.keys(options.tcp) as Name[], 'it belongs to `tcp()`, and cannot be changed', isInEffect),
    refuse(['prefix'], 'restrict a client in its entry of `clients`'),
    refuse(['key'], 'pass it as `tls.key`'),
  ),
  network: entry('new MemoryNetwork()', noSecurity, refuse(['delayMs'], 'use `faults`', is(0))),
  networkEndpoint: entry('network.transport()', noSecurity, refuse(['faults', 'delayMs'], 'use `setLink`')),
  crash: entry('network.crash()', noDelay),
  cut: entry('network.cut()', noDelay),

  locks: entry(
    'createLocks()',
    refuse(['lease', 'leaseMs', 'marginMs'], 'set the duration of the lease with `session.ttlMs`'),
    refuse(['delayMs'], 'use `session.lockDelayMs`', is(0)),
    refuse(['mode'], undefined, is('exclusive')),
    refuse(['onLost'], 'listen to the `lost` event', hasType('string')),
  ),
  acquire: entry('acquire(), tryAcquire(), acquireAll(), campaign()', lockCall),
  run: entry('withLock(), lock.run()', lockCall),
  guardedPut: entry('handle.put()', keyWrite, refuse(['fence'], 'the lock is the fence', hasType('bigint'))),
  guardedDelete: entry('handle.delete()', keyWrite, refuse(['fence'], 'the lock is the fence', hasType('bigint'))),
  listLocks: entry('locks.list()', noSelection, noOrder, refuse(['id', 'mode'], 'filter the result')),
  watchLock: entry('locks.watch(), observe()', refuse(['cursor']), noLimit),
  closeLocks: entry('locks.close()'),
  statusHandler: entry(
    'statusHandler()',
    refuse(['secret', 'tls', 'clients'], 'the handler has no authentication; protect it in your HTTP server'),
    refuse(['prefix'], 'use `path`'),
    refuse(['format']),
  ),

  job: entry(
    'mapReduce()',
    { ...noSelection, ...noOrder, ...noExpiry, ...noFence, ...noCondition, ...noDelay, ...noEncoding },
    refuse(['encoding', 'separator', 'headerLine', 'columns'], undefined, isInEffectIn('input')),
    refuse(['overwrite', 'format', 'maxBytes'], undefined, isInEffectIn('output')),
    refuse(['prefix'], 'pass it to `fromKv()` or `toKv()`', isInEffectIn('input', 'output')),
    refuse(['requestId'], 'use `id`'),
    refuse(['snapshot'], 'pass it to `fromKv()`', (option) => !option.value || isInEffectIn('input')(option)),
    refuse(['onProgress'], 'iterate over the handle of the job'),
  ),
  fromFiles: entry('fromFiles()', jobPart, refuse(['format'], 'set `input` in the definition of the job', is('text'))),
  fromJob: entry('fromJob()', jobPart, refuse(['output'], 'only the last job of a chain has an output')),
  fromKv: entry('fromKv()', jobPart, refuse(['separator', 'headerLine', 'columns'])),
  fromView: entry('fromKv(view)', jobPart, refuse(['separator', 'headerLine', 'columns'])),
  fromSeveral: entry('fromKv(inputs)', jobPart, refuse(['prefix', 'separator', 'headerLine', 'columns'])),
  toView: entry('toKv(view)', storedOutput, refuse(['prefix']), refuse(['overwrite'], 'use `mode`')),
  undoOutput: entry('undoOutput(), outputHistory()', noSelection, noOrder, noFence, noCondition, noExpiry),
  jobs: entry('node.jobs()', noSelection, noOrder, refuse(['id', 'job', 'prefix'], 'filter the result')),
  toFolder: entry('toFolder()', storedOutput, refuse(['mode', 'path', 'location'], 'it takes only a path')),
  toKv: entry('toKv()', storedOutput, refuse(['mode'], 'pass a view, or use `overwrite`', is('shared', 'exclusive'))),
  toArray: entry('toArray()', jobOutput),
  jobRunner: entry('new JobRunner()', noSecurity, refuse(['prefix'])),
  openOutput: entry('openOutput(), output.get()', keyCall),
  output: entry('output.scan()', rangeCall),

  queue: entry(
    'new Queue()',
    queueCall,
    noFence,
    refuse(['delayMs'], 'it belongs to `add()`; the delay of a retry is `retryAfterMs`', is(0)),
    refuse(['limit'], 'use `maxJobs`'),
  ),
  addJob: entry('add()', addJob),
  tryAddJob: entry('tryAdd()', addJob),
  cancelJob: entry('queue.cancel()', jobCall),
  rescheduleJob: entry('queue.reschedule()', jobCall, queueCall),
  jobOperations: entry('operations()', newJob),
  countJobs: entry('queue.count()', rangeCall, refuse(['prefix', ...bounds], 'it counts all jobs')),
  inspectQueue: entry('queue.get(), queue.result(), queue.counts(), listQueues()', jobCall),
  listJobs: entry('queue.list()', noSelection, noOrder, refuse(['id'], 'use `queue.get()`')),
  retryJob: entry('retry()', newJob, refuse(['guard', 'handle'], 'pass the guard as `fence`', isPartOfScope)),
  work: entry('work()', queueCall, noFence, noLimit),

  level: entry(
    'new QuorateLevel()',
    { ...noExpiry, ...noCondition, ...noCompression, ...noSecurity, ...noExistenceCheck },
    refuse(['encoding', 'format'], 'use `keyEncoding` and `valueEncoding`'),
    refuse(['guard', 'handle'], 'pass the guard as `fence`', isPartOfScope),
  ),
  levelOpen: entry('db.open()', noExistenceCheck),
  sublevel: entry(
    'db.sublevel()',
    { ...noExpiry, ...noCondition, ...noCompression, ...noExistenceCheck },
    refuse(['encoding', 'format'], 'use `keyEncoding` and `valueEncoding`'),
    refuse(['prefix', 'fence', 'guard', 'spread', 'crossShardBatch'], 'it belongs to `new QuorateLevel()`', isInEffect),
  ),
  levelRead: entry('db.get(), db.has()', keyCall, levelEncodings),
  levelPut: entry('db.put()', keyWrite, levelEncodings),
  levelDelete: entry('db.del()', keyWrite, levelEncodings, accept('overwrite', 'errorIfExists', 'createIfMissing')),
  levelBatch: entry('db.batch()', keyWrite, levelEncodings, accept('sublevel')),
  levelIterator: entry('db.iterator()', rangeCall, levelRange),
  levelClear: entry('db.clear()', rangeDelete, levelRange),
}

const rules = new Map<Shape, CallRules>([
  ...Object.entries(table).map(([call, callRules]) => [options[call as keyof typeof options], callRules] as const),
  [operation, entry('an operation', anOperation)],
  [levelOperation, entry('an operation', keyWrite)],
])

/** The rules of a call. A shape without rules accepts no foreign option. */
export function rulesOf(shape: Shape): CallRules | undefined {
  return rules.get(shape)
}

/** The calls that have an option, for error messages. */
export function callsWith(name: string): string[] {
  const owners = Object.entries(table).filter(
    ([call]) => call !== 'wait' && name in options[call as keyof typeof options],
  )
  return [...new Set(owners.flatMap(([, { calls }]) => calls))]
}
