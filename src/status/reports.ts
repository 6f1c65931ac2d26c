/** Collects what the status handlers serve, from a node or a local store. */
import { InvalidArgumentError, messageOf } from '../base/errors.js'
import { describe } from '../base/options/messages.js'
import { workOf } from '../base/store-work.js'
import type { WaitOptions } from '../kv/kv.js'
import type { LockInspection, Locks } from '../lock/index.js'
import type { ClusterStatus } from './cluster-status.js'
import { notLiveReasons, notReadyReasons, ownWarnings } from './findings.js'
import { IndexBuildFinder } from './index-builds.js'
import { asClusterStatus, localFindings, localMetrics } from './local-status.js'
import { toMetrics } from './metrics.js'
import type { LocalMonitor, Monitor } from './monitor.js'
import type { NodeStatus } from './node-status.js'
import type { PageContent } from './page-application.js'
import { failedReport, QueueCounter } from './queues.js'
import { backupMetrics, callerMetrics, memberMetrics, queueMetrics } from './usage-metrics.js'

/** The part of a node that the handler needs. */
export interface StatusSource {
  /** The id of the node. */
  readonly id: string
  /** The locks that the status page lists. */
  readonly locks: Pick<Locks, 'list'>
  /** Returns the node's own status. See `Node.status`. */
  status(): NodeStatus
  /** Collects the status of all nodes. See `Node.clusterStatus`. */
  clusterStatus(options?: WaitOptions): Promise<ClusterStatus>
  /** @internal An application's own source has none, and gets only the metrics that follow from `status`. */
  readonly monitor?: Monitor
}

/** The result of `open` or `openLocal`. */
export interface StatusStore extends Pick<StatusSource, 'locks'> {
  /** See `Node.ready`. */
  ready(options?: WaitOptions): Promise<void>
  /** @internal */
  readonly localMonitor?: LocalMonitor
}

const timeoutMs = 2000
const maxShownLocks = 100

export class Reports {
  readonly #node: StatusSource
  /** If it is set, `#node` has only locks. */
  readonly #local: LocalMonitor | undefined
  readonly #queues: QueueCounter | undefined
  readonly #indexes: IndexBuildFinder | undefined
  #pending: Promise<PageContent> | null = null

  /** Throws InvalidArgumentError. */
  constructor(source: StatusSource | StatusStore) {
    this.#node = source as StatusSource
    this.#local = (source as StatusStore | undefined)?.localMonitor
    if (typeof (this.#local ?? this.#node)?.status !== 'function')
      throw new InvalidArgumentError(
        `Expected \`node\` to be a node or a local store that has been awaited, got ${describe(source)}`,
      )
    const kv = this.#kv
    this.#queues = kv && new QueueCounter(kv)
    this.#indexes = kv && new IndexBuildFinder(kv)
  }

  get #kv() {
    return (this.#local ?? this.#node.monitor)?.kv
  }

  async findings(): Promise<Record<'notLive' | 'notReady' | 'problems' | 'warnings', readonly string[]>> {
    const findings = this.#local ? localFindings(this.#local.status()) : await findingsOfNode(this.#node)
    if (this.#kv && workOf(this.#kv).isShuttingDown) findings.notReady.push('shutting down')
    return findings
  }

  async metrics(): Promise<string> {
    const local = this.#local
    if (local === undefined) return metricsOf(this.#node, this.#queues)
    return localMetrics(local.status()) + callerMetrics(local) + queueMetrics(await this.#queues!.read())
  }

  /** Concurrent callers share one query. */
  content(): Promise<PageContent> {
    this.#pending ??= this.#readContent().finally(() => {
      this.#pending = null
    })
    return this.#pending
  }

  async #readContent(): Promise<PageContent> {
    const node = this.#node
    const local = this.#local?.status()
    let locksFailure: string | null = null
    const [status, locks, report, builds, lastBackupAtMs = null] = await Promise.all([
      local ? asClusterStatus(local) : node.clusterStatus({ timeoutMs }),
      node.locks.list({ timeoutMs }).catch((error: unknown): LockInspection[] => {
        locksFailure = messageOf(error)
        return []
      }),
      this.#queues?.read(),
      this.#indexes?.read(),
      node.monitor?.lastBackupAtMs(),
    ])
    return {
      nodeId: local ? 'local' : node.id,
      ...status,
      ...(local && { local }),
      locks: locks.slice(0, maxShownLocks),
      moreLocks: Math.max(locks.length - maxShownLocks, 0),
      locksFailure,
      ...report,
      ...builds,
      lastBackupAtMs,
    }
  }
}

async function findingsOfNode(node: StatusSource) {
  const status = await (node.monitor?.status() ?? node.status())
  const { problems } = status
  return { notLive: notLiveReasons(status), notReady: notReadyReasons(status), problems, warnings: ownWarnings(status) }
}

async function metricsOf(node: StatusSource, queues: QueueCounter | undefined): Promise<string> {
  const { monitor } = node
  if (monitor === undefined || queues === undefined) return toMetrics(node.status())
  const status = await monitor.status()
  // A count that is bound to time out would only delay the scrape.
  const [notReady] = notReadyReasons(status)
  const counting = notReady === undefined ? queues.read() : failedReport(notReady)
  const [report, backupAtMs] = await Promise.all([counting, monitor.lastBackupAtMs()])
  const ofNode = toMetrics(status) + memberMetrics(status.metrics) + callerMetrics(monitor)
  return ofNode + queueMetrics(report) + backupMetrics(backupAtMs)
}
