/** Builds real local stores with a history of overwrites and deletes, damages their files, and salvages them. */

import { createHash } from 'node:crypto'
import { readdirSync, readFileSync, rmSync, statSync, writeFileSync } from 'node:fs'
import { basename, join } from 'node:path'
import { Readable, Writable } from 'node:stream'
import { expect } from 'chai'
import { ClassicLevel } from 'classic-level'
import { readBackup } from '../../../src/backup/format.js'
import { readManifest } from '../../../src/engine/storage/leveldb/manifest.js'
import { openLocal, type SalvageFinding, type SalvageSummary, salvageLocal } from '../../../src/index.js'
import type { SavedEntry } from '../../../src/protocol/entries/saved-entry.js'
import { shardOf } from '../../../src/protocol/keys/sharding.js'
import type { SeededRandom } from '../../../src/testing/seeded-random.js'

export const shards = 8
export const textOf = (bytes: Uint8Array): string => Buffer.from(bytes).toString('latin1')

/**
 * Opens a store `sessions` times, and resolves to its final keys and values. LevelDB turns the log of each session but
 * the last into a table, and merges the first four tables.
 */
export async function writeHistory(
  location: string,
  random: SeededRandom,
  sessions: number,
): Promise<Map<string, string>> {
  const model = new Map<string, string>()
  for (let session = 0; session < sessions; session++) {
    const store = await openLocal({ location, shards })
    for (let round = 0; round < 6; round++) {
      const keys = new Set(Array.from({ length: 40 }, () => `key/${random.integer(0, 599)}`))
      const write = (key: string) => {
        if (random.chance(0.25)) return model.delete(key) && store.kv.delete(key)
        model.set(key, `${session}.${round} ${Buffer.from(random.bytes(random.integer(0, 90))).toString('hex')}`)
        return store.kv.put(key, model.get(key)!)
      }
      await Promise.all([...keys].map(write))
    }
    await store.close()
  }
  // Closing during a compaction leaves tables that are no part of the database, so damage to them would go unnoticed.
  const { tables } = await readManifest(join(location, 'local'))
  for (const file of filesOf(location, /\.ldb$/)) if (!tables.has(Number.parseInt(basename(file), 10))) rmSync(file)
  return model
}

/** Returns the paths of the database's files whose names match, in the order of their numbers. */
export function filesOf(location: string, pattern: RegExp): string[] {
  const names = readdirSync(join(location, 'local')).filter((name) => pattern.test(name))
  return names.sort().map((name) => join(location, 'local', name))
}

export function changeFile(path: string, change: (bytes: Buffer) => unknown): void {
  const bytes = readFileSync(path)
  change(bytes)
  writeFileSync(path, bytes)
}

/** Changes a closed store through LevelDB, so that the damage has valid block checksums, as after a compaction. */
export async function withLevel(
  location: string,
  change: (level: ClassicLevel<Buffer, Buffer>) => Promise<unknown>,
): Promise<void> {
  const level = new ClassicLevel<Buffer, Buffer>(join(location, 'local'), {
    keyEncoding: 'buffer',
    valueEncoding: 'buffer',
  })
  await change(level).finally(() => level.close())
}

/** The database key of a record of the state. */
export const recordKey = (key: string): Buffer => Buffer.from(`\0\x01\0${key}`, 'latin1')
export const valueKey = (key: string): Buffer => recordKey(`\xff\xffv${key}`)

/** Flips a bit in the first record with each of these prefixes. */
export async function corruptRecords(location: string, ...keys: Buffer[]): Promise<void> {
  await withLevel(location, async (level) => {
    for (const key of keys) {
      const [[found, value]] = (await level.iterator({ gte: key, limit: 1 }).all()) as [[Buffer, Buffer]]
      expect(found.subarray(0, key.length)).to.deep.equal(key)
      value[0]! ^= 2
      await level.put(found, value)
    }
  })
}

/** Describes every file below a directory by its name, modification time and contents. */
export function fingerprintOf(directory: string): string[] {
  return readdirSync(directory, { recursive: true, encoding: 'utf8' })
    .sort()
    .map((name) => {
      const path = join(directory, name)
      const stats = statSync(path)
      return `${name} ${stats.mtimeMs} ${stats.isFile() && createHash('md5').update(readFileSync(path)).digest('hex')}`
    })
}

export interface Salvaged {
  readonly summary: SalvageSummary
  readonly findings: SalvageFinding[]
  readonly entries: Map<string, SavedEntry>
  readonly backup: Buffer
  /** The keys of the findings of a kind. */
  named(kind: 'lost' | 'doubtful'): string[]
}

export async function salvaged(location: string): Promise<Salvaged> {
  const chunks: Buffer[] = []
  const findings: SalvageFinding[] = []
  const writable = new Writable({ write: (chunk, _encoding, done) => done(void chunks.push(chunk)) })
  const summary = await salvageLocal(location, writable, { onFinding: (finding) => findings.push(finding) })
  const entries = new Map<string, SavedEntry>()
  for await (const block of readBackup(Readable.from(chunks)))
    if (block.kind === 'entries') for (const entry of block.entries) entries.set(textOf(entry.key), entry)
  expect(entries.size).to.equal(summary.entries)
  const named = (kind: string) =>
    findings.flatMap((each) => (each.kind === kind && 'key' in each ? [textOf(each.key)] : []))
  return { summary, findings, entries, backup: Buffer.concat(chunks), named }
}

/** Checks that every difference between a backup and the true contents was reported, and returns their number. */
export function expectHonest(result: Salvaged, model: ReadonlyMap<string, string>, label = ''): number {
  const [lost, doubtful] = [new Set(result.named('lost')), new Set(result.named('doubtful'))]
  const isInRange = (key: string) =>
    result.findings.some(
      (range) =>
        range.kind === 'range' &&
        (range.gte === null || textOf(range.gte) <= key) &&
        (range.lte === null || textOf(range.lte) >= key) &&
        (range.shard === null || range.shard === shardOf(Buffer.from(key), shards)),
    )
  let differences = 0
  for (const key of new Set([...model.keys(), ...result.entries.keys()])) {
    const entry = result.entries.get(key)
    if (entry !== undefined && lost.has(key)) expect.fail(`${label}: ${key} is both lost and saved`)
    if ((entry && textOf(entry.value)) === model.get(key)) continue
    differences++
    const isReported = entry === undefined ? lost.has(key) || isInRange(key) : doubtful.has(key)
    if (!isReported) expect.fail(`${label}: ${key} is silently ${entry ? 'outdated' : 'missing'}`)
  }
  if (differences > 0) expect(result.summary.isComplete, label).to.equal(false)
  return differences
}
