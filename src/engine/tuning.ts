/** The timers and limits of an engine's Raft groups, and how the groups share a node's memory. */
import type { MemberId } from '../base/node-id.js'
import { defaultTimers, type Timers } from '../base/timers.js'

/** The timers and limits of the Raft groups. */
export interface EngineTuning extends Timers {
  /**
   * The maximum bytes of entries that a leader has in flight to a follower. Default: 8 MiB.
   *
   * This limit, `maxAppendBytes`, `maxTailBytes`, `maxUncommittedBytes`, `flushBytes`, `historyBytes`,
   * `oldVersionBytes` and `compactLogBytes` apply to each group while a node has up to eight groups. With more groups,
   * the limit of a further group is eight times this value divided by the number of groups.
   */
  readonly maxInflightBytes: number
  /** The maximum bytes of entries in one append request. A larger entry is sent alone. Default: 128 KiB. */
  readonly maxAppendBytes: number
  /** The bytes of recent log entries that a replica keeps in memory. Default: 16 MiB. */
  readonly maxTailBytes: number
  /** The maximum bytes of uncommitted entries. Further writes are retried until their timeout. Default: 64 MiB. */
  readonly maxUncommittedBytes: number
  /**
   * The bytes of applied records that a node caches in memory in front of its state database, over all groups. Default:
   * 64 MiB.
   */
  readonly recordCacheBytes: number
  /** A group's state is flushed when it has this many bytes of unflushed changes. Default: 16 MiB. */
  readonly flushBytes: number
  /**
   * A group's state is also flushed when its oldest unflushed change is this many milliseconds old. Default: 15,000.
   */
  readonly flushAfterMs: number
  /** The size in bytes of the state database's LevelDB block cache, which never exceeds 4 GiB. Default: 64 MiB. */
  readonly cacheBytes: number
  /**
   * The bytes of recent writes that each group retains so that watches can catch up. For open watches it retains up to
   * 32 times as much again. A watch that falls further behind gets a CompactedError. Default: 8 MiB.
   */
  readonly historyBytes: number
  /** How long a shard keeps recording its history after it was last watched, in milliseconds. Default: 24 hours. */
  readonly historyKeepMs: number
  /**
   * The bytes of old versions that each group keeps in memory for `kv.snapshot()`. Beyond that, the oldest snapshots
   * fail with `SNAPSHOT_LOST`. Default: 64 MiB.
   */
  readonly oldVersionBytes?: number
  /**
   * A shard forgets a client's session after this many milliseconds of log time without a write, and then refuses
   * retries of that client's earlier writes. It must be longer than the timeout of any write. Default: 10 minutes.
   */
  readonly sessionTtlMs: number
  /**
   * When a group's log exceeds this many bytes, it is compacted to half of that. Entries that live followers still need
   * are kept up to twice the limit. Default: 64 MiB.
   */
  readonly compactLogBytes: number
  /** When a group's log exceeds this many entries, it is compacted as for `compactLogBytes`. Default: 1,000,000. */
  readonly compactLogEntries: number
  /** The approximate size in bytes of the chunks in which Raft snapshots are sent. Default: 256 KiB. */
  readonly snapshotChunkBytes: number
  /** The maximum rate at which a node fetches Raft snapshots, in bytes per second over all groups. Default: 32 MiB. */
  readonly snapshotBytesPerSecond: number
}

/** The tuning without the timers, which all nodes of a cluster agree on. */
export type EngineLimits = Omit<Required<EngineTuning>, keyof Timers>

export const defaultTuning: Required<EngineTuning> = {
  ...defaultTimers,
  maxInflightBytes: 8 * 1024 * 1024,
  maxAppendBytes: 128 * 1024,
  maxTailBytes: 16 * 1024 * 1024,
  maxUncommittedBytes: 64 * 1024 * 1024,
  recordCacheBytes: 64 * 1024 * 1024,
  flushBytes: 16 * 1024 * 1024,
  flushAfterMs: 15_000,
  cacheBytes: 64 * 1024 * 1024,
  historyBytes: 8 * 1024 * 1024,
  historyKeepMs: 24 * 3600_000,
  oldVersionBytes: 64 * 1024 * 1024,
  sessionTtlMs: 600_000,
  compactLogBytes: 64 * 1024 * 1024,
  compactLogEntries: 1_000_000,
  snapshotChunkBytes: 256 * 1024,
  snapshotBytesPerSecond: 32 * 1024 * 1024,
}

/** The timers that all replicas of a node use. They may change only while the node has no replica. */
export interface EngineTimers extends Timers {
  /** Whether these members of a group all use the same timers as this node. */
  isSharedBy(members: readonly MemberId[]): boolean
}

/**
 * Up to this many groups each get the full limits of the tuning. More groups share the same total, which bounds a
 * node's memory.
 */
const groupsWithFullLimits = 8
const minLimitBytes = 128 * 1024

/** Returns the limits for the `count`-th group of a node. */
export function shareLimits(limits: EngineLimits, count: number): EngineLimits {
  const share = (bytes: number) => Math.min(bytes, Math.max(minLimitBytes, (bytes * groupsWithFullLimits) / count))
  return {
    ...limits,
    maxInflightBytes: share(limits.maxInflightBytes),
    maxAppendBytes: share(limits.maxAppendBytes),
    maxTailBytes: share(limits.maxTailBytes),
    maxUncommittedBytes: share(limits.maxUncommittedBytes),
    flushBytes: share(limits.flushBytes),
    historyBytes: share(limits.historyBytes),
    oldVersionBytes: share(limits.oldVersionBytes),
    compactLogBytes: share(limits.compactLogBytes),
  }
}

/**
 * Lowers a group's limit on a small volume. This applies to its history, which no deletion removes, and to its
 * unflushed changes, which must fit into the space of the ballast.
 */
export function fitToVolume(bytes: number, volume: { readonly totalBytes: number } | undefined): number {
  return volume === undefined ? bytes : Math.min(bytes, Math.floor(volume.totalBytes / 64))
}

/** The backlog of a group's history may be this many times its `historyBytes`. */
export const backlogFactor = 32

/** Lowers the limit of a group's backlog, so that all of them leave most of the space above the reserve to the data. */
export function fitBacklog(
  bytes: number,
  volume: { readonly freeBytes: number; readonly reserveBytes: number } | undefined,
  groups: number,
): number {
  return volume === undefined
    ? bytes
    : Math.min(bytes, Math.max(0, volume.freeBytes - volume.reserveBytes) / 8 / groups)
}

/** A century counts as forever, and is still a time that a log entry can hold. */
export const maxHistoryKeepMs = 100 * 365 * 24 * 3600_000
