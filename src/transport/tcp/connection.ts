/**
 * One TCP connection after the other side has been reached: hello, frames out, frames in, liveness.
 *
 * Invariants:
 * 1. No frame is taken or sent before both hellos.
 * 2. The first frame of a turn leaves at once, all others of it in one write.
 * 3. Bytes waiting to be written are bounded, what is over is dropped and counted.
 * 4. Whatever goes wrong closes this connection only, once; nothing throws out of a socket's events.
 * 5. As long as bytes move, either way, the connection lives.
 *
 * Why 5 needs help on a slow link: a ping may wait behind megabytes in buffers that nobody here sees, the system's and
 * those of whatever lies between. So who receives frames says so unasked, as often as it would be pinged; and the
 * socket is given a little at a time, so that what it takes can be seen.
 */

import type { Socket } from 'node:net'
import { TLSSocket } from 'node:tls'
import { nextTick } from '../../base/runtime.js'
import type { Identity } from '../transport.js'
import { credentialProblem } from './credentials.js'
import { decodeHello, encodeHello, type Hello, helloVersion, isTls, maxHelloBytes } from './hello.js'
import { ControlWord, lengthBytes, StreamParser } from './stream-parser.js'

/**
 * Frames up to so many bytes in all are copied behind each other into one buffer: cheaper than handing the system a
 * list.
 */
const joinBytes = 16 * 1024
/** The socket has about so many bytes to write at a time; the rest waits here. */
const handedOverBytes = 1024 * 1024
/** A frame that takes longer than its time lives on while at least so much of it arrives in that time. */
const leastPartialBytes = 16 * 1024

/** Counts of a TCP transport; they only rise. */
export class TcpCounters {
  framesSent = 0
  framesReceived = 0
  bytesReceived = 0
  /** Writes to sockets: with many frames a turn far fewer than frames. */
  writes = 0
  /** Frames that were not sent: over a bound, or no connection came about. */
  framesDropped = 0
  connectionsAccepted = 0
  connectionsDialled = 0
  connectionsLost = 0
  dialsFailed = 0
  /** Inbound connections closed at once, or to make room, because there were too many. */
  connectionsOverLimit = 0
  /** Inbound connections closed because their secret or certificate was missing, or not accepted. */
  unauthenticated = 0
  /** Connections closed for bytes that are no hello. */
  badHello = 0
  /** Connections closed because the other side speaks another version. */
  wrongVersion = 0
  /** Connections closed for a frame length that is zero or over the limit. */
  badLength = 0
  /** Connections closed for a frame that the Messenger refused. */
  badFrame = 0
  /** Connections closed because a hello, a frame, a sign of life or the reading of our bytes took too long. */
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
  /** Why the one who has dialled us cannot come in; null when it can. */
  whyNot(connection: TcpConnection, hello: Hello): Rejection | null
  /** Both hellos are through. Returns false to close. */
  onOpen(connection: TcpConnection, hello: Hello): boolean
  onFrame(connection: TcpConnection, frame: Buffer): void
  onClose(connection: TcpConnection): void
  onRefused(kind: TcpRefusal, connection: TcpConnection, detail: string): void
}

/** Why a connection was closed. */
export type TcpRefusal =
  | 'unauthenticated'
  | 'bad-hello'
  | 'wrong-version'
  | 'bad-length'
  | 'bad-frame'
  | 'timeout'
  | 'over-limit'

export interface Rejection {
  readonly kind: 'over-limit' | 'unauthenticated'
  readonly detail: string
}

const pingBytes = controlBytes(ControlWord.ping)
const pongBytes = controlBytes(ControlWord.pong)

export class TcpConnection {
  readonly socket: Socket
  readonly dialled: boolean
  /** The other side's; empty before its hello. */
  address = ''
  state: 'connecting' | 'greeting' | 'open' | 'closed'
  /** Why it ended, in a few words. */
  reason = 'it closed the connection'
  /** It ended for want of the right secret or certificate: to try again is of no use. */
  isRefused = false
  /** Who is at the other end, as far as that is certain. */
  identity: Identity | undefined
  /** By what that is known; empty for a plain connection. */
  proof = ''
  readonly #limits: ConnectionLimits
  readonly #counters: TcpCounters
  readonly #handlers: ConnectionHandlers
  readonly #hello: Hello
  readonly #parser: StreamParser
  #greeting: Buffer | null = null
  #waiting: Uint8Array[] = []
  #waitingBytes = 0
  /** A frame was written in this turn; what comes now waits for its end. */
  #isTurnBegun = false
  #paused = false
  /** When the present state, or the present partial frame, began. */
  #sinceMs: number
  #partialSinceMs = -1
  /** What had been read of the socket then. */
  #partialFromBytes = 0
  #receivedMs: number
  /** More than a sign of life has arrived since we last gave one. */
  #owesSign = false
  #signedMs: number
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
    this.#sinceMs = nowMs
    this.#receivedMs = nowMs
    this.#signedMs = nowMs
    this.#pingedMs = nowMs
    this.#flushedMs = nowMs
    this.#parser = new StreamParser(limits.maxFrameBytes, {
      onFrame: (frame) => this.#frame(frame),
      onControl: (word) => this.#control(word),
    })
    // The 'close' event follows every error; without a listener an error would end the process.
    socket.on('error', (error: NodeJS.ErrnoException) => {
      const problem = socket instanceof TLSSocket ? credentialProblem(error) : undefined
      this.isRefused = problem !== undefined
      this.reason = problem ?? error.code ?? error.message
    })
    socket.on('close', () => this.close())
    socket.on('data', (chunk: Buffer) => this.#data(chunk))
    if (dialled) {
      socket.on(socket instanceof TLSSocket ? 'secureConnect' : 'connect', () => {
        if (this.state !== 'connecting') return
        this.state = 'greeting'
        socket.write(encodeHello(hello))
      })
    }
    socket.on('drain', () => {
      this.flush()
      this.#resume()
    })
  }

  get remote(): string {
    return this.address || `${this.socket.remoteAddress}:${this.socket.remotePort}`
  }

  /** Bytes handed over that the system has not taken yet. */
  get queuedBytes(): number {
    return this.#waitingBytes + this.socket.writableLength
  }

  send(frame: Uint8Array): void {
    if (this.state !== 'open' || this.queuedBytes + frame.length > this.#limits.maxQueueBytes) {
      this.#counters.framesDropped++
      return
    }
    this.#counters.framesSent++
    this.#waitingBytes += frame.length + lengthBytes
    this.#waiting.push(frame)
    if (!this.#isTurnBegun) {
      this.#isTurnBegun = true
      nextTick(endTurn, this)
      this.flush()
    }
    // One who asks and does not read the answers is not read either. Only of ends that dial and never pause themselves:
    // two that wait for each other would wait for ever.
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

  endTurn(): void {
    this.#isTurnBegun = false
    this.flush()
  }

  /** Writes what waits, as far as the socket has room for it; the rest when that is taken. */
  flush(): void {
    if (this.#waiting.length === 0 || this.state !== 'open' || this.socket.writableLength >= handedOverBytes) return
    if (this.#waitingBytes <= handedOverBytes) {
      this.#writeAll()
      return
    }
    let count = 0
    let bytes = 0
    while (bytes < handedOverBytes) bytes += (this.#waiting[count++] as Uint8Array).length + lengthBytes
    const later = this.#waiting.splice(count)
    const laterBytes = this.#waitingBytes - bytes
    this.#waitingBytes = bytes
    this.#writeAll()
    this.#waiting = later
    this.#waitingBytes = laterBytes
  }

  #writeAll(): void {
    const frames = this.#waiting
    const bytes = this.#waitingBytes
    this.#waiting = []
    this.#waitingBytes = 0
    this.#counters.writes++
    const socket = this.socket
    if (bytes <= joinBytes) {
      const joined = Buffer.allocUnsafe(bytes)
      let at = 0
      for (const frame of frames) {
        at = joined.writeUInt32BE(frame.length, at)
        joined.set(frame, at)
        at += frame.length
      }
      socket.write(joined)
      return
    }
    socket.cork()
    const lengths = Buffer.allocUnsafe(frames.length * lengthBytes)
    let at = 0
    for (const frame of frames) {
      lengths.writeUInt32BE(frame.length, at)
      socket.write(lengths.subarray(at, at + lengthBytes))
      socket.write(frame)
      at += lengthBytes
    }
    socket.uncork()
  }

  ping(nowMs: number): void {
    if (this.state !== 'open') return
    this.#pingedMs = nowMs
    this.#writeWord(pingBytes)
  }

  #writeWord(bytes: Buffer): void {
    if (this.socket.writable) this.socket.write(bytes)
  }

  #control(word: number): void {
    // Whoever gives a sign unasked has read what we sent.
    if (word === ControlWord.pong) this.#flushedMs = -1
    else if (this.socket.writableLength < this.#limits.maxQueueBytes) this.#writeWord(pongBytes)
  }

  #data(chunk: Buffer): void {
    this.#counters.bytesReceived += chunk.length
    this.#receivedMs = -1
    if (chunk.length > lengthBytes) this.#owesSign = true
    try {
      if (this.state === 'open') this.#parser.push(chunk)
      else if (this.state === 'greeting') this.#greet(chunk)
    } catch (error) {
      if (!(error instanceof RangeError)) throw error
      this.#counters.badLength++
      this.refuse('bad-length', error.message)
    }
    if (!this.#parser.partial) this.#partialSinceMs = -1
  }

  #greet(chunk: Buffer): void {
    const bytes = this.#greeting === null ? chunk : Buffer.concat([this.#greeting, chunk.subarray(0, maxHelloBytes)])
    let decoded: ReturnType<typeof decodeHello>
    try {
      decoded = decodeHello(bytes)
    } catch (error) {
      this.#counters.badHello++
      this.isRefused = isTls(bytes)
      if (this.isRefused && !this.dialled) {
        // Who speaks TLS learns by our hello that nobody does here.
        this.socket.write(encodeHello(this.#hello))
        this.socket.destroySoon()
      }
      this.refuse('bad-hello', (error as Error).message)
      return
    }
    if (decoded === null) {
      this.#greeting = bytes
      return
    }
    const { hello, end } = decoded
    const taken = end - (this.#greeting?.length ?? 0)
    this.#greeting = null
    const isOurs = hello.version === helloVersion
    const rejection = isOurs && !this.dialled ? this.#handlers.whyNot(this, hello) : null
    const full = rejection?.kind === 'over-limit'
    if (!this.dialled) this.socket.write(encodeHello({ ...this.#hello, full, refused: rejection !== null && !full }))
    if (!isOurs || rejection !== null) {
      if (full) this.#counters.connectionsOverLimit++
      else if (rejection !== null) this.#counters.unauthenticated++
      else this.#counters.wrongVersion++
      this.reason = rejection?.detail ?? `version ${hello.version}, expected ${helloVersion}`
      this.#handlers.onRefused(rejection?.kind ?? 'wrong-version', this, this.reason)
      // Our own hello is on its way, which tells the other side why.
      this.socket.destroySoon()
      this.close()
      return
    }
    if (hello.full || hello.refused) {
      this.isRefused = hello.refused === true
      this.reason = hello.full
        ? 'it has too many connections'
        : 'it does not accept what this end shows, and tells why by its `onRefused`'
      this.close()
      return
    }
    this.address = hello.address
    this.state = 'open'
    if (!this.#handlers.onOpen(this, hello)) {
      this.close()
      return
    }
    if (taken < chunk.length) this.#parser.push(chunk.subarray(taken))
  }

  #frame(frame: Buffer): void {
    this.#counters.framesReceived++
    this.#partialSinceMs = -1
    try {
      this.#handlers.onFrame(this, frame)
    } catch {
      // Whoever took the frame has counted what is wrong with it.
      this.#counters.badFrame++
      this.refuse('bad-frame', `${frame.length} bytes`)
    }
  }

  /** Closes for a reason that is worth telling. */
  refuse(kind: TcpRefusal, detail: string): void {
    if (this.state === 'closed') return
    this.reason = detail
    this.#handlers.onRefused(kind, this, detail)
    this.close()
  }

  /**
   * Looks after the time. What this process itself was held up for does not count against the other side: its bytes may
   * wait to be read.
   */
  sweep(nowMs: number, heldUpMs: number): void {
    const limits = this.#limits
    if (this.#receivedMs >= 0) this.#receivedMs += heldUpMs
    if (this.#flushedMs >= 0) this.#flushedMs += heldUpMs
    this.#sinceMs += heldUpMs
    if (this.#partialSinceMs >= 0) this.#partialSinceMs += heldUpMs
    // Reading a clock for every chunk costs more than this resolution is worth.
    if (this.#receivedMs < 0) this.#receivedMs = nowMs
    if (this.state !== 'open') {
      if (nowMs - this.#sinceMs > limits.handshakeTimeoutMs)
        this.#timeout(`no answer in ${limits.handshakeTimeoutMs} ms`)
      return
    }
    if (this.#parser.partial) {
      const { bytesRead } = this.socket
      if (this.#partialSinceMs < 0 || bytesRead - this.#partialFromBytes >= leastPartialBytes) {
        this.#partialSinceMs = nowMs
        this.#partialFromBytes = bytesRead
      } else if (nowMs - this.#partialSinceMs > limits.frameTimeoutMs) this.#timeout('a frame that does not end')
    }
    if (this.#owesSign && nowMs - this.#signedMs >= limits.pingIntervalMs && this.socket.writableLength === 0) {
      this.#owesSign = false
      this.#signedMs = nowMs
      this.#writeWord(pongBytes)
    }
    const flushed = this.socket.bytesWritten - this.socket.writableLength
    if (this.socket.writableLength === 0 || flushed !== this.#flushedBytes || this.#flushedMs < 0) {
      this.#flushedBytes = flushed
      this.#flushedMs = nowMs
    } else if (nowMs - this.#flushedMs > limits.silenceTimeoutMs) this.#timeout('our bytes are not read')
    const silentMs = nowMs - this.#receivedMs
    if (silentMs > limits.silenceTimeoutMs && !this.#paused) this.#timeout('no sign of life')
    else if (this.dialled && silentMs > limits.pingIntervalMs && nowMs - this.#pingedMs > limits.pingIntervalMs)
      this.ping(nowMs)
  }

  #timeout(detail: string): void {
    this.#counters.timeouts++
    this.refuse('timeout', detail)
  }

  /**
   * Sends what waits, reads what comes until the other side ends it too, and is gone: another connection has taken its
   * place.
   */
  retire(): void {
    if (this.state !== 'open') return
    if (this.#waiting.length > 0) this.#writeAll()
    this.socket.end()
  }

  /** Lets go of the connection. Idempotent. */
  close(): void {
    if (this.state === 'closed') return
    this.state = 'closed'
    this.#parser.stop()
    this.#counters.framesDropped += this.#waiting.length
    this.#waiting = []
    this.#waitingBytes = 0
    if (!this.socket.writableEnded) this.socket.destroy()
    this.#handlers.onClose(this)
  }
}

function endTurn(connection: TcpConnection): void {
  connection.endTurn()
}

function controlBytes(word: number): Buffer {
  const bytes = Buffer.alloc(lengthBytes)
  bytes.writeUInt32BE(word)
  return bytes
}
