/**
 * Serves a cluster's status over HTTP: as a page, as JSON, as Prometheus metrics, and as health probes.
 *
 * Invariants:
 * 1. The handler is read-only, and accepts only GET and HEAD.
 * 2. Concurrent HTTP requests share one query of the cluster.
 * 3. The metrics and the probes respond even if no group has a majority.
 */

import type { IncomingMessage, ServerResponse } from 'node:http'
import { InvalidArgumentError, messageOf, RefusedError } from '../base/errors.js'
import { describe } from '../base/options/messages.js'
import { string } from '../base/options/option-kinds.js'
import { checkArgument, optionTable, takeOptions } from '../base/options/options.js'
import { systemRuntime } from '../base/runtime.js'
import { checkSurplus } from '../base/surplus-arguments.js'
import type { WaitOptions } from '../kv/kv.js'
import type { LockInspection, Locks } from '../lock/index.js'
import type { ClusterStatus } from './cluster-status.js'
import { notLiveReasons, notReadyReasons, ownWarnings } from './findings.js'
import { IndexBuildFinder } from './index-builds.js'
import { toMetrics } from './metrics.js'
import type { Monitor } from './monitor.js'
import type { NodeStatus } from './node-status.js'
import { type PageContent, toPage } from './page.js'
import { metricsType } from './prometheus.js'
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

/** The options of `statusHandler`. */
export interface StatusHandlerOptions {
  /**
   * The path of the page, such as `'/quorate'`. Set it when the server does not strip the mount path from the URL, as
   * with `node:http` and Fastify. Default: `/`, which suits an Express router wherever it is mounted.
   */
  readonly path?: string | undefined
}

/**
 * A `node:http` request listener that also works as middleware. Other paths go to `next`, or get status 404 without it.
 */
export type StatusHandler = (request: IncomingMessage, response: ServerResponse, next?: () => void) => Promise<void>

const timeoutMs = 2000
const maxShownLocks = 100
const securityHeaders = {
  'cache-control': 'no-store',
  'content-security-policy': "default-src 'none'; style-src 'unsafe-inline'; img-src data:; frame-ancestors 'none'",
  'x-content-type-options': 'nosniff',
}

interface Reply {
  readonly code: number
  readonly type: string
  readonly body: string
}

/**
 * Creates a request handler for monitoring a node and its cluster. It has no authentication and reveals the names of
 * locks, queues and views, addresses and errors, so protect it as you do your other internal pages.
 *
 * | path | response |
 * |---|---|
 * | `/` | an HTML status page that refreshes itself |
 * | `/json` | the same data as JSON |
 * | `/metrics` | this node's metrics, for Prometheus |
 * | `/live` | liveness probe: 200, or 503 if the whole node has failed and should be restarted |
 * | `/ready` | readiness probe: 200 if this node is serving, otherwise 503; the body lists problems and warnings |
 *
 * @throws InvalidArgumentError if `node` is not a node, or an option is invalid.
 * @example
 * import { createServer } from 'node:http'
 *
 * // With Express: app.use('/quorate', statusHandler(node))
 * const server = createServer(statusHandler(node)).listen(8080, '127.0.0.1')
 * process.once('SIGTERM', () => server.close())
 */
export function statusHandler(node: StatusSource, options: StatusHandlerOptions = {}): StatusHandler {
  checkSurplus('statusHandler', 2, arguments)
  const { path = '' } = takeOptions(optionTable.statusHandler, options)
  checkArgument('path', path, string)
  if (typeof node?.status !== 'function')
    throw new InvalidArgumentError(
      `Expected \`node\` to be a node that openNode has resolved to, got ${describe(node)}`,
    )
  const root = path.replace(/\/+$/, '')
  const queues = node.monitor && new QueueCounter(node.monitor.kv)
  const indexes = node.monitor && new IndexBuildFinder(node.monitor.kv)
  let pending: Promise<PageContent> | null = null
  const content = (): Promise<PageContent> => {
    pending ??= contentOf(node, queues, indexes).finally(() => {
      pending = null
    })
    return pending
  }
  const ownStatus = async () => node.monitor?.status() ?? node.status()
  const routes: Readonly<Record<string, (base: string) => Promise<Reply>>> = {
    '': async (base) => ({
      code: 200,
      type: 'text/html; charset=utf-8',
      body: toPage(await content(), base, systemRuntime.wallClockMs()),
    }),
    '/json': async () => ({
      code: 200,
      type: 'application/json',
      body: JSON.stringify(await content(), (_name, value) => (typeof value === 'bigint' ? `${value}` : value), 2),
    }),
    '/metrics': async () => ({ code: 200, type: metricsType, body: await metricsOf(node, queues) }),
    '/live': async () => probe(notLiveReasons(await ownStatus())),
    '/ready': async () => {
      const status = await ownStatus()
      return probe(notReadyReasons(status), [...status.problems, ...ownWarnings(status)])
    },
  }
  return async (request, response, next) => {
    const url = request.url ?? '/'
    const requestPath = url.split('?', 1)[0]!
    const routePath = requestPath.startsWith(root) ? requestPath.slice(root.length).replace(/\/$/, '') : null
    const route = routePath !== null && Object.hasOwn(routes, routePath) ? routes[routePath] : undefined
    if (route === undefined && next !== undefined) return next()
    const isRead = /^(?:GET|HEAD)$/.test(request.method ?? '')
    // Express strips the mount path from `url`, and keeps the full URL in `originalUrl`.
    const { originalUrl = url } = request as IncomingMessage & { readonly originalUrl?: string }
    const base = originalUrl.split('?', 1)[0]!.replace(/\/$/, '')
    let reply: Reply
    if (route === undefined) reply = { code: 404, type: 'text/plain', body: 'Not found\n' }
    else if (!isRead) reply = { code: 405, type: 'text/plain', body: 'Only GET and HEAD are allowed\n' }
    else
      reply = await route(base).catch((error: unknown) => ({
        code: error instanceof RefusedError && error.code === 'NOT_ALLOWED' ? 403 : 503,
        type: 'text/plain; charset=utf-8',
        body: `${messageOf(error)}\n`,
      }))
    // Other code, such as a timeout middleware, may have responded meanwhile.
    if (response.headersSent) return
    const { code, type, body } = reply
    response.writeHead(code, {
      ...securityHeaders,
      ...(code === 405 && { allow: 'GET, HEAD' }),
      'content-type': type,
      'content-length': Buffer.byteLength(body),
    })
    response.end(body)
  }
}

/** The probe fails if there are `reasons`. `notes` only add lines to the body. */
function probe(reasons: readonly string[], notes: readonly string[] = []): Reply {
  const lines = new Set([...(reasons.length === 0 ? ['yes'] : reasons), ...notes])
  return {
    code: reasons.length === 0 ? 200 : 503,
    type: 'text/plain; charset=utf-8',
    body: `${[...lines].join('\n')}\n`,
  }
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

async function contentOf(node: StatusSource, queues?: QueueCounter, indexes?: IndexBuildFinder): Promise<PageContent> {
  let locksFailure: string | null = null
  const [status, locks, report, builds, lastBackupAtMs = null] = await Promise.all([
    node.clusterStatus({ timeoutMs }),
    node.locks.list({ timeoutMs }).catch((error: unknown): LockInspection[] => {
      locksFailure = messageOf(error)
      return []
    }),
    queues?.read(),
    indexes?.read(),
    node.monitor?.lastBackupAtMs(),
  ])
  const moreLocks = Math.max(locks.length - maxShownLocks, 0)
  return {
    nodeId: node.id,
    ...status,
    locks: locks.slice(0, maxShownLocks),
    moreLocks,
    locksFailure,
    ...report,
    ...builds,
    lastBackupAtMs,
  }
}
