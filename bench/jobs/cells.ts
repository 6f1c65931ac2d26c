/** Sums one column of a CSV file, grouped by another. */
import { defineJob } from 'quorate/mapreduce'

export default defineJob<string, number>({
  name: 'cells',
  input: 'csv',
  map({ value }, { emit }) {
    emit(value.city, Number(value.amount))
  },
  combine: (left, right) => left + right,
  reduce(_city, amounts) {
    let total = 0
    for (const amount of amounts) total += amount
    return total
  },
})
