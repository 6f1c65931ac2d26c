/** The options of the TCP transport, their defaults and validation, and the parsing of addresses. */
import { InvalidArgumentError } from '../../base/errors.js'
import { string } from '../../base/options/option-kinds.js'
import { checkArgument } from '../../base/options/options.js'
import type { Runtime } from '../../base/runtime.js'
import type { Address } from '../transport.js'
import type { ConnectionLimits, TcpRefusal } from './connection.js'
import type { TcpSecurity } from './credentials.js'

/** The options of `tcp()`. */
export interface TcpOptions extends TcpSecurity {
  /**
   * The `host:port` to listen on. Port 0 picks a free port. Without this option the transport only dials, and peers
   * respond over the connections that it opened.
   */
  readonly listen?: string | undefined
  /**
   * The `host:port` that peers should dial, if it differs from `listen` (a wildcard host, a mapped port). Default: the
   * address that the transport listens on.
   */
  readonly advertise?: string | undefined
  /**
   * Allows listening on a non-loopback address without `secret` or `tls`. Any process that can reach the port can then
   * join, read and write. Default: false.
   */
  readonly insecureAllowRemote?: boolean | undefined
  /** The size of the largest frame that is sent or accepted, from 1024 to 2^31-1 bytes. Default: 1 MiB. */
  readonly maxFrameBytes?: number | undefined
  /** The most bytes that may be queued for one peer. Further frames are dropped. Default: 32 MiB. */
  readonly maxQueueBytes?: number | undefined
  /** The most inbound connections in total. Members and clients each have this limit. Default: 1024. */
  readonly maxConnections?: number | undefined
  /** The most inbound connections from one host. Members and clients each have this limit. Default: 512. */
  readonly maxConnectionsPerHost?: number | undefined
  /**
   * The most inbound connections that have not sent a hello, and separately the most that are in a TLS handshake. At
   * the limit, the oldest one is closed. Default: 64.
   */
  readonly maxHalfOpenConnections?: number | undefined
  /**
   * The time limit for dialling and exchanging hellos, in milliseconds. An inbound TLS handshake has the same limit
   * again. Default: 5000.
   */
  readonly handshakeTimeoutMs?: number | undefined
  /**
   * The time limit from the first byte of a frame to its last byte, or to the next 16 KiB of a large frame, in
   * milliseconds. Default: 10,000.
   */
  readonly frameTimeoutMs?: number | undefined
  /**
   * A connection is closed when the peer has sent nothing, or has read nothing, for this many milliseconds. One that
   * is still silent when a network outage ends is replaced without waiting for this limit. Default: 10,000.
   */
  readonly silenceTimeoutMs?: number | undefined
  /** The interval at which an idle outbound connection is pinged, in milliseconds. Default: 2000. */
  readonly pingIntervalMs?: number | undefined
  /**
   * Called when a connection is rejected or times out. `remote` is the peer's address or, before its hello has arrived,
   * the remote address of the socket.
   */
  readonly onRefused?: ((kind: TcpRefusal, remote: string, detail: string) => void) | undefined
  /** The source of time and randomness. Default: the system's. */
  readonly runtime?: Runtime | undefined
}

const limitNames = [
  'maxQueueBytes',
  'maxConnections',
  'maxConnectionsPerHost',
  'maxHalfOpenConnections',
  'pingIntervalMs',
] as const

/** Validates all limits, and returns those of a connection, with defaults applied. */
export function connectionLimits(options: TcpOptions): ConnectionLimits {
  for (const name of limitNames)
    if (!((options[name] ?? 0) >= 0))
      throw new InvalidArgumentError(`Expected \`${name}\` to be 0 or more, got ${options[name]}`)
  const timeout = (name: keyof TcpOptions & `${string}TimeoutMs`, defaultMs: number): number => {
    const timeoutMs = options[name] ?? defaultMs
    if (timeoutMs > 0) return timeoutMs
    throw new InvalidArgumentError(`Expected \`${name}\` to be above 0, got ${timeoutMs}: for no limit, pass Infinity`)
  }
  const maxFrameBytes = options.maxFrameBytes ?? 1024 * 1024
  if (!(maxFrameBytes >= 1024 && maxFrameBytes <= 0x7fffffff))
    throw new InvalidArgumentError(`Expected \`maxFrameBytes\` to be from 1024 to 2^31-1, got ${maxFrameBytes}`)
  return {
    maxFrameBytes,
    // The queue must fit at least one frame, or the largest frames could never be sent.
    maxQueueBytes: Math.max(maxFrameBytes + 4, options.maxQueueBytes ?? 32 * 1024 * 1024),
    handshakeTimeoutMs: timeout('handshakeTimeoutMs', 5000),
    frameTimeoutMs: timeout('frameTimeoutMs', 10_000),
    silenceTimeoutMs: timeout('silenceTimeoutMs', 10_000),
    pingIntervalMs: options.pingIntervalMs ?? 2000,
  }
}

/**
 * Validates `listen` and `advertise`, and returns the host and port to listen on, or null if the endpoint only dials.
 */
export function listenTarget(options: TcpOptions): { host: string; port: number } | null {
  if (options.listen === undefined) {
    if (options.advertise === undefined) return null
    throw new InvalidArgumentError('`advertise` requires `listen`: peers cannot dial a transport that does not listen')
  }
  const target = parseAddress(options.listen)
  const { host } = target
  const allowsUnauthenticated = (options.secret ?? options.tls) === undefined || options.insecureAllowPlain === true
  if (!isLoopback(host) && allowsUnauthenticated && options.insecureAllowRemote !== true)
    throw new InvalidArgumentError(
      `Refusing to listen on ${host}: anyone who can reach the port could join, read and write. Set a secret, or set \`insecureAllowRemote\` on a network that you trust`,
      'INSECURE_LISTEN',
    )
  if (options.advertise !== undefined) parseAddress(options.advertise)
  else if (host === '0.0.0.0' || host === '::')
    throw new InvalidArgumentError(
      `Listening on ${host} requires \`advertise\`: set it to the address that peers can dial`,
    )
  return target
}

export function parseAddress(address: Address): { host: string; port: number } {
  checkArgument('address', address, string)
  const match = /^(?:\[([0-9a-fA-F:.%]+)\]|([^[\]:\s]+)):([0-9]{1,5})$/.exec(address)
  const host = match?.[1] ?? match?.[2]
  const port = Number(match?.[3])
  if (host === undefined || address.length > 255 || port > 65535)
    throw new InvalidArgumentError(`An address must have the form host:port, got "${address}"`)
  return { host, port }
}

export function isLoopback(host: string): boolean {
  return host === 'localhost' || host === '::1' || /^127(\.[0-9]{1,3}){3}$/.test(host)
}
