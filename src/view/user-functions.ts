/** Checks for the functions that a view needs to be synchronous and repeatable: schemas, codecs, indexes and totals. */
import { createHash } from 'node:crypto'
import { types } from 'node:util'
import { parseDateMs, systemRuntime } from '../base/runtime.js'
import { leavesOf } from './value-contents.js'

const recentMs = 2000
const maxSeconds = 1e11
const clockTickMs = 1.1

type ValueFunction = (value: never, key: never) => unknown

const digests = new WeakMap<object, string>()

/** Identifies the text of a function. What the function calls or captures is not part of it. */
export function digestOf(declared: ValueFunction): string {
  const hash = () => createHash('sha256').update(Function.prototype.toString.call(declared)).digest('base64url')
  return digests.getOrInsertComputed(declared, () => hash().slice(0, 12))
}

/**
 * A function whose `length` is 1 gets only the value. It may have a second parameter with a default, such as a separator,
 * which the key must not replace.
 */
export const takesKey = (declared: ValueFunction): boolean => declared.length !== 1

/** Returns a result unless it is a promise, whose rejection would otherwise end the process. Throws a TypeError. */
export function synchronous<Result>(result: Result | PromiseLike<unknown>, subject: string): Result {
  if (typeof (result as PromiseLike<unknown> | undefined)?.then !== 'function') return result as Result
  Promise.resolve(result).catch(() => {})
  throw new TypeError(`${subject} is asynchronous, but a view needs its result at once`)
}

/** Whether a value contains the current time: as a date, in ISO 8601 format, or in Unix seconds or milliseconds. */
export function containsCurrentTime(value: unknown): boolean {
  const nowMs = systemRuntime.wallClockMs()
  return leavesOf(value).some(([, leaf]) => isRecent(leaf, nowMs))
}

/** Like `containsCurrentTime`, for valid index keys. It is faster, because every indexed write calls it. */
export function hasCurrentTimePart(indexKey: unknown): boolean {
  if (Array.isArray(indexKey)) return indexKey.some(hasCurrentTimePart)
  return isRecent(indexKey, systemRuntime.wallClockMs())
}

const isRecent = (leaf: unknown, nowMs: number): boolean => Math.abs(timeMsOf(leaf) - nowMs) < recentMs

function timeMsOf(leaf: unknown): number {
  if (typeof leaf === 'string' && leaf[10] === 'T') return parseDateMs(leaf)
  if (typeof leaf === 'number') return leaf < maxSeconds ? 1000 * leaf : leaf
  return types.isDate(leaf) ? Number(leaf) : Number.NaN
}

/**
 * Blocks for a millisecond. Two calls in a row would not show that a function reads the clock, and the writes of a
 * transaction cannot wait in any other way. Callers remember the functions that have passed.
 */
export function letClockAdvance(): void {
  Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, clockTickMs)
}
