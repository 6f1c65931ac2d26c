/**
 * Lists an input whose paths may be URLs.
 *
 * Invariants:
 * 1. A file keeps the name that the user gave it, because that is the key of its records. A FileSystem sees only the
 *    path within a URL, because the functions of `node:path` would damage the rest.
 * 2. Of a job's output on S3, a directory or pattern leads only to the parts that count.
 */
import { posix, resolve, sep } from 'node:path'
import { text } from 'node:stream/consumers'
import { InvalidArgumentError } from '../../base/errors.js'
import { isUrl, originOf } from '../../base/urls.js'
import type { RecordKind } from '../api/data-formats.js'
import type { InputFormat } from '../api/input.js'
import { isBelow } from '../objects/object-access.js'
import { parseObjectName } from '../objects/output-names.js'
import { parseSuccess, successName } from '../output/output-directory.js'
import { isMissing, unreadable } from './file-access.js'
import { cyclicInput, type FileSource, type FileState, listFiles } from './file-sources.js'
import { chunksOf, type FileSystem, localFilesFrom } from './file-system.js'
import { checkTables } from './file-tables.js'

interface ListOptions {
  readonly records: RecordKind
  readonly inputFormat?: InputFormat | undefined
  readonly signal: AbortSignal
  /** Opens the file system of a scheme and authority, such as `s3://bucket`. */
  readonly open: (origin: string) => FileSystem
  readonly stream?: FileSource['stream']
  /** The path or URL of the job's output, which must hold none of the files. */
  readonly output?: string | undefined
  /** The directory to which relative paths refer, if it is not the working directory. */
  readonly cwd?: string | undefined
}

/** @throws InvalidArgumentError `INPUT_UNREADABLE`, `CYCLIC_INPUT` */
export async function listInput(paths: readonly string[], options: ListOptions): Promise<FileState[]> {
  // Local paths are listed together if possible, because that decides which symbolic links are followed.
  if (!paths.some(originOf)) return listLocal(paths, options)
  const lists: FileState[][] = []
  for (const path of paths) lists.push(await (originOf(path) ? listUrl(path, options) : listLocal([path], options)))
  return lists.flat()
}

async function listLocal(paths: readonly string[], options: ListOptions): Promise<FileState[]> {
  const { stream, output, signal, cwd } = options
  const fileSystem = cwd === undefined ? undefined : localFilesFrom(cwd)
  const files = await listFiles(paths, stream, isUrl(output) ? undefined : output, signal, fileSystem)
  await checkTables(files, paths, options, fileSystem)
  return cwd === undefined ? files : files.map((file) => ({ ...file, copy: resolve(cwd, file.path) }))
}

async function listUrl(url: string, options: ListOptions): Promise<FileState[]> {
  const { open, signal, output } = options
  const origin = originOf(url)!
  const fileSystem = open(origin)
  const named = url.slice(origin.length) || '/'
  const manifests = new Map<string, Promise<Set<string> | undefined>>()
  const files: FileState[] = []
  try {
    const listed = await listFiles([named], undefined, undefined, signal, fileSystem)
    await checkTables(listed, [named], options, fileSystem)
    for (const file of listed) {
      const path = file.path.replaceAll(sep, '/')
      const { dir, base } = posix.parse(path)
      const isOwnOutput = output !== undefined && isBelow(output, origin + path)
      if (path !== named && parseObjectName(base)?.isPart) {
        const committed = await manifests.getOrInsertComputed(dir, () => committedParts(fileSystem, dir))
        // After a takeover, the job's own output may hold unfinished parts.
        if (!committed && !isOwnOutput) unreadable(dir, new Error('the job that writes it has not succeeded'))
        if (!committed?.has(base)) continue
      }
      if (isOwnOutput) throw cyclicInput(path)
      files.push({ ...file, path: origin + path, copy: path, fileSystem })
    }
  } catch (cause) {
    if (!(cause instanceof InvalidArgumentError)) throw cause
    // The file system knows only the paths below its origin.
    throw new InvalidArgumentError(`${cause.message} (while listing ${url})`, cause.code, { cause })
  }
  return files
}

/** Returns the names that `_SUCCESS` lists, or undefined if there is none. Throws if one of them is missing. */
async function committedParts(fileSystem: FileSystem, directory: string): Promise<Set<string> | undefined> {
  const path = posix.join(directory, successName)
  const success = await text(chunksOf({ path, fileSystem })).then(parseSuccess, (cause) =>
    isMissing(path, cause) ? undefined : unreadable(path, cause),
  )
  const names = success?.files.map(({ name }) => name)
  for (const part of names?.map((name) => posix.join(directory, name)) ?? [])
    await fileSystem.stat(part).catch((cause) => unreadable(part, cause))
  return names && new Set(names)
}
