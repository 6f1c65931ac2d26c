/**
 * Finds a map function of MongoDB or CouchDB that `map` only adapts, as in `oldMap.call(value, emit)`, so that
 * id-mistakes.ts sees its code.
 *
 * Invariant: only a call that is the whole body of `map` counts, because other code could change the document first.
 */
import { aliasesOf, codeOf, parametersOf } from '../api/source-text.js'
import { internalsOf } from './function-internals.js'

/** Returns the source of that function with `value` and `emit` as the names of its arguments, or an empty string. */
export function adaptedMapOf(map: unknown): string {
  const code = codeOf(map)
  const [, name, isThis, document, emit] =
    /^[\w\s]*\([^()]*\)[\s=>{]*(?:return\s+)?(\w+)(\.call)?\((?:\w+\.)?(\w+),\s*(?:\w+\.)?(\w+)\)[\s;}]*$/.exec(code) ??
    []
  if (!aliasesOf(code, 'value').includes(document!) || !aliasesOf(code, 'emit').includes(emit!)) return ''
  const helper = internalsOf(map, [name!]).get(name!)
  if (typeof helper !== 'function') return ''
  const source = codeOf(Function.prototype.toString.call(helper))
  const [first, second] = [...(isThis ? ['this'] : []), ...parametersOf(source)]
  return source.replace(/(?<![.\w])\w+/g, (word) => (word === first ? 'value' : word === second ? 'emit' : word))
}
