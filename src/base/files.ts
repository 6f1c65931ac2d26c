/** File system helpers that several layers share. */
import { open, stat } from 'node:fs/promises'

const isWindows = process.platform === 'win32'

/** Flushes a file's content, or a directory's entries, to disk. */
export async function syncPath(path: string): Promise<void> {
  // Windows can flush only files that are open for writing. NTFS journals directory entries by itself.
  if (isWindows && (await stat(path)).isDirectory()) return
  const handle = await open(path, isWindows ? 'r+' : 'r')
  try {
    await handle.sync()
  } finally {
    await handle.close()
  }
}
