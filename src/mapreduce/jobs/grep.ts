/** `grep`: the lines that a regular expression matches, each behind its file's name, in the order of the input. */
import { defineJob, type InputRecord } from '../api/job.js'

let last: { readonly pattern: string; readonly expression: RegExp } | undefined

/** Compiled once for many lines. */
function expressionOf(pattern: string): RegExp {
  if (last?.pattern !== pattern) last = { pattern, expression: new RegExp(pattern, 'u') }
  return last.expression
}

/** Sorts as the lines do in their file. */
const placeOf = ({ key, offset }: InputRecord) => `${key}\u0000${`${offset}`.padStart(16, '0')}`

export default defineJob<string, string, string, { readonly pattern: string }>({
  name: 'grep',
  input: 'lines',
  // Each key has one value.
  unordered: true,
  map(record, { emit, params: { pattern } }) {
    if (expressionOf(pattern).test(record.text)) emit(placeOf(record), record.text)
  },
  reduce(place, lines, { emit }) {
    for (const line of lines) emit(place, line)
  },
  format: (place, line) => `${place.slice(0, place.indexOf('\u0000'))}:${line}\n`,
})
