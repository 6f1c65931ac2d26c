/**
 * IndexableValues lets `reduce` use its values like an array, as in MongoDB and CouchDB. On a plain iterator,
 * `values.length` and `values[i]` are undefined, which gives a wrong result without an error.
 *
 * Invariant: values are streamed unless the job uses one of these. They are then all held in memory.
 */
import { InvalidArgumentError } from '../../base/errors.js'
import { isTextSum } from '../api/text-sum.js'

const advice = 'keep them with `const all = [...values]`'

export abstract class IndexableValues<Value> implements IterableIterator<Value> {
  #isRead = false
  #all: Value[] | undefined
  #position = 0
  #beforeLast: Value | undefined
  #last: Value | undefined
  /** The first property that the job has looked for, and that neither an array nor an iterator has. */
  #unknownName: string | undefined

  /** Reads the next value from the source. */
  protected abstract read(): IteratorResult<Value, undefined>

  /** This tag names the iterable in the error for a job that returns it as a value. */
  get [Symbol.toStringTag](): string {
    return 'Values'
  }

  [Symbol.iterator](): this {
    // A second iteration starts over, which needs all values in memory. One after a `break` continues.
    if (!this.#isRead) return this
    if (this.#all === undefined || !this.#hasAll) throw readTwice()
    this.#position = 0
    this.#isRead = false
    return this
  }

  next(): IteratorResult<Value, undefined> {
    const all = this.#all
    const next = all
      ? ({ done: this.#position >= all.length, value: all[this.#position] } as IteratorResult<Value, undefined>)
      : this.read()
    if (next.done) this.#isRead = true
    else {
      this.#position++
      this.#beforeLast = this.#last
      this.#last = next.value
    }
    return next
  }

  /** Whether a result is the text that adding the values gives. The checks are static, out of the job's sight. */
  static haveTextSum(values: IndexableValues<unknown>, result: unknown): boolean {
    const all = values.#all
    return all ? isTextSum(result, all.at(-2), all.at(-1)) : isTextSum(result, values.#beforeLast, values.#last)
  }

  /**
   * Whether `reduce` has read none of the values, but has looked for one of their fields on the whole, as MongoDB's
   * `finalize` would. Call it when `reduce` has returned.
   */
  static wereTakenForOne(values: IndexableValues<unknown>): boolean {
    const name = values.#unknownName
    if (name === undefined || values.#position > 0 || values.#all !== undefined) return false
    return Object.hasOwn(Object(values.#load()[0]), name)
  }

  /** It includes the values that have been read, so that `sum / values.length` is a mean. */
  get length(): number {
    return this.#isRead ? this.#position : this.#load().length
  }

  /** These two never throw, because a job may only be logging. */
  toJSON(): unknown {
    return this.#hasAll ? this.#load() : this
  }

  toString(): string {
    return this.#hasAll ? this.#load().join() : '[object Values]'
  }

  get #hasAll(): boolean {
    return this.#position === 0 || (this.#all !== undefined && 0 in this.#all)
  }

  #asArray(): Value[] {
    if (!this.#hasAll) throw readTwice()
    return this.#load()
  }

  /** The values that have been streamed are holes. */
  #load(): Value[] {
    if (this.#all !== undefined) return this.#all
    const all = new Array<Value>(this.#position)
    for (let next = this.read(); !next.done; next = this.read()) all.push(next.value)
    this.#all = all
    return all
  }

  static {
    // Only properties that the class lacks reach this proxy, so it costs other jobs nothing.
    const fallback: ProxyHandler<object> = {
      get(target, name, values: IndexableValues<unknown>) {
        // As a real property of any object, this would make V8 slow down every `concat` in the process.
        if (name === Symbol.isConcatSpreadable) return true
        const method = Object.hasOwn(Array.prototype, name) && Array.prototype[name as never]
        if (typeof method === 'function') return (...args: unknown[]) => method.apply(values.#asArray(), args)
        if (typeof name !== 'string' || name in target) return Reflect.get(target, name, values)
        if (!/^\d+$/.test(name)) {
          if (#unknownName in values) values.#unknownName ??= name
          return undefined
        }
        const all = values.#load()
        if (Number(name) < all.length && !(name in all)) throw readTwice()
        return all[Number(name)]
      },
      // `concat` skips the indexes that it does not find.
      has: (target, name) => name in target || /^\d+$/.test(String(name)),
      ownKeys() {
        throw new InvalidArgumentError(`the values of a key are not an array for \`for…in\`: ${advice}`)
      },
    }
    Object.setPrototypeOf(IndexableValues.prototype, new Proxy({}, fallback))
  }
}

const readTwice = () => new InvalidArgumentError(`the values of a key can be read only once: ${advice}`)
