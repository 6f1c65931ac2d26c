/**
 * RemoteGroups polls the health of the data groups of which this node has no replica. Without it, a client or a drained
 * node would look healthy while its cluster serves nobody.
 *
 * Invariants:
 * 1. While all is well, a poll is a single request, however large the cluster is. The groups take turns.
 * 2. A poll asks each node at most once, and polls do not overlap.
 * 3. A group counts as leaderless only if none of its members reports a leader. A group that responds only through a
 *    relay is assumed to be serving.
 */
import { inBackground } from '../base/background.js'
import { Reader, Writer } from '../base/codec.js'
import { ControlLoop } from '../base/control-loop.js'
import type { NodeId } from '../base/node-id.js'
import { hedge } from '../base/retry.js'
import type { MemberContext } from '../cluster/member-context.js'
import type { Links } from '../shard/client/links.js'
import type { ClusterContext } from '../shard/router.js'
import { askNode } from '../transport/rpc/node-context.js'

export const groupHealthMethod = 'group-health'

/** The values are part of the wire format, except for `leaderless`: a response omits such groups. */
const GroupHealth = { leaderless: 0, serving: 1, restoring: 2 } as const

const pollIntervalMs = 1000
/** The interval while a group is not serving, so that the node becomes ready soon after the group does. */
const recheckIntervalMs = 250
/** How long to wait for one member before asking the next as well. */
const nextMemberMs = 200
const healthQuery = { method: groupHealthMethod, timeoutMs: 1000, decode: decodeHealth }

export interface RemoteGroupsOptions extends ClusterContext {
  readonly links: Pick<Links, 'check' | 'broken'>
  /** Whether this node has a running replica of the group. */
  readonly isLocal: (group: number) => boolean
  /** Whether this node is in its cluster, so that other nodes accept its requests. */
  readonly hasJoined: () => boolean
}

/** A node's response, as the health by group. */
type Response = ReadonlyMap<number, number> | 'silent' | 'relayed'

/** Responds to polls with the health of the groups whose replicas on this node know a leader. */
export function serveGroupHealth({ messenger, engine }: Pick<MemberContext, 'messenger' | 'engine'>): void {
  messenger.handle(groupHealthMethod, () => {
    const writer = new Writer(64)
    const restoring = new Set(engine.restoringGroups())
    for (const { group, leader, stopped } of engine.host.replicas)
      if (leader !== null && !stopped)
        writer.varint(group).u8(restoring.has(group) ? GroupHealth.restoring : GroupHealth.serving)
    return writer.finish()
  })
}

function decodeHealth(reply: Uint8Array): Map<number, number> {
  const reader = new Reader(reply)
  const groups = new Map<number, number>()
  while (reader.remaining > 0) groups.set(reader.varint(), reader.u8())
  return groups
}

export class RemoteGroups {
  readonly #options: RemoteGroupsOptions
  /** The health of the groups that were not serving when they were last polled. */
  readonly #unhealthy = new Map<number, number>()
  #turn = 0
  readonly #loop: ControlLoop
  #hasPolled = false

  constructor(options: RemoteGroupsOptions) {
    this.#options = options
    this.#loop = new ControlLoop(options.runtime, () => inBackground(this.#poll().finally(() => this.#schedule())))
    this.#loop.wakeWithin(0)
  }

  get restoring(): number[] {
    const { router, hasJoined } = this.#options
    // Until the first poll has ended, only the map shows a restore.
    if (!this.#hasPolled && router.restore?.isDone === false && hasJoined()) return this.#groups
    return this.#groups.filter((group) => this.#unhealthy.get(group) === GroupHealth.restoring)
  }

  get leaderless(): number[] {
    return this.#groups.filter((group) => this.#unhealthy.get(group) === GroupHealth.leaderless)
  }

  /** Whether the first poll has ended, or none is needed: it learns nothing from members behind relays. */
  get isKnown(): boolean {
    const isBehindRelays = (group: number) => this.#options.router.membersOf(group).every((id) => this.#isRelayed(id))
    return this.#hasPolled || this.#groups.every(isBehindRelays)
  }

  #isRelayed(node: NodeId): boolean {
    return this.#options.links.broken.some((link) => link.node === node && link.relay !== null)
  }

  get #groups(): number[] {
    const { router, isLocal } = this.#options
    return router.dataGroups.filter((group) => !isLocal(group))
  }

  /** Starts a poll, unless one is in flight. */
  pollNow(): void {
    if (this.#loop.isScheduled) this.#loop.runNow()
  }

  #schedule(): void {
    this.#loop.wakeWithin(this.#unhealthy.size === 0 ? pollIntervalMs : recheckIntervalMs)
  }

  /** Checks the unhealthy groups, and then the others in rotation until one of them is serving. */
  async #poll(): Promise<void> {
    if (!this.#options.hasJoined()) return
    const groups = this.#groups
    for (const group of this.#unhealthy.keys()) if (!groups.includes(group)) this.#unhealthy.delete(group)
    if (groups.length === 0) return
    const turn = this.#turn++
    const others = rotate(groups, turn).filter((group) => !this.#unhealthy.has(group))
    // Each pass over the groups starts with the next member, which spreads the requests.
    const pass = Math.floor(turn / groups.length)
    const responses = new Map<NodeId, Promise<Response>>()
    for (const group of [...this.#unhealthy.keys()]) await this.#check(group, pass, responses)
    for (const group of others) if (await this.#check(group, pass, responses)) break
    this.#hasPolled = true
  }

  /** Records the health of a group, and resolves to whether it is serving. `responses` caches those of this poll. */
  async #check(group: number, pass: number, responses: Map<NodeId, Promise<Response>>): Promise<boolean> {
    const { runtime, router, nodeId } = this.#options
    const members = rotate(router.membersOf(group), pass).filter((member) => member !== nodeId)
    const seen: Response[] = []
    const reported = await hedge(runtime, nextMemberMs, members, async (member) => {
      const response = await responses.getOrInsertComputed(member, () => this.#ask(member))
      seen.push(response)
      return typeof response === 'string' ? undefined : response.get(group)
    })
    const isOnlyRelayed = seen.includes('relayed') && seen.every((response) => typeof response === 'string')
    const health = reported ?? (isOnlyRelayed ? GroupHealth.serving : GroupHealth.leaderless)
    if (health === GroupHealth.serving) this.#unhealthy.delete(group)
    else this.#unhealthy.set(group, health)
    return health === GroupHealth.serving
  }

  async #ask(node: NodeId): Promise<Response> {
    if (this.#loop.signal.aborted) return 'silent'
    const { runtime, links } = this.#options
    if (this.#isRelayed(node)) return 'relayed'
    // The search for a relay starts early, so that it has ended when the request times out.
    const cancel = runtime.schedule(nextMemberMs, () => links.check(node, false))
    const { response } = await askNode(this.#options, node, healthQuery).finally(cancel)
    return response ?? (this.#isRelayed(node) ? 'relayed' : 'silent')
  }

  close(): void {
    this.#loop.close()
  }
}

function rotate<Item>(items: readonly Item[], steps: number): Item[] {
  return items.map((_, index) => items[(index + steps) % items.length]!)
}
