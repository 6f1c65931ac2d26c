/**
 * A portable transport can be rebuilt in another thread. The object that the application holds then becomes a handle
 * on that copy. `tcp()` and `transportFromModule()` are portable; an adapter object is not, because its code and state
 * cannot cross threads.
 *
 * Invariants:
 * 1. A transport is portable only while its methods are the package's own. A copy would lack any other.
 * 2. Once a transport has had a copy, its `send` cannot be replaced, because the copy's frames would bypass it.
 */
import { InvalidArgumentError } from '../base/errors.js'
import { sharedAcrossReloads } from '../base/package-files.js'
import type { TcpSecurity } from './tcp/credentials.js'
import type { TcpOptions } from './tcp/options.js'
import type { Address, Transport } from './transport.js'

/** Plain data from which another thread builds the transport. */
export type TransportRecipe =
  | { readonly kind: 'tcp'; readonly options: TcpOptions; readonly counters: SharedArrayBuffer }
  | { readonly kind: 'module'; readonly url: string; readonly options: unknown }

/** The copy of a transport, as its handle reaches it. */
export interface TransportCopy {
  send(to: Address, frame: Uint8Array): void
  secure(security: TcpSecurity): void
  close(): Promise<void>
}

/** A transport while it is the handle on a copy. */
export interface TransportHandle {
  readonly recipe: TransportRecipe
  setAddress(address: Address): void
  /** Calls the application's `onRefused`. */
  readonly onRefused?: TcpOptions['onRefused']
  /** Makes the transport work by itself again. */
  detach(): void
}

interface Portable {
  readonly prototype: object
  /** The members of the class, as they were before any application could replace one. */
  readonly members: PropertyDescriptorMap
  /** Whether the transport's options and state allow a copy. */
  canCopy(): boolean
  attach(copy: TransportCopy): TransportHandle
  isSendFixed?: boolean
}

const portables = sharedAcrossReloads('portables', new WeakMap<Transport, Portable>())

export function markPortable(transport: Transport, portable: Portable): void {
  portables.set(transport, portable)
}

export function isPortable(transport: Transport): boolean {
  const portable = portables.get(transport)
  if (portable === undefined || Object.getPrototypeOf(transport) !== portable.prototype) return false
  const isOriginal = ([name, { value, get }]: [string, PropertyDescriptor]) => {
    const current = Object.getOwnPropertyDescriptor(portable.prototype, name)
    const isShadowed = Object.hasOwn(transport, name) && !(name === 'send' && portable.isSendFixed)
    return !isShadowed && current?.value === value && current?.get === get
  }
  return Object.entries(portable.members).every(isOriginal) && portable.canCopy()
}

/** Turns a portable transport into the handle on a copy. Throws InvalidArgumentError if it is no longer portable. */
export function attachCopy(transport: Transport, copy: TransportCopy): TransportHandle {
  if (!isPortable(transport)) throw new InvalidArgumentError('the transport was modified while the node was opening')
  const portable = portables.get(transport)!
  // The property is not configurable, because mocking libraries redefine a method instead of assigning it.
  const send = { get: () => Reflect.get(portable.prototype, 'send'), set: refuseSend }
  portable.isSendFixed ||= Reflect.defineProperty(transport, 'send', send)
  return portable.attach(copy)
}

function refuseSend(): never {
  throw new InvalidArgumentError(
    "The transport's `send` cannot be replaced, because the engine's thread would not call it: replace it before the node opens, or pass `thread: false`",
  )
}

/** The transports that a Messenger currently has open, in this thread or in an engine's thread. */
export const transportsInUse = sharedAcrossReloads('transportsInUse', new WeakSet<Transport>())
