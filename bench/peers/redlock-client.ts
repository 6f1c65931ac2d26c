/** Locks on one Redis server, through version 4 of the npm package `redlock`. It is loaded by the first lock. */
import type { Operations } from '../load.js'
import { pollForLock, requirePeer } from './packages.js'

interface Redis {
  disconnect(): void
}

interface RedlockClass {
  new (
    servers: Redis[],
    settings: { retryCount: number },
  ): { lock(name: string, ttlMs: number): Promise<{ unlock(): Promise<unknown> }> }
  readonly LockError: ErrorConstructor
}

export function openRedlock(address: string): Required<Pick<Operations, 'lock'>> & { close(): void } {
  const connect = () => {
    const Redlock = requirePeer<RedlockClass>('redlock')
    const redis = new (requirePeer<new (url: string) => Redis>('ioredis'))(`redis://${address}`)
    return { redis, redlock: new Redlock([redis], { retryCount: 0 }), LockError: Redlock.LockError }
  }
  let client: ReturnType<typeof connect> | undefined
  return {
    lock: (name, untilMs) => {
      client ??= connect()
      const { redlock, LockError } = client
      const acquire = async () => {
        const held = await redlock.lock(`lock/${Buffer.from(name)}`, 30_000)
        return { release: () => held.unlock() }
      }
      return pollForLock(acquire, LockError, untilMs)
    },
    close: () => client?.redis.disconnect(),
  }
}
