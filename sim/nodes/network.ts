/**
 * The simulated network of the node simulator. It carries frames between endpoints, and each direction of each link has
 * its own faults and random stream.
 *
 * Invariants:
 * 1. A frame is copied when it is sent, so processes share no memory.
 * 2. The bytes in flight on a link are limited. Frames beyond the limit are dropped.
 * 3. A frame arrives complete and unchanged or not at all, unless the plan enables bit flips.
 * 4. A link is disconnected per direction. Frames in flight are dropped if they arrive while it is disconnected.
 */
import { UnavailableError } from '../../src/base/errors.js'
import type { SeededRandom } from '../../src/testing/seeded-random.js'
import type { Address, FrameHandler, PeerStateHandler, Transport } from '../../src/transport/transport.js'
import { hashBytes } from '../core/log-shape.js'
import type { SimulatedProcess, World } from './world.js'

export interface NetworkModel {
  readonly delayMinUs: number
  readonly delayMeanUs: number
  /** If true, frames on a link arrive in order, except for those that are duplicated or held back. */
  readonly inOrder: boolean
  readonly lossRate: number
  readonly repeatRate: number
  /** The probability that a frame is held back, for up to `heldMaxUs`. */
  readonly heldRate: number
  readonly heldMaxUs: number
  readonly flipRate: number
  /** If true, a frame that was sent to one incarnation of a process can reach a later one at the same address. */
  readonly crossesLives: boolean
  /** If true, peers notice when a process dies or an address has no listener, as they do with TCP. */
  readonly peerStates: boolean
  readonly maxLinkBytes: number
}

/** Returns the network model for the phase after faults have stopped. */
export function healthyNetwork(model: NetworkModel): NetworkModel {
  return {
    ...model,
    delayMinUs: 100,
    delayMeanUs: 400,
    lossRate: 0,
    repeatRate: 0,
    heldRate: 0,
    flipRate: 0,
    maxLinkBytes: 67108864,
  }
}

interface Link {
  readonly random: SeededRandom
  /** The number of active faults that disconnect this link. */
  disconnects: number
  /** How many of those faults are silent. A silent link refuses no connection. */
  silences: number
  /** When a silent fault of this link last ended. */
  healedUs: number
  /** While it is disconnected, the link refuses connections, so that its far end is falsely reported down. */
  readonly rejects: boolean
  /** Frames are held until this time, and then arrive all at once. */
  cloggedUntilUs: number
  lastArrivalUs: number
  queuedBytes: number
}

export class SimulatedNetwork {
  readonly world: World
  readonly counters = { sent: 0, delivered: 0, bytes: 0 }
  model: NetworkModel
  /** When a silent fault last began or ended. */
  changedUs = 0
  /** Called before an endpoint sends a frame. This is a crash point for its process. */
  onOperation: (address: Address) => void = () => {}
  readonly #endpoints = new Map<Address, SimulatedEndpoint>()
  readonly #links = new Map<Address, Map<Address, Link>>()
  readonly #count: (fault: string) => void

  constructor(world: World, model: NetworkModel, count: (fault: string) => void) {
    this.world = world
    this.model = model
    this.#count = count
  }

  /** Unless it `listens`, the transport only sends, in the name of an address that leads to another process. */
  transport(address: Address, process: SimulatedProcess, listens = true): Transport {
    return new SimulatedEndpoint(this, address, process, listens)
  }

  link(from: Address, to: Address): Link {
    let link = this.#links.get(from)?.get(to)
    if (link === undefined) {
      const name = `${from}>${to}`
      link = {
        random: this.world.stream(`link ${name}`),
        disconnects: 0,
        silences: 0,
        healedUs: 0,
        rejects: this.world.stream(`firewall ${name}`).chance(0.3),
        cloggedUntilUs: 0,
        lastArrivalUs: 0,
        queuedBytes: 0,
      }
      this.#links.set(from, (this.#links.get(from) ?? new Map<Address, Link>()).set(to, link))
    }
    return link
  }

  /** Disconnects one direction of a link, and returns a function that undoes this call. */
  disconnect(from: Address, to: Address): () => void {
    const link = this.link(from, to)
    link.disconnects++
    let undone = false
    return () => {
      if (!undone) link.disconnects--
      undone = true
    }
  }

  /** Like `disconnect`, but the sender is never notified. */
  silence(from: Address, to: Address): () => void {
    const link = this.link(from, to)
    const reconnect = this.disconnect(from, to)
    link.silences++
    this.changedUs = this.world.nowUs
    return () => {
      reconnect()
      link.silences--
      link.healedUs = this.changedUs = this.world.nowUs
    }
  }

  clog(from: Address, to: Address, durationUs: number): void {
    const link = this.link(from, to)
    link.cloggedUntilUs = Math.max(link.cloggedUntilUs, this.world.nowUs + durationUs)
  }

  /** Reconnects and unclogs all links. */
  heal(): void {
    for (const link of [...this.#links.values()].flatMap((links) => [...links.values()])) {
      link.disconnects = 0
      link.silences = 0
      link.cloggedUntilUs = 0
    }
  }

  attach(endpoint: SimulatedEndpoint): void {
    if (this.#endpoints.get(endpoint.address)?.process.alive)
      throw new UnavailableError(`address ${endpoint.address} is in use`)
    this.#endpoints.set(endpoint.address, endpoint)
  }

  /** Removes an endpoint. Its peers may notice the lost connection. */
  detach(endpoint: SimulatedEndpoint): void {
    if (this.#endpoints.get(endpoint.address) !== endpoint) return
    this.#endpoints.delete(endpoint.address)
    if (!this.model.peerStates) return
    for (const address of endpoint.peers) this.#notifyLost(endpoint.address, address)
  }

  /**
   * Called when the process at this address has died. With `silent`, the whole machine died and peers are not notified.
   */
  crashed(address: Address, silent: boolean): void {
    const endpoint = this.#endpoints.get(address)
    if (endpoint === undefined) return
    if (silent) endpoint.peers.clear()
    this.detach(endpoint)
  }

  #notifyLost(of: Address, to: Address, isDown = false): void {
    const link = this.link(of, to)
    if (link.disconnects > 0) return
    const endpoint = this.#endpoints.get(to)
    if (endpoint === undefined) return
    endpoint.peers.delete(of)
    const delayUs = this.model.delayMinUs + link.random.exponential(this.model.delayMeanUs)
    endpoint.process.complete(delayUs, () => endpoint.lost(of, isDown))
  }

  transmit(from: SimulatedEndpoint, to: Address, frame: Uint8Array): void {
    const { model, world } = this
    this.counters.sent++
    this.counters.bytes += frame.length
    world.mix(frame.length)
    const link = this.link(from.address, to)
    if (link.silences > 0) return this.#count('frame-cut')
    if (link.disconnects > 0) {
      if (link.rejects && model.peerStates)
        from.process.complete(model.delayMinUs + model.delayMeanUs, () => from.lost(to, true))
      return this.#count(link.rejects ? 'frame-rejected' : 'frame-cut')
    }
    const target = this.#endpoints.get(to)
    if (target === undefined) {
      if (model.peerStates) this.#notifyLost(to, from.address, true)
      return
    }
    if (link.queuedBytes + frame.length > model.maxLinkBytes) return this.#count('frame-over-limit')
    if (model.lossRate > 0 && link.random.chance(model.lossRate)) return this.#count('frame-lost')
    const copy = Buffer.from(frame)
    if (model.flipRate > 0 && link.random.chance(model.flipRate)) {
      this.#count('frame-bit-flipped')
      copy[link.random.integer(0, copy.length - 1)]! ^= 1 << link.random.integer(0, 7)
    }
    this.#scheduleDelivery(link, from.address, target, copy, model.inOrder)
    if (model.repeatRate > 0 && link.random.chance(model.repeatRate)) {
      this.#count('frame-repeated')
      this.#scheduleDelivery(link, from.address, target, Buffer.from(copy), false)
    }
  }

  #scheduleDelivery(link: Link, from: Address, target: SimulatedEndpoint, frame: Buffer, inOrder: boolean): void {
    const { model, world } = this
    let delayUs = model.delayMinUs + link.random.exponential(model.delayMeanUs)
    let ordered = inOrder
    if (model.heldRate > 0 && link.random.chance(model.heldRate)) {
      this.#count('frame-held-back')
      delayUs += link.random.integer(0, model.heldMaxUs)
      ordered = false
    }
    let arrivalUs = Math.max(world.nowUs + delayUs, link.cloggedUntilUs)
    if (ordered) {
      arrivalUs = Math.max(arrivalUs, link.lastArrivalUs)
      link.lastArrivalUs = arrivalUs
    }
    link.queuedBytes += frame.length
    world.schedule(arrivalUs - world.nowUs, () => this.#arrive(link, from, target, frame))
  }

  #arrive(link: Link, from: Address, target: SimulatedEndpoint, frame: Buffer): void {
    if (link.cloggedUntilUs > this.world.nowUs) {
      this.world.schedule(link.cloggedUntilUs - this.world.nowUs, () => this.#arrive(link, from, target, frame))
      return
    }
    link.queuedBytes -= frame.length
    if (link.disconnects > 0) return this.#count('frame-cut')
    let endpoint: SimulatedEndpoint | undefined = target
    if (this.#endpoints.get(target.address) !== target) {
      endpoint = this.model.crossesLives ? this.#endpoints.get(target.address) : undefined
      if (endpoint !== undefined) this.#count('frame-to-later-life')
    }
    if (endpoint === undefined) return
    this.counters.delivered++
    this.world.mix(hashBytes(frame.subarray(frame.length - 4)))
    const receiver = endpoint
    receiver.process.complete(0, () => receiver.arrive(from, frame))
  }

  /** Establishes a connection when an endpoint receives its first frame from a peer. */
  connect(endpoint: SimulatedEndpoint, other: Address): void {
    if (!this.model.peerStates) return
    endpoint.connected(other)
  }
}

class SimulatedEndpoint implements Transport {
  readonly address: Address
  readonly process: SimulatedProcess
  readonly maxFrameBytes = 256 * 1024
  /** The peers with an open connection, if the network models connections. */
  readonly peers = new Set<Address>()
  readonly #network: SimulatedNetwork
  readonly #listens: boolean
  #onFrame: FrameHandler | null = null
  #onPeerState: PeerStateHandler | null = null

  constructor(network: SimulatedNetwork, address: Address, process: SimulatedProcess, listens: boolean) {
    this.#network = network
    this.#listens = listens
    this.address = address
    this.process = process
  }

  onPeerState(handler: PeerStateHandler): void {
    this.#onPeerState = handler
  }

  async open(onFrame: FrameHandler): Promise<void> {
    if (this.#listens) this.#network.attach(this)
    this.#onFrame = onFrame
  }

  send(to: Address, frame: Uint8Array): void {
    if (this.#onFrame === null || !this.process.alive) return
    this.#network.onOperation(this.address)
    if (this.process.alive) this.#network.transmit(this, to, frame)
  }

  arrive(from: Address, frame: Uint8Array): void {
    if (this.#onFrame === null) return
    if (!this.peers.has(from)) this.#network.connect(this, from)
    try {
      this.#onFrame(from, frame)
    } catch {
      // The frame is invalid. A connection-oriented transport would close the connection.
      if (this.peers.has(from)) this.lost(from)
    }
  }

  connected(peer: Address): void {
    this.peers.add(peer)
    this.#onPeerState?.(peer, 'connected')
  }

  lost(peer: Address, isDown = false): void {
    // The next frame counts as a new connection, even if another one has overtaken this report.
    this.peers.delete(peer)
    if (this.#onFrame !== null) this.#onPeerState?.(peer, 'lost', undefined, isDown)
  }

  async close(): Promise<void> {
    this.#onFrame = null
    this.#network.detach(this)
  }
}
