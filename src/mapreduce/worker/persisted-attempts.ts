/**
 * Persists the finished attempts of a detached job, so that they outlive the process of their node. Next to the output
 * files of an attempt is a metadata file such as `map-3-1.done`. It holds a CRC-32, followed by everything that a
 * coordinator needs to know about the attempt.
 *
 * Invariants:
 * 1. The metadata is written after the output files are synced. It is ignored if it is torn or a file is incomplete.
 * 2. After `loadPersistedAttempts`, the directory has no other files: interrupted attempts may run again under the same
 *    names.
 */
import { readdir, readFile, rm, stat, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { crc32 } from 'node:zlib'
import { syncPath } from '../../base/files.js'
import { type HeldAttempt, persistedAttemptMessage } from '../protocol/record-messages.js'
import { outputPath } from '../task/task.js'
import { type AttemptName, attemptKey } from './task-outputs.js'

const metadataSuffix = '.done'

function metadataPath(directory: string, name: AttemptName): string {
  return join(directory, `${attemptKey(name)}${metadataSuffix}`)
}

/** The output files of an attempt: one for each segment of a map, or one for a reduce whose output is not empty. */
export function outputFilesOf(
  directory: string,
  held: HeldAttempt,
): { readonly path: string; readonly length: number }[] {
  const { outcome } = held
  const task = { directory, fileName: attemptKey(held) }
  if (outcome?.kind === 'mapped')
    return outcome.segments.map(({ lengths }, at) => ({
      path: outputPath(task, at),
      length: lengths.reduce((sum, length) => sum + length, 0),
    }))
  return outcome?.kind === 'reduced' && outcome.length > 0
    ? [{ path: outputPath(task, 0), length: outcome.length }]
    : []
}

export async function persistAttempt(directory: string, held: HeldAttempt): Promise<void> {
  for (const { path } of outputFilesOf(directory, held)) await syncPath(path)
  const metadata = Buffer.concat([Buffer.alloc(4), persistedAttemptMessage.encode({ format: 1, held })])
  metadata.writeUInt32BE(crc32(metadata.subarray(4)))
  await writeFile(metadataPath(directory, held), metadata)
}

/**
 * Returns the complete attempts in a job's directory. Removes all other files, and the directory if no attempt is left.
 */
export async function loadPersistedAttempts(directory: string): Promise<HeldAttempt[]> {
  const unused = new Set((await readdir(directory).catch(() => [])).map((name) => join(directory, name)))
  const persisted: HeldAttempt[] = []
  for (const metadata of [...unused].filter((path) => path.endsWith(metadataSuffix))) {
    const held = await readMetadata(directory, metadata).catch(() => undefined)
    if (held === undefined) continue
    persisted.push(held)
    unused.delete(metadata)
    for (const { path } of outputFilesOf(directory, held)) unused.delete(path)
  }
  for (const path of persisted.length === 0 ? [directory] : unused)
    await rm(path, { recursive: true, force: true, maxRetries: 5, retryDelay: 50 })
  return persisted
}

async function readMetadata(directory: string, metadata: string): Promise<HeldAttempt | undefined> {
  const bytes = await readFile(metadata)
  const message = bytes.subarray(4)
  if (bytes.readUInt32BE() !== crc32(message)) return undefined
  const { held } = persistedAttemptMessage.decode(message)
  for (const { path, length } of outputFilesOf(directory, held))
    if ((await stat(path)).size !== length) return undefined
  return held
}
