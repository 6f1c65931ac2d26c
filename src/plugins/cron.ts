/**
 * The entry point `quorate/cron`: runs each occurrence of a node-cron schedule in only one process. It does not import
 * node-cron.
 */

import { randomUUID } from 'node:crypto'
import { OverloadedError } from '../base/errors.js'
import { number, store, string } from '../base/options/option-kinds.js'
import { checkArgument, checkSurplus } from '../base/options/options.js'
import { retry } from '../base/retry.js'
import { systemRuntime } from '../base/runtime.js'
import { untraced } from '../base/tracing.js'
import type { KV } from '../kv/kv.js'

export type * from '../kv/kv.js'

/** The interface that node-cron 4 expects of a `runCoordinator`. */
export interface RunCoordinator {
  /** Claims the occurrence of a schedule that `key` identifies, and resolves to whether this process should run it. */
  shouldRun(key: string, ttlMs: number): Promise<boolean>
}

/** How long the store remembers who claimed an occurrence. This must exceed the clock skew between the processes. */
const minClaimTtlMs = 3_600_000
const maxAttempts = 3

/**
 * Creates a run coordinator for node-cron. Of all processes that have a schedule, exactly one claims each occurrence.
 * Give the schedule the same `name` in every process. `prefix` is the prefix of the coordinator's keys (default:
 * `cron/`).
 *
 * Each occurrence runs at most once: if the process that claimed it dies, no other process repeats it. Use a queue for
 * work that must be done. If the store does not respond, node-cron skips the occurrence.
 *
 * @example
 * import cron from 'node-cron'
 *
 * cron.setRunCoordinator(cronCoordinator(store.kv))
 * const task = cron.schedule('0 3 * * *', () => console.log('It is 3 a.m.'), { name: 'report', distributed: true })
 * process.once('SIGTERM', () => task.destroy())
 */
export function cronCoordinator(kv: KV, prefix = 'cron/'): RunCoordinator {
  checkSurplus('cronCoordinator', 2, arguments)
  checkArgument('kv', kv, store)
  checkArgument('prefix', prefix, string)
  return {
    async shouldRun(key, ttlMs) {
      checkArgument('key', key, string)
      checkArgument('ttlMs', ttlMs, number)
      const claimId = randomUUID()
      let failures = 0
      // The attempts follow each other without a delay, which would only add to the load of an overloaded store.
      const onTransient = (error: unknown) => {
        if (++failures === maxAttempts || error instanceof OverloadedError) throw error
      }
      // node-cron's timers keep the context in which the schedule was created.
      const claim = () => untraced(() => kv.getOrPut(prefix + key, claimId, { ttlMs: Math.max(ttlMs, minClaimTtlMs) }))
      const { value } = await retry({ runtime: systemRuntime, idempotent: true, delayMs: 0, onTransient }, claim)
      // Compare the values, because an earlier attempt whose response was lost may have written the key.
      return Buffer.from(value).toString() === claimId
    },
  }
}
