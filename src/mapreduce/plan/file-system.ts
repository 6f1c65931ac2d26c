/**
 * FileSystem is the part of `node:fs/promises` through which input files are listed and read. S3 and Hadoop's file
 * systems implement it too, so that the same code matches patterns and divides files there.
 *
 * Invariant: a path that does not exist is reported with the code `ENOENT`.
 */

import * as fs from 'node:fs/promises'
import { resolve } from 'node:path'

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
  /** The version of an object on S3. */
  readonly etag?: string
}

/** Describes a `file` or `directory` of a file system without inodes and links. */
export function remoteStats(kind: string, size: number, mtimeMs: number): FileStats {
  const tests = { isFile: () => kind === 'file', isDirectory: () => kind === 'directory', isSymbolicLink: () => false }
  // NaN equals no other inode, so a larger file that has replaced this one is not mistaken for it.
  return { size, mtimeMs, ino: Number.NaN, ...tests }
}

export interface ReadHandle extends AsyncDisposable {
  stat(): Promise<FileStats>
  read(into: Uint8Array, offset: number, length: number, position: number): Promise<{ bytesRead: number }>
}

export interface FileSystem {
  stat(path: string): Promise<FileStats>
  lstat(path: string): Promise<FileStats>
  realpath(path: string): Promise<string>
  opendir(
    path: string,
    options: { bufferSize: number },
  ): Promise<AsyncIterable<DirectoryEntry> | Iterable<DirectoryEntry>>
  /** Lists at least the entries whose names have this start, where that is cheaper than `opendir`. */
  listStartingWith?(path: string, start: string): Promise<DirectoryEntry[]>
  open(path: string, flags: number): Promise<ReadHandle>
}

export const localFiles: FileSystem = fs

/** The local files, as a process with another working directory sees them. */
export const localFilesFrom = (cwd: string): FileSystem => ({
  stat: (path) => fs.stat(resolve(cwd, path)),
  lstat: (path) => fs.lstat(resolve(cwd, path)),
  realpath: (path) => fs.realpath(resolve(cwd, path)),
  opendir: (path, options) => fs.opendir(resolve(cwd, path), options),
  open: (path, flags) => fs.open(resolve(cwd, path), flags),
})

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
  await using handle = await openFile(file)
  for (let position = 0; position < size;) {
    const chunk = Buffer.allocUnsafe(Math.min(chunkBytes, size - position))
    const { bytesRead } = await handle.read(chunk, 0, chunk.length, position)
    if (bytesRead === 0) return
    position += bytesRead
    yield chunk.subarray(0, bytesRead)
  }
}
