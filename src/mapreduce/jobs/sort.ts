/** `sort`: all lines, in the order of their bytes. */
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
    for (let left = sum.reduce(line, counts); left > 0; left--) emit(line, 1)
  },
  format: (line) => `${line}\n`,
})
