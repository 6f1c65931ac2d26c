/**
 * Builds a LevelDB in which `get` returns a stale record of a key, as can happen in data directories of earlier
 * releases. Under real load this takes minutes and luck; here it takes three steps.
 *
 * The cause: a compaction that must keep two records of a key for a snapshot ends a table between them. A later
 * compaction moves the first table, with the newer record, down one level and leaves the second table above it.
 */
import { randomBytes } from 'node:crypto'
import { rm } from 'node:fs/promises'
import { ClassicLevel } from 'classic-level'

type Level = ClassicLevel<Uint8Array, Uint8Array>

/** Opens a LevelDB, calls `run`, and closes it. */
export async function withLevel<T>(location: string, run: (level: Level) => Promise<T>): Promise<T> {
  // This is the smallest table size that LevelDB allows.
  const level: Level = new ClassicLevel(location, {
    keyEncoding: 'buffer',
    valueEncoding: 'buffer',
    maxFileSize: 1024 * 1024,
    writeBufferSize: 64 * 1024 * 1024,
  })
  await level.open()
  try {
    return await run(level)
  } finally {
    await level.close()
  }
}

/**
 * Rebuilds a database with the same records, such that `get` returns the stale value `old` for `key`, whether or not
 * the key currently exists.
 */
export async function buryLatest(location: string, key: Uint8Array, old: Uint8Array): Promise<void> {
  const records = await withLevel(location, (level) => level.iterator().all())
  await rm(location, { recursive: true })
  await withLevel(location, async (level) => {
    await bury(level, key, old, records.find((record) => Buffer.compare(record[0], key) === 0)?.[1])
    const rest = records.filter((record) => Buffer.compare(record[0], key) !== 0)
    await level.batch(rest.map((record) => ({ type: 'put', key: record[0], value: record[1] })))
  })
}

/** Hides the latest record of `key` beneath a stale one. The database must be empty. */
async function bury(level: Level, key: Uint8Array, old: Uint8Array, latest: Uint8Array | undefined): Promise<void> {
  const below = Buffer.from([0])
  const above = Buffer.alloc(32, 0xff)
  const nowhere = Buffer.alloc(64, 0xff)
  /** Writes a table on a level above the existing tables that overlap these keys. */
  const write = async (...keys: Uint8Array[]) => {
    await level.batch(keys.map((each) => ({ type: 'put', key: each, value: old })))
    await level.compactRange(nowhere, nowhere)
  }
  await write(below, key)
  // LevelDB would compact the second table together with the first, unless that pulls in more tables from the next
  // level.
  await write(above)
  await write(below, key, above)
  const before = level.snapshot()
  // This value fills its table, so that the key's next, older record starts a new one.
  await level.put(key, randomBytes(1024 * 1024))
  const after = level.snapshot()
  if (latest === undefined) await level.del(key)
  else await level.put(key, latest)
  await level.put(below, old)
  await level.compactRange(below, below)
  await before.close()
  await after.close()
  await level.batch([
    { type: 'del', key: below },
    { type: 'del', key: above },
  ])
}
