/**
 * Runs the node of `quorate serve`, with its log and its status page, until a signal or a failure.
 *
 * Invariants:
 * 1. The HTTP port is bound first, so that a port in use is reported before a cluster is bootstrapped or joined.
 * 2. An open node is always closed, which hands its leadership over. Further signals do not interrupt that, because
 *    `npx` delivers Ctrl-C twice.
 * 3. A hung disk does not keep the process from ending.
 */
import { once } from 'node:events'
import { createServer, type RequestListener, type Server } from 'node:http'
import type { AddressInfo } from 'node:net'
import { resolve } from 'node:path'
import { maxStallMs } from '../base/disk-wait.js'
import { messageOf, QuorateError } from '../base/errors.js'
import { oneLine } from '../base/printable.js'
import { systemRuntime } from '../base/runtime.js'
import { unlessAborted } from '../base/signals.js'
import { overdue, waitAtMost } from '../base/waiting.js'
import { isDiskStall } from '../node/lifecycle.js'
import type { Node } from '../node/node.js'
import { openNode } from '../node/open-node.js'
import { stopEngines } from '../node/thread/engine-thread.js'
import { statusHandler } from '../status/handler.js'
import type { Logger } from '../status/notices.js'
import { CredentialReloader } from './credential-reloader.js'
import { availableSignals, Stopped } from './interruption.js'
import type { CliOptions } from './options.js'
import { settingsOf, withFlagNames } from './serve-settings.js'

const stopSignals = availableSignals('SIGTERM', 'SIGINT', 'SIGHUP', 'SIGBREAK')
/** How often a node that is not ready yet checks whether it has a new reason to log. */
const waitingReportMs = 1000
const logFlushMs = 1000

function log(level: keyof Logger, line: string): void {
  const time = new Date(systemRuntime.wallClockMs()).toISOString()
  process.stderr.write(`${time} ${level.padEnd(5)} ${oneLine(withFlagNames(line.replace(/^quorate /, '')))}\n`)
}

const logger: Logger = {
  info: (line) => log('info', line),
  warn: (line) => log('warn', line),
  error: (line) => log('error', line),
}

/** Resolves after a clean stop. Rejects with the cause if the node cannot open, or fails. */
export async function serveNode(cliOptions: CliOptions): Promise<void> {
  const stopping = new AbortController()
  // The listeners stay until the process ends, so that a repeated signal cannot change the exit code.
  for (const name of stopSignals) process.on(name, () => stopping.abort(new Stopped(`stopping after ${name}`, 0)))
  try {
    await run(cliOptions, stopping.signal)
  } catch (error) {
    if (isDiskStall(error)) await killProcess(error.message)
    if (error instanceof Stopped) await abandonOpening()
    if (error instanceof QuorateError) error.message = withFlagNames(error.message)
    throw error
  }
}

/** Ends the engine of a node that is still opening, which the exit would otherwise wait for without a limit. */
async function abandonOpening(): Promise<void> {
  if ((await waitAtMost(systemRuntime, maxStallMs, stopEngines())) === overdue)
    await killProcess(`The node was still opening, and its disk has not responded within ${maxStallMs} ms`)
}

/** `process.exit` would wait for the threads that are blocked on the disk. */
async function killProcess(reason: string): Promise<never> {
  log('error', `DISK_STALLED: ${reason}. The process is killing itself`)
  await waitAtMost(systemRuntime, logFlushMs, new Promise((resolve) => process.stderr.write('', resolve)))
  process.kill(process.pid, 'SIGKILL')
  // The first process of a container is immune to its own signals, but not to the fault in which an abort ends.
  process.abort()
}

async function run(cliOptions: CliOptions, signal: AbortSignal): Promise<void> {
  const credentials = await CredentialReloader.load({ ...logger, environment: process.env, role: 'member' })
  const settings = settingsOf(cliOptions, process.env, credentials.isAuthenticated)
  const { id, location } = settings.node
  const transport = credentials.createTransport(settings.tcp)
  credentials.warnIfNotFor(id!)
  credentials.follow(transport, () => !signal.aborted)
  const report = (text: string) => log('info', `node ${id}: ${text}`)
  let respond = respondWhileOpening
  const server = settings.http && (await listen(settings.http, (request, response) => respond(request, response)))
  try {
    // Opening cannot be aborted. `Stopped` ends the process, which a data directory survives at any moment.
    const node = await unlessAborted(openNode({ ...settings.node, transport, logger }), signal)
    respond = statusHandler(node)
    report(`started at ${transport.address}, with its data in ${resolve(location)}`)
    if (server) report(`the status page is at ${urlOf(server)}`)
    try {
      await Promise.all([logUntilReady(node, signal, report), unlessAborted(failureOf(node), signal)])
    } catch (error) {
      if (!(error instanceof Stopped)) {
        // The failure matters more than an error in closing, which it has probably caused.
        await node.close().catch((closing: unknown) => isDiskStall(closing) && Promise.reject(closing))
        throw node.status().failure ?? error
      }
      report(error.message)
    }
    await node.close()
    report('stopped')
  } finally {
    server?.close().closeAllConnections()
  }
}

/** Opening can take minutes, to verify a backup for example, and the process must not be restarted for that. */
const respondWhileOpening: RequestListener = ({ url }, response) => {
  response.writeHead(url === '/live' ? 200 : 503, { 'content-type': 'text/plain' }).end('the node is starting\n')
}

async function listen(address: { host: string; port: number }, listener: RequestListener): Promise<Server> {
  const server = createServer(listener)
  server.maxConnections = 1024
  await once(server.listen(address), 'listening').catch((cause: unknown) => {
    throw new Error(`The status page cannot listen on the address in --http: ${messageOf(cause)}`, { cause })
  })
  return server.on('error', (error) => log('warn', `the status page has lost a connection: ${messageOf(error)}`))
}

function urlOf(server: Server): string {
  const { address, family, port } = server.address() as AddressInfo
  return `http://${family === 'IPv6' ? `[${address}]` : address}:${port}/`
}

async function logUntilReady(node: Node, signal: AbortSignal, report: (text: string) => void): Promise<void> {
  for (let reported = ''; ; ) {
    try {
      await node.ready({ signal, timeoutMs: waitingReportMs })
      return report(`ready in cluster ${node.status().clusterId}`)
    } catch (error) {
      if (!(error instanceof QuorateError && error.code === 'TIMEOUT')) throw error
      const problems = node.status().problems.join('; ')
      if (problems !== '' && problems !== reported) report(`not ready yet: ${problems}`)
      reported = problems
    }
  }
}

/** Rejects when the whole node fails. A corrupt replica is no reason to stop, because the cluster rebuilds it. */
function failureOf(node: Node): Promise<never> {
  return new Promise((_resolve, reject) =>
    node.on('failure', (error) => {
      if (node.status().failureScope === 'node') reject(error)
    }),
  )
}
