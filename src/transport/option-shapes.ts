/** The options of the TCP and memory transports. */
import {
  boolean,
  bytes,
  callback,
  defined,
  nested,
  number,
  records,
  required,
  runtime,
  shape,
  string,
  stringOrStrings,
} from '../base/options/option-kinds.js'

const faults = shape({
  minDelayMs: number,
  maxDelayMs: number,
  dropProbability: number,
  repeatProbability: number,
  reorderProbability: number,
  reorderMinMs: number,
  reorderMaxMs: number,
})

const unprotected = 'an unset variable must not turn a protection off. Pass a value, or leave the option out'

const tcpSecurity = shape({
  secret: defined(stringOrStrings, unprotected),
  tls: defined(nested(shape({ key: required(bytes), cert: required(bytes), ca: required(bytes) })), unprotected),
  clients: records,
  insecureAllowPlain: boolean,
})

export const transportShapes = {
  tcp: shape({
    ...tcpSecurity,
    listen: string,
    advertise: string,
    insecureAllowRemote: boolean,
    maxFrameBytes: number,
    maxQueueBytes: number,
    maxConnections: number,
    maxConnectionsPerHost: number,
    maxHalfOpenConnections: number,
    handshakeTimeoutMs: number,
    frameTimeoutMs: number,
    silenceTimeoutMs: number,
    pingIntervalMs: number,
    onRefused: callback,
    runtime,
  }),
  tcpSecurity,
  tcpClient: shape({
    secret: stringOrStrings,
    name: string,
    readOnly: defined(boolean, unprotected),
    prefix: defined(bytes, unprotected),
  }),
  network: shape({
    runtime,
    seed: number,
    faults: nested(faults),
    maxFrameBytes: number,
    maxQueueBytes: number,
    peerStates: boolean,
  }),
  networkEndpoint: shape({ runtime }),
  crash: shape({ silent: boolean }),
  cut: shape({ oneWay: boolean }),
  faults,
}
