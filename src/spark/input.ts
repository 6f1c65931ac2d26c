/**
 * Lists the input files of a job on Spark, and distributes files and splits over Spark's tasks.
 *
 * Invariant: a path is local, whatever Hadoop's default file system is. Only a URL is read through Hadoop.
 */
import { resolve } from 'node:path'
import { InvalidArgumentError } from '../base/errors.js'
import type { RecordKind } from '../mapreduce/api/data-formats.js'
import type { InputFormat } from '../mapreduce/api/input.js'
import type { FileState } from '../mapreduce/plan/file-sources.js'
import { listInput } from '../mapreduce/plan/list-input.js'
import type { Channel } from './channel.js'
import { HadoopFiles } from './hadoop-files.js'

/** As in Spark SQL, a task reads up to this much, and less if that would leave cores idle. */
const maxTaskBytes = 128 * 1024 * 1024
/** Opening a file counts as reading this much, so that many small files are spread over the tasks. */
export const fileCostBytes = 64 * 1024

/** @throws InvalidArgumentError `INPUT_UNREADABLE` */
export async function listForExecutors(
  channel: Channel,
  paths: readonly string[],
  reading: { readonly records: RecordKind; readonly inputFormat: InputFormat | undefined },
  signal: AbortSignal,
): Promise<FileState[]> {
  const files = await listInput(paths, { ...reading, signal, open: (origin) => new HadoopFiles(channel, origin) })
  return files.map(({ fileSystem, copy: _copy, ...file }) => {
    if (file.isReadOnce)
      throw new InvalidArgumentError(
        `Spark's executors cannot read ${file.path}, which is a pipe or a device: save it to a file`,
        'INPUT_UNREADABLE',
      )
    return fileSystem === undefined ? { ...file, copy: resolve(file.path) } : file
  })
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
