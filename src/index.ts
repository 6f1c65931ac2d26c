/** The package's main entry point. It contains only re-exports. */

export type { BackupOptions, BackupProgress } from './backup/backup.js'
export type { RestoreKeysOptions, RestoreKeysProgress, RestoreKeysSummary } from './backup/range/types.js'
export type { BackupInput, BackupSummary, RestoreInput, RestoreOptions, RestoreSummary } from './backup/restore.js'
export type {
  CheckLocalOptions,
  SalvageFinding,
  SalvageOptions,
  SalvageSummary,
} from './backup/salvage/salvage.js'
export type {
  ArchiveAccess,
  ArchiveOptions,
  ArchiveStatus,
  EncryptionOptions,
  RestorablePeriod,
  RestoreSource,
  TimelineReport,
  VerifyArchiveOptions,
} from './base/archive-types.js'
export type { ErrorCode } from './base/error-codes.js'
export {
  ClosedError,
  CompactedError,
  type ConditionCode,
  ConditionFailedError,
  CorruptionError,
  InvalidArgumentError,
  LeaseLostError,
  NoSpaceError,
  OutcomeUnknownError,
  OverloadedError,
  QuorateError,
  type QuorateErrorOptions,
  RefusedError,
  UnavailableError,
  UniqueIndexError,
} from './base/errors.js'
export type { Durations } from './base/histogram.js'
export type { MemberId, NodeId } from './base/node-id.js'
export type { NoticeCode, NoticeFields } from './base/notice-fields.js'
export type { PartialOptions } from './base/options/option-kinds.js'
export type { Cancel, Runtime } from './base/runtime.js'
export type { Timers } from './base/timers.js'
export type { JobStorageOptions, S3Credentials, S3Options } from './base/urls.js'
export type {
  AddGroupOptions,
  Administration,
  CheckStopOptions,
  KeyPlace,
  RemoveNodeOptions,
  ShardInfo,
} from './cluster/administration.js'
export type { MoveReport } from './cluster/balance/move-report.js'
export type { AwaitedFounder } from './cluster/bootstrap/bootstrap.js'
export type * from './cluster/check/report.js'
export type { MembershipState } from './cluster/membership.js'
export type {
  FolderGroup,
  FolderInspection,
  FolderOptions,
  Recovery,
  RecoveryOptions,
} from './cluster/recovery.js'
export type { StopCheck } from './cluster/stop-check.js'
export type {
  DoubtfulTransaction,
  RecoveredGroup,
  RecoverToBackupOptions,
  RecoverySummary,
  SkippedReplica,
} from './cluster/survivors/summary.js'
export type { SetAsideData } from './engine/directory/set-aside.js'
export type { DiskFault } from './engine/disk-watch.js'
export type { GroupStatus } from './engine/group-status.js'
export type { OnUpgrade, UpgradeProgress } from './engine/migrations/upgrade-progress.js'
export type { DiskReserve, DiskSpaceStatus } from './engine/space/space-monitor.js'
export type { LevelDbBuild } from './engine/storage/leveldb/binding.js'
export type { EngineTuning } from './engine/tuning.js'
export type * from './kv/kv.js'
export type * from './kv/transaction.js'
export type * from './lock/index.js'
export { createLocks, LockLostError, LockNotHeldError, LockTimeoutError } from './lock/index.js'
export type * from './mapreduce/index.js'
export {
  defineJob,
  defineJoin,
  fromFiles,
  fromItems,
  fromJob,
  fromKv,
  JobCancelledError,
  JobFailedError,
  OutputExistsError,
  openOutput,
  parseNumber,
  toArray,
  toFolder,
  toKv,
} from './mapreduce/index.js'
export { open } from './node/environment/open.js'
export type * from './node/environment/types.js'
export type { Quorate } from './node/facade.js'
export { type LocalEvents, type LocalStore, openLocal } from './node/local.js'
export { Node, type NodeEvents } from './node/node.js'
export {
  checkLocal,
  inspectFolder,
  recoverFromQuorumLoss,
  recoverToBackup,
  restoreKeys,
  salvageLocal,
  verifyArchive,
  verifyBackup,
} from './node/offline.js'
export { openNode } from './node/open-node.js'
export type {
  ClientOptions,
  DataOptions,
  LocalOptions,
  MemberOptions,
  NodeOptions,
  OpeningOptions,
} from './node/options.js'
export type { ShutdownOptions, ShutdownResult } from './node/shutdown.js'
export type { Limits, WriteLimits } from './protocol/limits.js'
export type { RaftStatus, Role } from './raft/types.js'
export type { BrokenLink } from './shard/client/links.js'
export type { BootstrapOptions, ClusterNode } from './shard/map/cluster-map.js'
export type { TransferStatus } from './snapshot/receiver.js'
export type { CertificateStatus } from './status/certificates.js'
export type { ClusterStatus, GroupEntry, MoveEntry, NodeEntry, NodeReport } from './status/cluster-status.js'
export type { GroupMetrics, MemberMetrics, ShardRate } from './status/member-metrics.js'
export type {
  CorruptionCounts,
  DrainState,
  FailedReplica,
  MeasuredStatus,
  NodeStatus,
  Replication,
} from './status/node-status.js'
export type { DiagnosticsMessage, Logger, Notice } from './status/notices.js'
export type { LocalStatus, StoreStatus } from './status/store-status.js'
export type { ZoneEntry } from './status/zones.js'
export type * from './totals/types.js'
export { type TransportFactory, transportFromModule } from './transport/module.js'
export type { Refusal } from './transport/rpc/messenger.js'
export type {
  Address,
  FrameHandler,
  Identity,
  PeerState,
  PeerStateHandler,
  Rights,
  Transport,
  TransportCertificate,
  TransportUse,
} from './transport/transport.js'
export type * from './view/store.js'
export type * from './view/view.js'
