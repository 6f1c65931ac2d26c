/**
 * MapKeeper keeps this node's copy of the cluster map up to date, and changes the map.
 *
 * The map is the value of one key in the meta group. That key does not exist until the first change; before that, the
 * initial map, which every initial member has in its data directory, is the current one.
 *
 * Invariants:
 * 1. The copy only advances to later epochs of this node's own cluster. It is stored in the data directory before it
 *    causes anything that another node can see.
 * 2. A change is a compare-and-set on the latest map, retried until it succeeds or there is nothing to change. A change
 *    function may therefore run more than once.
 * 3. Nodes that hold the meta group read the map from their own replica. The others poll the nodes in rotation, so a
 *    node finds the cluster again even after every other node has moved.
 */

import { inBackground, warnOfFailure } from '../base/background.js'
import { ControlLoop } from '../base/control-loop.js'
import { ClosedError, ConditionFailedError, QuorateError } from '../base/errors.js'
import { isTransient, jitter } from '../base/retry.js'
import type { Cancel } from '../base/runtime.js'
import { unlessAborted } from '../base/signals.js'
import { pause } from '../base/waiting.js'
import type { ValueRecord } from '../engine/machine/records/value-record.js'
import type { KvClient } from '../shard/client/kv-client.js'
import type { Links } from '../shard/client/links.js'
import type { ClusterMap } from '../shard/map/cluster-map.js'
import { decodeClusterMap, encodeClusterMap } from '../shard/map/map-codec.js'
import type { ClusterContext } from '../shard/router.js'
import type { Address } from '../transport/transport.js'
import { isSameAddress } from './discovery/advertised-address.js'
import { decodeIntroduction, encodeIntroduction, type Introduction } from './discovery/introduction.js'

export const mapKey = Buffer.from('cluster-map')

/** This node's identity and advertised address. */
export interface NodeAdvertisement {
  readonly nodeId: string
  readonly directoryId: number
  readonly address: Address
}

export interface MapKeeperOptions extends Pick<ClusterContext, 'runtime' | 'messenger' | 'router'> {
  readonly client: KvClient
  /** Is told of nodes that miss a poll, so that even an idle process knows its broken links. */
  readonly links?: Links
  /** Addresses to poll in addition to those in the map: the seeds and the bootstrap list. */
  readonly hints: readonly Address[]
  /** Null for a client. */
  readonly self: (() => NodeAdvertisement) | null
  /** Whether other members must not learn this node's address and map yet, because it may be a clone. */
  readonly isHeld?: () => boolean
  /** Reads the map from this node's replica of the meta group; undefined without such a replica. */
  readonly local: () => ValueRecord | undefined
  /** Stores the map in the data directory. */
  readonly store: (encoded: Uint8Array) => Promise<void>
  readonly refreshIntervalMs: number
  /** Called when the map cannot be stored. */
  readonly onFailure?: (error: unknown) => void
}

/** Reads and changes the cluster map. */
export type MapEditor = Pick<MapKeeper, 'latest' | 'change' | 'changeAndAnnounce'>

const pollTimeoutMs = 500
/** The average delay before a failed change is retried. */
const changePauseMs = 100
const noMap = new Uint8Array(0)
/** How long `catchUp` waits for further responses, because the first may come from a node whose map is stale too. */
const laterResponsesMs = 50
/** The minimum interval between refreshes. */
const minRefreshIntervalMs = 50

export class MapKeeper {
  readonly #options: MapKeeperOptions
  readonly #loop: ControlLoop
  #lastRefreshMs = Number.NEGATIVE_INFINITY
  #nextAddress = 0
  /** The number of failed polls since the last response. */
  #failedPolls = 0
  #localRevision = 0
  #storing: Promise<void> = Promise.resolve()

  constructor(options: MapKeeperOptions) {
    this.#options = options
    this.#loop = new ControlLoop(options.runtime, () => this.#refresh())
  }

  /** Announces this node's address to every known node, and starts the periodic refresh. */
  start(): void {
    this.#recordOwnAddress()
    for (const address of this.#addresses()) void this.#poll(address)
    this.#schedule(this.#options.refreshIntervalMs)
  }

  /**
   * Like `change`, and then sends the new map, if there is one, to every node, including those that it removes. It
   * waits for the successors, because the caller may ask next whether they are ready.
   */
  async changeAndAnnounce(
    change: (map: ClusterMap) => ClusterMap | null | Promise<ClusterMap | null>,
    options: { readonly signal?: AbortSignal } = {},
  ): Promise<void> {
    const addresses = new Set<Address>()
    const recordedChange = async (map: ClusterMap) => {
      const next = await change(map)
      if (next !== null) for (const address of this.#addresses()) addresses.add(address)
      return next
    }
    const { router } = this.#options
    const { successors = [] } = await this.change(recordedChange, options)
    if (this.#loop.signal.aborted) return
    const polls = new Map(Array.from(addresses, (address) => [address, this.#poll(address, 0)]))
    await Promise.all(successors.map(({ node }) => polls.get(router.addressOf(node) ?? '')))
  }

  /** Schedules an early refresh, because the map may be stale. */
  refreshSoon(): void {
    this.#schedule(minRefreshIntervalMs)
  }

  #schedule(delayMs: number): void {
    const earliestInMs = this.#lastRefreshMs + minRefreshIntervalMs - this.#options.runtime.nowMs()
    this.#loop.wakeWithin(Math.max(delayMs, earliestInMs))
  }

  #adoptLocal(): void {
    const local = this.#options.local()
    if (local === undefined || local.revision === this.#localRevision) return
    this.#localRevision = local.revision
    this.#adopt(local.value)
  }

  /**
   * Checks the local replica and all other nodes for a newer map at once. Resolves when all requests have ended,
   * shortly after the first response, or after `timeoutMs`.
   */
  async catchUp(timeoutMs: number): Promise<void> {
    this.#adoptLocal()
    const { runtime } = this.#options
    const addresses = this.#addresses()
    if (addresses.length === 0) return
    const timers: Cancel[] = []
    await new Promise<void>((resolve) => {
      timers.push(runtime.schedule(timeoutMs, resolve))
      const poll = async (address: Address) => {
        if (await this.#poll(address)) timers.push(runtime.schedule(laterResponsesMs, resolve))
      }
      inBackground(Promise.all(addresses.map(poll)).then(() => resolve()))
    })
    for (const cancel of timers) cancel()
  }

  #refresh(): void {
    this.#lastRefreshMs = this.#options.runtime.nowMs()
    this.#adoptLocal()
    this.#recordOwnAddress()
    const addresses = this.#addresses()
    if (addresses.length > 0) void this.#pollNext(addresses)
    this.#schedule(jitter(this.#options.runtime, this.#options.refreshIntervalMs, 0.75, 1.25))
  }

  /**
   * Polls the next address. After nodes have moved, most addresses may be dead, so a failure makes the next poll come
   * early, until one node responds or all addresses were tried in this interval.
   */
  async #pollNext(addresses: readonly Address[]): Promise<void> {
    const hasResponded = await this.#poll(addresses[this.#nextAddress++ % addresses.length]!)
    this.#failedPolls = hasResponded ? 0 : this.#failedPolls + 1
    if (!hasResponded && this.#failedPolls % addresses.length !== 0) this.refreshSoon()
  }

  /** Keeps this node from sending to itself if the map lists another node at its address. */
  #recordOwnAddress(): void {
    const own = this.#options.self?.()
    if (own !== undefined) this.#options.router.recordAdvertised(own.nodeId, own.address)
  }

  /** Returns every address at which another node of the cluster may be, including one that this node has left. */
  #addresses(): Address[] {
    const { router, hints, self, messenger } = this.#options
    const all = new Set(router.map.nodes.flatMap(({ id, address }) => [router.addressOf(id) ?? address, address]))
    all.delete(self?.().address ?? '')
    for (const hint of hints) all.add(hint)
    return [...all].filter((address) => !isSameAddress(address, messenger.address))
  }

  /**
   * Exchanges introductions with an address, and resolves to whether a node of this cluster responded. The request
   * includes this node's map if that is newer than `theirEpoch`.
   */
  async #poll(address: Address, theirEpoch = Number.MAX_SAFE_INTEGER): Promise<boolean> {
    try {
      const reply = await this.#options.messenger.request(address, 'introduce', this.#introduction(theirEpoch), {
        timeoutMs: pollTimeoutMs,
      })
      if (!this.#loop.signal.aborted) this.#applyIntroduction(decodeIntroduction(reply), address)
      return true
    } catch (error) {
      // No node of this cluster is at that address. The next poll tries another one.
      if (!(error instanceof QuorateError)) warnOfFailure(error)
      const node = this.#options.router.nodeAt(address)
      if (node !== undefined) this.#options.links?.check(node, false)
      return false
    }
  }

  /**
   * Handles an `introduce` request: learns the sender's address and map, and returns this node's introduction. Nothing
   * is learned unless `isTrusted`, because a map determines who belongs to the cluster.
   */
  handleIntroduction(request: Uint8Array, isTrusted: boolean, isFromClient = false): Uint8Array {
    const theirs = decodeIntroduction(request)
    // The sender may be searching for a node that has just moved.
    this.#adoptLocal()
    if (isTrusted) this.#applyIntroduction(theirs)
    // The map of an old copy of a data directory may list none of the current nodes.
    const { router } = this.#options
    if (isTrusted && theirs.address !== '' && theirs.epoch > router.map.epoch && !router.node(theirs.nodeId))
      inBackground(this.#poll(theirs.address))
    return this.#introduction(theirs.epoch, isFromClient)
  }

  #introduction(theirEpoch: number, isForClient = false): Uint8Array {
    const { router, self, isHeld } = this.#options
    const { epoch } = router.map
    const isHidden = isHeld?.() === true && !isForClient
    const map = epoch > theirEpoch && !isHidden ? encodeClusterMap(router.map) : noMap
    const own = isHidden ? undefined : self?.()
    const { nodeId = '', directoryId = 0, address = '' } = own ?? {}
    return encodeIntroduction({ nodeId, directoryId, address, epoch, map })
  }

  /**
   * Applies a peer's introduction. `answeredAt` is the address at which the peer responded, if this node sent the
   * request.
   */
  #applyIntroduction({ nodeId, directoryId, address, epoch, map }: Introduction, respondedAt?: Address): void {
    const { router, self } = this.#options
    if (map.length > 0) this.#adopt(map)
    else if (epoch > router.map.epoch) this.refreshSoon()
    if (nodeId === self?.().nodeId || router.node(nodeId)?.directoryId !== directoryId) return
    router.recordAdvertised(nodeId, address)
    if (respondedAt !== undefined) router.recordResponse(nodeId, respondedAt)
  }

  /** Adopts and stores a map if it is newer than the current one. Throws CorruptionError if the bytes are not a map. */
  #adopt(encoded: Uint8Array): void {
    const map = decodeClusterMap(encoded)
    if (!this.#options.router.update(map) || this.#loop.signal.aborted) return
    const bytes = Buffer.from(encoded)
    this.#storing = this.#storing
      .then(() => this.#options.store(bytes))
      // The node reports the disk failure itself, and a map that is only in memory does no harm.
      .catch((error: unknown) => this.#options.onFailure?.(error))
  }

  /** Reads the latest map linearizably. Rejects like a read of the store. */
  async latest(options: { readonly timeoutMs?: number; readonly signal?: AbortSignal } = {}): Promise<ClusterMap> {
    return (await this.#read(options)).map
  }

  async #read(options: {
    readonly timeoutMs?: number
    readonly signal?: AbortSignal
  }): Promise<{ map: ClusterMap; version: number }> {
    const { client, router } = this.#options
    const record = await client.readMeta(mapKey, options)
    if (record === undefined) return { map: router.map, version: 0 }
    const map = decodeClusterMap(record.value)
    // After recovery from a lost quorum, the key still holds the map of the previous cluster.
    if (map.clusterId !== router.map.clusterId) return { map: router.map, version: record.version }
    this.#adopt(record.value)
    return { map, version: record.version }
  }

  /**
   * Changes the map. `change` receives the latest map and returns the next one, or null if there is nothing to change.
   * Retries until it succeeds or the signal aborts, and resolves to the resulting map. Errors that `change` throws are
   * passed on.
   */
  async change(
    change: (map: ClusterMap) => ClusterMap | null | Promise<ClusterMap | null>,
    options: { readonly signal?: AbortSignal } = {},
  ): Promise<ClusterMap> {
    // The disk may hang.
    const stored = () => (options.signal ? unlessAborted(this.#storing, options.signal) : this.#storing)
    for (;;) {
      options.signal?.throwIfAborted()
      if (this.#loop.signal.aborted) throw new ClosedError('The node is closed')
      let next: ClusterMap | null = null
      try {
        const { map, version } = await this.#read(options)
        const result = change(map)
        next = result instanceof Promise ? await result : result
        if (next === null) {
          // The map that was read may be new, and the caller may make something durable that depends on it.
          await stored()
          return map
        }
        const encoded = encodeClusterMap(next)
        // A map that cannot be decoded would break the cluster permanently, so it must never be written.
        decodeClusterMap(encoded)
        await this.#options.client.writeMeta(mapKey, encoded, { ...options, ifVersion: version })
        this.#adopt(encoded)
        await stored()
        return next
      } catch (error) {
        if (!(error instanceof ConditionFailedError || isTransient(error, { idempotent: true }))) throw error
        const { runtime } = this.#options
        await pause(runtime, jitter(runtime, changePauseMs, 0.5, 1.5))
      }
    }
  }

  /** Stops refreshing, and resolves when the last map has been stored. */
  async close(): Promise<void> {
    this.#loop.close()
    await this.#storing
  }
}
