/** Joins orders with customers on the customer number, which is the first column of both files. */
import { defineJob } from 'quorate/mapreduce'

export default defineJob<string, string>({
  name: 'join',
  map({ key, text }, { emit }) {
    const end = text.indexOf(' ')
    emit(text.slice(0, end), (key.endsWith('customers') ? 'c' : 'o') + text.slice(end + 1))
  },
  reduce(_number, rows, { emit }) {
    let customer = ''
    const orders: string[] = []
    for (const row of rows) {
      if (row.startsWith('c')) customer = row.slice(1)
      else orders.push(row.slice(1))
    }
    if (customer !== '') for (const order of orders) emit(customer, order)
  },
})
