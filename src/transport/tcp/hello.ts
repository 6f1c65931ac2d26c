/**
 * The hello: the first bytes of each TCP connection, one each way, before any frame.
 *
 *   magic `QRTP` | version u8 | flags u8 (1: anonymous, 2: a client, 4: no room for you, 8: you are not let in) |
 *   incarnation 8 bytes | address length u8, address
 *
 * Invariants:
 * 1. Before a hello is complete nothing else is looked at and at most `maxHelloBytes` are kept.
 * 2. The first byte that cannot belong to a hello ends it.
 */

export const helloVersion = 2
const magic = Buffer.from('QRTP', 'latin1')
const addressAt = magic.length + 1 + 1 + 8 + 1
export const maxHelloBytes = addressAt + 255
const Flag = { anonymous: 1, client: 2, full: 4, refused: 8 } as const
const allFlags = Flag.anonymous | Flag.client | Flag.full | Flag.refused

export interface Hello {
  readonly version: number
  readonly anonymous: boolean
  /** Of a node without data: members come before it where connections are few. */
  readonly client?: boolean
  /** An answer: there is no room for the one who dialled, and the connection ends here. */
  readonly full?: boolean
  /** An answer: what the one who dialled has shown is not accepted, and the connection ends here. */
  readonly refused?: boolean
  /** Drawn anew at each start of an end. */
  readonly incarnation: Uint8Array
  readonly address: string
}

export function encodeHello(hello: Hello): Buffer {
  const address = Buffer.from(hello.address, 'latin1')
  const bytes = Buffer.alloc(addressAt + address.length)
  magic.copy(bytes)
  bytes[4] = hello.version
  bytes[5] =
    (hello.anonymous ? Flag.anonymous : 0) |
    (hello.client ? Flag.client : 0) |
    (hello.full ? Flag.full : 0) |
    (hello.refused ? Flag.refused : 0)
  bytes.set(hello.incarnation, 6)
  bytes[14] = address.length
  address.copy(bytes, addressAt)
  return bytes
}

/** Whether these are the first bytes of a TLS connection: a handshake, or the alert that ends one. */
export function isTls(bytes: Buffer): boolean {
  return bytes[0] === 0x16 || bytes[0] === 0x15
}

/**
 * The hello at the head of the bytes and where it ends; null when more is needed; throws when these bytes can be no
 * hello.
 */
export function decodeHello(bytes: Buffer): { hello: Hello; end: number } | null {
  if (isTls(bytes)) throw new RangeError('it speaks TLS, and this end has no `secret` or `tls`')
  for (let at = 0; at < Math.min(bytes.length, magic.length); at++)
    if (bytes[at] !== magic[at]) throw new RangeError('no quorate hello')
  const version = bytes[4]
  if (version === undefined) return null
  const flags = bytes[5] ?? 0
  // Another version may mean anything by the rest.
  if (version !== helloVersion)
    return { hello: { version, anonymous: false, incarnation: new Uint8Array(8), address: '' }, end: bytes.length }
  if (flags > allFlags) throw new RangeError('unknown flags in hello')
  const addressBytes = bytes[14]
  if (addressBytes === undefined) return null
  if (addressBytes === 0) throw new RangeError('hello without an address')
  const end = addressAt + addressBytes
  if (bytes.length < end) return null
  const address = bytes.toString('latin1', addressAt, end)
  const anonymous = (flags & Flag.anonymous) !== 0
  if (!/^[!-~]+$/.test(address) || anonymous !== address.startsWith('anonymous-'))
    throw new RangeError('impossible address in hello')
  const incarnation = Uint8Array.from(bytes.subarray(6, 14))
  return {
    hello: {
      version,
      anonymous,
      client: (flags & Flag.client) !== 0,
      full: (flags & Flag.full) !== 0,
      refused: (flags & Flag.refused) !== 0,
      incarnation,
      address,
    },
    end,
  }
}
