/** Tests `salvageLocal` and `checkLocal` on real stores whose files are damaged in every way that a disk can. */
import { cpSync, existsSync, readFileSync, rmSync, statSync, truncateSync, writeFileSync } from 'node:fs'
import { open } from 'node:fs/promises'
import { basename, join } from 'node:path'
import { Readable, Writable } from 'node:stream'
import { expect } from 'chai'
import { TableFile } from '../../src/engine/storage/leveldb/table-file.js'
import { checkLocal, openLocal, openNode, type SalvageFinding, salvageLocal } from '../../src/index.js'
import { shardOf } from '../../src/protocol/keys/sharding.js'
import { SeededRandom } from '../../src/testing/seeded-random.js'
import { MemoryNetwork } from '../../src/transport/memory.js'
import { failureOf } from '../support/conditions.js'
import { withTempDirectory } from '../support/directories.js'
import { releases, unpackRelease } from '../support/release-directories.js'
import { newSeed } from '../support/seed.js'
import { sized } from '../support/thorough.js'
import {
  changeFile,
  corruptRecords,
  expectHonest,
  filesOf,
  fingerprintOf,
  recordKey,
  salvaged,
  shards,
  textOf,
  valueKey,
  withLevel,
  writeHistory,
} from './support/damaged-store.js'

interface Fixture {
  readonly location: string
  readonly model: Map<string, string>
  readonly random: SeededRandom
  /** Undoes all damage. */
  reset(): void
}

/** Provides a store with tables on two levels and a log. */
const withStore = (test: (fixture: Fixture) => Promise<void>, sessions = 8) =>
  withTempDirectory(async (directory) => {
    const [original, location] = [join(directory, 'original'), join(directory, 'store')]
    const random = new SeededRandom(newSeed())
    const model = await writeHistory(original, random, sessions)
    const reset = () => {
      rmSync(location, { recursive: true, force: true })
      cpSync(original, location, { recursive: true })
    }
    reset()
    await test({ location, model, random, reset })
  })

const discard = () => new Writable({ write: (_chunk, _encoding, done) => done() })
const kindsOf = (findings: readonly SalvageFinding[]) => [...new Set(findings.map(({ kind }) => kind))].sort()

async function expectComplete({ location, model }: Fixture, label: string): Promise<SalvageFinding[]> {
  const result = await salvaged(location)
  expect(expectHonest(result, model, label)).to.equal(0)
  expect(result.summary.isComplete, `${label}: ${result.findings.map(({ message }) => message).slice(0, 3)}`).to.equal(
    true,
  )
  return result.findings
}

async function problemsOf(location: string): Promise<string[]> {
  const messages: string[] = []
  await checkLocal(location, { onFinding: ({ message }) => messages.push(message) })
  return messages
}

describe('salvageLocal', () => {
  it('saves an intact store completely, and changes nothing in its directory', () =>
    withStore(async (fixture) => {
      const before = fingerprintOf(fixture.location)
      expect(await expectComplete(fixture, 'intact')).to.deep.equal([])
      expect(await problemsOf(fixture.location)).to.deep.equal([])
      expect(fingerprintOf(fixture.location)).to.deep.equal(before)
    }))

  it('loses nothing to one flipped bit in any file, and the check reports each', () =>
    withStore(async (fixture) => {
      const { location, random } = fixture
      for (const file of filesOf(location, /\.ldb$|\.log$|^MANIFEST|^CURRENT/)) {
        const original = readFileSync(file)
        const edges = [0, 4, 5, 6, original.length - 1, original.length - 45, original.length - 60].filter(
          (at) => at >= 0,
        )
        for (const at of [
          ...edges,
          ...Array.from({ length: sized(1, 3) }, () => random.integer(0, original.length - 1)),
        ]) {
          changeFile(file, (bytes) => (bytes[at]! ^= 1 << random.integer(0, 7)))
          const label = `byte ${at} of ${basename(file)}`
          if ((await expectComplete(fixture, label)).length === 0)
            expect(await problemsOf(location), label).to.have.length(1)
          writeFileSync(file, original)
        }
      }
    }))

  it('reports every key that is missing or outdated after overwritten, truncated and deleted files', () =>
    withStore(async ({ location, model, random, reset }) => {
      const kinds = new Set<string>()
      // A small campaign goes on until it has produced each of the four kinds of findings.
      for (let run = 0; run < (kinds.size < 4 ? 50 : sized(15, 50)); run++) {
        reset()
        const done: string[] = []
        const files = filesOf(location, /\.ldb$|\.log$/)
        for (let count = random.integer(1, 3); count > 0; count--) {
          const file = random.pick(files)
          if (!existsSync(file)) continue
          const { size } = statSync(file)
          const at = random.integer(0, Math.max(size - 1, 0))
          // A log that is cut short looks like a crash.
          const how = random.pick(['zeros', 'noise', 'noise', 'deleted', file.endsWith('.log') ? 'zeros' : 'truncated'])
          const length = Math.min(random.pick([3, 30, 4096]), size - at)
          if (how === 'deleted') rmSync(file)
          else if (how === 'truncated') truncateSync(file, at)
          else changeFile(file, (bytes) => bytes.set(how === 'zeros' ? Buffer.alloc(length) : random.bytes(length), at))
          done.push(`${basename(file)} ${how} at ${at}+${length}`)
        }
        // Without MANIFEST, nothing is sure to reveal a missing table.
        if (!done.join().includes('ldb deleted') && random.chance(0.25)) rmSync(filesOf(location, /^MANIFEST/)[0]!)
        const result = await salvaged(location)
        expectHonest(result, model, `run ${run}: ${done}`)
        for (const kind of kindsOf(result.findings)) kinds.add(kind)
      }
      expect([...kinds]).to.have.members(['damage', 'lost', 'doubtful', 'range'])
    }))

  it('loses nothing without CURRENT, MANIFEST or the identity record', () =>
    withStore(async (fixture) => {
      const { location, reset } = fixture
      const manifest = () => filesOf(location, /^MANIFEST/)[0]!
      const damages: Record<string, () => unknown> = {
        CURRENT: () => rmSync(filesOf(location, /^CURRENT/)[0]!),
        MANIFEST: () => rmSync(manifest()),
        'the end of MANIFEST': () => truncateSync(manifest(), statSync(manifest()).size - 9),
        identity: () => withLevel(location, (level) => level.del(Buffer.of(0))),
      }
      for (const [name, damage] of Object.entries(damages)) {
        reset()
        await damage()
        expect(kindsOf(await expectComplete(fixture, name)), name).to.deep.equal(['damage'])
      }
    }))

  it('is not misled by the unfinished table of an interrupted compaction', () =>
    withStore(async (fixture) => {
      const { location } = fixture
      const [table] = filesOf(location, /\.ldb$/) as [string]
      const file = await open(table)
      const [, second] = await new TableFile(file, statSync(table).size).dataBlocks().finally(() => file.close())
      writeFileSync(join(location, 'local', '000900.ldb'), readFileSync(table).subarray(0, second!.offset))
      expect(await expectComplete(fixture, 'with MANIFEST')).to.deep.equal([])
      rmSync(filesOf(location, /^MANIFEST/)[0]!)
      await expectComplete(fixture, 'without MANIFEST')
    }, 3))

  it('confines the findings of one destroyed block to its keys, and omits those that the index shows as deleted', () =>
    withTempDirectory(async (location) => {
      const random = new SeededRandom(newSeed())
      const keys = Array.from({ length: 300 }, (_, at) => `key/${1000 + at}`)
      const model = new Map<string, string>()
      const session = async (write: (key: string, at: number) => boolean | undefined) => {
        const store = await openLocal({ location, shards })
        const apply = (key: string, at: number) => {
          const isPut = write(key, at)
          if (!isPut) return isPut === false && model.delete(key) && store.kv.delete(key)
          model.set(key, textOf(random.bytes(400)))
          return store.kv.put(key, Buffer.from(model.get(key)!, 'latin1'))
        }
        await Promise.all(keys.map(apply))
        await store.close()
      }
      // A third of the keys is overwritten, a third deleted, and a third created in the second table.
      await session((_, at) => at % 3 !== 2 || undefined)
      await session((_, at) => at % 3 !== 1)
      await session(() => undefined)
      changeFile(filesOf(location, /\.ldb$/)[1]!, (bytes) => {
        const at = bytes.indexOf(model.get('key/1150')!.slice(100, 120), 0, 'latin1')
        expect(at).to.be.above(0)
        bytes.fill(0, at, at + 1500)
      })
      const result = await salvaged(location)
      expectHonest(result, model)
      expect(kindsOf(result.findings)).to.deep.equal(['damage', 'doubtful', 'lost'])
      expect(result.named('doubtful')).to.include('key/1150')
      const named = [...result.named('doubtful'), ...result.named('lost')]
      expect(named.length).to.be.below(25)
      expect([...named, ...result.entries.keys()].filter((key) => !model.has(key))).to.deep.equal([])
    }))

  it('lists a value that fails its own checksum as lost, and saves no older version', () =>
    withStore(async ({ location, model }) => {
      const key = [...model.keys()].sort().at(-1)!
      await corruptRecords(location, valueKey(key))
      const result = await salvaged(location)
      expect(expectHonest(result, model)).to.equal(1)
      expect(result.findings).to.deep.equal([
        {
          kind: 'lost',
          key: Buffer.from(key),
          message: `The key "${key}" is lost: its value does not match its checksum`,
        },
      ])
    }, 3))

  it('uses the index and the size records to detect losses that no checksum reveals', () =>
    withStore(async ({ location, model, reset }) => {
      const [key] = [...model.keys()] as [string]
      const shard = shardOf(Buffer.from(key), shards)
      const indexKey = recordKey(`\0${String.fromCharCode(shard)}\x01${key}`)
      await withLevel(location, (level) => level.del(valueKey(key)))
      expect((await salvaged(location)).named('lost')).to.deep.equal([key])
      await withLevel(location, (level) => level.del(indexKey))
      const { findings } = await salvaged(location)
      expect(findings).to.have.length(1)
      expect(findings[0]).to.include({ kind: 'range', shard })
      reset()
      await withLevel(location, async (level) => {
        const value = (await level.get(valueKey(key)))!
        await level
          .batch()
          .del(valueKey(key))
          .put(valueKey(`${key}?`), value)
          .write()
      })
      const renamed = await salvaged(location)
      expect(renamed.named('lost')).to.deep.equal([key])
      expect(renamed.entries.has(`${key}?`)).to.equal(false)
    }, 3))

  it('flags keys older than a lost flush as suspect, before and after LevelDB has dropped it', () =>
    withTempDirectory(async (location) => {
      const store = await openLocal({ location, shards })
      for (const key of ['overwritten', 'deleted', 'untouched']) await store.kv.put(key, 'old')
      await Promise.all([
        store.kv.put('overwritten', 'MARK'),
        store.kv.delete('deleted'),
        store.kv.put('created', 'new'),
      ])
      await store.kv.put('filler', Buffer.alloc(40_000))
      await store.kv.put('later', 'new')
      await store.close()
      changeFile(filesOf(location, /\.log$/)[0]!, (bytes) => bytes.write('????', bytes.indexOf('MARK')))
      for (const isDropped of [false, true]) {
        if (isDropped) await withLevel(location, (level) => level.open())
        const result = await salvaged(location)
        const doubtful = result.named('doubtful').filter((key) => !isDropped || key !== 'later')
        expect(doubtful).to.deep.equal(['deleted', 'overwritten', 'untouched'])
        expect(result.findings.find(({ kind }) => kind === 'range')).to.include({ gte: null, lte: null, shard: null })
        expect([result.entries.has('later'), result.entries.has('filler')]).to.deep.equal([true, !isDropped])
      }
    }))

  it('treats a log that ends inside a record as a crash, but not a corrupt last record', () =>
    withTempDirectory(async (location) => {
      const store = await openLocal({ location })
      await store.kv.put('key', 'old')
      await store.kv.put('key', Buffer.alloc(50_000, 'new'))
      await store.close()
      const [log] = filesOf(location, /\.log$/) as [string]
      changeFile(log, (bytes) => bytes.fill(0, 45_000, 45_010))
      expect((await salvaged(location)).named('doubtful')).to.deep.equal(['key'])
      for (const size of [44_000, 32_770, 32_768, 20_000]) {
        truncateSync(log, size)
        const { summary, findings } = await salvaged(location)
        expect(summary).to.include({ isComplete: true, entries: 1 })
        expect(findings[0]!.message).to.match(/ends in the middle of a write/)
      }
    }))

  it('keeps TTLs and fencing tokens safe, even if a restored store has lost the revisions of its shards', () =>
    withTempDirectory(async (directory) => {
      const [first, second] = [join(directory, 'first'), join(directory, 'second')]
      let store = await openLocal({ location: first, shards: 1 })
      const written = await store.kv.put('session', 'value', { ttlMs: 600_000 })
      await store.close()
      store = await openLocal({ location: second, shards: 1 })
      await store.restore(Readable.from([(await salvaged(first)).backup]))
      await (await store.locks.acquire('name')).release()
      const { token } = await store.locks.acquire('name')
      await store.close()
      await corruptRecords(second, recordKey('\0\0\0'))
      const { backup, summary } = await salvaged(second)
      expect(summary).to.deep.include({ isComplete: true, findings: { damage: 1, lost: 0, doubtful: 0, range: 0 } })
      const transport = new MemoryNetwork().transport('a')
      const node = await openNode({
        location: join(directory, 'node'),
        id: 'a',
        transport,
        bootstrap: { nodes: [{ id: 'a', address: 'a' }], groups: 2 },
      })
      try {
        await node.cluster.restore(Readable.from([backup]))
        expect(await node.kv.get('session')).to.include(written)
        expect(await node.kv.ttlMs('session')).to.be.within(500_000, 600_000)
        expect((await node.locks.acquire('name')).token > token).to.equal(true)
      } finally {
        await node.close()
      }
      await corruptRecords(second, recordKey('\xff\xfft'))
      expect((await salvaged(second)).named('doubtful')).to.deep.equal(['session'])
    }))

  for (const commit of releases)
    it(`reads a directory of ${commit}, before and after its upgrade`, () =>
      withTempDirectory(async (directory) => {
        const [location, copy] = [join(directory, 'store'), join(directory, 'copy')]
        const { entries, deletedKeys, endingKeys } = await unpackRelease('local-killed', location, commit)
        cpSync(location, copy, { recursive: true })
        for (const isUpgraded of [false, true]) {
          if (isUpgraded) await (await openLocal({ location })).close()
          const result = await salvaged(location)
          expect(result.findings).to.deep.equal([])
          const saved = (key: string) => result.entries.get(textOf(Buffer.from(key)))
          for (const { key, value, version } of entries) {
            expect(Buffer.from(saved(key)!.value).toString()).to.equal(value)
            expect(saved(key)!.version).to.equal(version)
          }
          expect(deletedKeys.filter(saved)).to.deep.equal([])
          const ttls = endingKeys.map((key) => saved(key)!.expiry).filter((expiry) => expiry !== 'lease')
          expect(ttls).not.to.deep.equal([])
          for (const ttlMs of ttls) expect(ttlMs).to.be.within(29 * 86_400_000, 30 * 86_400_000)
        }
        await withLevel(copy, (level) => level.open())
        changeFile(filesOf(copy, /\.ldb$/).at(-1)!, (bytes) =>
          bytes.fill(0, bytes.length >> 1, (bytes.length >> 1) + 99),
        )
        expect(kindsOf((await salvaged(copy)).findings)).to.include('range')
      }))

  it('refuses a directory that is in use, belongs to a node, or has no store, and keeps others out', () =>
    withTempDirectory(async (directory) => {
      const location = join(directory, 'store')
      const refusalOf = async (path: string) =>
        ((await failureOf(salvageLocal(path, discard()))) as { code: string }).code
      expect(await refusalOf(location)).to.equal('NO_DATA')
      expect(await refusalOf('')).to.equal('INVALID_ARGUMENT')
      await unpackRelease('single-closed', directory)
      expect(await refusalOf(join(directory, 'a'))).to.equal('WRONG_FOLDER')
      const store = await openLocal({ location })
      await store.kv.put('key', 'value')
      expect(await refusalOf(location)).to.equal('FOLDER_IN_USE')
      await store.close()
      await corruptRecords(location, valueKey('key'))
      const onFinding = () => openLocal({ location })
      expect(await failureOf(salvageLocal(location, discard(), { onFinding }))).to.include({ code: 'FOLDER_IN_USE' })
      const stalled = { onFinding: () => new Promise(() => {}), timeoutMs: 20 }
      expect(await failureOf(salvageLocal(location, discard(), stalled))).to.include({ code: 'TIMEOUT' })
      await (await openLocal({ location })).close()
    }))
})

describe('checkLocal', () => {
  it('reports corrupt internal records that a salvage does not need', () =>
    withStore(async (fixture) => {
      await corruptRecords(fixture.location, recordKey('\0\x03\x02'))
      expect(await expectComplete(fixture, 'session')).to.deep.equal([])
      expect(await problemsOf(fixture.location)).to.deep.equal(['A deduplication record of shard 3 is corrupt'])
    }, 2))
})
