/**
 * IndexExpiry keeps the entry of a view's index from expiring before the value that it lists. The value may be in
 * another group, whose time stands still while it has no leader.
 *
 * Invariants:
 * 1. An entry that is held back gets a new TTL, unless its value is gone or has been replaced.
 * 2. Both writes depend on the entry's revision, which changes with every new value that needs the entry.
 * 3. The work runs in the background, and reports no failure. The next search finds what remains.
 */
import { inBackground } from '../../base/background.js'
import { fromLatin1, toLatin1 } from '../../base/bytes.js'
import type { KV } from '../../kv/kv.js'
import { shardOf } from '../../protocol/keys/sharding.js'
import { entryTtlMs, isEntryName, listedName, renewalKeyOf } from '../../view/indexes/index-layout.js'
import type { ValueRecord } from '../machine/records/value-record.js'
import type { ServedReplica } from '../served-replica.js'

interface Placement {
  readonly shards: number
  groupOf(shard: number): number
}

const maxPending = 8192
/** The end of a lease waits for these reads. */
const readOptions = { timeoutMs: 1000 }
/** What is assumed of a value that cannot be read. It is long, because the entries add up during an outage. */
const unknownTtlMs = 3_600_000

export class IndexExpiry {
  readonly #kv: KV
  readonly #placement: Placement
  readonly #pending = new Set<string>()

  constructor(kv: KV, placement: Placement) {
    this.#kv = kv
    this.#placement = placement
  }

  /** Takes over a due key if it is an entry whose value may still exist. Returns whether it must not expire now. */
  holdsBack({ group, machine }: ServedReplica, name: string): boolean {
    if (!isEntryName(name)) return false
    const key = fromLatin1(name)
    const entry = machine.read(key)
    if (entry?.expiry === undefined) return false
    const listed = fromLatin1(listedName({ key, value: entry.value }))
    if (this.#placement.groupOf(shardOf(listed, this.#placement.shards)) === group) {
      const value = machine.read(listed)
      if (value === undefined || (typeof value.expiry === 'string' && value.expiry === entry.expiry)) return false
    }
    if (this.#pending.size < maxPending && !this.#pending.has(name)) {
      this.#pending.add(name)
      const onSettled = () => this.#pending.delete(name)
      inBackground(this.#settle(name, entry, listed).then(onSettled, onSettled))
    }
    return true
  }

  async #settle(name: string, { value, revision: ifRevision }: ValueRecord, listed: Buffer): Promise<void> {
    const kv = this.#kv
    const found = await this.#findValue(listed, renewalKeyOf(name, ifRevision)).catch(() => null)
    if (found === undefined) return void (await kv.delete(fromLatin1(name), { ifRevision }))
    const ttlMs = entryTtlMs(found?.ttlMs ?? unknownTtlMs)
    const { revision } = await kv.put(fromLatin1(name), value, { ifRevision, ttlMs })
    if (found !== null) await kv.put(renewalKeyOf(name, revision), found.revision, { ttlMs: entryTtlMs(ttlMs) })
  }

  /**
   * Resolves to the value for which an entry may have been written. A permanent one is another, and so is one that has
   * changed since the last renewal. Without that, a key that always comes back would keep all its old entries.
   */
  async #findValue(listed: Buffer, renewalKey: Buffer): Promise<{ ttlMs: number; revision: string } | undefined> {
    const kv = this.#kv
    const revision = (await kv.get(listed, readOptions))?.revision.toString()
    if (revision === undefined) return undefined
    // The record of the last renewal may be in a third group. Without it, the entry only lasts for one more renewal.
    const lastRenewal = kv.get(renewalKey, readOptions).catch(() => undefined)
    const [ttlMs, renewal] = await Promise.all([kv.ttlMs(listed, readOptions), lastRenewal])
    const isReplaced = ttlMs === Number.POSITIVE_INFINITY || (renewal && toLatin1(renewal.value) !== revision)
    return ttlMs === undefined || isReplaced ? undefined : { ttlMs, revision }
  }
}
