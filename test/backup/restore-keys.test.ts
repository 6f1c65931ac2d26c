/** Tests `restoreKeys` and `quorate restore --prefix`, on a local store and on a cluster. */
import { createReadStream, createWriteStream } from 'node:fs'
import { mkdtemp, readFile, rm, writeFile } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import type { Writable } from 'node:stream'
import { expect } from 'chai'
import { BackupEncoder } from '../../src/backup/format.js'
import { Writer } from '../../src/base/codec.js'
import {
  createLocks,
  type KV,
  openLocal,
  openNode,
  type RestoreKeysOptions,
  type RestoreKeysSummary,
  restoreKeys,
  type Store,
  verifyBackup,
} from '../../src/index.js'
import { writeSavedEntry } from '../../src/protocol/entries/saved-entry.js'
import { tcp } from '../../src/transport/tcp.js'
import { inProcess } from '../command/in-process.js'
import { start } from '../command/support.js'
import { endOf, killChild } from '../support/child.js'
import { TestCluster } from '../support/cluster.js'
import { failureOf, until } from '../support/conditions.js'
import { withTempDirectory } from '../support/directories.js'
import { onOwnThread } from '../support/thread-mode.js'
import { nextPoint } from './archive/support.js'

interface Site {
  readonly kv: Store
  backup(output: Writable): Promise<unknown>
  close(): Promise<unknown>
}

const hourMs = 3_600_000
const codeOf = (call: Promise<unknown>) => call.then(JSON.stringify, ({ code }) => code)
const countsOf = ({ added, changed, deleted, unchanged, skipped, expired }: RestoreKeysSummary) =>
  Object.fromEntries(Object.entries({ added, changed, deleted, unchanged, skipped, expired }).filter(([, n]) => n > 0))
const numbers = (length: number) => Array.from({ length }, (_, at) => at)
const putAll = (kv: KV, prefix: string, values: Record<string, string>) =>
  Promise.all(Object.entries(values).map(([key, value]) => kv.put(prefix + key, value)))

async function contentsOf(kv: KV, prefix: string): Promise<Record<string, string>> {
  const contents: Record<string, string> = {}
  for await (const { key, value } of kv.scan({ prefix }))
    contents[Buffer.from(key).toString().slice(prefix.length)] = Buffer.from(value).toString()
  return contents
}

/** Returns a backup of keys with empty values and these TTLs. */
function backupAt(takenAtMs: number, ttls: Record<string, number | undefined>): Buffer {
  const entries = Object.entries(ttls).map(([key, expiry]) => {
    const writer = new Writer()
    writeSavedEntry(writer, { key: Buffer.from(key), value: Buffer.alloc(0), version: 1, revision: 1, expiry })
    return writer.finish()
  })
  const encoder = new BackupEncoder()
  const head = encoder.head({ id: Buffer.alloc(16), clusterId: 'c1', shards: 64, takenAtMs })
  return Buffer.concat([head, encoder.entries(entries), encoder.end({ entries: entries.length, revision: 1 })])
}

/** Returns options that call `act` just before the first write. */
const beforeWriting = (act: () => void): RestoreKeysOptions => ({
  onProgress: ({ phase, keys }) => void (phase === 'writing' && keys === 0 && act()),
})

const sites: Record<string, (directory: string) => Promise<Site>> = {
  'a local store': (directory) => openLocal({ location: join(directory, 'store') }),
  async 'a cluster'() {
    const cluster = await TestCluster.open(3, { node: onOwnThread })
    const node = cluster.nodes.get('n1')!
    await node.ready()
    return { kv: node.kv, backup: (output) => node.cluster.backup(output), close: () => cluster.close() }
  },
}

for (const [name, open] of Object.entries(sites))
  describe(`restoreKeys on ${name}`, () => {
    let directory: string
    let site: Site
    let kv: Store
    let file: string
    const backUp = () => site.backup(createWriteStream(file))
    const usersOf = (prefix: string) =>
      kv
        .view<{ email: string }>(prefix)
        .withKeyParts<[string, number]>()
        .withUniqueIndex('email', ({ email }) => email)

    before(async () => {
      directory = await mkdtemp(join(tmpdir(), 'quorate-test-'))
      file = join(directory, 'backup')
      site = await open(directory)
      kv = site.kv
    })
    after(() => site.close().finally(() => rm(directory, { recursive: true, force: true })))

    it('counts in a dry run, adds only missing keys on request, and otherwise makes the range equal', async () => {
      await putAll(kv, 'a/', { lost: 'old', same: 'old', spoiled: 'old' })
      await putAll(kv, 'a', { '': 'old', 0: 'old' })
      await backUp()
      await kv.delete('a/lost')
      await putAll(kv, 'a', { '': 'new', 0: 'new', '/spoiled': 'new', '/surplus': 'new' })
      const [before, same] = await Promise.all([contentsOf(kv, 'a'), kv.get('a/same')])

      const dry = await restoreKeys(kv, file, { prefix: 'a/', dryRun: true })
      expect(countsOf(dry)).to.deep.equal({ added: 1, changed: 1, deleted: 1, unchanged: 1 })
      expect(dry).to.deep.include(await verifyBackup(file))
      expect(await contentsOf(kv, 'a')).to.deep.equal(before)

      const missing = await restoreKeys(kv, createReadStream(file), { prefix: 'a/', onlyMissing: true })
      expect(countsOf(missing)).to.deep.equal({ added: 1, unchanged: 2 })
      expect(await contentsOf(kv, 'a')).to.deep.equal({ ...before, '/lost': 'old' })

      expect(countsOf(await restoreKeys(kv.view('a/'), file))).to.deep.equal({ changed: 1, deleted: 1, unchanged: 2 })
      const restored = { '/lost': 'old', '/same': 'old', '/spoiled': 'old' }
      expect(await contentsOf(kv, 'a')).to.deep.equal({ '': 'new', 0: 'new', ...restored })
      expect(await kv.get('a/same')).to.deep.equal(same)
    })

    it('refuses what cannot be right, and changes nothing', async () => {
      await putAll(kv, 'b/', { 1: 'old' })
      await backUp()
      await putAll(kv, 'b/', { 1: 'new', 'later/1': 'new' })
      expect(await codeOf(restoreKeys(kv, file, { prefix: 'b/later/' }))).to.equal('NOTHING_TO_RESTORE')
      for (const [range, message] of [
        [{ prefix: 'b' }, 'keys such as "b0"'],
        [{}, 'keys under "quorate/"'],
        [{ prefix: 'queues/mails/' }, 'keys under "queues/"'],
        [{ gte: 'b/', lt: 'r' }, 'keys under "quorate/"'],
        [{ prefix: 'b/', dryRun: undefined }, 'dryRun'],
        [{ prefix: 'b/', dryrun: true }, 'dryRun'],
      ] as const)
        expect(`${await failureOf(restoreKeys(kv, file, range as never))}`).to.include(message)
      await writeFile(file, (await readFile(file)).subarray(0, -1))
      expect(await codeOf(restoreKeys(kv, file, { prefix: 'b/' }))).to.equal('BAD_BACKUP')
      expect(await contentsOf(kv, 'b/')).to.deep.equal({ 1: 'new', 'later/1': 'new' })
    })

    it('restores expiry, and treats expired keys as absent unless they are kept', async () => {
      const ttls = { 'c/long': 2 * hourMs, 'c/permanent': undefined, 'c/short/1': hourMs / 2 }
      await writeFile(file, backupAt(Date.now() - hourMs, ttls))
      await kv.put('c/long', '')
      await kv.put('c/permanent', '', { ttlMs: hourMs })
      expect(`${await failureOf(restoreKeys(kv, file, { prefix: 'c/short/' }))}`).to.include('have expired')
      expect(countsOf(await restoreKeys(kv, file, { prefix: 'c/' }))).to.deep.equal({ changed: 2, expired: 1 })
      expect(await kv.ttlMs('c/long')).to.be.within(hourMs - 120_000, hourMs)
      expect(await kv.ttlMs('c/permanent')).to.equal(Number.POSITIVE_INFINITY)
      const kept = await restoreKeys(kv, file, { prefix: 'c/short/', keepExpired: true })
      expect(countsOf(kept)).to.deep.equal({ added: 1 })
      await writeFile(file, backupAt(Date.now() + hourMs, ttls))
      expect(await codeOf(restoreKeys(kv, file, { prefix: 'c/' }))).to.equal('WRONG_CLOCK')
    })

    it('neither revives nor frees a lock in the range', async () => {
      await using locks = createLocks(kv, { prefix: 'd/locks/', session: { ttlMs: hourMs } })
      await kv.put('d/data', '')
      const earlier = await locks.acquire('earlier')
      await backUp()
      await earlier.release()
      await locks.acquire('later')
      const before = await contentsOf(kv, 'd/')
      expect(countsOf(await restoreKeys(kv, file, { prefix: 'd/' }))).to.deep.equal({ unchanged: 1 })
      expect(await contentsOf(kv, 'd/')).to.deep.equal(before)
    })

    for (const hasIndex of [false, true])
      it(`keeps the puts that follow its comparison, ${hasIndex ? 'with' : 'without'} an index`, async () => {
        const plain = kv.view<string>(`e${hasIndex}/`)
        const view = hasIndex ? plain.withIndex('value', (value) => value) : plain
        const put = (keys: string[], value: string) => Promise.all(keys.map((key) => view.put(`{e}${key}`, value)))
        await put(['lost', 'spoiled', 'other'], 'old')
        await backUp()
        await view.delete('{e}lost')
        await put(['spoiled', 'surplus', 'other'], 'bad')
        // The puts follow the snapshot with which the call compares.
        const snapshot = kv.snapshot.bind(kv)
        kv.snapshot = async (options) => {
          kv.snapshot = snapshot
          const taken = await snapshot(options)
          await put(['lost', 'spoiled', 'surplus'], 'new')
          return taken
        }
        expect(countsOf(await restoreKeys(view, file))).to.deep.equal({ changed: 1, skipped: 3 })
        const expected = { lost: '"new"', other: '"old"', spoiled: '"new"', surplus: '"new"' }
        expect(await contentsOf(kv, `${view.prefix}{e}`)).to.deep.equal(expected)
      })

    it('keeps a unique index right when its keys rotate among many values, also after an interruption', async () => {
      const users = usersOf('f/')
      const ids = numbers(1200)
      const fill = (shift: number) =>
        kv.transaction(async (tx) => {
          for (const id of ids) tx.view(users).put(['acme', id], { email: `${(id + shift) % ids.length}` })
        })
      await users.put(['acme2', 0], { email: 'old' })
      await fill(0)
      await backUp()
      await fill(500)
      await users.put(['acme2', 0], { email: 'new' })
      await users.put(['acme', -1], { email: 'surplus' })

      const stop = new AbortController()
      const interrupted = restoreKeys(users, file, {
        prefix: ['acme'],
        signal: stop.signal,
        onProgress: ({ phase, keys }) => void (phase === 'writing' && keys > 0 && stop.abort()),
      })
      expect(await failureOf(interrupted)).to.equal(stop.signal.reason)
      expect(await users.get(['acme', -1])).to.not.equal(undefined)
      expect(await restoreKeys(users, file, { prefix: ['acme'] })).to.deep.include({ deleted: 1, unbuiltViews: [] })
      const listed = new Map<string, unknown>()
      for await (const { key, value } of users.indexes.email.scan()) listed.set(value.email, key)
      expect(listed).to.deep.equal(
        new Map([['new', ['acme2', 0]], ...ids.map((id) => [`${id}`, ['acme', id]] as [string, unknown])]),
      )
    })

    it('refuses a duplicate before it writes, whether the store or the backup has it', async () => {
      const plain = kv.view<{ email: string }>('g/').withKeyParts<[string, number]>()
      for (const [at, email] of ['a', 'b', 'c', 'c'].entries()) await plain.put(['acme', at], { email })
      await backUp()
      await plain.clear()
      const users = usersOf('g/')
      await users.put(['globex', 0], { email: 'b' })
      for (const dryRun of [true, false])
        for (const first of [0, 2]) {
          const options = { gte: ['acme', first], lte: ['acme', first + 1], dryRun } as const
          expect(await codeOf(restoreKeys(users, file, options))).to.equal('NOT_UNIQUE')
        }
      expect(await users.count()).to.equal(1)
    })

    it('resets the indexes that it cannot maintain only on request, and they refuse until they are built', async () => {
      const users = usersOf('h/users/')
      await users.put(['acme', 1], { email: 'old' })
      await backUp()
      await users.put(['acme', 1], { email: 'new' })
      const part = kv.view('h/users/').withKeyParts()
      expect(await codeOf(restoreKeys(kv, file, { prefix: 'h/' }))).to.equal('INDEX_MISMATCH')
      expect(await codeOf(restoreKeys(part, file, { prefix: ['acme'] }))).to.equal('INDEX_MISMATCH')
      const options = { prefix: 'h/', resetIndexes: true }
      const reported = { changed: 1, unbuiltViews: ['h/users/'] }
      expect(await restoreKeys(kv, file, { ...options, dryRun: true })).to.deep.include(reported)
      expect((await users.indexes.email.get('new'))?.key).to.deep.equal(['acme', 1])

      expect(await restoreKeys(kv, file, options)).to.deep.include(reported)
      expect(await codeOf(users.indexes.email.get('old'))).to.equal('INDEX_NOT_READY')
      expect(await restoreKeys(kv, file, options)).to.deep.include({ ...reported, changed: 0 })
      await users.buildIndexes()
      expect((await users.indexes.email.get('old'))?.key).to.deep.equal(['acme', 1])
    })

    it('brings back a destroyed view, with indexes that are built or refuse', async () => {
      const users = usersOf('i/')
      await users.put(['acme', 1], { email: 'a' })
      await backUp()
      await users.destroy()
      expect(await restoreKeys(kv, file, { prefix: 'i/' })).to.deep.include({ added: 1, unbuiltViews: ['i/'] })
      expect(await codeOf(users.indexes.email.get('a'))).to.equal('INDEX_NOT_READY')
      expect(await codeOf(restoreKeys(users, file))).to.equal('INDEX_NOT_READY')
      await users.destroy()
      expect(await restoreKeys(users, file)).to.deep.include({ added: 1, unbuiltViews: [] })
      expect((await users.indexes.email.get('a'))?.key).to.deep.equal(['acme', 1])
    })

    it('rejects with the error of `onProgress`', async () => {
      await kv.put('j/1', '')
      await backUp()
      await kv.delete('j/1')
      const options = { prefix: 'j/', ...beforeWriting(() => expect.fail('stopped')) }
      expect(`${await failureOf(restoreKeys(kv, file, options))}`).to.include('stopped')
      expect(await kv.get('j/1')).to.equal(undefined)
    })
  })

describe('quorate restore --prefix', () => {
  const test = (title: string, run: (directory: string) => Promise<void>) => it(title, () => withTempDirectory(run))

  test('restores a range of composite keys from a moment of an archive', async (directory) => {
    const location = join(directory, 'store')
    const ordersOf = (kv: Store) => kv.view<string>('orders\u009b/').withKeyParts().withIndex('value', String)
    const store = await openLocal({ location, archive: { to: join(directory, 'archive') } })
    const fill = (value: string) => Promise.all([1, 2, 3].map((id) => ordersOf(store.kv).put(['acme', id], value)))
    await fill('old')
    const at = new Date(await nextPoint(store)).toISOString()
    await fill('new').finally(() => store.close())

    const run = (line: string) => inProcess(directory, `restore archive --local store ${line}`.split(' '))
    const range = '--prefix orders\u009b/ --range {"gt":["acme",1]}'
    for (const [line, message] of [
      [`--at ${at} --dry-run`, '--dry-run applies only together with --prefix'],
      [`--at ${at} --prefix orders/ --range {"from":1}`, 'Expected --range to be a JSON object'],
      [range, '[command line: --at]'],
      [`--at ${at} ${range}`, '[command line: --reset-indexes]'],
    ] as const)
      expect((await run(line)).error).to.include(message)
    const { code, out, error } = await run(`--at ${at} ${range} --reset-indexes`)
    expect(code, error).to.equal(0)
    expect(out).to.match(/^archive: 0 keys added, 2 changed, 0 deleted, 0 unchanged, from cluster .* as of /)
    expect(error).to.include('the view "orders\\u009b/" are unavailable')
    await using reopened = await openLocal({ location })
    await ordersOf(reopened.kv).buildIndexes()
    expect(await ordersOf(reopened.kv).indexes.value.count({ prefix: 'old' })).to.equal(2)
  })

  test('completes a restore that was killed, with values beyond the default limit', async (directory) => {
    const cluster = await TestCluster.open(1, { node: { limits: { maxValueBytes: 2 ** 21 } } })
    try {
      const { kv, cluster: administration } = cluster.nodes.get('n1')!
      const values = Object.fromEntries(numbers(40_000).map((at) => [at, `${at}`.padEnd(250)]))
      await putAll(kv, 'a/', values)
      await putAll(kv, 'a/', { large: 'x'.repeat(2 ** 21) })
      await administration.backup(createWriteStream(join(directory, 'backup')))
      await kv.clear({ prefix: 'a/' })
      await kv.put('a/surplus', '')
      const words = ['restore', 'backup', '--prefix', 'a/', '--seeds', cluster.addresses.join()]
      const child = start(directory, ...words)
      await until(async () => (await kv.get('a/0')) !== undefined)
      expect(await killChild(child)).to.equal('SIGKILL')
      expect(await kv.get('a/surplus')).to.not.equal(undefined)
      const { code, out, error } = await endOf(start(directory, ...words))
      expect(code, error).to.equal(0)
      expect(out).to.match(/^backup: [1-9]\d* keys added, 0 changed, 1 deleted, [1-9]\d* unchanged/)
      expect(await contentsOf(kv, 'a/')).to.deep.equal({ ...values, large: 'x'.repeat(2 ** 21) })
    } finally {
      await cluster.close()
    }
  })

  test('lets a restricted client change only what it may, and delete nothing if its puts are refused', async (directory) => {
    const secretOf = (name: string) => name.padEnd(32, '#')
    const clients = ['a/', 'b/x/'].map((prefix) => ({ prefix, secret: secretOf(prefix) }))
    const transport = tcp({ listen: '127.0.0.1:0', secret: secretOf('nodes'), clients })
    await using node = await openNode({ location: join(directory, 'node'), transport, bootstrap: true })
    const indexed = node.kv.view<string>('b/').withIndex('value', String)
    const put = (key: string, value: string) =>
      Promise.all([node.kv.put(`a/${key}`, value), indexed.put(`x/${key}`, value)])
    await put('1', 'old')
    await node.cluster.backup(createWriteStream(join(directory, 'backup')))
    await Promise.all([put('1', 'new'), put('2', 'new')])
    const run = (client: string, prefix: string) =>
      inProcess(directory, ['restore', 'backup', '--prefix', prefix, '--reset-indexes', '--seeds', transport.address], {
        QUORATE_SECRET: secretOf(client),
      })
    expect((await run('b/x/', 'a/')).error).to.include('NOT_ALLOWED')
    expect((await run('b/x/', 'b/x/')).error).to.include('INDEX_MISMATCH')
    expect(await indexed.indexes.value.count({ prefix: 'new' })).to.equal(2)
    expect(await run('a/', 'a/')).to.include({ code: 0 })
    expect(await contentsOf(node.kv, 'a/')).to.deep.equal({ 1: 'old' })
  })
})
