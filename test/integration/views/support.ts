/** The stores and helpers that the tests of views share. */
import { mkdtemp, rm } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { openLocal, type Store } from '../../../src/index.js'
import { TestCluster } from '../../support/cluster.js'
import { collect } from '../transactions/support.js'

export { collect, failureOf, gate, outcomeOf } from '../transactions/support.js'

export interface Stores {
  /** A node of a cluster with three groups, and another node of it. */
  readonly kv: Store
  readonly other: Store
  /** A local store, which is faster. It allows 100 operations per transaction. */
  readonly local: Store
  /** A prefix that only the current test uses. */
  readonly prefix: string
}

/** Opens the stores before the tests of the current suite, and closes them after these tests. */
export function useStores(): Stores {
  const stores = {} as { -readonly [Name in keyof Stores]: Stores[Name] }
  let close: () => Promise<unknown>
  let tests = 0
  before(async () => {
    const cluster = await TestCluster.open(3, { bootstrap: { groups: 3, shards: 12 } })
    const location = await mkdtemp(join(tmpdir(), 'quorate-test-'))
    const local = await openLocal({ location, limits: { maxBatchOperations: 100 } })
    close = () => Promise.all([cluster.close(), local.close().then(() => rm(location, { recursive: true }))])
    Object.assign(stores, { kv: cluster.nodes.get('n1')!.kv, other: cluster.nodes.get('n2')!.kv, local: local.kv })
  })
  beforeEach(() => {
    stores.prefix = `tést ${tests++}/`
  })
  after(() => close())
  return stores
}

export async function keysOf<Key>(entries: AsyncIterable<{ readonly key: Key }>): Promise<Key[]> {
  return (await collect(entries)).map(({ key }) => key)
}

/** The keys of a view's index entries, including leftovers that lookups would hide. */
export function storedEntries(kv: Store, prefix: string): Promise<Uint8Array[]> {
  return collect(kv.keys({ prefix: `quorate/index/${prefix}\0`, gt: `quorate/index/${prefix}\0` }))
}

/** Makes plain writes to an indexed view, as the releases before 0.5.0 could. */
export async function bypassing(kv: Store, prefix: string, write: () => Promise<unknown>): Promise<void> {
  const guard = { prefix: Buffer.from(prefix).toString('latin1'), revision: 0 }
  await kv.backend.changeGuard({ ...guard, revision: Number.MAX_SAFE_INTEGER }, false, {})
  await write()
  await kv.backend.changeGuard(guard, true, {})
}
