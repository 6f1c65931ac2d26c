/** Tests what a restore from an archive yields, and what it refuses. */
import { randomBytes } from 'node:crypto'
import { createWriteStream, existsSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { basename, join, relative } from 'node:path'
import { inspect } from 'node:util'
import { crc32 } from 'node:zlib'
import { expect } from 'chai'
import { Envelope } from '../../../src/backup/archive/envelope.js'
import { timeOf } from '../../../src/backup/archive/settings.js'
import { Timeline } from '../../../src/backup/archive/timeline.js'
import { Writer } from '../../../src/base/codec.js'
import { openLocal, type Store, verifyArchive, verifyBackup } from '../../../src/index.js'
import { DirectoryStore } from '../../../src/objects/directory-store.js'
import { ChangeKind, writeChangeHead } from '../../../src/protocol/entries/change.js'
import { Queue } from '../../../src/queue/index.js'
import { SeededRandom } from '../../../src/testing/seeded-random.js'
import { failureOf, until } from '../../support/conditions.js'
import { contentOf, expectFailure, nextPoint, restoredContent, scenario, withRestored } from './support.js'

describe('a restore from an archive', () => {
  scenario('gives the keys, versions and revisions of the last point up to the time', async (site) => {
    await using store = await site.open()
    const random = new SeededRandom(1)
    const keyOf = () => Buffer.from([random.pick([0, 0x61, 0xff]), random.integer(0, 20)])
    const states = new Map<number, string[]>()
    for (let round = 0; round < 6; round++) {
      const write = () => (random.chance(0.3) ? store.kv.delete(keyOf()) : store.kv.put(keyOf(), randomBytes(round)))
      await (round === 4 ? store.kv.clear({ prefix: 'a' }) : Promise.all(Array.from({ length: 50 }, write)))
      states.set(await nextPoint(store), await contentOf(store.kv))
    }
    for (const [at, content] of states) {
      expect(await restoredContent({ from: site.to, at })).to.deep.equal(content)
      expect(await verifyBackup({ from: site.to, at: new Date(at).toISOString() })).to.include({ pointAtMs: at })
    }
    const last = [...states.keys()].at(-1)!
    expect((await verifyBackup({ from: site.to, at: last - 1 })).pointAtMs).to.be.below(last)
    await expectFailure(verifyBackup({ from: site.to, at: last / 1000 }), 'NO_RESTORE_POINT', /1970.* has points from/)
    await expectFailure(verifyBackup({ from: site.to, at: last + 3_600_000 }), 'NO_RESTORE_POINT', /ends earlier/)
    expect(site.warnings).to.deep.equal([])
  })

  scenario(
    'takes the later revisions that resolved a transaction of the point, but none between them',
    async (site) => {
      const timeline = new Timeline(
        new DirectoryStore(site.to),
        new Envelope([]),
        '0123456789abcdef-01234567',
        new AbortController().signal,
      )
      const page = new Writer()
      for (const [at, key] of ['a', 'a', 'b'].entries())
        writeChangeHead(page.varint(at + 1), ChangeKind.put, key, { version: 1, expiry: undefined }).text('x')
      await timeline.write(
        { sequence: 1, base: 1, atMs: 1000, kind: 'point', writer: '0'.repeat(12) },
        { previous: null, pages: [page.view()], point: { revisions: [1], timesMs: [0], resolved: [[0, 3]] } },
      )
      expect(await restoredContent({ from: site.to, at: 1000 })).to.deep.equal(['a 1 1 x', 'b 1 3 x'])
    },
  )

  for (const origin of ['base copy', 'changes'])
    scenario(`keeps the TTLs, indexes and queue jobs of the ${origin}, and frees locks`, async (site) => {
      const usersOf = (kv: Store) => kv.view<{ city: string }>('users/').withIndex('city', ({ city }) => city)
      let isHeld = origin === 'base copy'
      site.intercept = () => until(() => !isHeld)
      await site.init()
      await using store = await site.open()
      if (!isHeld) await nextPoint(store)
      await store.kv.put('session', 'x', { ttlMs: 600_000 })
      await usersOf(store.kv).put('ada', { city: 'London' })
      await new Queue(store.kv, 'mail').add('welcome')
      await using lease = store.kv.lease({ ttlMs: 60_000 })
      await store.kv.put('presence', 'x', { lease })
      const { token } = await store.lock('report').acquire()
      await until(async () => (await store.kv.ttlMs('session'))! < 599_500)
      isHeld = false
      await nextPoint(store)
      await withRestored(site.to, async (restored) => {
        expect(await restored.kv.ttlMs('session')).to.be.within(500_000, 599_500)
        expect(await restored.kv.get('presence')).to.equal(undefined)
        expect(await usersOf(restored.kv).indexes.city.count({ prefix: 'London' })).to.equal(1)
        expect(await new Queue(restored.kv, 'mail').counts()).to.include({ waiting: 1 })
        expect((await restored.lock('report').tryAcquire())!.token > token).to.equal(true)
      })
    })

  scenario('fills an empty store that archives to the same destination, whose archive then follows', async (site) => {
    const { content, at } = await site.write('a')
    await site.init('new')
    await using store = await site.open({}, 'new')
    await until(() => store.archive!.lastPointAtMs !== null)
    expect(await store.restore(site.to)).to.include({ pointAtMs: at, entries: 1 })
    await store.kv.put('b', '')
    await nextPoint(store)
    expect(await restoredContent(site.to))
      .to.deep.equal(await contentOf(store.kv))
      .and.include(content[0])
  })

  scenario('continues with its point after an interruption, although the archive has grown', async (site) => {
    const { content, at } = await site.write('a')
    const location = join(site.directory, 'new')
    const interrupted = await openLocal({ location })
    const failure = await failureOf(interrupted.restore(site.to, { onProgress: () => expect.fail('interrupted') }))
    await interrupted.close()
    expect(failure).to.have.property('message', 'interrupted')
    await site.write('b')
    await using store = await openLocal({ location, restoreFrom: site.to })
    expect(store.restored).to.include({ pointAtMs: at })
    expect(site.warnings.join()).to.match(/with which it began/)
    await expectFailure(store.restore(site.to), 'NOT_EMPTY', /has keys already/)
    expect(await contentOf(store.kv)).to.deep.equal(content)
  })

  scenario('needs a name for a cluster that overlaps another one, even an idle one', async (site) => {
    const { content, at } = await site.write('real')
    await using production = await site.open()
    await until(() => production.archive!.lastPointAtMs! > at)
    const { clusterId } = await verifyBackup(site.to)
    await site.init('rehearsal')
    await site.write('rehearsed', {}, 'rehearsal')
    await expectFailure(verifyBackup(site.to), 'AMBIGUOUS_ARCHIVE', new RegExp(clusterId))
    expect(await restoredContent({ from: site.to, cluster: clusterId })).to.deep.equal(content)
    expect(await restoredContent({ from: site.to, at })).to.deep.equal(content)
    await expectFailure(verifyBackup({ from: site.to, cluster: 'shop' }), 'INVALID_ARGUMENT', new RegExp(clusterId))
  })

  scenario('does not take a rehearsal for a time that production has pruned', async (site) => {
    await using production = await site.open({ retentionMs: 1000 })
    await nextPoint(production)
    await site.init('rehearsal')
    const { at } = await site.write('rehearsed', {}, 'rehearsal')
    const isPruned = async () => (await verifyArchive(site.to)).some(({ periods }) => (periods[0]?.fromMs ?? 0) > at)
    await until(() => nextPoint(production).then(isPruned))
    await expectFailure(verifyBackup({ from: site.to, at }), 'AMBIGUOUS_ARCHIVE')
  })

  scenario('fails for every object that is missing, changed, cut short or swapped, as does verify', async (site) => {
    for (const key of 'abc') await site.write(key)
    const files = site.files()
    expect(files.length).to.be.above(4)
    for (const [at, file] of files.entries()) {
      const intact = readFileSync(file)
      const flipped = intact.map((byte, position) => (position === 16 + at ? byte ^ 2 : byte))
      for (const damaged of [null, flipped, intact.subarray(0, -1), '', readFileSync(files.at(at - 1)!)]) {
        if (damaged === null) rmSync(file)
        else writeFileSync(file, damaged)
        expect((await site.problems()).join()).to.include(`/${basename(file).slice(0, 4)}`)
        await expectFailure(verifyBackup(site.to), 'BAD_BACKUP')
      }
      writeFileSync(file, intact)
    }
    expect(await site.problems()).to.deep.equal([])
  })

  scenario('does not fall back from a lost point, but offers the one before it', async (site) => {
    const first = await site.write('a')
    const before = site.files()
    const lost = await site.write('b')
    const added = site.files().filter((file) => !before.includes(file))
    await site.write('c')
    for (const file of added) rmSync(file)
    const offer = new RegExp(new Date(first.at).toISOString())
    await expectFailure(verifyBackup({ from: site.to, at: lost.at }), 'BAD_BACKUP', offer)
    expect(await restoredContent({ from: site.to, at: first.at })).to.deep.equal(first.content)
    expect((await verifyArchive(site.to))[0]!.periods.map(({ toMs }) => toMs)).to.deep.equal([first.at])
  })

  scenario('refuses options that it would ignore', async (site) => {
    await using store = await site.open()
    const from = join(site.directory, 'file')
    await store.backup(createWriteStream(from))
    expect(readFileSync(from, 'latin1')).to.match(/^quorate backup 2\n/)
    for (const source of [
      { from, at: 0 },
      { from, cluster: 'a' },
      { from, s3: {} },
      { from, time: 0 },
      { from: 'gs://a/b' },
    ])
      await expectFailure(verifyBackup(source), 'INVALID_ARGUMENT')
  })

  it('takes only times that exist and have a zone', () => {
    for (const at of ['2026-12-31T09:41Z', '2026-12-31 10:41:00.000+01', '2026-12-31T04:11:00-0530'])
      expect(timeOf({ from: '', at })).to.equal(Date.UTC(2026, 11, 31, 9, 41))
    for (const at of ['2026-12-31T09:41:00', '2026-12-31', '2026-02-30T09:41Z', '', 'now', Number.NaN, new Date('x')])
      expect(() => timeOf({ from: '', at }), `${at}`).to.throw('with its zone')
  })
})

describe('an encrypted archive', () => {
  const [key, other] = [randomBytes(32), randomBytes(32)] as const

  scenario('shows no data, and needs its key in any notation', async (site) => {
    const { content, status } = await site.write('confidential', { encryptionKey: key })
    for (const file of site.files()) expect(readFileSync(file, 'latin1')).not.to.include('confidential')
    expect(status.isEncrypted).to.equal(true)
    for (const encryptionKey of [
      `\ufeff${key.toString('hex')}\r\n`,
      Buffer.from(key.toString('base64')),
      [other, key],
      `${other.toString('hex')}\n${key.toString('hex')}`,
    ])
      expect(await restoredContent({ from: site.to, encryptionKey })).to.deep.equal(content)
    await expectFailure(verifyBackup(site.to), 'WRONG_KEY', /is encrypted/)
    await expectFailure(verifyBackup({ from: site.to, encryptionKey: other }), 'WRONG_KEY', /another key/)
    const files = site.files()
    expect((await site.write('plain')).status.error).to.match(/is encrypted/)
    expect(site.files()).to.deep.equal(files)
  })

  scenario('refuses an object that was altered or renamed, although its checksum fits', async (site) => {
    for (const name of 'ab') await site.write(name, { encryptionKey: key })
    const [file, next] = site.files() as [string, string]
    const altered = readFileSync(file)
    altered[altered.length - 5]! ^= 1
    for (const bytes of [altered, readFileSync(next)]) {
      bytes.writeUInt32BE(crc32(bytes.subarray(0, -4), crc32(relative(site.to, file))), bytes.length - 4)
      writeFileSync(file, bytes)
      await expectFailure(verifyBackup({ from: site.to, encryptionKey: key }), 'BAD_BACKUP', /was altered/)
    }
  })

  scenario('cannot be replaced with an unencrypted one', async (site) => {
    await site.write('a')
    await expectFailure(verifyBackup({ from: site.to, encryptionKey: key }), 'WRONG_KEY', /unencrypted/)
  })

  scenario('changes its key without a gap, and then needs only the new one', async (site) => {
    await site.write('a', { encryptionKey: key })
    await using store = await site.open({ encryptionKey: [other, key] })
    await nextPoint(store)
    await until(() => !store.archive!.isCopyingBase)
    expect(store.archive!.lastGap).to.equal(null)
    expect(await restoredContent({ from: site.to, encryptionKey: other })).to.deep.equal(await contentOf(store.kv))
    expect(await site.problems([key, other])).to.deep.equal([])
    expect(await site.problems(other)).to.have.length(1)
  })

  scenario('refuses bad options before it creates anything, and repeats no secret', async (site) => {
    const endpoint = 'http://127.0.0.1:1'
    for (const archive of [
      ...['hunter2', '', [], { key: 'hunter2' }, null].map((encryptionKey) => ({ encryptionKey })),
      ...[
        's3://id:hunter2@bucket/a',
        's3:/bucket',
        '"s3://bucket"',
        join(site.directory, '~/archive'),
        '',
        join(site.directory, 'data/archive'),
      ].map((to) => ({ to })),
      { to: 's3://bucket', s3: { endpoint, credentials: 'id:hunter2' } },
      { to: 's3://bucket', s3: { endpoint: 'http://id:hunter2@127.0.0.1:1' } },
      ...[{ retentionMs: 7 }, { retentionMs: Number.NaN }, { intervalMs: 5 }, { key: 'hunter2' }],
    ]) {
      const error = await failureOf(site.open(archive as never))
      expect(error, inspect(archive)).to.have.property('name', 'InvalidArgumentError')
      expect(inspect(error)).not.to.include('hunter2')
    }
    expect(existsSync(join(site.directory, 'data'))).to.equal(false)
  })
})
