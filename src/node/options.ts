/** The options of `openNode` and `openLocal`. Their names and types are checked against base/options at run time. */

import type { ArchiveOptions, RestoreSource } from '../base/archive-types.js'
import type { PartialOptions } from '../base/options/option-kinds.js'
import type { Runtime } from '../base/runtime.js'
import type { JobStorageOptions } from '../base/urls.js'
import type { OnUpgrade } from '../engine/migrations/upgrade-progress.js'
import type { DiskReserve } from '../engine/space/space-monitor.js'
import type { OpenDatabase } from '../engine/storage/leveldb/database.js'
import type { EngineTuning } from '../engine/tuning.js'
import type { LocksOptions } from '../lock/index.js'
import type { Limits } from '../protocol/limits.js'
import type { BootstrapOptions } from '../shard/map/cluster-map.js'
import type { Logger } from '../status/notices.js'
import type { Address, Transport } from '../transport/transport.js'

/** Limits how long the opening of a store may take. */
export interface OpeningOptions {
  /**
   * Aborts the opening, which then rejects with the signal's reason. A store that still opens afterwards is closed at
   * once. The signal has no effect on a store that has opened. Default: none.
   */
  readonly signal?: AbortSignal | undefined
  /**
   * How long the whole opening may take, in milliseconds, before it rejects with UnavailableError `TIMEOUT`. A store
   * that still opens afterwards is closed at once. Default: no limit.
   */
  readonly timeoutMs?: number | undefined
}

/** Options that both members and clients accept. */
export interface CommonOptions extends OpeningOptions {
  /**
   * How this node communicates with the others: `tcp({ listen: '127.0.0.1:7001' })`, or your own adapter, as an
   * object or through `transportFromModule`. The node takes ownership of the transport and closes it.
   */
  readonly transport: Transport
  /**
   * The id of the cluster that this node belongs to, as `status().clusterId` shows it. With it, a node never creates a
   * cluster: if its data directory is empty, it joins through `seeds` or the other nodes in `bootstrap`, or rejects with
   * RefusedError `NO_DATA`. A directory or seeds of another cluster are refused with `WRONG_CLUSTER`. Default: any
   * cluster.
   *
   * @example
   * const clusterId = process.env.QUORATE_CLUSTER_ID
   * const transport = tcp({ listen: '127.0.0.1:7001' })
   * await using store = await openNode({ id: 'a', location: './data', transport, bootstrap: true, clusterId })
   */
  readonly clusterId?: string | undefined
  /** The timeout of key-value operations that do not set their own `timeoutMs`, in milliseconds. Default: 10,000. */
  readonly requestTimeoutMs?: number | undefined
  /**
   * How long to wait for another node's response before the request is sent again, possibly to a different node, in
   * milliseconds. Default: 1,000. Lower it if your transport can lose frames.
   */
  readonly attemptTimeoutMs?: number | undefined
  /**
   * Size limits for keys and values. They must be the same on every node. A call stops copying its arguments at a
   * limit, but a view has to encode a value before it knows its size.
   */
  readonly limits?: PartialOptions<Limits> | undefined
  /** Timers and limits of the Raft groups. */
  readonly tuning?: PartialOptions<EngineTuning> | undefined
  /** Options for `store.locks`, such as the lease duration and the key prefix. */
  readonly locks?: Omit<LocksOptions, 'runtime'> | undefined
  /**
   * Receives one line for each event that an operator may want to see: leader changes, lost and restored connections,
   * refusals and failures. `console` works, and pino and winston also get fields. Default: no logging, except that
   * failed queue jobs cause process warnings. The same events are published as `DiagnosticsMessage` on the `quorate`
   * channel of `node:diagnostics_channel`.
   */
  readonly logger?: Logger | undefined
  /**
   * Replaces the clock, the source of randomness and the event loop. Intended for simulations. Default: the system's.
   */
  readonly runtime?: Runtime | undefined
}

/** Options of everything that has a data directory and runs tasks: a member or a local store. */
export interface DataOptions {
  /**
   * How long to wait for a data directory that another process has open, in milliseconds, before rejecting with
   * RefusedError `FOLDER_IN_USE`. Default: 0.
   *
   * @example
   * await using store = await openLocal({ location: './data', directoryTimeoutMs: 60_000 })
   */
  readonly directoryTimeoutMs?: number | undefined
  /**
   * The MapReduce jobs whose tasks can run here: a module URL for each job name. Nodes exchange only job names, never
   * code or paths. `open` refuses a module that does not exist, whereas `openNode` and `openLocal` only warn of it.
   * The names of the built-in jobs are reserved. Default: only the built-in jobs.
   */
  readonly jobs?: Readonly<Record<string, URL>> | undefined
  /** How MapReduce jobs reach S3, and where they may read and write. Default: as in `JobStorageOptions`. */
  readonly jobStorage?: JobStorageOptions | undefined
  /**
   * The number of child processes for MapReduce tasks. Default: one for each processor, but no more than fit in memory,
   * within the limits of the container. Jobs with `engine: 'inline'` need none.
   */
  readonly workers?: number | undefined
  /**
   * The directory to which MapReduce tasks spill data that does not fit in memory. It needs enough free space for that
   * data. Default: `temporary` inside the data directory.
   */
  readonly temporaryFolder?: string | undefined
  /**
   * The JavaScript heap limit of each MapReduce task, in bytes, at least 16 MiB. A task that exceeds it fails with
   * `WORKER_CRASHED`, and so does one that holds far more than this in buffers. Default: 512 MiB, or less with under
   * 1 GiB of memory.
   */
  readonly taskHeapBytes?: number | undefined
  /** How much memory each task may use to group its data, in bytes. Default: 64 MiB, or less with under 1 GiB of memory. */
  readonly taskMemoryBytes?: number | undefined
  /**
   * The free disk space below which writes that add data fail with NoSpaceError, so that reads, deletes and locks keep
   * working. `false` turns the reserve and its warnings off. Default: 30% of the volume, but at most 256 MiB.
   *
   * @example
   * await using store = await openLocal({ location: './data', diskReserve: { maxBytes: 64 * 1024 * 1024 } })
   */
  readonly diskReserve?: boolean | DiskReserve | undefined
  /**
   * What a local store or a sole member does if its clock says that it was stopped for more than 30 days, and no other
   * clock can confirm that. `'count'` lets the keys expire, and `'ignore'` keeps the TTLs that they had at the stop.
   * Shorter downtime always counts. Default: opening rejects with RefusedError `LONG_DOWNTIME` if a key would expire.
   *
   * @example
   * await using store = await openLocal({ location: './data', longDowntime: 'count' })
   */
  readonly longDowntime?: 'count' | 'ignore' | undefined
  /**
   * Backs the store up continuously, so that it can be restored to any moment of the last week. Give every member the
   * same value: one does the work, and another takes over when it dies. Default: no archive.
   *
   * @example
   * await using store = await openLocal({ location: './data', archive: { to: './backups' } })
   */
  readonly archive?: ArchiveOptions | undefined
  /**
   * Reports the progress of an upgrade of the data directory. An upgrade copies the databases, and happens once: when a
   * directory in an older format is first opened. Errors that the callback throws are ignored.
   *
   * @example
   * await using store = await openLocal({
   *   location: './data',
   *   onUpgrade: ({ database, doneBytes, totalBytes }) => console.log(`${database}: ${doneBytes} of ${totalBytes}`),
   * })
   */
  readonly onUpgrade?: OnUpgrade | undefined
  /**
   * @internal Replaces the function that opens a LevelDB database, for the simulators and tests. A node then needs no
   * directory on disk, and keeps its Raft log in the database `log` instead of in files.
   */
  readonly openDatabase?: OpenDatabase | undefined
}

/** Options of `openNode` for a member: a node that stores data. */
export interface MemberOptions extends CommonOptions, DataOptions {
  /** Selects a member, which stores data. Default: `'member'`. */
  readonly role?: 'member' | undefined
  /** The path of the data directory. It is created if it does not exist. */
  readonly location: string
  /**
   * This node's id: 1 to 64 letters, digits, `.`, `_` or `-`. It is required when `bootstrap` lists nodes. If the data
   * directory has data, the id must match the one stored there. Default: a random id, which the directory keeps.
   */
  readonly id?: string | undefined
  /**
   * Creates a cluster if the data directory is empty, and has no effect if it has data.
   *
   * - `true`, or options without `nodes`, creates a cluster of this node alone. Other nodes join it through `seeds`.
   *   If it has `seeds` itself, it joins them instead. With `NODE_ENV=production`, it needs `quorate init` first.
   * - Options with `nodes` create a cluster of all the listed nodes. Pass the same options to each of them until the
   *   cluster has formed.
   * - `restoreFrom` fills the new cluster from a backup before it serves anybody.
   * - `false` is the default, and creates no cluster.
   */
  readonly bootstrap?: boolean | BootstrapOptions | undefined
  /**
   * Addresses of nodes of an existing cluster, which this node joins if its data directory is empty. One reachable seed
   * is enough. If the directory has data, the seeds are only hints for finding the other nodes. Default: none.
   */
  readonly seeds?: readonly Address[] | undefined
  /** How long to wait for a seed to respond, in milliseconds. Default: `requestTimeoutMs`. */
  readonly openTimeoutMs?: number | undefined
  /**
   * Lets a node whose data directory is too corrupt to open move its data into the subdirectory `corrupt-TIME`, and
   * join its cluster again without data. It does so only if the other nodes confirm within `openTimeoutMs` that each of
   * its groups has a healthy majority without it. Otherwise `openNode` rejects with CorruptionError, as it does without
   * this option. Nothing is deleted. Default: false.
   *
   * @example
   * const transport = tcp({ listen: '127.0.0.1:7001' })
   * await using store = await openNode({ location: './node-data', transport, rejoinIfCorrupt: true })
   */
  readonly rejoinIfCorrupt?: boolean | undefined
  /**
   * The pause between two background checks of the cluster's replicas, in milliseconds: at least 1,000, or `Infinity`
   * to turn them off. Give every member the same value, because the node that leads group 0 runs the checks. Default:
   * 24 hours.
   */
  readonly checkIntervalMs?: number | undefined
  /**
   * The availability zone, rack or site of this member: 1 to 64 letters, digits, `.`, `_` or `-`. The cluster spreads
   * the replicas of each group over the zones, so that it survives the loss of one zone of three. Pass it at every
   * start. Default: none, and the member is assumed to fail independently of all others.
   *
   * @example
   * const transport = tcp({ listen: '127.0.0.1:7001' })
   * await using store = await openNode({ location: './data', transport, bootstrap: true, zone: 'eu-west-1a' })
   */
  readonly zone?: string | undefined
  /**
   * How long another member may be silent, or unable to write, before its replicas are re-created on the remaining
   * members, in milliseconds: at least 1,000, or `Infinity` for never. It should be longer than a restart takes. Give
   * every member the same value, because the leader of each group applies its own. Default: 15 minutes.
   *
   * @example
   * const transport = tcp({ listen: '127.0.0.1:7001' })
   * await using store = await openNode({ location: './data', transport, bootstrap: true, deadAfterMs: 120_000 })
   */
  readonly deadAfterMs?: number | undefined
  /**
   * Whether Raft, storage and the network run on a thread of their own, so that a busy application does not slow down
   * the cluster. That requires an unmodified `tcp()` or `transportFromModule()`, and no `runtime`. If the thread
   * cannot be started, as in a bundle, the node runs in the calling thread and logs a warning.
   * `status().thread` shows the result. Default: true if the other options allow it.
   *
   * @example
   * const transport = tcp({ listen: '127.0.0.1:7001' })
   * await using store = await openNode({ location: './data', transport, bootstrap: true, thread: false })
   */
  readonly thread?: boolean | undefined
}

/** Options of `openNode` for a client: a node with the same API that stores no data and sends requests to members. */
export interface ClientOptions extends CommonOptions {
  /** How MapReduce jobs reach S3, and where they may read and write. Default: as in `JobStorageOptions`. */
  readonly jobStorage?: JobStorageOptions | undefined
  /** Selects a client, which stores no data. */
  readonly role: 'client'
  /** Addresses of nodes of the cluster. One reachable seed is enough. */
  readonly seeds: readonly Address[]
  /** How long to wait for a seed to respond, in milliseconds. Default: `requestTimeoutMs`. */
  readonly openTimeoutMs?: number | undefined
}

/** Options of `openNode`. `role` selects between a member (the default) and a client. */
export type NodeOptions = MemberOptions | ClientOptions

/** Options of `openLocal`. */
export interface LocalOptions extends DataOptions, OpeningOptions {
  /**
   * The path of the data directory. It is created if it does not exist. Only one process can have it open, and it must
   * not be the directory of a cluster node.
   */
  readonly location: string
  /**
   * The number of shards of a new data directory. Keys in the same shard can be written atomically, so 1 allows atomic
   * writes across the whole store. Default: 64, as in a cluster.
   */
  readonly shards?: number | undefined
  /**
   * The backup or archive with which a new store starts. `openLocal` resolves once all keys are restored. Opening
   * the store again continues an interrupted restore, and does not read the file after a finished one. It rejects with
   * InvalidArgumentError if the file cannot be read, with CorruptionError `BAD_BACKUP` if it is corrupt, and with
   * RefusedError `NOT_EMPTY` if the store has other data, or was restored with a setting that selects other data. Default: the store starts empty.
   *
   * @example
   * await using store = await openLocal({ location: './data', restoreFrom: './backup' })
   */
  readonly restoreFrom?: string | RestoreSource | undefined
  /** Size limits for keys and values. */
  readonly limits?: PartialOptions<Limits> | undefined
  /** The timeout of key-value operations that do not set their own `timeoutMs`, in milliseconds. Default: 10,000. */
  readonly requestTimeoutMs?: number | undefined
  /**
   * A local store uses `cacheBytes`, `recordCacheBytes`, `historyBytes` (default: 64 MiB), `historyKeepMs`,
   * `oldVersionBytes` (default: 128 MiB) and `sessionTtlMs`. The others concern Raft: `openLocal` refuses them, and
   * `open` ignores them.
   */
  readonly tuning?: PartialOptions<EngineTuning> | undefined
  /**
   * Receives a line about each failure, each change of disk space, and the archive. Default: no logging, except that
   * failed queue jobs cause process warnings.
   */
  readonly logger?: Logger | undefined
  /** Options for `store.locks`, such as the lease duration and the key prefix. */
  readonly locks?: Omit<LocksOptions, 'runtime'> | undefined
  /**
   * Replaces the clock, the source of randomness and the event loop. Intended for simulations. Default: the system's.
   */
  readonly runtime?: Runtime | undefined
}
