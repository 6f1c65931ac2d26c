/**
 * Reads the JSON metadata of Delta Lake and Iceberg tables, as far as it shows that a file has no replaced rows.
 *
 * Invariant: a function rejects if the metadata cannot be read or parsed, and never judges by a part of it.
 */
import { constants } from 'node:fs'
import { join, normalize } from 'node:path'
import type { FileSystem } from './file-system.js'

/** The metadata is parsed in the application's process. */
const maxMetadataBytes = 16 * 1024 * 1024

/** Returns the relative paths of the files that the remaining commits have added, and that have lost no row since. */
export async function currentDeltaFiles(fs: FileSystem, table: string): Promise<Set<string>> {
  const current = new Set<string>()
  const pathOf = (action: { path: string }) => normalize(decodeURIComponent(action.path))
  for (const commit of await listVersions(fs, join(table, '_delta_log'), /^(\d+)\.json$/)) {
    const lines = (await readText(fs, commit)).split('\n').filter((line) => line.trim() !== '')
    const actions = lines.map((line) => JSON.parse(line))
    for (const { add } of actions) if (add && !add.deletionVector) current.add(pathOf(add))
    for (const { remove } of actions) if (remove) current.delete(pathOf(remove))
  }
  return current
}

export async function latestIcebergMetadata(fs: FileSystem, table: string): Promise<string | undefined> {
  return (await listVersions(fs, join(table, 'metadata'), /^v?(\d+).*\.metadata\.json(?:\.gz)?$/)).at(-1)
}

/** Whether the table's whole history is one line of appends: no Iceberg snapshot has expired or been rolled back. */
export async function isAppendOnlyIceberg(fs: FileSystem, table: string): Promise<boolean> {
  const metadata = JSON.parse(await readText(fs, (await latestIcebergMetadata(fs, table))!))
  let parent: number | undefined
  for (const [index, icebergSnapshot] of metadata.snapshots.entries()) {
    const isNext =
      icebergSnapshot['parent-snapshot-id'] === parent && (icebergSnapshot['sequence-number'] ?? 0) <= index + 1
    if (!isNext || icebergSnapshot.summary.operation !== 'append') return false
    parent = icebergSnapshot['snapshot-id']
  }
  return parent !== undefined && parent === metadata['current-snapshot-id']
}

/** Lists the paths of the matching files, in the order of the number that the pattern captures. */
async function listVersions(fs: FileSystem, directory: string, pattern: RegExp): Promise<string[]> {
  const found: { version: number; path: string }[] = []
  for await (const { name } of await fs.opendir(directory, { bufferSize: 32 })) {
    const version = pattern.exec(name)?.[1]
    if (version !== undefined) found.push({ version: Number(version), path: join(directory, name) })
  }
  return found.sort((left, right) => left.version - right.version).map(({ path }) => path)
}

async function readText(fs: FileSystem, path: string): Promise<string> {
  const { size } = await fs.stat(path)
  if (size === 0 || size > maxMetadataBytes) throw new RangeError(`${path} has ${size} bytes`)
  const bytes = Buffer.alloc(size)
  const file = await fs.open(path, constants.O_RDONLY)
  try {
    for (let at = 0; at < size;) {
      const { bytesRead } = await file.read(bytes, at, size - at, at)
      if (bytesRead === 0) throw new RangeError(`${path} was truncated`)
      at += bytesRead
    }
  } finally {
    await file.close()
  }
  return bytes.toString()
}
