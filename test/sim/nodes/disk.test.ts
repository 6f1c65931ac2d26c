/**
 * Tests the simulated disk: the real checkpoint algorithm copies its databases consistently, and a read that overlaps a
 * write is detected.
 */
import { expect } from 'chai'
import { PartsCopy } from '../../../sim/nodes/disk/database-parts.js'
import { SimulatedDisk } from '../../../sim/nodes/disk/disk.js'
import { Seams } from '../../../sim/nodes/seams.js'
import { SimulatedProcess, World } from '../../../sim/nodes/world.js'
import { type Database, type DatabaseReader, readPage } from '../../../src/engine/storage/leveldb/database.js'
import { SeededRandom } from '../../../src/testing/seeded-random.js'
import { newSeed } from '../../support/seed.js'

const fullRange = { gte: Buffer.from([0]), lt: Buffer.from([0xff]) }
const sync = { sync: true }

async function contentOf(reader: DatabaseReader): Promise<string> {
  return (await readPage(reader, fullRange, 1000)).map(([key, value]) => `${key}=${value}`).join(' ')
}

function makeDisk(seed: number) {
  const world = new World(seed)
  const counts = { operations: 0, overlaps: 0 }
  const model = { syncMeanUs: 50, writeMeanUs: 50, readMeanUs: 50, rotateBytes: 20, compactMeanUs: 500 }
  const disk = new SimulatedDisk(world, 'n1', model, {
    onDurable: () => {},
    onOperation: () => counts.operations++,
    onOverlap: () => counts.overlaps++,
    count: () => {},
  })
  return { world, disk, counts, process: new SimulatedProcess(world, 'n1', 1, 1) }
}

describe('SimulatedDisk', () => {
  it('copies a database incrementally at one point in time, despite concurrent writes and compactions', async () => {
    const seed = newSeed()
    const random = new SeededRandom(seed)
    const { world, disk, counts, process } = makeDisk(seed)
    const seams = new Seams()
    let gone = 0
    for (const name of ['linkTable', 'copyLog'] as const) {
      seams.replace(PartsCopy, name, (step) => {
        return async function (part) {
          const exists = await step.call(this, part)
          if (!exists) gone++
          return exists
        }
      })
    }
    /** The contents of the database after each write. */
    const states = new Set([''])
    const records = new Map<string, string>()
    const write = async (database: Database, round: number) => {
      const batch = database.batch()
      for (const key of ['a', 'b', 'c', 'd', 'e', 'f']) {
        if (random.chance(0.5)) continue
        if (random.chance(0.4)) records.delete(key)
        else records.set(key, String(round))
        if (records.has(key)) batch.put(Buffer.from(key), Buffer.from(String(round)))
        else batch.del(Buffer.from(key))
      }
      states.add([...records.entries()].sort().join(' ').replaceAll(',', '='))
      await batch.write(sync)
    }
    const run = async () => {
      const database = await disk.opener(process)('state', { cacheBytes: 0, writeBufferBytes: 0 })
      let isDone = false
      const writing = (async () => {
        for (let round = 0; !isDone; round++) await write(database, round)
      })()
      for (let copies = 0; copies < 200; copies++) {
        const before = { ...counts, nowUs: world.nowUs }
        const copy = await database.copy!('copy')
        const content = await contentOf(copy)
        expect(states.has(content), `seed ${seed}, copy ${copies}: ${content}`).to.equal(true)
        expect(counts.operations - before.operations, 'crash points').to.be.greaterThan(4)
        expect(world.nowUs).to.be.greaterThan(before.nowUs)
      }
      isDone = true
      await writing
      expect(await contentOf(await database.copy!('copy'))).to.equal(await contentOf(database))
    }
    try {
      await world.settle(run(), 60_000_000, 'copies')
    } finally {
      seams.remove()
    }
    expect(gone, `seed ${seed}: files that were compacted away before they could be copied`).to.be.greaterThan(10)
    expect(counts.overlaps, `seed ${seed}`).to.equal(0)
  })

  it('detects a read that overlaps a write, whichever started first', async () => {
    const { world, disk, counts, process } = makeDisk(1)
    const database = disk.file('state').open(process)
    const write = () => database.batch().write(sync)
    const settle = (promise: Promise<unknown>) => world.settle(promise, 1_000_000, 'write')

    const early = database.iterate(fullRange)
    await settle(write())
    expect(counts.overlaps).to.equal(1)
    await early.close()
    await settle(write())
    expect(counts.overlaps).to.equal(1)

    const writing = write()
    const late = database.iterate(fullRange)
    expect(counts.overlaps).to.equal(2)
    await settle(writing)
    await late.close()
    await database.iterate(fullRange).close()
    expect(counts.overlaps).to.equal(2)
  })
})
