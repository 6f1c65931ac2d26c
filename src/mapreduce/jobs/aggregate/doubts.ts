/**
 * Finds the cells which show that a condition of `where` was meant in another way than it is read.
 *
 * Invariant: a doubt only causes a warning (column-findings.ts), and never changes which records match.
 */
import { isTime, timeOrder } from './times.js'

const plainNumber = /^-?(?:0|[1-9]\d*)(?:\.\d+)?$/

/** For a quoted time or integer, returns the order that a cell would have without the quotes, if it has one. */
export function unquotedOrder(
  operand: string,
  isEquality: boolean,
): ((cell: string) => number | undefined) | undefined {
  // In SQL too, a quoted date does not equal the times of that day.
  if (isTime(operand) && (!isEquality || operand.includes(':'))) {
    const orderOf = timeOrder(operand)
    return (cell) => orderOf(cell, () => {})
  }
  // An operand with a point may be a version.
  if (isEquality || !plainNumber.test(operand) || operand.includes('.')) return undefined
  return (cell) => (plainNumber.test(cell) ? Number(cell) - Number(operand) : undefined)
}

/** If an unquoted operand looks like a list or has a wildcard, returns a test for the cells that it would then match. */
export function looseMatch(operand: string): ((cell: string) => boolean) | undefined {
  const items = operand.replace(/^[([{]|[)\]}]$/g, '').split(/[,;|]| or /i)
  if (items.length > 1) {
    const wanted = new Set(items.map((item) => item.trim().replace(/^["']|["']$/g, '')))
    return (cell) => wanted.has(cell)
  }
  const parts = operand.split(/\.?\*|%/)
  // `12%` is a percentage.
  if (parts.length === 1 || /^[\d.]+ ?%$/.test(operand)) return undefined
  return (cell) =>
    cell.startsWith(parts[0]!) && cell.endsWith(parts.at(-1)!) && parts.every((part) => cell.includes(part))
}
