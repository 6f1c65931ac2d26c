/**
 * A prediction stands for a write that an earlier call of a shared commit has buffered. A function that reads it
 * commits only if the key then has the predicted version and value (docs/internals/transactions.md).
 *
 * Invariant: the revision of a predicted entry is assigned by the commit. A run that asks for it never commits.
 */
import { createHash } from 'node:crypto'
import { toLatin1 } from '../../base/bytes.js'

const digestBytes = 32
const pending = Symbol('pending revision')
type MaybePredicted = { readonly [pending]?: PendingRevision }

/** All entries share one getter, and so one hidden class. */
const revisionProperty = {
  enumerable: true,
  configurable: true,
  get(this: MaybePredicted) {
    return this[pending]!.get()
  },
}

/** Identifies the content of a key in at most `maxFingerprintBytes` Latin-1 characters. */
export function fingerprintOf({ version, value }: { readonly version: number; readonly value: Uint8Array }): string {
  if (value.length <= digestBytes) return `${version}=${toLatin1(value)}`
  return `${version}#${toLatin1(createHash('sha256').update(value).digest())}`
}

/** The `revision` property of a predicted entry, and of its copies. */
export class PendingRevision {
  readonly #entries: object[] = []
  get: () => number

  /** `get` is called if the property is read too early. */
  constructor(get: () => number) {
    this.get = get
  }

  addTo<Entry extends object>(entry: Entry): Entry & { revision: number } {
    this.#entries.push(entry)
    Object.defineProperty(entry, pending, { value: this })
    return Object.defineProperty(entry, 'revision', revisionProperty) as Entry & { revision: number }
  }

  resolve(value: number): void {
    this.get = () => value
    for (const entry of this.#entries.splice(0)) Reflect.defineProperty(entry, 'revision', { value, writable: true })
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
    (entry as MaybePredicted)[pending]?.addTo({ key, value, version }) ?? {
      key,
      value,
      version,
      revision: entry.revision,
    }
  )
}
