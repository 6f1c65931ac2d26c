/**
 * Guards holds the index guards of a group (protocol/keys/index-guards.ts), and refuses the puts that would bypass one.
 *
 * Invariants:
 * 1. A shard stays guarded when it moves, because the guards that cover it move with it.
 * 2. The guards are stored once for the whole group, in a fixed number of records. Applying an entry cannot iterate
 *    over a range, but can read all of those.
 */
import { fnv1aOfLatin1, fromLatin1 } from '../../base/bytes.js'
import { type CommandResult, CommandStatus } from '../../protocol/entries/command.js'
import { GuardSet, type IndexGuard } from '../../protocol/keys/index-guards.js'
import { hasTag } from '../../protocol/keys/sharding.js'
import type { StateStore } from '../storage/state/state-store.js'
import { GuardsRecord, type StoredGuard } from './records/guards-record.js'
import { guardsPrefix } from './records/records.js'

const buckets = 64

const bucketKey = (bucket: number): string => guardsPrefix + String.fromCharCode(bucket)

export class Guards {
  readonly #store: StateStore
  /** Null until it has been read from the store. */
  #loaded: GuardSet<StoredGuard> | null = null

  constructor(store: StateStore) {
    this.#store = store
  }

  get #set(): GuardSet<StoredGuard> {
    if (this.#loaded !== null) return this.#loaded
    const set = new GuardSet<StoredGuard>()
    for (let bucket = 0; bucket < buckets; bucket++) for (const guard of this.#read(bucketKey(bucket))) set.set(guard)
    this.#loaded = set
    return set
  }

  get size(): number {
    return this.#set.size
  }

  /** Returns the result of a put that would bypass a guard, or null. */
  refusal(name: string, viewLength?: number): CommandResult | null {
    const guard = this.#set.findBypassed(name, viewLength)
    if (guard === undefined) return null
    return { status: CommandStatus.guarded, version: 0, revision: guard.revision, body: fromLatin1(guard.prefix) }
  }

  set(shard: number, { prefix, revision }: IndexGuard): void {
    const guard = { prefix, revision, shard: hasTag(prefix) ? shard : undefined }
    if (this.#set.set(guard)) this.#save(prefix, [guard])
  }

  lift(guard: IndexGuard): void {
    if (this.#set.lift(guard)) this.#save(guard.prefix, [])
  }

  /** Returns the guards that cover keys of a shard. */
  covering(shard: number): IndexGuard[] {
    return this.#set.all.filter((guard) => (guard.shard ?? shard) === shard)
  }

  /** Lifts the guards that only a shard has needed which is no longer in the group. */
  leave(shard: number): void {
    for (const guard of this.#set.all) if (guard.shard === shard) this.lift(guard)
  }

  #read(key: string): readonly StoredGuard[] {
    return (this.#store.get(key) as GuardsRecord | undefined)?.guards ?? []
  }

  #save(prefix: string, replacement: readonly StoredGuard[]): void {
    const key = bucketKey(fnv1aOfLatin1(prefix, 0, prefix.length) % buckets)
    const guards = [...this.#read(key).filter((guard) => guard.prefix !== prefix), ...replacement]
    this.#store.set(key, guards.length === 0 ? null : new GuardsRecord(guards))
  }

  /** Drops the cached guards after a Raft snapshot has replaced the state. */
  invalidate(): void {
    this.#loaded = null
  }
}
