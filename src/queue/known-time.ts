/** Keeps a call from computing a due time with this process's own clock, just before it learns the store's time. */
import type { WaitOptions } from '../kv/kv.js'
import type { QueueRecords } from './records.js'
import type { DueOptions } from './types.js'

/** Whether a call with these options must await `untilTimeIsKnown`. A job without a delay is due at any time. */
export function awaitsTime({ clock }: QueueRecords, { delayMs, runAt }: DueOptions): boolean {
  return (Boolean(delayMs) || runAt !== undefined) && clock.settling !== undefined
}

/** Rejects as a request to the store does: with UnavailableError `TIMEOUT`, or the reason of `signal`. */
export async function untilTimeIsKnown({ kv, clock }: QueueRecords, options: WaitOptions): Promise<void> {
  const { settling } = clock
  if (settling !== undefined) await kv.context.awaitWithin(settling, () => options, "the store's time was known")
}
