/**
 * Assembles a local store: the client, service, locks and job runner of a node, over a `LocalEngine` instead of Raft
 * groups, and without a network.
 */

import type { Archiver, ArchiverFactory } from '../backup/archive/archiver.js'
import type { Observation } from '../backup/archive/sampler.js'
import type { ReadKey } from '../backup/backup.js'
import { CorruptionError } from '../base/errors.js'
import { failureFields } from '../base/notice-fields.js'
import { withDefaults } from '../base/options/options.js'
import { protocol } from '../base/protocol.js'
import { systemRuntime } from '../base/runtime.js'
import { forOwnJobs } from '../base/urls.js'
import { createWarner } from '../engine/local/corruption.js'
import { LocalEngine } from '../engine/local/local-engine.js'
import { localMember } from '../engine/local/local-replica.js'
import { DowntimeService } from '../engine/service/downtime.js'
import { ExpiryService } from '../engine/service/expiry.js'
import { IndexExpiry } from '../engine/service/index-expiry.js'
import { KvService } from '../engine/service/kv-service.js'
import type { LocalIdentity } from '../engine/storage/metadata/local-identity.js'
import { defaultTuning, maxHistoryKeepMs } from '../engine/tuning.js'
import { createNodeLocks } from '../lock/locks.js'
import { keepRunningLocks } from '../lock/sole-owner.js'
import { localNodeId as nodeId, noMessenger } from '../mapreduce/protocol/loopback.js'
import { JobRunner } from '../mapreduce/runner.js'
import { limitsOf } from '../protocol/limits.js'
import type { KvClient } from '../shard/client/kv-client.js'
import { DirectChannel } from '../shard/client/request-channel.js'
import type { ClusterMap } from '../shard/map/cluster-map.js'
import { makeClusterMap } from '../shard/map/initial-map.js'
import { Router } from '../shard/router.js'
import { identifyStore, Notices, publishTo } from '../status/notices.js'
import type { LocalStatus } from '../status/store-status.js'
import { StoreTotals } from '../totals/store-totals.js'
import { archivedLocalStore } from './archiving.js'
import type { FacadeParts } from './facade.js'
import { keepAlive } from './lifecycle.js'
import { LocalHealth } from './local-health.js'
import type { LocalOptions } from './options.js'
import { closeJobs, closeLocks, Shutdown } from './shutdown.js'
import { createKvClient, taskSettings } from './wiring.js'

/** The assembled components that a `LocalStore` delegates to. */
export interface LocalParts extends Omit<FacadeParts<LocalStatus>, 'noun' | 'isReady'> {
  readonly engine: LocalEngine
  readonly health: LocalHealth
  readonly archiver: Archiver | undefined
  readonly readKey: ReadKey
  /** Creates another client, with its own session. */
  createClient(): KvClient
  /** Stops expiry and rejects the calls of all clients, with `cause` as the reason. */
  stopServing(cause?: unknown): void
}

/** Opens the data directory. Rejects as documented for `openLocal`. */
export function openLocalEngine(
  options: LocalOptions,
  awaitsRestore: boolean,
  onFailure: (error: unknown) => void,
  beforeCreating?: () => Promise<void>,
): Promise<LocalEngine> {
  const { location, shards, runtime = systemRuntime, openDatabase, onUpgrade, diskReserve } = options
  const { cacheBytes, recordCacheBytes } = withDefaults(defaultTuning, options.tuning)
  // Building a map validates the number of shards before the directory is touched.
  if (shards !== undefined) localMap({ shards, id: '' })
  return LocalEngine.open({
    location,
    openDatabase,
    runtime,
    shards,
    awaitsRestore,
    beforeCreating,
    cacheBytes,
    recordCacheBytes,
    historyBytes: options.tuning?.historyBytes,
    oldVersionBytes: options.tuning?.oldVersionBytes,
    onNotice: noticesOf(options).report,
    onFailure,
    onUpgrade,
    diskReserve,
  })
}

/**
 * Counts the time for which the store was closed, and deletes the keys that expired in it. The service that it resolves
 * to keeps the saved clock up to date. Rejects with RefusedError `LONG_DOWNTIME`.
 */
export async function countDowntime(options: LocalOptions, engine: LocalEngine): Promise<DowntimeService> {
  const { runtime = systemRuntime, longDowntime } = options
  const refused = Promise.withResolvers<never>()
  const downtime = new DowntimeService({
    nodeId: localMember,
    runtime,
    source: engine,
    ownership: new Router(localMap(engine.identity)),
    location: engine.location,
    longDowntime,
    onRefused: refused.reject,
  })
  await Promise.race([refused.promise, downtime.opened]).finally(keepAlive(runtime))
  return downtime
}

/** Builds the components on an open engine. The result's closers also close the engine and the downtime service. */
export function assembleLocal(
  options: LocalOptions,
  engine: LocalEngine,
  downtime: DowntimeService | undefined,
  archiving?: { readonly create: ArchiverFactory; readonly opened: Observation },
): LocalParts {
  const { runtime = systemRuntime } = options
  const router = new Router(localMap(engine.identity))
  const limits = limitsOf(options.limits)
  const { space } = engine
  const tuning = withDefaults(defaultTuning, options.tuning)
  const historyKeepMs = Math.min(tuning.historyKeepMs, maxHistoryKeepMs)
  const notices = noticesOf(options)
  const service = new KvService({
    host: engine,
    messenger: noMessenger,
    ownership: router,
    limits,
    runtime,
    space,
    historyKeepMs,
  })
  const clients: KvClient[] = []
  const createClient = () => {
    const channel = new DirectChannel({ runtime, messenger: noMessenger, router, local: { nodeId, service } })
    // No request can be lost, so none is ever repeated.
    const settings = { ...options, attemptTimeoutMs: Number.POSITIVE_INFINITY }
    const client = createKvClient(settings, { runtime, router, channel })
    identifyStore(client.kv, nodeId, runtime, options.logger)
    clients.push(client)
    return client
  }
  const client = createClient()
  const { kv } = client
  const expiry = new ExpiryService({
    runtime,
    source: engine,
    ownership: router,
    sessionTtlMs: tuning.sessionTtlMs,
    transactions: { contention: service.contention, recovery: client.recovery },
    indexes: new IndexExpiry(kv, router),
    historyReaders: service.historyReaders,
    onCorruption: createWarner((error) =>
      notices.report('error', error.message, failureFields('BACKGROUND_FAILURE', error)),
    ),
  })
  const locks = createNodeLocks(kv, { ...options.locks, runtime })
  const totals = new StoreTotals(kv)
  const { location: owner, ...tasks } = taskSettings(
    { ...options, jobStorage: forOwnJobs(options.jobStorage) },
    engine.location,
  )
  const peers = () => [{ id: nodeId, address: nodeId }]
  const runner = new JobRunner({ messenger: noMessenger, kv, nodeId, runtime, peers, ...tasks }, owner)
  // Its own client keeps it out of the queue of the application's calls.
  const archiver = archiving?.create(archivedLocalStore(engine, archiving.opened, createClient(), notices.report))
  archiver?.start()
  const releaseProcess = keepAlive(runtime)
  const stopServing = (cause?: unknown) => {
    if (cause !== undefined) notices.reportFailure(cause)
    archiver?.close()
    expiry.close()
    downtime?.close()
    for (const client of clients) {
      if (cause instanceof CorruptionError) client.rejectUnapplied(cause)
      client.close(cause)
    }
  }
  const closers = [
    () => closeJobs(runner, runtime, tasks.temporaryFolder),
    () => closeLocks(locks, kv),
    () => totals.close(),
    () => keepRunningLocks(kv),
    ...(archiver === undefined ? [] : [() => archiver.finish()]),
    stopServing,
    () => engine.close(),
    releaseProcess,
  ]
  const readKey = () => options.archive?.encryptionKey
  const health = new LocalHealth({ engine, runner, archiver })
  const monitor = { kv, operations: client.metrics, locks: locks.metrics, status: async () => health.measuredStatus() }
  const shutdown = new Shutdown(kv, notices.report)
  return {
    runtime,
    engine,
    kv,
    locks,
    totals,
    runner,
    health,
    monitor,
    shutdown,
    archiver,
    readKey,
    createClient,
    stopServing,
    closers,
  }
}

function noticesOf({ runtime = systemRuntime, logger }: LocalOptions): Notices {
  return Object.assign(new Notices(runtime, publishTo(logger)), { nodeId })
}

/** The cluster map of a local store: one node, and one group that owns all shards. */
function localMap({ id, shards }: LocalIdentity): ClusterMap {
  const map = makeClusterMap({ nodes: [{ id: nodeId, address: nodeId }], groups: 1, shards, replicas: 1, name: id })
  return { ...map, protocolVersion: protocol.latest }
}
