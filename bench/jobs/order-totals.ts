/** Totals orders by customer. With `params`, the customer is taken from the composite key instead of the value. */
import { defineJob } from 'quorate/mapreduce'

export default defineJob<string, number, number, boolean>({
  name: 'order-totals',
  map: (record, { emit, params }) => emit(params ? record.key[0]! : record.value.customer, record.value.total),
  combine: (left, right) => left + right,
  reduce: (_customer, totals) => [...totals].reduce((sum, total) => sum + total),
})
