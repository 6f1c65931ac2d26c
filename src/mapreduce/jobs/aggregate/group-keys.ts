/**
 * The keys of the pairs between `map` and `reduce` of `aggregate`.
 *
 *     key   := group 01 | group 00, column number, value | "z"
 *     group := ("g" | "r"), cells separated by 02
 *
 * The first form carries a group's summary, and the second one value of a `distinct` column. Groups start with "r" if
 * they are ranked by `top`. Within a cell, the characters 00 to 03 are escaped as 03 and a digit.
 *
 * Invariants:
 * 1. Groups sort by their first cell, then by their second, and so on. The values of a group come directly before its
 *    summary, in the same partition.
 * 2. All ranked groups are in partition 0, where `lastKey` follows them.
 */
import { fnv1a } from '../../../base/bytes.js'

export const lastKey = 'z'

// biome-ignore-start lint/suspicious/noControlCharactersInRegex: these characters structure a key.
const allReserved = /[\x00-\x03]/g
const escapes = /\x03(\d)/g
const groupEnd = /[\x00\x01]/
// biome-ignore-end lint/suspicious/noControlCharactersInRegex: see above.

export function emptyGroup(isRanked: boolean): string {
  return isRanked ? 'r' : 'g'
}

/** For the short cells of keys, this loop is faster than a regular expression. */
function hasReserved(cell: string): boolean {
  for (let at = 0; at < cell.length; at++) if (cell.charCodeAt(at) <= 3) return true
  return false
}

/** Appends the cell with this index to a group. */
export function withCell(group: string, index: number, cell: string): string {
  const text = hasReserved(cell) ? cell.replace(allReserved, (found) => `\x03${found.charCodeAt(0)}`) : cell
  return index === 0 ? group + text : `${group}\x02${text}`
}

export function summaryKey(group: string): string {
  return `${group}\x01`
}

export function valueKey(group: string, column: number, value: string): string {
  return `${group}\x00${String.fromCharCode(column)}${value}`
}

/** Returns the column number in a value's key, or undefined for a summary's key. */
export function columnOfKey(key: string): number | undefined {
  const end = key.indexOf('\x00')
  return end < 0 ? undefined : key.charCodeAt(end + 1)
}

/** Returns the cells in a summary's key. */
export function cellsOfKey(key: string): string[] {
  const cells = key.slice(1, -1).split('\x02')
  if (!key.includes('\x03')) return cells
  return cells.map((cell) => cell.replace(escapes, (_all, digit) => String.fromCharCode(Number(digit))))
}

export function partitionOf(key: string, reducers: number): number {
  if (reducers === 1 || key[0] !== 'g') return 0
  const group = Buffer.from(key.slice(0, key.search(groupEnd)))
  return fnv1a(group, 0, group.length) % reducers
}
