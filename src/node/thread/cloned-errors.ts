/**
 * Carries errors between threads. Structured cloning alone would drop their classes and their own properties, such as
 * `code`.
 *
 * Invariant: a copy has the name, message, stack, cause and cloneable properties of the original, and the nearest class
 * that both threads have: one of this package or of JavaScript. Cloning never throws.
 */
import { inspect } from 'node:util'
import * as errors from '../../base/errors.js'

export type ClonedError =
  | { readonly value: unknown; readonly isBuffer?: true }
  | {
      readonly className: string
      readonly fields: readonly (readonly [name: string, value: ClonedError, isEnumerable: boolean])[]
    }

const builtIn = [AggregateError, EvalError, RangeError, ReferenceError, SyntaxError, TypeError, URIError, Error]
const classes = new Map(
  [...Object.values(errors), ...builtIn]
    .filter(({ prototype }) => prototype === Error.prototype || prototype instanceof Error)
    .map(({ name, prototype }) => [name, prototype as object]),
)
/** Ends a cycle of causes. */
const maxDepth = 10

export function cloneError(error: unknown, depth = 0): ClonedError {
  try {
    if (Buffer.isBuffer(error)) return { value: Uint8Array.from(error), isBuffer: true }
    if (!errors.isError(error)) return { value: structuredClone(error) }
    if (depth === maxDepth) return { value: error.message }
    let prototype = Object.getPrototypeOf(error)
    while (prototype !== null && !classes.has(prototype.constructor.name)) prototype = Object.getPrototypeOf(prototype)
    const names = new Set(['name', 'message', 'stack', ...Object.getOwnPropertyNames(error)])
    return {
      className: prototype?.constructor.name ?? 'Error',
      fields: [...names].map((name) => [
        name,
        cloneError(Reflect.get(error, name), depth + 1),
        Object.prototype.propertyIsEnumerable.call(error, name),
      ]),
    }
  } catch {
    return { value: inspect(error) }
  }
}

export function restoreError(cloned: ClonedError): unknown {
  if ('value' in cloned) return cloned.isBuffer ? Buffer.from(cloned.value as Uint8Array) : cloned.value
  const error = Object.setPrototypeOf(new Error(), classes.get(cloned.className)!)
  for (const [name, field, enumerable] of cloned.fields)
    Object.defineProperty(error, name, { value: restoreError(field), enumerable, writable: true, configurable: true })
  return error
}
