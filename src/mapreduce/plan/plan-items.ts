/**
 * Plans the splits of a list. The items are written to a temporary file as entries, and each split is a range of that
 * file.
 *
 * Invariant: the list is iterated once, and is never in memory as a whole.
 */

import { type FileHandle, mkdir, open } from 'node:fs/promises'
import { join } from 'node:path'
import { isBytes } from '../../base/bytes.js'
import { InvalidArgumentError } from '../../base/errors.js'
import { whenAborted } from '../../base/signals.js'
import { copyBytes } from '../../base/values/byte-builder.js'
import { checkWellFormed } from '../../base/values/value-check.js'
import type { InputItem } from '../api/input.js'
import { limits } from '../api/limits.js'
import { entryHeader } from '../formats/entries.js'
import { TimeSlice } from '../util/time-slice.js'
import { checkTaskCount, type HeldSplit, type InputPlan, type PlanOptions } from './splits.js'

export async function planItems(
  items: Iterable<InputItem> | AsyncIterable<InputItem>,
  directory: string,
  options: PlanOptions,
): Promise<InputPlan> {
  await mkdir(directory, { recursive: true })
  const file = await open(join(directory, 'input'), 'wx+')
  const splits: HeldSplit[] = []
  let pending: Uint8Array[] = []
  let pendingBytes = 0
  let written = 0
  const close = async (): Promise<void> => {
    if (pending.length === 0) return
    await file.appendFile(Buffer.concat(pending, pendingBytes))
    splits.push(new SpooledSplit(file, written, pendingBytes))
    written += pendingBytes
    pending = []
    pendingBytes = 0
    checkTaskCount(splits.length, options)
  }
  const spool = async (): Promise<void> => {
    let position = 0
    const slice = new TimeSlice()
    for await (const item of items) {
      if (slice.isExpired) await slice.next()
      options.signal.throwIfAborted()
      const named = typeof item === 'object' && !isBytes(item)
      const value = named ? item.value : item
      if (typeof value !== 'string' && !isBytes(value))
        throw new InvalidArgumentError(`Item ${position} of the input must be a string or bytes`)
      for (const text of [value, named && item.key])
        if (typeof text === 'string') checkWellFormed(text, `Item ${position} of the input`)
      const content = typeof value === 'string' ? Buffer.from(value) : copyBytes(value)
      const header = entryHeader(Buffer.from(named ? item.key : String(position)), 0, content.length)
      if (content.length + header.length > limits.maxSplitBytes)
        throw new InvalidArgumentError(
          `Item ${position} of the input exceeds the limit of ${limits.maxSplitBytes} bytes`,
          'RECORD_TOO_LARGE',
        )
      if (pendingBytes > 0 && pendingBytes + header.length + content.length > options.splitBytes) await close()
      pending.push(header, content)
      pendingBytes += header.length + content.length
      position++
    }
    options.signal.throwIfAborted()
    await close()
  }
  try {
    options.signal.throwIfAborted()
    // The next item may never arrive, so a cancellation does not wait for it.
    await new Promise<void>((resolve, reject) => {
      const stopListening = whenAborted(options.signal, () => reject(options.signal.reason))
      spool().then(resolve, reject).finally(stopListening)
    })
  } catch (error) {
    await file.close()
    throw error
  }
  return { splits, divide: async () => [], close: () => file.close() }
}

class SpooledSplit implements HeldSplit {
  readonly kind = 'held'
  readonly length: number
  readonly #file: FileHandle
  readonly #start: number

  constructor(file: FileHandle, start: number, length: number) {
    this.#file = file
    this.#start = start
    this.length = length
  }

  async read(offset: number, length: number): Promise<Uint8Array> {
    const result = new Uint8Array(length)
    for (let done = 0; done < length;) {
      const { bytesRead } = await this.#file.read(result, done, length - done, this.#start + offset + done)
      if (bytesRead === 0)
        throw new InvalidArgumentError('The temporary file that holds the input was truncated', 'INPUT_CHANGED')
      done += bytesRead
    }
    return result
  }
}
