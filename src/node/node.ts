/**
 * openNode(): puts the layers together into one embedded node.
 *
 * Invariants:
 * 1. A node with data rejoins by what its folder says; only `bootstrap` creates a cluster.
 * 2. `close` releases every connection, timer, file and thread, whatever failed before.
 */

import { EventEmitter } from 'node:events'
import { tmpdir } from 'node:os'
import { join, resolve } from 'node:path'
import { ClosedError, InvalidArgumentError, UnavailableError } from '../base/errors.js'
import { clientId } from '../base/node-id.js'
import { checkOptions, noOptions, optionTable, takeOptions } from '../base/options/options.js'
import { pause } from '../base/pacer.js'
import { checkClientLevel } from '../base/protocol.js'
import { type Cancel, keepProcessAlive, queueMicrotask, type Runtime, systemRuntime } from '../base/runtime.js'
import { onlyTimers } from '../base/timers.js'
import { Administration } from '../cluster/administration.js'
import { describeCluster } from '../cluster/bootstrap/seeds.js'
import { MapKeeper } from '../cluster/map-keeper.js'
import { Membership, type MembershipSettings, refreshIntervalMs } from '../cluster/membership.js'
import type { GroupStatus } from '../engine/group-status.js'
import type { WaitOptions } from '../engine/kv/kv.js'
import { type Limits, limitsOf } from '../engine/kv/limits.js'
import type { Store } from '../engine/kv/store.js'
import type { OnUpgrade } from '../engine/storage/directory/upgrade.js'
import type { OpenDatabase } from '../engine/storage/leveldb/database.js'
import { defaultTuning, type EngineTuning } from '../engine/tuning.js'
import { createLocks, type Locks, type LocksOptions, type NamedLock } from '../lock/index.js'
import {
  type JobHandle,
  type JobName,
  type JobOptions,
  type JobOutput,
  JobRunner,
  type NeededParams,
} from '../mapreduce/index.js'
import type { Placement } from '../mapreduce/plan/placement.js'
import { KvClient } from '../shard/client/kv-client.js'
import { checkTimeout } from '../shard/client/operations.js'
import { type BootstrapOptions, type ClusterNode, levelOf } from '../shard/map/cluster-map.js'
import { Router } from '../shard/router.js'
import { type ClusterStatus, serveStatus, statusOfCluster } from '../status/cluster-status.js'
import { type NodeStatus, obstaclesOf, problemsOf } from '../status/node-status.js'
import { type Logger, Notices } from '../status/notices.js'
import { Messenger, type Refusal } from '../transport/rpc/messenger.js'
import type { Address, Transport } from '../transport/transport.js'
import { RunFolder } from './run-directory.js'

const readyPollMs = 20
/** A century is for ever, and is a time that a log can hold. */
const longestHistoryKeepMs = 100 * 365 * 24 * 3600_000

/** Options that every node takes. */
interface CommonOptions {
  /**
   * How this node reaches the others: `tcp({ listen: '127.0.0.1:7001' })`, or an adapter of your own. The node owns it
   * from now on.
   */
  readonly transport: Transport
  /** Deadline of KV operations that name none. Default 10 000. */
  readonly requestTimeoutMs?: number
  /**
   * A request to another node that gets no answer for so long is sent again, perhaps elsewhere. Default 1000; shorter
   * where the transport loses frames.
   */
  readonly attemptTimeoutMs?: number
  /** Bounds of keys and values; the same on every node. */
  readonly limits?: Partial<Limits>
  /** Timers and bounds of the consensus groups. */
  readonly tuning?: Partial<EngineTuning>
  /** Lease and names of `node.locks`. */
  readonly locks?: Omit<LocksOptions, 'runtime'>
  /**
   * Told what an operator may want to read, one line each: who leads, which nodes are lost and found, what was refused,
   * and failures. `console`, pino and winston fit. Default: silent. The same goes to the channel `quorate` of
   * `node:diagnostics_channel`, as a `DiagnosticsMessage`.
   */
  readonly logger?: Logger
  /** Clock, chance and event loop; for simulations. */
  readonly runtime?: Runtime
}

/** A node with data. */
export interface MemberOptions extends CommonOptions {
  readonly role?: 'member'
  /** The data folder; made when it is not there. */
  readonly location: string
  /**
   * This node's id; needed with a list in `bootstrap`. With data in the folder it must be the folder's own. Default:
   * drawn at random, and kept in the folder.
   */
  readonly id?: string
  /**
   * Creates a cluster when the folder has no data, and does nothing when it has. `true`, or options without a list of
   * nodes: of this node alone, which others join by their `seeds`. With a list of nodes: of all of these; the same on
   * each of them, until the cluster is founded. `false`: as if it were left out.
   */
  readonly bootstrap?: boolean | BootstrapOptions
  /**
   * Addresses of nodes of the cluster to join when the folder has no data; one that answers is enough. With data, a
   * hint where others may be found.
   */
  readonly seeds?: readonly Address[]
  /** Ends the search for a seed that answers. Default: `requestTimeoutMs`. */
  readonly openTimeoutMs?: number
  /**
   * The jobs that this node can run tasks of: modules by the names of their jobs. Only names cross the wire, never code
   * or paths.
   */
  readonly jobs?: Readonly<Record<string, URL>>
  /** Worker threads for tasks of jobs. Default: the processors of the machine. */
  readonly workers?: number
  /**
   * Where tasks of jobs put what they do not keep in memory: a folder with room for it. Default: in the data folder.
   */
  readonly temporaryFolder?: string
  /** Memory of each worker thread for what its task groups, in bytes. Default 64 MiB. */
  readonly taskMemoryBytes?: number
  /**
   * Told how far it is when the folder is upgraded before it is opened: once, at the first opening of a folder of an
   * earlier release, whose databases are copied. What it throws is ignored.
   *
   * @example
   * onUpgrade: ({ database, doneBytes, totalBytes }) =>
   *   console.log(`copying ${database}: ${doneBytes} of ${totalBytes} bytes`)
   */
  readonly onUpgrade?: OnUpgrade
  /** Opens a database; for simulations. */
  readonly openDatabase?: OpenDatabase
}

/** A node without data: the same object, asking others. */
export interface ClientOptions extends CommonOptions {
  readonly role: 'client'
  /** Addresses of nodes of the cluster; one that answers is enough. */
  readonly seeds: readonly Address[]
  /** Ends the search for a seed that answers. Default: `requestTimeoutMs`. */
  readonly openTimeoutMs?: number
}

export type NodeOptions = MemberOptions | ClientOptions

export interface NodeEvents {
  /** A replica on this node changed its role, term or leader. */
  status: [GroupStatus]
  /** This node, or a group of it, stopped serving. */
  failure: [unknown]
  /**
   * Something that does not belong here knocked, or this node was refused elsewhere: another cluster, another protocol,
   * damaged or malformed bytes.
   */
  refused: [Refusal]
}

/**
 * Opens a node: with data in its folder it rejoins, with `bootstrap` it creates the cluster, as a client it asks the
 * seeds.
 *
 * Rejects with InvalidArgumentError for wrong options, CorruptionError when the folder is damaged, QuorateError
 * `OPEN_FAILED` when it cannot be made, read or written, UnavailableError when no seed answers, and RefusedError:
 * `WRONG_NODE`, `WRONG_CLUSTER`, `WRONG_FOLDER` or `FOLDER_IN_USE` when the folder is not this node's, `REMOVED` when
 * it is that of a node that was removed, `NO_DATA` when it is empty and neither `bootstrap` nor `seeds` is given,
 * `WRONG_PROTOCOL` when the cluster needs a later release.
 *
 * @example
 * const node = await openNode({
 *   location: './data', id: 'a', transport: tcp({ listen: '127.0.0.1:7001' }),
 *   bootstrap: { nodes: [{ id: 'a', address: '127.0.0.1:7001' }] },
 * })
 * await node.kv.put('greeting', 'hello')
 */
export async function openNode(given: NodeOptions): Promise<Node> {
  const options =
    given?.role === 'client' ? takeOptions(optionTable.client, given) : takeOptions(optionTable.member, given)
  checkValues(options)
  return options.role === 'client' ? openClient(options) : openMember(options)
}

/**
 * Throws InvalidArgumentError. A bound of NaN, as `Number` makes it of a variable that is not set, would bound nothing.
 */
function checkValues({
  role = 'member',
  requestTimeoutMs,
  attemptTimeoutMs,
  openTimeoutMs,
  tuning,
}: NodeOptions): void {
  if (role !== 'member' && role !== 'client')
    throw new InvalidArgumentError(`Expected \`role\` to be 'member' or 'client', got '${role}'`)
  for (const [name, value] of Object.entries({ requestTimeoutMs, attemptTimeoutMs, openTimeoutMs, ...tuning }))
    checkTimeout(name, value ?? 0)
  if ((tuning?.historyKeepMs ?? 1) < 1)
    throw new InvalidArgumentError('Expected `historyKeepMs` to be at least 1: watches are served from the history')
}

function tuningOf(given: Partial<EngineTuning> | undefined): EngineTuning {
  const tuning = { ...defaultTuning, ...given }
  return { ...tuning, historyKeepMs: Math.min(tuning.historyKeepMs, longestHistoryKeepMs) }
}

/** An open node keeps its process alive, unless its time is not the process's own. */
function keepAlive(runtime: Runtime): Cancel {
  return runtime === systemRuntime ? keepProcessAlive() : () => {}
}

async function openMember(options: MemberOptions): Promise<Node> {
  const { location, transport, runtime = systemRuntime, bootstrap, requestTimeoutMs = 10_000 } = options
  let node: Node | null = null
  let member: Membership | null = null
  let earlyFailure: unknown = null
  const notices = new Notices(runtime, options.logger)
  notices.nodeId = options.id ?? ''
  const letGo = keepAlive(runtime)
  try {
    member = await Membership.open({
      ...{ location, transport, runtime, id: options.id, seeds: options.seeds ?? [] },
      bootstrap: bootstrap === true ? {} : bootstrap || undefined,
      tuning: tuningOf(options.tuning),
      timers: options.tuning ?? {},
      limits: limitsOf(options.limits),
      openDatabase: options.openDatabase,
      onUpgrade: options.onUpgrade,
      openTimeoutMs: options.openTimeoutMs ?? requestTimeoutMs,
      client: clientBounds(options),
      onFailure: (error) => {
        notices.failed(error)
        if (node === null) earlyFailure ??= error
        else node.fail(error)
      },
      onStatus: (status) => {
        member?.statusChanged()
        notices.led(status.group, status.leader)
        tell(() => node?.emit('status', status))
      },
      onRefused: (refusal) => tellRefusal(refusal, notices, node),
    })
    const { nodeId, router, messenger, client } = member
    notices.nodeId = nodeId
    watchPeers(messenger, router, client, notices)
    const { host } = member.engine
    messenger.onPeerState((address, state, nodeId) => {
      const peer = peerAt(router, address, nodeId)
      if (state === 'lost' && peer !== undefined) host.peerLost(peer)
    })
    const { jobs = {}, workers, taskMemoryBytes } = options
    const tasks = {
      jobs,
      temporaryFolder: resolve(options.temporaryFolder ?? join(member.location, 'temporary')),
      ...(taskMemoryBytes === undefined ? {} : { taskMemoryBytes }),
      ...(workers === undefined ? {} : { workers }),
    }
    const opened = member
    node = makeNode(
      {
        id: nodeId,
        role: 'member',
        router,
        messenger,
        client,
        keeper: member.keeper,
        member,
        closers: [() => opened.close(), letGo],
        tasks,
        notices,
      },
      options,
      runtime,
    )
    if (earlyFailure !== null) node.fail(earlyFailure)
    return node
  } catch (error) {
    await member?.close().catch(() => {})
    letGo()
    throw error
  }
}

function tellRefusal(refusal: Refusal, notices: Notices, node: Node | null): void {
  notices.tell('warn', `${refusal.kind}, ${refusal.from}: ${refusal.detail}`)
  tell(() => node?.emit('refused', refusal))
}

function clientBounds(options: CommonOptions): MembershipSettings['client'] {
  const { requestTimeoutMs = 10_000, attemptTimeoutMs = 1000, tuning } = options
  return {
    requestTimeoutMs,
    attemptTimeoutMs,
    sessionTtlMs: tuning?.sessionTtlMs,
    maxWaitingOperations: 100_000,
    maxWaitingBytes: 64 * 1024 * 1024,
  }
}

function watchPeers(messenger: Messenger, router: Router, client: KvClient, notices: Notices): void {
  messenger.onPeerState((address, state, nodeId, reason) => {
    const peer = peerAt(router, address, nodeId)
    if (peer === undefined) return
    if (state === 'lost') {
      notices.disconnected(peer, address, reason)
      router.lost(peer, address)
      client.onPeerLost(peer, `${address}: ${reason ?? 'the connection was lost'}`)
    } else {
      notices.connected(peer, address)
      client.onPeerConnected(peer)
    }
  })
}

/** Who is at an address: the map knows it by this one, or it was heard from there. */
function peerAt(router: Router, address: Address, nodeId: string): string | undefined {
  return router.nodeAt(address) ?? router.node(nodeId)?.id
}

async function openClient(options: ClientOptions): Promise<Node> {
  const {
    transport,
    seeds,
    runtime = systemRuntime,
    requestTimeoutMs = 10_000,
    openTimeoutMs = requestTimeoutMs,
  } = options
  if (seeds.length === 0) throw new InvalidArgumentError('Expected `seeds` to name at least one node')
  const nodeId = clientId(runtime.randomBytes(8))
  let node: Node | null = null
  const notices = new Notices(runtime, options.logger)
  notices.nodeId = nodeId
  const messenger = new Messenger({
    ...{ transport, runtime, clusterId: new Uint8Array(8), nodeId },
    role: 'client',
    onRefused: (refusal) => {
      // What `not-open` tells of passes by itself: one of the two has yet to learn its cluster.
      if (refusal.kind !== 'not-open') tellRefusal(refusal, notices, node)
    },
  })
  const closers: (() => Promise<void> | void)[] = [keepAlive(runtime), () => messenger.close()]
  try {
    await messenger.open()
    const map = await describeCluster(messenger, seeds, runtime, openTimeoutMs)
    checkClientLevel(`cluster ${map.clusterId}`, levelOf(map))
    messenger.setClusterId(Buffer.from(map.clusterId, 'hex'))
    const router = new Router(map)
    const limits = limitsOf(options.limits)
    const onMapInDoubt = () => keeper.refreshSoon()
    const client = new KvClient({
      ...clientBounds(options),
      runtime,
      messenger,
      router,
      limits,
      local: null,
      onMapInDoubt,
    })
    watchPeers(messenger, router, client, notices)
    closers.unshift(() => client.close())
    const nothing = { self: null, local: () => undefined, store: async () => {} }
    const keeper = new MapKeeper({ runtime, messenger, router, client, hints: seeds, refreshIntervalMs, ...nothing })
    closers.unshift(() => keeper.close())
    keeper.start()
    const folder = new RunFolder(tmpdir())
    closers.unshift(() => folder.remove())
    const tasks = { jobs: {}, temporaryFolder: folder.path, prepareFolder: () => folder.make(), workers: 0 }
    node = makeNode(
      { id: nodeId, role: 'client', router, messenger, client, keeper, member: null, closers, tasks, notices },
      options,
      runtime,
    )
    return node
  } catch (error) {
    // Why it could not be opened says more than what went wrong after that.
    await closeAll(closers).catch(() => {})
    throw error
  }
}

interface Foundation {
  readonly id: string
  readonly role: 'member' | 'client'
  readonly router: Router
  readonly messenger: Messenger
  readonly client: KvClient
  readonly keeper: MapKeeper
  /** Null for a client. */
  readonly member: Membership | null
  readonly tasks: {
    readonly jobs: Readonly<Record<string, URL>>
    readonly temporaryFolder: string
    readonly prepareFolder?: () => Promise<void>
    readonly workers?: number
    readonly taskMemoryBytes?: number
  }
  readonly notices: Notices
  /** In the order to close. */
  readonly closers: (() => Promise<void> | void)[]
}

interface NodeParts extends Foundation {
  readonly runtime: Runtime
  readonly locks: Locks
  readonly runner: JobRunner
  readonly cluster: Administration
}

/** The nodes that may work for jobs, and where they are. */
function peersOf(router: Router): ClusterNode[] {
  return router.map.nodes.map(({ id, address }) => ({ id, address: router.addressOf(id) ?? address }))
}

function placementOf(router: Router, client: KvClient): Placement {
  const isSomewhereMissing = (group: number): boolean => router.membersOf(group).length < router.map.nodes.length
  return {
    get shards() {
      return router.shards
    },
    isScattered: () => router.dataGroups.some(isSomewhereMissing),
    holdersOf: (shard) => router.membersOf(router.groupOf(shard)),
    scan: (shard, options) => client.scanShard(shard, options),
  }
}

/** Puts locks and jobs on top of the store, which is all that they know of it. */
function makeNode(foundation: Foundation, options: CommonOptions, runtime: Runtime): Node {
  const { id: nodeId, router, messenger, client, closers, tasks } = foundation
  const locks = createLocks(client, { ...options.locks, runtime })
  closers.unshift(() => locks.close())
  const runner = new JobRunner({
    ...{ messenger, kv: client, nodeId, runtime, ...tasks },
    peers: () => peersOf(router),
    placement: placementOf(router, client),
  })
  closers.unshift(() => runner.close())
  const { requestTimeoutMs = 10_000 } = options
  const whyWaiting = () => foundation.member?.whyWaiting
  const cluster = new Administration({
    runtime,
    messenger,
    router,
    keeper: foundation.keeper,
    requestTimeoutMs,
    whyWaiting,
  })
  const node = new Node({ ...foundation, runtime, locks, runner, cluster })
  serveStatus({ messenger, own: () => node.status() })
  return node
}

/** One embedded node. Made by `openNode`. */
export class Node extends EventEmitter<NodeEvents> {
  readonly id: string
  /** The cluster's key-value store. */
  readonly kv: Store
  /** Locks on that store; `lock(name)` is the short way. */
  readonly locks: Locks
  /** Who is in the cluster, and changes of that. */
  readonly cluster: Administration
  readonly #parts: NodeParts
  #failure: unknown = null
  #closing: Promise<void> | null = null

  /** @internal */
  constructor(parts: NodeParts) {
    super()
    this.#parts = parts
    this.id = parts.id
    this.kv = parts.client
    this.locks = parts.locks
    this.cluster = parts.cluster
  }

  /**
   * A distributed lock by its name. It is a lease: give `fence` to whatever must not happen twice, and `signal` to all
   * that the callback waits for.
   *
   * @example
   * await node.lock('report').run(async ({ fence, signal }) => writeReport({ fence, signal }))
   */
  lock(name: string): NamedLock {
    return this.locks.lock(name)
  }

  /**
   * Runs a MapReduce job on the nodes of the cluster, coordinated from here.
   *
   * @throws InvalidArgumentError when an option is wrong; everything later comes with `result()`: JobFailedError,
   * JobCancelledError, OutputExistsError.
   * @example
   * const job = node.mapReduce({ job: 'word-count', input: fromKv({ prefix: 'doc/' }), output: toArray() })
   * const { output } = await job.result()
   */
  mapReduce<Output extends JobOutput, Name extends JobName = JobName>(
    options: JobOptions<Output, Name> & NeededParams<Name>,
  ): JobHandle<Output> {
    return this.#parts.runner.run(options)
  }

  /**
   * A job that any node has started, by its `jobId`: its progress, its result, and `cancel`. The result is kept for ten
   * minutes; that of `toArray` only when it is small, or when the node that started the job is gone.
   *
   * @throws InvalidArgumentError when that is no id of a job; with `result()`, `UNKNOWN_JOB` when there is no such job.
   * @example
   * const { stats } = await node.job(jobId).result()
   */
  job(jobId: string): JobHandle {
    return this.#parts.runner.job(jobId)
  }

  /** What this node knows, at once; `clusterStatus` asks the others too. */
  status(): NodeStatus {
    const { id, role, router, member, runner, notices } = this.#parts
    const { replicas } = router.map
    const clusterId = member?.clusterId ?? router.map.clusterId
    const waitingFor = member?.waitingFor ?? []
    const groups = (member?.engine.status() ?? []).map((status) => ({ ...status, wanted: replicas }))
    const state: NodeStatus['state'] = member?.state ?? 'client'
    const timers = member === null ? {} : { timers: onlyTimers(member.timers) }
    const isCutOff =
      groups.length === 0 &&
      waitingFor.length === 0 &&
      router.map.nodes.every((node) => node.id === id || notices.isLost(node.id))
    const status = {
      ...(this.#closing !== null && { isClosed: true as const }),
      ...(isCutOff && { isCutOff }),
      ...{ id, role, state, clusterId, waitingFor, groups, ...timers },
      ...{ jobs: runner.running(), troubles: notices.troubles },
      failure: this.#failure,
      logWrites: member?.engine.host.logWrites ?? 0,
    }
    return { ...status, problems: problemsOf(status, router.map.nodes.length) }
  }

  /**
   * What all nodes say of themselves, who leads which group, and what is not as it should be, in words. A node that
   * does not answer within `timeoutMs` (default 2000) is a part of the answer.
   */
  async clusterStatus(options: WaitOptions = noOptions): Promise<ClusterStatus> {
    const { messenger, router, id } = this.#parts
    const source = { messenger, router, nodeId: id, own: () => this.status() }
    return statusOfCluster(source, checkOptions(optionTable.wait, options))
  }

  /**
   * Resolves when this node serves: it is in its cluster, and each group that it holds has a leader. `timeoutMs`: no
   * limit by default. Rejects with UnavailableError `TIMEOUT`, which says what is missing, with ClosedError when the
   * node is closed or has failed, or with the signal's reason.
   *
   * @example
   * await node.ready()
   * server.listen(8080)
   */
  async ready(given: WaitOptions = noOptions): Promise<void> {
    const { signal, timeoutMs = Number.POSITIVE_INFINITY } = checkOptions(optionTable.wait, given)
    checkTimeout('timeoutMs', timeoutMs)
    const { runtime } = this.#parts
    const endMs = runtime.nowMs() + timeoutMs
    for (;;) {
      signal?.throwIfAborted()
      if (this.#closing !== null) throw new ClosedError('the node is closed')
      if (this.#failure !== null) throw new ClosedError('the node has stopped serving', { cause: this.#failure })
      const [obstacle] = obstaclesOf(this.status())
      if (obstacle === undefined) return
      if (runtime.nowMs() >= endMs)
        throw new UnavailableError(`node ${this.id} is not ready after ${timeoutMs} ms: ${obstacle}`, 'TIMEOUT')
      await pause(runtime, readyPollMs).finally(keepAlive(runtime))
    }
  }

  /** @internal */
  fail(error: unknown): void {
    this.#failure ??= error
    tell(() => this.emit('failure', error))
  }

  /**
   * Closes the node; what waits rejects with ClosedError or OutcomeUnknownError. A node that was removed from the
   * cluster stays until its groups can do without it, for 30 seconds at most. Idempotent.
   */
  close(): Promise<void> {
    this.#closing ??= closeAll(this.#parts.closers)
    return this.#closing
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close()
  }
}

/**
 * Calls listeners of the application in the midst of our own work: what they throw is the application's to see, and
 * must not stop a group.
 */
function tell(emit: () => void): void {
  try {
    emit()
  } catch (error) {
    queueMicrotask(() => {
      throw error
    })
  }
}

/** Runs every closer, and rejects with the first failure afterwards. */
async function closeAll(closers: readonly (() => Promise<void> | void)[]): Promise<void> {
  const failures: unknown[] = []
  for (const close of closers) {
    try {
      await close()
    } catch (error) {
      failures.push(error)
    }
  }
  if (failures.length > 0)
    throw new ClosedError('the node was closed, but not everything could be written', { cause: failures[0] })
}
