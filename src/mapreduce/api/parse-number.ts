/**
 * `parseNumber` converts a cell to a number for a job's functions.
 *
 * Invariant: it never guesses. Text that can mean two numbers is an error unless the caller names the decimal mark.
 */

import { InvalidArgumentError } from '../../base/errors.js'
import { describe } from '../../base/options/messages.js'
import { string } from '../../base/options/option-kinds.js'
import { checkPart, checkSurplus, noOptions } from '../../base/options/options.js'
import { quote } from '../../base/values/raw-text.js'
import { type DecimalMark, readingsOf, readingWith } from '../util/number-text.js'

/** The options of `parseNumber`. */
export interface ParseNumberOptions {
  /**
   * The decimal mark of the input. Text that needs the other mark is then an error. Default: either mark, and text that
   * is a number with both, such as `1.200`, `3.141` or `1,200`, is an error.
   */
  readonly decimal?: DecimalMark | undefined
}

const optionShape = { decimal: string }

/**
 * Reads a number as people write it: `1,200.50`, `1.200,50`, `1 200,50`, `1'200.50`, `1,20,000`, `1.5e3`, with a
 * currency such as `$` or `EUR`, which is ignored, and negative as `-12`, `12-` or `(12)`. A finite number is returned
 * as it is. When it throws in `map`, the job's error names the file and the line.
 *
 * @throws InvalidArgumentError `INVALID_VALUE` for anything else, such as an empty string, null, `N/A` or `0x1F`,
 * for ambiguous text (see `decimal`), and for an integer whose digits a number cannot hold.
 * @example
 * console.log(parseNumber('1.200,50 €')) // 1200.5
 * console.log(parseNumber('1.200', { decimal: ',' })) // 1200
 */
export function parseNumber(cell: unknown, options: ParseNumberOptions = noOptions): number {
  checkSurplus('parseNumber', 2, arguments)
  if (options !== noOptions) checkPart(optionShape, options, '')
  const decimal = checkDecimal(options.decimal)
  if (typeof cell === 'number' && Number.isFinite(cell)) return cell
  if (typeof cell !== 'string' && typeof cell !== 'bigint') throw invalid(`${describe(cell)} is not a number`)
  const text = String(cell)
  // Most cells have this form, which is never ambiguous.
  if (decimal !== ',' && /^-?\d{1,15}(?:\.\d\d?)?$/.test(text)) return Number(text)
  const readings = readingsOf(text)
  if (readings.length === 0) throw invalid(`${quote(text)} is not a number`)
  if (decimal === undefined && readings.length > 1)
    throw invalid(
      `${quote(text)} can mean ${readings.map(({ plain }) => Number(plain)).join(' or ')}: ` +
        `pass { decimal: '.' } or { decimal: ',' } to parseNumber`,
    )
  const plain = (decimal === undefined ? readings[0] : readingWith(readings, decimal))?.plain
  if (plain === undefined) throw invalid(`${quote(text)} is not a number with the decimal mark "${decimal}"`)
  const value = Number(plain)
  if (!Number.isSafeInteger(value) && /^-?\d+$/.test(plain) && BigInt(plain) !== BigInt(value))
    throw invalid(`${quote(text)} has more digits than a number can hold: keep it as a string, or use BigInt`)
  return value
}

/** Throws InvalidArgumentError unless the option is a decimal mark or undefined. */
export function checkDecimal(decimal: unknown): DecimalMark | undefined {
  if (decimal === undefined || decimal === '.' || decimal === ',') return decimal
  throw new InvalidArgumentError(`Expected \`decimal\` to be "." or ",", got ${describe(decimal)}`)
}

function invalid(message: string): InvalidArgumentError {
  return new InvalidArgumentError(message, 'INVALID_VALUE')
}
