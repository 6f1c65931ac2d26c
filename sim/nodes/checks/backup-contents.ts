/**
 * Derives from the logs what a backup must contain (B1): each group's state at its barrier, plus the writes that are
 * prepared there if their commit precedes the barrier of its own group.
 *
 * Invariant: commit records are not consulted, so one that is forgotten too early shows as a difference.
 */
import { fromLatin1, toLatin1 } from '../../../src/base/bytes.js'
import type { SavedExpiry } from '../../../src/protocol/entries/saved-entry.js'
import { keepExpiry } from '../../../src/protocol/keys/footprint.js'
import { shardOf } from '../../../src/protocol/keys/sharding.js'
import type { NodeInvariants } from './checker.js'
import { stateAt } from './known-order.js'

export interface BackedUpValue {
  readonly version: number
  readonly revision: number
  readonly expiry: SavedExpiry
  readonly value: string
}

/** `barriers` holds the index of each group's barrier or pin. Every commit before `startUs` counts. */
export function expectedBackup(
  checker: NodeInvariants,
  barriers: ReadonlyMap<number, number>,
  shards: number,
  { name: kind, startUs } = { name: 'backup', startUs: 0 },
): Map<string, BackedUpValue> {
  const expected = new Map<string, BackedUpValue>()
  const isCommitted = (id: string) => {
    const commit = checker.commitOrder.commitOf(id)
    return commit !== undefined && (commit.index <= (barriers.get(commit.group) ?? 0) || commit.atUs < startUs)
  }
  for (const [group, index] of barriers) {
    const { reference } = checker.group(group)
    const revisions = Array.from({ length: shards }, () => 0)
    for (const [key, writes] of reference.writes) {
      const shard = shardOf(fromLatin1(key), shards)
      if (!reference.serves(shard, index)) continue
      revisions[shard] = Math.max(revisions[shard]!, writes.findLast((write) => write.index <= index)?.revision ?? 0)
      const state = stateAt(writes, index)
      if (state === undefined) continue
      const expiry =
        state.expiry && ('lease' in state.expiry ? 'lease' : Math.max(reference.timeLeftMs(key, index)!, 0))
      expected.set(key, { version: state.version, revision: state.revision, expiry, value: state.value! })
    }
    for (let shard = 0; shard < shards; shard++) {
      for (const { id, writes } of reference.serves(shard, index) ? reference.steps.at(shard, index).parts : []) {
        if (writes.length > 0) checker.reach(`${kind}-${isCommitted(id) ? 'applies' : 'drops'}-part`)
        if (!isCommitted(id) || writes.every(({ name, value }) => value === null && !expected.has(name))) continue
        const revision = ++revisions[shard]!
        for (const { name, value, expiry: wanted } of writes) {
          const before = expected.get(name)
          const expiry = wanted === keepExpiry ? before?.expiry : typeof wanted === 'object' ? 'lease' : wanted
          if (value === null) expected.delete(name)
          else expected.set(name, { version: (before?.version ?? 0) + 1, revision, expiry, value: toLatin1(value) })
        }
      }
    }
  }
  return expected
}
