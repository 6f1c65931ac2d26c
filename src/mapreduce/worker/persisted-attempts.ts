/**
 * Kept attempts: how what the tasks of a detached job have made outlives the process of their node. Beside the files of
 * an attempt stands a note, `map-3-1.done`, with all that a coordinator has to know of them, behind its CRC-32.
 *
 * Invariants:
 * 1. A note is written when the files are on disk. One that is torn, or whose files are not whole, is as none.
 * 2. After `readKept` the folder has no other files: attempts that were cut short may come again under their names.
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

/** One for each segment of a map, and one for a reduce that has given anything. */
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

/** The attempts that are whole in the folder of a job. Removes all else, and the folder when there are none. */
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
