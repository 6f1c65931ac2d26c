/**
 * A client for unary gRPC calls over one HTTP/2 connection, written directly on a socket. `node:http2` costs about 80
 * µs of CPU per call. On a machine with few cores that time is taken from the server under test, and the benchmark
 * would measure the client. This implementation costs a tenth as much.
 *
 * 1. All frames produced in one event loop tick are sent in one write.
 * 2. Header blocks are constant. The first calls add the headers to the server's HPACK table, and later calls send six
 *    bytes of indexes.
 * 3. The client disables the server's dynamic table for responses and never decodes a header: a unary gRPC response has
 *    a message if and only if the call succeeded.
 * 4. The client respects the server's connection-level flow control window, and keeps its own wide open.
 * 5. Unsupported input closes the connection and rejects every call. Nothing is retried.
 *
 * Sources: RFC 9113 (HTTP/2), RFC 7541 (HPACK), the gRPC over HTTP/2 protocol page.
 */
import { connect, type Socket } from 'node:net'

const FrameType = {
  data: 0,
  headers: 1,
  resetStream: 3,
  settings: 4,
  ping: 6,
  goAway: 7,
  windowUpdate: 8,
  continuation: 9,
} as const
const Flag = { endStream: 1, ack: 1, endHeaders: 4, padded: 8 } as const
const Setting = { headerTableSize: 1, enablePush: 2, initialWindowSize: 4 } as const

const frameHeaderBytes = 9
const defaultWindowBytes = 65_535
const largestWindowBytes = 2 ** 31 - 1
/** The number of bytes received after which the client replenishes the connection's window. */
const windowRefillBytes = 1 << 28

function frame(type: number, flags: number, stream: number, payload: Uint8Array): Buffer {
  const bytes = Buffer.allocUnsafe(frameHeaderBytes + payload.length)
  bytes.writeUIntBE(payload.length, 0, 3)
  bytes[3] = type
  bytes[4] = flags
  bytes.writeUInt32BE(stream, 5)
  bytes.set(payload, frameHeaderBytes)
  return bytes
}

function settings(...pairs: readonly [number, number][]): Buffer {
  const payload = Buffer.alloc(pairs.length * 6)
  pairs.forEach(([id, value], index) => {
    payload.writeUInt16BE(id, index * 6)
    payload.writeUInt32BE(value, index * 6 + 2)
  })
  return frame(FrameType.settings, 0, 0, payload)
}

function windowUpdate(stream: number, bytes: number): Buffer {
  const payload = Buffer.alloc(4)
  payload.writeUInt32BE(bytes)
  return frame(FrameType.windowUpdate, 0, stream, payload)
}

/**
 * Encodes an HPACK literal header with incremental indexing. The name is an index into the static table or a string.
 * Lengths must be below 127.
 */
function indexedLiteral(name: number | string, value: string): Buffer {
  const nameBytes =
    typeof name === 'number'
      ? Buffer.from([0x40 | name])
      : Buffer.concat([Buffer.from([0x40, name.length]), Buffer.from(name)])
  return Buffer.concat([nameBytes, Buffer.from([value.length]), Buffer.from(value)])
}

/** Indexes of the static table (RFC 7541, appendix A); dynamic entries start at 62, the newest first. */
const Static = { authority: 1, methodPost: 3, path: 4, schemeHttp: 6, contentType: 31 } as const
const firstDynamicIndex = 62

interface Call {
  resolve(message: Uint8Array): void
  reject(error: Error): void
  chunks: Buffer[]
}

export class GrpcConnection<Method extends string> {
  readonly #socket: Socket
  readonly #headerBlocks = new Map<Method, Buffer>()
  readonly #calls = new Map<number, Call>()
  #nextStream = 1
  #sendWindowBytes = defaultWindowBytes
  #receivedBytes = 0
  /**
   * Frames waiting for the end of the tick or, from the first data frame that does not fit, for the server's window.
   */
  #outgoing: Buffer[] = []
  #flushing = false
  #received: Buffer = Buffer.alloc(0)
  #error: Error | undefined

  private constructor(socket: Socket) {
    this.#socket = socket
    socket.setNoDelay(true)
    socket.on('data', (bytes: Buffer) => this.#onData(bytes))
    socket.on('error', (error) => this.#fail(error))
    socket.on('close', () => this.#fail(new Error('The server closed the connection')))
  }

  /**
   * Connects, and calls each method once to add its headers to the server's table. The message is malformed, so that
   * the server executes nothing. With an empty one, etcd would grant a lock for which the next connection waits.
   */
  static async open<Method extends string>(
    address: string,
    paths: Readonly<Record<Method, string>>,
  ): Promise<GrpcConnection<Method>> {
    const [host, port] = address.split(':')
    const socket = connect({ host: host!, port: Number(port) })
    await new Promise<void>((resolve, reject) => {
      socket.once('connect', resolve)
      socket.once('error', reject)
    })
    const connection = new GrpcConnection<Method>(socket)
    connection.#enqueue(Buffer.from('PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n'))
    connection.#enqueue(
      settings([Setting.headerTableSize, 0], [Setting.enablePush, 0], [Setting.initialWindowSize, largestWindowBytes]),
    )
    connection.#enqueue(windowUpdate(0, largestWindowBytes - defaultWindowBytes))
    await connection.#primeHeaderTable(address, Object.entries(paths) as [Method, string][])
    return connection
  }

  async #primeHeaderTable(authority: string, paths: readonly [Method, string][]): Promise<void> {
    const fixed = [
      indexedLiteral(Static.authority, authority),
      indexedLiteral(Static.contentType, 'application/grpc'),
      indexedLiteral('te', 'trailers'),
    ]
    let entered = 0
    const indexOf = (position: number) => Buffer.from([0x80 | (firstDynamicIndex + entered - 1 - position)])
    const start = Buffer.from([0x80 | Static.methodPost, 0x80 | Static.schemeHttp])
    for (const [method, path] of paths) {
      // Pseudo-headers come first, so the first method's path is entry 0, the fixed headers are entries 1 to 3, and the
      // other paths follow.
      const rest = entered === 0 ? fixed : [1, 2, 3].map((position) => Buffer.from([indexOf(position)[0]! + 1]))
      this.#headerBlocks.set(method, Buffer.concat([start, indexedLiteral(Static.path, path), ...rest]))
      entered += entered === 0 ? 4 : 1
      await this.call(method, Buffer.of(0, 0, 0, 0, 1, 0xff)).catch((error: unknown) => {
        if (this.#error !== undefined) throw error
      })
    }
    paths.forEach(([method], order) => {
      const pathPosition = order === 0 ? 0 : 3 + order
      this.#headerBlocks.set(method, Buffer.concat([start, indexOf(pathPosition), ...[1, 2, 3].map(indexOf)]))
    })
  }

  /** Calls a method with a message in its gRPC envelope; resolves to the reply's message without the envelope. */
  call(method: Method, message: Buffer): Promise<Uint8Array> {
    return new Promise((resolve, reject) => {
      if (this.#error !== undefined) return reject(this.#error)
      const stream = this.#nextStream
      this.#nextStream += 2
      this.#calls.set(stream, { resolve, reject, chunks: [] })
      this.#enqueue(frame(FrameType.headers, Flag.endHeaders, stream, this.#headerBlocks.get(method)!))
      this.#enqueue(frame(FrameType.data, Flag.endStream, stream, message))
    })
  }

  close(): void {
    this.#socket.destroy()
  }

  #enqueue(bytes: Buffer): void {
    this.#outgoing.push(bytes)
    if (this.#flushing) return
    this.#flushing = true
    setImmediate(() => this.#flush())
  }

  #flush(): void {
    this.#flushing = false
    let count = 0
    for (const bytes of this.#outgoing) {
      // Only data frames count against the window. The connection preface is not a frame, but its fourth byte differs
      // from the data type, so it passes.
      if (bytes[3] === FrameType.data) {
        const length = bytes.length - frameHeaderBytes
        if (length > this.#sendWindowBytes) break
        this.#sendWindowBytes -= length
      }
      count += 1
    }
    if (count === 0) return
    this.#socket.write(Buffer.concat(this.#outgoing.slice(0, count)))
    this.#outgoing = this.#outgoing.slice(count)
  }

  /** Completes a partial frame separately, so that the rest of the bytes are not copied with it. */
  #onData(bytes: Buffer): void {
    const partial = this.#received
    const missing = partial.length < frameHeaderBytes ? 0 : frameHeaderBytes + partial.readUIntBE(0, 3) - partial.length
    if (missing > 0) this.#parse(bytes.subarray(0, missing))
    if (missing < bytes.length) this.#parse(bytes.subarray(missing))
  }

  #parse(bytes: Buffer): void {
    let rest = this.#received.length === 0 ? bytes : Buffer.concat([this.#received, bytes])
    while (rest.length >= frameHeaderBytes) {
      const length = rest.readUIntBE(0, 3)
      if (rest.length < frameHeaderBytes + length) break
      this.#onFrame(
        rest[3]!,
        rest[4]!,
        rest.readUInt32BE(5) & 0x7fff_ffff,
        rest.subarray(frameHeaderBytes, frameHeaderBytes + length),
      )
      rest = rest.subarray(frameHeaderBytes + length)
    }
    this.#received = rest
  }

  #onFrame(type: number, flags: number, stream: number, payload: Buffer): void {
    switch (type) {
      case FrameType.data:
        if ((flags & Flag.padded) !== 0) {
          this.#fail(new Error('Padded data frames are not supported'))
          return
        }
        this.#calls.get(stream)?.chunks.push(payload)
        this.#noteReceived(payload.length)
        if ((flags & Flag.endStream) !== 0) this.#finish(stream)
        return
      case FrameType.headers:
        if ((flags & Flag.endStream) !== 0) this.#finish(stream)
        return
      case FrameType.resetStream:
        this.#calls.get(stream)?.reject(new Error(`The server reset the stream with code ${payload.readUInt32BE(0)}`))
        this.#calls.delete(stream)
        return
      case FrameType.settings:
        if ((flags & Flag.ack) === 0) this.#enqueue(frame(FrameType.settings, Flag.ack, 0, Buffer.alloc(0)))
        return
      case FrameType.ping:
        if ((flags & Flag.ack) === 0) this.#enqueue(frame(FrameType.ping, Flag.ack, 0, payload))
        return
      case FrameType.windowUpdate:
        if (stream !== 0) return
        this.#sendWindowBytes += payload.readUInt32BE(0)
        this.#flush()
        return
      case FrameType.goAway:
        this.#fail(new Error(`The server sent GOAWAY with code ${payload.readUInt32BE(4)}`))
    }
  }

  #noteReceived(bytes: number): void {
    this.#receivedBytes += bytes
    if (this.#receivedBytes < windowRefillBytes) return
    this.#enqueue(windowUpdate(0, this.#receivedBytes))
    this.#receivedBytes = 0
  }

  #finish(stream: number): void {
    const call = this.#calls.get(stream)
    if (call === undefined) return
    this.#calls.delete(stream)
    const reply = call.chunks.length === 1 ? call.chunks[0]! : Buffer.concat(call.chunks)
    if (reply.length < 5) call.reject(new Error('The call failed: its response has no message'))
    else call.resolve(reply.subarray(5))
  }

  #fail(error: Error): void {
    if (this.#error !== undefined) return
    this.#error = error
    this.#socket.destroy()
    for (const call of this.#calls.values()) call.reject(error)
    this.#calls.clear()
  }
}
