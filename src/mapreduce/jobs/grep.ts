/**
 * The built-in job `grep` outputs the lines that match a regular expression, each prefixed with its file's name, in
 * input order.
 */
import { defineJob, type InputRecord } from '../api/job.js'

let last: { readonly pattern: string; readonly expression: RegExp } | undefined

/** Caches the compiled expression, which is used for many lines. */
function expressionOf(pattern: string): RegExp {
  if (last?.pattern !== pattern) last = { pattern, expression: new RegExp(pattern, 'u') }
  return last.expression
}

/** A key that sorts lines by file and then by offset. */
const positionKey = ({ key, offset }: InputRecord) => `${key}\u0000${`${offset}`.padStart(16, '0')}`

export default defineJob<string, string, string, { readonly pattern: string }>({
  name: 'grep',
  input: 'lines',
  // Each key has one value.
  unordered: true,
  map(record, { emit, params: { pattern } }) {
    if (expressionOf(pattern).test(record.text)) emit(positionKey(record), record.text)
  },
  reduce(position, lines, { emit }) {
    for (const line of lines) emit(position, line)
  },
  format: (position, line) => `${position.slice(0, position.indexOf('\u0000'))}:${line}\n`,
})
