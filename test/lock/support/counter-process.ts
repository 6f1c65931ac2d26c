/**
 * A process that counts under a lock: reads a number, waits for its parent's word, and writes the next one under the
 * lock's guard, whatever became of the lock meanwhile. It tells its parent of each step.
 */
import { once } from 'node:events'
import { openNode } from '../../../src/index.js'
import { tcp } from '../../../src/transport/tcp.js'

const [, , address, ttlMs] = process.argv as [string, string, string, string]
const session = { ttlMs: Number(ttlMs) }
const { kv, locks } = await openNode({ role: 'client', seeds: [address], transport: tcp(), locks: { session } })
const tell = (step: string, value?: number) => process.send?.({ step, value })
process.on('disconnect', () => process.exit())
for (;;) {
  try {
    await locks.lock('{count}').run(async ({ guard }) => {
      const value = Number(Buffer.from((await kv.get('{count}'))?.value ?? '0')) + 1
      const told = once(process, 'message')
      tell('read', value)
      await told
      await kv.put('{count}', `${value}`, { fence: guard })
      tell('counted', value)
    })
  } catch (error) {
    tell((error as { code?: string }).code ?? String(error))
  }
}
