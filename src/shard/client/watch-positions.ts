/**
 * The positions of a client's watches. A revision alone does not say which history it counts in, so a position also
 * names a run (engine/machine/watch/runs.ts).
 *
 * Invariant: a position takes the run of a page only if the poll has carried the position's claim. The new run then
 * vouches for everything that the old one did.
 */
import { noRun } from '../../protocol/entries/history-entries.js'
import type { OldestPosition, RunClaim } from '../../protocol/messages/watch-protocol.js'

export interface Position {
  /** All events up to this revision have been delivered. */
  readonly revision: number
  readonly run: number
  /** A later revision that the consumer has seen in a snapshot, and for which the run vouches too. */
  readonly seen?: number | undefined
}

/** By shard. */
export type Positions = ReadonlyMap<number, Position>

/** Returns one claim for each run that the positions name in a shard. */
export function claimsOf(
  shards: Iterable<number>,
  positionsIn: (shard: number) => (Position | undefined)[],
): RunClaim[] {
  const claims: RunClaim[] = []
  for (const shard of shards) {
    const revisions = new Map<number, number>()
    for (const position of positionsIn(shard))
      if (position !== undefined && position.run !== noRun)
        revisions.set(position.run, Math.max(reachOf(position), revisions.get(position.run) ?? 0))
    for (const [run, revision] of revisions) claims.push({ shard, run, revision })
  }
  return claims
}

/** Whether a refusal shows that a position is not part of the shard's history. */
export function isDisowned(position: Position, { limits = [] }: OldestPosition): boolean {
  return limits.some(({ run, lastRevision }) => run === position.run && reachOf(position) > (lastRevision ?? -1))
}

export function isSame(one: Position, other: Position): boolean {
  return one.revision === other.revision && one.run === other.run && reachOf(one) === reachOf(other)
}

const reachOf = ({ revision, seen = 0 }: Position): number => Math.max(revision, seen)
