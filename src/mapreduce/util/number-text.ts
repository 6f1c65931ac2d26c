/**
 * Recognizes numbers as people write them: with digit grouping, either decimal mark, a currency, or an accountant's
 * sign.
 *
 * Invariants:
 * 1. Text is a number only if all of it is understood. Digit groups must have their usual sizes.
 * 2. No digit is lost, because the result is text again.
 */

/** The character between the integer part and the fraction of a number. */
export type DecimalMark = '.' | ','

export interface NumberText {
  /** The number in JavaScript's notation, such as `-1200.50` or `1.5e3`. */
  readonly plain: string
  /** The decimal mark that the text was read with. Undefined if the text means the same with either. */
  readonly mark: DecimalMark | undefined
  /** The sign or code of the currency, if the text has one. */
  readonly currency: string | undefined
}

/** The limit keeps exact arithmetic cheap. Any double can be written with fewer characters. */
const maxLength = 400

const outline = /^([^\d.,]*)([.,]?\d(?:[\d.,'’\s]*\d)?)([.,][-–—]{1,2}|\.)?([eE][-+−]?\d{1,3})?([^\d.,]*)$/
const integers = /^(?:\d*|[1-9]\d{0,2}([^\d])\d{3}(?:\1\d{3})*|[1-9]\d?(?:,\d\d)+,\d{3})$/
const signs = /[-+−–()]/g
/** The sign of cents is excluded, because it changes the unit. */
const currencySign = /^(?:[A-Z]{0,3}(?![¢￠])\p{Sc}|kr|zł|Kč|Ft|lei|円|元)$/u
let currencyCodes: ReadonlySet<string> | undefined

/**
 * Returns each number that the text can mean: none if it is not a number, and two for text such as `1.200`, first with
 * a decimal point and then with a decimal comma.
 */
export function readingsOf(text: string): NumberText[] {
  const found = text.length > maxLength ? null : outline.exec(text)
  if (found === null) return []
  const [, before = '', digits = '', noFraction, exponent = '', after = ''] = found
  const sign = signOf(before, after)
  const words = before + after && `${before} ${after}`.replace(signs, ' ').trim()
  if (sign === undefined || (words !== '' && !isCurrency(words))) return []
  // Any other sign, such as `$`, stands for several currencies.
  const currency = words === '€' ? 'EUR' : words || undefined
  // `12,-` is a round price, and not a negative one.
  const body = noFraction === undefined ? digits : `${digits}${noFraction[0]}0`
  const readings: NumberText[] = []
  for (const mark of /[.,]/.test(body) ? (['.', ','] as const) : [undefined]) {
    const [integer = '', fraction = '0', excess] = body.split(mark ?? '.')
    const isValid = excess === undefined && /^\d+$/.test(fraction) && integers.test(integer)
    if (!isValid || (exponent !== '' && /\D/.test(integer))) continue
    const unsigned = `${integer.replace(/\D/g, '') || '0'}${fraction === '0' ? '' : `.${fraction}`}`
    const plain = `${sign}${unsigned}${exponent.replace('−', '-')}`
    const value = Number(plain)
    if (Number.isFinite(value) && (value !== 0 || Number(unsigned) === 0)) readings.push({ plain, mark, currency })
  }
  return readings
}

/** Returns the sign that the text around the digits means, or undefined if its signs contradict each other. */
function signOf(before: string, after: string): '' | '-' | undefined {
  if (before === '' && after === '') return ''
  const pattern = `${before.match(signs)?.join('') ?? ''}0${after.match(signs)?.join('') ?? ''}`
  if (pattern === '0' || pattern === '+0') return ''
  return /^(?:[-−–]0|0[-−]|\(0\))$/.test(pattern) ? '-' : undefined
}

function isCurrency(text: string): boolean {
  if (currencySign.test(text)) return true
  currencyCodes ??= new Set(Intl.supportedValuesOf('currency'))
  return currencyCodes.has(text)
}

/** Returns the reading that agrees with a decimal mark. */
export function readingWith(readings: readonly NumberText[], decimal: DecimalMark): NumberText | undefined {
  return readings.find(({ mark }) => mark === undefined || mark === decimal)
}
