/**
 * `transportFromModule` names an application's adapter by its module, so that a member can load it in the engine's
 * thread. Anywhere else the module is loaded in the calling thread, and this object delegates to the adapter.
 */

import { InvalidArgumentError, messageOf } from '../base/errors.js'
import { describe } from '../base/options/messages.js'
import { transport as transportKind } from '../base/options/option-kinds.js'
import { checkSurplus } from '../base/options/options.js'
import { markPortable, type TransportCopy } from './portable.js'
import type {
  Address,
  FrameHandler,
  PeerStateHandler,
  Transport,
  TransportCertificate,
  TransportUse,
} from './transport.js'
import { minFrameBytes } from './transport.js'

/**
 * The default export of a module for `transportFromModule`.
 *
 * @example
 * import type { TransportFactory } from 'quorate'
 *
 * // Return your own adapter in place of `tcp()`.
 * export default (({ listen }) => tcp({ listen })) satisfies TransportFactory<{ listen: string }>
 */
export type TransportFactory<Options = unknown> = (options: Options) => Transport | Promise<Transport>

/** Imports a module, and returns the adapter that its default export creates. */
export async function loadAdapter(url: string, options: unknown): Promise<Transport> {
  const { default: create } = await import(/* webpackIgnore: true */ /* @vite-ignore */ url).catch((cause) => {
    const message = `The transport module ${url} cannot be loaded: ${messageOf(cause)}`
    throw new InvalidArgumentError(message, 'INVALID_ARGUMENT', { cause })
  })
  const expected = `Expected the default export of ${url} to be a function that returns a transport`
  if (typeof create !== 'function') throw new InvalidArgumentError(`${expected}, got ${describe(create)}`)
  const adapter = await create(options)
  if (!transportKind.accepts(adapter)) throw new InvalidArgumentError(`${expected}; it returned ${describe(adapter)}`)
  return adapter
}

export class ModuleTransport implements Transport {
  readonly #url: string
  readonly #options: unknown
  #loading: Promise<Transport> | undefined
  #adapter: Transport | undefined
  #onPeerState: PeerStateHandler | undefined
  #copy: TransportCopy | null = null
  #copyAddress = ''

  constructor(url: string, options: unknown) {
    this.#url = url
    this.#options = options
    markPortable(this, {
      prototype: ModuleTransport.prototype,
      members,
      canCopy: () => true,
      attach: (copy) => {
        this.#copy = copy
        this.#adapter = this.#loading = undefined
        return {
          recipe: { kind: 'module', url, options },
          setAddress: (address) => {
            this.#copyAddress = address
          },
          detach: () => {
            this.#copy = null
          },
        }
      },
    })
  }

  /** Creates the adapter in this thread, unless that was done already. Only then is `maxFrameBytes` the adapter's. */
  async load(): Promise<Transport> {
    if (this.#copy !== null) throw new InvalidArgumentError('The transport is already open: create one for each node')
    this.#loading ??= loadAdapter(this.#url, structuredClone(this.#options))
    try {
      this.#adapter = await this.#loading
      return this.#adapter
    } catch (error) {
      this.#loading = undefined
      throw error
    }
  }

  get address(): Address {
    return this.#adapter?.address ?? this.#copyAddress
  }

  get maxFrameBytes(): number {
    return this.#adapter?.maxFrameBytes ?? minFrameBytes
  }

  async open(onFrame: FrameHandler, use?: TransportUse): Promise<void> {
    const adapter = this.#adapter ?? (await this.load())
    if (this.#onPeerState !== undefined) adapter.onPeerState?.(this.#onPeerState)
    await adapter.open(onFrame, use)
  }

  send(to: Address, frame: Uint8Array): void {
    ;(this.#copy ?? this.#adapter)?.send(to, frame)
  }

  async close(): Promise<void> {
    // An `open` that is still loading the module comes first.
    if (this.#adapter === undefined && this.#loading !== undefined) await this.load().catch(() => {})
    await (this.#copy ?? this.#adapter)?.close()
  }

  onPeerState(handler: PeerStateHandler): void {
    this.#onPeerState = handler
  }

  certificates(): readonly TransportCertificate[] {
    return this.#adapter?.certificates?.() ?? []
  }
}

const members = Object.getOwnPropertyDescriptors(ModuleTransport.prototype)

/**
 * Returns a transport for an adapter of your own that can run on the engine's thread, as `tcp()` does. The default
 * export of the module is a function that gets a copy of `options` and returns the adapter (`TransportFactory`). The
 * module is loaded when the node opens, and shares no variables with your application.
 *
 * @throws InvalidArgumentError if `url` is not a URL, or if `structuredClone` cannot copy `options`. `openNode` rejects
 * with InvalidArgumentError if the module cannot be loaded or returns no transport.
 * @example
 * const transport = transportFromModule(new URL('./websocket.js', import.meta.url), { listen: '127.0.0.1:7001' })
 */
export function transportFromModule(url: URL | string, options?: unknown): Transport {
  checkSurplus('transportFromModule', 2, arguments)
  // A drive letter would pass for a scheme.
  if (!URL.canParse(String(url)) || /^\w:/.test(String(url)))
    throw new InvalidArgumentError(
      `Expected \`url\` to be the URL of a module, such as \`new URL('./adapter.js', import.meta.url)\`, got ${describe(url)}`,
    )
  try {
    return new ModuleTransport(String(url), structuredClone(options))
  } catch (cause) {
    const message = `Expected \`options\` to be data that can be copied to another thread: ${messageOf(cause)}`
    throw new InvalidArgumentError(message, 'INVALID_ARGUMENT', { cause })
  }
}
