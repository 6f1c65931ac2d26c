/**
 * A prediction stands for a write that an earlier call of a shared commit has buffered. A function that reads it
 * commits only if the key then has the predicted version and value (docs/internals/transactions.md).
 *
 * Invariant: the revision of a predicted entry is assigned by the commit. A run that asks for it never commits.
 */
import type { KeyValue } from '../kv.js'

const pending = Symbol('pending revision')
type MaybePredicted = { readonly [pending]?: PredictedEntry }

/** All entries share one getter, and so one hidden class. */
const revisionProperty = {
  enumerable: true,
  configurable: true,
  get(this: MaybePredicted) {
    return this[pending]!.revision
  },
}

/**
 * A predicted entry as the attempt keeps it. The application gets plain copies from `copyEntry`, each of which needs a
 * `revision` property of its own, and defining one is slow.
 */
export class PredictedEntry implements KeyValue {
  readonly key: Uint8Array
  readonly value: Uint8Array
  readonly version: number
  readonly [pending] = this
  readonly #copies: object[] = []
  #getRevision: () => number

  /** `onEarlyRead` is called if the revision is read before the commit. */
  constructor({ key, value, version }: KeyValue, onEarlyRead: () => number) {
    this.key = key
    this.value = value
    this.version = version
    this.#getRevision = onEarlyRead
  }

  get revision(): number {
    return this.#getRevision()
  }

  addRevisionTo<Entry extends object>(entry: Entry): Entry & { revision: number } {
    this.#copies.push(entry)
    Object.defineProperty(entry, pending, { value: this })
    return Object.defineProperty(entry, 'revision', revisionProperty) as Entry & { revision: number }
  }

  resolve(value: number): void {
    this.#getRevision = () => value
    for (const entry of this.#copies.splice(0)) Reflect.defineProperty(entry, 'revision', { value, writable: true })
  }
}

/** Copies an entry with another key and value, without asking for a revision that is pending. */
export function copyEntry<Key, Value>(
  entry: { readonly version: number; readonly revision: number },
  key: Key,
  value: Value,
): { key: Key; value: Value; version: number; revision: number } {
  const { version } = entry
  return (
    (entry as MaybePredicted)[pending]?.addRevisionTo({ key, value, version }) ?? {
      key,
      value,
      version,
      revision: entry.revision,
    }
  )
}
