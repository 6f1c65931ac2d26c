/** What the clients that use a peer's npm package share. Those packages are not dependencies. */
import { createRequire } from 'node:module'
import { setTimeout as sleep } from 'node:timers/promises'

export const requirePeer: <Package>(name: string) => Package = createRequire(import.meta.url)

/** Acquires and releases a lock that has no queue. It retries with Redlock's default delays, until `untilMs`. */
export async function pollForLock(
  acquire: () => Promise<{ release(): Promise<unknown> }>,
  TakenError: ErrorConstructor,
  untilMs: number,
): Promise<void> {
  while (performance.now() <= untilMs) {
    const held = await acquire().catch((error: unknown) => (error instanceof TakenError ? null : Promise.reject(error)))
    if (held !== null) return void (await held.release())
    await sleep(100 + 200 * Math.random())
  }
}
