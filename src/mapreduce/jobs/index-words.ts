/** The built-in job `index` lists the files in which each word occurs. */

import { defineJob } from '../api/job.js'
import { countWords, sliceLength } from './words.js'

const word = /[\p{L}\p{M}\p{N}]+/gu

/** The lines of a file are mapped consecutively, so only the last file name is likely to be repeated. */
function append(left: string[], right: string[]): string[] {
  for (const file of right) if (file !== left.at(-1)) left.push(file)
  return left
}

export default defineJob<string, string[]>({
  name: 'index',
  input: 'lines',
  unordered: true,
  map({ key, text }, { emit }) {
    if (text.length > sliceLength) for (const [found] of countWords(text, word)) emit(found, [key])
    else for (const found of new Set(text.toLowerCase().match(word))) emit(found, [key])
  },
  combine: append,
  streamValues: true,
  reduce(_word, files) {
    const all = new Set<string>()
    for (const batch of files) for (const file of batch) all.add(file)
    return [...all].sort()
  },
})
