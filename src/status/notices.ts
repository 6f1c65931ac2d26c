/**
 * Notices: what a node has to tell its operator, one line each: to the application's logger, to
 * `node:diagnostics_channel`, and to whoever asks for its status.
 *
 * Invariants:
 * 1. Without a logger and subscribers nothing is heard of it.
 * 2. What a logger or subscriber throws never stops a node.
 */
import { channel } from 'node:diagnostics_channel'
import { messageOf } from '../base/errors.js'
import type { Runtime } from '../base/runtime.js'

/** What `console`, pino and winston are. Each call gets one line of text. */
export interface Logger {
  info(line: string): unknown
  warn(line: string): unknown
  error(line: string): unknown
}

export interface Notice {
  readonly level: 'info' | 'warn' | 'error'
  readonly text: string
  /** Milliseconds since 1970, by the clock of the node. */
  readonly atMs: number
}

/** What subscribers of the channel `quorate` get. */
export interface DiagnosticsMessage extends Notice {
  readonly nodeId: string
}

const keptNotices = 20
const diagnostics = channel('quorate')

export class Notices {
  /** Set as soon as it is known. */
  nodeId = ''
  readonly #logger: Logger | undefined
  readonly #runtime: Runtime
  #troubles: Notice[] = []
  readonly #leaders = new Map<number, string>()
  /** Of nodes that are lost, why, as it was told last. */
  readonly #lost = new Map<string, string>()

  constructor(runtime: Runtime, logger?: Logger) {
    this.#runtime = runtime
    this.#logger = logger
  }

  /** The latest warnings and errors, the oldest first. */
  get troubles(): readonly Notice[] {
    return this.#troubles
  }

  tell(level: Notice['level'], text: string): void {
    const notice: Notice = { level, text: text.replace(/\s*\n\s*/g, ' '), atMs: this.#runtime.wallClockMs() }
    if (level !== 'info') this.#troubles = [...this.#troubles.slice(1 - keptNotices), notice]
    // A channel reports what its subscribers throw by itself.
    if (diagnostics.hasSubscribers) diagnostics.publish({ ...notice, nodeId: this.nodeId } satisfies DiagnosticsMessage)
    try {
      this.#logger?.[level](`quorate node ${this.nodeId}: ${notice.text}`)
    } catch {
      // It has lost a line, and nothing else.
    }
  }

  /** Somebody else leads a group. */
  led(group: number, leader: string | null): void {
    if (leader === null || this.#leaders.get(group) === leader) return
    this.#leaders.set(group, leader)
    this.tell('info', `group ${group} is led by ${leader}`)
  }

  /** A connection came about, or went or could not be made. What repeats itself is told once. */
  connected(peer: string, address: string): void {
    this.#lost.delete(peer)
    this.tell('info', `connected to ${peer} at ${address}`)
  }

  disconnected(peer: string, address: string, why = 'it was closed'): void {
    if (this.#lost.get(peer) === why) return
    this.#lost.set(peer, why)
    this.tell('warn', `lost the connection to ${peer} at ${address}: ${why}`)
  }

  /** Whether the last word of a node was that it cannot be reached. */
  isLost(peer: string): boolean {
    return this.#lost.has(peer)
  }

  failed(error: unknown): void {
    this.tell('error', `it has stopped serving: ${messageOf(error)}`)
  }
}
