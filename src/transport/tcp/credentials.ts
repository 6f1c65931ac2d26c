/**
 * Credentials authenticate the peer of a TCP connection, with either a shared secret or certificates.
 *
 * Invariants:
 * 1. A peer without accepted credentials has no identity, and none of its frames is accepted.
 * 2. Only a node's credentials are accepted from a server, so a client's secret or certificate cannot pose as a node.
 * 3. No secret leaves this file, not even in an error message. Only a name that scrypt derives from it is sent.
 * 4. Secrets that differ only in surrounding white space or in line ends are the same secret.
 */

import { constants, createHash, scryptSync } from 'node:crypto'
import type { OnReadOpts } from 'node:net'
import { connect, createSecureContext, type TLSSocket, type TlsOptions } from 'node:tls'
import { toBytes } from '../../base/bytes.js'
import { InvalidArgumentError, messageOf } from '../../base/errors.js'
import { checkPart } from '../../base/options/options.js'
import { transportShapes } from '../option-shapes.js'
import type { Identity, Rights, TransportCertificate } from '../transport.js'
import { type CertificateSet, readCertificateSet, type TcpCertificates } from './certificate-set.js'
import { certificateProblem } from './tls-problems.js'

/**
 * The credentials and permissions of a restricted client. It cannot act as a node or change the cluster's membership.
 */
export interface TcpClient {
  /** The client's secret, if the cluster uses `secret`. Pass a list while you rotate it. */
  readonly secret?: string | readonly string[] | undefined
  /**
   * The client's name, if the cluster uses `tls`. The common name of its certificate is `client:` followed by this
   * name.
   */
  readonly name?: string | undefined
  /** Whether the client is forbidden to write. Default: false. */
  readonly readOnly?: boolean
  /**
   * Restricts the client to the keys with this prefix. Omit it to allow all keys. An explicit undefined is rejected.
   */
  readonly prefix?: string | Uint8Array
}

/** The options for encryption, authentication and client permissions. */
export interface TcpSecurity {
  /**
   * Encrypts all connections, and accepts only peers that have the same secret. Use at least 32 random characters
   * (`openssl rand -base64 32`). To rotate it, pass a list with the new secret first: all of them are accepted. White
   * space around a secret, such as the line end of a file, is ignored. An explicit undefined is rejected, so that an
   * unset environment variable never turns encryption off. Omit the option for plaintext connections. Default: none.
   */
  readonly secret?: string | readonly string[]
  /** Encrypts and authenticates with certificates (mutual TLS) instead of a secret. Default: none. */
  readonly tls?: TcpCertificates
  /** The clients that have restricted permissions. Requires `secret` or `tls`. Default: none. */
  readonly clients?: readonly TcpClient[] | undefined
  /**
   * Also accepts and dials plaintext connections, for peers without encryption. Use it only while you add the first
   * secret or certificates to a running cluster. Default: false.
   */
  readonly insecureAllowPlain?: boolean | undefined
}

export interface Target {
  readonly host: string
  readonly port: number
  readonly onread?: OnReadOpts | undefined
}

export interface Credentials {
  /** The options for the TLS server that performs inbound handshakes. */
  readonly serverOptions: TlsOptions
  readonly certificates: readonly TransportCertificate[]
  /** The handshake may succeed with a server that is not acceptable. Call `proofOf` before trusting it. */
  dial(target: Target): TLSSocket
  /**
   * Returns a string that names the credential that the peer presented, for use with `identify`. Throws an error that
   * describes the problem if the credential is not acceptable. `isServer` is whether the peer accepted the connection.
   */
  proofOf(socket: TLSSocket, isServer: boolean): string
  /** Returns the identity that a proof stands for, or undefined if the proof is unknown or no longer accepted. */
  identify(proof: string): Identity | undefined
}

const minSecretLength = 32
/** The server sends the names of its secrets in the PSK identity hint, which TLS limits to 128 bytes. */
const secretNameLength = 8
const maxSecrets = 16
const keyBytes = 32

/**
 * Creates the credentials that the options describe, or returns null for plaintext connections. `previous` are the
 * credentials that they replace. Throws InvalidArgumentError.
 */
export function credentialsOf(
  { secret, tls, clients = [] }: TcpSecurity,
  previous: Credentials | null = null,
): Credentials | null {
  for (const client of clients) checkPart(transportShapes.tcpClient, client, 'an entry of `clients`')
  if (secret !== undefined && tls !== undefined)
    throw new InvalidArgumentError(
      'Expected `secret` or `tls`, got both: they are alternative ways to encrypt and authenticate',
    )
  if (secret !== undefined) return new Secrets(secret, clients, previous instanceof Secrets ? previous : null)
  if (tls !== undefined) return new Certificates(tls, clients)
  if (clients.length > 0) throw new InvalidArgumentError('`clients` requires `secret` or `tls`')
  return null
}

function permissionsOf({ readOnly = false, prefix = '' }: TcpClient): Rights {
  return { readOnly, prefix: Uint8Array.from(toBytes(prefix)) }
}

interface Secret {
  /** Without a byte order mark and surrounding white space, and with LF as the line end. */
  readonly text: string
  readonly identity: Identity
  /** Names the option in errors. */
  readonly label: string
}

function checkSecrets(configured: string | readonly string[] | undefined, label: string, identity: Identity): Secret[] {
  const secrets = typeof configured === 'string' ? [configured] : (configured ?? [])
  if (secrets.length === 0) throw new InvalidArgumentError(`Expected ${label} to be a secret, got none`)
  return secrets.map((secret) => {
    // The message must never include the secret, even an invalid one.
    if (typeof secret !== 'string' || secret.length < minSecretLength)
      throw new InvalidArgumentError(
        `Expected ${label} to have at least ${minSecretLength} characters, got ${secret?.length ?? secret}: generate one with \`openssl rand -base64 32\``,
      )
    return { text: normalize(secret), identity, label }
  })
}

function normalize(secret: string): string {
  // A UTF-16 file that was read as UTF-8 starts with two replacement characters, and has a NUL after each character.
  const isUtf16 = /^\uFFFD{2}(?:[ -~\r\n]\0)+$/.test(secret)
  return (isUtf16 ? secret.slice(2).replaceAll('\0', '') : secret).trim().replaceAll('\r\n', '\n')
}

/** Shared secrets, using TLS 1.2 with a pre-shared key and ephemeral Diffie-Hellman keys. No certificate is needed. */
class Secrets implements Credentials {
  readonly serverOptions: TlsOptions
  readonly certificates = []
  readonly #accepted = new Map<string, { readonly key: Buffer; readonly identity: Identity }>()
  /** The names of the secrets that this endpoint presents, in order of preference. */
  readonly #ownNames: readonly string[]
  readonly #presented = new WeakMap<TLSSocket, string>()
  /**
   * Caches the scrypt output of each secret. One derivation blocks the event loop for about 50 ms, and sixteen would
   * trigger an election.
   */
  readonly #derived = new Map<string, Buffer>()

  constructor(secret: string | readonly string[], clients: readonly TcpClient[], previous: Secrets | null) {
    const own = checkSecrets(secret, '`secret`', {})
    const all = [
      ...own,
      ...clients.flatMap((client) =>
        checkSecrets(client.secret, '"secret" in an entry of `clients`', { rights: permissionsOf(client) }),
      ),
    ]
    if (all.length > maxSecrets)
      throw new InvalidArgumentError(`Expected at most ${maxSecrets} secrets in total, got ${all.length}`)
    const derivedBefore = previous === null ? undefined : previous.#derived
    const accept = ({ text, identity, label }: Secret): string => {
      const bytes = derivedBefore?.get(text) ?? scryptSync(text, 'quorate', keyBytes + 6)
      const name = bytes.toString('base64url', keyBytes)
      if (this.#accepted.has(name))
        throw new InvalidArgumentError(
          `Expected ${label} to be unique, but the same secret appears twice (white space around it does not count)`,
        )
      this.#derived.set(text, bytes)
      this.#accepted.set(name, { key: bytes.subarray(0, keyBytes), identity })
      return name
    }
    this.#ownNames = all.map(accept).slice(0, own.length)
    this.serverOptions = {
      ...pskOptions,
      pskIdentityHint: [...this.#accepted.keys()].join(''),
      pskCallback: (socket, name) => {
        this.#presented.set(socket, name)
        return this.#accepted.get(name)?.key ?? null
      },
    }
  }

  dial(target: Target): TLSSocket {
    const socket = connect({
      ...target,
      ...pskOptions,
      // There is no certificate to check: completing the handshake proves that the server has the secret.
      checkServerIdentity: () => undefined,
      pskCallback: (hint) => {
        const accepted = new Set((hint ?? '').match(new RegExp(`.{${secretNameLength}}`, 'g')))
        const name = this.#ownNames.find((ownName) => accepted.has(ownName)) ?? this.#ownNames[0]!
        this.#presented.set(socket, name)
        return { identity: name, psk: this.#accepted.get(name)!.key }
      },
    })
    return socket
  }

  proofOf(socket: TLSSocket): string {
    return this.#presented.get(socket) ?? ''
  }

  identify(proof: string): Identity | undefined {
    return this.#accepted.get(proof)?.identity
  }
}

const pskOptions = {
  ciphers: 'ECDHE-PSK-CHACHA20-POLY1305',
  minVersion: 'TLSv1.2',
  maxVersion: 'TLSv1.2',
  // Disable session resumption, because a resumed session presents no secret.
  secureOptions: constants.SSL_OP_NO_TICKET,
} as const

/** Mutual TLS with certificates from a private authority. */
class Certificates implements Credentials {
  readonly serverOptions: TlsOptions
  readonly certificates: readonly TransportCertificate[]
  readonly #options: CertificateSet['pem'] & { minVersion: 'TLSv1.3' }
  readonly #rootless: ReadonlySet<string>
  readonly #clients = new Map<string, Identity>()
  /** A hash of the trusted authorities. It prefixes every proof, so that changing them invalidates earlier proofs. */
  readonly #authority: string

  constructor(files: TcpCertificates, clients: readonly TcpClient[]) {
    const { pem, own, rootless, descriptions } = readCertificateSet(files)
    this.certificates = descriptions
    this.#rootless = rootless
    this.#options = { ...pem, minVersion: 'TLSv1.3' }
    try {
      createSecureContext(this.#options)
    } catch (cause) {
      throw new InvalidArgumentError(`OpenSSL does not accept \`tls\`: ${messageOf(cause)}`, undefined, { cause })
    }
    const name: unknown = own.toLegacyObject().subject?.CN
    if (!isValidCommonName(name))
      throw new InvalidArgumentError(
        `Expected the common name of \`tls.cert\` to be ${commonNameFormat}, got ${describeCommonName(name)}`,
      )
    for (const client of clients) {
      if (client.name === undefined)
        throw new InvalidArgumentError('Expected each entry of `clients` to have a "name" that matches its certificate')
      this.#clients.set(`client:${client.name}`, { rights: permissionsOf(client) })
    }
    this.#authority = createHash('sha256').update(pem.ca).digest('hex')
    // Reject an unauthorized peer after the handshake, so that it gets a reason instead of a dropped connection.
    this.serverOptions = { ...this.#options, requestCert: true, rejectUnauthorized: false }
  }

  dial(target: Target): TLSSocket {
    return connect({
      ...target,
      ...this.#options,
      // `proofOf` rejects the server instead, so that the server gets a reason.
      rejectUnauthorized: false,
      // Nodes can change their address, so the host name is not checked.
      checkServerIdentity: () => undefined,
    })
  }

  proofOf(socket: TLSSocket, isServer: boolean): string {
    const problem = certificateProblem(socket, this.#rootless)
    if (problem !== undefined) throw new Error(problem)
    const name: unknown = socket.getPeerCertificate().subject?.CN
    if (!isValidCommonName(name))
      throw new Error(
        `the common name of its certificate must be ${commonNameFormat}, but is ${describeCommonName(name)}`,
      )
    if (isServer && !name.startsWith('node:'))
      throw new Error(`it is not a node: the common name of its certificate is ${describeCommonName(name)}`)
    if (name.startsWith('client:') && !this.#clients.has(name))
      throw new Error(`${name} is not listed in \`clients\`: no entry has the name "${name.slice('client:'.length)}"`)
    return `${this.#authority} ${name}`
  }

  identify(proof: string): Identity | undefined {
    if (!proof.startsWith(`${this.#authority} `)) return undefined
    const name = proof.slice(this.#authority.length + 1)
    return name.startsWith('node:') ? { nodeId: name.slice('node:'.length) } : this.#clients.get(name)
  }
}

const commonNameFormat = '`node:<id>` or `client:<name>`'

/** The argument is not always a string, because a certificate may have several common names or none. */
function isValidCommonName(name: unknown): name is string {
  return typeof name === 'string' && /^(?:node|client):./.test(name)
}

function describeCommonName(name: unknown): string {
  return name === undefined ? 'missing' : `"${String(name)}"`
}
