/** A job that totals the orders of each user, at one point in time. */
import { defineJob } from 'quorate/mapreduce'
import { ordersView, spendingView } from './views.js'

export default defineJob({
  name: 'spending',
  reads: ordersView,
  writes: spendingView,
  unordered: true,
  map: ({ key: [user], value: order }, { emit }) => emit(user, order.total),
  combine: (left: number, right: number) => left + right,
  reduce: (_user: string, totals: number[]) => totals.reduce((sum, total) => sum + total),
})
