/**
 * FileSystem is the part of `node:fs/promises` through which input files are listed and read. A job on Spark supplies
 * Hadoop's file systems instead, so that the same code matches patterns and divides files there.
 *
 * Invariant: a path that does not exist is reported with the code `ENOENT`.
 */
import * as fs from 'node:fs/promises'

export interface FileKind {
  isFile(): boolean
  isDirectory(): boolean
  isSymbolicLink(): boolean
}

export interface DirectoryEntry extends FileKind {
  readonly name: string
}

export interface FileStats extends FileKind {
  readonly size: number
  readonly mtimeMs: number
  readonly ino: number
}

export interface ReadHandle {
  stat(): Promise<FileStats>
  read(into: Uint8Array, offset: number, length: number, position: number): Promise<{ bytesRead: number }>
  close(): Promise<void>
}

export interface FileSystem {
  stat(path: string): Promise<FileStats>
  lstat(path: string): Promise<FileStats>
  realpath(path: string): Promise<string>
  opendir(
    path: string,
    options: { bufferSize: number },
  ): Promise<AsyncIterable<DirectoryEntry> | Iterable<DirectoryEntry>>
  open(path: string, flags: number): Promise<ReadHandle>
}

export const localFiles: FileSystem = fs

/** Where the bytes of an input file are. */
export interface FileLocation {
  /** The path as the caller knows it. */
  readonly path: string
  /** The path that is read instead, such as that of a temporary file (spool.ts). */
  readonly copy?: string
  /** Default: the local file system. */
  readonly fileSystem?: FileSystem
}

/** Files are opened without blocking, so that a path that is a pipe on this node cannot hang the thread. */
export const readOnly = fs.constants.O_RDONLY | (fs.constants.O_NONBLOCK ?? 0)

export function openFile({ path, copy, fileSystem = localFiles }: FileLocation): Promise<ReadHandle> {
  return fileSystem.open(copy ?? path, readOnly)
}

export function statFile({ path, copy, fileSystem = localFiles }: FileLocation): Promise<FileStats> {
  return fileSystem.stat(copy ?? path)
}

const chunkBytes = 64 * 1024

/** Yields the first `size` bytes of a file, or all of them. */
export async function* chunksOf(file: FileLocation, size = Number.POSITIVE_INFINITY): AsyncGenerator<Buffer> {
  const handle = await openFile(file)
  try {
    for (let position = 0; position < size; ) {
      const chunk = Buffer.allocUnsafe(Math.min(chunkBytes, size - position))
      const { bytesRead } = await handle.read(chunk, 0, chunk.length, position)
      if (bytesRead === 0) return
      position += bytesRead
      yield chunk.subarray(0, bytesRead)
    }
  } finally {
    await handle.close()
  }
}
