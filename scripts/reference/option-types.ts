/**
 * The outline of docs/reference/options.md, which options.ts reads with the TypeScript compiler. Each interface is a
 * chapter, and each property is a section. The first line of a comment is the heading, and the rest is an introduction.
 *
 * A property has the name of an entry of option-table.ts, and the type whose TSDoc describes that
 * entry's options. An option that several calls share is described in the first section that has it.
 */

import type * as level from 'abstract-level'
import type * as q from '../../src/index.js'
import type * as quorateLevel from '../../src/level/index.js'
import type { TracingOptions } from '../../src/opentelemetry/index.js'
import type * as queue from '../../src/queue/index.js'
import type { StatusHandlerOptions } from '../../src/status/index.js'
import type { MemoryOptions } from '../../src/testing/index.js'
import type * as memory from '../../src/transport/memory.js'
import type * as tcp from '../../src/transport/tcp.js'

type Argument<Call extends (...args: never[]) => unknown, Index extends number> = NonNullable<Parameters<Call>[Index]>

/** Nodes and stores */
export interface Nodes {
  /** `openNode` for a member */
  member: q.MemberOptions
  /** `openNode` for a client */
  client: q.ClientOptions
  /** `openLocal` */
  local: q.LocalOptions
  /** `open` */
  open: q.OpenOptions
  /** `shutdown` */
  shutdown: q.ShutdownOptions
  /** `openMemory` */
  memory: MemoryOptions
  /** `statusHandler` */
  statusHandler: StatusHandlerOptions
  /** `enableTracing` */
  tracing: TracingOptions
}

/** TCP transport */
export interface Tcp {
  /** `tcp` */
  tcp: tcp.TcpOptions
  /** An entry of `clients` */
  tcpClient: tcp.TcpClient
  /** `transport.secure` */
  tcpSecurity: tcp.TcpSecurity
}

/** Keys and values */
export interface Keys {
  /**
   * Calls that wait
   *
   * A call that has no section of its own, such as `store.ready()` or `locks.inspect()`, takes these options. Where a
   * call has another default timeout, the [API reference](api/README.md) says so.
   */
  wait: q.WaitOptions
  /** `kv.get`, `getMany` and `ttlMs` */
  read: q.ReadOptions
  /** `kv.put` */
  put: q.PutOptions
  /** `kv.increment` */
  increment: q.WriteOptions & q.LifetimeOptions
  /** `kv.delete` */
  write: q.WriteOptions
  /** `kv.getOrPut` */
  getOrPut: q.FenceOptions & q.LifetimeOptions
  /** `kv.update` and `updateMany` */
  update: q.UpdateOptions
  /** `kv.touch` */
  change: q.FenceOptions & q.LifetimeOptions
  /** `kv.scan`, `keys`, `values` and `count` */
  scan: q.ScanOptions
  /** `kv.clear` */
  clear: q.ClearOptions
  /** `kv.watch` */
  watch: q.WatchOptions
  /** `kv.snapshot` */
  snapshot: q.SnapshotOptions
  /** `kv.lease` */
  lease: q.LeaseOptions
}

/** Transactions */
export interface Transactions {
  /** `kv.transaction` */
  runTransaction: q.TransactionOptions
  /** `tx.put` */
  transactionPut: q.PutExpiryOptions
  /** `tx.increment` and `sum` */
  transactionSum: q.LifetimeOptions
  /** `tx.scan`, `keys` and `count` */
  transactionScan: q.TransactionScanOptions
  /** `kv.txn` and `batch` */
  transaction: q.FenceOptions & q.LifetimeOptions
  /** The request of `kv.txn` */
  request: q.TxnRequest
  /** A condition of `kv.txn` */
  condition: q.Compare
  /** An operation of `kv.txn` or `batch` */
  operation: q.TxnOperation
}

/**
 * Views and indexes
 *
 * The other methods of a view take the same options as those of `kv`.
 */
export interface Views {
  /** `view.withSchema` */
  withSchema: q.SchemaOptions
  /** `view.scan` and `values` */
  valueScan: q.ViewScanOptions & q.UnreadableOptions
  /** `view.keys` and `count` */
  viewScan: q.ViewScanOptions
  /** `view.scan` with keys of several parts, and `index.scan` */
  partsValueScan: q.ViewScanOptions<q.KeyParts> & q.UnreadableOptions<q.KeyParts>
  /** `view.keys` with keys of several parts */
  partsScan: q.ViewScanOptions<q.KeyParts>
  /** `view.clear` with keys of several parts */
  partsClear: q.ViewClearOptions<q.KeyParts>
  /** `view.watch` with keys of several parts */
  partsWatch: q.ViewWatchOptions<q.KeyParts>
  /** `view.follow` */
  follow: q.FollowOptions
  /** `view.watch` */
  viewWatch: q.ViewWatchOptions
  /** `view.mirror` */
  mirror: q.MirrorOptions
  /** `mirror.sync` */
  sync: q.WaitOptions
  /** `view.page` and `index.page` */
  page: q.PageOptions & q.UnreadableOptions & q.ReadOptions
  /** `view.scan` in a transaction */
  transactionValueScan: q.TransactionViewScanOptions & q.UnreadableOptions
  /** `view.keys` in a transaction */
  transactionViewScan: q.TransactionViewScanOptions
  /** `view.page` in a transaction */
  transactionPage: q.PageOptions & q.UnreadableOptions
  /** `index.get` */
  indexGet: q.WaitOptions
  /** `view.buildIndexes` */
  buildIndexes: q.BuildIndexesOptions
  /** `view.dropIndex` and `destroy` */
  dropIndex: q.WaitOptions
}

/** Totals */
export interface Totals {
  /** `store.totals`, `totals.status` and `view.dropTotals` */
  totals: q.WaitOptions
  /** `totals.get` */
  totalsRead: q.TotalsReadOptions
  /** `totals.scan` */
  totalsScan: q.TotalsScanOptions<q.KeyParts>
  /** `totals.page` */
  totalsPage: q.PageOptions<q.KeyParts> & q.TotalsReadOptions
}

/** Locks and elections */
export interface Locks {
  /** `createLocks` */
  locks: q.LocksOptions
  /** `locks.acquire`, `tryAcquire`, `acquireAll` and `election.campaign` */
  acquire: q.AcquireOptions
  /** `lock.run` */
  run: q.RunOptions
  /** `handle.put` */
  guardedPut: Argument<q.LockHandle['put'], 2>
  /** `handle.delete` */
  guardedDelete: Argument<q.LockHandle['delete'], 1>
  /** `locks.list` */
  listLocks: q.ListOptions
  /** `locks.watch` and `election.observe` */
  watchLock: Argument<q.Locks['watch'], 1>
  /** `locks.close` */
  closeLocks: Argument<q.Locks['close'], 0>
}

/** Queues */
export interface Queues {
  /** `new Queue` */
  queue: queue.QueueOptions
  /** `queue.add` */
  addJob: queue.AddOptions
  /** `queue.tryAdd` */
  tryAddJob: Argument<queue.Queue<unknown>['tryAdd'], 1>
  /** `queue.reschedule` */
  rescheduleJob: Argument<queue.Queue<unknown>['reschedule'], 1>
  /** `queue.cancel` */
  cancelJob: queue.ChangeJobOptions
  /** `queue.operations` */
  jobOperations: Argument<queue.Queue<unknown>['operations'], 1>
  /** `queue.work` */
  work: queue.WorkOptions
  /** `queue.get`, `result`, `count`, `counts`, `failed`, `unschedule`, `schedules` and `listQueues` */
  inspectQueue: q.WaitOptions
  /** `queue.list` */
  listJobs: queue.ListJobsOptions
  /** `queue.page` */
  pageJobs: queue.PageJobsOptions
  /** `queue.retry` */
  retryJob: queue.RetryJobOptions
  /** `new RetryLater` */
  retryLater: queue.DueOptions
  /** `queue.configure` */
  configure: queue.ConfigureOptions
  /** `queue.configuration` */
  configuration: queue.ConfigurationOptions
  /** `queue.schedule` */
  schedule: queue.ScheduleOptions
}

/** MapReduce */
export interface MapReduce {
  /** `store.mapReduce` */
  job: q.JobOptions
  /** `defineJob` */
  definition: q.JobDefinition
  /** `defineJoin` */
  join: q.JoinDefinition<unknown, unknown, unknown>
  /** `fromFiles` */
  fromFiles: q.FromFilesOptions
  /** `store.jobs` */
  jobs: q.WaitOptions
  /** `fromKv` */
  fromKv: Argument<typeof q.fromKv, 0>
  /** `fromKv` with a view */
  fromView: q.ViewRange & q.InputSnapshotOptions
  /** `fromKv` with several inputs */
  fromSeveral: q.InputSnapshotOptions
  /** `fromJob` */
  fromJob: q.FromJobOptions
  /** `toFolder` */
  toFolder: Argument<typeof q.toFolder, 1>
  /** `toKv` with a view */
  toView: q.ToViewOptions & q.DeletedRange
  /** `toKv` */
  toKv: Argument<typeof q.toKv, 0>
  /** `toArray` */
  toArray: Argument<typeof q.toArray, 0>
  /** `openOutput` and `output.get` */
  openOutput: q.ReadOptions
  /** `output.scan` */
  output: q.OutputScanOptions
  /** The `params` of the job `aggregate` */
  aggregate: q.AggregateParams
  /** `parseNumber` */
  parseNumber: q.ParseNumberOptions
}

/** Administration */
export interface Administration {
  /** `cluster.remove`, `replace` and `drain` */
  removeNode: q.RemoveNodeOptions
  /** `cluster.checkStop` */
  checkStop: q.CheckStopOptions
  /** `cluster.addGroup` */
  addGroup: q.AddGroupOptions
  /** `cluster.moveShard`, `removeGroup`, `undrain` and `transfer` */
  administer: q.WaitOptions
  /** `backup` */
  backup: q.BackupOptions
  /** `restore` */
  restore: q.RestoreOptions
  /** `restoreKeys` */
  restoreKeys: q.RestoreKeysOptions & Pick<q.ClearOptions, 'prefix' | 'gt' | 'gte' | 'lt' | 'lte'>
  /** `restoreKeys` with keys of several parts */
  restoreParts: q.RestoreKeysOptions & Pick<q.ViewClearOptions<q.KeyParts>, 'prefix' | 'gt' | 'gte' | 'lt' | 'lte'>
  /** The source of `restore` and `verifyBackup` */
  restoreSource: q.RestoreSource
  /** `verifyBackup` */
  verifyBackup: q.WaitOptions & q.EncryptionOptions
  /** `verifyArchive` */
  verifyArchive: q.VerifyArchiveOptions
  /** `cluster.check` */
  check: q.CheckOptions
  /** `salvageLocal` */
  salvage: q.SalvageOptions
  /** `checkLocal` */
  checkLocal: q.CheckLocalOptions
  /** `inspectFolder` */
  directory: q.FolderOptions
  /** `recoverFromQuorumLoss` */
  recovery: q.RecoveryOptions
  /** `recoverToBackup` */
  survivors: q.RecoverToBackupOptions
}

/** Level */
export interface Level {
  /** `new QuorateLevel` */
  level: quorateLevel.QuorateLevelOptions<string, string>
  /** `db.open` */
  levelOpen: level.AbstractOpenOptions
  /** `db.sublevel` */
  sublevel: level.AbstractSublevelOptions<string, string>
  /** `db.get`, `getMany`, `has` and `hasMany` */
  levelRead: quorateLevel.LevelGetOptions<string, string>
  /** `db.put` */
  levelPut: quorateLevel.LevelPutOptions<string, string>
  /** `db.del` */
  levelDelete: quorateLevel.LevelDelOptions<string>
  /** `db.batch` */
  levelBatch: quorateLevel.LevelBatchOptions<string, string>
  /** An operation of `db.batch` */
  levelOperation: level.AbstractBatchPutOperation<unknown, string, string> & q.PutOptions
  /** `db.iterator`, `keys` and `values` */
  levelIterator: quorateLevel.LevelIteratorOptions<string, string>
  /** `db.clear` */
  levelClear: quorateLevel.LevelClearOptions<string>
}

/** Memory transport */
export interface Memory {
  /** `new MemoryNetwork` */
  network: memory.MemoryNetworkOptions
  /** `network.transport` */
  networkEndpoint: Argument<memory.MemoryNetwork['transport'], 1>
  /** `network.crash` */
  crash: Argument<memory.MemoryNetwork['crash'], 1>
  /** `network.cut` */
  cut: Argument<memory.MemoryNetwork['cut'], 2>
}
