/**
 * Converts what `left` and `right` of a join return to the keys of its pairs.
 *
 * Invariant: a missing key matches nothing, like null in SQL. Each side has a reserved key for its records without one.
 */
import type { InputRecord } from './job.js'

export const missingKeys = { left: '\u0001missing left key', right: '\u0001missing right key' } as const

type KeyFunction = (record: InputRecord) => string | number | bigint | null | undefined

/** Returns null if the key is missing, and undefined if the record is not on this side. */
export function joinKeyOf(keyOf: KeyFunction, record: InputRecord): string | null | undefined {
  const key = keyOf(record)
  if (Number.isNaN(key) || (record.isCsv && isEmptyCell(key) && dependsOnEmptyCell(keyOf, record, key))) return null
  return typeof key === 'number' || typeof key === 'bigint' ? `${key}` : key
}

const isEmptyCell = (cell: unknown): boolean => cell === '' || cell === '\\N'

/** Tells an empty cell from the constant key `''` of a cross join, by asking for the key with the cells filled in. */
function dependsOnEmptyCell(keyOf: KeyFunction, record: InputRecord, key: unknown): boolean {
  const empty = Object.entries(record.value).filter(([, cell]) => isEmptyCell(cell))
  for (const [name] of empty) record.value[name] = '1'
  try {
    return keyOf(record) !== key
  } catch {
    return true
  } finally {
    for (const [name, cell] of empty) record.value[name] = cell
  }
}

/** Whether a key is the text of a missing value. It still matches, because it may also be a real one. */
export const looksMissing = (key: string): boolean => isEmptyCell(key) || /^(?:null|NULL|undefined|NaN)$/.test(key)
