/**
 * Recognizes the text that `+` makes of objects and arrays, which CouchDB's `_sum` adds element by element.
 *
 * Invariant: it looks only at values, so it also works for code that is minified or out of sight.
 */

/** Whether a result, or one of its fields, is `0 + right`, or ends with `left + right`. */
export function isTextSum(result: unknown, left: unknown, right: unknown): boolean {
  if (typeof right !== 'object') return false
  const matches = (part: unknown): boolean => {
    if (typeof part !== 'string' || !hasNoTextForm(right)) return false
    const isSum = part === `0${right}` || (hasNoTextForm(left) && part.endsWith(`${left}${right}`))
    // The data may contain the mistakes of other programs.
    return isSum && !Object.values(right).includes(part)
  }
  return isPlain(result) ? Object.values(result).some(matches) : matches(result)
}

const isPlain = (value: unknown): value is object =>
  typeof value === 'object' && value?.toString === Object.prototype.toString

/** Other arrays may be joined on purpose. Without a separator, those of several numbers lose their boundaries. */
const hasNoTextForm = (value: unknown): value is object =>
  isPlain(value) || (Array.isArray(value) && value.length > 1 && value.every((each) => typeof each === 'number'))
