/**
 * Damages one random byte of a random file, in a closed or a running store, and then reads and writes every key. The
 * stores run in this process, so a crash of LevelDB ends the test file.
 *
 * Invariants:
 * 1. A local store gives the right answer or rejects because of a CorruptionError.
 * 2. A cluster gives the right answer, even while the damaged node leads.
 * 3. The last write is to a key that is never read, because a damaged last record of a log looks like a torn write.
 */
import { cp, open, readdir, readFile, rm, stat } from 'node:fs/promises'
import { join, relative } from 'node:path'
import { expect } from 'chai'
import { isTransient } from '../../../src/base/retry.js'
import { CorruptionError, type KV, type LocalStore, openLocal } from '../../../src/index.js'
import { SeededRandom } from '../../../src/testing/seeded-random.js'
import { MemoryNetwork } from '../../../src/transport/memory.js'
import { TestCluster } from '../../support/cluster.js'
import { until } from '../../support/conditions.js'
import { withTempDirectory } from '../../support/directories.js'
import { requireOwnBuild } from '../../support/leveldb-build.js'
import { newSeed } from '../../support/seed.js'
import { sized } from '../../support/thorough.js'
import { quickTimers } from '../../support/timers.js'
import { withWarnings } from '../../support/warnings.js'

/** The value and the version of each key, or null if it was deleted. */
type Contents = Map<string, { value: string; version: number } | null>

const keys = Array.from({ length: 120 }, (_, number) => `key/${String(number).padStart(3, '0')}`)
/** LevelDB's text logs and its lock file are never read. */
const isNeverRead = /(?:LOG|LOG\.old|LOCK)$/

/** Overwrites or deletes some keys, so that newer tables hide older ones. Half of the values can be compressed. */
async function write(kv: KV, contents: Contents, random: SeededRandom): Promise<void> {
  await Promise.all(
    keys.map(async (key) => {
      if (contents.has(key) && random.chance(0.5)) return
      const text = Buffer.from(random.bytes(key < 'key/060' ? 8 : 300)).toString('base64')
      const value = text.padEnd(400, '.')
      if (random.chance(0.2)) contents.set(key, await kv.delete(key).then(() => null))
      else contents.set(key, { value, version: (await kv.put(key, value)).version })
    }),
  )
}

const writeLast = (kv: KV) => kv.put('last', 'This write may be lost.')

/** Flips a bit or replaces a byte, in place. Each file is as likely as any other, and so is the end of a table. */
async function damage(location: string, random: SeededRandom): Promise<string> {
  const files = []
  for (const name of (await readdir(location, { recursive: true })).sort()) {
    const found = await stat(join(location, name)).catch(() => undefined)
    if (found?.isFile() && found.size > 0 && !isNeverRead.test(name)) files.push(join(location, name))
  }
  const tables = files.filter((path) => path.endsWith('.ldb'))
  const path = random.pick(random.chance(0.4) ? tables : files)
  const file = await open(path, 'r+').catch(() => undefined)
  // A running store has just replaced the file.
  if (file === undefined) return damage(location, random)
  try {
    const bytes = await readFile(file)
    // A segment of the Raft log is filled with zeros in advance.
    const last = bytes.findLastIndex((byte) => byte !== 0)
    const span = path.endsWith('.ldb') ? random.pick([48, 600, Infinity, Infinity]) : Infinity
    const offset = random.integer(Math.max(0, last - span), Math.max(0, last))
    const mask = random.chance(0.7) ? 1 << random.integer(0, 7) : random.integer(1, 255)
    await file.write(Uint8Array.of(bytes[offset]! ^ mask), 0, 1, offset)
    return `byte ${offset} of ${bytes.length} in ${relative(location, path)}, mask ${mask}`
  } finally {
    await file.close()
  }
}

/** Reads every key in each way, and tries to create those that exist. `mayFail` decides about each rejection. */
async function checkAnswers(kv: KV, contents: Contents, mayFail: (error: unknown) => boolean): Promise<void> {
  const failed = Symbol('failed')
  const check = async (what: string, call: Promise<unknown>, expected: unknown) => {
    const answer = await call.catch((error: unknown) => (mayFail(error) ? failed : Promise.reject(error)))
    if (answer !== failed) expect(answer, what).to.deep.equal(expected)
  }
  const contentOf = (entry: { value: Uint8Array; version: number } | undefined) =>
    entry === undefined ? null : { value: Buffer.from(entry.value).toString(), version: entry.version }
  const scan = async (reverse: boolean) => {
    const found = []
    for await (const entry of kv.scan({ prefix: 'key/', reverse, pageEntries: 25 }))
      found.push([Buffer.from(entry.key).toString(), contentOf(entry)])
    return reverse ? found.reverse() : found
  }
  const create = (key: string) =>
    kv.put(key, 'a second holder', { ifVersion: 0 }).then(
      () => 'created',
      (error) => (error.code === 'CONDITION_FAILED' ? 'refused' : Promise.reject(error)),
    )
  const existing = keys.filter((key) => contents.get(key) !== null)
  const entries = existing.map((key) => [key, contents.get(key)])
  for (const reverse of [false, true]) await check('a scan', scan(reverse), entries)
  await check('the count', kv.count({ prefix: 'key/' }), existing.length)
  await Promise.all(keys.map((key) => check(key, kv.get(key).then(contentOf), contents.get(key))))
  await Promise.all(existing.map((key) => check(`creating ${key}`, create(key), 'refused')))
}

function explain(description: string, error: unknown): never {
  throw new Error(`After damage to ${description}: ${(error as Error).message}`, { cause: error })
}

describe('a damaged byte in any file', function () {
  this.timeout(1_200_000)

  before(function () {
    requireOwnBuild(this)
  })

  it('hazard d5: gives no wrong answer in a local store', () =>
    withTempDirectory(async (directory) => {
      const random = new SeededRandom(newSeed())
      const [original, location] = [join(directory, 'original'), join(directory, 'copy')]
      const contents: Contents = new Map()
      // Each opening adds a table. The last one makes LevelDB compact them, so some damage meets a compaction.
      for (let round = 0; round < 3; round++) {
        const store = await openLocal({ location: original })
        await write(store.kv, contents, random)
        await writeLast(store.kv)
        await store.close()
      }
      const outcomes = { refused: 0, reported: 0, harmless: 0 }
      const runTrial = async (trial: number) => {
        await rm(location, { recursive: true, force: true })
        await cp(original, location, { recursive: true })
        const isRunning = trial % 3 === 0
        let description = isRunning ? '' : await damage(location, random)
        let outcome: keyof typeof outcomes = 'harmless'
        const mayFail = (error: unknown) => {
          // A store that cannot write stops, and names the corruption as the cause.
          if (![error, (error as Error).cause].some((each) => each instanceof CorruptionError)) return false
          outcome = 'reported'
          return true
        }
        try {
          // The second opening meets what the first one left, and the files that a running store no longer reads.
          for (let opening = 0; opening < 2; opening++) {
            const store: LocalStore | CorruptionError = await openLocal({ location }).catch((error) =>
              error instanceof CorruptionError ? error : Promise.reject(error),
            )
            if (store instanceof CorruptionError) {
              outcome = 'refused'
              break
            }
            store.on('failure', mayFail)
            try {
              if (description === '') description = `${await damage(location, random)} of a running store`
              await checkAnswers(store.kv, contents, mayFail)
            } finally {
              await store.close().catch((error) => mayFail(error) || Promise.reject(error))
            }
          }
        } catch (error) {
          explain(description, error)
        }
        outcomes[outcome]++
      }
      // On a slow machine, a store is open until its expiry meets the damage, which it reports as a warning.
      await withWarnings('QUORATE_BACKGROUND', async (messages) => {
        for (let trial = 0; trial < sized(36, 900); trial++) await runTrial(trial)
        for (const message of messages) expect(message).to.include('quorate salvage')
      })
      console.log(`      ${JSON.stringify(outcomes)}`)
      for (const count of Object.values(outcomes)) expect(count).to.be.above(0)
    }))

  it('hazard d5, d6: gives no wrong answer and no error in a cluster', async () => {
    const random = new SeededRandom(newSeed())
    const tuning = { ...quickTimers, compactLogEntries: 8, flushAfterMs: 20 }
    const node = { tuning, rejoinIfCorrupt: true, thread: false }
    const cluster = await TestCluster.open(3, { network: new MemoryNetwork(), bootstrap: { groups: 1 }, node })
    try {
      const client = await cluster.openClient()
      const contents: Contents = new Map()
      const start = async (id: string) => (await cluster.start(id, node)).on('failure', () => {})
      const isHealthy = async () => {
        const { outcome } = await client.cluster.check()
        expect(outcome).not.to.equal('inconsistent')
        const voters = client.cluster.groups().flatMap(({ members }) => members)
        const isReady = [...cluster.nodes.values()].every((each) => each.status().problems.length === 0)
        return outcome === 'equal' && isReady && voters.length % 3 === 0
      }
      for (let trial = 0; trial < sized(3, 100); trial++) {
        const id = `n${(trial % 3) + 1}`
        const location = join(cluster.directory, id)
        await write(client.kv, contents, random)
        await writeLast(client.kv)
        // Two restarts put the state into tables, and leave no cache.
        await cluster.stop(id)
        await start(id)
        await cluster.stop(id)
        const isRunning = random.chance(0.4)
        if (isRunning) await start(id)
        const description = `${await damage(location, random)} of the ${isRunning ? 'running' : 'stopped'} node ${id}`
        try {
          if (!isRunning) await start(id)
          await client.cluster.transfer(1, id, { timeoutMs: 2000 }).catch((error) => {
            // A node that has already found the damage does not lead.
            if (!isTransient(error, { idempotent: true }) && error.code !== 'INVALID_ARGUMENT') throw error
          })
          await checkAnswers(client.kv, contents, () => false)
          // A restart meets the damage that the running node did not.
          await until(isHealthy, 'the repair')
          await cluster.stop(id)
          await start(id)
          await until(isHealthy, 'the repair after a restart')
          for (const name of await readdir(location))
            if (name.startsWith('corrupt-')) await rm(join(location, name), { recursive: true })
        } catch (error) {
          explain(description, error)
        }
      }
      await client.close()
    } finally {
      await cluster.close()
    }
  })
})
