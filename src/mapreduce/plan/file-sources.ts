/**
 * Lists the files of an input: it expands patterns, walks directories and follows symbolic links.
 *
 * Invariants:
 * 1. The files in a directory are listed in byte order of their names, and the files of a pattern in byte order of
 *    their paths, so every node arrives at the same list.
 * 2. A link is not followed if its target is read anyway, or if following it would loop.
 * 3. However many files there are, the event loop is never blocked for long.
 */
import { join, relative, resolve, sep } from 'node:path'
import { InvalidArgumentError } from '../../base/errors.js'
import { compareTextByBytes } from '../util/key-order.js'
import { TimeSlice } from '../util/time-slice.js'
import { isInside, unreadable } from './file-access.js'
import { type FileLocation, type FileStats, type FileSystem, localFiles } from './file-system.js'

export interface FileSource extends FileLocation {
  /** Whether the source is a pipe, a device or a stream, which can be read only once. */
  readonly isReadOnce?: boolean
  /** The stream that is read instead of the path. */
  readonly stream?: AsyncIterable<Uint8Array | string> | undefined
}

export interface FileState extends FileSource {
  readonly size: number
  readonly modifiedMs: number
  /** Distinguishes a file that has grown from a file that has replaced it. */
  readonly inode: number
  /** The version of an object on S3. */
  readonly etag?: string
}

/** The number of directory entries that are read or sorted in one step. */
const namesPerStep = 2000
/** The number of concurrent `lstat` calls in a directory. */
const statConcurrency = 32

/** Whether a file is hidden or is bookkeeping of a job or tool, such as `_SUCCESS` or `_temporary`. */
function isSkipped(name: string): boolean {
  return name.startsWith('.') || name.startsWith('_')
}

/** Returns the files and directories that match a glob pattern, in byte order. A path that exists is not a pattern. */
export async function expandPattern(path: string, signal?: AbortSignal, fs = localFiles): Promise<readonly string[]> {
  if (!/[*?[{]|[+@!]\(/.test(path)) return [path]
  const exists = await fs.lstat(path).then(
    () => true,
    () => false,
  )
  if (exists) return [path]
  const { matchPattern } = await import('./file-patterns.js')
  return sorted(await matchPattern(path, signal, fs), new TimeSlice())
}

/**
 * Lists the files that the paths and patterns stand for, after the stream if there is one.
 * @throws InvalidArgumentError `CYCLIC_INPUT` for a file inside the output directory, `INPUT_UNREADABLE`
 */
export async function listFiles(
  paths: readonly string[],
  stream: FileSource['stream'],
  outputDirectory: string | undefined,
  signal: AbortSignal,
  fs = localFiles,
): Promise<FileState[]> {
  const files: FileState[] = []
  if (stream !== undefined) files.push(streamed({ path: nameOf(stream), stream }))
  const forbidden =
    outputDirectory === undefined ? undefined : await fs.realpath(outputDirectory).catch(() => resolve(outputDirectory))
  const matches: (readonly string[])[] = []
  for (const path of paths) matches.push(await expandPattern(path, signal, fs))
  const roots = matches.flat()
  /** The real paths of everything that is read. It is filled when the first link is found. */
  const visited: string[] = []
  const collectRoot = async (path: string): Promise<void> => {
    const stats = await fs.stat(path).catch((cause) => unreadable(path, cause))
    if (!stats.isFile() && !stats.isDirectory()) {
      // It may have no real path: `<(zcat x.gz)` is an anonymous pipe.
      files.push(streamed({ path }))
      return
    }
    const before = files.length
    await collect(fs, path, stats, files, signal, followLink)
    if (forbidden !== undefined) await rejectInside(fs, forbidden, path, files.slice(before))
  }
  /** Reads the target of a link, unless it is read anyway or would lead into a loop. */
  const followLink = async (path: string): Promise<void> => {
    const target = await fs.realpath(path).catch((cause) => unreadable(path, cause))
    // A pipe has no real path, and no files below it.
    if (visited.length === 0)
      visited.push(...(await Promise.all(roots.map((root) => fs.realpath(root).catch(() => resolve(root))))))
    const isKnown = (directory: string): boolean =>
      isInside(target, directory) ||
      (isInside(directory, target) && !relative(directory, target).split(sep).some(isSkipped))
    if (visited.some(isKnown)) return
    visited.push(target)
    await collectRoot(path)
  }
  for (const [index, found] of matches.entries()) {
    const before = files.length
    for (const path of found) await collectRoot(path)
    if (found[0] === paths[index]) continue
    // A pattern may match both a directory and files inside it.
    const byPath = new Map(files.splice(before).map((file) => [file.path, file]))
    if (byPath.size === 0) throw new InvalidArgumentError(`No file matches ${paths[index]}`, 'INPUT_UNREADABLE')
    for (const path of await sorted([...byPath.keys()], new TimeSlice())) files.push(byPath.get(path) as FileState)
  }
  return files
}

/** Returns the state of a source whose size is not known yet: a pipe, a device or a stream. */
function streamed(source: FileSource): FileState {
  return { ...source, isReadOnce: true, size: 0, modifiedMs: 0, inode: 0 }
}

function nameOf(stream: object): string {
  const { path, fd } = stream as { path?: unknown; fd?: unknown }
  return typeof path === 'string' ? path : fd === 0 ? 'standard input' : 'stream'
}

/** Throws if the real path of any file is inside `directory`. No link below `root` was followed to reach the files. */
async function rejectInside(
  fs: FileSystem,
  directory: string,
  root: string,
  files: readonly FileState[],
): Promise<void> {
  const realRoot = await fs.realpath(root)
  const slice = new TimeSlice()
  for (const { path } of files) {
    if (slice.isExpired) await slice.next()
    if (isInside(directory, join(realRoot, relative(root, path)))) throw cyclicInput(path)
  }
}

export const cyclicInput = (path: string) =>
  new InvalidArgumentError(
    `The input ${path} is inside the output directory: a job cannot read its own output`,
    'CYCLIC_INPUT',
  )

async function collect(
  fs: FileSystem,
  path: string,
  stats: FileStats,
  files: FileState[],
  signal: AbortSignal,
  followLink: (path: string) => Promise<void>,
): Promise<void> {
  signal.throwIfAborted()
  const { size, mtimeMs: modifiedMs, ino: inode, etag } = stats
  if (stats.isFile()) files.push({ path, size, modifiedMs, inode, ...(etag !== undefined && { etag }) })
  else if (stats.isSymbolicLink()) await followLink(path)
  else if (stats.isDirectory()) {
    const names: string[] = []
    try {
      for await (const { name } of await fs.opendir(path, { bufferSize: namesPerStep }))
        if (!isSkipped(name)) names.push(name)
    } catch (cause) {
      unreadable(path, cause)
    }
    const ordered = await sorted(names, new TimeSlice())
    for (let at = 0; at < ordered.length; at += statConcurrency) {
      const children = ordered.slice(at, at + statConcurrency).map((name) => join(path, name))
      const results = await Promise.allSettled(children.map((child) => fs.lstat(child)))
      for (const [index, found] of results.entries()) {
        if (found.status === 'rejected') unreadable(children[index] as string, found.reason)
        await collect(fs, children[index] as string, found.value, files, signal, followLink)
      }
    }
  }
}

/** Sorts names in byte order, with a merge sort that yields to the event loop. */
async function sorted(names: readonly string[], slice: TimeSlice): Promise<readonly string[]> {
  if (slice.isExpired) await slice.next()
  if (names.length <= namesPerStep) return [...names].sort(compareTextByBytes)
  const middle = names.length >>> 1
  const left = await sorted(names.slice(0, middle), slice)
  const right = await sorted(names.slice(middle), slice)
  const merged: string[] = []
  for (let [atLeft, atRight] = [0, 0]; merged.length < names.length;) {
    const isLeft =
      atRight === right.length || (atLeft < left.length && compareTextByBytes(left[atLeft]!, right[atRight]!) <= 0)
    merged.push(isLeft ? left[atLeft++]! : right[atRight++]!)
    if (merged.length % namesPerStep === 0 && slice.isExpired) await slice.next()
  }
  return merged
}
