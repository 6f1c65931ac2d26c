/**
 * Credentials: what shows at a TCP connection who is at its other end: a secret that both sides have, or certificates.
 *
 * Invariants:
 * 1. Whoever shows nothing that is accepted has no identity, and none of its frames is taken.
 * 2. Only what belongs to nodes passes for a server: nobody plays a node with a client's secret or certificate.
 * 3. No secret leaves this file, in a message or otherwise: what is sent of one is a name that scrypt made of it.
 */
import { constants, createHash, scryptSync, X509Certificate } from 'node:crypto'
import { connect, createSecureContext, type TLSSocket, type TlsOptions } from 'node:tls'
import { toBytes } from '../../base/bytes.js'
import { InvalidArgumentError, messageOf } from '../../base/errors.js'
import { checkPart, partTable } from '../../base/options/options.js'
import type { Identity, Rights } from '../transport.js'

/** What a client may do that has a secret or certificate of its own. It is never a node, and changes no membership. */
export interface TcpClient {
  /** Its secret, where nodes have one; a list while it changes. */
  readonly secret?: string | readonly string[] | undefined
  /** Its name, where nodes have certificates: its own is made out to `client:` and this name. */
  readonly name?: string | undefined
  /** It may not write. Default false. */
  readonly readOnly?: boolean | undefined
  /** It sees and writes only keys that begin so. Left out: all keys. Undefined is refused. */
  readonly prefix?: string | Uint8Array | undefined
}

/** Certificates, as PEM. */
export interface TcpCertificates {
  /** The private key of this end. */
  readonly key: string | Uint8Array
  /** Its certificate, made out (common name) to `node:` and the node's id, or `client:` and the client's name. */
  readonly cert: string | Uint8Array
  /** The authority, or several one after the other, whose certificates are accepted; those of the system are not. */
  readonly ca: string | Uint8Array
}

/** Who is let in, and how this end shows who it is. */
export interface TcpSecurity {
  /**
   * Encrypts all connections, and lets in only those who have the same secret: at least 32 characters, by chance
   * (`openssl rand -base64 32`). While it changes a list, the new one first: all of them are accepted. Undefined is
   * refused, so that an environment variable that is not set never means «no encryption»: leave the option out for
   * that.
   */
  readonly secret?: string | readonly string[] | undefined
  /** The same by certificates, in place of a secret. */
  readonly tls?: TcpCertificates | undefined
  /** Clients with fewer rights than nodes have. */
  readonly clients?: readonly TcpClient[] | undefined
  /**
   * Takes and makes connections without encryption too, where the other side has none: while a running cluster gets
   * its first secret or certificates. Default false.
   */
  readonly insecureAllowPlain?: boolean | undefined
}

export interface Target {
  readonly host: string
  readonly port: number
}

export interface Credentials {
  /** For a server that takes the handshakes. */
  readonly serverOptions: TlsOptions
  dial(target: Target): TLSSocket
  /**
   * What the other side has shown, as a text that `identify` knows. Throws an error that says what is wrong with it.
   */
  proofOf(socket: TLSSocket): string
  /** Whose proof it is; undefined: nobody's, or not any more. */
  identify(proof: string): Identity | undefined
}

const leastSecretLength = 32
/** The names of all secrets are told to who dials, in the 128 bytes that TLS has for that. */
const secretNameLength = 8
const maxSecrets = 16
const keyBytes = 32

/**
 * What the options say; null: connections are plain. `before`: those that they replace. Throws InvalidArgumentError.
 */
export function credentialsOf(
  { secret, tls, clients = [] }: TcpSecurity,
  before: Credentials | null = null,
): Credentials | null {
  for (const client of clients) {
    checkPart(partTable.tcpClient, client, 'one of `clients`')
    if ('prefix' in client && client.prefix === undefined)
      throw new InvalidArgumentError('`prefix` of one of `clients` is given, but undefined: for all keys, leave it out')
  }
  if (secret !== undefined && tls !== undefined)
    throw new InvalidArgumentError('Expected `secret` or `tls`, got both: they are two ways to the same')
  if (secret !== undefined) return new Secrets(secret, clients, before instanceof Secrets ? before : null)
  if (tls !== undefined) return new Certificates(tls, clients)
  if (clients.length > 0) throw new InvalidArgumentError('Expected `clients` together with `secret` or `tls`')
  return null
}

/** An option that is there without a value was meant to have one. Throws InvalidArgumentError. */
export function checkGiven(options: TcpSecurity): void {
  for (const name of ['secret', 'tls'] as const)
    if (name in options && options[name] === undefined)
      throw new InvalidArgumentError(
        `\`${name}\` is given, but undefined: is its environment variable set? To go without encryption, leave it out`,
      )
}

function rightsOf({ readOnly = false, prefix = '' }: TcpClient): Rights {
  return { readOnly, prefix: Uint8Array.from(toBytes(prefix)) }
}

/** Shared secrets: TLS 1.2 with a pre-shared key and fresh Diffie-Hellman keys, which needs no certificate. */
class Secrets implements Credentials {
  readonly serverOptions: TlsOptions
  readonly #known = new Map<string, { readonly key: Buffer; readonly identity: Identity }>()
  /** Those that this end itself shows, by their names, the first one first. */
  readonly #own: readonly string[]
  readonly #shown = new WeakMap<TLSSocket, string>()
  /** What scrypt made of each secret. It holds the event loop for some 50 ms: sixteen times that is an election. */
  readonly #derived = new Map<string, Buffer>()

  constructor(secret: string | readonly string[], clients: readonly TcpClient[], before: Secrets | null) {
    const given = [secret, ...clients.map((client) => client.secret)].flat()
    if (before !== null)
      for (const [each, bytes] of before.#derived) if (given.includes(each)) this.#derived.set(each, bytes)
    this.#own = this.#add(secret, '`secret`', {})
    for (const client of clients) this.#add(client.secret, '`secret` of one of `clients`', { rights: rightsOf(client) })
    if (this.#known.size > maxSecrets)
      throw new InvalidArgumentError(`Expected at most ${maxSecrets} secrets in all, got ${this.#known.size}`)
    this.serverOptions = {
      ...pskOptions,
      pskIdentityHint: [...this.#known.keys()].join(''),
      pskCallback: (socket, name) => {
        this.#shown.set(socket, name)
        return this.#known.get(name)?.key ?? null
      },
    }
  }

  #add(given: string | readonly string[] | undefined, what: string, identity: Identity): string[] {
    const secrets = typeof given === 'string' ? [given] : (given ?? [])
    if (secrets.length === 0) throw new InvalidArgumentError(`Expected ${what} to be a secret, got none`)
    return secrets.map((secret) => {
      // It must not stand in the message, whatever it is.
      if (typeof secret !== 'string' || secret.length < leastSecretLength)
        throw new InvalidArgumentError(
          `Expected ${what} to have at least ${leastSecretLength} characters, got ${secret?.length ?? secret}: make one with \`openssl rand -base64 32\``,
        )
      const bytes = this.#derived.get(secret) ?? scryptSync(secret, 'quorate', keyBytes + 6)
      this.#derived.set(secret, bytes)
      const name = bytes.toString('base64url', keyBytes)
      if (this.#known.has(name)) throw new InvalidArgumentError(`Expected ${what} to be given once`)
      this.#known.set(name, { key: bytes.subarray(0, keyBytes), identity })
      return name
    })
  }

  dial(target: Target): TLSSocket {
    const socket = connect({
      ...target,
      ...pskOptions,
      // There is no certificate: who finishes the handshake has the secret.
      checkServerIdentity: () => undefined,
      pskCallback: (hint) => {
        const accepted = new Set((hint ?? '').match(new RegExp(`.{${secretNameLength}}`, 'g')))
        const name = this.#own.find((own) => accepted.has(own)) ?? this.#own[0]!
        this.#shown.set(socket, name)
        return { identity: name, psk: this.#known.get(name)!.key }
      },
    })
    return socket
  }

  proofOf(socket: TLSSocket): string {
    return this.#shown.get(socket) ?? ''
  }

  identify(proof: string): Identity | undefined {
    return this.#known.get(proof)?.identity
  }
}

const pskOptions = {
  ciphers: 'ECDHE-PSK-CHACHA20-POLY1305',
  minVersion: 'TLSv1.2',
  maxVersion: 'TLSv1.2',
  // A session that is taken up again would show no secret.
  secureOptions: constants.SSL_OP_NO_TICKET,
} as const

/** Certificates of an authority of one's own, on both sides. */
class Certificates implements Credentials {
  readonly serverOptions: TlsOptions
  readonly #options: { key: Buffer; cert: Buffer; ca: Buffer; minVersion: 'TLSv1.3' }
  readonly #clients = new Map<string, Identity>()
  /** Proofs by certificates of another authority are none. */
  readonly #authority: string

  constructor({ key, cert, ca }: TcpCertificates, clients: readonly TcpClient[]) {
    const [keyPem, certPem, caPem] = [key, cert, ca].map((pem) => Buffer.from(toBytes(pem)))
    this.#options = { key: keyPem!, cert: certPem!, ca: caPem!, minVersion: 'TLSv1.3' }
    let name: unknown
    try {
      createSecureContext(this.#options)
      new X509Certificate(caPem!)
      name = new X509Certificate(certPem!).toLegacyObject().subject.CN
    } catch (cause) {
      throw new InvalidArgumentError(
        `Expected \`tls\` to have a key, its certificate and its authority's as PEM: ${messageOf(cause)}`,
        undefined,
        { cause },
      )
    }
    if (!isName(name))
      throw new InvalidArgumentError(`Expected \`tls.cert\` to be ${madeOut}, got ${describeName(name)}`)
    for (const client of clients) {
      if (client.name === undefined)
        throw new InvalidArgumentError('Expected each of `clients` to have a `name`: that of its certificate')
      this.#clients.set(`client:${client.name}`, { rights: rightsOf(client) })
    }
    this.#authority = createHash('sha256').update(caPem!).digest('hex')
    // Who is not authorized is told so after the handshake, in place of a connection that just ends.
    this.serverOptions = { ...this.#options, requestCert: true, rejectUnauthorized: false }
  }

  dial(target: Target): TLSSocket {
    return connect({
      ...target,
      ...this.#options,
      // Nodes move: what counts is that it is one, not where it is.
      checkServerIdentity: (_host, { subject }) =>
        isName(subject.CN) && subject.CN.startsWith('node:')
          ? undefined
          : new Error(`it is no node: its certificate is made out to ${describeName(subject.CN)}`),
    })
  }

  proofOf(socket: TLSSocket): string {
    if (!socket.authorized) throw new Error(`its certificate is not accepted: ${socket.authorizationError}`)
    const name: unknown = socket.getPeerCertificate().subject.CN
    if (!isName(name)) throw new Error(`its certificate is not ${madeOut}, but to ${describeName(name)}`)
    if (name.startsWith('client:') && !this.#clients.has(name)) throw new Error(`${name} is not one of \`clients\``)
    return `${this.#authority} ${name}`
  }

  identify(proof: string): Identity | undefined {
    if (!proof.startsWith(`${this.#authority} `)) return undefined
    const name = proof.slice(this.#authority.length + 1)
    return name.startsWith('node:') ? { nodeId: name.slice('node:'.length) } : this.#clients.get(name)
  }
}

const madeOut = 'made out (common name) to `node:` and an id, or `client:` and a name'

/** A certificate may have several common names, or none. */
function isName(name: unknown): name is string {
  return typeof name === 'string' && /^(?:node|client):./.test(name)
}

function describeName(name: unknown): string {
  return name === undefined ? 'nobody' : `'${String(name)}'`
}

const problems: Readonly<Record<string, string>> = {
  ERR_SSL_TLSV1_ALERT_UNKNOWN_PSK_IDENTITY: 'it has another secret',
  ERR_SSL_PSK_IDENTITY_NOT_FOUND: 'it has another secret',
  ERR_SSL_WRONG_VERSION_NUMBER: 'it does not speak TLS: it has no `secret` or `tls`',
  ERR_SSL_HTTP_REQUEST: 'it does not speak TLS',
  ERR_SSL_UNSUPPORTED_PROTOCOL: 'one side has a `secret`, the other certificates',
  ERR_SSL_TLSV1_ALERT_PROTOCOL_VERSION: 'one side has a `secret`, the other certificates',
  ERR_SSL_NO_SHARED_CIPHER: 'one side has a `secret`, the other certificates',
  ERR_SSL_SSLV3_ALERT_HANDSHAKE_FAILURE: 'one side has a `secret`, the other certificates',
}

/** Why a handshake failed, when that is for want of the right credentials; undefined for all other errors. */
export function credentialProblem(error: NodeJS.ErrnoException): string | undefined {
  const { code = '', syscall, message } = error
  // Those of sockets name a call of the system.
  if (syscall !== undefined || code === 'ECONNRESET') return undefined
  return problems[code] ?? (code.startsWith('ERR_') || code === '' ? message.trim() : `its certificate: ${code}`)
}
