/**
 * Files as they are found: which of them are data, and which have to be written to a temporary file before they can be
 * cut into pieces: pipes and streams, as they can be read once, and large files that are packed or in another encoding.
 *
 * Invariant: a temporary file has the text as UTF-8 with \\n, or the very bytes when records are whole files.
 */
import type { Stats } from 'node:fs'
import { lstat, opendir, realpath, stat } from 'node:fs/promises'
import { isAbsolute, join, relative, resolve, sep } from 'node:path'
import { InvalidArgumentError, messageOf } from '../../base/errors.js'
import { compareTextByBytes } from '../util/key-order.js'
import { Turn } from '../util/time-slice.js'

export interface FileSource {
  /** As the caller knows it. */
  readonly path: string
  /** The temporary file that is read in its place. */
  readonly copy?: string
  /** A pipe, a device or a stream. */
  readonly isReadOnce?: boolean
  /** What is read in its place. */
  readonly stream?: AsyncIterable<Uint8Array | string> | undefined
}

export interface FileState extends FileSource {
  readonly size: number
  readonly modifiedMs: number
  /** Tells a file that has grown from another one in its place. */
  readonly inode: number
}

/** Names of a folder that are read, or sorted, at once. */
const namesAtOnce = 2000
/** Files of a folder whose state is asked for at once. */
const statesAtOnce = 32

/** Hidden files, and those by which jobs and tools keep books: `_SUCCESS`, `_temporary`. */
function isLeftOut(name: string): boolean {
  return name.startsWith('.') || name.startsWith('_')
}

/** The files that a pattern stands for, in byte order; a path that is there stands for itself. */
export async function expandPattern(path: string): Promise<readonly string[]> {
  if (!/[*?[{]/.test(path)) return [path]
  const isThere = await lstat(path).then(
    () => true,
    () => false,
  )
  if (isThere) return [path]
  const { glob } = await import('tinyglobby')
  // The folders before the first wildcard are named, whatever they are called.
  const pattern = path.replaceAll(sep, '/')
  const folder = pattern.slice(0, pattern.lastIndexOf('/', pattern.search(/[*?[{]/)) + 1)
  const rest = pattern.slice(folder.length)
  const hasUnderscore = (names: string) => /(?:^|\/)_/.test(names)
  const found = (await glob(rest, { cwd: resolve(folder), expandDirectories: true }))
    .filter((each) => hasUnderscore(rest) || !hasUnderscore(each))
    .map((each) => join(folder, each))
  if (found.length === 0) throw new InvalidArgumentError(`no file matches ${path}`, 'INPUT_UNREADABLE')
  return found.sort(compareTextByBytes)
}

/**
 * Lists the files that the paths and patterns stand for, after the stream if there is one.
 * @throws InvalidArgumentError `CYCLIC_INPUT` for a file inside the output directory, `INPUT_UNREADABLE`
 */
export async function listFiles(
  paths: readonly string[],
  stream: FileSource['stream'],
  outputFolder: string | undefined,
  signal: AbortSignal,
): Promise<FileState[]> {
  const files: FileState[] = []
  if (stream !== undefined) files.push(streamed({ path: nameOf(stream), stream }))
  const forbidden =
    outputFolder === undefined ? undefined : await realpath(outputFolder).catch(() => resolve(outputFolder))
  const roots = (await Promise.all(paths.map(expandPattern))).flat()
  /** Real paths of what is read, from the first link on. */
  const entered: string[] = []
  const collectRoot = async (path: string): Promise<void> => {
    const state = await stat(path).catch((cause) => unreadable(path, cause))
    if (!state.isFile() && !state.isDirectory()) {
      // It may have no real path: `<(zcat x.gz)` is a pipe without a name.
      files.push(streamed({ path }))
      return
    }
    const before = files.length
    await collect(path, state, files, signal, followLink)
    if (forbidden !== undefined) await refuseInside(forbidden, path, files.slice(before))
  }
  /** What a link leads to is read, unless that happens anyway or would go on in circles. */
  const followLink = async (path: string): Promise<void> => {
    const target = await realpath(path).catch((cause) => unreadable(path, cause))
    // A pipe has no real path, and nothing in it.
    if (entered.length === 0)
      entered.push(...(await Promise.all(roots.map((root) => realpath(root).catch(() => resolve(root))))))
    const isKnown = (folder: string): boolean =>
      isInside(target, folder) || (isInside(folder, target) && !relative(folder, target).split(sep).some(isLeftOut))
    if (entered.some(isKnown)) return
    entered.push(target)
    await collectRoot(path)
  }
  for (const path of roots) await collectRoot(path)
  return files
}

export function unreadable(path: string, cause: unknown): never {
  throw new InvalidArgumentError(`the input ${path} cannot be read: ${messageOf(cause)}`, 'INPUT_UNREADABLE', { cause })
}

/** What has no size yet: a pipe, a device, a stream. */
function streamed(source: FileSource): FileState {
  return { ...source, isReadOnce: true, size: 0, modifiedMs: 0, inode: 0 }
}

function nameOf(stream: object): string {
  const { path, fd } = stream as { path?: unknown; fd?: unknown }
  return typeof path === 'string' ? path : fd === 0 ? 'standard input' : 'stream'
}

function isInside(folder: string, path: string): boolean {
  const inside = relative(folder, path)
  // What is on another drive has no relative path.
  return !isAbsolute(inside) && inside !== '..' && !inside.startsWith(`..${sep}`)
}

/** Refuses files that lie in a folder, by their real paths. Below the root, no link was followed. */
async function refuseInside(folder: string, root: string, files: readonly FileState[]): Promise<void> {
  const realRoot = await realpath(root)
  const turn = new Turn()
  for (const { path } of files) {
    if (turn.isOver) await turn.next()
    if (!isInside(folder, join(realRoot, relative(root, path)))) continue
    throw new InvalidArgumentError(
      `the input ${path} lies in the output folder: a job cannot read what it writes`,
      'CYCLIC_INPUT',
    )
  }
}

async function collect(
  path: string,
  state: Stats,
  files: FileState[],
  signal: AbortSignal,
  followLink: (path: string) => Promise<void>,
): Promise<void> {
  signal.throwIfAborted()
  if (state.isFile()) files.push({ path, size: state.size, modifiedMs: state.mtimeMs, inode: state.ino })
  else if (state.isSymbolicLink()) await followLink(path)
  else if (state.isDirectory()) {
    const names: string[] = []
    const folder = await opendir(path, { bufferSize: namesAtOnce }).catch((cause) => unreadable(path, cause))
    for await (const { name } of folder) if (!isLeftOut(name)) names.push(name)
    const ordered = await sorted(names, new Turn())
    for (let at = 0; at < ordered.length; at += statesAtOnce) {
      const children = ordered.slice(at, at + statesAtOnce).map((name) => join(path, name))
      const states = await Promise.allSettled(children.map((child) => lstat(child)))
      for (const [index, found] of states.entries()) {
        if (found.status === 'rejected') unreadable(children[index] as string, found.reason)
        await collect(children[index] as string, found.value, files, signal, followLink)
      }
    }
  }
}

/** In the order of their bytes. */
async function sorted(names: readonly string[], turn: Turn): Promise<readonly string[]> {
  if (turn.isOver) await turn.next()
  if (names.length <= namesAtOnce) return [...names].sort(compareTextByBytes)
  const middle = names.length >>> 1
  const left = await sorted(names.slice(0, middle), turn)
  const right = await sorted(names.slice(middle), turn)
  const merged: string[] = []
  for (let [atLeft, atRight] = [0, 0]; merged.length < names.length; ) {
    const isLeft =
      atRight === right.length || (atLeft < left.length && compareTextByBytes(left[atLeft]!, right[atRight]!) <= 0)
    merged.push(isLeft ? left[atLeft++]! : right[atRight++]!)
    if (merged.length % namesAtOnce === 0 && turn.isOver) await turn.next()
  }
  return merged
}
