/**
 * A client for etcd that uses the npm package `etcd3`, as applications do. The package is not a dependency, so
 * `NODE_PATH` must point to it.
 */

import type { Operations } from '../load.js'
import { pollForLock, requirePeer } from './packages.js'

/** The part of the package's API that the benchmark uses. */
interface Etcd3 {
  put(key: string): { value(value: Buffer): Promise<unknown> }
  get(key: string): { buffer(): Promise<Buffer | null> }
  lock(key: string): { acquire(): Promise<{ release(): Promise<unknown> }> }
  close(): void
}

export function openEtcd3(address: string): Operations & { close(): void } {
  const { Etcd3, EtcdLockFailedError } = requirePeer<{
    Etcd3: new (options: { hosts: string }) => Etcd3
    EtcdLockFailedError: ErrorConstructor
  }>('etcd3')
  const client = new Etcd3({ hosts: `http://${address}` })
  return {
    put: (key, value) => client.put(textOf(key)).value(Buffer.from(value)),
    get: async (key) => (await client.get(textOf(key)).buffer()) ?? undefined,
    lock: (name, untilMs) =>
      pollForLock(() => client.lock(`lock/${textOf(name)}`).acquire(), EtcdLockFailedError, untilMs),
    close: () => client.close(),
  }
}

const textOf = (bytes: Uint8Array) => Buffer.from(bytes).toString()
