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
import { type HeldAttempt, keptMessage } from '../protocol/record-messages.js'
import { outputPath } from '../task/task.js'
import { type AttemptName, attemptKey } from './task-outputs.js'

const noteEnding = '.done'

function notePath(folder: string, name: AttemptName): string {
  return join(folder, `${attemptKey(name)}${noteEnding}`)
}

/** The output files of an attempt: one for each segment of a map, or one for a reduce whose output is not empty. */
export function keptFiles(folder: string, held: HeldAttempt): { readonly path: string; readonly length: number }[] {
  const { outcome } = held
  const task = { folder, fileName: attemptKey(held) }
  if (outcome?.kind === 'mapped')
    return outcome.segments.map(({ lengths }, at) => ({
      path: outputPath(task, at),
      length: lengths.reduce((sum, length) => sum + length, 0),
    }))
  return outcome?.kind === 'reduced' && outcome.length > 0
    ? [{ path: outputPath(task, 0), length: outcome.length }]
    : []
}

export async function keep(folder: string, held: HeldAttempt): Promise<void> {
  for (const { path } of keptFiles(folder, held)) await syncPath(path)
  const note = Buffer.concat([Buffer.alloc(4), keptMessage.encode({ format: 1, held })])
  note.writeUInt32BE(crc32(note.subarray(4)))
  await writeFile(notePath(folder, held), note)
}

/**
 * Returns the complete attempts in a job's directory. Removes all other files, and the directory if no attempt is left.
 */
export async function readKept(folder: string): Promise<HeldAttempt[]> {
  const unused = new Set((await readdir(folder).catch(() => [])).map((name) => join(folder, name)))
  const kept: HeldAttempt[] = []
  for (const note of [...unused].filter((path) => path.endsWith(noteEnding))) {
    const held = await readNote(folder, note).catch(() => undefined)
    if (held === undefined) continue
    kept.push(held)
    unused.delete(note)
    for (const { path } of keptFiles(folder, held)) unused.delete(path)
  }
  for (const path of kept.length === 0 ? [folder] : unused)
    await rm(path, { recursive: true, force: true, maxRetries: 5, retryDelay: 50 })
  return kept
}

async function readNote(folder: string, note: string): Promise<HeldAttempt | undefined> {
  const bytes = await readFile(note)
  const message = bytes.subarray(4)
  if (bytes.readUInt32BE() !== crc32(message)) return undefined
  const { held } = keptMessage.decode(message)
  for (const { path, length } of keptFiles(folder, held)) if ((await stat(path)).size !== length) return undefined
  return held
}
