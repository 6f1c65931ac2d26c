/**
 * Describes why a TLS handshake failed or a certificate was rejected, in terms of the options of `tcp()`.
 *
 * Invariant: only errors that are known to mean wrong or missing credentials count as such. Callers give up on those,
 * so every other error counts as a connection error, which is retried.
 */
import type { DetailedPeerCertificate, TLSSocket } from 'node:tls'
import { parseDateMs, systemRuntime } from '../../base/runtime.js'

const otherSecret = 'it has another secret'
const noTls = 'it does not use TLS: it has no `secret` or `tls`, or it is not a quorate node'
const otherKind = 'one side uses a `secret` and the other uses certificates'

/** Some problems have two codes, because OpenSSL 3.2 changed them. */
const handshakeProblems = new Map<string | undefined, string>([
  ['ERR_SSL_TLSV1_ALERT_UNKNOWN_PSK_IDENTITY', otherSecret],
  ['ERR_SSL_PSK_IDENTITY_NOT_FOUND', otherSecret],
  ['ERR_SSL_WRONG_VERSION_NUMBER', noTls],
  ['ERR_SSL_PACKET_LENGTH_TOO_LONG', noTls],
  ['ERR_SSL_EXCESSIVE_MESSAGE_SIZE', 'its handshake or its certificate chain is too large'],
  ['ERR_SSL_UNSUPPORTED_PROTOCOL', otherKind],
  ['ERR_SSL_TLSV1_ALERT_PROTOCOL_VERSION', otherKind],
  ['ERR_SSL_NO_SHARED_CIPHER', otherKind],
  ['ERR_SSL_SSLV3_ALERT_HANDSHAKE_FAILURE', otherKind],
  ['ERR_SSL_SSL/TLS_ALERT_HANDSHAKE_FAILURE', otherKind],
])

/** Describes an error of a handshake that wrong or missing credentials caused. Returns undefined for other errors. */
export function credentialProblem({ code }: NodeJS.ErrnoException): string | undefined {
  return handshakeProblems.get(code)
}

/**
 * Describes why the certificate of a socket's peer is not accepted, or returns undefined if it is. `rootless` has the
 * fingerprints of the authorities that are trusted without their root. OpenSSL does not check their dates.
 */
export function certificateProblem(socket: TLSSocket, rootless: ReadonlySet<string>): string | undefined {
  if (!socket.authorized) return describe(String(socket.authorizationError), chainOf(socket))
  const anchor = rootless.size === 0 ? undefined : chainOf(socket).find((each) => rootless.has(each.fingerprint256))
  if (anchor === undefined) return undefined
  // This is the clock by which OpenSSL checks the other certificates.
  const nowMs = systemRuntime.wallClockMs()
  if (nowMs > parseDateMs(anchor.valid_to)) return describe('CERT_HAS_EXPIRED', [anchor])
  return nowMs < parseDateMs(anchor.valid_from) ? describe('CERT_NOT_YET_VALID', [anchor]) : undefined
}

function describe(code: string, chain: readonly DetailedPeerCertificate[]): string {
  const detail = chain.length === 0 ? 'it presented none' : explain(code, chain)
  return `its certificate is not accepted: ${code}${detail === undefined ? '' : ` (${detail})`}`
}

function explain(code: string, chain: readonly DetailedPeerCertificate[]): string | undefined {
  const lowest = (timeOf: (each: DetailedPeerCertificate) => number): DetailedPeerCertificate =>
    chain.reduce((found, each) => (timeOf(each) < timeOf(found) ? each : found))
  switch (code) {
    case 'CERT_HAS_EXPIRED': {
      const { subject, valid_to } = lowest((each) => parseDateMs(each.valid_to))
      return `the certificate of "${subject?.CN}" expired on ${valid_to}: renew it`
    }
    case 'CERT_NOT_YET_VALID': {
      const { subject, valid_from } = lowest((each) => -parseDateMs(each.valid_from))
      return `the certificate of "${subject?.CN}" is not valid before ${valid_from}: check the clocks`
    }
    case 'UNABLE_TO_VERIFY_LEAF_SIGNATURE':
    case 'UNABLE_TO_GET_ISSUER_CERT':
    case 'UNABLE_TO_GET_ISSUER_CERT_LOCALLY':
    case 'SELF_SIGNED_CERT_IN_CHAIN':
    case 'DEPTH_ZERO_SELF_SIGNED_CERT':
      return `the authority "${chain.at(-1)!.issuer?.CN}" is not trusted: add it to \`tls.ca\`, or if it is an intermediate one, append it to the \`tls.cert\` that it issued`
    case 'CERT_SIGNATURE_FAILURE':
      return 'a different authority of the same name has signed it'
    case 'INVALID_PURPOSE':
      return "a node's certificate must allow both serverAuth and clientAuth, a client's clientAuth, and its issuers must be authorities"
    default:
      return undefined
  }
}

/** Returns the peer's certificate and those of its issuers that are known. A root is its own issuer. */
function chainOf(socket: TLSSocket): DetailedPeerCertificate[] {
  const chain: DetailedPeerCertificate[] = []
  let next: DetailedPeerCertificate | undefined = socket.getPeerCertificate(true)
  for (; next?.raw !== undefined && !chain.includes(next); next = next.issuerCertificate) chain.push(next)
  return chain
}
