/**
 * Packs a directory into one compressed file. This keeps fixtures small, because write-ahead logs are mostly zeros and
 * LevelDB creates many small files.
 */
import { mkdir, readdir, readFile, writeFile } from 'node:fs/promises'
import { dirname, join, sep } from 'node:path'
import { brotliCompressSync, brotliDecompressSync, constants } from 'node:zlib'

/** Archives all files by their relative paths. Empty directories are omitted. */
export async function packDirectory(directory: string): Promise<Buffer> {
  const files: Record<string, string> = {}
  for (const entry of await readdir(directory, { recursive: true, withFileTypes: true })) {
    const path = join(entry.parentPath, entry.name)
    if (entry.isFile())
      files[path.slice(directory.length + 1).replaceAll(sep, '/')] = (await readFile(path)).toString('latin1')
  }
  // The default quality takes many times as long, and saves little.
  const params = { [constants.BROTLI_PARAM_QUALITY]: 9, [constants.BROTLI_PARAM_LGWIN]: 24 }
  return brotliCompressSync(JSON.stringify(files), { params })
}

export async function unpackDirectory(archive: Uint8Array, directory: string): Promise<void> {
  const files = JSON.parse(brotliDecompressSync(archive).toString()) as Record<string, string>
  for (const [path, content] of Object.entries(files)) {
    await mkdir(dirname(join(directory, path)), { recursive: true })
    await writeFile(join(directory, path), content, 'latin1')
  }
}
