/** Damages the state database of a node, which must not be running unless a function says otherwise. */
import { readdir, readFile, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { ClassicLevel } from 'classic-level'
import { checkpointsDirectory } from '../../../src/engine/directory/directory.js'
import { checksumBytes } from '../../../src/engine/storage/state/stored-record.js'

export async function withLevel<Result>(
  location: string,
  run: (level: ClassicLevel<Buffer, Buffer>) => Promise<Result>,
): Promise<Result> {
  const level = new ClassicLevel<Buffer, Buffer>(join(location, 'state'), {
    keyEncoding: 'buffer',
    valueEncoding: 'buffer',
  })
  try {
    await level.open()
    return await run(level)
  } finally {
    await level.close()
  }
}

/** Returns the paths of the state's tables. Opening the database first turns its log file into one. */
export async function tablesOf(location: string): Promise<string[]> {
  await withLevel(location, async () => {})
  return listTables(location)
}

export async function listTables(location: string): Promise<string[]> {
  const names = await readdir(join(location, 'state'))
  return names.filter((name) => name.endsWith('.ldb')).map((name) => join(location, 'state', name))
}

/** Flips a bit in each table that contains `bytes`, which must be incompressible. Resolves to the paths. */
export async function flipBitInTables(location: string, bytes: Uint8Array): Promise<string[]> {
  return flipBitInFiles(await tablesOf(location), bytes)
}

async function flipBitInFiles(paths: readonly string[], bytes: Uint8Array): Promise<string[]> {
  const damaged: string[] = []
  for (const path of paths) {
    const content = await readFile(path)
    const at = content.indexOf(bytes)
    if (at < 0) continue
    content[at]! ^= 4
    await writeFile(path, content, { flag: 'r+' })
    damaged.push(path)
  }
  if (damaged.length === 0) throw new Error('No table contains the bytes')
  return damaged
}

/**
 * Flips a bit of `bytes` in the checkpoints of a running node. That also damages the state database, as long as it
 * shares the table.
 */
export async function flipBitInCheckpoints(location: string, bytes: Uint8Array): Promise<void> {
  const entries = await readdir(join(location, checkpointsDirectory), { recursive: true, withFileTypes: true })
  const tables = entries.filter((entry) => entry.isFile() && entry.name.endsWith('.ldb'))
  const paths = tables.map(({ parentPath, name }) => join(parentPath, name))
  await flipBitInFiles(paths, bytes)
}

/**
 * Damages the header of the entry after each of these values, so that LevelDB skips the rest of its block. This works
 * while the node runs.
 */
export async function makeEntriesUnreadable(location: string, values: readonly Uint8Array[]): Promise<void> {
  for (const path of await listTables(location)) {
    const content = await readFile(path)
    for (const value of values) {
      const at = content.indexOf(value)
      if (at >= 0) content[at + value.length + checksumBytes] = 0x7f
    }
    await writeFile(path, content, { flag: 'r+' })
  }
}

/**
 * Makes the next opening start a compaction that fails on the entries after these values. The tables that a node leaves
 * cannot be relied on for that, because its own flushes and compactions decide their levels.
 */
export async function failNextCompaction(location: string, values: readonly Uint8Array[]): Promise<void> {
  await withLevel(location, (level) => level.compactRange(Buffer.alloc(0), Buffer.alloc(16, 0xff)))
  // Each opening turns the log into a table of level 0, and the fourth of these starts a compaction.
  for (let copy = 0; copy < 4; copy++)
    await withLevel(location, async (level) => {
      const records = await level.iterator().all()
      await level.batch(records.map(([key, value]) => ({ type: 'put', key, value })))
    })
  await makeEntriesUnreadable(location, values)
}

/**
 * Flips a bit in the matching records of a group, and leaves LevelDB's own checksums valid, as a compaction of a
 * damaged table does. `matches` gets the key after the group's prefix, as a latin1 string.
 */
export function flipBitInRecords(location: string, group: number, matches: (key: string) => boolean): Promise<void> {
  return withLevel(location, async (level) => {
    for (const [key, value] of await findRecords(level, group, matches)) {
      value[0]! ^= 4
      await level.put(key, value, { sync: true })
    }
  })
}

/** Deletes the matching records of a group, as a compaction does after a flipped bit has made them look deleted. */
export function loseRecords(location: string, group: number, matches: (key: string) => boolean): Promise<void> {
  return withLevel(location, async (level) => {
    for (const [key] of await findRecords(level, group, matches)) await level.del(key, { sync: true })
  })
}

async function findRecords(level: ClassicLevel<Buffer, Buffer>, group: number, matches: (key: string) => boolean) {
  const all = await level.iterator({ gte: Buffer.from([0, group]), lt: Buffer.from([0, group + 1]) }).all()
  const found = all.filter(([key]) => matches(key.toString('latin1', 2)))
  if (found.length === 0) throw new Error('No record matches')
  return found
}

/** Matches the record that holds the value of a key. */
export function valueRecord(name: string): (key: string) => boolean {
  return (key) => key.slice(1) === `\xff\xffv${name}`
}
