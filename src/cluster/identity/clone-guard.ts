/**
 * CloneGuard keeps a copy of a data directory from acting as its node while the original runs. A member that starts
 * with data is *held*, and asks its peers (clone-witness.ts) and its former address for the original.
 * docs/internals/identity.md has the rules.
 *
 * Invariants:
 * 1. A held node sends no Raft message and does not advertise its address, so it changes nothing on its peers.
 * 2. A node is stopped only because another process with its id has responded. Silence can only delay it.
 * 3. One peer's response is enough to end the hold, and held nodes respond, so the check needs no quorum.
 * 4. A directory that was refused away from its last address opens only there, because a supervisor restarts a clone
 *    until its original is down for a moment.
 * 5. Silence never ends the hold of a member that has peers. It only lets a member that needs no peer become ready.
 */
import { inBackground } from '../../base/background.js'
import { ControlLoop } from '../../base/control-loop.js'
import { QuorateError, RefusedError } from '../../base/errors.js'
import type { ClusterMap } from '../../shard/map/cluster-map.js'
import { decodeClusterMap } from '../../shard/map/map-codec.js'
import type { Address } from '../../transport/transport.js'
import { isSameAddress } from '../discovery/advertised-address.js'
import type { OwnAddress } from '../discovery/own-address.js'
import { describeSeed, describeStranger } from '../discovery/seeds.js'
import type { MemberContext } from '../member-context.js'
import { CloneWitness, decodeSighting, encodeProcess, Finding, findOriginalMethod } from './clone-witness.js'

export interface CloneGuardOptions
  extends Pick<MemberContext, 'nodeId' | 'runtime' | 'messenger' | 'router' | 'directory' | 'engine' | 'timers'> {
  readonly ownAddress: OwnAddress
  readonly directoryId: () => number
  /** The seeds and the addresses of the bootstrap list. */
  readonly hints: readonly Address[]
  /** Whether the data directory was empty, so that it is no copy. */
  readonly isNew: boolean
  /** Stops the node at once, and reports the error when `recorded` has resolved. */
  readonly stop: (error: RefusedError, recorded?: Promise<void>) => void
}

/** One search for the original. The node is held while it lasts. */
interface Search {
  readonly startedMs: number
  /** The addresses to ask, and whether the last outcome at each rules the original out. */
  readonly targets: Map<Address, boolean>
  /** The addresses that some map lists for this node. A twin elsewhere is itself the clone. */
  readonly listed: Set<Address>
  /** The peers that have made contact since the last round. */
  readonly callers: Set<Address>
  /** The addresses at which the last request timed out over a connection that lasted. */
  readonly ignoring: Set<Address>
  firstResponseMs?: number
  /** The number of twins whose map is awaited. */
  suspects: number
}

const maxSilenceMs = 5000
const maxTargets = 1024

export class CloneGuard {
  readonly #options: CloneGuardOptions
  readonly #witness: CloneWitness
  readonly #loop: ControlLoop
  readonly #ended = Promise.withResolvers<void>()
  #search: Search | undefined

  constructor(options: CloneGuardOptions) {
    this.#options = options
    this.#witness = new CloneWitness(options, this.#self, (from) => this.onContact(from))
    this.#loop = new ControlLoop(options.runtime, () => inBackground(this.#askAll()))
    if (!options.isNew && (this.#hasMoved || !this.#isAlone)) this.#hold()
  }

  readonly #self = () => {
    const { nodeId, directoryId, messenger } = this.#options
    return { nodeId, directoryId: directoryId(), session: messenger.session }
  }

  get #hasMoved(): boolean {
    const listed = this.#addressIn(this.#options.router.map)
    return listed !== undefined && !isSameAddress(listed, this.#options.ownAddress.address)
  }

  get #isAlone(): boolean {
    return this.#options.router.map.nodes.every(({ id }) => id === this.#options.nodeId)
  }

  /** The address at which this directory last took part in its cluster, if it is somewhere else now. */
  get #leftAddress(): Address | undefined {
    const { directory, ownAddress } = this.#options
    const last = directory.advertisedAddress()?.address
    return last === undefined || isSameAddress(last, ownAddress.address) ? undefined : last
  }

  /** Returns the address that a map lists for this data directory. */
  #addressIn({ nodes }: ClusterMap): Address | undefined {
    const { nodeId, directoryId } = this.#self()
    return nodes.find((node) => node.id === nodeId && node.directoryId === directoryId)?.address
  }

  /** For how long a silent address may hide a paused original. */
  get silenceMs(): number {
    return Math.min(5 * this.#options.timers.electionTimeoutMs, maxSilenceMs)
  }

  /** Resolves when the hold of the start has ended, or the guard is closed. */
  get ended(): Promise<void> {
    return this.#ended.promise
  }

  get #requestTimeoutMs(): number {
    return 3 * this.#witness.probeTimeoutMs
  }

  /**
   * Says why a hold lasts, once no peer has responded for long. They are `ignoring` this node if one is connected, which
   * is what a clone sees that advertises its original's address. Otherwise they are `down`, as far as anyone can tell.
   */
  get silentPeers(): 'down' | 'ignoring' | undefined {
    const { runtime, messenger } = this.#options
    const search = this.#search
    if (search === undefined || search.firstResponseMs !== undefined || !messenger.hasJoined) return undefined
    // A request that was sent after the first connection must have had the time to fail.
    if (runtime.nowMs() - search.startedMs < Math.max(maxSilenceMs, 2 * this.#requestTimeoutMs)) return undefined
    return search.ignoring.size > 0 ? 'ignoring' : 'down'
  }

  /** Describes a hold that lasts because no peer responds. */
  problems(): string[] {
    if (this.silentPeers === undefined) return []
    return [
      `no member has responded since this node started; start or remove the others, or if they are running, check that ${this.#options.messenger.address} leads to this process, and not to another one with the same data`,
    ]
  }

  /** Starts the search. At a new address it waits for the first round, so that most clones never open. */
  async start(): Promise<void> {
    const { nodeId, directory, stop } = this.#options
    const mark = directory.cloneMark()
    if (mark !== undefined && this.#leftAddress !== undefined) {
      const text = `Node ${nodeId} of this cluster was already running at ${mark.original}, so ${directory.location} was refused as a second copy of its data directory. To add or replace a node, start it with another, empty directory and \`seeds\`. If this is the only copy left, keep it: it still opens at its last address, ${this.#leftAddress}, and a recovery accepts it`
      return stop(new RefusedError('ID_IN_USE', text))
    }
    const round = this.#askAll()
    if (this.#hasMoved) await Promise.race([round, this.ended])
    else inBackground(round)
  }

  /**
   * Call this once the map has this node's address. If the map moves the node afterwards, a copy has taken over while
   * nobody could reach this process, which then has to give way.
   */
  watchMap(): void {
    const { router } = this.#options
    let last = this.#addressIn(router.map)
    router.onUpdate(() => {
      const before = last
      last = this.#addressIn(router.map)
      if (last === before || !this.#hasMoved || this.#loop.signal.aborted) return
      this.#hold()
      inBackground(this.#askAll())
    })
  }

  /** Asks a member that has just shown that it is up. It may be the only one whose address this node learns. */
  onContact(address: Address): void {
    const search = this.#search
    if (search === undefined || search.callers.has(address)) return
    this.#add(search, address)
    if (!search.targets.has(address)) return
    search.callers.add(address)
    inBackground(this.#ask(search, address))
  }

  #hold(): void {
    const { messenger, runtime } = this.#options
    messenger.hold()
    this.#search = {
      startedMs: runtime.nowMs(),
      targets: new Map(),
      listed: new Set(),
      callers: new Set(),
      ignoring: new Set(),
      suspects: 0,
    }
  }

  /** Returns whether the address is a new target. */
  #add({ targets }: Search, address: Address): boolean {
    if (targets.has(address) || targets.size >= maxTargets) return false
    if (isSameAddress(address, this.#options.messenger.address)) return false
    targets.set(address, false)
    return true
  }

  /** Returns the map's addresses that are new targets. */
  #addMap(search: Search, map: ClusterMap): Address[] {
    const own = this.#addressIn(map)
    if (own !== undefined) search.listed.add(own)
    return map.nodes.map(({ address }) => address).filter((address) => this.#add(search, address))
  }

  /** Rounds overlap, so that a lost request does not cost its whole timeout. */
  async #askAll(): Promise<void> {
    const { router, messenger, timers, hints } = this.#options
    const search = this.#search
    if (search === undefined) return
    this.#loop.wakeWithin(Math.min(timers.electionTimeoutMs / 4, 250))
    if (!messenger.hasJoined) return
    search.callers.clear()
    this.#addMap(search, router.map)
    for (const address of [...hints, ...router.currentNodes().map((node) => node.address)]) this.#add(search, address)
    const requests = [...search.targets.keys()].map((address) => this.#ask(search, address))
    this.#conclude(search)
    await Promise.all(requests)
  }

  async #ask(search: Search, address: Address): Promise<void> {
    const sentMs = this.#options.runtime.nowMs()
    try {
      await this.#askPeer(search, address)
    } catch (error) {
      if (!(error instanceof QuorateError)) throw error
      if (error.code === 'TIMEOUT' && this.#witness.isConnectedSince(address, sentMs)) search.ignoring.add(address)
      else search.ignoring.delete(address)
      // A node refuses requests from a peer that has its own id.
      const isTwin = error.code === 'WRONG_NODE'
      if (isTwin && search.listed.has(address)) await this.#checkTwin(search, address)
      if (isTwin || this.#witness.isVacant(address, error)) search.targets.set(address, true)
    }
    this.#conclude(search)
  }

  async #askPeer(search: Search, address: Address): Promise<void> {
    const { messenger, router, runtime } = this.#options
    const timeoutMs = this.#requestTimeoutMs
    const request = encodeProcess(this.#self())
    const sighting = decodeSighting(await messenger.request(address, findOriginalMethod, request, { timeoutMs }))
    if (this.#search !== search) return
    if (sighting.finding === Finding.running) return this.#refuse(search, sighting.address)
    if (sighting.finding === Finding.requester) return this.#release(search)
    search.firstResponseMs ??= runtime.nowMs()
    // The stored map may be stale.
    const map = decodeClusterMap(await describeSeed(messenger, address))
    // A directory that is not in the map is joining or was removed, and has no original to displace.
    if (this.#addressIn(map) === undefined && map.epoch >= router.map.epoch) return this.#release(search)
    const added = this.#addMap(search, map)
    search.targets.set(address, sighting.finding !== Finding.silent)
    await Promise.all(added.map((each) => this.#ask(search, each)))
  }

  /** The twin may have replaced this directory. The copy of a cluster of one node has no peers to disturb. */
  async #checkTwin(search: Search, address: Address): Promise<void> {
    search.suspects++
    const map = await describeStranger(this.#options.messenger, address)
    search.suspects--
    const isOriginal = map === undefined ? !this.#isAlone : map.nodes.length > 1 && this.#addressIn(map) !== undefined
    if (isOriginal) this.#refuse(search, address)
  }

  #conclude(search: Search): void {
    const { startedMs, firstResponseMs, targets, suspects } = search
    if (suspects > 0 || (firstResponseMs === undefined && !this.#isAlone)) return
    const endMs =
      firstResponseMs === undefined ? startedMs + this.#witness.probeTimeoutMs : firstResponseMs + this.silenceMs
    if (this.#options.runtime.nowMs() >= endMs || [...targets.values()].every(Boolean)) this.#release(search)
  }

  #release(search: Search): void {
    if (this.#search !== search) return
    this.#search = undefined
    const { messenger, directory } = this.#options
    messenger.release()
    // The directory reports a failed write itself.
    if (directory.cloneMark() !== undefined) directory.storeCloneMark(null).catch(() => {})
    this.#ended.resolve()
  }

  #refuse(search: Search, address: Address): void {
    if (this.#search !== search) return
    const { nodeId, directory, router, stop } = this.#options
    const mark = { clusterId: router.map.clusterId, original: address }
    const recorded = this.#leftAddress === undefined ? undefined : directory.storeCloneMark(mark).catch(() => {})
    const text = `Node ${nodeId} of this cluster is already running at ${address}, so ${directory.location} is one of two copies of its data directory. The first to start runs, even if it is the older one: delete neither before you know which is which. To add a node, start it with an empty directory, a new \`id\` and \`seeds\`. To move a node, stop it before you copy its directory`
    stop(new RefusedError('ID_IN_USE', text), recorded)
  }

  /** A node that is held stays held. */
  close(): void {
    this.#search = undefined
    this.#loop.close()
    this.#ended.resolve()
  }
}
