/** Tests how writes wait for disk space, on a simulated volume, and the ballast. */
import { promises, readFileSync, writeFileSync } from 'node:fs'
import { syncBuiltinESMExports } from 'node:module'
import { join } from 'node:path'
import { gzipSync } from 'node:zlib'
import { expect } from 'chai'
import { Writer } from '../../../src/base/codec.js'
import { LogGate } from '../../../src/engine/log-gate.js'
import { ownershipKey, RecordType } from '../../../src/engine/machine/records/records.js'
import {
  initialOwnership,
  OwnershipPhase,
  OwnershipRecord,
} from '../../../src/engine/machine/records/shard-ownership.js'
import { checkFreeSpace } from '../../../src/engine/migrations/upgrade.js'
import { Ballast, measureNeeds } from '../../../src/engine/space/ballast.js'
import { fitDatabase, fitOptions } from '../../../src/engine/space/fitted-database.js'
import { SpaceKeeper } from '../../../src/engine/space/space-keeper.js'
import { StagingRoom } from '../../../src/engine/space/staging-room.js'
import { Volume } from '../../../src/engine/space/volume.js'
import { type Database, readPage } from '../../../src/engine/storage/leveldb/database.js'
import { appliedKey } from '../../../src/engine/storage/state/state-capture.js'
import { StateStore } from '../../../src/engine/storage/state/state-store.js'
import type { RaftSnapshotTarget } from '../../../src/snapshot/receiver.js'
import { SimulatedRuntime } from '../../../src/testing/simulated-runtime.js'
import { failureOf } from '../../support/conditions.js'
import { withTempDirectory } from '../../support/directories.js'
import { memoryDatabases } from '../../support/memory-database.js'

const mebibyte = 1024 * 1024
const options = { cacheBytes: mebibyte, writeBufferBytes: 64 * mebibyte }
const key = Buffer.from('key')

function simulate(freeBytes: number) {
  const runtime = new SimulatedRuntime({ seed: 1 })
  const disk = { totalBytes: 100 * mebibyte, freeBytes }
  const volume = new Volume({ runtime, space: { ...disk }, measure: async () => ({ ...disk }) })
  const space = new SpaceKeeper(volume, 'data', [])
  space.start()
  const open = async (replaced: Partial<Database> = {}) =>
    fitDatabase({ ...(await memoryDatabases(runtime)('state', options)), ...replaced }, options, space, true)
  return { runtime, disk, volume, space, open }
}

function put(database: Database, bytes: number): Promise<void> {
  const batch = database.batch()
  batch.put(key, Buffer.alloc(bytes))
  return batch.write({ sync: true })
}

describe('Volume', () => {
  it('counts blocks by their size, and not by the size of a transfer, which is larger on virtiofs', () =>
    withTempDirectory(async (directory) => {
      const { statfs } = promises
      const figures = { type: 0x65735546, bsize: mebibyte, frsize: 4096, blocks: 2560, bfree: 256, bavail: 256 }
      Object.assign(promises, { statfs: async () => figures })
      syncBuiltinESMExports()
      try {
        expect(await Volume.of(directory)).to.include({ freeBytes: mebibyte, totalBytes: 10 * mebibyte })
        expect(await failureOf(checkFreeSpace(directory, 2 * mebibyte))).to.include({ code: 'OPEN_FAILED' })
      } finally {
        Object.assign(promises, { statfs })
        syncBuiltinESMExports()
      }
    }))

  it('is measured less often the more space it has', async () => {
    for (const [freeBytes, afterMs] of [
      [50 * mebibyte, 20],
      [1e12, 2000],
    ] as const) {
      const { runtime, volume } = simulate(freeBytes)
      await runtime.advance(afterMs - 1)
      expect(volume.isStale).to.equal(false)
      await runtime.advance(1)
      expect(volume.isStale).to.equal(true)
    }
  })

  it('counts writes at once, and keeps one measurement in flight on a hung mount', async () => {
    const runtime = new SimulatedRuntime({ seed: 1 })
    let calls = 0
    const measure = () => new Promise<never>(() => calls++)
    const volume = new Volume({ runtime, space: { totalBytes: 1000, freeBytes: 500 }, measure })
    for (const expected of [400, 300, 200]) {
      await runtime.advance(1000)
      volume.consume(100)
      expect(volume.freeBytes).to.equal(expected)
    }
    expect(calls).to.equal(1)
  })
})

describe('the error of opening on a full disk', () => {
  it('says how much to free, or suspects inodes and quotas if enough is free', async () => {
    const explain = async (freeBytes: number) => `${await simulate(freeBytes).space.explain(new Error('ENOSPC'))}`
    expect(await explain(0)).to.include('free 2 MiB')
    expect(await explain(50 * mebibyte))
      .to.include('inodes and quotas')
      .and.not.include('MiB')
  })
})

describe('a database on a small volume', () => {
  it('has a smaller write buffer and smaller tables', () => {
    expect(fitOptions(options, 60 * mebibyte)).to.include({ writeBufferBytes: mebibyte, tableBytes: mebibyte })
    expect(fitOptions(options, 8192 * mebibyte)).to.include({ ...options, tableBytes: 8 * mebibyte })
  })

  it('holds batches in order until they fit, and serves reads meanwhile', async () => {
    const { runtime, disk, space, open } = simulate(mebibyte)
    const database = await open()
    const written = Promise.all([put(database, mebibyte), put(database, 1)])
    await runtime.advance(1000)
    const page = readPage(database, { gte: key, lt: Buffer.from('z') }, 1)
    await runtime.advance(1000)
    expect([await page, space.isOutOfSpace]).to.deep.equal([[], true])
    disk.freeBytes = 50 * mebibyte
    await runtime.advance(1000)
    await written
    expect([database.getSync(key)?.length, space.isOutOfSpace]).to.deep.equal([1, false])
  })

  it('rejects a waiting batch when the store closes', async () => {
    const { runtime, space, open } = simulate(0)
    const failure = failureOf(put(await open(), 1))
    await runtime.advance(1000)
    space.stopWaiting()
    await runtime.advance(1000)
    expect(space.isAbandoned(await failure)).to.equal(true)
  })

  it('hazard d12: repeats a batch of which nothing was written, but not one whose sync failed', async () => {
    const errors = ['nothing was written: ', ''].map(
      (text) => new Error(`IO error: 3.log: ${text}No space left on device`),
    )
    const left = [...errors]
    const write = () => (left.length > 0 ? Promise.reject(left.shift()) : Promise.resolve())
    const database = await simulate(50 * mebibyte).open({ batch: () => ({ put: () => {}, del: () => {}, write }) })
    expect(await failureOf(put(database, 1))).to.equal(errors[1])
  })

  it('flushes its write buffer early when space is low', async () => {
    for (const [free, expected] of [
      [90, 0],
      [20, 1],
    ] as const) {
      const { runtime, open } = simulate(free * mebibyte)
      let flushes = 0
      const written = put(await open({ compact: async () => void flushes++ }), 2 * mebibyte)
      await runtime.advance(1000)
      await written
      expect(flushes).to.equal(expected)
    }
  })
})

describe('a state whose flush waits for space', () => {
  for (const [title, stagedIndex, expected] of [
    ['installs a Raft snapshot, and withdraws the flush', 9, [9, false]],
    ['keeps the flush if the Raft snapshot is invalid', 8, [1, true]],
  ] as const)
    it(title, async () => {
      const { runtime, disk, space, open } = simulate(mebibyte)
      const failures: unknown[] = []
      const onFailure = (error: unknown) => failures.push(error)
      const store = new StateStore({
        database: await open(),
        group: 1,
        runtime,
        decode: () => ({ sizeBytes: 0, encode: () => {} }),
        cacheBytes: () => 0,
        flushBytes: 1,
        flushAfterMs: 1,
        owner: { durableIndex: 1, bufferedBytes: 0, beforeFlush: () => {}, onFlushed: () => {}, onFailure },
      })
      await store.beginStaging()
      store.set('old', { sizeBytes: mebibyte, encode: (writer) => void writer.raw(Buffer.alloc(mebibyte)) })
      store.advance(1)
      store.set('next', { sizeBytes: 10, encode: () => {} })
      expect(store.congested).to.equal(true)
      const relieved = store.relieved()
      await runtime.advance(1000)
      await relieved
      expect(store.congested, 'reads would wait for the entries that are not applied').to.equal(false)
      expect(store.hasTooManyChanges).to.equal(true)
      await store.stage([[Buffer.from(appliedKey, 'latin1'), Buffer.of(0, 0, 0, 0, 0, 0, 0, stagedIndex)]])
      const installed = failureOf(store.install(9, key, () => {}))
      await runtime.advance(1000)
      expect([store.appliedIndex, space.isOutOfSpace]).to.deep.equal(expected)
      disk.freeBytes = 50 * mebibyte
      await runtime.advance(1000)
      await installed
      expect([store.flushedIndex, store.get('old') !== undefined, ...failures]).to.deep.equal(expected)
    })
})

describe('LogGate', () => {
  it('lets each group write a little in each term, whatever the others wait for', () => {
    const gate = new LogGate(simulate(0).space, () => {})
    const offers = [
      [1, 7, 4000],
      [1, 7, 100],
      [2, 7, 100],
      [1, 8, 100],
    ] as const
    expect(offers.map(([group, term, bytes]) => gate.admitsAlone(group, term, bytes))).to.deep.equal([
      true,
      false,
      true,
      true,
    ])
  })

  it('lets a leader get ahead of its disk by an eighth of the free space, or by 256 KiB on a full one', () => {
    const isBacklogged = (freeBytes: number, waitingBytes: number) =>
      new LogGate(simulate(freeBytes).space, () => {}).isBacklogged(waitingBytes)
    expect([5 * mebibyte, 5 * mebibyte + 1].map((bytes) => isBacklogged(40 * mebibyte, bytes))).to.deep.equal([
      false,
      true,
    ])
    expect([256 * 1024 - 1, 256 * 1024].map((bytes) => isBacklogged(0, bytes))).to.deep.equal([false, true])
  })

  it('admits a small allowance on a full disk, and then takes no entries until there is space', async () => {
    const { runtime, disk, space } = simulate(0)
    let admitted = 0
    const offer = () => gate.admits(1024) && ++admitted > 0
    const gate: LogGate = new LogGate(space, offer)
    while (admitted < 1000 && offer()) await runtime.advance(1)
    await runtime.advance(1000)
    expect([admitted, space.isOutOfSpace, gate.accepts(0)]).to.deep.equal([128, true, false])
    disk.freeBytes = 10 * mebibyte
    await runtime.advance(1000)
    expect([admitted, space.isOutOfSpace, gate.accepts(0)]).to.deep.equal([129, false, true])
    expect(gate.accepts(mebibyte)).to.equal(false)
    expect([gate.admits(mebibyte), gate.admits(mebibyte, 4 * mebibyte)]).to.deep.equal([true, false])
  })
})

describe('StagingRoom', () => {
  it('cancels a transfer that does not fit, and allows another after a delay or with more space', async () => {
    const { runtime, disk, volume, space } = simulate(mebibyte)
    const room = new StagingRoom(space)
    const calls: string[] = []
    const stage = async () => void calls.push('stage')
    const target = { appliedIndex: 0, begin: async () => {}, stage, install: async () => true, discard: () => {} }
    const attempt = () => room.fit(1, 9, target, () => calls.push('cancel'))?.stage([[key, Buffer.alloc(mebibyte)]])
    await attempt()
    await attempt()
    expect([calls, space.isOutOfSpace]).to.deep.equal([['cancel'], true])
    await runtime.advance(10_000)
    await attempt()
    disk.freeBytes = 50 * mebibyte
    await volume.refresh()
    await attempt()
    target.appliedIndex = 9
    expect([calls, space.isOutOfSpace]).to.deep.equal([['cancel', 'cancel', 'stage'], false])
  })

  for (const [transfer, mebibytes, durationMs, delayMs] of [
    ['a short transfer', 1, 100, 10_000],
    ['a long transfer', 20, 5000, 50_000],
    ['a transfer that mostly waited for its sender', 1, 9000, 20_000],
  ] as const)
    it(`waits ${delayMs} ms for another attempt after ${transfer}`, async () => {
      const { runtime, disk, volume, space } = simulate(100 * mebibyte)
      const room = new StagingRoom(space)
      const done = async () => {}
      const target = { appliedIndex: 0, begin: done, stage: done, install: async () => true, discard: () => {} }
      const attempt = () => room.fit(1, 9, target, () => {})
      const first = attempt()!
      await first.stage([[key, Buffer.alloc(mebibytes * mebibyte - key.length)]])
      await runtime.advance(durationMs)
      disk.freeBytes = 0
      await volume.refresh()
      await first.stage([[key, Buffer.alloc(mebibyte - key.length)]])
      await runtime.advance(delayMs - 1)
      expect(attempt()).to.equal(undefined)
      await runtime.advance(1)
      expect(attempt()).to.be.an('object')
    })

  const { value, history, ownership } = RecordType
  for (const [outcome, phase, freeMebibytes, expected] of [
    ['leaves out the watch history', 'serving', 1, [value, ownership]],
    ['is canceled if an arriving shard would lack its history', 'arriving', 1, [value, 'cancel']],
    ['keeps the history if there is new space', 'arriving', 50, [value, history, ownership]],
  ] as const)
    it(`allows a second attempt, which ${outcome}`, async () => {
      const { runtime, disk, volume, space } = simulate(mebibyte)
      const room = new StagingRoom(space)
      const calls: unknown[] = []
      const target: RaftSnapshotTarget = {
        appliedIndex: 0,
        begin: async () => {},
        stage: async (records) => void calls.push(...records.map(([name]) => name[2])),
        install: async () => true,
        discard: () => {},
      }
      const shard: [Uint8Array, Uint8Array][] = [
        [Uint8Array.of(0, 7, value), Buffer.alloc(10)],
        [Uint8Array.of(0, 7, history), Buffer.alloc(mebibyte)],
      ]
      await room.fit(1, 9, target, () => {})!.stage(shard)
      await runtime.advance(10_000)
      disk.freeBytes = freeMebibytes * mebibyte
      await volume.refresh()
      const retry = room.fit(1, 9, target, () => calls.push('cancel'))!
      const writer = new Writer(64)
      new OwnershipRecord([[7, { ...initialOwnership, phase: OwnershipPhase[phase] }]]).encode(writer)
      await retry.stage(shard)
      await retry.stage([[Buffer.from(ownershipKey, 'latin1'), writer.finish()]])
      expect(calls).to.deep.equal(expected)
    })
})

describe('Ballast', () => {
  it('does not compress, is released in parts, and does not grow near the reserve', () =>
    withTempDirectory(async (directory) => {
      const { disk, volume } = simulate(90 * mebibyte)
      const ballast = new Ballast(directory, volume)
      await ballast.grow(3 * mebibyte)
      expect(gzipSync(readFileSync(join(directory, 'quorate-ballast'))).length).to.be.above(3 * mebibyte)
      await ballast.release(mebibyte)
      disk.freeBytes = 35 * mebibyte
      await ballast.grow(3 * mebibyte)
      expect(ballast.bytes).to.equal(1.75 * mebibyte)
    }))

  it("covers all of LevelDB's log files, but only a limited share of the tables", () =>
    withTempDirectory(async (directory) => {
      for (const name of ['000003.log', '000004.ldb']) writeFileSync(join(directory, name), Buffer.alloc(4 * mebibyte))
      const needs = await measureNeeds([directory], 24 * mebibyte)
      expect(needs).to.deep.equal({ openingBytes: 5 * mebibyte, workingBytes: 2 * mebibyte })
    }))
})
