/**
 * etcd by the npm package `etcd3`, as applications use it. The package is no dependency: `NODE_PATH` says where it is.
 */
import { createRequire } from 'node:module'
import type { Operations } from '../load.js'

/** What is used of the package. */
interface Etcd3 {
  put(key: string): { value(value: Buffer): Promise<unknown> }
  get(key: string): { buffer(): Promise<Buffer | null> }
  lock(key: string): { acquire(): Promise<{ release(): Promise<unknown> }> }
  close(): void
}

export function openEtcd3(address: string): Operations & { close(): void } {
  const { Etcd3 } = load()
  const client = new Etcd3({ hosts: `http://${address}` })
  return {
    put: (key, value) => client.put(textOf(key)).value(Buffer.from(value)),
    get: async (key) => (await client.get(textOf(key)).buffer()) ?? undefined,
    lock: async (name) => (await client.lock(`lock/${textOf(name)}`).acquire()).release(),
    close: () => client.close(),
  }
}

function load(): { Etcd3: new (options: { hosts: string }) => Etcd3 } {
  try {
    return createRequire(import.meta.url)('etcd3')
  } catch (cause) {
    throw new Error('the package etcd3 is not there: install it in a folder of its own, and name that in NODE_PATH', {
      cause,
    })
  }
}

const textOf = (bytes: Uint8Array) => Buffer.from(bytes).toString()
