/**
 * CreatedKeys lists a shard's most recently created keys. A reader that knows a range had no other keys needs to check
 * only these to stay current.
 *
 * Invariant: `since(count)` returns every key created after that count, or null if they are no longer all known.
 */

/** At least this many keys are retained. */
const minRetainedKeys = 1000
/** A longer key clears the list instead of being added, so that the list stays small. */
const maxKeyLength = 256

export class CreatedKeys {
  /** The number of keys created since this node loaded the shard. */
  count = 0
  #recent: string[] = []

  add(key: string): void {
    this.count++
    if (key.length > maxKeyLength) this.#recent = []
    else if (this.#recent.push(key) === 2 * minRetainedKeys) this.#recent = this.#recent.slice(-minRetainedKeys)
  }

  since(count: number): readonly string[] | null {
    const first = this.#recent.length - (this.count - count)
    return first < 0 ? null : this.#recent.slice(first)
  }
}
