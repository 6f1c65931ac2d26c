/**
 * An archived store that counts, for the torture test of archives. Its arguments are the JSON of `CounterOptions`. Each
 * message from the parent is a `Command`, and is answered with a `Reply`.
 */
import { until } from '../../support/conditions.js'

export interface CounterOptions {
  readonly location: string
  readonly to: string
  readonly isMember: boolean
  readonly aheadMs: number
  readonly restoreFrom?: { readonly from: string; readonly cluster?: string } | undefined
}

/** `count` writes, `archive` waits until the archive has all writes, and a number moves the clock. */
export type Command = 'count' | 'archive' | 'shutdown' | { readonly aheadMs: number }

export interface Reply {
  readonly count: number
  /** By the real clock. */
  readonly atMs: number
  readonly finished?: boolean | undefined
}

const options: CounterOptions = JSON.parse(process.argv[2]!)
let { aheadMs } = options
const realNow = Date.now
// The product keeps this function when it is loaded.
Date.now = () => realNow() + aheadMs
process.removeAllListeners('warning')
process.on('disconnect', () => process.exit(0))

const { openLocal, openNode } = await import('../../../src/index.js')
const { tcp } = await import('../../../src/transport/tcp.js')
const { location, restoreFrom } = options
const common = { location, archive: { to: options.to, intervalMs: 100 } }
const store = options.isMember
  ? await openNode({ ...common, transport: tcp({ listen: '127.0.0.1:0' }), bootstrap: { restoreFrom }, thread: false })
  : await openLocal({ ...common, restoreFrom })
await store.ready()
const numbers = store.kv.view<number>('{shop}')
let count = (await numbers.get('count'))?.value ?? 0

/** A point that began after now has an age below the time since then, on a clock that has not been moved meanwhile. */
async function archive(): Promise<void> {
  const sinceMs = Date.now()
  const status = () => ('status' in store ? store.status() : store).archive!
  const isStored = () => status().lastPointAtMs !== null && Date.now() - status().ageMs > sinceMs
  await until(() => isStored() || numbers.put('tick', 0).then(() => false), status, 90_000, 30)
}

process.on('message', async (command: Command) => {
  let finished: boolean | undefined
  if (command === 'count')
    await numbers.batch([
      { put: 'count', value: ++count },
      { put: `orders/${count}`, value: count },
    ])
  else if (command === 'archive') await archive()
  else if (command === 'shutdown') finished = (await store.shutdown()).finished
  else aheadMs = command.aheadMs
  process.send!({ count, atMs: realNow() + 1, finished } satisfies Reply)
})
process.send!({ count, atMs: realNow() } satisfies Reply)
