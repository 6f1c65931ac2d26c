/**
 * A program that writes to a LevelDB, compacts it, makes checkpoints and reopens it until it is killed. It compares the
 * database with a model, and exits with an error if they differ. It reports its count of batches after each attempt.
 *
 * Invariant: the seed determines every batch, so the count that the database stores determines all of its contents.
 */
import assert from 'node:assert/strict'
import { createHash } from 'node:crypto'
import { join } from 'node:path'
import type { DatabaseReader } from '../../../src/engine/storage/leveldb/database.js'
import { isUnwritten } from '../../../src/engine/storage/leveldb/file-names.js'
import { openLevel } from '../../../src/engine/storage/leveldb/open-level.js'

const [disk, seed, acknowledged] = process.argv.slice(2) as [string, string, string]
const options = { cacheBytes: 0, writeBufferBytes: 64 * 1024, tableBytes: 1 << 20 }
const countKey = Buffer.from('count')
const model = new Map<number, Buffer | undefined>()
let count = 0

const bytesOf = (name: string, outputLength: number) =>
  createHash('shake128', { outputLength }).update(`${seed} ${count} ${name}`).digest()

function nextChanges(): [number, Buffer | undefined][] {
  const sizes = bytesOf('sizes', 3)
  return [...bytesOf('keys', 3)].map((key, at) => [
    key,
    sizes[at]! < 80 ? undefined : bytesOf(`${at}`, 70 * sizes[at]!),
  ])
}

function advance(changes = nextChanges()): void {
  for (const [key, value] of changes) model.set(key, value)
  count++
}

const countOf = (reader: DatabaseReader) => Number(Buffer.from(reader.getSync(countKey) ?? []).toString())

function compare(reader: DatabaseReader): void {
  assert.equal(countOf(reader), count)
  for (let key = 0; key < 256; key++) {
    const [found, expected] = [reader.getSync(Uint8Array.of(key)), model.get(key)]
    assert(found && expected ? expected.equals(found) : found === expected, `key ${key} after ${count} batches`)
  }
}

/** Waits for the test, which may fill or free the disk first. */
const report = (isFull: boolean) => new Promise((resolve) => process.once('message', resolve).send!({ count, isFull }))

async function repeat<T>(run: () => Promise<T>, isFull = (error: unknown) => /no space left/i.test(String(error))) {
  for (;;) {
    try {
      return await run()
    } catch (error) {
      if (!isFull(error)) throw error
      await report(true)
    }
  }
}

const open = () => repeat(() => openLevel(join(disk, 'database'), options))
let database = await open()
let isCompacting = false
while (count < Math.max(Number(acknowledged), countOf(database))) advance()
compare(database)
for (;;) {
  const changes = nextChanges()
  const batch = database.batch()
  for (const [key, value] of changes) value ? batch.put(Uint8Array.of(key), value) : batch.del(Uint8Array.of(key))
  batch.put(countKey, Buffer.from(`${count + 1}`))
  await repeat(() => batch.write({ sync: true }), isUnwritten)
  advance(changes)
  await report(false)
  const [action = 0, first = 0] = bytesOf('action', 2)
  if (action < 4) {
    const checkpoint = await repeat(() => database.copy!(join(disk, 'checkpoint')))
    compare(checkpoint)
    await checkpoint.close()
  } else if (action < 8) {
    assert.deepEqual(await database.verifyFiles!(), [])
    await database.close()
    database = await open()
    compare(database)
  } else if (action < 50 && !isCompacting) {
    isCompacting = true
    void database.compact!({ gte: Uint8Array.of(first >> 1), lt: Uint8Array.of(255) }).then(() => {
      isCompacting = false
    })
  }
}
