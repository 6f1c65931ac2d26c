/**
 * EngineService runs in the engine's thread. It opens the member, serves it to the application's thread, and reports
 * the member's events there.
 *
 * Invariants:
 * 1. Nothing that keeps the cluster running waits for the application's thread. A peer's request for the status waits
 *    for at most `jobsTimeoutMs`.
 * 2. A new cluster map is sent before any response that depends on it.
 * 3. If the application hangs until the queue is full, it loses events and log lines, and is told how many. It never
 *    loses a failure.
 */
import { inBackground } from '../../base/background.js'
import { UnavailableError } from '../../base/errors.js'
import { systemRuntime } from '../../base/runtime.js'
import { linkSignals } from '../../base/signals.js'
import type { FileCalls } from '../../engine/storage/log/file-calls.js'
import type { JobStatus } from '../../mapreduce/index.js'
import type { ClusterMap } from '../../shard/map/cluster-map.js'
import type { Router } from '../../shard/router.js'
import { serveStatus } from '../../status/cluster-status.js'
import type { MeasuredStatus } from '../../status/node-status.js'
import { Notices } from '../../status/notices.js'
import { NodeHealth } from '../health.js'
import { openMember } from '../member.js'
import type { Member } from '../member-components.js'
import type { MemberOptions } from '../options.js'
import { cloneError } from './cloned-errors.js'
import type { ApplicationLink, EngineReport, Routes } from './messages.js'

/** How long the status for a peer waits for the application's list of jobs. After that it has the previous list. */
const jobsTimeoutMs = 100
/** The delay before another attempt to send what a full queue has refused. */
const retryMs = 100

export class EngineService {
  readonly #link: ApplicationLink
  readonly #notices: Notices
  #health: NodeHealth | undefined
  /** The first failure of the node from before the member was open, or null. */
  #earlyFailure: unknown = null
  #jobs: readonly JobStatus[] = []
  #droppedEvents = 0
  /** The routes that were last sent as a message. */
  #sent: { readonly map?: ClusterMap; readonly addresses?: string } = {}
  #routesSequence = 0
  #isRetrying = false

  constructor(link: ApplicationLink) {
    this.#link = link
    this.#notices = new Notices(systemRuntime, (message) => this.#trackDrops(link.offer('notice', message)))
  }

  /** Rejects as documented for `openNode`. */
  async open(options: MemberOptions, logCalls: FileCalls): Promise<void> {
    const link = this.#link
    const notices = this.#notices
    const member = await openMember(
      { ...options, onUpgrade: (progress) => link.offer('upgradeProgress', progress) },
      {
        notices,
        logCalls,
        onFailure: (error, corruptGroup) => this.#fail(error, corruptGroup),
        onStatus: (status) => this.#trackDrops(link.offer('status', status)),
        onRefused: (refusal) => this.#trackDrops(link.offer('refused', refusal)),
        whyWaiting: () => this.#health?.whyWaiting(),
      },
    )
    const { router, messenger, directory, client } = member
    const health = new NodeHealth({
      ...member,
      notices,
      links: member.channel.links,
      member,
      transport: options.transport,
      runningJobs: () => this.#jobs,
      thread: true,
    })
    this.#health = health
    this.#serveClient(member)
    this.#serveCluster(member)
    this.#serveHealth(member, health)
    const report = this.#engineReport(router, health)
    link.notify('opened', { address: messenger.address, location: directory.location, report })
    if (this.#earlyFailure !== null) this.#fail(this.#earlyFailure, undefined)
    // Later events go in a later message, so that the application can add its listeners first.
    link.flush()
    this.#sent = { map: router.map }
    router.onUpdate(() => this.#sendRoutes(router))
    router.onAddresses(() => this.#sendRoutes(router))
    client.released.then(
      () => link.notify('released'),
      () => {},
    )
  }

  #fail(error: unknown, corruptGroup: number | undefined): void {
    if (this.#health === undefined) {
      if (corruptGroup === undefined) this.#earlyFailure ??= error
      return
    }
    this.#health.fail(error, corruptGroup)
    this.#link.notify('failure', cloneError(error), corruptGroup)
  }

  /** Counts an event that the full queue has refused, and reports the total once the queue accepts one again. */
  #trackDrops(isSent: boolean): void {
    if (!isSent) this.#droppedEvents++
    else if (this.#droppedEvents > 0) {
      const count = this.#droppedEvents
      this.#droppedEvents = 0
      this.#notices.report('warn', `${count} events and log lines were dropped while the application did not respond`, {
        code: 'EVENTS_DROPPED',
      })
    }
  }

  #serveClient({ channel }: Member): void {
    const link = this.#link
    channel.onReply((requestId, status, body, from) => link.offer('reply', requestId, status, body, from))
    channel.onLinkEvent((...event) => link.offer('linkEvent', ...event))
    link.serve({
      checkLink: (node) => channel.checkLink(node),
      request: (target, requestId, kind, consistency, group, payload) =>
        channel.send(target, { requestId, kind, consistency, group }, payload),
    })
  }

  #serveCluster({ messenger, keeper, checkState }: Member): void {
    const link = this.#link
    messenger.onPeerState((...change) => link.offer('peerState', ...change))
    link.serve({
      callPeer: (to, method, payload, options, signal) =>
        messenger.request(to, method, payload, { ...options, signal }),
      forwardMethod: (method) =>
        messenger.handle(method, ({ nodeId, address }, payload, signal) =>
          link.call('handlePeer', [method, { nodeId, address }, payload], signal),
        ),
      startServing: () => messenger.startServing(),
      refreshMap: () => keeper.refreshSoon(),
      latestMap: (timeoutMs, signal) => keeper.latest({ signal, ...(timeoutMs !== undefined && { timeoutMs }) }),
      changeMap: async (changeId, announces, signal) => {
        const change = (map: ClusterMap) => link.call('applyChange', [changeId, map], signal)
        if (!announces) return keeper.change(change, { signal })
        await keeper.changeAndAnnounce(change, { signal })
        return undefined
      },
      hearCheck: (announcement) => checkState.hear(announcement),
      refreshChecks: (timeoutMs, signal) => checkState.refresh({ timeoutMs, signal }),
    })
  }

  #serveHealth(member: Member, health: NodeHealth): void {
    const link = this.#link
    const report = () => this.#engineReport(member.router, health)
    serveStatus(member.messenger, () => this.#statusForPeer(health))
    link.serve({
      report,
      measure: () => ({ report: report(), ...health.measurements() }),
      hasPolledGroups: () => health.hasPolledGroups(),
      reportRefusal: (refusal) => this.#notices.reportRefusal(refusal),
      beginClosing: () => health.close(),
      close: () =>
        inBackground(
          member
            .close()
            .then(
              () => link.notify('closed', report(), null),
              (error: unknown) => link.notify('closed', report(), cloneError(error)),
            )
            .then(member.unlocked)
            .then(() => link.notify('unlocked')),
        ),
    })
  }

  async #statusForPeer(health: NodeHealth): Promise<MeasuredStatus> {
    const reason = () => new UnavailableError('The application does not respond')
    const { signal, release } = linkSignals([], { runtime: systemRuntime, timeoutMs: jobsTimeoutMs, reason })
    this.#jobs = await this.#link.call('runningJobs', [], signal).catch(() => this.#jobs)
    release()
    return health.measuredStatus()
  }

  #engineReport(router: Router, health: NodeHealth): EngineReport {
    const { failure, ...facts } = health.facts()
    const routes = { map: router.map, addresses: router.addressBook, sequence: ++this.#routesSequence }
    return { facts, failure: cloneError(failure), whyWaiting: health.whyWaiting(), routes }
  }

  #sendRoutes(router: Router): void {
    const { map, addressBook } = router
    const addresses = JSON.stringify(addressBook)
    if (map === this.#sent.map && addresses === this.#sent.addresses) return
    const sequence = ++this.#routesSequence
    const routes: Routes = { ...(map !== this.#sent.map && { map }), addresses: addressBook, sequence }
    if (this.#link.offer('routes', routes)) this.#sent = { map, addresses }
    else if (!this.#isRetrying) {
      this.#isRetrying = true
      systemRuntime.schedule(retryMs, () => {
        this.#isRetrying = false
        this.#sendRoutes(router)
      })
    }
  }
}
