/** RunnerContext is what all parts of a node's JobRunner share: the node's services and its validated options. */

import { InvalidArgumentError } from '../../base/errors.js'
import type { Runtime } from '../../base/runtime.js'
import type { JobStorageOptions } from '../../base/urls.js'
import type { ExtendedKV } from '../../kv/extended-kv.js'
import type { KeyValue, ScanOptions } from '../../kv/kv.js'
import type { MessengerFace } from '../../transport/rpc/messenger.js'
import type { JobTiming } from './timing.js'

/** A node that may run tasks. */
export interface PeerAddress {
  /** The id of the node. */
  readonly id: string
  /** The address at which the transport reaches the node. */
  readonly address: string
}

/** The part of a messenger that MapReduce uses. */
export type JobMessenger = Pick<MessengerFace, 'address' | 'request' | 'handle'>

/** Describes where the store keeps its keys. It is consulted repeatedly, because shards move. */
export interface Placement {
  /** The number of shards. */
  readonly shards: number
  /** Resolves once the node has joined its cluster, before which the placement may be a guess. Default: at once. */
  ready?(signal: AbortSignal): Promise<void>
  /** Whether at least one node lacks a replica of at least one shard. */
  isScattered(): boolean
  /** Returns the ids of the nodes that currently have a replica of the shard. */
  holdersOf(shard: number): readonly string[]
  /** Like `KV.scan`, but only over the keys in one shard. */
  scan(shard: number, options?: ScanOptions): AsyncIterable<KeyValue>
}

/** The part of the context that keeps a job's record and its output lock in the store. */
export interface JobStoreContext {
  readonly kv: ExtendedKV
  readonly nodeId: string
  readonly runtime: Runtime
}

export interface RunnerContext extends JobStoreContext {
  readonly messenger: JobMessenger
  readonly placement: Placement | undefined
  readonly peers: () => readonly PeerAddress[]
  readonly timing: JobTiming
  /** The URL of each job's module, by job name. It includes the built-in jobs. */
  readonly jobs: Readonly<Record<string, URL>>
  /** Whether the application has registered jobs, and this node runs their tasks. */
  readonly hasJobs: boolean
  /** A random id that distinguishes this runner from earlier ones of the same node. */
  readonly incarnation: string
  /** This node's own directory for temporary files. */
  readonly nodeDirectory: string
  /** The path of that directory up to release 0.2.0. */
  readonly formerDirectory: string
  readonly prepareDirectory: (() => Promise<void>) | undefined
  readonly jobStorage: JobStorageOptions
  readonly workers: number
  /** The JavaScript heap limit of each task process. */
  readonly taskHeapBytes: number
  /** The size of each task's map buffer. */
  readonly taskMemoryBytes: number
  /** The memory for task outputs, over all jobs. */
  readonly outputMemoryBytes: number
}

/** What a runner without a store has in its place. It refuses every use. */
export const noStore = new Proxy({} as ExtendedKV, {
  get() {
    throw new InvalidArgumentError('A job over files has no store')
  },
})
