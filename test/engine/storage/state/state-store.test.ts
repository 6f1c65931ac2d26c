/** Tests the state store: reads, write-behind flushes, range scans, and the staging and install of snapshots. */
import { join } from 'node:path'
import { expect } from 'chai'
import type { Writer } from '../../../../src/base/codec.js'
import { CorruptionError } from '../../../../src/base/errors.js'
import { systemRuntime } from '../../../../src/base/runtime.js'
import type { Database } from '../../../../src/engine/storage/leveldb/database.js'
import { openLevel } from '../../../../src/engine/storage/leveldb/open-level.js'
import type { StateRecord } from '../../../../src/engine/storage/state/record-table.js'
import { captureState, type StateCapture, type StatePage } from '../../../../src/engine/storage/state/state-capture.js'
import { StateStore } from '../../../../src/engine/storage/state/state-store.js'
import { SeededRandom } from '../../../../src/testing/seeded-random.js'
import { until } from '../../../support/conditions.js'
import { withTempDirectory } from '../../../support/directories.js'
import { newSeed } from '../../../support/seed.js'
import { CrashedError, crashAfter, dump } from '../../support/crashing-database.js'

const group = 2

class TextRecord implements StateRecord {
  readonly text: string
  constructor(text: string) {
    this.text = text
  }
  get sizeBytes(): number {
    return this.text.length
  }
  encode(writer: Writer): void {
    writer.raw(Buffer.from(this.text))
  }
}

function makeStore(
  database: Database,
  flushBytes = 2000,
  durableIndex = () => Number.MAX_SAFE_INTEGER,
  onFailure = (error: unknown): void => {
    throw error
  },
  ofGroup = group,
  pace?: () => Promise<void>,
): StateStore {
  return new StateStore({
    database,
    group: ofGroup,
    runtime: systemRuntime,
    decode: (_key, bytes) => new TextRecord(Buffer.from(bytes).toString()),
    cacheBytes: () => 500,
    flushBytes,
    flushAfterMs: 1,
    owner: {
      get durableIndex() {
        return durableIndex()
      },
      bufferedBytes: 0,
      beforeFlush() {},
      onFlushed() {},
      onFailure,
    },
    ...(pace === undefined ? {} : { pace }),
  })
}

async function withDatabase(run: (database: Database) => Promise<void>): Promise<void> {
  await withTempDirectory(async (directory) => {
    const database = await openLevel(join(directory, 'state'), { cacheBytes: 1024 * 1024, writeBufferBytes: 64 * 1024 })
    try {
      await run(database)
    } finally {
      await database.close()
    }
  })
}

/** Reads backwards in one visit, and forwards page by page. */
async function collect(store: StateStore, gte: string, lt: string, reverse: boolean): Promise<[string, string][]> {
  const found: [string, string][] = []
  if (!reverse) {
    for await (const { key, record } of store.records(gte, lt)) found.push([key, (record as TextRecord).text])
    return found
  }
  return visitAll(store, gte, lt, reverse)
}

/** Starts one read of a whole range, and resolves to its records. */
async function visitAll(store: StateStore, gte: string, lt: string, reverse = false): Promise<[string, string][]> {
  const found: [string, string][] = []
  await store.visit({ gte, lt, reverse, limit: 1000 }, (key, record) => {
    found.push([key, record instanceof Uint8Array ? Buffer.from(record).toString() : (record as TextRecord).text])
    return true
  })
  return found
}

describe('StateStore', () => {
  it('matches a model for gets and scans of both overlays and the database, across restarts', () =>
    withDatabase(async (database) => {
      const seed = newSeed()
      const random = new SeededRandom(seed, 'state')
      const model = new Map<string, string>()
      let store = makeStore(database)
      await store.open()
      for (let step = 1; step <= 2000; step++) {
        const key = `k${String(random.integer(0, 200)).padStart(3, '0')}`
        if (random.chance(0.3)) {
          model.delete(key)
          store.set(key, null)
        } else {
          model.set(key, `v${step}`)
          store.set(key, new TextRecord(`v${step}`))
        }
        store.advance(step)
        const probe = `k${String(random.integer(0, 200)).padStart(3, '0')}`
        expect((store.get(probe) as TextRecord | undefined)?.text, `seed ${seed}, step ${step}`).to.equal(
          model.get(probe),
        )
        if (step % 50 === 0) {
          const [low, high] = [random.integer(0, 200), random.integer(0, 200)]
            .sort((a, b) => a - b)
            .map((n) => `k${String(n).padStart(3, '0')}`)
          const reverse = random.chance(0.5)
          const expected = [...model].filter(([k]) => k >= low! && k < high!).sort(([a], [b]) => (a < b ? -1 : 1))
          if (reverse) expected.reverse()
          expect(await collect(store, low!, high!, reverse), `seed ${seed}, step ${step}`).to.deep.equal(expected)
        }
        if (step % 500 === 0) {
          await store.close()
          store = makeStore(database)
          await store.open()
          expect(store.appliedIndex).to.equal(step)
        }
      }
      await store.close()
    }))

  it('a range read sees the state as of its call, and a flush that is due waits for it', () =>
    withDatabase(async (database) => {
      const store = makeStore(database)
      await store.open()
      for (const key of ['a', 'b', 'c']) store.set(key, new TextRecord('old'))
      store.advance(1)
      const reading = visitAll(store, 'a', 'z')
      store.set('a', new TextRecord('new'))
      store.set('b', null)
      store.set('d', new TextRecord('new'))
      store.advance(2)
      const closed = store.close()
      expect((await reading).map((each) => each.join('='))).to.deep.equal(['a=old', 'b=old', 'c=old'])
      expect(store.flushedIndex).to.equal(0)
      await closed
      expect(store.flushedIndex).to.equal(2)
    }))

  it('a range read that waited for a flush still sees the state as of its call', () =>
    withDatabase(async (database) => {
      let onWrite = () => {}
      const observed: Database = {
        ...database,
        batch: () => {
          const batch = database.batch()
          return {
            put: (key, value) => batch.put(key, value),
            del: (key) => batch.del(key),
            write: (options) => {
              const written = batch.write(options)
              queueMicrotask(onWrite)
              return written
            },
          }
        },
      }
      const store = makeStore(observed, 1_000_000)
      await store.open()
      for (const key of ['a', 'b', 'c']) store.set(key, new TextRecord('old'))
      store.advance(1)
      const seen = new Promise<string[]>((resolve) => {
        // The flush is in flight now.
        onWrite = () => {
          onWrite = () => {}
          store.set('a', new TextRecord('seen'))
          store.advance(2)
          const reading = visitAll(store, 'a', 'z')
          store.set('a', new TextRecord('later'))
          store.set('b', null)
          store.advance(3)
          store.flushSoon()
          resolve(reading.then((found) => found.map((each) => each.join('='))))
        }
      })
      store.flushSoon()
      expect(await seen).to.deep.equal(['a=seen', 'b=old', 'c=old'])
      await store.close()
      expect(await collect(store, 'a', 'z', false)).to.deep.equal([
        ['a', 'later'],
        ['c', 'old'],
      ])
    }))

  it('hazard D1.7, p8: reopens with the data and the applied index of its last flush', () =>
    withDatabase(async (database) => {
      const store = makeStore(database, 1_000_000)
      await store.open()
      store.set('a', new TextRecord('1'))
      store.advance(1)
      await store.close()
      // Simulate a crash: these changes are never flushed.
      store.set('a', new TextRecord('2'))
      const again = makeStore(database)
      await again.open()
      expect(again.appliedIndex).to.equal(1)
      expect((again.get('a') as TextRecord).text).to.equal('1')
    }))

  it('hazard d1, d3, D1.10: syncs every write, so that a power loss cannot leave a gap', () =>
    withDatabase(async (database) => {
      const syncs: boolean[] = []
      const observed: Database = {
        ...database,
        batch: () => {
          const batch = database.batch()
          return {
            put: (key, value) => batch.put(key, value),
            del: (key) => batch.del(key),
            write: (options) => {
              syncs.push(options.sync)
              return batch.write(options)
            },
          }
        },
      }
      const store = makeStore(observed)
      await store.open()
      for (let index = 1; index <= 3; index++) {
        store.set(`key${index}`, new TextRecord(`${index}`))
        store.advance(index)
        store.flushSoon()
        await store.flushed()
      }
      await stageCopy(store, captureState(database, group))
      store.set('key4', new TextRecord('4'))
      expect(await store.install(3, Buffer.from('origin'), () => {})).to.equal(false)
      await store.close()
      // The writes are three flushes and the deletion of the staged records.
      expect(syncs.length).to.be.at.least(3)
      expect(syncs).to.not.include(false)
    }))

  it('hazard p8, D1.7, D1.9: a crash at any write of a flush leaves the state at exactly its applied index', () =>
    withDatabase(async (database) => {
      for (let writesLeft = 0; writesLeft <= 6; writesLeft++) {
        const failures: unknown[] = []
        const crashing = crashAfter(database, writesLeft)
        const store = makeStore(crashing, 1, undefined, (error) => failures.push(error))
        await store.open()
        const first = store.appliedIndex
        for (let index = first + 1; index <= first + 4 && failures.length === 0; index++) {
          store.set('last', new TextRecord(`${index}`))
          store.set(`key${index}`, new TextRecord(`${index}`))
          store.advance(index)
          await store.flushed()
        }
        await store.close()
        expect(failures.length, `crash at write ${writesLeft}`).to.equal(writesLeft < 4 ? 1 : 0)
        const again = makeStore(database)
        await again.open()
        expect(again.appliedIndex).to.equal(first + Math.min(4, writesLeft))
        if (again.appliedIndex > 0) expect((again.get('last') as TextRecord).text).to.equal(`${again.appliedIndex}`)
        expect((await collect(again, 'key', 'kez', false)).length).to.equal(again.appliedIndex)
      }
    }))

  it('paces the assembly of a flush until it is closed', () =>
    withDatabase(async (database) => {
      let go = () => {}
      let asked = 0
      const pace = () => {
        asked++
        return new Promise<void>((resolve) => {
          go = resolve
        })
      }
      const store = makeStore(database, 1_000_000, undefined, undefined, undefined, pace)
      await store.open()
      for (let number = 0; number < 1000; number++) store.set(`key ${number}`, new TextRecord('x'))
      store.advance(1)
      store.flushSoon()
      expect(asked).to.equal(1)
      go()
      await new Promise(setImmediate)
      expect([asked, store.flushedIndex]).to.deep.equal([2, 0])
      const closed = store.close()
      go()
      await closed
      expect([asked, store.flushedIndex]).to.deep.equal([2, 1])
    }))

  it('stops pacing a flush when new writes pile up', () =>
    withDatabase(async (database) => {
      let asked = 0
      const pace = () => {
        asked++
        return new Promise<void>((resolve) => setImmediate(resolve))
      }
      const store = makeStore(database, 1_000_000, undefined, undefined, undefined, pace)
      await store.open()
      for (let number = 0; number < 2000; number++) store.set(`key ${number}`, new TextRecord('x'))
      store.advance(1)
      store.flushSoon()
      store.set('large', new TextRecord('x'.repeat(600_000)))
      await store.flushed()
      expect([asked, store.flushedIndex]).to.deep.equal([1, 1])
      await store.close()
    }))

  it('hazard D1.7: never flushes beyond the durable log, and makes the host wait instead', () =>
    withDatabase(async (database) => {
      let durable = 0
      const store = makeStore(database, 1, () => durable)
      await store.open()
      store.set('a', new TextRecord('1'))
      store.advance(1)
      expect(store.awaitsLog).to.equal(true)
      await store.close()
      const behind = makeStore(database)
      await behind.open()
      expect(behind.appliedIndex).to.equal(0)
      durable = 1
      expect(store.awaitsLog).to.equal(false)
      store.flushIfDue()
      await store.close()
      const again = makeStore(database)
      await again.open()
      expect(again.appliedIndex).to.equal(1)
    }))

  describe('with a snapshot', () => {
    it('captures the last flushed state, in pages of any size', () =>
      withDatabase(async (database) => {
        const store = makeStore(database, 1_000_000)
        await store.open()
        await fill(store, 1, 50)
        const capture = captureState(database, group)
        store.set('key 10', new TextRecord('not flushed'))
        expect(capture.index).to.equal(50)
        const records = await readAll(capture, 64)
        expect(records.filter(([key]) => key.startsWith('key'))).to.deep.equal(expectedKeys(1, 50))
        expect(await readAll(capture, 1_000_000)).to.deep.equal(records)
        await store.close()
      }))

    it('hazard m8, D6.52: hides it until the install, then switches atomically and removes the old state', () =>
      withDatabase(async (database) => {
        const source = makeStore(database, 1_000_000, undefined, undefined, group + 1)
        await source.open()
        await fill(source, 1, 300)
        const store = makeStore(database)
        await store.open()
        store.set('old', new TextRecord('old'))
        store.advance(7)
        await store.flushed()
        await stageCopy(store, captureState(database, group + 1))
        expect((store.get('old') as TextRecord).text).to.equal('old')
        expect(store.get('key 1')).to.equal(undefined)
        expect(await collect(store, '', '\xfe', false)).to.deep.equal([['old', 'old']])
        let installCalls = 0
        expect(await store.install(300, Buffer.from('origin'), () => installCalls++)).to.equal(true)
        expect(installCalls).to.equal(1)
        expect([store.appliedIndex, store.flushedIndex]).to.deep.equal([300, 300])
        expect(Buffer.from(store.origin()!).toString()).to.equal('origin')
        expect(store.get('old')).to.equal(undefined)
        expect(await collect(store, 'key', 'kez', false)).to.deep.equal(expectedKeys(1, 300))
        store.set('key 1', new TextRecord('new'))
        store.advance(301)
        await until(async () => !(await dump(database)).some((record) => record.endsWith('old=old')))
        await store.close()
        const again = makeStore(database)
        await again.open()
        expect(again.appliedIndex).to.equal(301)
        expect((await collect(again, 'key', 'kez', false))[0]).to.deep.equal(['key 1', 'new'])
        await source.close()
      }))

    it('hazard m9, D6.47: discards a snapshot that the state has overtaken', () =>
      withDatabase(async (database) => {
        const store = makeStore(database)
        await store.open()
        await fill(store, 1, 20)
        await stageCopy(store, captureState(database, group))
        await fill(store, 21, 30)
        const before = await collect(store, '', '\xfe', false)
        expect(await store.install(20, Buffer.alloc(0), () => expect.fail('installed'))).to.equal(false)
        expect(store.appliedIndex).to.equal(30)
        expect(await collect(store, '', '\xfe', false)).to.deep.equal(before)
        await until(async () => !(await dump(database)).some((record) => record.startsWith('\x00\x02\x01')))
        await store.close()
      }))

    it('refuses to install a staged state that lacks its applied index', () =>
      withDatabase(async (database) => {
        const store = makeStore(database)
        await store.open()
        await store.beginStaging()
        await store.stage([[Buffer.from('key'), Buffer.from('half')]])
        let failure: unknown
        await store
          .install(10, Buffer.alloc(0), () => {})
          .catch((error: unknown) => {
            failure = error
          })
        expect(failure).to.be.instanceOf(CorruptionError)
        expect(store.appliedIndex).to.equal(0)
        expect(store.get('key')).to.equal(undefined)
        await store.close()
      }))

    it('hazard m8, p1, p2: a crash at any write of an install leaves the old or the new state, and no leftovers', () =>
      withTempDirectory(async (directory) => {
        for (let writesLeft = 0, finished = false; !finished; writesLeft++) {
          const database = await openLevel(join(directory, `${writesLeft}`), {
            cacheBytes: 1024 * 1024,
            writeBufferBytes: 64 * 1024,
          })
          try {
            const source = makeStore(database, 1_000_000, undefined, undefined, group + 1)
            await source.open()
            await fill(source, 100, 130)
            const before = makeStore(database)
            await before.open()
            await fill(before, 1, 10)
            await before.close()
            const crashing = crashAfter(database, writesLeft)
            const store = makeStore(crashing, 1, undefined, () => {})
            await store.open()
            try {
              await stageCopy(store, captureState(database, group + 1))
              await store.install(130, Buffer.from('origin'), () => {})
              await until(
                async () =>
                  crashing.crashed || !(await dump(database)).some((record) => record.startsWith('\x00\x02\x00')),
              )
            } catch (error) {
              if (!(error instanceof CrashedError)) throw error
            }
            finished = !crashing.crashed
            await store.close()
            const again = makeStore(database)
            await again.open()
            const installed = again.appliedIndex === 130
            if (!installed) expect(again.appliedIndex, `crash at write ${writesLeft}`).to.equal(10)
            expect(await collect(again, 'key', 'kez', false)).to.deep.equal(
              installed ? expectedKeys(100, 130) : expectedKeys(1, 10),
            )
            expect(again.origin() !== undefined).to.equal(installed)
            const other = installed ? '\x00\x02\x00' : '\x00\x02\x01'
            await until(async () => !(await dump(database)).some((record) => record.startsWith(other)))
            await again.close()
            await source.close()
          } finally {
            await database.close()
          }
          expect(writesLeft).to.be.lessThan(40)
        }
      }))

    it('hazard m9, D6.47: installs two snapshots in succession, and applies entries between them', () =>
      withDatabase(async (database) => {
        const source = makeStore(database, 1_000_000, undefined, undefined, group + 1)
        await source.open()
        const store = makeStore(database)
        await store.open()
        let last = 0
        for (const index of [40, 90]) {
          await fill(source, last + 1, index)
          await stageCopy(store, captureState(database, group + 1))
          expect(await store.install(index, Buffer.from(`${index}`), () => {})).to.equal(true)
          store.set(`key ${index + 1}`, new TextRecord(`${index + 1}`))
          store.advance(index + 1)
          last = index
        }
        await store.close()
        const again = makeStore(database)
        await again.open()
        expect(again.appliedIndex).to.equal(91)
        expect(await collect(again, 'key', 'kez', false)).to.deep.equal(expectedKeys(1, 91))
        await source.close()
      }))
  })
})

/** Applies and flushes the entries from `first` to `last`, each with its own key. */
async function fill(store: StateStore, first: number, last: number): Promise<void> {
  for (let index = first; index <= last; index++) {
    store.set(`key ${index}`, new TextRecord(`${index}`))
    store.advance(index)
  }
  await store.flushed()
  store.flushSoon()
  await store.flushed()
}

function expectedKeys(first: number, last: number): [string, string][] {
  const keys = Array.from({ length: last - first + 1 }, (_, at): [string, string] => [
    `key ${first + at}`,
    `${first + at}`,
  ])
  return keys.sort(([one], [other]) => (one < other ? -1 : 1))
}

async function readAll(capture: StateCapture, maxBytes: number): Promise<[string, string][]> {
  const found: [string, string][] = []
  for (let after: Uint8Array | null = null; ;) {
    const { records, isLast }: StatePage = await capture.read(after, maxBytes)
    for (const [key, value] of records) found.push([Buffer.from(key).toString('latin1'), Buffer.from(value).toString()])
    if (isLast) return found
    after = records[records.length - 1]![0]
  }
}

/** Stages a captured state in a store. */
async function stageCopy(store: StateStore, capture: StateCapture): Promise<void> {
  await store.beginStaging()
  for (let after: Uint8Array | null = null; ;) {
    const { records, isLast }: StatePage = await capture.read(after, 200)
    await store.stage(records)
    if (isLast) break
    after = records[records.length - 1]![0]
  }
}
