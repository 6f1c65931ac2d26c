/**
 * Turns the `tls` option into what OpenSSL needs, and describes the certificates in it.
 *
 * Invariants:
 * 1. The certificate that matches the key is presented first, whatever the order of the file.
 * 2. Every authority in `ca` is trusted, even an intermediate one whose root is absent. Its root does not become
 *    trusted.
 */
import type { X509Certificate } from 'node:crypto'
import { InvalidArgumentError } from '../../base/errors.js'
import { parseDateMs } from '../../base/runtime.js'
import type { TransportCertificate } from '../transport.js'
import { type Certificate, readCertificates, readPrivateKey, toPem } from './pem.js'

/** A private key and certificates. Each is the content of a PEM or DER file. */
export interface TcpCertificates {
  /** The private key of this endpoint, without a passphrase. */
  readonly key: string | Uint8Array
  /**
   * The certificate of this endpoint, and those of any intermediate authorities. Its common name must be
   * `node:<node id>` or `client:<client name>`.
   */
  readonly cert: string | Uint8Array
  /** The certificates of the trusted authorities, concatenated. The system's authorities are not trusted. */
  readonly ca: string | Uint8Array
}

export interface CertificateSet {
  readonly pem: { readonly key: string; readonly cert: string; readonly ca: string }
  readonly own: X509Certificate
  /** The SHA-256 fingerprints of the intermediate authorities that are trusted without their root. */
  readonly rootless: ReadonlySet<string>
  readonly descriptions: readonly TransportCertificate[]
}

/** Throws InvalidArgumentError if a file cannot be used. */
export function readCertificateSet(files: TcpCertificates): CertificateSet {
  const key = readPrivateKey(files.key, '`tls.key`')
  const presented = readCertificates(files.cert, '`tls.cert`')
  const authorities = readCertificates(files.ca, '`tls.ca`')
  const own = presented.find(({ x509 }) => x509.checkPrivateKey(key))
  if (own === undefined)
    throw new InvalidArgumentError(
      `\`tls.key\` does not match the certificate in \`tls.cert\` (${subjectOf(presented[0]!.x509)}): pass the PEM or DER files of one key pair`,
    )
  const chain = presented.filter((each) => each !== own)
  const path = pathOf(own, authorities, chain)
  const rootless = authorities.filter(({ x509 }) => x509.ca && !authorities.some((each) => x509.checkIssued(each.x509)))
  const describe = (kind: TransportCertificate['kind'], certificate: Certificate): TransportCertificate => ({
    kind,
    subject: subjectOf(certificate.x509),
    validFromMs: parseDateMs(certificate.x509.validFrom),
    expiresAtMs: expiryOf(certificate),
    inUse: path.includes(certificate),
  })
  return {
    pem: {
      key: key.export({ type: 'pkcs8', format: 'pem' }) as string,
      cert: [own, ...chain].map(({ pem }) => pem).join(''),
      ca: authorities.map((each) => (rootless.includes(each) ? asTrustAnchor(each) : each.pem)).join(''),
    },
    own: own.x509,
    rootless: new Set(rootless.map(({ x509 }) => x509.fingerprint256)),
    descriptions: [
      describe('own', own),
      ...chain.map((each) => describe('chain', each)),
      ...authorities.map((each) => describe('authority', each)),
    ],
  }
}

/** Returns the subject on one line. Node.js returns no subject if it is empty. */
export function subjectOf({ subject = '' }: X509Certificate): string {
  return subject.replaceAll('\n', ', ')
}

function expiryOf({ x509 }: Certificate): number {
  return parseDateMs(x509.validTo)
}

/**
 * Returns a certificate and its issuers. Like OpenSSL, it prefers an authority to a certificate of the chain, and a
 * renewed certificate to the one that it replaces.
 */
function pathOf(own: Certificate, authorities: readonly Certificate[], chain: readonly Certificate[]): Certificate[] {
  const path = [own]
  for (let last = own; !last.x509.checkIssued(last.x509);) {
    const { x509 } = last
    const issuerIn = (candidates: readonly Certificate[]): Certificate | undefined =>
      candidates
        .filter((each) => !path.includes(each) && x509.checkIssued(each.x509) && x509.verify(each.x509.publicKey))
        .sort((one, other) => expiryOf(other) - expiryOf(one))[0]
    const issuer = issuerIn(authorities) ?? (authorities.includes(last) ? undefined : issuerIn(chain))
    if (issuer === undefined) break
    path.push(issuer)
    last = issuer
  }
  return path
}

/**
 * The trust settings that `openssl x509 -addtrust serverAuth -addtrust clientAuth` appends to a certificate, in DER.
 */
const trustedForTls = Buffer.from('3016301406082b0601050507030106082b06010505070302', 'hex')

/**
 * OpenSSL accepts a chain only if it ends at a self-signed authority or at one with trust settings. The option
 * `allowPartialTrustChain` would do the same, but Node.js does not apply it to servers.
 */
function asTrustAnchor({ x509, pem }: Certificate): string {
  if (pem.startsWith('-----BEGIN TRUSTED')) return pem
  return toPem('TRUSTED CERTIFICATE', Buffer.concat([x509.raw, trustedForTls]))
}
