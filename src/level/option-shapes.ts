/**
 * The options of the abstract-level interface. Other packages add their own options there, so an unknown name passes,
 * unless it resembles one of ours or asks for something that the call would not do.
 */
import { likelyName } from '../base/options/messages.js'
import { anything, boolean, bytes, defined, number, shape, string } from '../base/options/option-kinds.js'
import { type IsForeign, type ShapeOf, takeOptions } from '../base/options/options.js'
import { conditions, fence, fenced, kvShapes, narrowing, putExpiry, read } from '../kv/option-shapes.js'
import { toLevelError } from './errors.js'

const encodings = shape({ keyEncoding: anything, valueEncoding: anything })
const bound = narrowing(anything)

export const levelShapes = {
  level: shape({
    ...encodings,
    prefix: defined(bytes),
    spread: boolean,
    crossShardBatch: string,
    consistency: string,
    timeoutMs: number,
    waitFor: string,
    fence,
  }),
  levelOpen: shape({ passive: anything }),
  sublevel: shape({ ...encodings, separator: anything }),
  levelRead: read,
  levelPut: kvShapes.put,
  levelDelete: kvShapes.write,
  levelIterator: shape({
    ...read,
    gt: anything,
    gte: anything,
    lt: anything,
    lte: anything,
    reverse: anything,
    limit: anything,
    keys: anything,
    values: anything,
  }),
  levelClear: shape({ ...fenced, gt: bound, gte: bound, lt: bound, lte: bound, reverse: anything, limit: bound }),
  /** Its key and value can have any type. */
  levelOperation: shape({
    ...encodings,
    type: string,
    key: anything,
    value: anything,
    sublevel: anything,
    ...putExpiry,
    ...conditions,
    fence,
  }),
}

/** The options that select, guard or expire keys in some call of the store. */
const storeOptions = new Set([
  'prefix',
  'key',
  'keys',
  'fence',
  'guard',
  ...Object.keys({ ...conditions, ...putExpiry }),
])

/** The options of abstract-level that the database supports only with one value. */
const onlyValues = new Map<string, unknown>([
  ['createIfMissing', true],
  ['errorIfExists', false],
  ['snapshot', null],
])

export const isOfOtherPackage: IsForeign = (name, value, known) => {
  if (onlyValues.has(name)) return value === undefined || value === onlyValues.get(name)
  return !storeOptions.has(name) && likelyName(name, Object.keys(known)) === undefined
}

/** Returns the options of the shape. Throws InvalidArgumentError. */
export function pickOptions<Options extends object>(known: ShapeOf<Options>, options: object): Options {
  return takeOptions(known, options as Options, isOfOtherPackage)
}

/**
 * Checks the options of iterators and of `clear` before abstract-level sees them. That library registers an iterator
 * with the database, or queues it until the database has opened, before it calls our code: an error thrown that late
 * would break `open` or `close`. It also takes any value that is not an object for "the whole database".
 *
 * Returns the options unchanged. Throws a TypeError, as abstract-level does for wrong arguments.
 */
export function checkedRange<Options>(call: 'levelIterator' | 'levelClear', options: Options): Options {
  if (options == null) return options
  try {
    pickOptions<object>(levelShapes[call], options)
  } catch (error) {
    throw toLevelError(error, undefined)
  }
  return options
}
