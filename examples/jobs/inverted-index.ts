/**
 * Builds an inverted index, which maps each word to the sorted names of the documents that contain it. Each input
 * record is one document, named by its key, so run the job on whole values of the store (`fromKv`) or on whole files.
 *
 * `params.group` truncates document names to that many path segments, for example to index packages instead of files:
 * with `group: 2`, `node_modules/p-queue/readme.md` becomes `node_modules/p-queue`.
 */
import { defineJob } from 'quorate/mapreduce'

export interface IndexParams {
  readonly group?: number
}

const words = /\p{L}+/gu

export default defineJob<string, string, string[], IndexParams | null>({
  name: 'inverted-index',
  input: 'files',

  map({ key, text }, { emit, params }) {
    const group = params?.group
    const document = group === undefined ? key : key.split('/').slice(0, group).join('/')
    // Emit each word once per document, however often it occurs.
    const seen = new Set<string>()
    for (const word of text.toLowerCase().match(words) ?? []) seen.add(word)
    for (const word of seen) emit(word, document)
  },

  reduce(_word, documents) {
    return [...new Set(documents)].sort()
  },
})
