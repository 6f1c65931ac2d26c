/**
 * Divides a JSON file into pieces that can be read independently: between its values or, if it is one array, between
 * the items.
 *
 * Invariant: a task arrives at the same records whether it reads the pieces or the whole file (formats/json.ts).
 */
import { arrayStart, continues, isOpen, isSpace, Nesting, nextBoundary, skipSpace } from '../formats/json-scan.js'
import { encodePreamble, type FilePiece } from '../formats/preamble.js'
import type { OpenFile } from './open-file.js'
import type { PlanOptions } from './splits.js'

const windowBytes = 512 * 1024

/** `isLines` makes each value a record, even if the file is one array. */
export async function* divideJson(
  file: OpenFile,
  { splitBytes }: PlanOptions,
  isLines: boolean,
): AsyncGenerator<FilePiece> {
  const items = isLines ? undefined : await divideArray(file, splitBytes)
  if (items !== undefined) return yield* items
  const header = encodePreamble({ format: 'json', shape: isLines ? 'values' : 'sequence' })
  for (let start = file.textStart, end = 0; start < file.size; start = end) {
    end = await afterNextValue(file, start + splitBytes - 1)
    yield { start, length: end - start, header }
  }
}

/** Returns undefined if the file is not one array. That is known only at the array's end. */
async function divideArray(file: OpenFile, splitBytes: number): Promise<FilePiece[] | undefined> {
  let start = await skipSpaceIn(file, file.textStart)
  const head = await file.read(start++, windowBytes)
  if (head[0] !== arrayStart) return undefined
  const header = encodePreamble({ format: 'json', shape: 'items' })
  const pieces: FilePiece[] = []
  const nesting = new Nesting()
  for (let offset = start; offset < file.size && nesting.depth >= 0; offset += windowBytes) {
    const window = await file.read(offset, windowBytes)
    for (let at = nesting.next(window, 0, -1); at < window.length; at = nesting.next(window, at + 1, -1)) {
      const end = offset + at + 1
      if (nesting.depth < 0) {
        if ((await skipSpaceIn(file, end)) < file.size) return undefined
        break
      }
      if (end - start < splitBytes) continue
      pieces.push({ start, length: end - start, header })
      start = end
    }
  }
  if (nesting.depth >= 0 && nextBoundary(head, 0) < head.length) return undefined
  return [
    ...pieces,
    { start, length: file.size - start, header: encodePreamble({ format: 'json', shape: 'last-items' }) },
  ]
}

async function skipSpaceIn(file: OpenFile, from: number): Promise<number> {
  for (let at = from; at < file.size; at += 1024) {
    const window = await file.read(at, 1024)
    const found = skipSpace(window, 0)
    if (found < window.length) return at + found
  }
  return file.size
}

/** The streaming form of `nextBoundary`. It starts at the first token at or after `from`. */
async function afterNextValue(file: OpenFile, from: number): Promise<number> {
  let previous: number | undefined
  let lineEnd = -1
  for (let offset = from; offset < file.size;) {
    const window = await file.read(offset, offset === from ? 4096 : windowBytes)
    for (let at = 0; at < window.length; at++) {
      const byte = window[at]!
      if (byte === 10) lineEnd = offset + at
      if (isSpace(byte)) continue
      if (lineEnd >= 0 && previous !== undefined && !isOpen(previous) && !continues(byte)) return lineEnd + 1
      previous = byte
      lineEnd = -1
    }
    offset += window.length
  }
  return file.size
}
