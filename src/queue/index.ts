/** The entry point `quorate/queue`: durable work queues. This file only re-exports. */

export type { ErrorCode } from '../base/error-codes.js'
export type { QuorateError, QuorateErrorOptions } from '../base/errors.js'
export type { Cancel, Runtime } from '../base/runtime.js'
export type * from '../kv/kv.js'
export type * from '../kv/transaction.js'
export type * from '../view/store.js'
export type * from '../view/view.js'
export { listQueues } from './counting.js'
export { UnrecoverableError } from './errors.js'
export { Queue } from './queue.js'
export type * from './types.js'
export type { QueueWorker } from './worker.js'
