/**
 * Reads inputs that are not regular files.
 *
 * Invariant: on Linux, waiting for the writer of a pipe blocks no thread. A file stream does block one, so it cannot be
 * destroyed, and the process cannot exit, until the writer acts.
 */
import { constants, createReadStream, open } from 'node:fs'
import { stat } from 'node:fs/promises'
import { Socket } from 'node:net'
import type { Readable } from 'node:stream'
import { promisify } from 'node:util'

/** Opens a pipe, a device or `/dev/stdin` for reading. */
export async function openPipe(path: string): Promise<Readable> {
  // Standard input may be a socket, which cannot be opened by name.
  if (path === '/dev/stdin') return process.stdin
  if (process.platform !== 'linux' || !(await stat(path)).isFIFO()) return createReadStream(path)
  const fd = await promisify(open)(path, constants.O_RDONLY | constants.O_NONBLOCK)
  return new Socket({ fd, writable: false })
}
