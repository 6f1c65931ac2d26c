/**
 * Detects a job that relies on the `_id` which every document has in MongoDB and CouchDB. Here it is the record's key.
 *
 * Invariant: nothing fails if any value of the input has an `_id`, or if the code allows for its absence.
 */
import { type Finding, report } from './column-findings.js'
import type { AnyJob, InputRecord, TaskContext } from './job.js'
import { sidesOf } from './join.js'
import { unwrap } from './mistakes.js'
import { aliasesOf, codeOf, isGuarded, parametersOf, withoutLogging } from './source-text.js'

/** The result needs the `_id`, or a filter tests it, or `map` only emits it, which does no harm to a count. */
type Use = 'needed' | 'tested' | 'emitted' | undefined

/** If the job relies on the `_id` of values, returns a function that reports whether a record's value has one. */
export function idObserverOf(
  job: AnyJob,
  context: TaskContext,
  adaptedMap: string,
): ((record: InputRecord) => void) | undefined {
  const { map, reduce } = unwrap(job)
  const sides = sidesOf(job)
  const use = sides
    ? useInJoin([sides].flat())
    : useInJob(`${codeOf(map)}\n${adaptedMap}`, withoutLogging(codeOf(reduce)))
  if (use === undefined) return undefined
  const reported = new Set<Finding>()
  return ({ value }) => {
    const finding = '_id' in Object(value) ? 'has id' : 'no id'
    if (!reported.has(finding)) report(context, finding, job.name, use)
    reported.add(finding)
  }
}

const anyAliasOf = (code: string, property: string): string => `\\b(?:${aliasesOf(code, property).join('|')})`

/** Returns a pattern for the `_id` and the variables that hold it, and whether the code allows for its absence. */
function findId(code: string): { id: string; isOptional: boolean } {
  const field = `${anyAliasOf(code, 'value')}\\._id\\b`
  const declaration = new RegExp(`\\b(?:const|let|var) (\\w+)\\s*=\\s*(?:\\w+\\.)?${field}\\s*[;,\\n]`, 'g')
  const variables = [...code.matchAll(declaration)].map(([, name]) => `(?<![.\\w])${name}\\b(?!:)`)
  const id = `(?:${[field, ...variables].join('|')})`
  return { id, isOptional: isGuarded(code.replace(declaration, ''), id) }
}

function useInJoin(sides: readonly unknown[]): Use {
  const isKey = sides.map(codeOf).some((code) => {
    const { id, isOptional } = findId(code)
    return !isOptional && new RegExp(`(?:=>|\\breturn|\\?)\\s*(?:[\\w.]|String\\()*${id}`).test(code)
  })
  return isKey ? 'needed' : undefined
}

function useInJob(map: string, reduce: string): Use {
  const { id, isOptional } = findId(map)
  const emit = `${anyAliasOf(map, 'emit')}\\(`
  const inKey = `${emit}(?:\\([^()]*\\)|[^,);]|,(?=[^[()]*\\]))*?`
  const find = (pattern: string) => new RegExp(pattern).exec(map)
  if (!map.includes('_id'))
    return find(`${inKey},\\s*[\\w.]*${anyAliasOf(map, 'value')}\\)`) && needsField(reduce, '_id')
      ? 'needed'
      : undefined
  // A negation or an alternative can let a value without an `_id` pass.
  const condition = '[^!|;{}\\n]*'
  const tested = find(`\\bif\\s*\\(${condition}${id}(?!\\s*\\?\\?)${condition}\\)[\\s{]*[\\w.]*${emit}`)
    ? 'tested'
    : undefined
  if (isOptional) return tested
  if (find(inKey + id) || (/\bSet\(|\.join\(/.test(reduce) && find(`${inKey},\\s*[\\w.]*${id}`))) return 'needed'
  const [emitted, label] = find(`${inKey},[^);]*?(?:(\\w+):\\s*[\\w.]*)?${id}`) ?? []
  if (emitted === undefined) return tested
  const returnsValues = new RegExp(`(?:=>|\\breturn)\\s*\\[\\.{3}${parametersOf(reduce)[1]}\\](?![.[])`).test(reduce)
  return returnsValues || (label !== undefined && needsField(reduce, label)) ? 'needed' : 'emitted'
}

/** Whether `reduce` reads a field of its values, by index, in a loop or in a callback, and has no fallback. */
function needsField(reduce: string, field: string): boolean {
  const [, values] = parametersOf(reduce)
  const binding = `(\\w+) of ${values}\\)|\\b${values}\\]?\\.(?:map|flatMap|forEach|filter)\\((?:function\\s*)?\\(?(\\w+)`
  const names = [...reduce.matchAll(new RegExp(binding, 'g'))].map((match) => match[1] ?? match[2])
  const read = `(?<![.\\w])(?:${[`${values}\\[\\w+\\]`, ...names].join('|')})\\.${field}\\b`
  return new RegExp(read).test(reduce.replace(/\b(?:throw|delete)\b[^;\n]*/g, '')) && !isGuarded(reduce, read)
}
