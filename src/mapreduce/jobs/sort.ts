/** The built-in job `sort` outputs all lines in byte order. */
import { defineJob } from '../api/job.js'
import { sum } from './sum.js'

export default defineJob<string, number>({
  name: 'sort',
  input: 'lines',
  sorted: true,
  unordered: true,
  map({ text }, { emit }) {
    emit(text, 1)
  },
  combine: sum.combine,
  reduce(line, counts, { emit }) {
    for (let remaining = sum.reduce(line, counts); remaining > 0; remaining--) emit(line, 1)
  },
  format: (line) => `${line}\n`,
})
