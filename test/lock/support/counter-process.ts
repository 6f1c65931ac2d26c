/**
 * A process that increments a counter under a lock. It reads the number, waits for its parent's permission, and writes
 * the next number with the lock's guard, whatever has happened to the lock meanwhile. It reports each step to its
 * parent.
 */
import { once } from 'node:events'
import { openNode } from '../../../src/index.js'
import { tcp } from '../../../src/transport/tcp.js'

const [, , address, ttlMs] = process.argv as [string, string, string, string]
const session = { ttlMs: Number(ttlMs) }
const { kv, locks } = await openNode({ role: 'client', seeds: [address], transport: tcp(), locks: { session } })
const report = (step: string, value?: number) => process.send?.({ step, value })
process.on('disconnect', () => process.exit())
for (;;) {
  try {
    await locks.lock('{count}').run(async ({ guard }) => {
      const value = Number(Buffer.from((await kv.get('{count}'))?.value ?? '0')) + 1
      const permission = once(process, 'message')
      report('read', value)
      await permission
      await kv.put('{count}', `${value}`, { fence: guard })
      report('counted', value)
    })
  } catch (error) {
    report((error as { code?: string }).code ?? String(error))
  }
}
