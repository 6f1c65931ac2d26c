/**
 * An in-memory network with fault injection, for tests, for the simulator, and for several nodes in one process.
 *
 * Invariants:
 * 1. All randomness comes from the network's seeded generator and all time from its Runtime, so a seed and a simulated
 *    Runtime replay a run exactly.
 * 2. A frame is copied when it is sent, so endpoints share no bytes.
 * 3. Cutting a link drops the frames in flight as well as those that are sent later.
 * 4. The bytes in flight to one endpoint are limited.
 * 5. An endpoint that was closed, reopened or replaced at its address receives no frame that was sent before.
 */

import { InvalidArgumentError, UnavailableError } from '../base/errors.js'
import type { PartialOptions } from '../base/options/option-kinds.js'
import { string, strings } from '../base/options/option-kinds.js'
import {
  checkArgument,
  checkOptions,
  checkPart,
  checkSurplus,
  noOptions,
  takeOptions,
  withDefaults,
} from '../base/options/options.js'
import { checkedMethods } from '../base/public-calls.js'
import { type Runtime, systemRuntime } from '../base/runtime.js'
import { transportShapes } from './option-shapes.js'
import type { Address, FrameHandler, PeerStateHandler, Transport } from './transport.js'

/** The faults of a link between two endpoints, in one direction. Probabilities range from 0 to 1. */
export interface LinkFaults {
  /**
   * The shortest delay of a frame, in milliseconds. Each frame is delayed by a uniformly random time from `minDelayMs`
   * to `maxDelayMs`. Equal values preserve order. Default: 0.
   */
  readonly minDelayMs: number
  /** The longest delay of a frame, in milliseconds. Default: 0. */
  readonly maxDelayMs: number
  /** The probability that a frame is lost. Default: 0. */
  readonly dropProbability: number
  /** The probability that a frame arrives twice. Each copy has its own delay. Default: 0. */
  readonly repeatProbability: number
  /**
   * The probability that a frame gets an additional, uniformly random delay from `reorderMinMs` to `reorderMaxMs`.
   * Default: 0.
   */
  readonly reorderProbability: number
  /** The shortest additional delay of a reordered frame, in milliseconds. Default: 0. */
  readonly reorderMinMs: number
  /** The longest additional delay of a reordered frame, in milliseconds. Default: 0. */
  readonly reorderMaxMs: number
}

const reliable: LinkFaults = {
  minDelayMs: 0,
  maxDelayMs: 0,
  dropProbability: 0,
  repeatProbability: 0,
  reorderProbability: 0,
  reorderMinMs: 0,
  reorderMaxMs: 0,
}

/** Fault settings that match the network of the MIT 6.5840 labs (labrpc.go), with one frame per request or reply. */
export const networkPresets = {
  /** No delay and no loss. */
  reliable,
  /** Delays frames by 0 to 26 ms, and drops one in ten in each direction. */
  unreliable: { ...reliable, maxDelayMs: 26, dropProbability: 0.1 },
  /** Like `unreliable`, and also delays two out of three frames by a further 200 to 2199 ms. */
  longReordering: {
    ...reliable,
    maxDelayMs: 26,
    dropProbability: 0.1,
    reorderProbability: 2 / 3,
    reorderMinMs: 200,
    reorderMaxMs: 2199,
  },
} as const satisfies Record<string, LinkFaults>

/** The options of a MemoryNetwork. */
export interface MemoryNetworkOptions {
  /** The clock and scheduler. Default: real time. */
  readonly runtime?: Runtime | undefined
  /** The seed of the random faults. Default: 1. */
  readonly seed?: number | undefined
  /** The faults of all links that have no settings of their own. Default: none. */
  readonly faults?: PartialOptions<LinkFaults> | undefined
  /** The size of the largest frame, in bytes. Default: 1 MiB. */
  readonly maxFrameBytes?: number | undefined
  /** The most bytes in flight to one endpoint. Further frames are dropped. Default: 64 MiB. */
  readonly maxQueueBytes?: number | undefined
  /**
   * Whether endpoints are notified when a peer closes or does not exist, as they are over TCP. A cut link is never
   * reported. Default: true.
   */
  readonly peerStates?: boolean | undefined
}

/** Counts what a network did with frames. */
export interface MemoryNetworkCounters {
  /** Frames that endpoints sent. */
  sent: number
  /** The total size of those frames, in bytes. */
  sentBytes: number
  /** Frames that arrived, including duplicates. */
  delivered: number
  /** Frames that were lost because of `dropProbability`. */
  dropped: number
  /** Frames that were dropped on a cut link. */
  cut: number
  /** Frames that were duplicated. */
  repeated: number
  /** Frames that got an additional delay because of `reorderProbability`. */
  heldBack: number
  /** Frames whose target address had no endpoint, or no longer had the same one. */
  unreachable: number
  /** Frames that exceeded `maxFrameBytes` or `maxQueueBytes`. */
  overLimit: number
}

/**
 * An in-memory network whose links can be delayed, made lossy and partitioned.
 *
 * @example
 * const network = new MemoryNetwork({ seed: 7, faults: networkPresets.unreliable })
 * const one = network.transport('a')
 * const other = network.transport('b')
 * network.cut('a', 'b', { oneWay: true })
 * network.heal()
 */
export class MemoryNetwork {
  /** What the network has done with frames so far. */
  readonly counters: MemoryNetworkCounters = {
    sent: 0,
    sentBytes: 0,
    delivered: 0,
    dropped: 0,
    cut: 0,
    repeated: 0,
    heldBack: 0,
    unreachable: 0,
    overLimit: 0,
  }
  /** The clock and scheduler of the network. */
  readonly runtime: Runtime
  /** The size of the largest frame, in bytes. */
  readonly maxFrameBytes: number
  /** The most bytes in flight to one endpoint. */
  readonly maxQueueBytes: number
  /** Whether endpoints are notified when a peer closes or does not exist. */
  readonly peerStates: boolean
  readonly #random: () => number
  readonly #endpoints = new Map<Address, MemoryTransport>()
  readonly #links = new Map<string, LinkFaults>()
  readonly #blockedLinks = new Set<string>()
  #faults: LinkFaults

  constructor(rawOptions: MemoryNetworkOptions = noOptions) {
    checkSurplus('new MemoryNetwork', 1, arguments)
    const options = takeOptions(transportShapes.network, rawOptions)
    this.runtime = options.runtime ?? systemRuntime
    this.#random = seededRandom(options.seed ?? 1)
    this.#faults = withDefaults(reliable, options.faults)
    this.maxFrameBytes = options.maxFrameBytes ?? 1024 * 1024
    this.maxQueueBytes = options.maxQueueBytes ?? 64 * 1024 * 1024
    this.peerStates = options.peerStates ?? true
  }

  /**
   * Creates an endpoint at an address. To simulate a restart, open another one at the same address after the first has
   * closed or crashed. If `runtime` is set, frames are delivered through it, so that they wait while a simulated
   * process is paused.
   *
   * @throws InvalidArgumentError if the address is empty, is `*`, or contains a NUL character.
   * @example
   * const transport = network.transport('a')
   */
  transport(
    address: Address,
    options?: {
      /** The scheduler through which this endpoint receives frames. Default: the network's. */
      readonly runtime?: Runtime | undefined
    },
  ): Transport {
    return new MemoryTransport(this, address, checkOptions(transportShapes.networkEndpoint, options).runtime ?? null)
  }

  /**
   * Simulates a crash of the process at an address. Its endpoint stops sending and receiving, and the address becomes
   * free. Its peers are notified as if it had closed, unless `silent` is set, which simulates the loss of the machine.
   *
   * @example
   * network.crash('a', { silent: true })
   */
  crash(
    address: Address,
    options?: {
      /** Does not notify the peers, as when a machine is lost. Default: false. */
      readonly silent?: boolean | undefined
    },
  ): void {
    checkArgument('address', address, string)
    const { silent = false } = checkOptions(transportShapes.crash, options)
    this.#endpoints.get(address)?.crash(silent)
  }

  /**
   * Sets the faults of all links that have no settings of their own. Omitted faults are turned off.
   *
   * @example
   * network.setFaults({ dropProbability: 0.1 })
   */
  setFaults(faults: PartialOptions<LinkFaults>): void {
    checkPart(transportShapes.faults, faults, 'the faults')
    this.#faults = withDefaults(reliable, faults)
  }

  /**
   * Sets the faults of one link, in the direction from `from` to `to`. Pass undefined to restore the network's
   * defaults.
   *
   * @example
   * network.setLink('a', 'b', { minDelayMs: 50, maxDelayMs: 80 })
   */
  setLink(from: Address, to: Address, faults: PartialOptions<LinkFaults> | undefined): void {
    checkArgument('from', from, string)
    checkArgument('to', to, string)
    if (faults !== undefined) checkPart(transportShapes.faults, faults, 'the faults')
    if (faults === undefined) this.#links.delete(linkKey(from, to))
    else this.#links.set(linkKey(from, to), withDefaults(reliable, faults))
  }

  /**
   * Blocks all frames between two endpoints or, with `oneWay`, only those from `from` to `to`.
   *
   * @example
   * network.cut('a', 'b')
   */
  cut(
    from: Address,
    to: Address,
    options?: {
      /** Blocks only the frames from `from` to `to`. Default: false. */
      oneWay?: boolean | undefined
    },
  ): void {
    checkArgument('from', from, string)
    checkArgument('to', to, string)
    const { oneWay = false } = checkOptions(transportShapes.cut, options)
    this.#blockedLinks.add(linkKey(from, to))
    if (!oneWay) this.#blockedLinks.add(linkKey(to, from))
  }

  /**
   * Blocks all frames to and from an endpoint.
   *
   * @example
   * network.isolate('a')
   */
  isolate(address: Address): void {
    checkArgument('address', address, string)
    this.#blockedLinks.add(linkKey(address, '*'))
    this.#blockedLinks.add(linkKey('*', address))
  }

  /**
   * Partitions the network: cuts the links between the sides, and restores the links within each side.
   *
   * @example
   * network.partition(['a', 'b'], ['c'])
   */
  partition(...sides: readonly (readonly Address[])[]): void {
    for (const side of sides) checkArgument('side', side, strings)
    for (const [sideIndex, side] of sides.entries())
      for (const [otherIndex, other] of sides.entries())
        for (const from of side)
          for (const to of other) {
            if (sideIndex === otherIndex) this.#blockedLinks.delete(linkKey(from, to))
            else this.#blockedLinks.add(linkKey(from, to))
          }
  }

  /**
   * Restores cut links: all of them, those of one endpoint, or those between two endpoints.
   *
   * @example
   * network.heal('a', 'b')
   */
  heal(one?: Address, other?: Address): void {
    for (const address of [one, other]) if (address !== undefined) checkArgument('address', address, string)
    if (one === undefined) this.#blockedLinks.clear()
    else if (other !== undefined) {
      this.#blockedLinks.delete(linkKey(one, other))
      this.#blockedLinks.delete(linkKey(other, one))
    } else for (const key of [...this.#blockedLinks]) if (key.split('\0').includes(one)) this.#blockedLinks.delete(key)
  }

  #isBlocked(from: Address, to: Address): boolean {
    const blocked = this.#blockedLinks
    return (
      blocked.size > 0 &&
      (blocked.has(linkKey(from, to)) || blocked.has(linkKey(from, '*')) || blocked.has(linkKey('*', to)))
    )
  }

  /** @internal */
  attach(endpoint: MemoryTransport): void {
    if (this.#endpoints.has(endpoint.address)) throw new UnavailableError(`Address ${endpoint.address} is in use`)
    this.#endpoints.set(endpoint.address, endpoint)
  }

  /** @internal */
  detach(endpoint: MemoryTransport): void {
    if (this.#endpoints.get(endpoint.address) === endpoint) this.#endpoints.delete(endpoint.address)
  }

  /** @internal */
  notify(from: Address, to: Address, task: () => void): void {
    if (this.#isBlocked(from, to)) return
    const link = this.#links.get(linkKey(from, to)) ?? this.#faults
    this.#runAfter(link.minDelayMs + this.#random() * (link.maxDelayMs - link.minDelayMs), () => {
      if (!this.#isBlocked(from, to)) task()
    })
  }

  #runAfter(delayMs: number, task: () => void): void {
    if (delayMs > 0) this.runtime.schedule(delayMs, task)
    else this.runtime.defer(task)
  }

  /** @internal */
  transmit(from: MemoryTransport, to: Address, frame: Uint8Array): void {
    const counters = this.counters
    counters.sent++
    counters.sentBytes += frame.length
    if (this.#isBlocked(from.address, to)) {
      counters.cut++
      return
    }
    const target = this.#endpoints.get(to)
    if (target === undefined) {
      counters.unreachable++
      from.unreachable(to)
      return
    }
    const link = this.#links.get(linkKey(from.address, to)) ?? this.#faults
    const random = this.#random
    if (link.dropProbability > 0 && random() < link.dropProbability) {
      counters.dropped++
      return
    }
    const copy = Buffer.from(frame)
    this.#transmitCopy(from, target, copy, link)
    if (link.repeatProbability > 0 && random() < link.repeatProbability) {
      counters.repeated++
      this.#transmitCopy(from, target, Buffer.from(copy), link)
    }
  }

  #transmitCopy(from: MemoryTransport, target: MemoryTransport, frame: Buffer, link: LinkFaults): void {
    const counters = this.counters
    if (target.queuedBytes + frame.length > this.maxQueueBytes) {
      counters.overLimit++
      return
    }
    target.queuedBytes += frame.length
    const { incarnation } = target
    let delayMs = link.minDelayMs
    if (link.maxDelayMs > link.minDelayMs) delayMs += this.#random() * (link.maxDelayMs - link.minDelayMs)
    if (link.reorderProbability > 0 && this.#random() < link.reorderProbability) {
      counters.heldBack++
      delayMs += link.reorderMinMs + this.#random() * (link.reorderMaxMs - link.reorderMinMs)
    }
    const deliver = (): void => {
      target.queuedBytes -= frame.length
      if (this.#isBlocked(from.address, target.address)) counters.cut++
      else if (this.#endpoints.get(target.address) !== target || target.incarnation !== incarnation)
        counters.unreachable++
      else {
        counters.delivered++
        target.receive(from, frame)
      }
    }
    // Undelayed frames share a queue, which one deferred task per event loop tick delivers in order.
    if (delayMs > 0) this.runtime.schedule(delayMs, deliver)
    else target.deliverNextTick(deliver)
  }
}

checkedMethods(MemoryNetwork.prototype)

class MemoryTransport implements Transport {
  readonly address: Address
  readonly #network: MemoryNetwork
  readonly #connected = new Set<MemoryTransport>()
  #onFrame: FrameHandler | null = null
  #onPeerState: PeerStateHandler | null = null
  #state: 'open' | 'closed' = 'closed'
  /** Incremented by each `open`, so that frames for an earlier incarnation are not delivered. */
  incarnation = 0
  #nextTickTasks: (() => void)[] = []
  readonly #runtime: Runtime | null
  /** The bytes in flight to this endpoint. */
  queuedBytes = 0

  constructor(network: MemoryNetwork, address: Address, runtime: Runtime | null) {
    checkArgument('address', address, string)
    if (address === '' || address === '*' || address.includes('\0'))
      throw new InvalidArgumentError(
        `Invalid address "${address}": a memory network's address must not be empty, be "*" or contain a NUL character`,
      )
    this.#network = network
    this.#runtime = runtime
    this.address = address
  }

  get maxFrameBytes(): number {
    return this.#network.maxFrameBytes
  }

  onPeerState(handler: PeerStateHandler): void {
    this.#onPeerState = handler
  }

  async open(onFrame: FrameHandler): Promise<void> {
    if (this.#state === 'open')
      throw new InvalidArgumentError('The transport is already open: create one for each node')
    this.#network.attach(this)
    this.incarnation++
    this.#onFrame = onFrame
    this.#state = 'open'
  }

  send(to: Address, frame: Uint8Array): void {
    if (this.#state !== 'open') return
    if (frame.length === 0 || frame.length > this.#network.maxFrameBytes) {
      this.#network.counters.overLimit++
      return
    }
    this.#network.transmit(this, to, frame)
  }

  deliverNextTick(deliver: () => void): void {
    if (this.#nextTickTasks.push(deliver) > 1) return
    this.#network.runtime.defer(() => {
      const tasks = this.#nextTickTasks
      this.#nextTickTasks = []
      for (const task of tasks) task()
    })
  }

  receive(from: MemoryTransport, frame: Buffer): void {
    if (this.#runtime === null) {
      this.#dispatch(from, frame)
      return
    }
    const { incarnation } = this
    this.#runtime.defer(() => {
      if (this.incarnation === incarnation) this.#dispatch(from, frame)
    })
  }

  #dispatch(from: MemoryTransport, frame: Buffer): void {
    if (this.#state !== 'open') return
    if (this.#network.peerStates && !this.#connected.has(from) && from.#state === 'open') this.#connect(from)
    try {
      this.#onFrame?.(from.address, frame)
    } catch {
      // The frame was invalid, and there is no connection to close.
    }
  }

  /** Records a simulated connection between the two endpoints, and notifies both. */
  #connect(other: MemoryTransport): void {
    this.#connected.add(other)
    this.#onPeerState?.(other.address, 'connected')
    if (!other.#connected.has(this)) other.#connect(this)
  }

  unreachable(to: Address): void {
    if (this.#network.peerStates)
      this.#network.notify(to, this.address, () => this.#reportLost(to, 'nothing is listening at that address', true))
  }

  #reportLost(peer: Address, reason: string, isDown = false): void {
    if (this.#state === 'open') this.#onPeerState?.(peer, 'lost', reason, isDown)
  }

  async close(): Promise<void> {
    this.crash(false)
  }

  crash(silent: boolean): void {
    const wasOpen = this.#state === 'open'
    this.#state = 'closed'
    this.#onFrame = null
    if (!wasOpen) return
    this.#network.detach(this)
    if (silent) return
    for (const other of this.#connected) {
      this.#network.notify(this.address, other.address, () => {
        if (other.#connected.delete(this)) other.#reportLost(this.address, 'it closed the connection')
      })
    }
    this.#connected.clear()
  }
}

function linkKey(from: Address, to: Address): string {
  return `${from}\0${to}`
}

/**
 * The sfc32 generator (PractRand, C. Doty-Humphrey). It is small and fast, and gives the same sequence on every
 * platform.
 */
function seededRandom(seed: number): () => number {
  let a = 0x9e3779b9
  let b = Math.floor(seed / 0x100000000) | 0
  let c = seed | 0
  let counter = 1
  const next = (): number => {
    const sum = (((a + b) | 0) + counter) | 0
    counter = (counter + 1) | 0
    a = b ^ (b >>> 9)
    b = (c + (c << 3)) | 0
    c = (((c << 21) | (c >>> 11)) + sum) | 0
    return (sum >>> 0) / 0x100000000
  }
  for (let round = 0; round < 12; round++) next()
  return next
}
