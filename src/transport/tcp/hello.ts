/**
 * Encodes and decodes the hello, which each side of a TCP connection sends before any frame.
 *
 *     magic `QRTP` | version u8 | flags u8 (1: anonymous, 2: client, 4: too many connections, 8: not authenticated) |
 *     incarnation 8 bytes | address length u8, address | after flag 8 only: the reason, up to the end
 *
 * Invariants:
 * 1. Until the hello is complete, no other input is processed and at most `maxHelloBytes` are buffered.
 * 2. Decoding fails at the first byte that cannot be part of a hello.
 */

export const helloVersion = 2
const magic = Buffer.from('QRTP', 'latin1')
const addressOffset = magic.length + 1 + 1 + 8 + 1
export const maxHelloBytes = addressOffset + 255
const maxReasonBytes = 512
const Flag = { anonymous: 1, client: 2, full: 4, refused: 8 } as const
const allFlags = Flag.anonymous | Flag.client | Flag.full | Flag.refused

export interface Hello {
  readonly version: number
  readonly anonymous: boolean
  /** Set by a node without data. Clients have a separate connection limit, so that they cannot crowd out members. */
  readonly client?: boolean
  /** Set in a response when the connection limit has been reached. The connection then closes. */
  readonly full?: boolean
  /** Set when the other side's credentials are not accepted. The connection then closes. */
  readonly refused?: boolean
  /** Why they are not accepted. */
  readonly reason?: string | undefined
  /** A random id that is generated each time an endpoint opens. */
  readonly incarnation: Uint8Array
  readonly address: string
}

export function encodeHello(hello: Hello): Buffer {
  const address = Buffer.from(hello.address, 'latin1')
  const bytes = Buffer.alloc(addressOffset + address.length)
  magic.copy(bytes)
  bytes[4] = hello.version
  bytes[5] =
    (hello.anonymous ? Flag.anonymous : 0) |
    (hello.client ? Flag.client : 0) |
    (hello.full ? Flag.full : 0) |
    (hello.refused ? Flag.refused : 0)
  bytes.set(hello.incarnation, 6)
  bytes[14] = address.length
  address.copy(bytes, addressOffset)
  return hello.refused ? Buffer.concat([bytes, Buffer.from(printable(hello.reason ?? ''))]) : bytes
}

/** The reason comes from a peer that is not authenticated, and ends up in logs. */
function printable(reason: string): string {
  return reason.slice(0, maxReasonBytes).replace(/[^ -~]/g, '?')
}

/** Whether the bytes start with a TLS record: a handshake, or the alert that aborts one. */
export function isTls(bytes: Buffer): boolean {
  return bytes[0] === 0x16 || bytes[0] === 0x15
}

/**
 * Decodes the hello at the start of the bytes, and returns it with its end offset. Returns null if more bytes are
 * needed. Throws RangeError if the bytes cannot be a hello.
 */
export function decodeHello(bytes: Buffer): { hello: Hello; end: number } | null {
  if (isTls(bytes)) throw new RangeError('it uses TLS, but this endpoint has no `secret` or `tls`')
  for (let index = 0; index < Math.min(bytes.length, magic.length); index++)
    if (bytes[index] !== magic[index]) throw new RangeError('it did not send a quorate hello')
  const version = bytes[4]
  if (version === undefined) return null
  const flags = bytes[5] ?? 0
  // The remaining bytes of another version cannot be interpreted.
  if (version !== helloVersion)
    return { hello: { version, anonymous: false, incarnation: new Uint8Array(8), address: '' }, end: bytes.length }
  if (flags > allFlags) throw new RangeError(`unknown flags in hello: ${flags}`)
  const addressBytes = bytes[14]
  if (addressBytes === undefined) return null
  if (addressBytes === 0) throw new RangeError('hello without an address')
  const end = addressOffset + addressBytes
  if (bytes.length < end) return null
  const address = bytes.toString('latin1', addressOffset, end)
  const anonymous = (flags & Flag.anonymous) !== 0
  if (!/^[!-~]+$/.test(address) || anonymous !== address.startsWith('anonymous-'))
    throw new RangeError('invalid address in hello')
  const refused = (flags & Flag.refused) !== 0
  const incarnation = Uint8Array.from(bytes.subarray(6, 14))
  return {
    hello: {
      version,
      anonymous,
      client: (flags & Flag.client) !== 0,
      full: (flags & Flag.full) !== 0,
      refused,
      ...(refused && { reason: printable(bytes.toString('latin1', end, end + maxReasonBytes)) }),
      incarnation,
      address,
    },
    end,
  }
}
