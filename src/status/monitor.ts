/** What a node offers its status handler beyond the public interface. Only types. */
import type { Store } from '../kv/store.js'
import type { LockMetrics } from '../lock/lock-metrics.js'
import type { OperationMetrics } from '../shard/client/operation-metrics.js'
import type { MeasuredStatus } from './node-status.js'

export interface Monitor {
  /** Like `node.status()`, but with a member's measurements, and without blocking the calling thread. */
  status(): Promise<MeasuredStatus>
  /** When the last backup ended, in milliseconds since the Unix epoch. It never rejects. */
  lastBackupAtMs(): Promise<number | undefined>
  readonly operations: OperationMetrics
  readonly locks: LockMetrics
  readonly kv: Store
}
