/**
 * Timers: how long the leaders and followers of a cluster wait for each other.
 *
 * Invariant: all nodes of a cluster have the same. The lease of a leader rests on that (raft/leader/lease.ts), so they are
 * settings of the cluster, in its map, and the options of a node count when it founds one.
 */
import { InvalidArgumentError } from './errors.js'

export interface Timers {
  /** A follower that hears no leader for this time, to twice this time, asks whether it may be elected. */
  readonly electionTimeoutMs: number
  /** How often a leader shows itself. */
  readonly heartbeatIntervalMs: number
}

/** Long enough for a process that a container lets run for a few milliseconds of each hundred (bench/README.md). */
export const defaultTimers: Timers = { electionTimeoutMs: 1000, heartbeatIntervalMs: 100 }
const mostMs = 600_000

/** What options say, and what they leave open. A short election timeout alone is followed by the heartbeats. */
export function timersOf({
  electionTimeoutMs = defaultTimers.electionTimeoutMs,
  heartbeatIntervalMs,
}: Partial<Timers>): Timers {
  const timers = {
    electionTimeoutMs,
    heartbeatIntervalMs: heartbeatIntervalMs ?? Math.min(defaultTimers.heartbeatIntervalMs, electionTimeoutMs / 5),
  }
  checkTimers(timers)
  return timers
}

/** Of an object that may have more, or has them as getters. */
export function onlyTimers({ electionTimeoutMs, heartbeatIntervalMs }: Timers): Timers {
  return { electionTimeoutMs, heartbeatIntervalMs }
}

/** Throws InvalidArgumentError unless a cluster can live with these. */
export function checkTimers({ electionTimeoutMs, heartbeatIntervalMs }: Timers): void {
  for (const [name, value] of Object.entries({ electionTimeoutMs, heartbeatIntervalMs })) {
    if (typeof value !== 'number' || !(value > 0 && value <= mostMs)) {
      throw new InvalidArgumentError(
        `Expected ${name} to be a number of milliseconds up to ${mostMs}, got ${JSON.stringify(value)}`,
      )
    }
  }
  if (heartbeatIntervalMs * 2 > electionTimeoutMs) {
    throw new InvalidArgumentError(
      'electionTimeoutMs must be at least twice heartbeatIntervalMs: one lost heartbeat is no reason to campaign',
    )
  }
}
