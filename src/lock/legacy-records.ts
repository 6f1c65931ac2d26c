/**
 * LegacyRecords expires the lock records that 0.1.0-preview left in a store. That release kept one record
 * per lock, which stayed until the name was used again.
 *
 * Invariants:
 * 1. A record with a holder blocks the lock for one TTL from the time it is found, by the store's clock. Then the
 *    record and its guard key are deleted.
 * 2. A process of such a build keeps its record for as long as it renews it. That process does not see the locks of
 *    this build.
 */

import { Decoder } from '@msgpack/msgpack'
import { detached } from '../base/detached.js'
import type { KeyValue, KV } from '../kv/kv.js'

const guardPrefix = 'quorate/guard/'
const decoder = new Decoder()
/** The first byte of a record: the MessagePack header of an array with four elements. */
const arrayOfFour = 0x94

export class LegacyRecords {
  readonly #kv: KV
  readonly #prefix: string
  readonly #ownersAreDead: boolean
  /** The keys of the records that were found and may still exist. Null before the first scan. */
  #found: Promise<Set<string>> | null = null
  #mayExist = true

  /** `ownersAreDead` says that the processes that wrote the records are known to be gone. */
  constructor(kv: KV, prefix: string, ownersAreDead: boolean) {
    this.#kv = kv
    this.#prefix = prefix
    this.#ownersAreDead = ownersAreDead
  }

  /** False once the store is known to have no such record. */
  get mayExist(): boolean {
    return this.#mayExist
  }

  /** Resolves to the key of the record that still blocks this lock, if there is one. */
  async blockingKey(name: string, wait: { readonly signal: AbortSignal }): Promise<string | undefined> {
    this.#found ??= detached(() =>
      this.#expireAll().catch((error: unknown) => {
        this.#found = null
        throw error
      }),
    )
    const found = await this.#found
    this.#mayExist = found.size > 0
    const key = this.#prefix + name
    if (!found.has(key)) return undefined
    const entry = await this.#kv.get(key, { signal: wait.signal })
    if (entry !== undefined && legacyTtlOf(entry) !== undefined) return key
    found.delete(key)
    return undefined
  }

  async #expireAll(): Promise<Set<string>> {
    const found = new Set<string>()
    for await (const entry of this.#kv.scan({ prefix: this.#prefix })) {
      const ttlMs = legacyTtlOf(entry)
      if (ttlMs === undefined) continue
      const key = Buffer.from(entry.key).toString()
      const guard = guardPrefix + key
      if (this.#ownersAreDead) {
        await Promise.all([key, guard].map((dead) => this.#kv.delete(dead)))
        continue
      }
      found.add(key)
      if ((await this.#kv.ttlMs(key)) !== Number.POSITIVE_INFINITY) continue
      const { succeeded } = await this.#kv.txn({
        if: [{ key, revision: entry.revision }],
        then: [{ put: key, value: entry.value, ttlMs }],
      })
      if (succeeded) await this.#expireGuard(guard, ttlMs)
    }
    return found
  }

  async #expireGuard(guard: string, ttlMs: number): Promise<void> {
    try {
      if ((await this.#kv.get(guard)) !== undefined) await this.#kv.put(guard, '', { ttlMs })
    } catch {
      // A leftover guard key blocks nobody, and a client with restricted permissions may not be able to access it.
    }
  }
}

/** Returns how long a record may block its lock, or undefined if the value is not a legacy record. */
function legacyTtlOf({ value }: KeyValue): number | undefined {
  if (value[0] !== arrayOfFour) return undefined
  try {
    const [magic, , holder] = decoder.decode(value) as unknown[]
    if (magic !== 'quorate/lock') return undefined
    // A record without a holder can expire at once: its waiters are gone, or will ask again.
    const ttlMs = holder === null ? 1 : (holder as unknown[])[2]
    return Number.isSafeInteger(ttlMs) && (ttlMs as number) > 0 ? (ttlMs as number) : undefined
  } catch {
    return undefined
  }
}
