/**
 * Counts the first `params` words of each record. The query of the module's URL selects which function needs its values
 * in order: `counted.js?none`, `?combine`, or `?reduce` for a job without `combine`.
 */
import { defineJob } from 'quorate/mapreduce'
import { sum } from '../../src/mapreduce/jobs/sum.js'

const order = new URL(import.meta.url).search.slice(1)

export default defineJob<string, number, number, number>({
  name: order,
  map({ text }, { emit, params }) {
    for (const word of text.split(' ', params)) emit(word, 1)
  },
  ...(order === 'none' ? sum : order === 'combine' ? { combine: sum.combine } : {}),
  reduce: sum.reduce,
})
