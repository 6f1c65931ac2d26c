/** The entry point `quorate/queue`: durable work queues. This file only re-exports. */
export type { Cancel, Runtime } from '../base/runtime.js'
export type * from '../engine/kv/kv.js'
export type * from '../engine/kv/store.js'
export type * from '../engine/kv/transaction.js'
export type * from '../engine/kv/view.js'
export { Queue } from './queue.js'
export type { AddOptions, FailedJob, Job, JobScope, QueueOptions, RetryJobOptions, WorkOptions } from './types.js'
export type { QueueWorker } from './worker.js'
