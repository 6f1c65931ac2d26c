/** The entry point `quorate/status`: a cluster's status over HTTP. This file only re-exports. */
export type { ArchiveStatus } from '../base/archive-types.js'
export type { Durations } from '../base/histogram.js'
export type { MemberId, NodeId } from '../base/node-id.js'
export type { NoticeCode, NoticeFields } from '../base/notice-fields.js'
export type { Timers } from '../base/timers.js'
export type { AwaitedFounder } from '../cluster/bootstrap/bootstrap.js'
export type {
  CheckOutcome,
  CheckProgress,
  CheckStatus,
  CheckSummary,
  ReplicaDifference,
  RunningCheck,
} from '../cluster/check/report.js'
export type { MembershipState } from '../cluster/membership.js'
export type { SetAsideData } from '../engine/directory/set-aside.js'
export type { DiskFault } from '../engine/disk-watch.js'
export type { GroupStatus } from '../engine/group-status.js'
export type { DiskSpaceStatus } from '../engine/space/space-monitor.js'
export type { LevelDbBuild } from '../engine/storage/leveldb/binding.js'
export type * from '../lock/index.js'
export type { JobStatus } from '../mapreduce/index.js'
export type { RaftStatus, Role } from '../raft/types.js'
export type { BrokenLink } from '../shard/client/links.js'
export type { TransferStatus } from '../snapshot/receiver.js'
export type { Address, TransportCertificate } from '../transport/transport.js'
export type { CertificateStatus } from './certificates.js'
export type { ClusterStatus, GroupEntry, MoveEntry, NodeEntry, NodeReport } from './cluster-status.js'
export { type StatusHandler, type StatusHandlerOptions, statusFetchHandler, statusHandler } from './handler.js'
export type { GroupMetrics, MemberMetrics, ShardRate } from './member-metrics.js'
export type {
  CorruptionCounts,
  DrainState,
  FailedReplica,
  MeasuredStatus,
  NodeStatus,
  Replication,
} from './node-status.js'
export type { Notice } from './notices.js'
export type { StatusSource, StatusStore } from './reports.js'
export type { LocalStatus, StoreStatus } from './store-status.js'
export type { ZoneEntry } from './zones.js'
