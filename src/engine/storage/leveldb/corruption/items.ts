/** What the files of a damaged LevelDB yield: versions of keys, and gaps where versions may be hidden. */

/** Items are ordered by key, and then from the highest sequence number to the lowest. Keys are latin1 strings. */
export interface Position {
  readonly key: string
  readonly sequence: number
}

/** A version of a key. `value` is null for a deletion. */
export interface Version extends Position {
  readonly value: Uint8Array | null
  /** Of two files that contain a key, the one with the lower rank has the newer version. Equal ranks say nothing. */
  readonly rank: number
}

/** A part of a table that cannot be trusted. It starts at its position, and includes the key `last`. */
export interface Gap extends Position {
  readonly last: string
  readonly rank: number
  /** What is wrong, as a clause. */
  readonly cause: string
}

export type Item = Version | Gap

/** Sorts after every key of a store. */
export const afterAllKeys = '\u0100'

export function compare(one: Position, other: Position): number {
  if (one.key !== other.key) return one.key < other.key ? -1 : 1
  return one.sequence === other.sequence ? 0 : other.sequence - one.sequence
}

/** Returns the index of the first element whose key is at least `key`. */
export function lowerBound(sorted: readonly Position[], key: string): number {
  let [low, high] = [0, sorted.length]
  while (low < high) {
    const middle = (low + high) >>> 1
    if (sorted[middle]!.key < key) low = middle + 1
    else high = middle
  }
  return low
}

/** Connects the readers to their user. */
export interface SalvageContext {
  /** Whether a record proves its own integrity, so that it can be taken from a block whose checksum is wrong. */
  isIntact(key: Uint8Array, value: Uint8Array): boolean
  /** Called once for each piece of damage, with a sentence. */
  onDamage(message: string): void
  /** Called for damage that may hide versions of any key, although no gap covers them. */
  onDisorder(cause: string): void
}
