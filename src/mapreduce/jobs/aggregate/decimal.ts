/**
 * Exact decimal arithmetic for sums, so that 0.1 + 0.2 is 0.3 and the order of the additions does not matter.
 *
 * Invariant: `units` is a safe integer or a bigint. Typical sums never leave the fast arithmetic of numbers.
 */

/** The value `units / 10 ** scale`. The scale is not negative. A cell may have a currency, which arithmetic drops. */
export type Decimal = readonly [units: number | bigint, scale: number, currency?: string]

const powersOfTen = Array.from({ length: 16 }, (_, exponent) => Number(`1e${exponent}`))

/** Parses up to 15 digits with an optional minus sign and decimal mark. Returns undefined for any other text. */
export function parseShort(text: string, mark: string): Decimal | undefined {
  const { length } = text
  const start = text.charCodeAt(0) === 0x2d ? 1 : 0
  if (length === start || length - start > 15) return undefined
  let units = 0
  let scale = 0
  for (let at = start; at < length; at++) {
    const digit = text.charCodeAt(at) - 0x30
    if (digit >= 0 && digit <= 9) units = units * 10 + digit
    else if (text[at] === mark && scale === 0 && at > start && at < length - 1) scale = length - 1 - at
    else return undefined
  }
  return [start === 1 ? 0 - units : units, scale]
}

/** Parses a finite number in JavaScript's notation. */
export function parseDecimal(plain: string): Decimal {
  const short = parseShort(plain, '.')
  if (short !== undefined) return short
  const [mantissa = '', exponent = '0'] = plain.split(/e/i)
  const [integer = '', fraction = ''] = mantissa.split('.')
  const scale = fraction.length - Number(exponent)
  const units = BigInt(integer + fraction)
  return scale < 0 ? [shifted(units, -scale), 0] : [units, scale]
}

function shifted(units: number | bigint, digits: number): bigint {
  return digits === 0 ? BigInt(units) : BigInt(units) * 10n ** BigInt(digits)
}

export function add(left: Decimal, right: Decimal): Decimal {
  const scale = Math.max(left[1], right[1])
  if (typeof left[0] === 'number' && typeof right[0] === 'number' && scale < powersOfTen.length) {
    const first = left[0] * powersOfTen[scale - left[1]]!
    const second = right[0] * powersOfTen[scale - right[1]]!
    if (Math.abs(first) + Math.abs(second) <= Number.MAX_SAFE_INTEGER) return [first + second, scale]
  }
  return [shifted(left[0], scale - left[1]) + shifted(right[0], scale - right[1]), scale]
}

/** Returns the nearest number, or a bigint for an integer beyond 2^53 that is short enough to be an id. */
export function toNumber({ 0: units, 1: scale }: Decimal): number | bigint {
  if (typeof units === 'number' && scale < powersOfTen.length) return units / powersOfTen[scale]!
  const nearest = Number(`${units}e-${scale}`)
  if (Math.abs(nearest) <= Number.MAX_SAFE_INTEGER || Math.abs(nearest) >= 1e40) return nearest
  const one = shifted(1, scale)
  return BigInt(units) % one === 0n ? BigInt(units) / one : nearest
}

/** Returns the number that is nearest to the quotient. */
export function divide([units, scale]: Decimal, count: number): number {
  const divisor = count * (powersOfTen[scale] ?? Number.POSITIVE_INFINITY)
  if (typeof units === 'number' && Number.isSafeInteger(divisor)) return units / divisor
  const extraDigits = 60
  return Number(`${shifted(units, extraDigits) / BigInt(count)}e-${scale + extraDigits}`)
}
