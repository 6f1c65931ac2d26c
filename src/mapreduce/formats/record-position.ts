/** Formats the position of a record in the input for error messages: `sales.csv:17: "Berlin;12"`. */

const maxExcerpt = 120

export interface Place {
  /** The file, the key in the store, or the number in the list. */
  readonly key: string
  /** Counted from 1 in the piece. Undefined: the record is no line of anything. */
  readonly line?: number
  /** Where the piece begins in its file, in bytes. */
  readonly after?: number
  readonly text: string
}

export function placeOf({ key, line, after = 0, text }: Place): string {
  const excerpt = JSON.stringify(text.length > maxExcerpt ? `${text.slice(0, maxExcerpt)}…` : text)
  if (line === undefined) return `${key}: ${excerpt}`
  return after === 0 ? `${key}:${line}: ${excerpt}` : `${key} (line ${line} after byte ${after}): ${excerpt}`
}
