/** `quorate/cron`: each time of a schedule of node-cron runs on one process. It imports nothing of node-cron. */
import { randomUUID } from 'node:crypto'
import { OverloadedError } from '../base/errors.js'
import { text } from '../base/options/option-kinds.js'
import { checkArgument } from '../base/options/options.js'
import { retry } from '../base/retry.js'
import { systemRuntime } from '../base/runtime.js'
import type { KV } from '../engine/kv/kv.js'

export type * from '../engine/kv/kv.js'

/** What node-cron 4 takes as `runCoordinator`. */
export interface RunCoordinator {
  shouldRun(key: string, ttlMs: number): Promise<boolean>
}

/** For so long it is remembered who had a time: longer than clocks of the processes may differ. */
const keepMs = 3_600_000
const maxAttempts = 3

/**
 * A coordinator for node-cron: of all processes that have a schedule, one runs it each time. Give the schedule the same
 * `name` in all of them. `prefix`: what the keys begin with; default `cron/`.
 *
 * Each time runs at most once: when the process dies that has it, nobody does it again; use a queue for what must be
 * done. When the store does not answer, node-cron leaves the time out.
 *
 * @example
 * cron.setRunCoordinator(cronCoordinator(node.kv))
 * cron.schedule('0 3 * * *', makeReport, { name: 'report', distributed: true })
 */
export function cronCoordinator(kv: KV, prefix = 'cron/'): RunCoordinator {
  checkArgument('prefix', prefix, text)
  return {
    async shouldRun(key, ttlMs) {
      const own = randomUUID()
      let failures = 0
      // The attempts follow each other without a delay, which would only add to the load of an overloaded store.
      const onTransient = (error: unknown) => {
        if (++failures === maxAttempts || error instanceof OverloadedError) throw error
      }
      const { value } = await retry({ runtime: systemRuntime, idempotent: true, delayMs: 0, onTransient }, () =>
        kv.getOrPut(prefix + key, own, { ttlMs: Math.max(ttlMs, keepMs) }),
      )
      // An attempt whose answer was lost may have been the one that got it.
      return Buffer.from(value).toString() === own
    },
  }
}
