/** Tests stores that are reopened while Linux still caches a write that the device has refused. */
import { mkdtempSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { expect } from 'chai'
import { openLocal } from '../../src/index.js'
import { baseAt, describeEntries, entry, LogFixture, work } from '../engine/support/log-fixture.js'
import { failureOf } from '../support/conditions.js'
import { notRun } from '../support/not-run.js'
import { Reaper } from '../support/reaper.js'
import { mountThinDisk, type ThinDisk } from './support/thin-disk.js'

describe('hazard d12: data that is read after a failed sync is durable', () => {
  let reaper: Reaper
  let disk: ThinDisk

  beforeEach(async function () {
    const directory = mkdtempSync(join(tmpdir(), 'quorate-test-'))
    reaper = new Reaper()
    reaper.add('folder', directory)
    disk = (await mountThinDisk(directory, reaper)) ?? notRun(this, 'ext4 cannot be mounted on a loop device here')
  })

  afterEach(() => reaper.end())

  for (const [effect, bytes] of Object.entries({ overwrites: 10_000, extends: 200_000 }))
    it(`in the Raft log, if the frame ${effect} its file`, async () => {
      const log = new LogFixture(disk.location, [1])
      log.segmentBytes = 8 * 1024 * 1024
      const append = (index: number, text: string) =>
        log.store.write([{ group: 1, work: work([entry(index, 1, text)]) }])
      const read = async () => describeEntries(await log.store.read(1, 1, 1e9, 1e9))
      try {
        await (await log.open([])).create(1, baseAt(0, 0))
        await disk.fail()
        expect(await failureOf(append(1, 'x'.repeat(bytes)))).to.include({ syscall: 'write' })
        await disk.repair()
        const { lastIndex } = (await (await log.reopen()).load(1))!
        await append(lastIndex + 1, 'acknowledged')
        const before = await read()
        await log.store.close()
        await disk.remount()
        await log.open()
        expect(await log.corruptGroups()).to.deep.equal([])
        expect(await read()).to.deep.equal(before)
      } finally {
        await log.store.close()
      }
    })

  it('in a local store', async () => {
    const open = () => openLocal({ location: join(disk.location, 'data') })
    let store = await open()
    const read = () => Promise.all(['earlier', 'failed', 'later'].map((key) => store.kv.get(key)))
    try {
      await store.kv.put('earlier', 'value')
      await disk.fail()
      await failureOf(store.kv.put('failed', 'x'.repeat(200_000)))
      await store.close()
      await disk.repair()
      store = await open()
      await store.kv.put('later', 'value')
      const before = await read()
      expect(before[0]).to.include({ version: 1 })
      await store.close()
      await disk.remount()
      store = await open()
      expect(await read()).to.deep.equal(before)
    } finally {
      await store.close()
    }
  })
})
