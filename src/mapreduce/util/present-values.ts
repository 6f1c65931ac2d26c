/**
 * Refuses `undefined` and NaN in what a job emits or returns. JavaScript produces them from a misspelt or missing field,
 * so a job that passed them on would succeed with a wrong result.
 *
 * Invariant: an undefined property is not refused, because every encoding omits it, as a view does.
 */
import { InvalidArgumentError } from '../../base/errors.js'
import { quote } from '../../base/values/raw-text.js'
import { maxDepth, pathOf } from '../../base/values/value-check.js'

/**
 * `name` says where the value comes from.
 * @throws InvalidArgumentError `INVALID_VALUE`
 */
export function requirePresent(value: unknown, key: unknown, name = 'value'): void {
  const gap = findGap(value, 0)
  if (gap === undefined || gap.isTooDeep) return
  const problem = Number.isNaN(gap.value)
    ? 'is NaN, which is not data: check the fields and numbers that it was computed from, or use null'
    : 'is undefined, which is not data: check the name of the field, or write `?? null` if it is optional'
  const shownKey = typeof key === 'string' || key instanceof Uint8Array ? ` of key ${quote(key)}` : ''
  throw new InvalidArgumentError(`${name}${gap.path}${shownKey} ${problem}`, 'INVALID_VALUE')
}

interface Gap {
  readonly path: string
  readonly value: unknown
  /** Ends the search in a value that contains itself, which its encoding refuses. */
  readonly isTooDeep?: true
}

function findGap(value: unknown, depth: number): Gap | undefined {
  if (typeof value !== 'object') return value === undefined || Number.isNaN(value) ? { path: '', value } : undefined
  if (value === null || ArrayBuffer.isView(value)) return undefined
  if (depth === maxDepth) return { path: '', value, isTooDeep: true }
  if (Array.isArray(value)) {
    for (let index = 0; index < value.length; index++) {
      const gap = findGap(value[index], depth + 1)
      if (gap !== undefined) return { ...gap, path: `[${index}]${gap.path}` }
    }
    return undefined
  }
  // The fields of an object such as a decimal number are its own business.
  if (typeof (value as { toJSON?: unknown }).toJSON === 'function') return undefined
  for (const name of Object.keys(value)) {
    const field = (value as Record<string, unknown>)[name]
    const gap = field === undefined ? undefined : findGap(field, depth + 1)
    if (gap !== undefined) return { ...gap, path: `${pathOf(name)}${gap.path}` }
  }
  return undefined
}
