/**
 * Plans the splits of files. Small files are grouped into one split, and large files are divided between records.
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
import { stat } from 'node:fs/promises'
import { InvalidArgumentError } from '../../base/errors.js'
import { forOwnJobs, type JobStorageOptions } from '../../base/urls.js'
import type { CsvOptions, InputFormat } from '../api/input.js'
import { limits, maxLatestFiles } from '../api/limits.js'
import { chooseFormat, detectFormat, detectionBytes } from '../formats/detect-format.js'
import { maxRecordBytes } from '../formats/long-line.js'
import type { FilePiece } from '../formats/preamble.js'
import { checkScheme, ObjectAccess } from '../objects/object-access.js'
import { TimeSlice } from '../util/time-slice.js'
import { unreadable } from './file-access.js'
import type { FileSource, FileState } from './file-sources.js'
import { listInput } from './list-input.js'
import { ObjectFiles } from './object-files.js'
import { OpenFile } from './open-file.js'
import { FilesSplit, type Piece } from './split-files.js'
import { checkTaskCount, type InputPlan, type LatestFile, type PlanOptions } from './splits.js'
import { needsSpool, spool } from './spool.js'

/** What the caller has said about the files, in place of guesses. */
export interface ReadingOptions {
  readonly encoding?: string | undefined
  readonly csv?: CsvOptions | undefined
  readonly inputFormat?: InputFormat | undefined
}

export interface FileOptions extends ReadingOptions {
  /** The directory for temporary files. */
  readonly directory: string
  /** The most recently modified files in the plan of an earlier coordinator. */
  readonly latest?: readonly LatestFile[] | undefined
  readonly stream?: FileSource['stream']
  /** The directory to which relative paths refer, if it is not the working directory. */
  readonly cwd?: string | undefined
  readonly jobStorage?: JobStorageOptions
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
  checkReadingOptions(options, fileOptions)
  for (const path of paths) checkScheme(path, 'input')
  const { stream, cwd, inputFormat, jobStorage = forOwnJobs() } = fileOptions
  const access = new ObjectAccess(jobStorage)
  const open = (origin: string) => new ObjectFiles(access, origin, options.signal)
  const files = await listInput(paths, { ...options, open, stream, cwd, inputFormat, output: outputDirectory })
  for (const { index, size, modifiedMs } of fileOptions.latest ?? []) {
    const file = files[index]
    // The digest later verifies that it is the same file.
    if (file !== undefined && file.size > size) files[index] = { ...file, size, modifiedMs }
  }
  const fingerprint = await fingerprintOf(files)
  const groups = new PieceGroups<Piece>(files.length, options)
  const slice = new TimeSlice()
  for (const found of files) {
    const file = (await mustSpool(found, options, fileOptions)) ? await spooled(found, options, fileOptions) : found
    for await (const piece of divideFile(file, options, fileOptions)) groups.add({ file, ...piece })
    if (slice.isExpired) await slice.next()
    options.signal.throwIfAborted()
  }
  const splits = groups.all.map((pieces) => new FilesSplit(pieces))
  return { splits, source: fingerprint, divide: async () => [], close: async () => {} }
}

/** Groups consecutive pieces. Each group is one split. */
export class PieceGroups<Member extends Pick<Piece, 'length'>> {
  readonly all: Member[][] = []
  readonly #options: PlanOptions
  readonly #maxPieces: number
  #bytes = 0

  /** `fileCount` is the number of files in the whole input. */
  constructor(fileCount: number, options: PlanOptions) {
    this.#options = options
    this.#maxPieces = Math.min(Math.max(Math.ceil(fileCount / targetSplits), minSplitFiles), limits.maxSplitFiles)
  }

  add(piece: Member): void {
    const isTooLarge = this.#bytes > 0 && this.#bytes + piece.length > this.#options.splitBytes
    if (this.all.length === 0 || this.all.at(-1)!.length === this.#maxPieces || isTooLarge) {
      checkTaskCount(this.all.push([]), this.#options)
      this.#bytes = 0
    }
    this.all.at(-1)!.push(piece)
    this.#bytes += piece.length
  }
}

/** Returns a fingerprint that distinguishes these files from other files and from later versions of themselves. */
export async function fingerprintOf(
  files: readonly FileState[],
): Promise<NonNullable<InputPlan['source']> & { readonly digest: Buffer }> {
  const hash = createHash('sha256')
  const slice = new TimeSlice()
  const latest: LatestFile[] = []
  const keepLatest = () => latest.sort((left, right) => right.modifiedMs - left.modifiedMs).splice(maxLatestFiles)
  let count = 0
  for (const { path, size, modifiedMs, inode, etag } of files) {
    if (slice.isExpired) await slice.next()
    hash.update(`${path}\0${size} ${modifiedMs} ${etag ?? inode}\n`)
    if (latest.push({ index: count++, size, modifiedMs }) === 2 * maxLatestFiles) keepLatest()
  }
  keepLatest()
  return { digest: hash.digest(), latest, isLasting: !files.some(({ isReadOnce }) => isReadOnce) }
}

/** Whether a file has to be copied by `spooled` before it can be divided. */
export function mustSpool(file: FileState, options: PlanOptions, fileOptions: ReadingOptions): Promise<boolean> {
  const reading = { encoding: fileOptions.encoding, needsPreamble: needsPreamble(fileOptions) }
  return needsSpool(file, options, reading).catch((cause) => unreadable(file.path, cause))
}

export async function spooled(file: FileState, options: PlanOptions, fileOptions: FileOptions): Promise<FileState> {
  const { path } = file
  const copy = await spool(file, options, fileOptions.directory, fileOptions.encoding).catch((cause) =>
    unreadable(path, cause),
  )
  const { size, mtimeMs, ino } = await stat(copy)
  return { path, copy, size, modifiedMs: mtimeMs, inode: ino }
}

/** The caller's options reach a task only through a preamble, so even a small file then needs one. */
function needsPreamble({ csv, inputFormat }: ReadingOptions): boolean {
  return csv !== undefined || inputFormat !== undefined
}

/** Divides a file into pieces at record boundaries. */
export async function* divideFile(
  state: FileState,
  options: PlanOptions,
  fileOptions: ReadingOptions,
): AsyncGenerator<FilePiece> {
  const { splitBytes, records, signal } = options
  // A task detects the format of a small file itself, so the planner does not have to open it.
  const isSmall = state.size <= splitBytes && !needsPreamble(fileOptions)
  if (isSmall || state.size === 0 || records === 'whole') return yield { start: 0, length: state.size }
  yield* OpenFile.use(state, signal, async function* (file) {
    for await (const piece of divideRecords(file, options, fileOptions)) {
      if (piece.length <= maxRecordBytes) yield piece
      else yield* await (await import('./large-piece.js')).withoutLongLine(file, piece, options)
    }
  })
}

async function* divideRecords(
  file: OpenFile,
  options: PlanOptions,
  fileOptions: ReadingOptions,
): AsyncGenerator<FilePiece> {
  const { splitBytes, records } = options
  if (records === 'lines') return yield* divideLines(file, splitBytes)
  const format = chooseFormat(detectFormat(await file.read(0, detectionBytes), file.path), records, fileOptions)
  if (format === 'csv') return yield* (await import('./divide-csv.js')).divideCsv(file, options, fileOptions.csv)
  if (format === 'parquet') return yield* await (await import('./divide-parquet.js')).divideParquet(file, splitBytes)
  yield* (await import('./divide-json.js')).divideJson(file, options, format === 'jsonl')
}

async function* divideLines(file: OpenFile, splitBytes: number): AsyncGenerator<FilePiece> {
  for (let start = 0, end = 0; start < file.size; start = end) {
    end = await file.afterLineEnd(start + splitBytes - 1)
    yield { start, length: end - start }
  }
}

/** Rejects the options that do not apply to the job. */
export function checkReadingOptions({ records }: PlanOptions, { csv = {}, inputFormat }: ReadingOptions): void {
  const names = Object.keys(csv).filter((name) => csv[name as keyof CsvOptions] !== undefined)
  if (names.length > 0 && records !== 'csv')
    throw new InvalidArgumentError(`\`${names[0]}\` applies only to jobs whose input is 'csv' or 'auto'`)
  if (inputFormat !== undefined && (records === 'lines' || records === 'whole'))
    throw new InvalidArgumentError(
      "`inputFormat` applies only to jobs whose input is 'csv', 'json', 'parquet' or 'auto'",
    )
}
