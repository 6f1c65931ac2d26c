/** What a node or local store offers its status handler beyond the public interface. Only types. */

import type { LockMetrics } from '../lock/locks.js'
import type { OperationMetrics } from '../shard/client/operation-metrics.js'
import type { Store } from '../view/store.js'
import type { MeasuredStatus, NodeStatus } from './node-status.js'

export interface Monitor {
  /** Like `store.status()`, but with a member's measurements, and without blocking the calling thread. */
  status(): Promise<MeasuredStatus>
  /** When the last backup ended, in milliseconds since the Unix epoch. It never rejects. */
  lastBackupAtMs(): Promise<number | undefined>
  readonly operations: OperationMetrics
  readonly locks: LockMetrics
  readonly kv: Store
}

export interface LocalStatus
  extends Pick<NodeStatus, 'id' | 'failure' | 'isClosed' | 'archive' | 'diskSpace' | 'jobs'> {
  readonly disk?: { readonly freeBytes: number | undefined; readonly totalBytes: number | undefined } | undefined
}

export interface LocalMonitor extends Pick<Monitor, 'operations' | 'locks' | 'kv'> {
  status(): LocalStatus
}
