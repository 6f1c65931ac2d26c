/**
 * A process that holds a lock and a lease while its parent stops it. It reports what the application sees in the first
 * event loop tick after it resumes.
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
// This is the shortest possible timer, so it fires before those of the store.
const tick = (): void => {
  const passedMs = performance.now() - lastMs
  lastMs += passedMs
  if (passedMs < ttlMs) {
    setTimeout(tick, 1)
    return
  }
  process.send?.({ lock: signal.aborted, lease: leaseSignal.aborted, held: handle.held })
}
tick()
process.send?.('held')
