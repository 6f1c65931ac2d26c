/**
 * Runs random faults and requests for one seed, then heals the network. Throws if an invariant is violated or the group
 * does not recover.
 */
import { expect } from 'chai'
import { scriptedPlan } from '../../../sim/core/plan.js'
import { Cluster } from './cluster.js'

const { disk, network } = scriptedPlan(1, 1, 0)

export function storm(seed: number): void {
  const cluster = new Cluster({
    voters: 3 + 2 * (seed % 2),
    learners: seed % 3 === 0 ? 1 : 0,
    seed,
    plan: {
      disk: { ...disk, writeMeanUs: 5000 },
      network: { ...network, faultyLinks: 1, lossRate: 0.05, replayRate: 0.05, replayMaxUs: 60_000 },
    },
    raft: { maxTailBytes: 300, maxInflightBytes: 512, maxAppendBytes: 160, maxUncommittedBytes: 4096 },
  })
  const { random, replicas } = cluster
  let proposals = 0
  for (let round = 0; round < 400; round++) {
    const replica = replicas[Math.floor(random() * replicas.length)]!
    const roll = random()
    if (roll < 0.02) {
      const side = new Set(replicas.map(({ id }) => id).filter(() => random() < 0.5))
      const isOneWay = random() < 0.3
      cluster.filter = ({ from, to }) => side.has(from) === side.has(to) || (isOneWay && !side.has(from))
    } else if (roll < 0.06) cluster.heal()
    else if (roll < 0.08) replica.crash()
    else if (roll < 0.14 && !replica.up) replica.start()
    if (replica.up) {
      if (random() < 0.7) cluster.propose(replica.id, `p${proposals++}`)
      if (random() < 0.3) cluster.read(replica.id)
    }
    cluster.advance(random() * 15)
  }
  // End all faults. The group must then recover.
  cluster.heal()
  cluster.network.clearFaults(network, 60_000)
  for (const replica of replicas) {
    replica.disk.clearFaults(disk)
    if (!replica.up) replica.start()
  }
  cluster.until(() => cluster.leader !== undefined, 'a leader after the storm')
  let isDone = false
  for (let attempt = 0; attempt < 20 && !isDone; attempt++) {
    if (cluster.leader !== undefined) cluster.propose(cluster.leader.id, `last${attempt}`)
    cluster.advance(200)
    isDone = replicas.every(({ commands }) => commands.includes(`last${attempt}`))
  }
  expect(isDone, 'every replica applied the last proposal').to.equal(true)
  const logs = replicas.map(({ log }) =>
    log
      .slice(0, cluster.leader!.core.commitIndex)
      .map(({ term, index }) => `${term}:${index}`)
      .join(),
  )
  expect(new Set(logs).size).to.equal(1)
  for (const { core, id } of replicas) {
    expect(core.status().malformedMessages, `malformed messages at ${id}`).to.equal(0)
    expect(core.uncommittedBytes).to.equal(0)
    expect(core.tailBytes).to.be.at.most(300)
  }
  for (const { id } of replicas) {
    const read = cluster.read(id)
    cluster.advance(50)
    expect(cluster.results.has(read)).to.equal(true)
  }
}
