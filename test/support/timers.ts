/**
 * Short Raft timers for test clusters, so that a dead leader is replaced sooner than with the defaults, which are
 * chosen to avoid needless elections.
 */
import type { Timers } from '../../src/base/timers.js'

export const quickTimers: Timers = { electionTimeoutMs: 250, heartbeatIntervalMs: 50 }
