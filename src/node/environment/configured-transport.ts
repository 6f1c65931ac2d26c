/**
 * Creates the transport of `open` and of the commands: the application's own, or else `tcp()` with the credentials that
 * the environment names.
 */

import { existsSync } from 'node:fs'
import { createRequire } from 'node:module'
import { resolve } from 'node:path'
import { pathToFileURL } from 'node:url'
import { InvalidArgumentError, QuorateError } from '../../base/errors.js'
import { withoutUndefined } from '../../base/options/options.js'
import { transportFromModule } from '../../transport/module.js'
import type { TcpOptions } from '../../transport/tcp/options.js'
import type { Transport } from '../../transport/transport.js'
import type { Node } from '../node.js'
import { openNodeIn } from '../open-node.js'
import type { ClientOptions, MemberOptions } from '../options.js'
import { CredentialReloader, type ReloaderOptions } from './credential-reloader.js'
import type { SettingReader } from './setting-reader.js'
import { credentialVariables } from './setting-table.js'
import type { OpenOptions } from './types.js'

type OwnTransport = NonNullable<OpenOptions['transport']>
type WithoutTransport = Omit<MemberOptions, 'transport'> | Omit<ClientOptions, 'transport'>

export class ConfiguredTransport {
  readonly #source: CredentialReloader | OwnTransport
  #transport: Transport | undefined

  private constructor(source: CredentialReloader | OwnTransport) {
    this.#source = source
  }

  /** Rejects with InvalidArgumentError. */
  static async load(read: SettingReader, options: Omit<ReloaderOptions, 'environment'>): Promise<ConfiguredTransport> {
    const { environment, transport = moduleOf(read) } = read
    if (transport === undefined)
      return new ConfiguredTransport(await CredentialReloader.load({ ...options, environment }))
    const unused = credentialVariables.find((name) => environment[name])
    if (unused !== undefined)
      throw new InvalidArgumentError(
        `${unused} does not protect your own transport: remove the variable, and give the transport its credentials under another name`,
      )
    return new ConfiguredTransport(transport)
  }

  get isAuthenticated(): boolean {
    return this.#source instanceof CredentialReloader && this.#source.isAuthenticated
  }

  /** Known once the node is open. */
  get address(): string | undefined {
    return this.#transport?.address
  }

  /** Opens a node, whose credentials follow their files until it closes. */
  async openNode(options: WithoutTransport, tcp: TcpOptions = {}, environment = process.env): Promise<Node> {
    const source = this.#source
    if (!(source instanceof CredentialReloader)) {
      this.#transport = await createOwn(source, tcp)
      return openNodeIn(environment, { ...options, transport: this.#transport })
    }
    const transport = source.createTransport(tcp)
    this.#transport = transport
    if (options.role !== 'client') source.warnIfNotFor(options.id!)
    const closed = new AbortController()
    source.follow(transport, () => !closed.signal.aborted)
    try {
      const node = await openNodeIn(environment, { ...options, transport })
      node.addCloser(() => closed.abort())
      return node
    } catch (error) {
      closed.abort()
      const isUnauthenticated = error instanceof QuorateError && error.code === 'UNAUTHENTICATED'
      if (!isUnauthenticated || source.isAuthenticated || options.role !== 'client') throw error
      const advice =
        'The cluster requires authentication: set QUORATE_SECRET or QUORATE_SECRET_FILE, or for certificates set QUORATE_TLS_KEY, QUORATE_TLS_CERT, QUORATE_TLS_CA'
      throw new InvalidArgumentError(advice, error.code, { cause: error })
    }
  }
}

function createOwn(source: OwnTransport, { listen, advertise }: TcpOptions): Transport | Promise<Transport> {
  const settings = withoutUndefined({ listen, advertise })
  if (typeof source === 'function') return source(settings)
  return 'send' in source ? source : transportFromModule(source, settings)
}

/** Resolves a path, a file URL or the name of a package from the working directory. */
function moduleOf(read: SettingReader): URL | undefined {
  const name = read.text('transport')
  if (name === undefined) return undefined
  try {
    if (name.startsWith('file:')) return new URL(name)
    return pathToFileURL(createRequire(resolve('package.json')).resolve(existsSync(name) ? resolve(name) : name))
  } catch {
    throw read.invalid('transport', 'the path of a module that exists')
  }
}
