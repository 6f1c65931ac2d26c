/** Tests how the archive of a local store looks after itself: bases, retention, outages and copies. */
import { randomBytes } from 'node:crypto'
import { cpSync, existsSync, mkdirSync, renameSync, rmSync, writeFileSync } from 'node:fs'
import { dirname, join } from 'node:path'
import { expect } from 'chai'
import { NewestRecords } from '../../../src/backup/archive/newest-records.js'
import { needsCopy, newProgress } from '../../../src/backup/archive/progress.js'
import { prune } from '../../../src/backup/archive/retention.js'
import { Sampler } from '../../../src/backup/archive/sampler.js'
import { StoreSource } from '../../../src/backup/archive/store-source.js'
import { nameOf } from '../../../src/backup/archive/timeline.js'
import { Reader, Writer } from '../../../src/base/codec.js'
import { systemRuntime } from '../../../src/base/runtime.js'
import { checkLocal, openLocal, verifyArchive, verifyBackup } from '../../../src/index.js'
import { ChangeKind, readChange, writeChangeHead } from '../../../src/protocol/entries/change.js'
import { SeededRandom } from '../../../src/testing/seeded-random.js'
import { recordsOf } from '../../engine/support/upgrade-records.js'
import { until } from '../../support/conditions.js'
import { unpackRelease } from '../../support/release-directories.js'
import { releaseCommits } from '../../support/released-build.js'
import { contentOf, expectFailure, nextPoint, outage, restoredContent, scenario } from './support.js'

describe('the archive of a local store', () => {
  scenario(
    'has no point before its base is complete, although keys change behind and ahead of the scan',
    async (site) => {
      const plain = await openLocal({ location: join(site.directory, 'data') })
      await Promise.all(Array.from({ length: 3500 }, (_, at) => plain.kv.put(`key ${1000 + at}`, 'old')))
      await plain.close()
      let pages = 0
      let points = 0
      site.seams.replace(
        StoreSource,
        'takePoint',
        (original) =>
          function () {
            return original.call(this).finally(() => points++)
          },
      )
      site.seams.replace(
        StoreSource,
        'readEntries',
        (original) =>
          async function (cursors) {
            const { kv } = await opening
            const seen = points + 1
            await until(() => kv.put('~tick', '').then(() => points > seen))
            pages++
            await Promise.all(
              [1000, 4400].flatMap((at) => [kv.put(`key ${at + pages}`, 'new'), kv.delete(`key ${at + 50 + pages}`)]),
            )
            return original.call(this, cursors, async () => false)
          },
      )
      const opening = site.open()
      await using store = await opening
      await nextPoint(store)
      expect(pages).to.equal(4)
      const at = (await verifyArchive(site.to))[0]!.periods[0]!.fromMs
      expect(await restoredContent({ from: site.to, at })).to.deep.equal(await contentOf(store.kv))
    },
  )

  scenario('confirms nothing during an outage, and afterwards stores the points of that time', async (site) => {
    await using store = await site.open()
    await nextPoint(store)
    site.intercept = outage
    await store.kv.put('a', randomBytes(1000))
    await until(() => store.archive!.error !== null)
    const { lastPointAtMs } = store.archive!
    const content = await contentOf(store.kv)
    let isSampled = false
    site.seams.replace(
      StoreSource,
      'takePoint',
      (original) =>
        function () {
          return original.call(this).finally(() => (isSampled = true))
        },
    )
    await until(() => store.kv.put('~tick', '').then(() => isSampled))
    await until(() => store.archive!.ageMs > 3000)
    const at = Date.now()
    await Promise.all(Array.from({ length: 42 }, (_, key) => store.kv.put(`${key}`, randomBytes(900_000))))
    expect(store.archive).to.include({ lastPointAtMs, error: 'the destination is down' })
    site.intercept = undefined
    await nextPoint(store)
    await until(() => store.archive!.error === null)
    expect(store.archive!.lastGap).to.equal(null)
    expect(await restoredContent({ from: site.to, at })).to.deep.equal(content)
    expect(await restoredContent(site.to)).to.deep.equal(await contentOf(store.kv))
    expect(site.warnings.join()).to.match(/the destination is down/)
  })

  scenario('keeps trying to store its last point while it closes', async (site) => {
    await using store = await site.open()
    await nextPoint(store)
    let failures = 0
    site.intercept = () => ++failures <= 5 && outage()
    await store.kv.put('a', '')
    const content = await contentOf(store.kv)
    expect(await store.shutdown()).to.deep.equal({ finished: true })
    expect(await restoredContent(site.to)).to.deep.equal(content)
  })

  scenario('says at closing what is not stored, and keeps the points of an outage across a restart', async (site) => {
    await using store = await site.open()
    await nextPoint(store)
    await until(() => store.archive!.ageMs > 1000)
    renameSync(site.to, `${site.to}.unmounted`)
    await store.kv.put('a', '')
    const before = await contentOf(store.kv)
    const { finished, archiveError } = await store.shutdown()
    const at = Date.now() + 1
    expect([finished, store.archive!.closeError]).to.deep.equal([false, archiveError])
    expect(archiveError).to.include('ENOENT')
    expect(site.warnings.join()).to.match(/latest writes may be missing.*ENOENT/)
    await site.write('b')
    renameSync(`${site.to}.unmounted`, site.to)
    const { content, status } = await site.write('c')
    expect(await restoredContent({ from: site.to, at })).to.deep.equal(before)
    expect(await restoredContent(site.to)).to.deep.equal(content)
    expect(status).to.include({ error: null }).and.not.have.property('closeError')
  })

  for (const place of ['is missing', 'is an empty mount point'])
    scenario(`writes nothing to a destination that ${place}, but does create another one`, async (site) => {
      await site.write('a')
      renameSync(site.to, `${site.to}.unmounted`)
      if (place !== 'is missing') mkdirSync(site.to)
      for (const key of 'bc') {
        const warnings = site.warnings.length
        expect((await site.write(key)).status.closeError).to.include('Mount its volume')
        await until(() => /archiving has failed.*Mount its volume/.test(site.warnings.slice(warnings).join()))
      }
      expect(existsSync(site.to) && site.files()).to.deep.equal(place === 'is missing' ? false : [])
      renameSync(`${site.to}.unmounted`, site.to)
      const { content, status } = await site.write('d')
      expect(await restoredContent(site.to)).to.deep.equal(content)
      expect(status.error).to.equal(null)
      const to = join(site.directory, 'another')
      const moved = await site.write('e', { to })
      expect(await restoredContent(to)).to.deep.equal(moved.content)
    })

  scenario('has the writes of earlier runs by the time it has opened', async (site) => {
    const { at } = await site.write('a')
    const unarchived = await openLocal({ location: join(site.directory, 'data') })
    await unarchived.kv.put('b', '').finally(() => unarchived.close())
    await using store = await site.open()
    const { lastPointAtMs } = store.archive!
    expect(lastPointAtMs).to.be.above(at)
    expect(await restoredContent({ from: site.to, at: lastPointAtMs! })).to.deep.equal(await contentOf(store.kv))
  })

  scenario('stores changes between two points, so that a small history loses none', async (site) => {
    await using store = await site.open({ intervalMs: 60_000 })
    await until(() => store.archive!.lastPointAtMs !== null)
    const { length } = site.files()
    const reads = site.callsOf('readChanges')
    await Promise.all([reads(1), store.kv.put('small', '')])
    await Promise.all([...'ab'].map((key) => store.kv.put(key, randomBytes(900_000))))
    await until(() => site.files().some((file, at) => at >= length - 1 && file.endsWith('.data')))
    await Promise.all([reads(1), store.kv.put('a', 'later')])
    const content = await contentOf(store.kv)
    await store.close()
    expect(await restoredContent(site.to)).to.deep.equal(content)
  })

  scenario('deletes what has expired, and neither foreign files nor another cluster', async (site) => {
    await site.write('other', {}, 'other')
    const kept = site.files()
    await site.init()
    const { at } = await site.write('first')
    const cluster = (await verifyArchive(site.to))[1]!.clusterId
    const oldest = site.files().find((file) => !kept.includes(file))!
    for (const file of [`${oldest}.bak`, join(dirname(oldest), '../notes.txt'), join(site.to, 'monday')]) {
      writeFileSync(file, '')
      kept.push(file)
    }
    await using store = await site.open({ retentionMs: 1000 })
    await until(() => nextPoint(store).then(() => !existsSync(oldest)))
    const content = await contentOf(store.kv)
    await store.close()
    expect(site.files()).to.include.members(kept)
    expect(await site.problems()).to.deep.equal([])
    await expectFailure(verifyBackup({ from: site.to, at, cluster }), 'NO_RESTORE_POINT')
    expect(await restoredContent({ from: site.to, at: Date.now() - 1000, cluster })).to.deep.equal(content)
  })

  for (const loss of ['one object', 'all objects'])
    scenario(`reports the loss of ${loss}, and takes a new base`, async (site) => {
      const { at } = await site.write('a')
      rmSync(loss === 'one object' ? site.files()[0]! : site.to, { recursive: true })
      mkdirSync(site.to, { recursive: true })
      if (loss === 'all objects')
        writeFileSync(/empty file (.*)$/.exec((await site.write('refused')).status.error!)![1]!, '')
      const { content, status } = await site.write('b')
      expect(await restoredContent(site.to)).to.deep.equal(content)
      expect(status.lastGap).to.include({ fromMs: at })
      expect(site.warnings.join()).to.match(/has a gap/)
    })

  scenario(
    'leaves one spare segment while its head is refused, and does not take that for a lost one',
    async (site) => {
      let refusals = 0
      site.intercept = (operation, name) => operation === 'put' && name.endsWith('head') && ++refusals < 5 && outage()
      await using store = await site.open()
      await nextPoint(store)
      await store.close()
      const twins = site.files().filter((file) => file.includes('/001-'))
      expect(twins).to.have.length(2)
      expect((await site.write('a')).status.lastGap).to.equal(null)
      rmSync(twins[1]!)
      const { content } = await site.write('b')
      expect(await restoredContent(site.to)).to.deep.equal(content)
    },
  )

  scenario('is not continued by a copy of the store, nor by the store after a reset to that copy', async (site) => {
    const path = (name: string) => join(site.directory, name)
    await site.write('a')
    const { timeline } = (await verifyArchive(site.to))[0]!
    for (const name of ['copy', 'old']) cpSync(path('data'), path(name), { recursive: true })
    await site.write('in the copy', {}, 'copy')
    await site.write('b')
    const { content } = await site.write('c')
    rmSync(path('data'), { recursive: true })
    renameSync(path('old'), path('data'))
    const reset = await site.write('d')
    expect(await verifyArchive(site.to)).to.have.length(3)
    expect(await restoredContent({ from: site.to, cluster: timeline })).to.deep.equal(content)
    const { message } = await expectFailure(verifyBackup(site.to), 'AMBIGUOUS_ARCHIVE')
    const cluster = /; (\S+)[^;]*$/.exec(message)![1]!
    expect(await restoredContent({ from: site.to, cluster })).to.deep.equal(reset.content)
  })

  scenario('starts from a directory of 0.3.0, and includes writes without the option', async (site) => {
    const location = join(site.directory, 'data')
    await unpackRelease('local-closed', location, releaseCommits['0.3.0'])
    const versionOf = async () => (await recordsOf(location, 'local')).identities[0]!.slice(0, 4)
    const writeWithoutArchive = async (key: string) => {
      await using store = await openLocal({ location })
      await using watch = store.kv.watch()
      await watch.ready
      await store.kv.put(key, '', { ttlMs: 600_000 })
    }
    expect(await versionOf()).to.equal('4c03')
    await writeWithoutArchive('a')
    expect(await versionOf()).to.equal('4c05')
    await site.write('a')
    await writeWithoutArchive('b')
    const { content, status } = await site.write('c')
    expect(status.lastGap).to.equal(null)
    // A restore omits the keys that are attached to a lease.
    expect(await restoredContent(site.to)).to.deep.equal(
      content.filter((line) => !line.startsWith('ends with its lease')),
    )
    expect(await checkLocal(location)).to.include({ isComplete: true, entries: content.length })
  })
})

describe('the schedule of an archive', () => {
  async function sampleFor(intervalMs: number, seconds: number, isBusy: boolean): Promise<Sampler> {
    let nowMs = 0
    const revisions = () => Array(64).fill(isBusy ? nowMs : 0)
    const source = { hold: async () => revisions(), takePoint: async () => ({ revisions: revisions() }) }
    const sampler = new Sampler(
      source as never,
      { ...systemRuntime, nowMs: () => nowMs },
      { wallClockMs: () => nowMs },
      intervalMs,
      { samples: [], revisions: undefined, sinceMs: 0 },
    )
    while (nowMs < 1000 * seconds) nowMs += await sampler.step()
    return sampler
  }

  const sampleTimes = async (...args: Parameters<typeof sampleFor>) =>
    (await sampleFor(...args)).queue.map(({ startedAtMs }) => startedAtMs / 1000)

  it('knows until when each remaining point is current, after it has dropped others', async () => {
    for (const isBusy of [true, false]) {
      const sampler = await sampleFor(5000, isBusy ? 10_000 : 60_000, isBusy)
      const [queue, waiting] = [sampler.queue, sampler.waiting()]
      expect([waiting.length <= 32, waiting.at(-1)!.serial]).to.deep.equal([true, queue.at(-1)!.serial])
      for (const samples of [queue, waiting])
        for (let at = 1; at < samples.length; at++)
          expect(samples[at]!.sinceMs).to.equal(samples[isBusy ? at - 1 : at]!.startedAtMs)
    }
  })

  it('has a point in each interval with changes, and otherwise in each minute', async () => {
    expect(await sampleTimes(5000, 11, true)).to.deep.equal([0, 5, 10])
    expect(await sampleTimes(12_000, 25, true)).to.deep.equal([0, 12, 24])
    expect(await sampleTimes(5000, 150, false)).to.deep.equal([0, 60, 120])
  })

  it('thins out the points of a long outage evenly', async () => {
    const times = await sampleTimes(5000, 10_000, true)
    expect([times.length, times[0], times.at(-1)]).to.deep.equal([720, 0, 9995])
    expect(Math.max(...times.slice(1).map((time, at) => time - times[at]!))).to.be.at.most(30)
  })

  it('takes a new base for many changes or segments, but not for the age of an unchanged store', () => {
    const progress = {
      ...newProgress('', '', 0),
      base: { from: 1, digest: 0, bytes: 1e8, startedAtMs: 0, cursors: [] },
    }
    const isDue = (change: object, nowMs = 0) => needsCopy({ ...progress, ...change }, 1000, nowMs)
    expect([isDue({}, 1e9), isDue({ changeBytes: 1e8 }), isDue({ sequence: 20_000 })]).not.to.include(true)
    expect([isDue({ changeBytes: 1 }, 501), isDue({ changeBytes: 3e8 }), isDue({ sequence: 21_000 })]).not.to.include(
      false,
    )
  })

  it('keeps the base of the last point before the retention, and deletes only what was announced', async () => {
    const point = (sequence: number) =>
      nameOf({ sequence, atMs: sequence, writer: '0'.repeat(12), kind: 'point', base: sequence - 1 })
    const deleted: string[] = []
    const timeline = { names: () => [10, 20, 30, 40].map(point), delete: (name: string) => deleted.push(name) }
    expect(await prune(timeline as never, { ...newProgress('', '', 0), sequence: 40, keptFrom: 19 }, 5)).to.equal(29)
    expect(deleted).to.deep.equal([point(10)])
  })
})

describe('NewestRecords', () => {
  it('keeps the newest record of each key through several levels of temporary files', async () => {
    const random = new SeededRandom(2)
    const records = new NewestRecords(30_000)
    const model = new Map<string, number[]>()
    for (let version = 1; version <= 3000;) {
      const page = new Writer()
      for (let left = 10; left > 0; left--, version++) {
        const [key, revision] = [`key ${random.integer(0, 1000)}`, random.integer(1, 4)]
        writeChangeHead(page.varint(revision), ChangeKind.put, key, { version, expiry: undefined }).bytes(
          Buffer.alloc(2000),
        )
        if (revision >= (model.get(key)?.[0] ?? 0)) model.set(key, [revision, version])
      }
      await records.add(page.view())
    }
    const found: string[] = []
    for await (const page of records.pages())
      for (const reader = new Reader(page); reader.remaining > 0;) {
        const [revision, { key, version }] = [reader.varint(), readChange(reader)]
        found.push([key, revision, version].join())
      }
    await records.close()
    expect(found).to.deep.equal([...model].map(String).sort())
  })
})
