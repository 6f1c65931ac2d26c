/**
 * Plans the splits of files: small files together in one split, large ones cut at line ends.
 *
 * Invariants:
 * 1. A file is cut only behind the end of a record, and not at all when records are whole files.
 * 2. A split has so few files that many small ones make many splits, for all workers.
 * 3. A file that is not what it was when the job was planned ends the job with `INPUT_CHANGED`, as no two tasks may see
 *    different inputs. One that has only grown is read up to the size that it had.
 * 4. What cannot be read twice, or cannot be cut as it lies there, is written to a temporary file first.
 * 5. However many files there are, the event loop is never held for long.
 */
import { createHash } from 'node:crypto'
import { createReadStream, type Stats } from 'node:fs'
import { type FileHandle, lstat, open, opendir, realpath, stat } from 'node:fs/promises'
import { isAbsolute, join, relative, resolve, sep } from 'node:path'
import { InvalidArgumentError, messageOf } from '../../base/errors.js'
import type { CsvOptions } from '../api/input.js'
import { limits, maxLatestFiles } from '../api/limits.js'
import { isJson } from '../formats/entries.js'
import { compareTextByBytes } from '../util/key-order.js'
import { Turn } from '../util/time-slice.js'
import { expandPattern, type FileSource, isLeftOut, needsSpool, readHead, spool } from './file-sources.js'
import { headerOf, isAsPlanned, type SplitFiles } from './split-files.js'
import type { HeldSplit, InputPlan, LatestFile, PlanOptions } from './splits.js'

interface FileState extends FileSource {
  readonly size: number
  readonly modifiedMs: number
  /** Tells a file that has grown from another one in its place. */
  readonly inode: number
}

/** Part of a file, as one entry of a split. */
interface Piece {
  readonly file: FileState
  readonly start: number
  readonly length: number
  /** What is to stand before it: the header of a CSV file that was cut. */
  readonly header?: Uint8Array | undefined
}

export interface FileOptions {
  /** For what is written to temporary files. */
  readonly folder: string
  readonly encoding?: string | undefined
  readonly csv?: CsvOptions | undefined
  /** Of the plan that an earlier coordinator has made. */
  readonly latest?: readonly LatestFile[] | undefined
  readonly stream?: FileSource['stream']
}

/** An input is to make so many splits, if that leaves each of them this many files, or brings it to the most. */
const wantedSplits = 16
const leastSplitFiles = 16
/** Names of a folder that are read, or sorted, at once. */
const namesAtOnce = 2000
/** Files of a folder whose state is asked for at once. */
const statesAtOnce = 32

/** Walks the paths, and refuses those inside `outputFolder`: a job must not read what it writes. */
export async function planFiles(
  paths: readonly string[],
  outputFolder: string | undefined,
  options: PlanOptions,
  reading: FileOptions,
): Promise<InputPlan> {
  if (reading.csv !== undefined && options.records !== 'csv')
    throw new InvalidArgumentError("`separator`, `headerLine` and `columns` are for jobs with `input: 'csv'`")
  const files: FileState[] = []
  if (reading.stream !== undefined) files.push(streamed({ path: nameOf(reading.stream), stream: reading.stream }))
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
    await collect(path, state, files, options.signal, followLink)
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
  for (const { index, size, modifiedMs } of reading.latest ?? []) {
    const file = files[index]
    // Whether it is the same file, the digest says.
    if (file !== undefined && file.size > size) files[index] = { ...file, size, modifiedMs }
  }
  const source = await stateOf(files)
  const splitFiles = Math.min(Math.max(Math.ceil(files.length / wantedSplits), leastSplitFiles), limits.maxSplitFiles)
  const splits: HeldSplit[] = []
  let pieces: Piece[] = []
  let bytes = 0
  const close = (): void => {
    if (pieces.length === 0) return
    splits.push(new FilesSplit(pieces))
    pieces = []
    bytes = 0
    if (splits.length > options.maxTasks) {
      throw new InvalidArgumentError(
        `the input makes more than ${options.maxTasks} tasks: choose larger splitBytes`,
        'TOO_MANY_TASKS',
      )
    }
  }
  const turn = new Turn()
  for (const found of files) {
    const isSpooled = await needsSpool(found, options, reading).catch((cause) => unreadable(found.path, cause))
    const file = isSpooled ? await spooled(found, options, reading) : found
    for await (const piece of cut(file, options, reading.csv)) {
      if (pieces.length === splitFiles || (bytes > 0 && bytes + piece.length > options.splitBytes)) close()
      pieces.push(piece)
      bytes += piece.length
    }
    if (turn.isOver) await turn.next()
    options.signal.throwIfAborted()
  }
  close()
  return { splits, source, divide: async () => [], close: async () => {} }
}

/** What tells these files from others, and from what they become. */
export async function stateOf(files: readonly FileState[]): Promise<NonNullable<InputPlan['source']>> {
  const hash = createHash('sha256')
  const turn = new Turn()
  const latest: LatestFile[] = []
  const keepLatest = () => latest.sort((one, other) => other.modifiedMs - one.modifiedMs).splice(maxLatestFiles)
  let count = 0
  for (const { path, size, modifiedMs, inode } of files) {
    if (turn.isOver) await turn.next()
    hash.update(`${path}\0${size} ${modifiedMs} ${inode}\n`)
    if (latest.push({ index: count++, size, modifiedMs }) === 2 * maxLatestFiles) keepLatest()
  }
  keepLatest()
  return { digest: hash.digest(), latest, isLasting: !files.some(({ isReadOnce }) => isReadOnce) }
}

function unreadable(path: string, cause: unknown): never {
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

async function spooled(file: FileState, options: PlanOptions, reading: FileOptions): Promise<FileState> {
  const { path } = file
  const copy = await spool(file, options, reading).catch((cause) => unreadable(path, cause))
  const { size, mtimeMs, ino } = await stat(copy)
  return { path, copy, size, modifiedMs: mtimeMs, inode: ino }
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

/** Cuts a file behind ends of records. */
async function* cut(file: FileState, options: PlanOptions, csv: CsvOptions | undefined): AsyncGenerator<Piece> {
  const { splitBytes, records } = options
  const isSmall = file.size <= splitBytes && csv === undefined
  if (isSmall || records === 'whole' || (records === 'json-file' && (await isOneJsonValue(file)))) {
    checkSize(file, file.size)
    yield { file, start: 0, length: file.size }
    return
  }
  const handle = await open(file.copy ?? file.path, 'r')
  try {
    if (records === 'csv') {
      const { cutCsv } = await import('../formats/csv.js')
      for await (const piece of cutCsv(handle, file, splitBytes, csv)) {
        checkSize(file, piece.length)
        yield { file, ...piece }
      }
      return
    }
    for (let start = 0; start < file.size; ) {
      let end = await afterNextLineEnd(handle, start + splitBytes - 1, file.size)
      // A first piece of one line would be read as a file that is one array.
      if (start === 0 && records === 'json-file') end = await afterNextLineEnd(handle, end, file.size)
      yield { file, start, length: end - start }
      start = end
    }
  } finally {
    await handle.close()
  }
}

/** A file that is one JSON array or object over many lines, and not JSON Lines. */
async function isOneJsonValue(file: FileState): Promise<boolean> {
  const [first = '', second = ''] = (await readHead(file.copy ?? file.path)).toString().trimStart().split('\n', 2)
  return first.trimEnd() === '{' || (first.startsWith('[') && !(isJson(first) && second !== ''))
}

function checkSize(file: FileState, length: number): void {
  if (length <= limits.maxSplitBytes - 1024 * 1024) return
  throw new InvalidArgumentError(
    `${file.path} has a record of more than ${limits.maxSplitBytes - 1024 * 1024} bytes`,
    'RECORD_TOO_LARGE',
  )
}

async function afterNextLineEnd(handle: FileHandle, from: number, size: number): Promise<number> {
  for (let at = from; at < size; ) {
    // Small at first: most lines are, and a large input has thousands of cuts before any garbage is collected.
    const window = Buffer.allocUnsafe(at === from ? 1024 : 64 * 1024)
    const { bytesRead } = await handle.read(window, 0, window.length, at)
    if (bytesRead === 0) break
    const found = window.subarray(0, bytesRead).indexOf(10)
    if (found >= 0) return Math.min(at + found + 1, size)
    at += bytesRead
  }
  return size
}

/** Files that are read at a time. */
const filesAtOnce = 16

class FilesSplit implements HeldSplit {
  readonly kind = 'held'
  readonly length: number
  readonly #pieces: readonly Piece[]
  readonly #heads: readonly Uint8Array[]
  /** Where each piece's entry begins, in bytes of the split. */
  readonly #starts: readonly number[]

  constructor(pieces: readonly Piece[]) {
    this.#pieces = pieces
    this.#heads = pieces.map(({ file, start, length, header }) => headerOf({ path: file.path, start, length, header }))
    let length = 0
    this.#starts = pieces.map((piece, index) => {
      const start = length
      length += (this.#heads[index] as Uint8Array).length + piece.length
      return start
    })
    this.length = length
  }

  async read(offset: number, length: number): Promise<Uint8Array> {
    const result = new Uint8Array(length)
    const end = offset + length
    const reads: (() => Promise<void>)[] = []
    for (let index = this.#pieceAt(offset); index < this.#pieces.length; index++) {
      const piece = this.#pieces[index] as Piece
      const at = this.#starts[index] as number
      if (at >= end) break
      const header = this.#heads[index] as Uint8Array
      const contentAt = at + header.length
      const pieceEnd = contentAt + piece.length
      if (offset < contentAt) {
        const from = Math.max(offset, at)
        result.set(header.subarray(from - at, Math.min(end, contentAt) - at), from - offset)
      }
      if (offset < pieceEnd && end > contentAt) {
        const from = Math.max(offset, contentAt)
        const into = result.subarray(from - offset, Math.min(end, pieceEnd) - offset)
        reads.push(() => readPiece(piece, into, piece.start + from - contentAt))
      }
    }
    for (let at = 0; at < reads.length; at += filesAtOnce)
      await Promise.all(reads.slice(at, at + filesAtOnce).map((read) => read()))
    return result
  }

  /** The last piece that begins at or before a place. */
  #pieceAt(offset: number): number {
    let low = 0
    for (let high = this.#starts.length; high - low > 1; ) {
      const middle = (low + high) >> 1
      if ((this.#starts[middle] as number) <= offset) low = middle
      else high = middle
    }
    return low
  }

  files(): SplitFiles['pieces'] {
    return this.#pieces.map(({ file, start, length, header }) => {
      const { path, copy, size, modifiedMs, inode } = file
      const at = copy === undefined && isAbsolute(path) ? undefined : resolve(copy ?? path)
      return { path, at, header, start, length, size, modifiedMs, inode }
    })
  }

  async linesBefore(path: string, offset: number): Promise<number> {
    const file = this.#pieces.find((piece) => piece.file.path === path)?.file
    if (file === undefined) throw new Error(`${path} is not in this split`)
    let lines = 0
    const bytes = createReadStream(file.copy ?? path, { end: offset - 1 })
    for await (const piece of bytes as AsyncIterable<Buffer>)
      for (let at = piece.indexOf(10); at >= 0; at = piece.indexOf(10, at + 1)) lines++
    return lines
  }
}

async function readPiece({ file }: Piece, into: Uint8Array, position: number): Promise<void> {
  if (into.length === 0) return
  const changed = (cause?: unknown): never => {
    throw new InvalidArgumentError(`the input ${file.path} changed while the job was running`, 'INPUT_CHANGED', {
      cause,
    })
  }
  const handle = await open(file.copy ?? file.path, 'r').catch(changed)
  try {
    if (!isAsPlanned(file, await handle.stat())) changed()
    for (let done = 0; done < into.length; ) {
      const { bytesRead } = await handle.read(into, done, into.length - done, position + done)
      if (bytesRead === 0) changed()
      done += bytesRead
    }
  } finally {
    await handle.close()
  }
}
