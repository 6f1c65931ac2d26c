/**
 * A minimal client for one etcd member, with the version 3 calls that the benchmark needs: Put, Range (linearizable,
 * which is etcd's default), Txn, Lock and Unlock. It encodes the few protobuf fields by hand. It never retries, so that the
 * benchmark sees every failure.
 */
import { GrpcConnection } from '../grpc-connection.js'

/** Field tags of the messages, `(number << 3) | wireType`; see etcd's `rpc.proto` and `kv.proto`. */
const tag = {
  putKey: 0x0a,
  putValue: 0x12,
  rangeKey: 0x0a,
  rangeEnd: 0x12,
  rangeLimit: 0x18,
  rangeRevision: 0x20,
  responseHeader: 0x0a,
  headerRevision: 0x18,
  rangeResponseKeyValue: 0x12,
  keyValueKey: 0x0a,
  keyValueValue: 0x2a,
  txnCompare: 0x0a,
  txnSuccess: 0x12,
  txnFailure: 0x1a,
  txnResponse: 0x1a,
  opRange: 0x0a,
  opPut: 0x12,
  compareTarget: 0x10,
  compareKey: 0x1a,
  compareModRevision: 0x30,
  keyValueModRevision: 0x18,
  leaseTtl: 0x08,
  leaseId: 0x10,
  lockName: 0x0a,
  lockLease: 0x10,
  lockResponseKey: 0x12,
  unlockKey: 0x0a,
} as const
/** The target of a comparison that tests a key's last revision. */
const modTarget = 2
/** Longer than any benchmark, because the lease is never renewed. */
const leaseSeconds = 86_400

function varintLength(value: number): number {
  return value < 0x80 ? 1 : value < 0x4000 ? 2 : value < 0x20_0000 ? 3 : 4
}

function writeVarint(buffer: Uint8Array, offset: number, value: number): number {
  let rest = value
  let position = offset
  while (rest >= 0x80) {
    buffer[position++] = (rest & 0x7f) | 0x80
    rest >>>= 7
  }
  buffer[position++] = rest
  return position
}

/**
 * Encodes `bytes` and integer fields as a gRPC message: a zero compression flag, a four-byte length, and the fields.
 */
function grpcMessage(...fields: readonly [number, Uint8Array | number][]): Buffer {
  let length = 0
  for (const [, value] of fields)
    length += 1 + (typeof value === 'number' ? varintLength(value) : varintLength(value.length) + value.length)
  const frame = Buffer.allocUnsafe(5 + length)
  frame[0] = 0
  frame.writeUInt32BE(length, 1)
  let position = 5
  for (const [fieldTag, value] of fields) {
    frame[position++] = fieldTag
    position = writeVarint(frame, position, typeof value === 'number' ? value : value.length)
    if (typeof value === 'number') continue
    frame.set(value, position)
    position += value.length
  }
  return frame
}

/** Encodes the fields of a message that is nested in another. */
function nested(...fields: readonly [number, Uint8Array | number][]): Uint8Array {
  return grpcMessage(...fields).subarray(5)
}

function bytesField(message: Uint8Array, wanted: number): Uint8Array | undefined {
  return bytesFields(message, wanted, 1)[0]
}

function bytesFields(message: Uint8Array, wanted: number, limit = Number.POSITIVE_INFINITY): Uint8Array[] {
  return fields(message, wanted, limit) as Uint8Array[]
}

/** Returns the first `limit` fields with this tag, skipping all other fields. */
function fields(message: Uint8Array, wanted: number, limit: number): (Uint8Array | number)[] {
  const found: (Uint8Array | number)[] = []
  let position = 0
  const readVarint = () => {
    let value = 0
    for (let shift = 0; ; shift += 7) {
      const byte = message[position++]
      if (byte === undefined) throw new Error('A protobuf message is truncated in the middle of a field')
      // etcd's 64-bit ids lose precision here, which is harmless because they are not used.
      value += (byte & 0x7f) * 2 ** shift
      if (byte < 0x80) return value
    }
  }
  while (position < message.length && found.length < limit) {
    const fieldTag = readVarint()
    const wireType = fieldTag & 7
    if (wireType === 0) {
      const value = readVarint()
      if (fieldTag === wanted) found.push(value)
    } else if (wireType === 2) {
      const length = readVarint()
      if (fieldTag === wanted) found.push(message.subarray(position, position + length))
      position += length
    } else throw new Error(`Unexpected protobuf wire type ${wireType}`)
  }
  return found
}

/** The gRPC paths of the methods, for which the connection prepares header blocks. */
const path = {
  put: '/etcdserverpb.KV/Put',
  range: '/etcdserverpb.KV/Range',
  txn: '/etcdserverpb.KV/Txn',
  grant: '/etcdserverpb.Lease/LeaseGrant',
  lock: '/v3lockpb.Lock/Lock',
  unlock: '/v3lockpb.Lock/Unlock',
} as const

/** Encodes a put for another gRPC client. */
export function putRequest(key: Uint8Array, value: Uint8Array): { path: string; message: Buffer } {
  return { path: path.put, message: grpcMessage([tag.putKey, key], [tag.putValue, value]) }
}

/** One connection to one member of an etcd cluster. */
export class EtcdConnection {
  readonly #connection: GrpcConnection<keyof typeof path>
  /** All locks of this process are attached to one lease, as in quorate. */
  #lease: Promise<number> | null = null

  private constructor(connection: GrpcConnection<keyof typeof path>) {
    this.#connection = connection
  }

  static async open(address: string): Promise<EtcdConnection> {
    return new EtcdConnection(await GrpcConnection.open(address, path))
  }

  close(): void {
    this.#connection.close()
  }

  async put(key: Uint8Array, value: Uint8Array): Promise<void> {
    await this.#connection.call('put', grpcMessage([tag.putKey, key], [tag.putValue, value]))
  }

  async lock(name: Uint8Array): Promise<void> {
    this.#lease ??= this.#grant()
    const lease = await this.#lease
    const reply = await this.#connection.call('lock', grpcMessage([tag.lockName, name], [tag.lockLease, lease]))
    await this.#connection.call('unlock', grpcMessage([tag.unlockKey, bytesField(reply, tag.lockResponseKey)!]))
  }

  async #grant(): Promise<number> {
    const id = 1 + Math.floor(Math.random() * 2 ** 27)
    await this.#connection.call('grant', grpcMessage([tag.leaseTtl, leaseSeconds], [tag.leaseId, id]))
    return id
  }

  async get(key: Uint8Array): Promise<Uint8Array | undefined> {
    const reply = await this.#connection.call('range', grpcMessage([tag.rangeKey, key]))
    const keyValue = bytesField(reply, tag.rangeResponseKeyValue)
    return keyValue === undefined ? undefined : bytesField(keyValue, tag.keyValueValue)
  }

  /**
   * Reads the keys in one Txn, and writes them in another on condition that they are unchanged. If they have changed,
   * that Txn returns their new values, as in the `STM` of etcd's own client.
   */
  async updateBoth(
    keys: readonly Uint8Array[],
    change: (values: readonly Uint8Array[]) => Uint8Array[],
  ): Promise<number> {
    const reads = (branch: number) =>
      keys.map((key): [number, Uint8Array] => [branch, nested([tag.opRange, nested([tag.rangeKey, key])])])
    let request = reads(tag.txnSuccess)
    for (let attempts = 0; ; attempts++) {
      const responses = bytesFields(await this.#connection.call('txn', grpcMessage(...request)), tag.txnResponse)
      const ranges = responses.flatMap((response) => bytesField(response, tag.opRange) ?? [])
      if (ranges.length === 0) return attempts
      const entries = ranges.map((range) => bytesField(range, tag.rangeResponseKeyValue)!)
      const values = change(entries.map((entry) => bytesField(entry, tag.keyValueValue)!))
      request = reads(tag.txnFailure)
      for (const [at, key] of keys.entries()) {
        const [revision] = fields(entries[at]!, tag.keyValueModRevision, 1)
        const compare = nested(
          [tag.compareTarget, modTarget],
          [tag.compareKey, key],
          [tag.compareModRevision, revision!],
        )
        const put = nested([tag.opPut, nested([tag.putKey, key], [tag.putValue, values[at]!])])
        request.push([tag.txnCompare, compare], [tag.txnSuccess, put])
      }
    }
  }

  async revision(): Promise<number> {
    const reply = await this.#connection.call('range', grpcMessage([tag.rangeKey, Buffer.of(0)]))
    return fields(bytesField(reply, tag.responseHeader)!, tag.headerRevision, 1)[0] as number
  }

  /** Revision 0 is the latest. */
  async range(
    gte: Uint8Array,
    lt: Uint8Array,
    limit: number,
    revision = 0,
  ): Promise<{ key: Uint8Array; value: Uint8Array }[]> {
    const request = grpcMessage(
      [tag.rangeKey, gte],
      [tag.rangeEnd, lt],
      [tag.rangeLimit, limit],
      [tag.rangeRevision, revision],
    )
    return bytesFields(await this.#connection.call('range', request), tag.rangeResponseKeyValue).map((keyValue) => ({
      key: bytesField(keyValue, tag.keyValueKey)!,
      value: bytesField(keyValue, tag.keyValueValue)!,
    }))
  }
}
