/**
 * Measures the cost of a database checkpoint: how long it takes, how long it stalls writes, how much disk it needs, and
 * how much its own LevelDB rewrites during a full read. It uses one database, which is overwritten throughout.
 */
import { randomFillSync } from 'node:crypto'
import { readdir, stat } from 'node:fs/promises'
import { join } from 'node:path'
import type { Workspace } from '../scripts/workspace.js'
import { openLevel } from '../src/engine/storage/leveldb/open-level.js'
import { captureState } from '../src/engine/storage/state/state-capture.js'

export interface CheckpointCosts {
  readonly copyMs: readonly number[]
  /**
   * Latencies of 4 MB writes while checkpoints were created and removed. `quietWriteMs` has them without checkpoints.
   */
  readonly writeMs: readonly number[]
  readonly quietWriteMs: readonly number[]
  readonly readMegabytes: number
  readonly readSeconds: number
  /** The size of the files that the checkpoint does not share with the database, after the full read. */
  readonly ownMegabytes: number
  /** The size of the tables that the checkpoint's LevelDB wrote during the read. */
  readonly rewrittenMegabytes: number
}

const valueBytes = 4000
const recordsPerWrite = 1000
const copies = 8
/** Keys have the state store's layout: the group, the area, and then the rest. */
const keyOf = (number: number) => Buffer.from(`\x00\x01\x00${String(number).padStart(12, '0')}`, 'latin1')

export async function measureCheckpoints(
  workspace: Workspace,
  gigabytes: number,
  progress: (line: string) => void,
): Promise<CheckpointCosts> {
  const database = await openLevel(join(workspace.directory, 'state'), {
    cacheBytes: 64 << 20,
    writeBufferBytes: 16 << 20,
  })
  const keys = Math.ceil((gigabytes * 1e9) / valueBytes)
  const pool = randomFillSync(Buffer.alloc(16 << 20))
  const write = async (numberOf: (at: number) => number) => {
    const batch = database.batch()
    for (let at = 0; at < recordsPerWrite; at++) {
      const start = Math.floor(Math.random() * (pool.length - valueBytes))
      batch.put(keyOf(numberOf(at)), pool.subarray(start, start + valueBytes))
    }
    const startedMs = performance.now()
    await batch.write({ sync: true })
    return performance.now() - startedMs
  }
  const overwrite = () => write(() => Math.floor(Math.random() * keys))
  progress(`writing ${gigabytes} GB`)
  for (let first = 0; first < keys; first += recordsPerWrite) await write((at) => first + at)
  for (let count = 0; count < 100; count++) await overwrite()
  const quietWriteMs: number[] = []
  for (let count = 0; count < 100; count++) quietWriteMs.push(await overwrite())
  const writeMs: number[] = []
  let isStopped = false
  const writing = (async () => {
    while (!isStopped) writeMs.push(await overwrite())
  })()
  const copyMs: number[] = []
  for (let count = 0; count < copies; count++) {
    const startedMs = performance.now()
    const copy = await database.copy!(join(workspace.directory, 'copy'))
    copyMs.push(performance.now() - startedMs)
    await copy.close()
  }
  progress('reading a checkpoint')
  const location = join(workspace.directory, 'copy')
  const copy = await database.copy!(location)
  const opened = new Set(await readdir(location))
  const startedMs = performance.now()
  const capture = captureState(copy, 1)
  let readBytes = 0
  for (let after: Uint8Array | null = null; ;) {
    const { records, isLast } = await capture.read(after, 256 * 1024)
    for (const [key, value] of records) readBytes += key.length + value.length
    after = records.at(-1)?.[0] ?? after
    if (isLast) break
  }
  const readSeconds = (performance.now() - startedMs) / 1000
  let ownBytes = 0
  let rewrittenBytes = 0
  for (const name of await readdir(location)) {
    const file = await stat(join(location, name))
    if (!file.isFile()) continue
    if (file.nlink === 1) ownBytes += file.size
    if (name.endsWith('.ldb') && !opened.has(name)) rewrittenBytes += file.size
  }
  isStopped = true
  await writing
  await copy.close()
  await database.close()
  const megabytes = (bytes: number) => Math.round(bytes / 1e6)
  return {
    copyMs,
    writeMs,
    quietWriteMs,
    readMegabytes: megabytes(readBytes),
    readSeconds,
    ownMegabytes: megabytes(ownBytes),
    rewrittenMegabytes: megabytes(rewrittenBytes),
  }
}
