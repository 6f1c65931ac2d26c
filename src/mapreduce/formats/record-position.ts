/**
 * Formats the position of a record in the input for errors and warnings: `sales.csv:17: "Berlin;12"`.
 *
 * Invariant: the format must not change. plan/input-position.ts and util/warnings.ts parse it, possibly on a node that
 * runs another release.
 */

const maxExcerpt = 120

export interface RecordPosition {
  /** The file's path, the key in the store, or the index in the list. */
  readonly key: string
  /** The line number within the piece, starting at 1. Undefined if the record is a whole entry. */
  readonly line?: number
  /** The byte offset of the piece in its file. */
  readonly pieceOffset?: number
  readonly text: string
}

export function formatPosition({ key, line, pieceOffset = 0, text }: RecordPosition): string {
  const excerpt = JSON.stringify(text.length > maxExcerpt ? `${text.slice(0, maxExcerpt)}…` : text)
  if (line === undefined) return `${key}: ${excerpt}`
  return pieceOffset === 0
    ? `${key}:${line}: ${excerpt}`
    : `${key} (line ${line} after byte ${pieceOffset}): ${excerpt}`
}

export function countLineEnds(bytes: Uint8Array): number {
  let count = 0
  for (let at = bytes.indexOf(10); at >= 0; at = bytes.indexOf(10, at + 1)) count++
  return count
}
