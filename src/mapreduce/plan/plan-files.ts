/**
 * Plans the splits of files. Small files are grouped into one split, and large files are divided at line endings.
 *
 * Invariants:
 * 1. A file is divided only at the end of a record, and never when each record is a whole file.
 * 2. The number of files in a split is limited, so that many small files make enough splits for all workers.
 * 3. A file that has changed since the job was planned fails the job with `INPUT_CHANGED`, because no two tasks may see
 *    different inputs. A file that has only grown is read up to its planned size.
 * 4. An input that cannot be read twice, or cannot be divided as it is stored, is first copied to a temporary file.
 * 5. However many files there are, the event loop is never blocked for long.
 */
import { createHash } from 'node:crypto'
import { type FileHandle, open, stat } from 'node:fs/promises'
import { InvalidArgumentError } from '../../base/errors.js'
import type { CsvOptions } from '../api/input.js'
import { limits, maxLatestFiles } from '../api/limits.js'
import { isJson } from '../formats/entries.js'
import { TimeSlice } from '../util/time-slice.js'
import { type FileSource, type FileState, listFiles, unreadable } from './file-sources.js'
import { FilesSplit, type Piece } from './split-files.js'
import { checkTaskCount, type HeldSplit, type InputPlan, type LatestFile, type PlanOptions } from './splits.js'
import { needsSpool, readHead, spool } from './spool.js'

export interface FileOptions {
  /** The directory for temporary files. */
  readonly directory: string
  readonly encoding?: string | undefined
  readonly csv?: CsvOptions | undefined
  /** The most recently modified files in the plan of an earlier coordinator. */
  readonly latest?: readonly LatestFile[] | undefined
  readonly stream?: FileSource['stream']
}

/** The files are spread over this many splits, within the lower and upper limits on files per split. */
const targetSplits = 16
const minSplitFiles = 16

/** Plans the splits of the files at `paths`. It rejects files inside `outputDirectory`. */
export async function planFiles(
  paths: readonly string[],
  outputDirectory: string | undefined,
  options: PlanOptions,
  fileOptions: FileOptions,
): Promise<InputPlan> {
  if (fileOptions.csv !== undefined && options.records !== 'csv')
    throw new InvalidArgumentError("`separator`, `headerLine` and `columns` apply only to jobs with `input: 'csv'`")
  const files = await listFiles(paths, fileOptions.stream, outputDirectory, options.signal)
  for (const { index, size, modifiedMs } of fileOptions.latest ?? []) {
    const file = files[index]
    // The digest later verifies that it is the same file.
    if (file !== undefined && file.size > size) files[index] = { ...file, size, modifiedMs }
  }
  const source = await fingerprintOf(files)
  const splitFiles = Math.min(Math.max(Math.ceil(files.length / targetSplits), minSplitFiles), limits.maxSplitFiles)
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
  const slice = new TimeSlice()
  for (const found of files) {
    const isSpooled = await needsSpool(found, options, fileOptions).catch((cause) => unreadable(found.path, cause))
    const file = isSpooled ? await spooled(found, options, fileOptions) : found
    for await (const piece of divideFile(file, options, fileOptions.csv)) {
      if (pieces.length === splitFiles || (bytes > 0 && bytes + piece.length > options.splitBytes)) close()
      pieces.push(piece)
      bytes += piece.length
    }
    if (slice.isExpired) await slice.next()
    options.signal.throwIfAborted()
  }
  close()
  return { splits, source, divide: async () => [], close: async () => {} }
}

/** Returns a fingerprint that distinguishes these files from other files and from later versions of themselves. */
export async function fingerprintOf(files: readonly FileState[]): Promise<NonNullable<InputPlan['source']>> {
  const hash = createHash('sha256')
  const slice = new TimeSlice()
  const latest: LatestFile[] = []
  const keepLatest = () => latest.sort((left, right) => right.modifiedMs - left.modifiedMs).splice(maxLatestFiles)
  let count = 0
  for (const { path, size, modifiedMs, inode } of files) {
    if (slice.isExpired) await slice.next()
    hash.update(`${path}\0${size} ${modifiedMs} ${inode}\n`)
    if (latest.push({ index: count++, size, modifiedMs }) === 2 * maxLatestFiles) keepLatest()
  }
  keepLatest()
  return { digest: hash.digest(), latest, isLasting: !files.some(({ isReadOnce }) => isReadOnce) }
}

async function spooled(file: FileState, options: PlanOptions, fileOptions: FileOptions): Promise<FileState> {
  const { path } = file
  const copy = await spool(file, options, fileOptions.directory, fileOptions.encoding).catch((cause) =>
    unreadable(path, cause),
  )
  const { size, mtimeMs, ino } = await stat(copy)
  return { path, copy, size, modifiedMs: mtimeMs, inode: ino }
}

/** Divides a file into pieces at record boundaries. */
async function* divideFile(file: FileState, options: PlanOptions, csv: CsvOptions | undefined): AsyncGenerator<Piece> {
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
      const { splitCsv: cutCsv } = await import('../formats/csv.js')
      for await (const piece of cutCsv(handle, file, splitBytes, csv)) {
        checkSize(file, piece.length)
        yield { file, ...piece }
      }
      return
    }
    for (let start = 0; start < file.size; ) {
      let end = await afterNextLineEnd(handle, start + splitBytes - 1, file.size)
      // A first piece with only one line could be mistaken for a file that is a single JSON array.
      if (start === 0 && records === 'json-file') end = await afterNextLineEnd(handle, end, file.size)
      yield { file, start, length: end - start }
      start = end
    }
  } finally {
    await handle.close()
  }
}

/** Whether a file is a single JSON array or object over many lines, as opposed to JSON Lines. */
async function isOneJsonValue(file: FileState): Promise<boolean> {
  const [first = '', second = ''] = (await readHead(file.copy ?? file.path)).toString().trimStart().split('\n', 2)
  return first.trimEnd() === '{' || (first.startsWith('[') && !(isJson(first) && second !== ''))
}

function checkSize(file: FileState, length: number): void {
  if (length <= limits.maxSplitBytes - 1024 * 1024) return
  throw new InvalidArgumentError(
    `${file.path} has a record that exceeds the limit of ${limits.maxSplitBytes - 1024 * 1024} bytes`,
    'RECORD_TOO_LARGE',
  )
}

async function afterNextLineEnd(handle: FileHandle, from: number, size: number): Promise<number> {
  for (let at = from; at < size; ) {
    // The first read is small: most lines are short, and a large input allocates thousands of these buffers before any
    // garbage is collected.
    const window = Buffer.allocUnsafe(at === from ? 1024 : 64 * 1024)
    const { bytesRead } = await handle.read(window, 0, window.length, at)
    if (bytesRead === 0) break
    const found = window.subarray(0, bytesRead).indexOf(10)
    if (found >= 0) return Math.min(at + found + 1, size)
    at += bytesRead
  }
  return size
}
