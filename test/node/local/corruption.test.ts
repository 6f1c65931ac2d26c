/** Tests what the users of a local store see when its records or tables are corrupt. */
import { once } from 'node:events'
import { Writable } from 'node:stream'
import { expect } from 'chai'
import { openLevel } from '../../../src/engine/storage/leveldb/open-level.js'
import { CorruptionError, type LocalStore, openLocal } from '../../../src/index.js'
import { QuorateLevel } from '../../../src/level/index.js'
import {
  changeFile,
  corruptRecords,
  filesOf,
  recordKey,
  salvaged,
  valueKey,
  withLevel,
} from '../../backup/support/damaged-store.js'
import { failureOf, until } from '../../support/conditions.js'
import { withTempDirectory } from '../../support/directories.js'
import { isStock } from '../../support/leveldb-build.js'
import { keysOf } from '../../support/release-directories.js'
import { withWarnings } from '../../support/warnings.js'

interface Scenario {
  readonly fill?: (store: LocalStore) => Promise<unknown>
  readonly damage: (location: string) => unknown
}

/** Provides a reopened store with one shard, and the keys `a`, `bad` and `c`. */
const withDamage = ({ fill, damage }: Scenario, test: (store: LocalStore, location: string) => Promise<void>) =>
  withTempDirectory(async (location) => {
    const first = await openLocal({ location, shards: 1 })
    for (const key of ['a', 'bad', 'c']) await first.kv.put(key, '1')
    await fill?.(first)
    await first.close()
    await damage(location)
    const store = await openLocal({ location })
    await test(store, location).finally(() => store.close())
  })

const badValue: Scenario = { damage: (location) => corruptRecords(location, valueKey('bad')) }
const discard = () => new Writable({ write: (_chunk, _encoding, done) => done() })

function expectCorruption(error: unknown, subject: string, key?: string): void {
  expect(error).to.be.instanceOf(CorruptionError).and.include({ code: 'CORRUPTION', retryable: false })
  const { message, key: named } = error as CorruptionError
  expect(message).to.include(subject)
  expect(message.match(/quorate salvage \S+ FILE/g), message).to.have.length(1)
  expect(named && Buffer.from(named).toString()).to.equal(key)
}

const expectBadValue = (error: unknown) => expectCorruption(error, 'The value of the key "bad"', 'bad')

describe('a corrupt local store', () => {
  it('names the key to every call that needs its value, and changes nothing', () =>
    withDamage(badValue, async (store, location) => {
      const { kv } = store
      const calls = [
        () => kv.get('bad'),
        () => kv.get('bad', { consistency: 'stale' }),
        () => kv.getMany(['a', 'bad']),
        () => kv.ttlMs('bad'),
        () => keysOf(kv.scan()),
        () => keysOf(kv.scan({ reverse: true })),
        () => kv.put('bad', '2'),
        () => kv.delete('bad'),
        () => kv.increment('bad'),
        () =>
          kv.txn({
            then: [
              { put: 'a', value: '2' },
              { put: 'bad', value: '2' },
            ],
          }),
        () => store.backup(discard()),
      ]
      for (const call of calls) expectBadValue(await failureOf(call()))
      const level = new QuorateLevel(kv, { prefix: 'b', spread: true })
      const error = (await failureOf(level.get('ad'))) as Error
      expect(error).to.include({ code: 'LEVEL_CORRUPTION' })
      expectBadValue(error.cause)
      expect(store.failure).to.equal(null)
      expect(await kv.get('a')).to.include({ version: 1 })
      expect(await kv.put('d', '1')).to.include({ revision: 4 })
      expect(await keysOf(kv.scan({ gt: 'bad' }))).to.deep.equal(['c', 'd'])
      await store.close()
      expect((await salvaged(location)).named('lost')).to.deep.equal(['bad'])
    }))

  it('serves the other operations of the same tick', () =>
    withDamage(badValue, async ({ kv }) => {
      const keys = ['a', 'bad', 'c', 'bad', 'a']
      for (const call of [(key: string) => kv.increment(key), (key: string) => kv.get(key)]) {
        const results = await Promise.allSettled(keys.map((key): Promise<unknown> => call(key)))
        expect(results.map(({ status }) => status === 'rejected')).to.deep.equal(keys.map((key) => key === 'bad'))
      }
      expect(await kv.get('a')).to.include({ version: 3 })
    }))

  it('expires the other keys, and warns about the corrupt one', () => {
    const fill = ({ kv }: LocalStore) => Promise.all(['bad', 'c'].map((key) => kv.put(key, '2', { ttlMs: 300 })))
    return withDamage({ ...badValue, fill }, async (store) => {
      await withWarnings('QUORATE_BACKGROUND', async (messages) => {
        await until(async () => (await store.kv.get('c')) === undefined)
        expect(messages).to.have.length(1)
        expect(messages[0]).to.include('The value of the key "bad"').and.include('quorate salvage')
      })
      expect(store.failure).to.equal(null)
    })
  })

  it('fails a watch whose history is corrupt', () => {
    let cursor: string | undefined
    const fill = async ({ kv }: LocalStore) => {
      const watch = kv.watch({ prefix: 'a' })
      await watch.ready
      cursor = watch.cursor
      await kv.put('a', '2')
      await watch.close()
    }
    return withDamage(
      { fill, damage: (location) => corruptRecords(location, recordKey('\0\0\x03')) },
      async ({ kv }) => {
        const events = kv.watch({ prefix: 'a', cursor })[Symbol.asyncIterator]()
        expectCorruption(await failureOf(events.next()), 'A block of the watch history of shard 0')
        expect(await kv.put('c', '2')).to.include({ version: 2 })
      },
    )
  })

  it('stops without writing anything if a write meets a corrupt internal record', () =>
    withDamage({ damage: (location) => corruptRecords(location, recordKey('\0\0\xfe')) }, async (store, location) => {
      const failed = once(store, 'failure')
      for (const error of await Promise.all(['a', 'd'].map((key) => failureOf(store.kv.put(key, '2')))))
        expectCorruption(error, 'The size record of shard 0')
      expect(await failed).to.deep.equal([store.failure])
      expect(await failureOf(store.kv.get('a'))).to.include({ code: 'CLOSED', cause: store.failure })
      await store.close()
      const { entries } = await salvaged(location)
      expect([...entries.values()].map(({ revision }) => revision)).to.deep.equal([1, 2, 3])
    }))

  it('does not store a write on closing that failed while its flush was prepared', () =>
    withTempDirectory(async (location) => {
      let failingReads = 0
      const openDatabase: typeof openLevel = async (path, options) => {
        const database = await openLevel(path, options)
        const getSync = (key: Uint8Array) =>
          recordKey('\0\0\xfe').equals(key) && failingReads-- > 0 ? Buffer.from('garbage') : database.getSync(key)
        return { ...database, getSync }
      }
      const store = await openLocal({ location, shards: 1, openDatabase, tuning: { recordCacheBytes: 0 } })
      await store.kv.put('a', '1')
      failingReads = 1
      expectCorruption(await failureOf(store.kv.put('b', '1')), 'The size record of shard 0')
      await store.close()
      expect([...(await salvaged(location)).entries.keys()]).to.deep.equal(['a'])
    }))

  it('does not open if a record that every call needs is corrupt', async () => {
    const damage = (location: string) => corruptRecords(location, recordKey('\0\0\0'))
    expectCorruption(await failureOf(withDamage({ damage }, async () => {})), 'The revision record of shard 0')
  })

  it('takes no backup if a key is missing from the index', () => {
    const damage = (location: string) => withLevel(location, (level) => level.del(recordKey('\0\0\x01bad')))
    return withDamage({ damage }, async (store) => {
      expectCorruption(await failureOf(store.backup(discard())), 'Shard 0 should have 3 keys')
    })
  })

  it('takes no backup if a corrupt table hides the newest version of a key', async () => {
    const key = 'k'.repeat(20)
    const value = Buffer.from(Array.from({ length: 3000 }, (_, at) => (at * at * 31 + (at >> 4) * 7) % 251))
    const damage = async (location: string) => {
      for (const suffix of ['old', 'new', undefined]) {
        const store = await openLocal({ location })
        if (suffix) await store.kv.put(`${key}QWZX`, Buffer.concat([value, Buffer.from(suffix)]))
        await store.close()
      }
      changeFile(filesOf(location, /\.ldb$/).at(-1)!, (bytes) => bytes.write('R', bytes.indexOf('QWZX')))
    }
    const backUp = withDamage({ damage }, async (store) => void (await store.backup(discard())))
    // The damaged block also holds the applied index, so quorate's build of LevelDB already refuses to open the store.
    expectCorruption(await failureOf(backUp), isStock ? '.ldb is corrupt' : 'checksum mismatch')
  })
})
