/** The built-in job `word-count` counts how often each word occurs, ignoring case. */

import { defineJob } from '../api/job.js'
import { sum } from './sum.js'
import { countWords, sliceLength } from './words.js'

const word = /[\p{L}\p{M}\p{N}]+(?:['’][\p{L}\p{M}\p{N}]+)*/gu

export default defineJob<string, number>({
  name: 'word-count',
  input: 'lines',
  map({ text }, { emit }) {
    if (text.length > sliceLength) for (const [found, count] of countWords(text, word)) emit(found, count)
    else for (const found of text.toLowerCase().match(word) ?? []) emit(found, 1)
  },
  ...sum,
})
