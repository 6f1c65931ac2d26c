/**
 * Faults of whole machines: a zone fails, a machine is reverted to a disk snapshot, or it is cloned.
 *
 * Invariant: each of them uses up the cluster's fault tolerance or depends on its placement, so no node joins or leaves
 * in the same round.
 */
import { cp, rm } from 'node:fs/promises'
import { join } from 'node:path'
import { freeAddresses } from '../../../scripts/workspace.js'
import { metaGroup } from '../../../src/protocol/entries/command.js'
import { until } from '../../support/conditions.js'
import type { NodeProcess } from '../../support/node-process.js'
import { expectRefused } from './churn-faults.js'
import type { Fault, FaultContext } from './fault.js'
import { untilReported } from './process-cluster.js'

const zoneCount = 3
const pollMs = 300

/** Stops a node, copies its directory, and restarts it. Runs `work` with the copy's path, and then deletes the copy. */
async function withCopy(
  { cluster, load, random }: FaultContext,
  node: NodeProcess,
  work: (copy: string) => Promise<void>,
): Promise<void> {
  const copy = join(cluster.directory, 'copy')
  if (random.chance(0.5)) await node.kill()
  else await node.close()
  await cp(node.options.location, copy, { recursive: true })
  await node.start()
  await load.progress()
  await cluster.waitUntilHealthy()
  await work(copy)
  await rm(copy, { recursive: true })
}

/** Returns a random data group, and its voters in random order. */
async function anyGroup({ cluster, random }: FaultContext): Promise<{ group: number; voters: NodeProcess[] }> {
  await cluster.waitUntilHealthy()
  const replicas = (await cluster.statuses()).flatMap(({ groups }) => groups)
  const { group, voters } = random.pick(replicas.filter((replica) => replica.group !== metaGroup))
  return { group, voters: random.shuffle(voters).map((id) => cluster.node(id)) }
}

/** Restarts the nodes one at a time with new zones, and waits until every group has voters in all zones. */
async function assignZones({ cluster, random }: FaultContext): Promise<void> {
  for (const [at, node] of random.shuffle(cluster.nodes).entries()) {
    await node.close()
    node.options = { ...node.options, zone: `zone-${at % zoneCount}` }
    await node.start()
  }
  const isSpread = ({ voters }: { readonly voters: readonly string[] }) =>
    new Set(voters.map((id) => cluster.node(id).options.zone)).size === zoneCount
  await until(
    async () => {
      await cluster.waitUntilHealthy()
      return (await cluster.statuses()).every(({ groups }) => groups.every(isSpread))
    },
    async () => `every group is in all zones:\n${await cluster.describe()}`,
    120_000,
    pollMs,
  )
}

export const machineFaults = {
  'zone-lost': {
    hazards: 'p12',
    prepare: assignZones,
    async run({ cluster, load, operator, random }) {
      // Of four voters, the first zone has two.
      const first = Math.min(cluster.replicas, cluster.nodes.length) === 4 ? 1 : 0
      const zone = `zone-${random.integer(first, zoneCount - 1)}`
      const lost = cluster.nodes.filter(({ options }) => options.zone === zone)
      await Promise.all(lost.map((node) => node.kill()))
      await load.progress()
      // A count needs the leaders of all data groups.
      await operator.kv.count()
      await untilReported(async () => (await cluster.leaders()).has(metaGroup), 'the meta group has a leader')
      await Promise.all(lost.map((node) => node.start()))
    },
  },
  'old-copy': {
    hazards: 'p13',
    async run(context) {
      const { cluster, load, operator, checks } = context
      const { group, voters } = await anyGroup(context)
      const [victim, witness] = voters as [NodeProcess, NodeProcess]
      checks.damagedNode = victim.id
      await withCopy(context, victim, async (copy) => {
        // Each handover makes the two nodes write and exchange messages, so the witness learns a later state.
        for (const { id } of [victim, witness, victim, witness]) await operator.cluster.transfer(group, id)
        await witness.close()
        // Neither the witness nor the copy has these writes, and the two can be a majority.
        await load.progress()
        await Promise.all(cluster.nodes.map((node) => node.kill()))
        await rm(victim.options.location, { recursive: true })
        await cp(copy, victim.options.location, { recursive: true })
      })
      await Promise.all([victim.start(), witness.start()])
      const isRecognized = async () =>
        (await victim.status()).failedReplicas?.some(({ isOldCopy }) => isOldCopy) === true
      const isElected = async () => (await cluster.leaders()).has(group)
      await untilReported(async () => (await isRecognized()) || isElected(), 'the old copy is recognized')
      // Later, the diverged replicas may only stall, and a timeout would not name the cause.
      if (await isElected()) throw new Error(`Group ${group} has elected a leader with the vote of an old copy`)
      await Promise.all(cluster.nodes.filter(({ running }) => !running).map((node) => node.start()))
    },
  },
  clone: {
    hazards: 'p14',
    async run(context) {
      const { cluster, load, random } = context
      const original = random.pick(cluster.nodes)
      await withCopy(context, original, async (location) => {
        const [listen] = (await freeAddresses(1)) as [string]
        const clone = original.cloneWith({ location, listen, advertise: listen })
        try {
          // A supervisor restarts a clone like any process that has failed.
          for (let starts = random.integer(1, 2); starts > 0; starts--) {
            await expectRefused(clone, 'ID_IN_USE')
            await load.progress()
          }
        } finally {
          await clone.kill()
        }
      })
    },
  },
} satisfies Record<string, Fault>
