/** The built-in job `sort` outputs all lines in byte order, with the bytes that they had. */

import { exactTextOf, joinText, type RawText } from '../../base/values/raw-text.js'
import { defineJob } from '../api/job.js'

export default defineJob<string | RawText, number>({
  name: 'sort',
  input: 'lines',
  sorted: true,
  unordered: true,
  map(record, { emit }) {
    emit(exactTextOf(record), 1)
  },
  // There is no `combine`, because most lines are unique and a lookup would be wasted. Map outputs that 0.1.0 stored
  // have counts above 1.
  streamValues: true,
  reduce(line, counts, { emit }) {
    for (const count of counts) for (let remaining = count; remaining > 0; remaining--) emit(line, 1)
  },
  format: (line) => (typeof line === 'string' ? `${line}\n` : joinText(line, '\n')),
})
