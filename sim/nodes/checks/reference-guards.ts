/**
 * The reference machine's index guards: a Map of one group's guards, all of which are searched for each put.
 *
 * Invariant: a group's guards can change through its other shards while one is frozen, so the log does not determine
 * which of them a move takes along. The moved guards are therefore adopted, and `missingFrom` checks that they suffice.
 */
import { fromLatin1 } from '../../../src/base/bytes.js'
import { movedGuardType } from '../../../src/engine/machine/records/records.js'
import { CommandStatus, readGuardChange } from '../../../src/protocol/entries/command.js'
import type { MovedRecord } from '../../../src/protocol/entries/move-entry.js'
import type { KeyWrite } from '../../../src/protocol/keys/footprint.js'
import type { IndexGuard } from '../../../src/protocol/keys/index-guards.js'
import { shardOfTag } from '../../../src/protocol/keys/sharding.js'
import type { KnownResponse } from './effects.js'

export class ReferenceGuards {
  readonly #shards: number
  readonly #reach: (state: string) => void
  readonly #guards = new Map<string, IndexGuard>()
  /** The guards that covered each shard when it was last frozen. */
  readonly #frozen = new Map<number, readonly IndexGuard[]>()

  constructor(shards: number, reach: (state: string) => void) {
    this.#shards = shards
    this.#reach = reach
  }

  /** Applies the value of a guard command. */
  change(prefix: string, value: Uint8Array): void {
    const { isSet, revision } = readGuardChange(value)
    const held = this.#guards.get(prefix)?.revision ?? -1
    if (isSet && revision > held) this.#guards.set(prefix, { prefix, revision })
    if (isSet || held < 0) return
    this.#reach(revision < held ? 'guard-lifted-too-late' : 'guard-lifted')
    if (revision >= held) this.#guards.delete(prefix)
  }

  /** Returns the response to the first put that bypasses a guard, or null. It names the longest such guard. */
  refusal(puts: readonly Pick<KeyWrite, 'name' | 'viewLength'>[]): KnownResponse | null {
    for (const { name, viewLength } of puts) {
      const [guard] = [...this.#guards.values()]
        .filter(({ prefix }) => viewLength !== undefined && name.startsWith(prefix) && prefix.length !== viewLength)
        .sort((one, other) => other.prefix.length - one.prefix.length)
      if (guard === undefined) continue
      this.#reach('put-met-guard')
      return { status: CommandStatus.guarded, version: 0, revision: guard.revision, bodyText: guard.prefix }
    }
    return null
  }

  /** Returns the guards that cover keys of a shard. */
  covering(shard: number): IndexGuard[] {
    return [...this.#guards.values()].filter(({ prefix }) => (this.#shardOf(prefix) ?? shard) === shard)
  }

  freeze(shard: number): void {
    this.#frozen.set(shard, this.covering(shard))
  }

  /** Sets the guards among the records of a move. */
  adopt(records: readonly MovedRecord[]): string[] {
    const guards = records.filter(([key]) => key.charCodeAt(0) === movedGuardType)
    for (const [key, value] of guards) this.change(key.slice(1), value!)
    if (guards.length > 0) this.#reach('guard-moved')
    return guards.map(([key]) => key.slice(1))
  }

  /** Returns a guard that has covered a shard ever since it was frozen here, but is not among the moved ones. */
  missingFrom(shard: number, moved: readonly string[]): IndexGuard | undefined {
    return this.#frozen
      .get(shard)
      ?.find((guard) => this.#guards.get(guard.prefix) === guard && !moved.includes(guard.prefix))
  }

  /** Drops the guards whose tag belongs to a shard that has left. */
  release(shard: number): void {
    for (const prefix of this.#guards.keys()) if (this.#shardOf(prefix) === shard) this.#guards.delete(prefix)
  }

  #shardOf(prefix: string): number | undefined {
    return shardOfTag(fromLatin1(prefix), this.#shards)
  }
}
