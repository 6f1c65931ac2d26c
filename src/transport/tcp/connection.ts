/**
 * TcpConnection owns one socket: the exchange of hellos, sending and receiving frames, and liveness checks.
 *
 * Invariants:
 * 1. No frame is sent or accepted before both hellos have been exchanged.
 * 2. The first frame of an event loop tick is written immediately, and all further frames of that tick in one write.
 * 3. The write queue has a limit. Frames beyond it are dropped and counted.
 * 4. A failure closes only this connection, and only once. No socket event handler throws.
 * 5. The connection stays open as long as bytes move in either direction.
 *
 * Invariant 5 needs extra work on a slow link, where a ping can wait behind megabytes in the buffers of the operating
 * system and of the network. The receiver of frames therefore sends unsolicited pongs at the ping interval, or at
 * every sweep in the middle of a frame. The sender writes to the socket in limited portions, to observe progress.
 */
import { Buffer } from 'node:buffer'

import type { Socket } from 'node:net'
import { TLSSocket } from 'node:tls'
import { nextTick } from '../../base/runtime.js'
import type { Identity } from '../transport.js'
import { decodeHello, encodeHello, type Hello, helloVersion, isTls, maxHelloBytes } from './hello.js'
import { ControlWord, lengthBytes, StreamParser } from './stream-parser.js'
import { credentialProblem } from './tls-problems.js'

/** Frames up to this total size are copied into one buffer, which is cheaper than a vectored write. */
const coalesceBytes = 16 * 1024
/** The socket is given about this many bytes at a time. The rest waits in the connection's queue. */
const socketBufferBytes = 1024 * 1024
/** A partly received frame does not time out as long as this many bytes arrive within each `frameTimeoutMs`. */
const minProgressBytes = 16 * 1024

/** The counters of a TCP transport. They only increase. */
export class TcpCounters {
  /** Frames that were sent. */
  framesSent = 0
  /** Frames that were received. */
  framesReceived = 0
  /** Bytes that were received. */
  bytesReceived = 0
  /** Writes to sockets. Under load there are far fewer writes than frames, because frames are batched. */
  writes = 0
  /** Frames that were not sent, because a limit was exceeded or there was no connection. */
  framesDropped = 0
  /** Inbound connections that were accepted, including the probes of peers whose connection was silent. */
  connectionsAccepted = 0
  /** Outbound connections that were dialled. */
  connectionsDialled = 0
  /** Connections that were lost. */
  connectionsLost = 0
  /** Attempts to connect to a peer that failed. */
  dialsFailed = 0
  /** Inbound connections that were rejected or evicted because there were too many. */
  connectionsOverLimit = 0
  /** Inbound connections that were closed because their secret or certificate was missing or not accepted. */
  unauthenticated = 0
  /** Connections that were closed because they did not start with a valid hello. */
  badHello = 0
  /** Connections that were closed because the peer uses a different version of the hello. */
  wrongVersion = 0
  /** Connections that were closed because a frame length was zero or above the limit. */
  badLength = 0
  /** Connections that were closed because the Messenger rejected a frame. */
  badFrame = 0
  /**
   * Connections that were closed because a handshake or frame took too long, or the peer was silent or stopped reading.
   */
  timeouts = 0
}

export interface ConnectionLimits {
  readonly maxFrameBytes: number
  readonly maxQueueBytes: number
  readonly handshakeTimeoutMs: number
  readonly frameTimeoutMs: number
  readonly silenceTimeoutMs: number
  readonly pingIntervalMs: number
}

export interface ConnectionHandlers {
  /** Checks the server of an outbound connection before the hello. Returns the reason for rejecting it, or null. */
  checkServer?(connection: TcpConnection): string | null
  /** Checks the hello of an inbound connection. Returns the reason for rejecting it, or null to accept it. */
  checkHello(connection: TcpConnection, hello: Hello): Rejection | null
  /** Called when both hellos have been exchanged. Return false to close the connection. */
  onOpen(connection: TcpConnection, hello: Hello): boolean
  /** A borrowed frame is overwritten after the call. */
  onFrame(connection: TcpConnection, frame: Buffer, isBorrowed: boolean): void
  onClose(connection: TcpConnection): void
  onRefused(kind: TcpRefusal, connection: TcpConnection, detail: string): void
}

/** The reason why a connection was rejected or closed. */
export type TcpRefusal =
  'unauthenticated' | 'bad-hello' | 'wrong-version' | 'bad-length' | 'bad-frame' | 'timeout' | 'over-limit'

export interface Rejection {
  readonly kind: 'over-limit' | 'unauthenticated'
  readonly detail: string
}

const pingBytes = controlBytes(ControlWord.ping)
const pongBytes = controlBytes(ControlWord.pong)

export class TcpConnection {
  readonly socket: Socket
  readonly dialled: boolean
  /** The peer's address. It is empty until the peer's hello has arrived. */
  address = ''
  state: 'connecting' | 'greeting' | 'open' | 'closed'
  /** A short description of why the connection ended. */
  reason = 'it closed the connection'
  /** Whether the connection ended because authentication failed, in which case retrying will not help. */
  isRefused = false
  /** The authenticated identity of the peer. */
  identity: Identity | undefined
  /** Names the credential that the peer presented. It is empty for a plaintext connection. */
  proof = ''
  /** Whether a frame or a ping has been sent since the last bytes arrived. */
  hasSentSinceReceiving = false
  readonly #limits: ConnectionLimits
  readonly #counters: TcpCounters
  readonly #handlers: ConnectionHandlers
  readonly #hello: Hello
  readonly #parser: StreamParser
  #partialHello: Buffer | null = null
  #queue: Uint8Array[] = []
  #queueBytes = 0
  /** Whether a frame has been written in this event loop tick. Further frames wait for the end of the tick. */
  #wroteThisTick = false
  #paused = false
  /** When the connection was created. The handshake timeout counts from here. */
  #createdMs: number
  #partialSinceMs = -1
  /** The socket's `bytesRead` at `#partialSinceMs`. */
  #partialFromBytes = 0
  #receivedMs: number
  /** Whether more than a ping or pong has arrived since the last unsolicited pong was sent. */
  #isPongDue = false
  #pongedMs: number
  #pingedMs: number
  #flushedBytes = 0
  #flushedMs: number

  constructor(
    socket: Socket,
    dialled: boolean,
    hello: Hello,
    limits: ConnectionLimits,
    counters: TcpCounters,
    nowMs: number,
    handlers: ConnectionHandlers,
  ) {
    this.socket = socket
    this.dialled = dialled
    this.state = dialled ? 'connecting' : 'greeting'
    this.#hello = hello
    this.#limits = limits
    this.#counters = counters
    this.#handlers = handlers
    this.#createdMs = nowMs
    this.#receivedMs = nowMs
    this.#pongedMs = nowMs
    this.#pingedMs = nowMs
    this.#flushedMs = nowMs
    this.#parser = new StreamParser(limits.maxFrameBytes, {
      onFrame: (frame, isBorrowed) => this.#onFrame(frame, isBorrowed),
      onControl: (word) => this.#onControl(word),
    })
    socket.on('error', (error: NodeJS.ErrnoException) => {
      if (this.state === 'closed') return
      // After the handshake, the same codes mean that bytes were corrupted on the way.
      const problem = this.state === 'connecting' ? credentialProblem(error) : undefined
      this.isRefused = problem !== undefined
      this.reason = problem ?? error.code ?? error.message
      // A TLS socket stays open after an error in an established session.
      this.close()
    })
    socket.on('close', () => this.close())
    socket.on('data', (chunk: Buffer) => this.receive(chunk, false))
    if (dialled) socket.on(socket instanceof TLSSocket ? 'secureConnect' : 'connect', () => this.#greet())
    socket.on('drain', () => {
      this.flush()
      this.#resume()
    })
  }

  #greet(): void {
    if (this.state !== 'connecting') return
    this.state = 'greeting'
    const reason = this.#handlers.checkServer?.(this) ?? undefined
    this.socket.write(encodeHello({ ...this.#hello, refused: reason !== undefined, reason }))
    if (reason === undefined) return
    this.isRefused = true
    this.reason = reason
    // The hello gives the server the reason, so let it drain.
    this.socket.destroySoon()
    this.close()
  }

  get remote(): string {
    return this.address || `${this.socket.remoteAddress}:${this.socket.remotePort}`
  }

  /** The bytes that were passed to `send` but have not reached the operating system yet. */
  get queuedBytes(): number {
    return this.#queueBytes + this.socket.writableLength
  }

  send(frame: Uint8Array): void {
    if (this.state !== 'open' || this.queuedBytes + frame.length > this.#limits.maxQueueBytes) {
      this.#counters.framesDropped++
      return
    }
    this.#counters.framesSent++
    this.hasSentSinceReceiving = true
    this.#queueBytes += frame.length + lengthBytes
    this.#queue.push(frame)
    if (!this.#wroteThisTick) {
      this.#wroteThisTick = true
      nextTick(endTick, this)
      this.flush()
    }
    // Backpressure: stop reading from a peer that sends requests but does not read the replies. Only the accepting side
    // pauses, because two sides that wait for each other would deadlock.
    if (!this.dialled && !this.#paused && this.queuedBytes > this.#limits.maxQueueBytes / 2) {
      this.#paused = true
      this.socket.pause()
    }
  }

  #resume(): void {
    if (!this.#paused || this.queuedBytes > this.#limits.maxQueueBytes / 4) return
    this.#paused = false
    this.socket.resume()
  }

  endTick(): void {
    this.#wroteThisTick = false
    this.flush()
  }

  /** Writes as many queued frames as the socket has capacity for. The rest follows when the socket drains. */
  flush(): void {
    if (this.#queue.length === 0 || this.state !== 'open' || this.socket.writableLength >= socketBufferBytes) return
    if (this.#queueBytes <= socketBufferBytes) {
      this.#writeAll()
      return
    }
    let count = 0
    let bytes = 0
    while (bytes < socketBufferBytes) bytes += (this.#queue[count++] as Uint8Array).length + lengthBytes
    const rest = this.#queue.splice(count)
    const restBytes = this.#queueBytes - bytes
    this.#queueBytes = bytes
    this.#writeAll()
    this.#queue = rest
    this.#queueBytes = restBytes
  }

  #writeAll(): void {
    const frames = this.#queue
    const bytes = this.#queueBytes
    this.#queue = []
    this.#queueBytes = 0
    this.#counters.writes++
    const socket = this.socket
    if (bytes <= coalesceBytes) {
      const joined = Buffer.allocUnsafe(bytes)
      let offset = 0
      for (const frame of frames) {
        offset = joined.writeUInt32BE(frame.length, offset)
        joined.set(frame, offset)
        offset += frame.length
      }
      socket.write(joined)
      return
    }
    socket.cork()
    const lengths = Buffer.allocUnsafe(frames.length * lengthBytes)
    let offset = 0
    for (const frame of frames) {
      lengths.writeUInt32BE(frame.length, offset)
      socket.write(lengths.subarray(offset, offset + lengthBytes))
      socket.write(frame)
      offset += lengthBytes
    }
    socket.uncork()
  }

  ping(nowMs: number): void {
    if (this.state !== 'open') return
    this.#pingedMs = nowMs
    this.hasSentSinceReceiving = true
    this.#writeControl(pingBytes)
  }

  #writeControl(bytes: Buffer): void {
    if (this.socket.writable) this.socket.write(bytes)
  }

  #onControl(word: number): void {
    // A pong shows that the peer is reading what this side sends.
    if (word === ControlWord.pong) this.#flushedMs = -1
    else if (this.socket.writableLength < this.#limits.maxQueueBytes) this.#writeControl(pongBytes)
  }

  /** Handles bytes from the socket, which overwrites a borrowed chunk with its next read. */
  receive(chunk: Buffer, isBorrowed: boolean): void {
    this.#counters.bytesReceived += chunk.length
    this.#receivedMs = -1
    this.hasSentSinceReceiving = false
    if (chunk.length > lengthBytes) this.#isPongDue = true
    try {
      if (this.state === 'open') this.#parser.push(chunk, isBorrowed)
      else if (this.state === 'greeting') this.#readHello(isBorrowed ? Buffer.from(chunk) : chunk)
    } catch (error) {
      if (!(error instanceof RangeError)) throw error
      this.#counters.badLength++
      this.refuse('bad-length', error.message)
    }
    if (!this.#parser.partial) this.#partialSinceMs = -1
  }

  #readHello(chunk: Buffer): void {
    const bytes =
      this.#partialHello === null ? chunk : Buffer.concat([this.#partialHello, chunk.subarray(0, maxHelloBytes)])
    let decoded: ReturnType<typeof decodeHello>
    try {
      decoded = decodeHello(bytes)
    } catch (error) {
      this.#counters.badHello++
      this.isRefused = isTls(bytes)
      if (this.isRefused && !this.dialled) {
        // Reply with a plaintext hello, so that the TLS peer learns that this endpoint does not use TLS.
        this.socket.write(encodeHello(this.#hello))
        this.socket.destroySoon()
      }
      this.refuse('bad-hello', (error as Error).message)
      return
    }
    if (decoded === null) {
      this.#partialHello = bytes
      return
    }
    const { hello, end } = decoded
    const consumedBytes = end - (this.#partialHello?.length ?? 0)
    this.#partialHello = null
    const isSameVersion = hello.version === helloVersion
    const rejection = isSameVersion && !this.dialled ? this.#checkHello(hello) : null
    const full = rejection?.kind === 'over-limit'
    const refused = rejection !== null && !full
    if (!this.dialled) this.socket.write(encodeHello({ ...this.#hello, full, refused, reason: rejection?.detail }))
    if (!isSameVersion || rejection !== null) {
      if (full) this.#counters.connectionsOverLimit++
      else if (rejection !== null) this.#counters.unauthenticated++
      else this.#counters.wrongVersion++
      this.reason = rejection?.detail ?? `version ${hello.version}, expected ${helloVersion}`
      this.#handlers.onRefused(rejection?.kind ?? 'wrong-version', this, this.reason)
      // The hello that was just written gives the peer the reason, so let it drain.
      this.socket.destroySoon()
      this.close()
      return
    }
    if (hello.full || hello.refused) {
      this.isRefused = hello.refused === true
      this.reason = hello.full ? 'it has too many connections' : refusalOf(hello)
      this.close()
      return
    }
    this.address = hello.address
    this.state = 'open'
    if (!this.#handlers.onOpen(this, hello)) {
      this.close()
      return
    }
    if (consumedBytes < chunk.length) this.#parser.push(chunk.subarray(consumedBytes))
  }

  #checkHello(hello: Hello): Rejection | null {
    return hello.refused
      ? { kind: 'unauthenticated', detail: refusalOf(hello) }
      : this.#handlers.checkHello(this, hello)
  }

  #onFrame(frame: Buffer, isBorrowed: boolean): void {
    this.#counters.framesReceived++
    this.#partialSinceMs = -1
    try {
      this.#handlers.onFrame(this, frame, isBorrowed)
    } catch {
      // The frame handler has already counted the specific problem.
      this.#counters.badFrame++
      this.refuse('bad-frame', `${frame.length} bytes`)
    }
  }

  /** Closes the connection and reports the reason to `onRefused`. */
  refuse(kind: TcpRefusal, detail: string): void {
    if (this.state === 'closed') return
    this.reason = detail
    this.#handlers.onRefused(kind, this, detail)
    this.close()
  }

  /**
   * Enforces the timeouts, and sends pings and pongs. `stalledMs` is the time for which this process was blocked. It
   * does not count against the peer, whose bytes may be waiting to be read.
   */
  sweep(nowMs: number, stalledMs: number): void {
    const limits = this.#limits
    if (this.#receivedMs >= 0) this.#receivedMs += stalledMs
    if (this.#flushedMs >= 0) this.#flushedMs += stalledMs
    this.#createdMs += stalledMs
    if (this.#partialSinceMs >= 0) this.#partialSinceMs += stalledMs
    // `receive` only sets a marker, because reading the clock for every chunk costs more than the precision is worth.
    if (this.#receivedMs < 0) this.#receivedMs = nowMs
    if (this.state !== 'open') {
      if (nowMs - this.#createdMs > limits.handshakeTimeoutMs)
        this.#timeout(`no hello within ${limits.handshakeTimeoutMs} ms`)
      return
    }
    if (this.#parser.partial) {
      const { bytesRead } = this.socket
      if (this.#partialSinceMs < 0 || bytesRead - this.#partialFromBytes >= minProgressBytes) {
        this.#partialSinceMs = nowMs
        this.#partialFromBytes = bytesRead
      } else if (nowMs - this.#partialSinceMs > limits.frameTimeoutMs)
        this.#timeout(`a frame was still incomplete after ${limits.frameTimeoutMs} ms`)
    }
    const pongIntervalMs = this.#parser.partial ? 0 : limits.pingIntervalMs
    if (this.#isPongDue && nowMs - this.#pongedMs >= pongIntervalMs && this.socket.writableLength === 0) {
      this.#isPongDue = false
      this.#pongedMs = nowMs
      this.#writeControl(pongBytes)
    }
    const flushed = this.socket.bytesWritten - this.socket.writableLength
    if (this.socket.writableLength === 0 || flushed !== this.#flushedBytes || this.#flushedMs < 0) {
      this.#flushedBytes = flushed
      this.#flushedMs = nowMs
    } else if (nowMs - this.#flushedMs > limits.silenceTimeoutMs)
      this.#timeout(`it has not read any data for ${limits.silenceTimeoutMs} ms`)
    const silentMs = nowMs - this.#receivedMs
    if (silentMs > limits.silenceTimeoutMs && !this.#paused)
      this.#timeout(`it has not sent any data for ${limits.silenceTimeoutMs} ms`)
    else if (this.dialled && silentMs > limits.pingIntervalMs && nowMs - this.#pingedMs > limits.pingIntervalMs)
      this.ping(nowMs)
  }

  #timeout(detail: string): void {
    this.#counters.timeouts++
    this.refuse('timeout', detail)
  }

  /**
   * Closes gracefully, for example because another connection has replaced this one. Sends the queued frames, and keeps
   * reading until the peer closes its side.
   */
  retire(): void {
    if (this.state !== 'open') return
    if (this.#queue.length > 0) this.#writeAll()
    this.socket.end()
  }

  /** Closes the connection and drops the queued frames. Idempotent. */
  close(): void {
    if (this.state === 'closed') return
    this.state = 'closed'
    this.#parser.stop()
    this.#counters.framesDropped += this.#queue.length
    this.#queue = []
    this.#queueBytes = 0
    if (!this.socket.writableEnded) this.socket.destroy()
    this.#handlers.onClose(this)
  }
}

function refusalOf({ reason }: Hello): string {
  const refusal = 'it does not accept the credentials of this endpoint'
  return reason
    ? `${refusal}, and reports this reason: ${reason}`
    : `${refusal}: its \`onRefused\` callback reports why`
}

function endTick(connection: TcpConnection): void {
  connection.endTick()
}

function controlBytes(word: number): Buffer {
  const bytes = Buffer.alloc(lengthBytes)
  bytes.writeUInt32BE(word)
  return bytes
}
