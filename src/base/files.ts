/** File system helpers that several layers share. */
import { fdatasync, fsync } from 'node:fs'
import { type FileHandle, open, stat } from 'node:fs/promises'

const isWindows = process.platform === 'win32'

/** Flushes a file's content, or a directory's entries, to disk. */
export async function syncPath(path: string): Promise<void> {
  // Windows can flush only files that are open for writing. NTFS journals directory entries by itself.
  if (isWindows && (await stat(path)).isDirectory()) return
  const handle = await open(path, isWindows ? 'r+' : 'r')
  try {
    await syncFile(handle)
  } finally {
    await handle.close()
  }
}

/**
 * Flushes an open file to disk, or with `'data'` only what is needed to read its content. Use it in place of the
 * handle's own `sync` and `datasync`, which throw under Yarn's Plug'n'Play. Keep the handle open until it settles.
 */
export function syncFile({ fd }: FileHandle, scope: 'all' | 'data' = 'all'): Promise<void> {
  const flush = scope === 'data' ? fdatasync : fsync
  return new Promise((resolve, reject) => flush(fd, (error) => (error ? reject(error) : resolve())))
}
