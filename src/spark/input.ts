/**
 * Lists the input files of a job on Spark, and distributes files and splits over Spark's tasks.
 *
 * Invariants:
 * 1. A path is local, whatever Hadoop's default file system is. Only a URL is read through Hadoop.
 * 2. A file keeps the name that the user gave it, because that is the key of its records.
 */
import { resolve } from 'node:path'
import { InvalidArgumentError } from '../base/errors.js'
import type { RecordKind } from '../mapreduce/api/data-formats.js'
import { type FileState, listFiles } from '../mapreduce/plan/file-sources.js'
import { checkTables } from '../mapreduce/plan/file-tables.js'
import type { Channel } from './channel.js'
import { HadoopFiles, originOf } from './hadoop-files.js'

/** As in Spark SQL, a task reads up to this much, and less if that would leave cores idle. */
const maxTaskBytes = 128 * 1024 * 1024
/** Opening a file counts as reading this much, so that many small files are spread over the tasks. */
export const fileCostBytes = 64 * 1024

/** @throws InvalidArgumentError `INPUT_UNREADABLE` */
export async function listInput(
  channel: Channel,
  paths: readonly string[],
  records: RecordKind,
  signal: AbortSignal,
): Promise<FileState[]> {
  const files: FileState[] = []
  // Local paths are listed together if possible, because that decides which symbolic links are followed.
  for (const group of paths.some(originOf) ? paths.map((path) => [path]) : [paths]) {
    const origin = originOf(group[0]!)
    const fileSystem = origin === undefined ? undefined : new HadoopFiles(channel, origin)
    const inside = (path: string): string => (origin === undefined ? path : path.slice(origin.length) || '/')
    const listed = await listFiles(group.map(inside), undefined, undefined, signal, fileSystem).catch((cause) => {
      if (origin === undefined || !(cause instanceof InvalidArgumentError)) throw cause
      throw new InvalidArgumentError(
        cause.message.replace(' /', () => ` ${origin}/`),
        cause.code,
        { cause },
      )
    })
    await checkTables(listed, group.map(inside), records, fileSystem)
    for (const file of listed) {
      if (file.isReadOnce)
        throw new InvalidArgumentError(
          `Spark's executors cannot read ${file.path}, which is a pipe or a device: save it to a file`,
          'INPUT_UNREADABLE',
        )
      files.push(origin === undefined ? { ...file, copy: resolve(file.path) } : { ...file, path: origin + file.path })
    }
  }
  return files
}

/** Divides items into the inputs of Spark tasks, in order. */
export function toTasks<Item>(items: readonly Item[], bytesOf: (item: Item) => number, parallelism: number): Item[][] {
  const total = items.reduce((sum, item) => sum + bytesOf(item), 0)
  const taskBytes = total / Math.max(parallelism, Math.ceil(total / maxTaskBytes))
  const tasks: Item[][] = []
  let before = 0
  let last = -1
  for (const item of items) {
    const task = Math.floor((before + bytesOf(item) / 2) / taskBytes)
    if (task !== last) tasks.push([])
    tasks.at(-1)!.push(item)
    before += bytesOf(item)
    last = task
  }
  return tasks
}
