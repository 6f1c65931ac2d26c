/** What the clients that use a peer's npm package share. Those packages are not dependencies. */
import { createRequire } from 'node:module'
import { setTimeout as sleep } from 'node:timers/promises'

export function requirePeer<Package>(name: string): Package {
  try {
    return createRequire(import.meta.url)(name)
  } catch (cause) {
    const remedy = 'Install it in a separate directory and add that to NODE_PATH.'
    throw new Error(`The package ${name} was not found. ${remedy}`, { cause })
  }
}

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
