/** The public types of `recoverToBackup`. */
import type { BackupOptions, BackupProgress } from '../../backup/backup.js'
import type { NodeId } from '../../base/node-id.js'

/** The options of `recoverToBackup`. */
export interface RecoverToBackupOptions extends BackupOptions {
  /**
   * Writes the backup even if no directory has an intact copy of some shards. Their keys are missing from it. Default:
   * false, which makes the call fail before it writes anything.
   */
  readonly acceptLostGroups?: boolean | undefined
  /**
   * The directory that holds working copies of all data directories until the call ends. Default: the system's
   * temporary directory.
   */
  readonly temporaryFolder?: string | undefined
}

/** The replica from which a recovery took a data group. */
export interface RecoveredGroup {
  /** The id of the group. */
  readonly group: number
  /** The data directory that holds the replica. */
  readonly location: string
  /** The id of that directory's node. */
  readonly nodeId: NodeId
  /** The Raft term of the last entry in the replica's log. */
  readonly lastTerm: number
  /** The index of the last entry in the replica's log. */
  readonly lastIndex: number
  /** Whether a majority of the group's voters survived. If not, the group's latest writes may be missing. */
  readonly hasMajority: boolean
}

/** A corrupt replica or data directory that a recovery did not use. */
export interface SkippedReplica {
  /** The data directory. */
  readonly location: string
  /** The replica's group, or null if the whole directory is unreadable. */
  readonly group: number | null
  /** What is corrupt. */
  readonly reason: string
}

/** A transaction over several groups that a recovery could not settle with certainty. */
export interface DoubtfulTransaction {
  /** The transaction's internal id, in hexadecimal. */
  readonly id: string
  /**
   * `discarded`: no decision survived, so the prepared writes were dropped, although the transaction may have
   * committed. `partial`: some of its writes are in the backup, but others may be missing.
   */
  readonly outcome: 'discarded' | 'partial'
  /** The keys that the transaction is known to write. Those in the lost part of a log are not known. */
  readonly keys: readonly Uint8Array[]
}

/** The result of `recoverToBackup`: the totals of the backup, its sources, and what may be missing from it. */
export interface RecoverySummary extends BackupProgress {
  /** The id of the cluster that the directories belong to. */
  readonly clusterId: string
  /** The data groups whose keys are in the backup. */
  readonly groups: readonly RecoveredGroup[]
  /** The corrupt replicas and directories that were found. */
  readonly skipped: readonly SkippedReplica[]
  /** The shards whose keys are missing. It is empty unless `acceptLostGroups` is set. */
  readonly lostShards: readonly number[]
  /** The shards that were taken from a former owner or a former member, and lack any writes since then. */
  readonly outdatedShards: readonly number[]
  /** The known transactions whose keys you should check. */
  readonly inDoubt: readonly DoubtfulTransaction[]
  /** Whether the backup may have only some writes of a transaction, even of one that is not in `inDoubt`. */
  readonly mayHavePartialTransactions: boolean
}
