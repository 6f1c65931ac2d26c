/** The built-in job `sort` outputs all lines in byte order, with the bytes that they had. */
import { defineJob } from '../api/job.js'
import { exactTextOf, joinText, type RawText } from '../util/raw-text.js'
import { sum } from './sum.js'

export default defineJob<string | RawText, number>({
  name: 'sort',
  input: 'lines',
  sorted: true,
  unordered: true,
  map(record, { emit }) {
    emit(exactTextOf(record), 1)
  },
  combine: sum.combine,
  reduce(line, counts, { emit }) {
    for (let remaining = sum.reduce('', counts); remaining > 0; remaining--) emit(line, 1)
  },
  format: (line) => (typeof line === 'string' ? `${line}\n` : joinText(line, '\n')),
})
