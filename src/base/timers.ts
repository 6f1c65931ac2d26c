/**
 * The election and heartbeat timers of a cluster, with their defaults and validation.
 *
 * Invariant: all nodes of a cluster use the same timers, because the leader lease depends on it (raft/leader/lease.ts).
 * The timers are therefore cluster settings, stored in the cluster map. A node's own options apply only when it
 * bootstraps a cluster.
 */
import { InvalidArgumentError } from './errors.js'
import type { PartialOptions } from './options/option-kinds.js'

/** The election and heartbeat timers. All nodes of a cluster use the values with which it was bootstrapped. */
export interface Timers {
  /**
   * The election timeout in milliseconds, at most 600,000. A follower that has not heard from a leader for this long
   * starts an election, and a leader that has not heard from a majority steps down. Default: 1,000.
   */
  readonly electionTimeoutMs: number
  /**
   * The interval between a leader's heartbeats, in milliseconds. Default: 100, or a fifth of `electionTimeoutMs` if
   * that is less.
   */
  readonly heartbeatIntervalMs: number
}

/** Long enough for a process that its container throttles to a few milliseconds in every hundred. */
export const defaultTimers: Timers = { electionTimeoutMs: 1000, heartbeatIntervalMs: 100 }
const maxTimerMs = 600_000

/**
 * Fills in defaults and validates the result. If only a short election timeout is set, the heartbeat interval shrinks
 * with it.
 */
export function timersOf({
  electionTimeoutMs = defaultTimers.electionTimeoutMs,
  heartbeatIntervalMs,
}: PartialOptions<Timers>): Timers {
  const timers = {
    electionTimeoutMs,
    heartbeatIntervalMs: heartbeatIntervalMs ?? Math.min(defaultTimers.heartbeatIntervalMs, electionTimeoutMs / 5),
  }
  checkTimers(timers)
  return timers
}

/** Copies just the timers from an object that may have other properties, or may define the timers as getters. */
export function onlyTimers({ electionTimeoutMs, heartbeatIntervalMs }: Timers): Timers {
  return { electionTimeoutMs, heartbeatIntervalMs }
}

/** Throws InvalidArgumentError unless a cluster can run with these timers. */
export function checkTimers({ electionTimeoutMs, heartbeatIntervalMs }: Timers): void {
  for (const [name, value] of Object.entries({ electionTimeoutMs, heartbeatIntervalMs })) {
    if (typeof value !== 'number' || !(value > 0 && value <= maxTimerMs)) {
      throw new InvalidArgumentError(
        `Expected \`${name}\` to be a positive number of milliseconds up to ${maxTimerMs}, got ${JSON.stringify(value)}`,
      )
    }
  }
  if (heartbeatIntervalMs * 2 > electionTimeoutMs) {
    throw new InvalidArgumentError(
      `\`electionTimeoutMs\` must be at least twice \`heartbeatIntervalMs\`, so that one lost heartbeat does not start an election; got ${electionTimeoutMs} and ${heartbeatIntervalMs}`,
    )
  }
}
