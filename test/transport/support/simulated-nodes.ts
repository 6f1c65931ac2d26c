/** Nodes on a simulated network and clock, for the tests of the Messenger. */
import type { QuorateError } from '../../../src/base/errors.js'
import { SimulatedRuntime } from '../../../src/testing/simulated-runtime.js'
import { MemoryNetwork, type MemoryNetworkOptions } from '../../../src/transport/memory.js'
import { Messenger, type MessengerOptions, type Refusal } from '../../../src/transport/rpc/messenger.js'
import type { Address, FrameHandler, PeerStateHandler, Transport } from '../../../src/transport/transport.js'

export const clusterId = Buffer.from('cluster1')
export const otherClusterId = Buffer.from('cluster2')
export const unknownClusterId = Buffer.alloc(8)

/** Wraps a transport and records every frame that is sent through it. */
export class ObservedTransport implements Transport {
  readonly sent: { readonly to: Address; readonly frame: Buffer }[] = []
  readonly #inner: Transport

  constructor(inner: Transport) {
    this.#inner = inner
  }

  get address(): Address {
    return this.#inner.address
  }

  get maxFrameBytes(): number {
    return this.#inner.maxFrameBytes
  }

  open(onFrame: FrameHandler): Promise<void> {
    this.receive = onFrame
    return this.#inner.open(onFrame)
  }

  /** Delivers a frame to the handler that was passed to `open`. */
  receive: FrameHandler = () => {}

  send(to: Address, frame: Uint8Array): void {
    this.sent.push({ to, frame: Buffer.from(frame) })
    this.#inner.send(to, frame)
  }

  onPeerState(handler: PeerStateHandler): void {
    this.#inner.onPeerState?.(handler)
  }

  close(): Promise<void> {
    return this.#inner.close()
  }
}

export interface SimulatedNode {
  readonly messenger: Messenger
  readonly transport: ObservedTransport
  readonly refusals: Refusal[]
  readonly handlerErrors: unknown[]
}

/** A simulated clock and network. `world.node('a')` opens a node on it. */
export class World {
  readonly runtime: SimulatedRuntime
  readonly network: MemoryNetwork
  readonly nodes: SimulatedNode[] = []

  constructor(seed = 1, options: Omit<MemoryNetworkOptions, 'runtime' | 'seed'> = {}) {
    this.runtime = new SimulatedRuntime({ seed })
    this.network = new MemoryNetwork({ ...options, runtime: this.runtime, seed })
  }

  async node(address: Address, options: Partial<MessengerOptions> = {}): Promise<SimulatedNode> {
    const transport = new ObservedTransport(this.network.transport(address))
    const refusals: Refusal[] = []
    const handlerErrors: unknown[] = []
    const messenger = new Messenger({
      transport,
      runtime: this.runtime,
      clusterId,
      nodeId: `node-${address}`,
      onRefused: (refusal) => refusals.push(refusal),
      onHandlerError: (error) => handlerErrors.push(error),
      ...options,
    })
    await messenger.open()
    const node = { messenger, transport, refusals, handlerErrors }
    this.nodes.push(node)
    return node
  }

  /** Advances simulated time until the promise rejects, and returns its error. */
  async failure(promise: Promise<unknown>): Promise<QuorateError> {
    const error = await this.runtime.settle(
      promise.then(
        () => null,
        (thrown: unknown) => thrown,
      ),
    )
    if (error === null) throw new Error('Expected the promise to reject')
    return error as QuorateError
  }

  async close(): Promise<void> {
    for (const { messenger } of this.nodes) await messenger.close()
  }
}

/** Returns pseudo-random bytes, which are the same for the same seed and length. */
export function pattern(length: number, seed = 1): Buffer {
  const bytes = Buffer.alloc(length)
  let state = (seed * 2654435761 + length) >>> 0
  for (let offset = 0; offset < length; offset++) {
    state = (Math.imul(state, 1664525) + 1013904223) >>> 0
    bytes[offset] = state >>> 24
  }
  return bytes
}

/** Compares two byte arrays. Unlike a deep-equal assertion, it does not print megabytes when they differ. */
export function sameBytes(one: Uint8Array, other: Uint8Array): boolean {
  return Buffer.compare(one, other) === 0
}

/** Prevents an unhandled rejection of a promise that the test checks later. */
export function ignoreRejection<T>(promise: Promise<T>): Promise<T> {
  promise.catch(() => {})
  return promise
}
