/**
 * A process that holds a lock and a lease, is stopped by its parent, and tells what the application's first turn after
 * that finds.
 */
import { openLocal } from '../../../src/index.js'

const ttlMs = 400
const store = await openLocal({ location: process.argv[2] as string, locks: { session: { ttlMs } } })
const handle = await store.locks.acquire('name')
const lease = store.kv.lease({ ttlMs })
await store.kv.put('key', 'value', { lease })
const { signal } = handle
const leaseSignal = lease.signal
process.on('disconnect', () => process.exit())
let lastMs = performance.now()
// The shortest of all timers: it comes before those of the store.
const turn = (): void => {
  const passedMs = performance.now() - lastMs
  lastMs += passedMs
  if (passedMs < ttlMs) {
    setTimeout(turn, 1)
    return
  }
  process.send?.({ lock: signal.aborted, lease: leaseSignal.aborted, held: handle.held })
}
turn()
process.send?.('held')
