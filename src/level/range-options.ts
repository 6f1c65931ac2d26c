/**
 * Checks the options of iterators and of `clear` before abstract-level sees them. That library registers an iterator
 * with the database, or queues it until the database has opened, before it calls our code: an error thrown that late
 * would break `open` or `close`. It also takes any value that is not an object for "the whole database".
 */

import { toLevelError } from './errors.js'
import { levelShapes, pickOptions } from './option-shapes.js'

/** Returns the options unchanged. Throws a TypeError, as abstract-level does for wrong arguments. */
export function checkedRange<Options>(call: 'levelIterator' | 'levelClear', options: Options): Options {
  if (options == null) return options
  try {
    pickOptions<object>(levelShapes[call], options)
  } catch (error) {
    throw toLevelError(error, undefined)
  }
  return options
}
