/**
 * Founding: how the nodes of a founders' list become one cluster, how they agree on its id, and how one of them that
 * lost its folder is told from one that never had any.
 *
 * A founder with an empty folder draws a number, makes it durable, and asks every other founder two things.
 * **`found`**: to bind the number to the founder's id, durably. One that takes part already and has bound another
 * number says so: the founder has had another folder, in which it may have voted and acknowledged; it is not the
 * founder any more, and joins as a new node with new replicas. **`agree`**: which cluster it is. The first founder (by
 * id) decides that, when all others have bound its number and know it: the id comes of the list and of the number, so
 * that two clusters founded from one list are two. The others take part once they have the first one's word, or that of
 * one who has it.
 *
 * Invariants:
 * 1. A founder's replica takes part only when every other founder has bound this folder's number; so whoever takes part
 *    and has heard of a founder's replica has its number, and lets no later folder pass for it (hazards p5, D5.45). Who
 *    was removed from the cluster meanwhile need not: a later folder will not ask it either.
 * 2. Once a founder takes part its bindings never change; while it asks itself it has relied on nobody, and binds the
 *    latest number.
 * 3. Who is no founder by its own folder (it joined, or was recovered) knows no bindings, and lets nobody found; only
 *    while it waits for its own place it objects to nobody, since it may need them for that.
 * 4. What a founder knows of the first one's number comes only with answers to its own questions, one after the other:
 *    so it never goes back to that of a lost folder, and the word of a first founder that lost its folder since is not
 *    taken once the next folder's number is known.
 * 5. A list counts among those who all wait. Who takes part answers every node of its cluster, by whatever list that
 *    one goes now, and refuses others that were given another list: they may mean another cluster.
 */

import { createHash } from 'node:crypto'
import { Reader } from '../../base/codec.js'
import { CorruptionError, QuorateError } from '../../base/errors.js'
import type { NodeId } from '../../base/node-id.js'
import { pause } from '../../base/pacer.js'
import type { Runtime } from '../../base/runtime.js'
import { sharedController } from '../../base/signals.js'
import type { FoundationRecord } from '../../engine/storage/directory/bootstrap-records.js'
import type { ClusterNode } from '../../shard/map/cluster-map.js'
import { decodeClusterMap } from '../../shard/map/map-codec.js'
import type { MessengerFace } from '../../transport/rpc/messenger.js'
import type { Address } from '../../transport/transport.js'
import {
  type Agreement,
  decodeAgreement,
  encodeBootstrapRequest,
  FoundAnswer,
  otherClusterCode,
  otherListCode,
} from './bootstrap-messages.js'
import { askSeed } from './seeds.js'

export { Bindings } from './bindings.js' // TEMP

const askTimeoutMs = 500
/** Addresses at which one founder is looked for. */
const maxPlaces = 4
const askAgainAfterMs = 100
/** After an answer that was news the next one may be too. */
const askOnAfterMs = 5
const silence = 'it does not answer'
/** While a connection that was refused waits to be tried again, so many questions may get no answer. */
const silencesBetweenDials = 3
const troubles: Readonly<Record<string, string>> = {
  [otherListCode]: 'it was given another list of founders, or other options with it',
  [otherClusterCode]:
    'it is in a cluster already, which was founded by another list, or other options with it: only `seeds` lead there, in place of `bootstrap`',
}

/** The id of the cluster that is founded by a list, when the first founder has this number. */
export function foundedId(listId: string, first: number): string {
  return createHash('sha256').update(`${listId} ${first}`).digest('hex').slice(0, 16)
}

/** A founder that another one waits for. */
export interface AwaitedFounder {
  readonly id: NodeId
  readonly address: Address
  readonly reason: string
}

export interface FoundingOptions {
  readonly runtime: Runtime
  readonly messenger: MessengerFace
  readonly listId: string
  readonly nodeId: NodeId
  readonly incarnation: number
  /** All of the list, this node among them, in the order of their ids. */
  readonly founders: readonly ClusterNode[]
  /** What this node was given in place of the list, when it was started again. */
  readonly seeds?: readonly Address[]
  readonly signal: AbortSignal
  /** A founder refused: it was given another list, or another secret. */
  readonly onRefused: (from: Address, error: QuorateError) => void
}

/**
 * How founding ends: the cluster is founded; or it was, by another list, to be gone by now; or it has known an earlier
 * folder of this node, or is that of its seeds, and this node has to join it (the map is encoded).
 */
export type FoundingOutcome =
  | { readonly kind: 'founded'; readonly clusterId: string }
  | { readonly kind: 'other-list'; readonly foundation: FoundationRecord }
  | { readonly kind: 'known'; readonly map: Uint8Array }

/** What is known of another founder. */
interface Other {
  readonly id: NodeId
  /** Where it may be: where the list says, then where it was heard, the latest last. */
  readonly places: Address[]
  /** Which of them is asked next. */
  turn: number
  /** Where it answered last. */
  answeredAt: Address | null
  hasBound: boolean
  agreement: Agreement | null
  trouble: string | null
  /** Questions in a row that came to nothing, not even to a refusal. */
  silences: number
}

/** The side that asks. */
export class Founding {
  readonly #options: FoundingOptions
  readonly #others: readonly Other[]
  readonly #isFirst: boolean
  readonly #done = sharedController()
  readonly #reachedAt = new Set<Address>()
  #outcome: FoundingOutcome | null = null
  #first: number

  constructor(options: FoundingOptions) {
    const { founders, nodeId, incarnation } = options
    this.#options = options
    this.#isFirst = founders[0]!.id === nodeId
    this.#first = this.#isFirst ? incarnation : 0
    this.#others = founders
      .filter(({ id }) => id !== nodeId)
      .map(({ id, address }) => ({
        id,
        places: [address],
        turn: 0,
        answeredAt: null,
        hasBound: false,
        agreement: null,
        trouble: silence,
        silences: 0,
      }))
  }

  /** The first founder's number, as far as it is known; else 0. */
  get first(): number {
    return this.#first
  }

  /** Another founder has been heard from this address, here or elsewhere. */
  heard(nodeId: NodeId, address: Address): void {
    const places = this.#others.find(({ id }) => id === nodeId)?.places
    if (places === undefined || places.includes(address)) return
    places.push(address)
    if (places.length > maxPlaces) places.splice(1, 1)
  }

  /** The other founders, where they answered, else where they were heard last. */
  get nodes(): readonly ClusterNode[] {
    return this.#others.map(({ id, places, answeredAt }) => ({ id, address: answeredAt ?? places.at(-1)! }))
  }

  /** Where the others have reached this node, as far as they said. */
  get reachedAt(): ReadonlySet<Address> {
    return this.#reachedAt
  }

  /** Those who keep the cluster from being founded, as far as this one knows. */
  get awaited(): AwaitedFounder[] {
    if (this.#outcome !== null) return []
    const troubled = this.#others.filter(({ trouble }) => trouble !== null)
    const list =
      troubled.length > 0 ? troubled : this.#others.filter(({ agreement }) => agreement?.kind !== 'takes-part')
    return list.map(({ id, places, trouble }) => ({
      id,
      address: places[0]!,
      reason: trouble ?? 'it waits for others itself',
    }))
  }

  /** Asks until it is known how founding ends. Rejects with the signal's reason. */
  async run(): Promise<FoundingOutcome> {
    const { signal, seeds = [] } = this.#options
    signal.throwIfAborted()
    const stop = () => this.#done.abort()
    signal.addEventListener('abort', stop, { once: true })
    try {
      this.#decide()
      await Promise.all([...this.#others.map((other) => this.#ask(other)), ...seeds.map((seed) => this.#askSeed(seed))])
      signal.throwIfAborted()
      return this.#outcome!
    } finally {
      signal.removeEventListener('abort', stop)
      stop()
    }
  }

  #end(outcome: FoundingOutcome): void {
    this.#outcome ??= outcome
    this.#done.abort()
  }

  /** Asks one founder, one question after the other, until founding has ended. */
  async #ask(other: Other): Promise<void> {
    const { runtime } = this.#options
    let pauseMs = askOnAfterMs
    while (!this.#done.signal.aborted) {
      const address = other.places[other.turn % other.places.length]!
      try {
        pauseMs = (await this.#askOnce(other, address)) ? askOnAfterMs : Math.min(2 * pauseMs, askAgainAfterMs)
      } catch (error) {
        pauseMs = askAgainAfterMs
        other.turn++
        if (this.#done.signal.aborted) return
        if (!(error instanceof QuorateError) || error instanceof CorruptionError) {
          this.#done.abort()
          throw error
        }
        this.#note(other, address, error)
      }
      if (!this.#done.signal.aborted) await pause(runtime, pauseMs * (0.5 + runtime.random()))
    }
  }

  /** A cluster that does not know this node is joined. One that does may count on it as a founder. */
  async #askSeed(seed: Address): Promise<void> {
    const { messenger, runtime, nodeId } = this.#options
    const { signal } = this.#done
    while (!signal.aborted) {
      const map = await askSeed(messenger, seed, signal).catch(() => null)
      if (map !== null && decodeClusterMap(map).nodes.every(({ id }) => id !== nodeId))
        this.#end({ kind: 'known', map: Buffer.from(map) })
      if (!signal.aborted) await pause(runtime, askAgainAfterMs)
    }
  }

  /** Resolves to whether the answer was news. */
  async #askOnce(other: Other, address: Address): Promise<boolean> {
    const { messenger, listId, nodeId, incarnation } = this.#options
    const question = encodeBootstrapRequest({ to: other.id, listId, nodeId, incarnation })
    const options = { timeoutMs: askTimeoutMs, signal: this.#done.signal }
    if (!other.hasBound) {
      const reply = new Reader(await messenger.request(address, 'found', question, options))
      if (reply.u8() !== FoundAnswer.bound) this.#end({ kind: 'known', map: Buffer.from(reply.bytes()) })
      if (this.#done.signal.aborted) return false
      other.hasBound = true
      other.answeredAt = address
    }
    const agreement = decodeAgreement(await messenger.request(address, 'agree', question, options))
    // What was asked before the end may be answered after it.
    if (this.#done.signal.aborted) return false
    other.answeredAt = address
    for (const { id, address: place } of agreement.nodes) {
      if (id === nodeId) this.#reachedAt.add(place)
      else this.heard(id, place)
    }
    const isNews = describe(agreement) !== describe(other.agreement)
    other.agreement = agreement
    other.trouble = null
    if (agreement.kind === 'waiting' && other.id === this.#options.founders[0]!.id) this.#first = agreement.incarnation
    this.#decide()
    return isNews
  }

  #note(other: Other, address: Address, error: QuorateError): void {
    const { code, message } = error
    other.silences = code === 'TIMEOUT' ? other.silences + 1 : 0
    if (code === 'TIMEOUT') {
      if (other.trouble === null || other.silences > silencesBetweenDials) other.trouble = silence
      return
    }
    const isShutOut = code === 'UNAUTHENTICATED'
    const trouble = troubles[code] ?? (isShutOut ? message : `${silence}: ${message}`)
    if ((code in troubles || isShutOut) && other.trouble !== trouble) this.#options.onRefused(address, error)
    other.trouble = trouble
  }

  /** Ends founding when what the others have said is enough. */
  #decide(): void {
    const { listId, incarnation } = this.#options
    for (const { agreement } of this.#others) {
      if (
        agreement?.kind === 'takes-part' &&
        agreement.foundation.listId !== '' &&
        agreement.foundation.listId !== listId
      )
        return this.#end({ kind: 'other-list', foundation: agreement.foundation })
    }
    if (!this.#others.every(({ id, hasBound }) => hasBound || this.#isRemoved(id))) return
    const clusterId = this.#isFirst ? this.#ownWord(listId, incarnation) : this.#othersWord(listId)
    if (clusterId !== null) this.#end({ kind: 'founded', clusterId })
  }

  /** Whether somebody who takes part knows the cluster without this founder. */
  #isRemoved(founder: NodeId): boolean {
    return this.#others.some(
      ({ agreement }) => agreement?.kind === 'takes-part' && agreement.nodes.every(({ id }) => id !== founder),
    )
  }

  /**
   * The first founder's decision. Where somebody takes part already, that one's cluster counts: an earlier version took
   * its id from the list alone.
   */
  #ownWord(listId: string, incarnation: number): string | null {
    let clusterId = foundedId(listId, incarnation)
    for (const { agreement } of this.#others) {
      if (agreement === null || (agreement.kind === 'waiting' && agreement.first !== incarnation)) return null
      if (agreement.kind === 'takes-part') clusterId = agreement.clusterId
    }
    return clusterId
  }

  #othersWord(listId: string): string | null {
    const { founders } = this.#options
    for (const { id, agreement } of this.#others) {
      if (agreement?.kind !== 'takes-part') continue
      const { clusterId } = agreement
      const first = founders[0]!.id
      const isItsWord = id === first || clusterId === listId || clusterId === foundedId(listId, this.#first)
      if (isItsWord || this.#isRemoved(first)) return clusterId
    }
    return null
  }
}

function describe(agreement: Agreement | null): string {
  return agreement?.kind === 'waiting' ? `${agreement.incarnation} ${agreement.first}` : (agreement?.clusterId ?? '')
}
