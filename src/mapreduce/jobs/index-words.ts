/** `index`: the files that each word is in. */
import { defineJob } from '../api/job.js'

const word = /[\p{L}\p{M}\p{N}]+/gu

/** The lines of a file come one after the other, so the last name is the only one that is likely to come again. */
function append(left: string[], right: string[]): string[] {
  for (const file of right) if (file !== left.at(-1)) left.push(file)
  return left
}

export default defineJob<string, string[]>({
  name: 'index',
  input: 'lines',
  unordered: true,
  map({ key, text }, { emit }) {
    for (const found of new Set(text.toLowerCase().match(word))) emit(found, [key])
  },
  combine: append,
  reduce(_word, files) {
    const all = new Set<string>()
    for (const some of files) for (const file of some) all.add(file)
    return [...all].sort()
  },
})
