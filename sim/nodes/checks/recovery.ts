/**
 * Bounds the time to recover from silent link faults, in outage plans. Each process continually writes a key of each
 * group, waits for its watch event, and reads it. Such a round is timed while the process has a path to a leader.
 *
 * - T1: Over a link that works, a round ends within 0.3 s of the election.
 * - T2: A round ends within 1.5 s after the link to the leader has healed.
 * - T3: A round ends within 1.5 s if only another member can reach the leader.
 * - T4: No request is relayed once the direct link has worked for 1.5 s.
 *
 * Invariant: paths and leaders are taken from the network and the replicas, never from what a client believes.
 */
import type { Replica } from '../../../src/engine/replica.js'
import type { KV } from '../../../src/kv/kv.js'
import { shardOf } from '../../../src/protocol/keys/sharding.js'
import { assignmentsOf, type ClusterMap } from '../../../src/shard/map/cluster-map.js'
import { Router } from '../../../src/shard/router.js'
import { Messenger } from '../../../src/transport/rpc/messenger.js'
import type { ViolationCode } from '../../violation.js'
import { relayedTarget } from '../link-faults.js'
import type { SimulatedNetwork } from '../network.js'
import type { Seams } from '../seams.js'
import { describeError, type SimulatedNode } from '../simulated-node.js'
import type { World } from '../world.js'
import type { NodeInvariants } from './checker.js'

export interface RecoveryEnvironment {
  readonly world: World
  readonly network: SimulatedNetwork
  readonly checker: NodeInvariants
  readonly seams: Seams
  readonly members: readonly SimulatedNode[]
  readonly nodes: readonly SimulatedNode[]
  map(): ClusterMap
  replicas(node: SimulatedNode): readonly Replica[]
}

interface Round {
  readonly node: SimulatedNode
  readonly group: number
  readonly startedUs: number
  step: 'put' | 'watch' | 'get'
}

interface Leadership {
  readonly node: SimulatedNode
  readonly term: number
  /** Since when it has led this term with working links to a quorum. */
  readonly sinceUs: number
}

const afterElectionUs = 300_000
const afterLinkChangeUs = 1_500_000
const pollUs = 10_000
const maxPauseMs = 500

export class RecoveryCheck {
  readonly #environment: RecoveryEnvironment
  readonly #violation: (invariant: ViolationCode, message: string) => void
  readonly #rounds = new Set<Round>()
  readonly #leaders = new Map<number, Leadership | undefined>()
  #stopped = false

  constructor(environment: RecoveryEnvironment, violation: (invariant: ViolationCode, message: string) => void) {
    this.#environment = environment
    this.#violation = violation
    const { nodes, seams, map } = environment
    for (const node of nodes) {
      for (const group of new Set(assignmentsOf(map()).map(({ group }) => group))) {
        node.process!.complete(0, () => {
          this.#call(node, node.node!.kv, group).catch((error: unknown) =>
            violation('T2', `A call of ${node.name} to group ${group} fails: ${describeError(error)}`),
          )
        })
      }
    }
    const onRelayed = (target: string) => this.#onRelayed(target)
    seams.replace(Messenger, 'send', (send) => {
      return function (to, channel, body) {
        const target = relayedTarget(channel, body)
        if (target !== null) onRelayed(target)
        return send.call(this, to, channel, body)
      }
    })
    this.#poll()
  }

  /** Stops the callers, and waits for their last rounds, whose writes would disturb the final comparisons. */
  async stop(): Promise<void> {
    this.#stopped = true
    await this.#environment.world.runUntil(() => this.#rounds.size === 0, afterLinkChangeUs)
  }

  async #call(node: SimulatedNode, kv: KV, group: number): Promise<void> {
    const { world } = this.#environment
    const random = world.stream(`recovery ${node.name} ${group}`)
    const key = this.#keyIn(group, node)
    const watch = kv.watch({ key })
    const events = watch[Symbol.asyncIterator]()
    await watch.ready
    while (!this.#stopped) {
      const round: Round = { node, group, startedUs: world.nowUs, step: 'put' }
      this.#rounds.add(round)
      await kv.put(key, '')
      round.step = 'watch'
      await events.next()
      round.step = 'get'
      await kv.get(key)
      this.#rounds.delete(round)
      await new Promise<void>((resolve) => node.process!.schedule(random.integer(1, maxPauseMs), resolve))
    }
    watch.close()
  }

  /** Returns a key that sorts before those of the other clients, so that their scans do not see it. */
  #keyIn(group: number, { name }: SimulatedNode): string {
    const router = new Router(this.#environment.map())
    for (let number = 0; ; number++) {
      const key = `a-recovery-${name}-${number}`
      if (router.groupOf(shardOf(Buffer.from(key), router.map.shards)) === group) return key
    }
  }

  /** Returns since when a link has worked in both directions, or infinity if it does not work. */
  #worksSinceUs({ address: one }: SimulatedNode, { address: other }: SimulatedNode): number {
    const { network } = this.#environment
    const links = [network.link(one, other), network.link(other, one)]
    return Math.max(...links.map((link) => (link.disconnects > 0 ? Number.POSITIVE_INFINITY : link.healedUs)))
  }

  #works(one: SimulatedNode, other: SimulatedNode): boolean {
    return Number.isFinite(this.#worksSinceUs(one, other))
  }

  #poll(): void {
    if (this.#stopped) return
    const { world, map } = this.#environment
    for (const { id } of map().groups) this.#leaders.set(id, this.#findLeader(id))
    for (const round of this.#rounds) this.#check(round)
    world.schedule(pollUs, () => this.#poll())
  }

  #findLeader(group: number): Leadership | undefined {
    const { world, members, replicas } = this.#environment
    const voters = members.flatMap((node) =>
      replicas(node).flatMap((replica) => (replica.group === group ? [{ node, replica }] : [])),
    )
    for (const { node, replica } of voters.filter(({ replica }) => replica.isLeader)) {
      const { term } = replica
      const following = voters.filter((voter) => voter.replica.term <= term && this.#works(node, voter.node))
      if (2 * following.length <= voters.length) continue
      const known = this.#leaders.get(group)
      return known?.term === term ? known : { node, term, sinceUs: world.nowUs }
    }
    return undefined
  }

  #check({ node, group, startedUs, step }: Round): void {
    const { world, network, members, checker } = this.#environment
    const leader = this.#leaders.get(group)
    if (leader === undefined) return
    const possibleUs = Math.max(startedUs, leader.sinceUs)
    const expect = (invariant: ViolationCode, sinceUs: number, limitUs: number, path: string): void => {
      checker.reach(`recovery-${invariant}`)
      if (world.nowUs <= sinceUs + limitUs) return
      this.#violation(
        invariant,
        `A ${step} of ${node.name} still waits, although ${leader.node.name} has led group ${group} and has been reachable ${path} for ${(world.nowUs - sinceUs) / 1000} ms`,
      )
    }
    if (this.#works(node, leader.node)) {
      const healedUs = this.#worksSinceUs(node, leader.node)
      if (healedUs + afterLinkChangeUs > possibleUs + afterElectionUs)
        expect('T2', healedUs, afterLinkChangeUs, 'again')
      else expect('T1', possibleUs, afterElectionUs, 'directly')
    } else if (members.some((relay) => this.#works(node, relay) && this.#works(relay, leader.node))) {
      // Any new fault may have hit the relay that was in use.
      expect('T3', Math.max(possibleUs, network.changedUs), afterLinkChangeUs, 'through a relay')
    }
  }

  #onRelayed(targetName: string): void {
    const { world, nodes } = this.#environment
    const [sender, target] = [world.current?.name, targetName].map((id) => nodes.find(({ name }) => name === id))
    if (this.#stopped || sender === undefined || target === undefined) return
    const workedUs = world.nowUs - this.#worksSinceUs(sender, target)
    if (workedUs > afterLinkChangeUs)
      this.#violation(
        'T4',
        `${sender.name} uses a relay to ${target.name}, whose link has worked for ${workedUs / 1000} ms`,
      )
  }
}
