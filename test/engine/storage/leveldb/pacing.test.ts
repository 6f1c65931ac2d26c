/**
 * Tests the pacing of compactions on a real LevelDB. It never asserts that something is fast: a compaction's wait shows
 * as a lower bound on its duration, which a slow machine cannot break.
 */
import { readFile } from 'node:fs/promises'
import { join } from 'node:path'
import { expect } from 'chai'
import { Level } from '../../../../src/engine/storage/leveldb/level.js'
import { until } from '../../../support/conditions.js'
import { withTempDirectory } from '../../../support/directories.js'
import { requireOwnBuild } from '../../../support/leveldb-build.js'

const open = (location: string) => Level.open(location, { cacheSize: 1 << 20, writeBufferSize: 1 << 26 })
const keyOf = (number: number) => Buffer.from(`key ${number}`)
const logOf = (location: string) => readFile(join(location, 'LOG'), 'latin1')

/** Each opening turns the log into a table, and the fourth table starts a compaction of 96 MiB. */
async function openWithBacklog(location: string): Promise<Level> {
  for (let round = 1; round <= 4; round++) {
    const level = await open(location)
    const batch = level.batch()
    for (let number = 0; number < 384; number++) batch.put(keyOf(number), Buffer.alloc(1 << 16, round))
    await batch.write({ sync: false })
    await level.close()
  }
  return open(location)
}

/** Waits for the compaction, and returns what it has logged about its pace. */
async function paceOf(location: string) {
  const pattern = /Paced (\d+) steps, and hurried (\d+)/
  await until(async () => pattern.test(await logOf(location)), 'the end of the compaction')
  const [, paced, hurried] = pattern.exec(await logOf(location))!.map(Number)
  return { paced, hurried }
}

describe('a compaction', () => {
  before(function () {
    requireOwnBuild(this)
  })

  it('ends without further writes, at the minimum rate', () =>
    withTempDirectory(async (location) => {
      const level = await openWithBacklog(location)
      try {
        expect(await paceOf(location)).to.deep.equal({ paced: 384, hurried: 0 })
        const times = (await logOf(location)).match(/^\S+(?=.* (?:Compacting|Paced) )/gm)!
        const [startMs, endMs] = times.map((time) => Date.parse(time.replace('-', ' ')))
        // 32 MiB are free, and the rest takes a second for each 16.
        expect(endMs! - startMs!).to.be.above(3500)
        expect(level.getSync(keyOf(7))![0]).to.equal(4)
      } finally {
        await level.close()
      }
    }))

  for (const requester of ['its own', 'another'])
    it(`hurries while ${requester} database waits for the thread`, () =>
      withTempDirectory((location) =>
        withTempDirectory(async (otherLocation) => {
          const [other, level] = [await open(otherLocation), await openWithBacklog(location)]
          try {
            await until(async () => (await logOf(location)).includes('Compacting'), 'the start of the compaction')
            await (requester === 'another' ? other : level).compactRange(Buffer.alloc(0), Buffer.alloc(0))
            expect((await paceOf(location)).hurried).to.be.above(5)
          } finally {
            await Promise.all([level.close(), other.close()])
          }
        }),
      ))
})
