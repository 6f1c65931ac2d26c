/**
 * Examines the tables of a node's databases before LevelDB opens them. Afterwards would be too late, because LevelDB
 * may start a compaction at once, which aborts the process on some damage and gives other damage a valid checksum.
 *
 * Invariants:
 * 1. A node never starts with corrupt metadata, which has no checksums of its own.
 * 2. Corrupt tables in the state never prevent the start, because the replicas can be rebuilt.
 */
import { rm, stat, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { CorruptionError } from '../../../base/errors.js'
import { systemRuntime } from '../../../base/runtime.js'
import { disableCorruptBlocks } from '../leveldb/corruption/before-open.js'
import { verifyFiles } from '../leveldb/corruption/verify-files.js'

/** An empty file, which LevelDB ignores. It exists from the opening of the directory until it is closed. */
const runningFile = join('state', 'running')
/** A crash this soon after a start may be part of a loop. Supervisors commonly wait up to five minutes to restart. */
const crashLoopMs = 10 * 60_000
const metadataRange = { gte: Uint8Array.of(0x00), lt: Uint8Array.of(0x01) }

/** Throws CorruptionError if the metadata is corrupt. Call `markClosed` when the directory is closed. */
export async function examineTables(location: string): Promise<void> {
  const log = join(location, 'log')
  // Opening the database reports a corrupt MANIFEST, and creates one that does not exist yet.
  const corrupt = (await verifyFiles(log, undefined, metadataRange)).find(({ keys }) => keys !== null)
  if (corrupt !== undefined) throw new CorruptionError(`${log} is corrupt: in ${corrupt.file}, ${corrupt.reason}`)
  const running = join(location, runningFile)
  const lastStart = await stat(running).catch(() => undefined)
  const mayBeCrashLoop = lastStart !== undefined && systemRuntime.wallClockMs() - lastStart.mtimeMs < crashLoopMs
  // Verifying a large state takes long. If a startup probe kills the process meanwhile, the next start is quick.
  await markClosed(location)
  await disableCorruptBlocks(join(location, 'state'), mayBeCrashLoop ? 'all' : 'indexes')
  await writeFile(running, '').catch(() => {})
}

export async function markClosed(location: string): Promise<void> {
  await rm(join(location, runningFile), { force: true }).catch(() => {})
}
