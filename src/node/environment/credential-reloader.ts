/**
 * CredentialReloader creates a TCP transport, and gives it new credentials when their files change. It polls
 * the content, because change notifications miss replaced symbolic links and network file systems.
 *
 * Invariants:
 * 1. Files take effect only after two consecutive polls have read the same, so a write in progress is not loaded.
 * 2. Files that cannot be used change nothing. They are reported, and tried again at every poll.
 * 3. A clients file that is deleted lists nobody, like an empty one. It is reported, because it prevents the next start.
 * 4. Unusable credentials of the node do not delay a change of its clients, nor the other way round.
 */
import { isDeepStrictEqual } from 'node:util'
import { InvalidArgumentError, messageOf } from '../../base/errors.js'
import { type Runtime, systemRuntime } from '../../base/runtime.js'
import { readCertificateSet, type TcpCertificates } from '../../transport/tcp/certificate-set.js'
import type { TcpSecurity } from '../../transport/tcp/credentials.js'
import { type TcpOptions, type TcpTransport, tcp } from '../../transport/tcp.js'
import { CredentialFiles, clientsFile, type FileContents, secretFile } from './credential-files.js'

const pollIntervalMs = 500
/** A lasting problem is reported again after this long, because it would also prevent the next start. */
const reminderMs = 600_000
const remedy = 'create it before the next start, even if it is empty'

export interface ReloaderOptions {
  readonly environment: NodeJS.ProcessEnv
  readonly role: 'member' | 'client'
  readonly info: (line: string) => void
  readonly warn: (line: string) => void
  readonly runtime?: Runtime
}

export class CredentialReloader {
  readonly #options: ReloaderOptions
  readonly #runtime: Runtime
  readonly #files: CredentialFiles
  #loaded: FileContents
  #lastRead: FileContents
  #security: TcpSecurity
  #insecureAllowPlain = false
  #reported: { readonly problem: string; readonly atMs: number } | null = null

  private constructor(options: ReloaderOptions, files: CredentialFiles, contents: FileContents) {
    this.#options = options
    this.#runtime = options.runtime ?? systemRuntime
    this.#files = files
    this.#loaded = this.#lastRead = contents
    this.#security = files.parse(contents)
  }

  /** Reads the credentials for the first time. Rejects with InvalidArgumentError. */
  static async load(options: ReloaderOptions): Promise<CredentialReloader> {
    const files = new CredentialFiles(options.environment, options.role)
    await files.checkSecret()
    return new CredentialReloader(options, files, await files.read())
  }

  get isAuthenticated(): boolean {
    return (this.#security.secret ?? this.#security.tls) !== undefined
  }

  /** Throws InvalidArgumentError. */
  createTransport(options: TcpOptions = {}): TcpTransport {
    this.#insecureAllowPlain = options.insecureAllowPlain ?? false
    return tcp({ ...options, ...this.#security })
  }

  /** Warns if the certificate names another node. It is no error, because a cluster of one node needs no peer. */
  warnIfNotFor(id: string): void {
    if (this.#security.tls === undefined) return
    const name = commonNameOf(this.#security.tls)
    if (name !== `node:${id}`)
      this.#options.warn(`QUORATE_TLS_CERT is for "${name}", not for "node:${id}", so peers will refuse this node`)
  }

  /** Polls for as long as `isOpen` returns true. The timer does not keep the process alive. */
  follow(transport: TcpTransport, isOpen: () => boolean): void {
    if (this.#loaded.size === 0) return
    this.#runtime.schedule(pollIntervalMs, async () => {
      if (!isOpen()) return
      await this.poll(transport)
      this.follow(transport, isOpen)
    })
  }

  /** Reads the files once, and loads those that have changed. Never rejects. */
  async poll(transport: TcpTransport): Promise<void> {
    const contents = await this.#files.read()
    const isSettled = isDeepStrictEqual(contents, this.#lastRead)
    this.#lastRead = contents
    if (!isSettled) return
    const isDeleted = isMissing(contents.get(clientsFile))
    const wanted = isDeleted ? new Map(contents).set(clientsFile, Buffer.alloc(0)) : contents
    const changed = [...wanted].filter(([name, content]) => !isDeepStrictEqual(content, this.#loaded.get(name)))
    const problem = this.#tryToLoad(transport, new Map(changed))
    if (problem !== null && changed.length > 1)
      for (const isClients of [true, false])
        this.#tryToLoad(transport, new Map(changed.filter(([name]) => (name === clientsFile) === isClients)))
    const problems = [
      ...(isDeleted ? [`the file in ${clientsFile} is missing, so no restricted client is admitted: ${remedy}`] : []),
      ...(problem === null ? [] : [`keeping the previous credentials: ${problem}`]),
    ]
    this.#report(problems.join('; ') || null)
  }

  /** Returns null, or the reason why nothing was changed. */
  #tryToLoad(transport: TcpTransport, changed: FileContents): string | null {
    if (changed.size === 0) return null
    const contents = new Map([...this.#loaded, ...changed])
    const before = this.#security
    try {
      const next = this.#files.parse(contents)
      checkNotTruncated(secretsOf(before), secretsOf(next))
      if (before.tls && next.tls) checkReplacement(before.tls, next.tls, this.#runtime.wallClockMs())
      transport.secure({ ...next, insecureAllowPlain: this.#insecureAllowPlain })
      this.#security = next
    } catch (error) {
      return messageOf(error)
    }
    this.#loaded = contents
    this.#options.info(`reloaded ${[...changed.keys()].join(', ')} (${summaryOf(this.#security)})`)
    // This is not refused, because it is how a leaked secret is revoked at once.
    if (changed.has(secretFile) && !secretsOf(before).some((each) => secretsOf(this.#security).includes(each)))
      this.#options.warn(`${secretFile} has none of the previous secrets: peers are cut off until they have a new one`)
    return null
  }

  #report(problem: string | null): void {
    const atMs = this.#runtime.nowMs()
    const reported = this.#reported
    if (problem === reported?.problem && atMs - reported.atMs < reminderMs) return
    this.#reported = problem === null ? null : { problem, atMs }
    if (problem !== null) this.#options.warn(problem)
    else if (reported !== null) this.#options.info('the credential files are usable again')
  }
}

/** Other failures to read, such as a lack of descriptors, do not show what the operator wants. */
const isMissing = (content: Buffer | string | undefined) =>
  typeof content === 'string' && /^ENO(?:ENT|TDIR)/.test(content)

const secretsOf = ({ secret = [] }: TcpSecurity): string[] => [secret].flat().map((each) => each.trim())

const commonNameOf = (files: TcpCertificates): string =>
  String(readCertificateSet(files).own.toLegacyObject().subject?.CN)

function summaryOf(security: TcpSecurity): string {
  const own = security.tls ? 'certificates' : `secrets: ${secretsOf(security).length}`
  return `${own}, restricted clients: ${security.clients?.length ?? 0}`
}

function checkNotTruncated(before: readonly string[], next: readonly string[]): void {
  const removed = before.filter((secret) => !next.includes(secret))
  if (next.some((secret) => !before.includes(secret) && removed.some((each) => each.startsWith(secret))))
    throw new InvalidArgumentError(`The file in ${secretFile} is truncated: it has only the start of a current secret`)
}

/** Throws if peers would reject the next certificate for a reason that does not apply to the current one. */
function checkReplacement(currentFiles: TcpCertificates, nextFiles: TcpCertificates, nowMs: number): void {
  const inspect = (files: TcpCertificates) => {
    const { descriptions } = readCertificateSet(files)
    const path = descriptions.filter(({ inUse }) => inUse)
    return {
      name: commonNameOf(files),
      isTrusted: path.some(({ kind }) => kind === 'authority'),
      invalid: path.find(({ validFromMs, expiresAtMs }) => nowMs < validFromMs || nowMs > expiresAtMs),
    }
  }
  const current = inspect(currentFiles)
  const next = inspect(nextFiles)
  if (next.name !== current.name)
    throw new InvalidArgumentError(`\`tls.cert\` is for "${next.name}", but this process is "${current.name}"`)
  if (current.isTrusted && !next.isTrusted)
    throw new InvalidArgumentError('No authority in `tls.ca` has issued `tls.cert`: add the authority, or the chain')
  if (next.invalid && !current.invalid) {
    const [from, to] = [next.invalid.validFromMs, next.invalid.expiresAtMs].map((ms) => new Date(ms).toISOString())
    throw new InvalidArgumentError(`The certificate "${next.invalid.subject}" is valid only from ${from} to ${to}`)
  }
}
