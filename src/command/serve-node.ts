/**
 * Runs the node of `quorate serve`, with its log and its status page, until a signal or a failure.
 *
 * Invariants:
 * 1. An open node is always closed, which hands its leadership over. Further signals do not interrupt that, because
 *    `npx` delivers Ctrl-C twice.
 * 2. A hung disk does not keep the process from ending.
 */

import { resolve } from 'node:path'
import { maxStallMs } from '../base/disk-wait.js'
import { QuorateError, UnavailableError } from '../base/errors.js'
import { oneLine } from '../base/printable.js'
import { systemRuntime } from '../base/runtime.js'
import { unlessAborted } from '../base/signals.js'
import { overdue, waitAtMost } from '../base/waiting.js'
import { ConfiguredTransport } from '../node/environment/configured-transport.js'
import { SettingReader } from '../node/environment/setting-reader.js'
import { serveOptions } from '../node/environment/setting-table.js'
import { settingsOf } from '../node/environment/settings.js'
import { withStatusServer } from '../node/environment/status-server.js'
import { isDiskStall } from '../node/lifecycle.js'
import type { Node } from '../node/node.js'
import { stopEngines } from '../node/thread/engine-thread.js'
import type { Logger } from '../status/notices.js'
import { withFlagHint } from './flag-hints.js'
import { availableSignals, Stopped } from './interruption.js'
import type { CliOptions } from './options.js'

const stopSignals = availableSignals('SIGTERM', 'SIGINT', 'SIGHUP', 'SIGBREAK')
/** How often a node that is not ready yet checks whether it has a new reason to log. */
const waitingReportMs = 1000
const logFlushMs = 1000
/** It tells the library's lines from an application's, which this log does not have. */
const libraryPrefix = 'quorate '

function log(level: keyof Logger, line: string): void {
  const time = new Date(systemRuntime.wallClockMs()).toISOString()
  const text = line.startsWith(libraryPrefix) ? line.slice(libraryPrefix.length) : line
  process.stderr.write(`${time} ${level.padEnd(5)} ${oneLine(withFlagHint(text, serveOptions))}\n`)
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
  const read = new SettingReader(cliOptions, process.env)
  const transport = await ConfiguredTransport.load(read, { ...logger, role: 'member' })
  const settings = settingsOf(cliOptions, process.env, transport.isAuthenticated)
  const options = { ...settings.node, logger }
  const report = (text: string) => log('info', `node ${options.id}: ${text}`)
  const opening = withStatusServer(settings.http, read.label('http'), options, () =>
    transport.openNode(options, settings.tcp),
  )
  // Opening cannot be aborted. `Stopped` ends the process, which a data directory survives at any moment.
  const { store: node, url } = await unlessAborted(opening, signal)
  report(`started at ${transport.address}, with its data in ${resolve(options.location)}`)
  if (url) report(`the status page is at ${url}`)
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
  const { closeError } = node.status().archive ?? {}
  if (closeError !== undefined)
    throw new UnavailableError(
      `The node has stopped, but its latest writes may be missing from the archive: ${closeError}`,
    )
  report('stopped')
}

async function logUntilReady(node: Node, signal: AbortSignal, report: (text: string) => void): Promise<void> {
  for (let reported = ''; ;) {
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
