/** Sorts the lines within each part of the output, as a job without `combine` does. */
import { defineJob } from 'quorate/mapreduce'

export default defineJob<string, number>({
  name: 'sort-parts',
  map({ text }, { emit }) {
    emit(text, 1)
  },
  reduce(line, counts, { emit }) {
    for (const count of counts) for (let left = count; left > 0; left--) emit(line, 0)
  },
  format: (line) => `${line}\n`,
})
