/**
 * Detects mistakes in a job that JavaScript turns into `undefined`, `null` or `{}`, so that the job would succeed and
 * replace good data. Most are habits from MongoDB and CouchDB.
 *
 * Invariant: a check fails only code that cannot do what it says. An empty result alone is no mistake.
 */
import { InvalidArgumentError } from '../../base/errors.js'
import { describe } from '../../base/options/messages.js'
import type { AnyJob, InputRecord } from './job.js'

const original = Symbol('original job')

/** Spread into a job that wraps the functions of another, it lets the checks see the code that the user wrote. */
export const wrapperOf = (job: AnyJob): object => ({ [original]: job })
const unwrap = (job: AnyJob): AnyJob => (job as { [original]?: AnyJob })[original] ?? job

/** Wraps an object so that reading a field of the current record's value from it throws. */
export function refusingFields<Target extends object>(
  target: Target,
  recordOf: (receiver: InputRecord) => InputRecord | undefined,
): Target {
  return new Proxy(target, {
    get(_target, name, receiver) {
      const value = name in target || name === 'value' ? undefined : recordOf(receiver)?.value
      if (typeof value !== 'object' || value === null || name === 'length' || !Object.hasOwn(value, name))
        return Reflect.get(target, name, receiver)
      throw new InvalidArgumentError(
        `"${String(name)}" is a field of the record's value: write map({ value }, { emit }), and read it from value`,
        'INVALID_JOB',
      )
    },
  })
}

/** Throws if `map` has returned a pair or a list of pairs, and has no parameter through which it could emit them. */
export function checkMapResult(job: AnyJob, result: unknown): void {
  const { map } = unwrap(job)
  if (map.length !== 1 || typeof result !== 'object' || result === null) return
  const isPair = (item: unknown) =>
    Array.isArray(item) ? item.length === 2 : Object.keys(item ?? 0).join() === 'key,value'
  const hasPairs = isPair(result) || (Array.isArray(result) && isPair(result[0]))
  if (hasPairs && !/emit|arguments|\.\.\.\w+\)|native code/.test(String(map)))
    throw new InvalidArgumentError(
      'the result of map is ignored: write map(record, { emit }), and call emit',
      'INVALID_JOB',
    )
}

/** Call it if `reduce` has had keys, and no output. Throws if its code could never have any. */
export function checkSilentReduce(job: AnyJob): void {
  const code = String(unwrap(job).reduce)
  const isBlockWithoutContext = /^[\w\s$]*\([\w\s$]*(?:,[\w\s$]*)?\)\s*(?:=>\s*)?\{/.test(code)
  if (isBlockWithoutContext && !/\b(?:return|arguments|native code)\b/.test(code))
    throw new InvalidArgumentError('reduce returns nothing for any key: add `return`', 'INVALID_JOB')
}

/** Throws if JSON has written a part of the value as `null` or `{}` because it cannot hold it. */
export function checkJsonLoss(value: unknown, json: Buffer): void {
  if (!json.includes('null') && !json.includes('{}')) return
  JSON.stringify(value, (name, part) => {
    const isOpaque = /^(?:Values|Map|Set|Promise|\w*Generator|.*Iterator.*)$/.test(part?.[Symbol.toStringTag])
    if (!isOpaque && !Number.isNaN(part)) return part
    throw new InvalidArgumentError(
      `${name === '' ? 'the result' : `${JSON.stringify(name)} in the result`} is ${describe(part)}, which JSON cannot hold: ${isOpaque ? 'use an array or a plain object' : 'check for missing fields, or use null'}`,
      'INVALID_VALUE',
    )
  })
}
