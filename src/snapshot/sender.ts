/**
 * RaftSnapshotSender serves Raft snapshots of this node's groups to the replicas that need them, one chunk per request.
 *
 * Invariants:
 * 1. A snapshot shows a group's state at one point in time, regardless of later writes. It is served whether or not
 *    this node still leads the group.
 * 2. Sessions are limited in number, idle time and total duration, because each retains a checkpoint and part of the
 *    log on disk.
 * 3. A chunk can be requested again until the next one is requested, so a lost response costs one chunk. It is not read
 *    again, because a second read may return other records, and the receiver may accept either response.
 * 4. A snapshot yields to callers: after each chunk, the sender pauses for `pauseMsAfter`.
 * 5. Each peer has one session per group, and opening another abandons the previous one. A repeated request while a
 *    session is being opened gets the same session.
 */

import { inBackground } from '../base/background.js'
import { ControlLoop } from '../base/control-loop.js'
import { OverloadedError, UnavailableError } from '../base/errors.js'
import type { Runtime } from '../base/runtime.js'
import { pause } from '../base/waiting.js'
import type { Configuration } from '../raft/types.js'
import { slowestBytesPerMs } from '../transport/rpc/bulk-window.js'
import type { RequestMessenger, Sender } from '../transport/rpc/messenger.js'
import {
  decodeChunkRequest,
  decodeOpen,
  encodeChunk,
  encodeManifest,
  initialTotals,
  RaftSnapshotErrorCode,
  type RaftSnapshotManifest,
  RaftSnapshotMethod,
  type RaftSnapshotTotals,
  type TransferRecord,
} from './messages.js'

/** A group's state at one point in time. */
export interface RaftSnapshotCapture {
  readonly index: number
  readonly term: number
  readonly configuration: Configuration
  /**
   * Reads about `maxBytes` of the records that follow the key `after`, or from the start if it is null, in key order.
   * `isLast` is true if no records follow.
   */
  read(
    after: Uint8Array | null,
    maxBytes: number,
  ): Promise<{ readonly records: readonly TransferRecord[]; readonly isLast: boolean }>
  /** Releases the capture. */
  close(): void
}

export interface RaftSnapshotSenderOptions {
  readonly messenger: RequestMessenger
  readonly runtime: Runtime
  /**
   * Captures a group's state at `minIndex` or later for a peer. Rejects with a retryable error if this node has none.
   */
  readonly capture: (group: number, minIndex: number, peer: string) => Promise<RaftSnapshotCapture>
  /** The request method names. Default: `RaftSnapshotMethod`, which replicas use. */
  readonly methods?: Readonly<Record<keyof typeof RaftSnapshotMethod, string>>
  readonly chunkBytes: number
  /** Returns how long to yield to callers after a chunk that took `workMs`. Default: as long as it took. */
  readonly pauseMsAfter?: (workMs: number) => number
  /** Further sessions are refused with OverloadedError. Default: 8. */
  readonly maxSessions?: number
  /** A session is closed after this long without a request. Default: 30,000 ms. */
  readonly idleMs?: number
  /** A session is closed after this long, even if it is in use; later ones then get longer. Default: one hour. */
  readonly maxSessionMs?: number
  /** How long a finished snapshot still counts towards the amount of log that is retained. Default: five minutes. */
  readonly graceMs?: number
}

interface Position {
  readonly sequence: number
  readonly after: Uint8Array | null
  readonly totals: RaftSnapshotTotals
}

interface Session {
  readonly manifest: RaftSnapshotManifest
  readonly peer: string
  readonly capture: RaftSnapshotCapture
  readonly startedMs: number
  usedMs: number
  largestChunkBytes: number
  /** The position of the next chunk. */
  next: Position
  /** The chunk before it, which may be requested again. */
  previous: Uint8Array | null
  /** Serializes the building of chunks. */
  busy: Promise<unknown>
}

const noReply = new Uint8Array(0)

export class RaftSnapshotSender {
  readonly #options: Required<RaftSnapshotSenderOptions>
  readonly #sessions = new Map<number, Session>()
  /** The sessions that are being opened, by peer, group and index. */
  readonly #opening = new Map<string, Promise<Uint8Array>>()
  /** For each group, the size of the last snapshot sent, and the end of its grace period. */
  readonly #ended = new Map<number, { readonly bytes: number; readonly untilMs: number }>()
  /** Each session that ran out of time while in use doubles `maxSessionMs`, or its repetitions would never finish. */
  #overdueSessions = 0
  #nextSession: number
  readonly #loop: ControlLoop

  constructor(options: RaftSnapshotSenderOptions) {
    this.#loop = new ControlLoop(options.runtime, () => this.#expire())
    this.#options = {
      methods: RaftSnapshotMethod,
      pauseMsAfter: (workMs) => workMs,
      maxSessions: 8,
      idleMs: 30_000,
      maxSessionMs: 3_600_000,
      graceMs: 300_000,
      ...options,
    }
    // Start at a random id, because an earlier run of this node may have sent snapshots too.
    const random = options.runtime.randomBytes(4)
    this.#nextSession = new DataView(random.buffer, random.byteOffset).getUint32(0)
    const { messenger, methods } = this.#options
    messenger.handle(methods.open, (from, payload) => this.#open(from, payload))
    messenger.handle(methods.chunk, (_from, payload) => this.#chunk(payload))
    messenger.handle(methods.close, (_from, payload) => {
      this.#end(decodeChunkRequest(payload).session)
      return noReply
    })
  }

  /** The number of open sessions. */
  get sessions(): number {
    return this.#sessions.size
  }

  /**
   * Returns the size of the group's largest snapshot that is being sent, or was sent within the grace period. Its
   * receiver is still catching up with the log.
   */
  sentBytes(group: number): number {
    const ended = this.#ended.get(group)
    let bytes = ended !== undefined && this.#options.runtime.nowMs() < ended.untilMs ? ended.bytes : 0
    for (const { manifest, next } of this.#sessions.values())
      if (manifest.group === group) bytes = Math.max(bytes, next.totals.bytes)
    return bytes
  }

  #open({ nodeId }: Sender, payload: Uint8Array): Promise<Uint8Array> {
    const { group, minIndex } = decodeOpen(payload)
    const name = `${nodeId} ${group} ${minIndex}`
    return this.#opening.getOrInsertComputed(name, () =>
      this.#begin(nodeId, group, minIndex).finally(() => this.#opening.delete(name)),
    )
  }

  async #begin(peer: string, group: number, minIndex: number): Promise<Uint8Array> {
    const { runtime, maxSessions, idleMs, capture: captureOf } = this.#options
    if (this.#loop.signal.aborted) throw new UnavailableError('This node is closing')
    for (const [id, session] of this.#sessions)
      if (session.peer === peer && session.manifest.group === group) this.#end(id)
    if (this.#sessions.size + this.#opening.size >= maxSessions)
      throw new OverloadedError(`${maxSessions} Raft snapshots or backup parts are already being sent; try again later`)
    const capture = await captureOf(group, minIndex, peer)
    if (this.#loop.signal.aborted) {
      capture.close()
      throw new UnavailableError('This node is closing')
    }
    const { index, term, configuration } = capture
    const session = this.#nextSession
    this.#nextSession = (session + 1) % 0x1_0000_0000
    const manifest: RaftSnapshotManifest = { session, group, index, term, configuration }
    const nowMs = runtime.nowMs()
    const next: Position = { sequence: 0, after: null, totals: initialTotals(manifest) }
    this.#sessions.set(session, {
      manifest,
      peer,
      capture,
      startedMs: nowMs,
      usedMs: nowMs,
      largestChunkBytes: 0,
      next,
      previous: null,
      busy: Promise.resolve(),
    })
    this.#loop.wakeWithin(idleMs)
    return encodeManifest(manifest)
  }

  async #chunk(payload: Uint8Array): Promise<Uint8Array> {
    const { session: id, sequence } = decodeChunkRequest(payload)
    const session = this.#sessions.get(id)
    if (session === undefined) throw goneError(id)
    const { runtime, pauseMsAfter } = this.#options
    const startMs = runtime.nowMs()
    session.usedMs = startMs
    const chunk = session.busy.then(() => this.#buildChunk(id, session, sequence))
    session.busy = chunk.catch(() => {})
    const bytes = await chunk
    const pauseMs = pauseMsAfter(runtime.nowMs() - startMs)
    if (pauseMs > 0) await pause(runtime, pauseMs)
    return bytes
  }

  async #buildChunk(id: number, session: Session, sequence: number): Promise<Uint8Array> {
    if (!this.#sessions.has(id)) throw goneError(id)
    const { next: position, previous } = session
    if (previous !== null && sequence === position.sequence - 1) return previous
    if (sequence !== position.sequence) throw goneError(id)
    const { records, isLast } = await session.capture.read(position.after, this.#options.chunkBytes)
    const { bytes, totals } = encodeChunk(id, sequence, records, position.totals, isLast)
    session.previous = bytes
    session.largestChunkBytes = Math.max(session.largestChunkBytes, bytes.length)
    session.next = { sequence: sequence + 1, after: records[records.length - 1]?.[0] ?? position.after, totals }
    return bytes
  }

  #end(id: number): void {
    const session = this.#sessions.get(id)
    if (session === undefined) return
    const { capture, busy, manifest } = session
    const { runtime, graceMs } = this.#options
    this.#ended.set(manifest.group, { bytes: this.sentBytes(manifest.group), untilMs: runtime.nowMs() + graceMs })
    this.#sessions.delete(id)
    inBackground(busy.then(() => capture.close()))
  }

  #expire(): void {
    const { runtime, idleMs, maxSessionMs } = this.#options
    const nowMs = runtime.nowMs()
    for (const [id, { startedMs, usedMs, largestChunkBytes }] of this.#sessions) {
      // A chunk holds at least one whole value, and the receiver is silent while it receives and stores that.
      const isIdle = nowMs - usedMs >= Math.max(idleMs, largestChunkBytes / slowestBytesPerMs)
      const isOverdue = nowMs - startedMs >= maxSessionMs * 2 ** this.#overdueSessions
      if (isOverdue && !isIdle) this.#overdueSessions++
      if (isIdle || isOverdue) this.#end(id)
    }
    if (this.#sessions.size > 0) this.#loop.wakeWithin(idleMs / 2)
  }

  /** Ends all sessions of a group. */
  drop(group: number): void {
    for (const [id, { manifest }] of this.#sessions) if (manifest.group === group) this.#end(id)
    this.#ended.delete(group)
  }

  /** Ends all sessions, and resolves when their reads have finished. */
  async close(): Promise<void> {
    this.#loop.close()
    const busy = [...this.#sessions.values()].map((session) => session.busy)
    for (const id of this.#sessions.keys()) this.#end(id)
    await Promise.allSettled([...busy, ...this.#opening.values()])
  }
}

function goneError(session: number): UnavailableError {
  return new UnavailableError(
    `State transfer ${session} is unknown, has expired, or has passed this chunk`,
    RaftSnapshotErrorCode.gone,
  )
}
