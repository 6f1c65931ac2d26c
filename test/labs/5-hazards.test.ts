/**
 * Injects faults at the critical steps of a shard move (docs/internals/hazards.md). The nodes are whole nodes in a
 * simulated world, each group has its own servers, and the shard is large enough to be sent in several parts.
 */
import { expect } from 'chai'
import { UnavailableError } from '../../src/base/errors.js'
import type { KV } from '../../src/kv/kv.js'
import { MoveAction } from '../../src/protocol/entries/move-entry.js'
import { text } from './support/kv-helpers.js'
import { keys, type ShardLab, shardOfKey } from './support/shard-lab.js'
import { shardScenario as scenario } from './support/shard-scenario.js'

const bigKeys = Array.from({ length: 4 }, (_, at) => `{big}${at}`)
const shard = shardOfKey('big')

/**
 * Starts two groups on their own servers, plus a third that holds the cluster map. `move` moves the shard back and
 * forth between the two.
 */
async function withTwoGroups(
  lab: ShardLab,
  run: (kv: KV, move: () => Promise<number>) => Promise<void>,
): Promise<void> {
  const kv = await lab.createClient()
  const values = await lab.putAll(kv)
  const big = new Map(bigKeys.map((key) => [key, key.repeat(20_000)]))
  const groups = [await lab.join(), await lab.join()] as const
  const controller = await lab.controller()
  const other = async () => ((await lab.groupOf('big')) === groups[0] ? groups[1] : groups[0])
  const move = async () => {
    const to = await other()
    await controller.moveShard(shard, to)
    return to
  }
  await move()
  for (const [key, value] of big) await kv.put(key, value)
  await run(kv, move)
  await lab.checkAll(kv, values)
  await lab.checkAll(kv, big)
}

const steps = ['offer', 'arrive', 'fill', 'freeze', 'install', 'release', 'purge', 'purged'] as const

/** The steps during which a shard changes its owner. */
const decisive = ['fill', 'freeze', 'install'] as const

describe('hazards of shard moves', () => {
  scenario(
    'hazards s1, s2, s3 and s14: the server that has just completed a step dies, or its whole group',
    {},
    (lab) =>
      withTwoGroups(lab, async (_, move) => {
        for (const isComplete of [false, true])
          for (const step of isComplete ? decisive : steps) {
            const crashed: number[] = []
            lab.onStep = ({ action }, server) => {
              if (action !== MoveAction[step] || crashed.length > 0) return
              const group = [...lab.groups].find(([, servers]) => servers.includes(server))![1]
              crashed.push(...(isComplete ? group : [server]))
              for (const each of crashed) lab.crash(each)
            }
            const moved = move()
            await lab.waitFor(
              () => `a ${step}`,
              async () => crashed.length > 0,
            )
            await lab.sleep(500)
            await Promise.all(crashed.map((server) => lab.restart(server)))
            await moved
          }
      }),
  )

  scenario('hazard s4: a shard stays if its two groups are partitioned, and all others are served', {}, (lab) =>
    withTwoGroups(lab, async (kv, move) => {
      const [controllers, ...others] = [...lab.groups.values()]
      lab.partition(others[0]!, others[1]!)
      const moved = move()
      expect(await Promise.race([moved, lab.sleep(5000)])).to.equal(undefined)
      await kv.put('{big}more', 'written meanwhile')
      for (const key of keys) await kv.put(`${key} too`, key)
      lab.connectAll()
      await moved
      expect(text((await kv.get('{big}more'))!.value)).to.equal('written meanwhile')
      // Once a move is decided, it does not need the controller either.
      const again = move()
      await lab.sleep(50)
      lab.partition(controllers!, others.flat())
      await lab.sleep(3000)
      lab.connectAll()
      await again
    }),
  )

  scenario('hazard s6: a server of each group misses several changes, then another one', {}, (lab) =>
    withTwoGroups(lab, async (kv, move) => {
      for (const missing of [0, 1]) {
        const down = [...lab.groups.values()].map((servers) => servers[missing]!)
        for (const server of down) lab.crash(server)
        for (let round = 0; round < 3; round++) await move()
        await kv.increment('{big}count')
        await Promise.all(down.map((server) => lab.restart(server)))
      }
      expect(text((await kv.get('{big}count'))!.value)).to.equal('2')
    }),
  )

  scenario('hazard s10: a shard that moves back does not see its old data', {}, (lab) =>
    withTwoGroups(lab, async (kv, move) => {
      await kv.put('{big}deleted', 'old')
      await kv.put('{big}changed', 'old')
      await move()
      await kv.delete('{big}deleted')
      await kv.put('{big}changed', 'new')
      await move()
      expect(await kv.get('{big}deleted')).to.equal(undefined)
      expect(text((await kv.get('{big}changed'))!.value)).to.equal('new')
      expect(await kv.count({ prefix: '{big}' })).to.equal(bigKeys.length + 1)
    }),
  )

  scenario(
    'hazard s11: a server installs a snapshot during a move, and becomes leader',
    { maxRaftState: 1000 },
    (lab) =>
      withTwoGroups(lab, async (kv, move) => {
        let away = -1
        let isStalled = false
        const [, ...sides] = [...lab.groups.values()]
        lab.onStep = ({ action }, server) => {
          // Stall the move until the server has caught up and the log has been compacted. A few milliseconds later, the
          // shard would already be frozen, and the writes below would wait for it.
          if (action === MoveAction.fill && !isStalled) {
            isStalled = true
            lab.partition(sides[0]!, sides[1]!)
          }
          if (action !== MoveAction.arrive || away >= 0) return
          away = [...lab.groups.values()].find((servers) => servers.includes(server))!.find((each) => each !== server)!
          lab.crash(away)
        }
        const moved = move()
        await lab.waitFor(
          () => 'a part',
          async () => isStalled,
        )
        const before = lab.installs
        for (let round = 0; round < 3; round++) {
          for (const key of keys) await kv.put(`more of ${key}`, 'to make the log long')
          await lab.sleep(1000)
        }
        await lab.restart(away)
        await lab.waitFor(
          () => 'a snapshot',
          async () => lab.installs > before,
        )
        lab.connectAll()
        const group = await moved
        for (const server of lab.serversOf(group).filter((each) => each !== away)) {
          lab.crash(server)
          for (const key of bigKeys) expect((await kv.get(key))!.value.length).to.equal(20_000 * key.length)
          await lab.restart(server)
        }
      }),
  )

  for (const step of ['install', 'freeze'] as const)
    scenario(`hazard s12: the source dies at the ${step}, and restarts after the destination was removed`, {}, (lab) =>
      withTwoGroups(lab, async (kv, move) => {
        const controller = await lab.controller()
        const from = await lab.groupOf('big')
        const to = [...lab.groups.keys()].find((group) => group !== 1 && group !== from)!
        const others = new Set<number>()
        for (const key of keys) if ((await lab.groupOf(key)) === to) others.add(shardOfKey(key))
        let isDown = false
        lab.onStep = ({ action }) => {
          if (action !== MoveAction[step] || isDown) return
          isDown = true
          lab.shutDown(from)
        }
        const moved = move().catch((error: unknown) => error)
        await lab.waitFor(
          () => `the ${step}`,
          async () => isDown,
        )
        if (step === 'install') {
          expect(await moved).to.equal(to)
          await controller.moveShard(shard, 1)
        }
        // Otherwise some shards would wait for the group that is down.
        for (const other of others) await controller.moveShard(other, 1)
        await controller.removeGroup(to)
        await lab.waitFor(
          () => 'the group to be gone',
          async () => !(await lab.sizes()).has(to),
        )
        if (step === 'freeze') expect(await moved).to.be.instanceOf(UnavailableError)
        await lab.startAgain(from)
        await kv.put('{big}last', 'written')
        // The group can be removed only after it has released all its shards.
        await controller.removeGroup(from)
        await lab.balanced(1)
        expect(text((await kv.get('{big}last'))!.value)).to.equal('written')
      }),
    )
})
