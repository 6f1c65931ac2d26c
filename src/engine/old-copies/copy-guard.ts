/**
 * CopyGuard finds out that this node's data directory is an old copy, and keeps its replicas out of their groups. Each
 * bundle of Raft messages begins with the sender's stamp, and with the stamp that it remembers of the receiver.
 *
 * Invariants:
 * 1. The remembered stamp is compared before any message of its bundle is delivered. An old copy therefore neither
 *    answers a node that knew a later state of it, nor counts that node's vote.
 * 2. A held replica never runs again. Its log and state stay until cluster/identity/old-copy-watch.ts destroys it.
 * 3. A directory issues no stamp until it has a replica that is not held. An old copy that only waits therefore leaves
 *    no trace on its peers, and the right directory can still take its place.
 */
import { CorruptionError } from '../../base/errors.js'
import type { NodeId } from '../../base/node-id.js'
import type { ReportNotice } from '../../base/notice-fields.js'
import type { Runtime } from '../../base/runtime.js'
import type { DataDirectory } from '../directory/data-directory.js'
import type { Incarnations } from '../incarnations.js'
import type { Replica } from '../replica.js'
import { type HeldReplica, OwnLineage } from './own-lineage.js'
import { PeerStamps } from './peer-stamps.js'
import { type BundleStamps, emptyStamp, isLater, type Stamp, type StampExchange } from './stamps.js'

export interface CopyGuardOptions {
  readonly runtime: Runtime
  readonly directory: DataDirectory
  readonly incarnations: () => Incarnations
  readonly replicaOf: (group: number) => Replica | undefined
  readonly onNotice?: ReportNotice | undefined
}

/** A node that is not in the map may have joined a moment ago, or may still vote for its removal. */
const maxUnlistedNodes = 32

export class CopyGuard implements BundleStamps {
  readonly peers: PeerStamps
  /** The sole voters that went on running when this run was found to be an old copy. */
  spared: readonly Replica[] = []
  /** The members that have lately asked for their original. They run, but send no stamps until that search ends. */
  readonly searchingPeers = new Set<NodeId>()
  readonly #options: CopyGuardOptions
  readonly #lineage: OwnLineage
  /** By node: what it remembers of this directory, according to its last bundle. */
  readonly #shown = new Map<NodeId, Stamp>()
  #isStarted = false
  #isReplicated = true
  #isRemoved: (node: NodeId) => boolean = () => false
  #hasParticipated = false
  /** Until then, the node waits for witnesses that have not responded. */
  abstainsUntilMs = Number.NEGATIVE_INFINITY

  constructor(options: CopyGuardOptions) {
    this.#options = options
    this.#lineage = new OwnLineage(options.directory, options.runtime)
    this.peers = new PeerStamps(options.directory)
  }

  /** Begins the run. `replicas` is the cluster's replication factor. */
  start(replicas: number, isRemoved: (node: NodeId) => boolean): void {
    this.#isRemoved = isRemoved
    this.#isStarted = true
    this.#isReplicated = replicas > 1
    this.#lineage.beginRun()
    if (this.held.length > 0) this.#report()
  }

  /** The held replicas that have not been destroyed yet. */
  get held(): HeldReplica[] {
    const incarnations = this.#options.incarnations()
    return this.#lineage.held.filter(({ group, incarnation }) => incarnations.incarnationOf(group) === incarnation)
  }

  isHeld(group: number): boolean {
    return this.held.some((replica) => replica.group === group)
  }

  /** The reason why a held replica does not run. */
  get error(): CorruptionError {
    return new CorruptionError(
      `The data directory is an old copy: node ${this.#lineage.witness} knew a later state of it. Delete nothing, and start all other members: a healthy majority refills this node. If none can form, put the right directory back, or recover (docs/old-copies.md)`,
    )
  }

  #stamp(): Stamp {
    this.#hasParticipated ||= this.#options.incarnations().liveGroups.some((group) => !this.isHeld(group))
    return this.#hasParticipated ? this.#lineage.stamp() : emptyStamp(this.#lineage.directoryId)
  }

  hasHeard(node: NodeId): boolean {
    return this.#shown.has(node)
  }

  /** Whether a node has shown that it remembers this directory's current state. */
  isKnownTo(node: NodeId): boolean {
    const shown = this.#shown.get(node)
    return shown !== undefined && !isLater(this.#stamp(), shown)
  }

  /** Limits what is kept about nodes that are not in the cluster map. */
  prune(isListed: (node: NodeId) => boolean): void {
    for (const node of this.peers.nodes.filter((each) => !isListed(each)).slice(0, -maxUnlistedNodes)) {
      this.peers.forget(node)
      this.#shown.delete(node)
    }
  }

  exchangeFor(node: NodeId, wantsReply: boolean): StampExchange | undefined {
    if (!this.#isStarted) return undefined
    const comparedPosition = this.#shown.get(node)?.position ?? 0
    return { own: this.#stamp(), remembered: this.peers.of(node), comparedPosition, wantsReply }
  }

  admit(node: NodeId, exchange: StampExchange): boolean {
    const { remembered } = exchange
    // A copy from the time of the bootstrap is only about to create the replicas that must be held.
    if (!this.#isStarted) return !isLater(remembered, emptyStamp(0))
    if (remembered.directoryId === this.#lineage.directoryId) {
      if (this.#lineage.lacks(remembered)) {
        // The cluster has gone on without that node, and without the history that it remembers.
        if (this.#isRemoved(node)) return false
        this.hold(node, remembered)
      }
      this.#shown.set(node, remembered)
    } else this.#shown.delete(node)
    return this.peers.record(node, exchange)
  }

  /** Stops the replicas for good, because `witness` has shown a stamp that this directory lacks. */
  hold(witness: NodeId, lacked: Stamp): void {
    const { replicaOf } = this.#options
    const incarnations = this.#options.incarnations()
    // Without replication there is no better copy to wait for. If a group has moved away, the watch finds that out.
    const groups = incarnations.liveGroups.filter(
      (group) => !this.isHeld(group) && (this.#isReplicated || !replicaOf(group)?.isOnlyCopy),
    )
    const added = groups.map((group) => ({ group, incarnation: incarnations.incarnationOf(group)! }))
    this.#lineage.beginGeneration(lacked, witness, [...this.held, ...added])
    this.spared = incarnations.liveGroups.flatMap((group) => (this.isHeld(group) ? [] : (replicaOf(group) ?? [])))
    this.#hasParticipated = false
    for (const group of groups) {
      replicaOf(group)?.stop()
      incarnations.restart(group)
    }
    this.#report()
  }

  #report(): void {
    const { directory, onNotice } = this.#options
    const peer = this.#lineage.witness
    const consequence =
      this.held.length > 0
        ? 'Its replicas do not vote, and keep their data until a healthy majority can refill them. Delete nothing, and start all other members'
        : 'It has no replica that other members could refill, and goes on without the later writes'
    const text = `${directory.location} is an old copy: node ${peer} knew a later state of it. ${consequence} (docs/old-copies.md)`
    onNotice?.('error', text, { code: 'OLD_COPY', peer })
  }
}
