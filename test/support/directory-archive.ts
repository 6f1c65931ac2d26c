/**
 * Folders as one compressed file: the journals in data folders are mostly zeros, and LevelDB makes many small files.
 */
import { mkdir, readdir, readFile, writeFile } from 'node:fs/promises'
import { dirname, join, sep } from 'node:path'
import { brotliCompressSync, brotliDecompressSync } from 'node:zlib'

/** All files of a folder, by their paths in it; empty folders are left out. */
export async function packFolder(folder: string): Promise<Buffer> {
  const files: Record<string, string> = {}
  for (const entry of await readdir(folder, { recursive: true, withFileTypes: true })) {
    const path = join(entry.parentPath, entry.name)
    if (entry.isFile())
      files[path.slice(folder.length + 1).replaceAll(sep, '/')] = (await readFile(path)).toString('latin1')
  }
  return brotliCompressSync(JSON.stringify(files))
}

export async function unpackFolder(archive: Uint8Array, folder: string): Promise<void> {
  const files = JSON.parse(brotliDecompressSync(archive).toString()) as Record<string, string>
  for (const [path, content] of Object.entries(files)) {
    await mkdir(dirname(join(folder, path)), { recursive: true })
    await writeFile(join(folder, path), content, 'latin1')
  }
}
