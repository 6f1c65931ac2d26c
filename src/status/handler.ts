/**
 * statusHandler(): a cluster's status over HTTP, for people, programs, Prometheus and probes.
 *
 * Invariants:
 * 1. It only reads, and answers GET and HEAD alone.
 * 2. However many ask at once, the cluster is asked by one at a time.
 */
import type { IncomingMessage, ServerResponse } from 'node:http'
import { messageOf } from '../base/errors.js'
import { text } from '../base/options/option-kinds.js'
import { checkArgument, optionTable, takeOptions } from '../base/options/options.js'
import { systemRuntime } from '../base/runtime.js'
import type { WaitOptions } from '../engine/kv/kv.js'
import type { LockInspection, Locks } from '../lock/index.js'
import type { ClusterStatus } from './cluster-status.js'
import { metricsType, toMetrics } from './metrics.js'
import { type NodeStatus, obstaclesOf } from './node-status.js'
import { type PageContent, toPage } from './page.js'

/** What it needs of a node. */
export interface StatusSource {
  readonly id: string
  readonly locks: Pick<Locks, 'list'>
  status(): NodeStatus
  clusterStatus(options?: WaitOptions): Promise<ClusterStatus>
}

export interface StatusHandlerOptions {
  /**
   * Where the page is, when whoever calls the handler does not take that off the URL: `'/quorate'` with `node:http` and
   * Fastify. Default: at `/`, as in a router of Express, wherever that is mounted.
   */
  readonly path?: string
}

/** For `node:http`, and as a middleware: what is not its own goes to `next`, or gets status 404. */
export type StatusHandler = (request: IncomingMessage, response: ServerResponse, next?: () => void) => Promise<void>

const timeoutMs = 2000
const shownLocks = 100
const securityHeaders = {
  'cache-control': 'no-store',
  'content-security-policy': "default-src 'none'; style-src 'unsafe-inline'; img-src data:; frame-ancestors 'none'",
  'x-content-type-options': 'nosniff',
}

interface Answer {
  readonly code: number
  readonly type: string
  readonly body: string
}

/**
 * A request handler with the status of a node and its cluster. Whoever reaches it reads names of locks, addresses and
 * errors, so put it behind what guards your other internal pages.
 *
 * | path | what |
 * |---|---|
 * | `/` | a page for people, which refreshes itself |
 * | `/json` | the same for programs |
 * | `/metrics` | this node for Prometheus |
 * | `/live` | 200, or 503 when this node has failed and should be started again |
 * | `/ready` | 200 when this node serves, else 503 and why |
 *
 * @example
 * createServer(statusHandler(node)).listen(8080, '127.0.0.1')
 * app.use('/quorate', statusHandler(node)) // Express
 */
export function statusHandler(node: StatusSource, given: StatusHandlerOptions = {}): StatusHandler {
  const { path = '' } = takeOptions(optionTable.statusHandler, given)
  checkArgument('path', path, text)
  const root = path.replace(/\/+$/, '')
  let asking: Promise<PageContent> | null = null
  const content = (): Promise<PageContent> => {
    asking ??= contentOf(node).finally(() => {
      asking = null
    })
    return asking
  }
  const answers: Readonly<Record<string, (base: string) => Promise<Answer>>> = {
    '': async (base) => ({
      ...{ code: 200, type: 'text/html; charset=utf-8' },
      body: toPage(await content(), base, systemRuntime.wallClockMs()),
    }),
    '/json': async () => ({
      ...{ code: 200, type: 'application/json' },
      body: JSON.stringify(await content(), (_name, value) => (typeof value === 'bigint' ? `${value}` : value), 2),
    }),
    '/metrics': async () => {
      const status = node.status()
      return { code: 200, type: metricsType, body: toMetrics(status, obstaclesOf(status).length === 0) }
    },
    '/live': async () => {
      const { failure } = node.status()
      return probe(failure === null ? [] : [`it has stopped serving: ${messageOf(failure)}`])
    },
    '/ready': async () => probe(obstaclesOf(node.status())),
  }
  return async (request, response, next) => {
    const url = request.url ?? '/'
    const asked = url.split('?', 1)[0]!
    const own = asked.startsWith(root) ? asked.slice(root.length).replace(/\/$/, '') : null
    const answer = own !== null && Object.hasOwn(answers, own) ? answers[own] : undefined
    if (answer === undefined && next !== undefined) return next()
    const isRead = /^(?:GET|HEAD)$/.test(request.method ?? '')
    // Express keeps the whole URL here.
    const { originalUrl = url } = request as IncomingMessage & { readonly originalUrl?: string }
    const base = originalUrl.split('?', 1)[0]!.replace(/\/$/, '')
    let sent: Answer
    if (answer === undefined) sent = { code: 404, type: 'text/plain', body: 'not found\n' }
    else if (!isRead) sent = { code: 405, type: 'text/plain', body: 'only GET and HEAD\n' }
    else
      sent = await answer(base).catch((error: unknown) => ({
        ...{ code: 503, type: 'text/plain; charset=utf-8' },
        body: `${messageOf(error)}\n`,
      }))
    const { code, type, body } = sent
    response.writeHead(code, {
      ...securityHeaders,
      ...(code === 405 && { allow: 'GET, HEAD' }),
      'content-type': type,
      'content-length': Buffer.byteLength(body),
    })
    response.end(body)
  }
}

function probe(obstacles: readonly string[]): Answer {
  const type = 'text/plain; charset=utf-8'
  return obstacles.length === 0
    ? { code: 200, type, body: 'yes\n' }
    : { code: 503, type, body: `${obstacles.join('\n')}\n` }
}

async function contentOf(node: StatusSource): Promise<PageContent> {
  let locksFailure: string | null = null
  const [status, locks] = await Promise.all([
    node.clusterStatus({ timeoutMs }),
    node.locks.list({ timeoutMs }).catch((error: unknown): LockInspection[] => {
      locksFailure = messageOf(error)
      return []
    }),
  ])
  const moreLocks = Math.max(locks.length - shownLocks, 0)
  return { nodeId: node.id, ...status, locks: locks.slice(0, shownLocks), moreLocks, locksFailure }
}
