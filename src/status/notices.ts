/**
 * Notices are a node's one-line messages for its operator. They go to the application's logger and to
 * `node:diagnostics_channel`, and the latest warnings and errors appear in the node's status.
 *
 * Invariants:
 * 1. Nothing but the failure of a queue job is printed unless there is a logger or a subscriber.
 * 2. An exception from a logger or a subscriber never stops the node.
 */

import { channel } from 'node:diagnostics_channel'
import { detached } from '../base/detached.js'
import { messageOf } from '../base/errors.js'
import { failureFields, type NoticeFields, type ReportNotice } from '../base/notice-fields.js'
import { oneLine } from '../base/printable.js'
import type { Runtime } from '../base/runtime.js'
import { processNameOf, warnOfJob } from '../base/store-work.js'
import type { KV } from '../kv/kv.js'
import type { Refusal } from '../transport/rpc/messenger.js'

/**
 * A logger such as `console`, pino or winston. Each call gets one line of text. If the logger has `child` and `levels`,
 * as pino and winston do, the line goes to `child(fields)`, where the fields are `node` and those of `NoticeFields`.
 */
export interface Logger {
  /** Logs a normal event, such as a change of leader. */
  info(line: string): unknown
  /** Logs an event that may need attention, such as a lost connection. */
  warn(line: string): unknown
  /** Logs a failure. */
  error(line: string): unknown
}

/** An event that a node reports to its logger. In the status of a node before protocol 3, it has no `code`. */
export interface Notice extends Partial<NoticeFields> {
  /** The severity, which is also the method of the logger that is called. */
  readonly level: 'info' | 'warn' | 'error'
  /** The message, as one line. */
  readonly text: string
  /** When the notice was issued, in milliseconds since the Unix epoch by the node's clock. */
  readonly atMs: number
}

/** The message that subscribers of the diagnostics channel `quorate` receive. */
export interface DiagnosticsMessage extends Notice {
  /** The node that reports the event. */
  readonly nodeId: string
}

const maxKeptNotices = 20
const diagnostics = channel('quorate')

/** Receives each notice of a node. */
export type NoticeSink = (message: DiagnosticsMessage) => void

/** Returns the sink that publishes notices on the diagnostics channel, and passes them to the logger. */
export function publishTo(logger: Logger | undefined): NoticeSink {
  return (message) => {
    const { level, nodeId, text, atMs: _, ...fields } = message
    // The channel itself reports exceptions from its subscribers.
    if (diagnostics.hasSubscribers) diagnostics.publish(message)
    if (logger === undefined) return
    try {
      const target = withFields(logger, { node: nodeId, ...fields })
      Promise.resolve(target[level](`quorate node ${oneLine(nodeId)}: ${text}`)).catch(() => {})
    } catch {
      // A logger that throws or rejects loses this line, and nothing else is affected.
    }
  }
}

const jobWarnings: Logger = { info: warnOfJob, warn: warnOfJob, error: warnOfJob }

/**
 * Gives the queue workers on `kv` the node's name and logger. Their lines stay out of the node's status, where they
 * would displace the node's own troubles, and reveal the ids and errors of jobs.
 */
export function identifyStore(kv: KV, nodeId: string, runtime: Runtime, logger: Logger | undefined): void {
  const work = kv.context.work
  const publish = publishTo(logger ?? jobWarnings)
  work.processName = processNameOf(nodeId, runtime)
  work.report = (level, text, fields) =>
    detached(() => publish({ level, text, atMs: runtime.wallClockMs(), ...fields, nodeId }))
}

/** Loggers disagree about the position of a second argument, and some have a `child` that takes a name. */
function withFields(logger: Logger & { child?: unknown }, fields: object): Logger {
  if (!('levels' in logger) || typeof logger.child !== 'function') return logger
  try {
    return logger.child(fields) || logger
  } catch {
    return logger
  }
}

export class Notices {
  /** The owner sets this as soon as the id is known. */
  nodeId = ''
  readonly #sink: NoticeSink
  readonly #runtime: Runtime
  #warningsAndErrors: readonly Notice[]
  readonly #leaders = new Map<number, string>()
  /** The last reported reason for each peer that is disconnected. */
  readonly #disconnectReasons = new Map<string, string>()

  constructor(runtime: Runtime, sink: NoticeSink, earlier: readonly Notice[] = []) {
    this.#runtime = runtime
    this.#sink = sink
    this.#warningsAndErrors = earlier
  }

  /** The latest warnings and errors, oldest first. */
  get warningsAndErrors(): readonly Notice[] {
    return this.#warningsAndErrors
  }

  readonly report: ReportNotice = (level, text, fields) => {
    const notice: Notice = { level, text: oneLine(text), atMs: this.#runtime.wallClockMs(), ...fields }
    if (level !== 'info') this.#warningsAndErrors = [...this.#warningsAndErrors.slice(1 - maxKeptNotices), notice]
    detached(() => this.#sink({ ...notice, nodeId: this.nodeId }))
  }

  /** Reports the leader of a group, if it has changed. */
  reportLeader(group: number, leader: string | null): void {
    if (leader === null || this.#leaders.get(group) === leader) return
    this.#leaders.set(group, leader)
    this.report('info', `group ${group} is led by ${leader}`, { code: 'LEADER_CHANGED', group, peer: leader })
  }

  /** Reports a new connection. The next disconnection is then reported even if its reason is the same as before. */
  reportConnected(peer: string, address: string): void {
    this.#disconnectReasons.delete(peer)
    this.report('info', `connected to ${peer} at ${address}`, { code: 'PEER_CONNECTED', peer })
  }

  /** Reports a lost or failed connection, unless the reason is the same as in the last report. */
  reportDisconnected(peer: string, address: string, reason = 'the connection was closed'): void {
    if (this.#disconnectReasons.get(peer) === reason) return
    this.#disconnectReasons.set(peer, reason)
    this.report('warn', `lost the connection to ${peer} at ${address}: ${reason}`, { code: 'PEER_LOST', peer })
  }

  /** Reports that the node has failed, or only its replica of `corruptGroup`. */
  reportFailure(error: unknown, corruptGroup?: number): void {
    if (corruptGroup === undefined)
      return this.report(
        'error',
        `the node has stopped serving: ${messageOf(error)}`,
        failureFields('NODE_FAILED', error),
      )
    const fields = { ...failureFields('REPLICA_CORRUPT', error), group: corruptGroup }
    this.report('error', `the replica of group ${corruptGroup} is corrupt: ${messageOf(error)}`, fields)
  }

  reportRefusal({ kind, from, detail }: Refusal): void {
    this.report('warn', `${kind}, ${from}: ${detail}`, { code: 'PEER_REFUSED' })
  }
}
