/** Parses `--task-heap`, which `run` and `serve` share. */
import { InvalidArgumentError } from '../../base/errors.js'
import { minTaskHeapBytes } from '../../mapreduce/api/limits.js'

export const taskHeapHelp =
  'the JavaScript heap limit of each task, such as 2G or 800M; default: 512M, if memory allows'

/** Returns the size in bytes, or undefined if the flag is not set. `M`, `MB` and `MiB` all mean 1024 × 1024 bytes. */
export function parseTaskHeap(text: string | undefined, label = '--task-heap'): number | undefined {
  if (text === undefined) return undefined
  const [, number, unit = ''] = /^(\d{1,13}(?:\.\d+)?) ?(?:([kmg])(?:i?b)?)?$/i.exec(text) ?? []
  const bytes = Math.ceil(Number(number) * 1024 ** ['', 'k', 'm', 'g'].indexOf(unit.toLowerCase()))
  if (!Number.isSafeInteger(bytes) || bytes < minTaskHeapBytes)
    throw new InvalidArgumentError(`Expected ${label} to be a size of at least 16M, such as 800M or 2G, got "${text}"`)
  return bytes
}
