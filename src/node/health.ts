/**
 * NodeHealth gathers a node's status from its components, and owns its failure state.
 *
 * Invariants:
 * 1. `status` sends no request.
 * 2. A failure of the node is permanent. The failure of a corrupt replica ends when the replica is replaced.
 */

import type { ArchiveStatus } from '../base/archive-types.js'
import { messageOf } from '../base/errors.js'
import { protocol, release } from '../base/protocol.js'
import type { Cancel } from '../base/runtime.js'
import { onlyTimers } from '../base/timers.js'
import type { Bootstrapper } from '../cluster/bootstrap/bootstrapper.js'
import type { CheckState } from '../cluster/check/check-state.js'
import type { ClusterClock } from '../cluster/cluster-clock.js'
import type { ClusterSpace } from '../cluster/cluster-space.js'
import type { IdentityGuards } from '../cluster/identity/identity-guards.js'
import type { MemberContext } from '../cluster/member-context.js'
import type { Membership } from '../cluster/membership.js'
import type { JobStatus } from '../mapreduce/index.js'
import type { Links } from '../shard/client/links.js'
import type { Relay } from '../shard/relay.js'
import type { ClusterContext } from '../shard/router.js'
import { certificateProblems, certificatesOf, logCertificates } from '../status/certificates.js'
import { describeRestore, findingsOf, type NodeFacts, replicationOf } from '../status/findings.js'
import { MemberMeter } from '../status/member-metrics.js'
import type { MeasuredStatus, NodeStatus } from '../status/node-status.js'
import type { Notices } from '../status/notices.js'
import type { Readiness } from '../status/readiness.js'
import { RemoteGroups, serveGroupHealth } from '../status/remote-groups.js'
import type { Transport } from '../transport/transport.js'
import type { StoreHealth } from './facade.js'

/** The components that only a member has. */
export interface MemberParts extends MemberContext {
  readonly checkState: CheckState
  readonly bootstrapper: Bootstrapper
  readonly guards: IdentityGuards
  readonly membership: Membership
  readonly relay: Relay
  readonly readiness: Readiness
  readonly space: ClusterSpace
  readonly archiver: { status(): ArchiveStatus } | undefined
}

export interface NodeHealthOptions extends ClusterContext {
  readonly transport: Transport
  readonly notices: Notices
  readonly links: Links
  readonly clock: ClusterClock
  /** Null for a client. */
  readonly member: MemberParts | null
  readonly runningJobs: () => readonly JobStatus[]
  /** Whether this is the engine's own thread. */
  readonly thread: boolean
}

/** What a `Node` knows about its own health. */
export interface Health extends StoreHealth<NodeStatus> {
  /** Records that the node has failed, or only its replica of `corruptGroup`. */
  fail(error: unknown, corruptGroup?: number): void
  /** Returns the status with a member's measurements. It does not block the calling thread. */
  measuredStatus(): MeasuredStatus | Promise<MeasuredStatus>
  /** Describes what this node knows to be in the way of its calls, for error messages. Undefined if nothing is. */
  whyWaiting(): string | undefined
  /** Whether the groups without a replica on this node have been polled. If not, it starts a poll. */
  hasPolledGroups(): boolean
}

export class NodeHealth implements Health {
  readonly #remoteGroups: RemoteGroups
  readonly #meter: MemberMeter | null
  failure: unknown = null
  readonly #options: NodeHealthOptions
  readonly #stopLogging: Cancel
  #isClosed = false

  constructor(options: NodeHealthOptions) {
    this.#options = options
    const { runtime, transport, notices, member } = options
    this.#remoteGroups = new RemoteGroups({
      ...options,
      isLocal: (group) => member?.host.replica(group)?.stopped === false,
      hasJoined: () => member === null || member.membership.state === 'member',
    })
    this.#meter = member && new MemberMeter(member)
    if (member !== null) serveGroupHealth(member)
    this.#stopLogging = logCertificates(transport, runtime, notices)
  }

  fail(error: unknown, corruptGroup?: number): void {
    if (corruptGroup === undefined) this.failure ??= error
  }

  hasPolledGroups(): boolean {
    if (this.#remoteGroups.isKnown) return true
    this.#remoteGroups.pollNow()
    return false
  }

  status(): NodeStatus {
    const facts = this.facts()
    return { ...facts, ...findingsOf(facts, this.#options.router.map) }
  }

  measuredStatus(): MeasuredStatus {
    return { ...this.status(), ...this.measurements() }
  }

  measurements(): Pick<MeasuredStatus, 'metrics'> {
    return this.#meter === null || this.#isClosed ? {} : { metrics: this.#meter.read() }
  }

  facts(): NodeFacts {
    const { nodeId: id, runtime, router, transport, notices, links, clock, member, runningJobs, thread } = this.#options
    const { map } = router
    const groups = (member?.engine.status() ?? []).map((status) => ({
      ...status,
      wanted: map.replicas,
      ...member?.readiness.lagOf(status.group),
    }))
    const waitingFor = member?.bootstrapper.waitingFor ?? []
    const clusterId = member?.bootstrapper.clusterId ?? map.clusterId
    return {
      id,
      role: member === null ? 'client' : 'member',
      state: member?.membership.state ?? 'client',
      clusterId,
      release,
      maxProtocolVersion: protocol.latest,
      ...(clusterId !== '' && { protocolVersion: router.protocolVersion }),
      ...(this.#isClosed && { isClosed: true }),
      ...(groups.length === 0 && waitingFor.length === 0 && this.#cutOff()),
      ...(router.node(id)?.isDrained && { drain: groups.length > 0 ? 'draining' : 'drained' }),
      ...(member !== null && {
        timers: onlyTimers(member.timers),
        corruption: { ...member.engine.corruptionCounts },
        ...member.space.status(),
        setAside: member.directory.setAside,
        ...(member.directory.leveldb && { leveldb: member.directory.leveldb }),
        identityProblems: member.guards.problems(),
        checks: member.checkState.status(),
        ...(member.archiver && { archive: member.archiver.status() }),
        relayRequests: { forwarded: member.relay.forwarded, dropped: member.relay.dropped },
      }),
      ...(!this.#isClosed && this.failure === null && member?.readiness.facts()),
      ...this.#failures(),
      ...this.#leaderless(),
      clockOffsetMs: clock.offsetMs,
      brokenLinks: links.broken,
      waitingFor,
      groups,
      restoring: this.#restoring(),
      replication: replicationOf(map),
      certificates: certificatesOf(transport, runtime),
      jobs: runningJobs(),
      troubles: notices.warningsAndErrors,
      thread,
      logWrites: member?.host.logWrites ?? 0,
    }
  }

  whyWaiting(): string | undefined {
    const { runtime, transport, member } = this.#options
    const restoring = this.#restoring()
    const reasons = [
      ...(restoring.length > 0 ? [describeRestore(restoring)] : []),
      ...(this.failure === null ? [] : [`this node has stopped serving: ${messageOf(this.failure)}`]),
      ...certificateProblems(certificatesOf(transport, runtime)),
    ]
    return member?.bootstrapper.whyWaiting ?? (reasons.length === 0 ? undefined : reasons.join('; '))
  }

  #restoring(): number[] {
    const local = this.#options.member?.engine.restoringGroups() ?? []
    return [...local, ...this.#remoteGroups.restoring].sort((left, right) => left - right)
  }

  #leaderless(): Pick<NodeFacts, 'leaderless' | 'isLeaderless'> {
    const { leaderless } = this.#remoteGroups
    const { router } = this.#options
    const isLeaderless = router.dataGroups.every((id) => leaderless.includes(id) || router.shardsOf(id).length === 0)
    return { leaderless, ...(isLeaderless && { isLeaderless }) }
  }

  #cutOff(): Pick<NodeFacts, 'isCutOff' | 'unreachable'> {
    const { nodeId, router, links } = this.#options
    const unreachable = []
    for (const { id } of router.map.nodes) {
      if (id === nodeId) continue
      const reason = links.whyUnreachable(id)
      if (reason === undefined) return {}
      unreachable.push({ id, reason })
    }
    return unreachable.length === 0 ? {} : { isCutOff: true, unreachable }
  }

  #failures(): Pick<NodeFacts, 'failure' | 'failureScope' | 'failedReplicas'> {
    const { nodeId, router, member } = this.#options
    // Nobody replaces a replica whose group has moved to other nodes, and nobody needs it.
    const failed = (member?.engine.failedReplicas() ?? []).filter(({ group }) =>
      router.membersOf(group).includes(nodeId),
    )
    const failedReplicas = failed.map(({ error, ...replica }) => ({ ...replica, reason: error.message }))
    if (this.failure !== null) return { failure: this.failure, failureScope: 'node', failedReplicas }
    const corrupt = failed.find(({ stage }) => stage === 'corrupt')
    return { failure: corrupt?.error ?? null, ...(corrupt && { failureScope: 'replica' }), failedReplicas }
  }

  close(): void {
    this.#isClosed = true
    this.#remoteGroups.close()
    this.#stopLogging()
  }
}
