/**
 * Takes away one zone after another (fault p12), each once the cluster has stopped moving replicas.
 *
 * - Z1: Every group, including the meta group, commits new entries without the zone.
 * - Z2: While all members run, the cluster map stops changing.
 *
 * Invariant: neither check uses the product's rules of placement.
 */
import { describeCluster } from './describe-cluster.js'
import type { FaultTargets } from './faults.js'
import type { NodePlan } from './plan.js'
import { proposeEverywhere } from './stop-trials.js'
import type { ZoneLoss } from './zone-plan.js'

interface ZoneEnvironment extends FaultTargets {
  readonly plan: NodePlan
}

/** This is longer than the longest pause between two steps of the rebalancer. */
const quietUs = 11_000_000
const pollUs = 500_000
const maxCommitAttempts = 50

export async function runZoneTrials(environment: ZoneEnvironment): Promise<void> {
  const { plan, network, nodes, world } = environment
  for (const loss of plan.zones?.losses ?? []) {
    network.heal()
    for (const node of nodes) node.start()
    await awaitQuiet(environment)
    loseZone(environment, loss)
    await awaitCommits(environment, loss)
    await world.runFor(loss.outageUs)
  }
}

async function awaitQuiet(environment: ZoneEnvironment): Promise<void> {
  const { world, checker, map } = environment
  const { epoch: firstEpoch, nodes, groups, replicas, shards } = map()
  // Every node may report back, and every replica and shard may move twice.
  const lastEpoch = firstEpoch + nodes.length + 2 * (groups.length * replicas + shards)
  for (let changedUs = world.nowUs; world.nowUs - changedUs < quietUs;) {
    const { epoch } = map()
    if (epoch > lastEpoch)
      checker.violation('Z2', `The cluster map keeps changing without a fault\n${describeCluster(environment)}`)
    await world.runFor(pollUs)
    if (map().epoch !== epoch) changedUs = world.nowUs
  }
}

function loseZone({ plan, nodes, network, count, trace }: ZoneEnvironment, { zone, how }: ZoneLoss): void {
  count(`zone-${how}`)
  trace('-', 'fault', `${how} of zone ${zone}`)
  const lost = nodes.filter(({ number }) => plan.zones!.ofMember[number] === zone)
  for (const node of lost) {
    if (how === 'power-loss') node.crash(true)
    for (const { address } of nodes.filter((other) => !lost.includes(other))) {
      network.disconnect(node.address, address)
      network.disconnect(address, node.address)
    }
  }
}

async function awaitCommits(environment: ZoneEnvironment, { zone }: ZoneLoss): Promise<void> {
  const { world, plan, checker, map } = environment
  // A zone that is cut off with a majority would commit by itself.
  const members = environment.members.filter(({ number }) => plan.zones!.ofMember[number] !== zone)
  const waiting = new Set(map().groups.map(({ id }) => id))
  for (let attempt = 0; attempt < maxCommitAttempts; attempt++) {
    proposeEverywhere({ ...environment, members }, (group) => waiting.delete(group))
    if (await world.runUntil(() => waiting.size === 0, plan.tuning.electionTimeoutMs * 1000)) return
  }
  checker.violation('Z1', `Groups ${[...waiting]} commit nothing without zone ${zone}\n${describeCluster(environment)}`)
}
