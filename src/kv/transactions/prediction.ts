/**
 * A prediction stands for a write that an earlier call of a shared commit has buffered. A function that reads it
 * commits only if the key then has the predicted version and value (docs/internals/transactions.md).
 *
 * Invariant: the revision of a predicted entry is assigned by the commit. A run that asks for it never commits.
 */
import { createHash } from 'node:crypto'
import { toLatin1 } from '../../base/bytes.js'

const digestBytes = 32
const pendingRevisions = new WeakMap<object, PendingRevision>()

/** Identifies the content of a key in at most `maxFingerprintBytes` Latin-1 characters. */
export function fingerprintOf({ version, value }: { readonly version: number; readonly value: Uint8Array }): string {
  if (value.length <= digestBytes) return `${version}=${toLatin1(value)}`
  return `${version}#${toLatin1(createHash('sha256').update(value).digest())}`
}

/** The `revision` property of a predicted entry, and of its copies. */
export class PendingRevision {
  readonly #entries: object[] = []
  readonly #property: PropertyDescriptor

  /** `get` is called if the property is read too early. */
  constructor(get: () => number) {
    this.#property = { get, enumerable: true, configurable: true }
  }

  addTo<Entry extends object>(entry: Entry): Entry & { revision: number } {
    this.#entries.push(entry)
    pendingRevisions.set(entry, this)
    return Object.defineProperty(entry, 'revision', this.#property) as Entry & { revision: number }
  }

  resolve(value: number): void {
    this.#property.get = () => value
    for (const entry of this.#entries) Reflect.defineProperty(entry, 'revision', { value, writable: true })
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
    pendingRevisions.get(entry)?.addTo({ key, value, version }) ?? { key, value, version, revision: entry.revision }
  )
}
