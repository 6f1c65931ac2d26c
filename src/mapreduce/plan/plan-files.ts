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
import { type FileHandle, open, stat } from 'node:fs/promises'
import { InvalidArgumentError } from '../../base/errors.js'
import type { CsvOptions } from '../api/input.js'
import { limits, maxLatestFiles } from '../api/limits.js'
import { isJson } from '../formats/entries.js'
import { Turn } from '../util/time-slice.js'
import { type FileSource, type FileState, listFiles, unreadable } from './file-sources.js'
import { FilesSplit, type Piece } from './split-files.js'
import { checkTaskCount, type HeldSplit, type InputPlan, type LatestFile, type PlanOptions } from './splits.js'
import { needsSpool, readHead, spool } from './spool.js'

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

/** Walks the paths, and refuses those inside `outputFolder`: a job must not read what it writes. */
export async function planFiles(
  paths: readonly string[],
  outputFolder: string | undefined,
  options: PlanOptions,
  reading: FileOptions,
): Promise<InputPlan> {
  if (reading.csv !== undefined && options.records !== 'csv')
    throw new InvalidArgumentError("`separator`, `headerLine` and `columns` are for jobs with `input: 'csv'`")
  const files = await listFiles(paths, reading.stream, outputFolder, options.signal)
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
    checkTaskCount(splits.length, options)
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

async function spooled(file: FileState, options: PlanOptions, reading: FileOptions): Promise<FileState> {
  const { path } = file
  const copy = await spool(file, options, reading).catch((cause) => unreadable(path, cause))
  const { size, mtimeMs, ino } = await stat(copy)
  return { path, copy, size, modifiedMs: mtimeMs, inode: ino }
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
