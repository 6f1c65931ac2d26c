/** Parses JSON whose integers may have more digits than a number holds. JSON.parse rounds them without notice. */
import { randomUUID } from 'node:crypto'

/** 2^53 has 16 digits. This also matches inside strings, so it only selects the texts that need a closer look. */
const longInteger = /\d{16}/
const token = /"[^"\\]*(?:\\.[^"\\]*)*"|-?\d[\d.eE+-]*/g
const isUnsafe = (text: string): boolean => /^-?\d{16,}$/.test(text) && !Number.isSafeInteger(Number(text))

/** Returns the integers in valid JSON that are beyond 2^53, as they are written. */
export function findLongIntegers(text: string): readonly string[] | undefined {
  if (!longInteger.test(text)) return undefined
  const found = text.match(token)?.filter(isUnsafe)
  return found?.length ? found : undefined
}

/** Whether an integer is printed differently after it has become a number. */
export const losesDigits = (integer: string): boolean => `${Number(integer)}` !== integer

/** Marks a string that stands for an integer. It is random, so that no input can contain it. */
let mark: string | undefined

/** Parses valid JSON, with a bigint for each integer beyond 2^53. */
export function parseExactly(text: string): unknown {
  mark ??= randomUUID()
  const prefix = mark
  return JSON.parse(
    text.replace(token, (match) => (isUnsafe(match) ? `"${prefix}${match}"` : match)),
    (_key, value) =>
      typeof value === 'string' && value.startsWith(prefix) ? BigInt(value.slice(prefix.length)) : value,
  )
}

/** Removes the whitespace from valid JSON, and leaves its numbers as they are written. */
export function compact(text: string): string {
  return text.replace(/"[^"\\]*(?:\\.[^"\\]*)*"|\s+/g, (match) => (match[0] === '"' ? match : ''))
}
