/**
 * The network of the labs of MIT 6.5840, which here carries messages through the real codec. It models
 * unreliable delivery, long reordering, long delays and disconnected servers, and keeps the labs' counters.
 *
 * One of the lab's calls is a request message and a reply message here. Times are in the lab's milliseconds, which
 * `scale` converts.
 */

import type { EventQueue } from '../../../sim/core/event-queue.js'
import { Reader, Writer } from '../../../src/base/codec.js'
import type { MemberId } from '../../../src/base/node-id.js'
import { decodeMessage, encodeMessage } from '../../../src/raft/message-codec.js'
import type { Message } from '../../../src/raft/types.js'
import type { SeededRandom } from '../../../src/testing/seeded-random.js'

/** Returns whether a message is a request, which the lab counts as a call. */
export function isRequest(message: Message): boolean {
  switch (message.type) {
    case 'pre-vote-request':
    case 'vote-request':
    case 'append-request':
    case 'heartbeat':
      return true
    default:
      return false
  }
}

export interface LabNetworkOptions {
  readonly queue: EventQueue
  readonly random: SeededRandom
  /** Simulated milliseconds per lab millisecond. */
  readonly scale: number
  deliver(message: Message): void
  /** Reports that a call to an unreachable server has failed. */
  failed(from: MemberId, to: MemberId): void
}

export class LabNetwork {
  unreliable = false
  longReordering = false
  longDelays = true
  /** The number of calls made, whatever their destination and outcome. */
  calls = 0
  /** Bytes of every call made and of every reply delivered. */
  bytes = 0
  readonly #received = new Map<MemberId, number>()
  readonly #disconnected = new Set<MemberId>()
  readonly #options: LabNetworkOptions
  readonly #writer = new Writer(4096)

  constructor(options: LabNetworkOptions) {
    this.#options = options
  }

  connect(id: MemberId): void {
    this.#disconnected.delete(id)
  }

  disconnect(id: MemberId): void {
    this.#disconnected.add(id)
  }

  connected(id: MemberId): boolean {
    return !this.#disconnected.has(id)
  }

  /** Returns the number of calls that reached a server. */
  received(id: MemberId): number {
    return this.#received.get(id) ?? 0
  }

  #open(from: MemberId, to: MemberId): boolean {
    return !this.#disconnected.has(from) && !this.#disconnected.has(to)
  }

  #after(labMs: number, task: () => void): void {
    this.#options.queue.schedule(labMs * this.#options.scale * 1000, task)
  }

  transmit(message: Message): void {
    const { random, failed } = this.#options
    const { from, to } = message
    const writer = this.#writer
    writer.reset()
    encodeMessage(writer, message)
    const frame = new Uint8Array(writer.view())
    const request = isRequest(message)
    if (request) {
      this.calls++
      this.bytes += frame.length
    }
    if (!this.#open(from, to)) {
      if (request) this.#after(random.integer(0, this.longDelays ? 6999 : 99), () => failed(from, to))
      return
    }
    let delayMs = 0
    if (this.unreliable) {
      if (request) delayMs = random.integer(0, 26)
      if (random.chance(0.1)) return
    }
    if (!request && this.longReordering && random.chance(600 / 900))
      delayMs += 200 + random.integer(0, random.integer(0, 1999))
    this.#after(delayMs, () => this.#arrive(from, to, frame, request))
  }

  #arrive(from: MemberId, to: MemberId, frame: Uint8Array, request: boolean): void {
    if (!this.#open(from, to)) return
    if (request) this.#received.set(to, this.received(to) + 1)
    else this.bytes += frame.length
    this.#options.deliver(decodeMessage(new Reader(frame), from, to))
  }
}
