/**
 * Membership is the state machine of a node's own membership in its cluster: bootstrapping or joining, announcing its
 * address in the cluster map, noticing its removal, and leaving. It constructs nothing: src/node/member-components.ts
 * passes in the components that it starts.
 *
 * Invariants:
 * 1. The map keeper, the control loops and the client start only after the bootstrap has ended.
 * 2. A node that was removed from the map never adds itself again, and reports that it was removed.
 * 3. A removed node closes only when its groups no longer need it, or after `leaveTimeoutMs` with a warning.
 */

import { maxStallMs } from '../base/disk-wait.js'
import { ClosedError, UnavailableError } from '../base/errors.js'
import { isClientId } from '../base/node-id.js'
import type { PartialOptions } from '../base/options/option-kinds.js'
import { checkMemberVersion, protocol } from '../base/protocol.js'
import { pollUntil } from '../base/retry.js'
import type { Timers } from '../base/timers.js'
import type { KvClient } from '../shard/client/kv-client.js'
import { withVersionAtLeast } from '../shard/map/cluster-map.js'
import { encodeClusterMap } from '../shard/map/map-codec.js'
import { withNode, withTimedNode } from '../shard/map/node-changes.js'
import type { Bootstrapper } from './bootstrap/bootstrapper.js'
import { removedError } from './bootstrap/startup.js'
import type { OwnAddress } from './discovery/own-address.js'
import { checkDescribeRequest } from './discovery/seeds.js'
import type { CloneGuard } from './identity/clone-guard.js'
import type { MapKeeper } from './map-keeper.js'
import type { MemberContext } from './member-context.js'

/** A control loop that runs while the node is in its cluster. */
export interface Controller {
  start(): void
  /** Requests a reconcile pass soon, because something has changed. */
  wake(): void
  close(): void
}

/** @internal */
export interface MembershipOptions
  extends Pick<
    MemberContext,
    'nodeId' | 'runtime' | 'messenger' | 'router' | 'directory' | 'engine' | 'timers' | 'onNotice' | 'onFailure'
  > {
  /** The timers that the node's options specify. */
  readonly configuredTimers: PartialOptions<Timers>
  readonly zone: string | undefined
  readonly client: KvClient
  readonly keeper: MapKeeper
  readonly ownAddress: OwnAddress
  readonly bootstrapper: Bootstrapper
  readonly clones: CloneGuard
  readonly controllers: readonly Controller[]
  /** Whether the data directory was empty at startup. */
  readonly isNew: boolean
}

/**
 * The state of a node's membership in its cluster.
 *
 * - `founding`: the node is bootstrapping the cluster, and waits for the other initial members.
 * - `joining`: the node waits to be added to the cluster map.
 * - `member`: the node is in the cluster map.
 * - `removed`: the node was removed, or a node with another data directory has taken over its id.
 */
export type MembershipState = 'founding' | 'joining' | 'member' | 'removed'

/** The longest time that closing a removed node waits for groups that need it until other nodes have replaced it. */
const leaveTimeoutMs = 30_000
const leavePollMs = 10

/** @internal */
export class Membership {
  readonly #options: MembershipOptions
  readonly #closing = new AbortController()
  #phase: Exclude<MembershipState, 'removed'> = 'member'
  /** Whether the node has counted as a member since it was opened. */
  #wasMember: boolean
  #hasReportedRemoval = false
  #isTooOld = false
  #entering: Promise<void> = Promise.resolve()

  constructor(options: MembershipOptions) {
    this.#options = options
    this.#wasMember = options.isNew
  }

  get state(): MembershipState {
    if (this.#phase !== 'member') return this.#phase
    const { nodeId, directoryId } = this.#options.bootstrapper.identity
    return this.#options.router.node(nodeId)?.directoryId === directoryId ? 'member' : 'removed'
  }

  /** Registers the request handlers, and bootstraps, joins or rejoins the cluster in the background. */
  start(): void {
    const { directory, router, bootstrapper, onFailure } = this.#options
    this.#serve()
    router.onUpdate(() => {
      this.#followProtocolVersion()
      this.#reportRemoval()
    })
    const pending = directory.pendingAdmission()
    if (pending?.kind !== 'founding') {
      this.#enter(pending?.kind === 'joining')
      return
    }
    this.#phase = 'founding'
    const { signal } = this.#closing
    this.#entering = bootstrapper
      .run(pending, signal, ({ mustJoin }) => {
        this.#wasMember = true
        this.#enter(mustJoin)
      })
      .catch((error: unknown) => {
        if (!signal.aborted) onFailure(error)
      })
  }

  #serve(): void {
    const { messenger, router, keeper, bootstrapper } = this.#options
    const checkBootstrapped = () => {
      if (this.#phase !== 'founding') return
      throw new UnavailableError(
        `Node ${bootstrapper.identity.nodeId} is not in a cluster yet: ${bootstrapper.whyWaiting}`,
      )
    }
    bootstrapper.serve(() => this.#phase === 'joining')
    messenger.handle('describe', (_from, request) => {
      checkBootstrapped()
      checkDescribeRequest(request)
      return encodeClusterMap(withVersionAtLeast(router.map))
    })
    messenger.handle('introduce', ({ nodeId, address, identity }, request) => {
      checkBootstrapped()
      const isTrusted = identity?.rights === undefined
      const isClient = !isTrusted || isClientId(nodeId)
      if (!isClient) this.#options.clones.onContact(address)
      return keeper.handleIntroduction(request, isTrusted, isClient)
    })
  }

  /** Starts taking part in the cluster. */
  #enter(isJoining: boolean): void {
    const { ownAddress, keeper, controllers, client, onFailure } = this.#options
    this.#phase = isJoining ? 'joining' : 'member'
    // The listed address may be that of an earlier data directory of this node.
    if (isJoining) ownAddress.requireProbe()
    if (!ownAddress.needsProbe) keeper.start()
    for (const controller of controllers) controller.start()
    client.release()
    this.#reportRemoval()
    this.#entering = this.#announce(isJoining).catch((error: unknown) => {
      if (!(error instanceof ClosedError)) onFailure(error)
    })
  }

  /** Adds this node to the map, or updates its address there. A node that was removed is not added again. */
  async #announce(isJoining: boolean): Promise<void> {
    const { directory, router, timers, keeper, ownAddress, bootstrapper, zone, messenger, clones } = this.#options
    if (ownAddress.needsProbe) {
      await ownAddress.probeListed()
      keeper.start()
    }
    if (messenger.isHeld) {
      await clones.ended
      if (messenger.isHeld) return
      // The introductions so far were anonymous.
      keeper.start()
    }
    await ownAddress.persist()
    const { nodeId, directoryId } = bootstrapper.identity
    const own = { id: nodeId, address: ownAddress.address, directoryId, ...(zone && { zone }) }
    await keeper.changeAndAnnounce((map) => {
      const isKnown = map.nodes.find(({ id }) => id === nodeId)?.directoryId === directoryId
      return isKnown || isJoining ? withNode(map, { ...own, maxProtocolVersion: protocol.latest }, timers) : null
    })
    clones.watchMap()
    // The data directory now holds the cluster's timers, so the next start uses them too.
    if (timers.matchesCluster && router.map.untimed?.includes(nodeId))
      await keeper.change((map) => withTimedNode(map, nodeId))
    this.#warnOfIgnoredTimers()
    if (isJoining) {
      await directory.markAdmitted()
      this.#phase = 'member'
    }
    this.#reportRemoval()
    this.#wasMember = true
  }

  /** Warns if the configured timers are not in effect, so that nobody assumes that they are. */
  #warnOfIgnoredTimers(): void {
    const { timers, configuredTimers, bootstrapper } = this.#options
    const text = timers.whyIgnored(configuredTimers)
    if (text !== null)
      process.emitWarning(`quorate: node ${bootstrapper.identity.nodeId} ${text}`, { code: 'QUORATE_TIMERS' })
  }

  /**
   * Enables the formats of the map's protocol version. A node that was downgraded while it was offline may be too old
   * for that version, and then fails.
   */
  #followProtocolVersion(): void {
    const { router, messenger, onFailure } = this.#options
    const { protocolVersion: version, map } = router
    messenger.setProtocolVersion(version)
    if (version <= protocol.latest || this.#isTooOld) return
    this.#isTooOld = true
    try {
      checkMemberVersion(`cluster ${map.clusterId}`, version)
    } catch (error) {
      onFailure(error)
    }
  }

  /**
   * Reports a removal that happened while the node was offline as a failure, so that the node does not look healthy. A
   * removal while the node is running is intended, and is not reported.
   */
  #reportRemoval(): void {
    if (this.#wasMember || this.#hasReportedRemoval || this.state !== 'removed') return
    this.#hasReportedRemoval = true
    const { directory, bootstrapper, onFailure } = this.#options
    onFailure(removedError(directory.location, bootstrapper.identity))
  }

  /**
   * Aborts a running bootstrap. If the node was removed, waits until no group needs it any more, because its vote may
   * be the one that commits the removal.
   */
  async leave(): Promise<void> {
    const { runtime, engine, keeper, timers, directory, router, nodeId } = this.#options
    this.#closing.abort(new ClosedError('The node is closed'))
    if (this.#phase !== 'member') return
    // Another directory has taken over the id while this one was offline, so no group addresses its replicas.
    if (this.#hasReportedRemoval && router.node(nodeId) !== undefined) return
    // The node may have been removed a moment ago. If it closed without knowing that, a group could lose its quorum.
    if (this.state === 'member') await keeper.catchUp(2 * timers.electionTimeoutMs)
    const neededBy = () => (this.state === 'removed' ? engine.host.replicas.filter(({ stopped }) => !stopped) : [])
    // A node whose disk hangs cannot help to commit anything.
    const isDone = () => neededBy().length === 0 || directory.stalledForMs >= maxStallMs
    const startedMs = runtime.nowMs()
    await pollUntil({ runtime, delayMs: leavePollMs, timeoutMs: leaveTimeoutMs }, isDone)
    const groups = neededBy().map(({ group }) => group)
    const waitedMs = Math.min(leaveTimeoutMs, Math.round(runtime.nowMs() - startedMs))
    if (groups.length > 0)
      this.#warnOfUnfinishedRemoval(
        groups.sort((one, other) => one - other),
        waitedMs,
      )
  }

  #warnOfUnfinishedRemoval(groups: readonly number[], waitedMs: number): void {
    const { bootstrapper, onNotice } = this.#options
    const which = `${groups.length === 1 ? 'group' : 'groups'} ${groups.join(', ')}`
    const text = `gave up waiting for its removal from ${which} after ${waitedMs} ms, and is closing. A group that still counts on this node may lose its majority: start any nodes that are down, and check the status of the cluster`
    onNotice('warn', text, { code: 'REMOVAL_UNFINISHED' })
    process.emitWarning(`quorate: node ${bootstrapper.identity.nodeId} ${text}`, { code: 'QUORATE_REMOVAL' })
  }

  /** Resolves when the background work of bootstrapping or announcing has ended. */
  settled(): Promise<void> {
    return this.#entering
  }
}
