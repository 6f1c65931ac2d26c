/** Collects what the status handlers serve, from a node or a local store. */
import { InvalidArgumentError, messageOf } from '../base/errors.js'
import { describe } from '../base/options/messages.js'
import type { WaitOptions } from '../kv/kv.js'
import type { LockInspection, Locks } from '../lock/index.js'
import type { ClusterStatus } from './cluster-status.js'
import { localProbes, notLiveReasons, notReadyReasons, ownWarnings } from './findings.js'
import { IndexBuildFinder } from './index-builds.js'
import {
  backupMetrics,
  callerMetrics,
  localMetrics,
  memberMetrics,
  queueMetrics,
  toMetrics,
  totalsMetrics,
} from './metrics.js'
import type { NodeStatus } from './node-status.js'
import type { PageContent } from './page-application.js'
import { type JobQuery, readJobs, type ShownJobs } from './queue-jobs.js'
import { failedReport, QueueCounter } from './queues.js'
import type { Measurements, Monitor, StoreStatus } from './store-status.js'
import { failedTotalsReport, TotalsCounter } from './totals.js'

/** The part of a node that the handler needs. */
export interface StatusSource {
  /** The id of the node. */
  readonly id: string
  /** The locks that the status page lists. */
  readonly locks: Pick<Locks, 'list'>
  /** Returns the node's own status. See `Quorate.status`. */
  status(): NodeStatus
  /** Collects the status of all nodes. See `Node.clusterStatus`. */
  clusterStatus(options?: WaitOptions): Promise<ClusterStatus>
  /** @internal An application's own source has none, and gets only the metrics that follow from `status`. */
  readonly monitor?: Monitor
}

/** The result of `open` or `openLocal`. */
export interface StatusStore extends Pick<StatusSource, 'locks'> {
  /** Returns the store's own status. See `Quorate.status`. */
  status(): StoreStatus
  /** See `Quorate.ready`. */
  ready(options?: WaitOptions): Promise<void>
  /** @internal */
  readonly monitor?: Monitor
}

const timeoutMs = 2000
const maxShownLocks = 100

export class Reports {
  readonly #source: StatusSource | StatusStore
  readonly #queues: QueueCounter | undefined
  readonly #indexes: IndexBuildFinder | undefined
  readonly #totals: TotalsCounter | undefined
  #pending: Promise<PageContent> | null = null

  /** Throws InvalidArgumentError. */
  constructor(source: StatusSource | StatusStore) {
    if (typeof source?.status !== 'function')
      throw new InvalidArgumentError(
        `Expected \`node\` to be a node or a local store that has been awaited, got ${describe(source)}`,
      )
    this.#source = source
    const kv = source.monitor?.kv
    this.#queues = kv && new QueueCounter(kv)
    this.#indexes = kv && new IndexBuildFinder(kv)
    this.#totals = kv && new TotalsCounter(kv)
  }

  async #status(): Promise<StoreStatus & Measurements> {
    return this.#source.monitor?.status() ?? this.#source.status()
  }

  async findings(): Promise<Record<'notLive' | 'notReady' | 'problems' | 'warnings', readonly string[]>> {
    const status = await this.#status()
    const findings =
      status.role === 'local'
        ? { ...localProbes(status), warnings: status.warnings }
        : { notLive: notLiveReasons(status), notReady: notReadyReasons(status), warnings: ownWarnings(status) }
    const kv = this.#source.monitor?.kv
    if (kv?.context.work.isShuttingDown) findings.notReady.push('shutting down')
    return { ...findings, problems: status.problems }
  }

  async metrics(): Promise<string> {
    const status = await this.#status()
    const ofStatus = status.role === 'local' ? localMetrics(status) : toMetrics(status)
    const [{ monitor }, queues, totals] = [this.#source, this.#queues, this.#totals]
    if (monitor === undefined || queues === undefined || totals === undefined) return ofStatus
    // A count that is bound to time out would only delay the scrape.
    const [notReady] = status.role === 'local' ? [] : notReadyReasons(status)
    const [queueReport, totalsReport, backupAtMs] = await Promise.all([
      notReady === undefined ? queues.read() : failedReport(notReady),
      notReady === undefined ? totals.read() : failedTotalsReport(notReady),
      monitor.lastBackupAtMs?.(),
    ])
    const ofUse = callerMetrics(monitor) + queueMetrics(queueReport) + totalsMetrics(totalsReport)
    if (status.role === 'local') return ofStatus + ofUse
    return ofStatus + memberMetrics(status.metrics) + ofUse + backupMetrics(backupAtMs)
  }

  /** Rejects with InvalidArgumentError if the query is invalid. */
  async jobs(query: JobQuery): Promise<ShownJobs> {
    const kv = this.#source.monitor?.kv
    if (kv === undefined)
      throw new InvalidArgumentError('The parameter `queue` needs a status handler that was created for a store')
    return readJobs(kv, query)
  }

  /** Concurrent callers share one query. */
  content(): Promise<PageContent> {
    this.#pending ??= this.#readContent().finally(() => {
      this.#pending = null
    })
    return this.#pending
  }

  async #readContent(): Promise<PageContent> {
    const source = this.#source
    let locksFailure: string | null = null
    const [overview, locks, report, builds, totals, lastBackupAtMs = null] = await Promise.all([
      this.#readOverview(),
      source.locks.list({ timeoutMs }).catch((error: unknown): LockInspection[] => {
        locksFailure = messageOf(error)
        return []
      }),
      this.#queues?.read(),
      this.#indexes?.read(),
      this.#totals?.read(),
      source.monitor?.lastBackupAtMs?.(),
    ])
    return {
      ...overview,
      locks: locks.slice(0, maxShownLocks),
      moreLocks: Math.max(locks.length - maxShownLocks, 0),
      locksFailure,
      ...report,
      ...builds,
      ...totals,
      lastBackupAtMs,
    }
  }

  async #readOverview(): Promise<Overview> {
    const source = this.#source
    if ('clusterStatus' in source) return { nodeId: source.id, ...(await source.clusterStatus({ timeoutMs })) }
    return localOverview(await this.#status())
  }
}

type Overview = ClusterStatus & Pick<PageContent, 'nodeId' | 'local'>

/** The page shows a local store as a cluster without nodes or groups. */
function localOverview(status: StoreStatus & Measurements): Overview {
  const { id, failure, isClosed, jobs, disk, archive, diskSpace, problems, warnings = [] } = status
  return {
    nodeId: 'local',
    clusterId: id,
    nodes: [],
    groups: [],
    moves: [],
    problems,
    warnings,
    ...(archive && { archive }),
    local: {
      id,
      failure,
      ...(isClosed && { isClosed }),
      jobs,
      disk,
      ...(archive && { archive }),
      ...(diskSpace && { diskSpace }),
    },
  }
}
