/**
 * A LevelDB in which `get` finds an old record of a key, as folders of earlier releases may have it: what takes chance
 * and minutes under load, in three steps.
 *
 * How it comes about: a compaction under a snapshot, which must keep two records of a key, ends a table between them;
 * then another takes the first table a level down, with the later record, and leaves the second one above it.
 */
import { randomBytes } from 'node:crypto'
import { rm } from 'node:fs/promises'
import { ClassicLevel } from 'classic-level'

type Level = ClassicLevel<Uint8Array, Uint8Array>

/** Opens a LevelDB, and closes it afterwards. */
export async function withLevel<T>(location: string, run: (level: Level) => Promise<T>): Promise<T> {
  // The smallest tables that LevelDB makes.
  const level: Level = new ClassicLevel(location, {
    ...{ keyEncoding: 'buffer', valueEncoding: 'buffer' },
    ...{ maxFileSize: 1024 * 1024, writeBufferSize: 64 * 1024 * 1024 },
  })
  await level.open()
  try {
    return await run(level)
  } finally {
    await level.close()
  }
}

/**
 * Makes a database anew, with the same records, so that `get` finds an old one under a key: in place of its record, or
 * though there is none.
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

/** In an empty database. */
async function bury(level: Level, key: Uint8Array, old: Uint8Array, latest: Uint8Array | undefined): Promise<void> {
  const below = Buffer.from([0])
  const above = Buffer.alloc(32, 0xff)
  const nowhere = Buffer.alloc(64, 0xff)
  /** Writes a table, above those that are there with such keys. */
  const write = async (...keys: Uint8Array[]) => {
    await level.batch(keys.map((each) => ({ type: 'put', key: each, value: old })))
    await level.compactRange(nowhere, nowhere)
  }
  await write(below, key)
  // LevelDB would take the second table along with the first, if that did not mean more tables a level down.
  await write(above)
  await write(below, key, above)
  const before = level.snapshot()
  // Fills its table, so that the record after it, which is older, begins the next one.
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
