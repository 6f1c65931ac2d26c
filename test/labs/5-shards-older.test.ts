/**
 * The controller tests of the older lab 5, with the lab's test names, on whole nodes in a simulated world
 * (support/shard-lab.ts). test/cluster/balance/rebalance-plan.test.ts tests the controller's decisions for maps of any
 * size.
 *
 * The lab's `Query` of an old configuration is emulated by undoing the later moves that `cluster.moves()` reports.
 */
import { expect } from 'chai'
import type { Administration } from '../../src/cluster/administration.js'
import { keys, labShards, type ShardLab, shardOfKey } from './support/shard-lab.js'
import { shardScenario as scenario } from './support/shard-scenario.js'

const doneMoves = async (controller: Administration) =>
  (await controller.moves()).filter(({ outcome }) => outcome === 'moved')

/** Returns the owner of each shard, as confirmed by that group. */
async function placement(lab: ShardLab): Promise<number[]> {
  const groups: number[] = []
  for (let shard = 0; shard < labShards; shard++)
    groups.push(await lab.groupOf(keys.find((key) => shardOfKey(key) === shard)!))
  return groups
}

describe("the older lab's controller", () => {
  scenario(
    'TestBasic: historical queries of earlier configurations, with each server down in turn',
    {},
    async (lab) => {
      const controller = await lab.controller()
      const past: { readonly moves: number; readonly owners: readonly number[] }[] = []
      const record = async () =>
        past.push({ moves: (await doneMoves(controller)).length, owners: await placement(lab) })
      await record()
      for (const groups of [2, 3]) {
        await controller.addGroup()
        await lab.balanced(groups)
        await record()
      }
      for (const shard of [0, 1]) {
        await controller.moveShard(shard, 3)
        await record()
      }
      await controller.removeGroup(1)
      await lab.balanced(2)
      await record()
      expect(new Set(past.map(({ owners }) => owners.join())).size).to.be.at.least(5)
      for (const [server] of lab.servers.entries()) {
        lab.crash(server)
        const moves = await doneMoves(controller)
        const owners = await placement(lab)
        for (const then of [...past].reverse()) {
          for (const { shard, from, to } of moves.splice(then.moves).reverse()) {
            expect(owners[shard]).to.equal(to)
            owners[shard] = from
          }
          expect(owners, `server ${server} is down, after ${then.moves} moves`).to.deep.equal(then.owners)
        }
        await lab.restart(server)
        await lab.waitForAllMembers()
      }
    },
  )

  for (const [name, joins, leaves] of [
    ['TestBasic: ten parallel clerks join two groups each, and one leaves', 2, 1],
    ['TestMulti: ten parallel clerks join three groups each, and two leave; the next leader agrees', 3, 2],
  ] as const)
    scenario(name, { shards: 48 }, async (lab) => {
      const clerk = async (_: unknown, number: number): Promise<number> => {
        const controller = await lab.controller()
        const joined: number[] = []
        for (let count = 0; count < joins; count++)
          joined.push(await controller.addGroup({ requestId: `${number} ${count}` }))
        for (const group of joined.splice(0, leaves)) await controller.removeGroup(group)
        return joined[0]!
      }
      const staying = await Promise.all(Array.from({ length: 10 }, clerk))
      // The lab's own copy of the map may still be a balanced one from before the last group joined.
      await lab.waitFor(
        () => 'the last group',
        async () => (await lab.sizes()).has(Math.max(...staying)),
      )
      await lab.balanced(11)
      const groups = [...(await lab.sizes())]
      expect(groups.map(([group]) => group)).to.have.members([1, ...staying])
      lab.crash(lab.metaLeader())
      const next = await lab.controller()
      // The new leader recognizes each repeated request and adds no group for it.
      for (const [number, group] of staying.entries())
        expect(await next.addGroup({ requestId: `${number} ${joins - 1}` })).to.equal(group)
      expect((await next.groups()).map(({ group, shards }) => [group, shards])).to.deep.equal(groups)
    })
})
