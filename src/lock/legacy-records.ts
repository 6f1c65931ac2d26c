/**
 * OldRecords: what the first builds of 0.1.0 have left in a store: one record for each lock, that stood until somebody
 * used the name again.
 *
 * Invariants:
 * 1. A record with a holder keeps the lock for its lease from when it is found, by the store's own clock, and is gone
 *    then. So is the guard that belongs to it.
 * 2. A process of such a build that still renews its record keeps it. It does not see the locks of this one.
 */
import { Decoder } from '@msgpack/msgpack'
import type { KeyValue, KV } from '../engine/kv/kv.js'

const guardPrefix = 'quorate/guard/'
const decoder = new Decoder()
/** How a record begins, in MessagePack. */
const arrayOfFour = 0x94

export class OldRecords {
  readonly #kv: KV
  readonly #prefix: string
  readonly #areDead: boolean
  /** The keys of those that were found and may still stand; null before the first look. */
  #found: Promise<Set<string>> | null = null

  /** `areDead`: whoever made them is known to be gone. */
  constructor(kv: KV, prefix: string, areDead: boolean) {
    this.#kv = kv
    this.#prefix = prefix
    this.#areDead = areDead
  }

  /** The key of the record that still keeps this lock, if there is one. */
  async standing(name: string, signal: AbortSignal): Promise<string | undefined> {
    this.#found ??= this.#endAll().catch((error: unknown) => {
      this.#found = null
      throw error
    })
    const found = await this.#found
    const key = this.#prefix + name
    if (!found.has(key)) return undefined
    const entry = await this.#kv.get(key, { signal })
    if (entry !== undefined && leaseOf(entry) !== undefined) return key
    found.delete(key)
    return undefined
  }

  async #endAll(): Promise<Set<string>> {
    const found = new Set<string>()
    for await (const entry of this.#kv.scan({ prefix: this.#prefix })) {
      const ttlMs = leaseOf(entry)
      if (ttlMs === undefined) continue
      const key = Buffer.from(entry.key).toString()
      const guard = guardPrefix + key
      if (this.#areDead) {
        await Promise.all([key, guard].map((dead) => this.#kv.delete(dead)))
        continue
      }
      found.add(key)
      if ((await this.#kv.ttlMs(key)) !== Number.POSITIVE_INFINITY) continue
      const { succeeded } = await this.#kv.txn({
        if: [{ key, revision: entry.revision }],
        then: [{ put: key, value: entry.value, ttlMs }],
      })
      if (succeeded) await this.#endGuard(guard, ttlMs)
    }
    return found
  }

  async #endGuard(guard: string, ttlMs: number): Promise<void> {
    try {
      if ((await this.#kv.get(guard)) !== undefined) await this.#kv.put(guard, '', { ttlMs })
    } catch {
      // It keeps nobody from the lock. A client with rights of its own may not reach it.
    }
  }
}

/** For how long a record may keep its lock; undefined when it is no record. */
function leaseOf({ value }: KeyValue): number | undefined {
  if (value[0] !== arrayOfFour) return undefined
  try {
    const [magic, , holder] = decoder.decode(value) as unknown[]
    if (magic !== 'quorate/lock') return undefined
    // Without a holder it says nothing: those who waited are gone, or ask again.
    const ttlMs = holder === null ? 1 : (holder as unknown[])[2]
    return Number.isSafeInteger(ttlMs) && (ttlMs as number) > 0 ? (ttlMs as number) : undefined
  } catch {
    return undefined
  }
}
