/**
 * The views that a job reads and writes. Only their prefixes and signatures travel between processes. Their functions
 * come from `reads` and `writes` in the job's module.
 */

import type { ViewDeclaration } from '../../view/declaration.js'
import type { Store } from '../../view/store.js'
import type { View } from '../../view/view.js'

/** A view with any types. */
// biome-ignore lint/suspicious/noExplicitAny: a view both takes and returns its types, so only any matches every view.
export type AnyView = View<any, any, any, any>

/** What `reads` and `writes` of a job receive. Its views declare a format, and cannot access the store. */
export type ViewFactory = Pick<Store, 'view'>

/** The type of a view's keys, or never for anything else. */
export type KeyOfView<Source> = Source extends View<infer _Value, infer Key, infer _Indexes, infer _Input> ? Key : never

/** The type of the values that a view returns. */
export type ValueOfView<Source> =
  Source extends View<infer Value, infer _Key, infer _Indexes, infer _Input> ? Value : never

/** An entry of a view, as `map` receives it. */
export interface ViewRecord<Value = unknown, Key = string, Source = undefined> {
  /** The key without the view's prefix: a string, or an array of parts. */
  readonly key: Key
  /** The value, as `view.get` would return it. */
  readonly value: Value
  /** The name of the record's input, if `fromKv` has several. */
  readonly source: Source
}

export const viewCodecs = ['json', 'text', 'msgpack', 'custom'] as const

/** What two processes can compare of a view. */
export interface ViewSignature {
  /** The codec of the values. */
  readonly codec: 'json' | 'text' | 'msgpack' | 'custom'
  /** Whether the values pass through a schema. */
  readonly hasSchema: boolean
  /** Whether the keys are arrays of parts. */
  readonly hasParts: boolean
  /** The kind and name of each index, and `withInput` if the view has it. It is empty for a view that is only read. */
  readonly indexes: readonly string[]
}

export function signatureOf({ format, indexes }: ViewDeclaration, use: 'reads' | 'writes'): ViewSignature {
  const names = (use === 'reads' ? [] : indexes).map(
    ({ name, isUnique, isMulti }) => `${isUnique ? 'unique ' : ''}${isMulti ? 'multi-' : ''}index "${name}"`,
  )
  if (use === 'writes' && format.convertsInput) names.push('withInput')
  return { ...format.describeCodec(), hasParts: format.hasParts, indexes: names.sort() }
}
