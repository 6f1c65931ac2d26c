/**
 * The simulated network of the core simulator. Every message passes through the real codec, so replicas share no
 * objects. Each directed link can drop, delay, duplicate, reorder or hold messages, or be disconnected.
 *
 * Invariants:
 * 1. A message arrives complete and unchanged, any number of times, at any later time, or never.
 * 2. Overlapping faults are counted per link, so ending one fault does not end another.
 * 3. After `clearFaults`, no message is lost and delays are short.
 */

import { Reader, Writer } from '../../src/base/codec.js'
import type { MemberId } from '../../src/base/node-id.js'
import { decodeMessage, encodeMessage } from '../../src/raft/message-codec.js'
import type { Message } from '../../src/raft/types.js'
import type { SeededRandom } from '../../src/testing/seeded-random.js'
import type { EventQueue } from './event-queue.js'

/** The baseline behaviour of the network, without injected faults. */
export interface NetworkModel {
  readonly delayMinUs: number
  readonly delayMeanUs: number
  /** If true, each link preserves message order, like a TCP connection. */
  readonly inOrder: boolean
  readonly lossRate: number
  /** The probability that a message is duplicated at about the same time. */
  readonly repeatRate: number
  /** The probability that a message is duplicated much later. */
  readonly replayRate: number
  readonly replayMaxUs: number
  /** The probability that a message is delayed much longer than others. */
  readonly stragglerRate: number
  readonly stragglerMaxUs: number
  /**
   * If true, only replies are replayed or delayed, because late requests keep followers attached to a leader that is
   * gone.
   */
  readonly lateRepliesOnly: boolean
  /** The fraction of links that has each of the faults above. */
  readonly faultyLinks: number
  /** If true, disconnecting a link also drops the messages in flight. Otherwise it drops only those sent meanwhile. */
  readonly cutsInFlight: boolean
}

export interface NetworkEnvironment {
  readonly queue: EventQueue
  stream(name: string): SeededRandom
  deliver(message: Message): void
  count(fault: string): void
}

interface Link {
  readonly from: MemberId
  readonly to: MemberId
  readonly random: SeededRandom
  /**
   * The faults of the model that apply to this link. Links differ, so that replies can be late when requests are not.
   */
  readonly loses: boolean
  readonly repeats: boolean
  readonly straggles: boolean
  /** The number of active faults that disconnect this link. */
  disconnects: number
  /** For each message type, the number of active faults that drop it. */
  readonly filters: Map<Message['type'], number>
  heldUntilUs: number
  /** For each message type, the time until which it is delayed. */
  readonly delayed: Map<Message['type'], number>
  lastArrivalUs: number
}

export class SimulatedNetwork {
  readonly #environment: NetworkEnvironment
  readonly #links = new Map<MemberId, Map<MemberId, Link>>()
  readonly #writer = new Writer(4096)
  #model: NetworkModel
  #faultsCleared = false
  /** Incremented by `clearFaults`. */
  #epoch = 0
  #staleAfterUs = 0
  messages = 0
  bytes = 0

  constructor(ids: readonly MemberId[], model: NetworkModel, environment: NetworkEnvironment) {
    this.#environment = environment
    this.#model = model
    for (const from of ids) {
      const row = new Map<MemberId, Link>()
      for (const to of ids) {
        const random = environment.stream(`network/${from}/${to}`)
        if (from === to) continue
        const [loses, repeats, straggles] = [
          random.chance(model.faultyLinks),
          random.chance(model.faultyLinks),
          random.chance(model.faultyLinks),
        ]
        row.set(to, {
          from,
          to,
          random,
          loses,
          repeats,
          straggles,
          disconnects: 0,
          filters: new Map(),
          delayed: new Map(),
          heldUntilUs: 0,
          lastArrivalUs: 0,
        })
      }
      this.#links.set(from, row)
    }
  }

  #link(from: MemberId, to: MemberId): Link {
    const link = this.#links.get(from)?.get(to)
    if (link === undefined) throw new Error(`There is no link from ${from} to ${to}`)
    return link
  }

  /** Disconnects one direction of a link, and returns a function that undoes this call. */
  disconnect(from: MemberId, to: MemberId): () => void {
    const link = this.#link(from, to)
    link.disconnects++
    let ended = false
    return () => {
      if (!ended) link.disconnects--
      ended = true
    }
  }

  /** Drops all messages of one type in one direction, and returns a function that undoes this call. */
  filter(from: MemberId, to: MemberId, type: Message['type']): () => void {
    const { filters } = this.#link(from, to)
    filters.set(type, (filters.get(type) ?? 0) + 1)
    let ended = false
    return () => {
      if (!ended) filters.set(type, (filters.get(type) as number) - 1)
      ended = true
    }
  }

  /** Holds all messages in one direction until `untilUs`, and then delivers them at once. */
  hold(from: MemberId, to: MemberId, untilUs: number): void {
    const link = this.#link(from, to)
    link.heldUntilUs = Math.max(link.heldUntilUs, untilUs)
  }

  /** Delays messages of one type in one direction until `untilUs`. */
  delay(from: MemberId, to: MemberId, type: Message['type'], untilUs: number): void {
    this.#link(from, to).delayed.set(type, untilUs)
  }

  /**
   * Clears all network faults. Messages in flight arrive within `graceUs` or never. Otherwise a dead leader's
   * heartbeats could be replayed for seconds and keep its followers from campaigning, which would itself be a fault.
   */
  clearFaults(model: NetworkModel, graceUs: number): void {
    this.#faultsCleared = true
    this.#epoch++
    this.#staleAfterUs = this.#environment.queue.nowUs + graceUs
    this.#model = model
    for (const row of this.#links.values()) {
      for (const link of row.values()) {
        link.disconnects = 0
        link.filters.clear()
        link.delayed.clear()
        link.heldUntilUs = 0
      }
    }
  }

  send(message: Message): void {
    const environment = this.#environment
    const link = this.#link(message.from, message.to)
    const writer = this.#writer
    encodeMessage(writer, message)
    const frame = writer.finish()
    this.messages++
    this.bytes += frame.length
    if (link.disconnects > 0) {
      environment.count('cut')
      return
    }
    if ((link.filters.get(message.type) ?? 0) > 0) {
      environment.count('filtered')
      return
    }
    const model = this.#model
    const random = link.random
    if (link.loses && random.chance(model.lossRate)) {
      environment.count('lost')
      return
    }
    const mayBeLate = !model.lateRepliesOnly || message.type.endsWith('-reply')
    let delayUs = model.delayMinUs + random.exponential(model.delayMeanUs)
    if (mayBeLate && link.straggles && random.chance(model.stragglerRate)) {
      environment.count('late')
      delayUs += random.integer(0, model.stragglerMaxUs - 1)
    }
    const delayedUntilUs = link.delayed.get(message.type) ?? 0
    if (delayedUntilUs > environment.queue.nowUs) {
      environment.count('delayed')
      this.#scheduleDelivery(link, frame, delayedUntilUs - environment.queue.nowUs, false)
      return
    }
    this.#scheduleDelivery(link, frame, delayUs, model.inOrder)
    if (link.repeats && random.chance(model.repeatRate)) {
      environment.count('repeated')
      this.#scheduleDelivery(link, frame, delayUs + random.exponential(model.delayMeanUs), false)
    }
    if (mayBeLate && link.repeats && random.chance(model.replayRate)) {
      environment.count('replayed-later')
      this.#scheduleDelivery(link, frame, delayUs + random.integer(0, model.replayMaxUs - 1), false)
    }
  }

  #scheduleDelivery(link: Link, frame: Uint8Array, delayUs: number, inOrder: boolean): void {
    const queue = this.#environment.queue
    let arrivalUs = queue.nowUs + delayUs
    if (inOrder) {
      arrivalUs = Math.max(arrivalUs, link.lastArrivalUs)
      link.lastArrivalUs = arrivalUs
    } else if (!this.#faultsCleared && arrivalUs < link.lastArrivalUs) this.#environment.count('reordered')
    else link.lastArrivalUs = arrivalUs
    const epoch = this.#epoch
    queue.schedule(arrivalUs - queue.nowUs, () => this.#arrive(link, frame, epoch))
  }

  #arrive(link: Link, frame: Uint8Array, epoch: number): void {
    const environment = this.#environment
    if (epoch !== this.#epoch && environment.queue.nowUs > this.#staleAfterUs) return
    if (link.heldUntilUs > environment.queue.nowUs) {
      environment.count('held')
      environment.queue.schedule(link.heldUntilUs - environment.queue.nowUs, () => this.#arrive(link, frame, epoch))
      return
    }
    if (link.disconnects > 0 && this.#model.cutsInFlight) {
      environment.count('cut')
      return
    }
    const reader = new Reader(frame)
    const message = decodeMessage(reader, link.from, link.to)
    reader.end()
    environment.deliver(message)
  }
}
