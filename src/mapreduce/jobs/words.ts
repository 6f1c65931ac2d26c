/** Finds the words of a line for the built-in jobs, in memory that does not grow with the length of the line. */

export const sliceLength = 64 * 1024
/** No word contains one of these characters, and none of them affects how its neighbors are put in lower case. */
const boundary = /[^\p{L}\p{M}\p{N}\p{Cased}\p{Case_Ignorable}]/gu

/** Counts the matches of `word` in the lower case of a long text, one slice at a time. */
export function* countWords(text: string, word: RegExp): Generator<[word: string, count: number]> {
  const counts = new Map<string, number>()
  for (let start = 0, end = 0; start < text.length; start = end) {
    boundary.lastIndex = start + sliceLength
    end = boundary.exec(text)?.index ?? text.length
    for (const found of text.slice(start, end).toLowerCase().match(word) ?? [])
      counts.set(found, (counts.get(found) ?? 0) + 1)
    if (counts.size < sliceLength && end < text.length) continue
    yield* counts
    counts.clear()
  }
}
