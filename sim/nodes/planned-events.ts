/** The faults and the client operations that a plan of the node simulator can contain. */
import type { ReadConsistency } from '../../src/kv/kv.js'

export const linkFaultKinds = [
  'silent-machine',
  'silent-link',
  'silent-client',
  'single-contact',
  'silent-relay',
  'flapping',
] as const

export type LinkFaultKind = (typeof linkFaultKinds)[number]

export const nodeFaultKinds = [
  'kill',
  'power-loss',
  'power-loss-all',
  'crash-at-operation',
  'crash-in-recovery',
  'close',
  'transfer',
  'wipe',
  'damage-log',
  'join',
  'remove',
  'replace',
  'pause',
  'slow-node',
  'slow-disk',
  'hung-disk',
  'failing-disk',
  'full-disk',
  'partition',
  'isolate',
  'one-way',
  'bridge',
  'clog',
  'flip-state',
  'alter-state',
  ...linkFaultKinds,
  'drain',
] as const

/** Only scripted plans have `demote`, in which a leader turns a voter into a learner. */
export type NodeFaultKind = (typeof nodeFaultKinds)[number] | 'demote'

export function isLinkFault(kind: NodeFaultKind): kind is LinkFaultKind {
  return linkFaultKinds.includes(kind as LinkFaultKind)
}

export interface PlannedFault {
  readonly atUs: number
  readonly kind: NodeFaultKind
  /**
   * The number of the target node, counting initial members and then spare nodes. -1 targets the current leader of
   * `group`.
   */
  readonly node: number
  /** The number of the other node of a link fault, transfer or demotion. By default, `amount` chooses it. */
  readonly peer?: number
  readonly group: number
  /** The time until the node is restarted or resumed, or the fault is undone. */
  readonly durationUs: number
  /**
   * Depends on the kind: the operations until the crash, the microseconds per task, a slowdown factor, or random bits
   * that choose the sides of a partition.
   */
  readonly amount: number
}

/** One operation of a transaction. The key is identified by its number. */
export interface PlannedStep {
  readonly kind: 'put' | 'delete' | 'get'
  readonly key: number
}

export type PlannedCondition = 'none' | 'last-seen' | 'absent'

export interface PlannedOperation {
  readonly atUs: number
  readonly client: number
  readonly op:
    | 'get'
    | 'getMany'
    | 'ttlMs'
    | 'put'
    | 'delete'
    | 'scan'
    | 'count'
    | 'txn'
    | 'batch'
    | 'increment'
    | 'getOrPut'
    | 'update'
  /**
   * The key numbers. For a scan or a count, these are the first key and the entry limit. For a transaction, this is the
   * key in its condition.
   */
  readonly keys: readonly number[]
  /** The steps of a transaction or a batch. */
  readonly steps: readonly PlannedStep[]
  /** The steps of a transaction whose condition does not hold. */
  readonly otherwise: readonly PlannedStep[]
  /** The size of the value that a put writes. */
  readonly valueBytes: number
  readonly condition: PlannedCondition
  /**
   * The expiry of written keys. `limited` sets a TTL. `held` attaches the keys to the lease of the client's process.
   * `revoked` attaches them too, and then revokes the lease.
   */
  readonly lifetime: { readonly kind: 'for-ever' | 'limited' | 'held' | 'revoked'; readonly ttlMs: number }
  /** The consistency of a read. */
  readonly consistency: ReadConsistency
  readonly timeoutMs: number
  /** The delay after which the operation is aborted, or null if it is not aborted. */
  readonly abortAfterMs: number | null
}
