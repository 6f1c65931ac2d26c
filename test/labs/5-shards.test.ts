/**
 * Lab 5 of 2025 and 2026 and the two challenges of the older lab, with the lab's test names, on whole nodes with real
 * clients in a simulated world (support/shard-lab.ts). test/cluster/balance/rebalance-plan.test.ts tests the
 * controller's decisions.
 *
 * These tests are stricter than the lab's: writes apply exactly once, so no outcome is ever unknown, and the clerks'
 * whole history is checked.
 */
import { expect } from 'chai'
import { sized } from '../support/thorough.js'
import { checkPutCounts, onePut, type PutCounts, read, text, withClients } from './support/kv-helpers.js'
import { keys, type ShardLab, shardOfKey } from './support/shard-lab.js'
import { shardScenario as scenario } from './support/shard-scenario.js'

/** The time after which state has been flushed to disk. */
const flushedAfterMs = 1000

/** Runs `change` while clerks repeatedly put the same key, for at least `durationMs` and until `change` has ended. */
async function withClerks(
  lab: ShardLab,
  clerks: number,
  durationMs: number,
  change: (isDone: () => boolean) => Promise<void>,
): Promise<void> {
  const endMs = lab.runtime.nowMs() + durationMs
  let isChanging = true
  const changed = change(() => lab.runtime.nowMs() >= endMs).finally(() => {
    isChanging = false
  })
  const counts: PutCounts = { ok: 0, maybe: 0 }
  // Without pauses, most of the work is puts that lose to another clerk. With them, about one put is in flight.
  const maxPauseMs = sized((clerks - 1) * (lab.network === 'reliable' ? 80 : 400), 0)
  if (clerks > 0)
    await withClients(lab, clerks, durationMs, async (kv, clerk, isDone) => {
      for (let version = 0; isChanging || !isDone(); await lab.sleep(lab.random.integer(0, maxPauseMs)))
        version = await onePut(kv, clerk, 'clerks', version, counts, {})
    })
  await changed
  if (clerks === 0) return
  expect(counts.ok).to.be.above(clerks)
  checkPutCounts('reliable', (await read(await lab.createClient(), 'clerks')).version, counts)
}

describe('the clerks of lab 5', () => {
  scenario('keep writing during a change that outlasts their minimum duration', {}, async (lab) => {
    const kv = await lab.createClient()
    await withClerks(lab, 1, 200, async () => {
      await lab.sleep(400)
      const { version } = await read(kv, 'clerks')
      await lab.sleep(200)
      expect((await read(kv, 'clerks')).version).to.be.above(version)
    })
  })
})

describe('lab 5A: groups that join and leave', () => {
  scenario('5A InitQuery5A: the first group has all shards', {}, async (lab) => {
    expect([...(await lab.sizes())]).to.deep.equal([[1, 12]])
  })

  scenario('5A StaticOneShardGroup5A: all keys stay available without the leader', {}, async (lab) => {
    const kv = await lab.createClient()
    const values = await lab.putAll(kv)
    await lab.checkAll(kv, values)
    lab.crash(await lab.leader())
    await lab.checkAll(kv, values)
  })

  scenario('5A JoinBasic5A: a group that joins gets its share, and each serves without the other', {}, async (lab) => {
    const kv = await lab.createClient()
    const values = await lab.putAll(kv)
    const group = await lab.join()
    await lab.checkShutDown(1, kv, values)
    await lab.checkAll(kv, values)
    await lab.checkShutDown(group, kv, values)
    await lab.checkAll(kv, values)
  })

  scenario(
    '5A DeleteBasic5A: the source deletes the shards that have moved (hazard s13)',
    { maxRaftState: 10_000 },
    async (lab) => {
      const kv = await lab.createClient()
      const values = await lab.putAll(kv, 1000)
      await lab.sleep(flushedAfterMs)
      const before = lab.stateBytes(0)
      const group = await lab.join()
      const total = () => lab.stateBytes(0) + lab.stateBytes(lab.serversOf(group)[0]!)
      await lab.waitFor(
        () => `at most ${before + 10_000} bytes, there are ${total()}`,
        async () => total() <= before + 10_000,
      )
      await lab.checkAll(kv, values)
    },
  )

  scenario('5A JoinLeaveBasic5A: the first group leaves, and another replaces it', {}, async (lab) => {
    const kv = await lab.createClient()
    const values = await lab.putAll(kv)
    const group = await lab.join()
    await lab.checkShutDown(1, kv, values)
    await lab.leave(1)
    lab.shutDown(1)
    await lab.checkAll(kv, values)
    await lab.startAgain(1)
    await (await lab.controller()).addGroup()
    await lab.balanced(2)
    await lab.checkAll(kv, values)
    await lab.checkShutDown(group, kv, values)
  })

  for (const unreliable of [false, true])
    scenario(
      `5A ManyJoinLeave${unreliable ? 'Unreliable' : 'Reliable'}5A: many groups join and leave (hazard s5)`,
      { unreliable },
      async (lab) => {
        const kv = await lab.createClient()
        const values = await lab.putAll(kv)
        const controller = await lab.controller()
        const joined: number[] = []
        const groups = sized(3, 8)
        while (joined.length < groups) joined.push(await controller.addGroup())
        await lab.balanced(groups + 1)
        await lab.checkAll(kv, values)
        for (const group of joined) await controller.removeGroup(group)
        await lab.balanced(1)
        await lab.checkAll(kv, values)
      },
    )

  scenario('5A Shutdown5A: all servers of three groups stop, and start again', {}, async (lab) => {
    const kv = await lab.createClient()
    const values = await lab.putAll(kv)
    for (let count = 0; count < 2; count++) await lab.join()
    await lab.checkShutDown(1, kv, values)
    lab.crashAll()
    await lab.restartAll()
    await lab.checkAll(kv, values)
  })

  scenario('5A ProgressShutdown5A: three of five groups keep serving while two are down', {}, async (lab) => {
    const kv = await lab.createClient()
    const values = await lab.putAll(kv)
    const joined: number[] = []
    for (let count = 0; count < 4; count++) joined.push(await lab.join())
    const down = joined.slice(1, 3)
    const living = new Map<string, string>()
    for (const [key, value] of values) if (!down.includes(await lab.groupOf(key))) living.set(key, value)
    for (const group of down) lab.shutDown(group)
    const fromMs = lab.runtime.nowMs()
    await lab.checkAll(kv, living)
    expect(lab.runtime.nowMs() - fromMs).to.be.below(2000)
    expect(living.size).to.be.within(30, 45)
  })

  scenario('5A ProgressJoin5A: a move does not affect the other shards of its groups', {}, async (lab) => {
    const kv = await lab.createClient()
    const values = await lab.putAll(kv)
    const group = await lab.join()
    const controller = await lab.controller()
    const { shard } = await controller.explain('k0')
    const endMs = lab.runtime.nowMs() + sized(2500, 4000)
    const isDone = () => lab.runtime.nowMs() >= endMs
    let moves = 0
    const moving = (async () => {
      for (let to = 0; !isDone(); moves++) {
        to = (await controller.explain('k0')).group === 1 ? group : 1
        await controller.moveShard(shard, to)
      }
    })()
    let gets = 0
    let longestMs = 0
    const others = keys.filter((key) => shardOfKey(key) !== shard)
    for (; !isDone(); gets++) {
      const key = others[gets % others.length]!
      const fromMs = lab.runtime.nowMs()
      expect(text((await kv.get(key))!.value)).to.equal(values.get(key))
      longestMs = Math.max(longestMs, lab.runtime.nowMs() - fromMs)
    }
    await moving
    expect(gets).to.be.at.least(100)
    expect(moves).to.be.at.least(5)
    expect(longestMs).to.be.below(100)
  })

  for (const clerks of [1, 10])
    for (const unreliable of [false, true])
      scenario(
        `5A ${clerks === 1 ? 'One' : 'Many'}ConcurrentClerk${unreliable ? 'Unreliable' : 'Reliable'}5A: clerks put while groups join and leave (hazard s9)`,
        { unreliable },
        (lab) =>
          withClerks(lab, clerks, sized(200, 2000), async (isDone) => {
            const controller = await lab.controller()
            while (!isDone()) {
              const group = await controller.addGroup()
              await lab.balanced(2)
              await controller.removeGroup(group)
              await lab.balanced(1)
            }
          }),
      )
})

describe('lab 5B: controllers that fail', () => {
  scenario('5B JoinLeave5B: a change waits for a group that is down, and then completes', {}, async (lab) => {
    const kv = await lab.createClient()
    const values = await lab.putAll(kv)
    const group = await lab.join()
    const controller = await lab.controller()
    const key = keys.find((each) => shardOfKey(each) === 0)!
    const from = await lab.groupOf(key)
    const to = from === 1 ? group : 1
    lab.shutDown(group)
    const moved = controller.moveShard(0, to)
    expect(await Promise.race([moved.then(() => 'done'), lab.sleep(2000)])).to.equal(undefined)
    await lab.startAgain(group)
    await moved
    await lab.checkAll(kv, values)
    lab.shutDown(group)
    await controller.removeGroup(group)
    await lab.sleep(2000)
    expect([...(await lab.sizes()).keys()]).to.include(group)
    await lab.startAgain(group)
    await lab.balanced(1)
    await lab.checkAll(kv, values)
  })

  scenario('5B RecoverCtrler5B: controllers stop during a change (hazard s1)', {}, async (lab) => {
    const kv = await lab.createClient()
    const values = await lab.putAll(kv)
    const controller = await lab.controller()
    for (let round = 0; round < sized(1, 3); round++) {
      await controller.addGroup()
      await lab.sleep(lab.random.integer(0, 400))
      const leader = await lab.leader()
      lab.crash(leader)
      await lab.balanced(2)
      await lab.restart(leader)
      await lab.waitForAllMembers()
      await controller.removeGroup(await lab.latestGroup())
      await lab.sleep(lab.random.integer(0, 400))
      const next = await lab.leader()
      lab.disconnect(next)
      await lab.balanced(1)
      lab.connect(next)
      await lab.waitForAllMembers()
    }
    await lab.checkAll(kv, values)
  })
})

describe('lab 5C: several controllers', () => {
  for (const unreliable of [false, true])
    scenario(
      `5C ${unreliable ? 'AcquireLockConcurrentUnreliable' : 'ConcurrentReliable'}5C: four controllers at once (hazards s5 and s7)`,
      { unreliable },
      async (lab) => {
        const kv = await lab.createClient()
        const values = await lab.putAll(kv)
        const endMs = lab.runtime.nowMs() + sized(200, 2000)
        const control = async () => {
          do {
            const controller = await lab.controller()
            await controller.removeGroup(await controller.addGroup())
          } while (lab.runtime.nowMs() < endMs)
        }
        await Promise.all([control(), control(), control(), control()])
        await lab.balanced(1)
        await lab.checkAll(kv, values)
      },
    )

  scenario(
    "5C PartitionControllerJoin5C: a new controller completes its predecessor's change (hazard s7)",
    {},
    async (lab) => {
      const kv = await lab.createClient()
      const values = await lab.putAll(kv)
      const group = await lab.join()
      await lab.leave(1)
      const controller = await lab.controller()
      // The new group joins while the group that owns all shards is down.
      lab.shutDown(group)
      await controller.addGroup()
      await lab.sleep(1000)
      const old = lab.metaLeader()
      lab.disconnect(old)
      await lab.sleep(1000)
      await lab.startAgain(group)
      await lab.balanced(2)
      lab.connect(old)
      await lab.sleep(1000)
      await lab.checkAll(kv, values)
      await lab.balanced(2)
    },
  )

  for (const [name, unreliable, clerks] of [
    ['PartitionRecoveryReliableNoClerk5C', false, 0],
    ['PartitionRecoveryUnreliableNoClerk5C', true, 0],
    ['PartitionRecoveryReliableClerks5C', false, 5],
    ['PartitionRecoveryUnreliableClerks5C', true, 5],
  ] as const)
    scenario(`5C ${name}: controllers are partitioned repeatedly`, { unreliable }, async (lab) => {
      const kv = await lab.createClient()
      const values = await lab.putAll(kv)
      await withClerks(lab, clerks, sized(200, 3000), async (isDone) => {
        const controller = await lab.controller()
        while (!isDone()) {
          await controller.addGroup()
          await lab.sleep(lab.random.integer(0, 1000))
          const old = lab.metaLeader()
          lab.disconnect(old)
          await lab.balanced(2)
          lab.connect(old)
          await lab.waitForAllMembers()
          await controller.removeGroup(await lab.latestGroup())
          await lab.balanced(1)
        }
      })
      await lab.checkAll(kv, values)
    })
})

describe('the challenges of the older lab', () => {
  scenario(
    'Challenge1Delete: bytes stay bounded over cycles of joins and leaves (hazard s13)',
    { maxRaftState: 1000 },
    async (lab) => {
      const kv = await lab.createClient()
      const values = await lab.putAll(kv, 1000)
      const groups = [await lab.join(), await lab.join()]
      const controller = await lab.controller()
      for (let cycle = 0; cycle < 2; cycle++) {
        for (const group of groups.splice(0)) await controller.removeGroup(group)
        await lab.balanced(1)
        for (let count = 0; count < 2; count++) groups.push(await controller.addGroup())
        await lab.balanced(3)
      }
      const total = () => lab.servers.reduce((sum, _, server) => sum + lab.stateBytes(server), 0)
      // The limit is three replicas plus the overhead that the lab allows.
      const maxBytes = 3 * (keys.length * 1000 + 2 * 3 * 1000 + 6000)
      await lab.waitFor(
        () => `at most ${maxBytes} bytes, there are ${total()}`,
        async () => total() <= maxBytes,
      )
      await lab.checkAll(kv, values)
    },
  )

  scenario(
    'Challenge2Unaffected and Challenge2Partial: the stalled shards of a dead group delay no others (hazard s12)',
    {},
    async (lab) => {
      const kv = await lab.createClient()
      const values = await lab.putAll(kv)
      const [dead, leaving, staying] = [await lab.join(), await lab.join(), await lab.join()]
      const lost = new Set<string>()
      for (const key of keys) if ((await lab.groupOf(key)) === dead) lost.add(key)
      const rest = new Map([...values].filter(([key]) => !lost.has(key)))
      lab.shutDown(dead)
      const controller = await lab.controller()
      await Promise.all([controller.removeGroup(dead), controller.removeGroup(leaving)])
      await lab.checkAll(kv, rest)
      await lab.waitFor(
        () => 'the living group to be gone',
        async () => !(await lab.sizes()).has(leaving),
      )
      await lab.checkAll(kv, rest)
      for (const key of rest.keys()) expect([1, staying]).to.include(await lab.groupOf(key))
      await lab.startAgain(dead)
      await lab.balanced(2)
      await lab.checkAll(kv, values)
    },
  )
})

describe('rebalancing beyond the labs', () => {
  scenario('a fourth server gets its share of the groups, and a restart moves nothing', {}, async (lab) => {
    const kv = await lab.createClient()
    const values = await lab.putAll(kv)
    await (await lab.controller()).addGroup()
    await lab.balanced(2)
    const countReplicas = () => lab.servers.map(({ node }) => node.node?.status().groups.length ?? 0)
    lab.startServers(1)
    await lab.waitFor(
      () => `even replica counts, got ${countReplicas()}`,
      async () => [...countReplicas()].sort().join() === '2,2,2,3',
      // Members are added one at a time, each as soon as the previous one is in place.
      12_000,
    )
    await lab.waitForAllMembers()
    const [before, { length }] = [countReplicas(), await (await lab.controller()).moves()]
    lab.crash(3)
    await lab.sleep(30_000)
    await lab.restart(3)
    await lab.sleep(30_000)
    expect(countReplicas()).to.deep.equal(before)
    expect(await (await lab.controller()).moves()).to.have.length.at.most(length)
    await lab.checkAll(kv, values)
  })

  scenario(
    'a drained initial member stays empty across a restart, and gets its share when it is undrained',
    {},
    async (lab) => {
      const kv = await lab.createClient()
      const values = await lab.putAll(kv)
      const controller = await lab.controller()
      lab.startServers(1)
      const countReplicas = () => lab.servers.map(({ node }) => node.node?.status().groups.length ?? 0)
      const waitForReplicaCounts = (replicaCounts: string) =>
        lab.waitFor(
          () => `replica counts ${replicaCounts}, got ${countReplicas()}`,
          async () => countReplicas().join() === replicaCounts,
        )
      const sorted = () => [...countReplicas()].sort().join()
      await lab.waitFor(
        () => `even replica counts, got ${countReplicas()}`,
        async () => sorted() === '1,1,2,2',
      )
      await lab.waitForAllMembers()
      await controller.drain('n1')
      await waitForReplicaCounts('0,2,2,2')
      lab.crash(0)
      await lab.restart(0)
      await lab.sleep(30_000)
      await waitForReplicaCounts('0,2,2,2')
      await lab.checkAll(kv, values)
      await controller.undrain('n1')
      await lab.waitFor(
        () => `even replica counts, got ${countReplicas()}`,
        async () => sorted() === '1,1,2,2',
      )
      await lab.waitForAllMembers()
      await lab.checkAll(kv, values)
    },
  )

  scenario('a group with only one running server gets no shards until the others start', {}, async (lab) => {
    const kv = await lab.createClient()
    const values = await lab.putAll(kv)
    const joined = lab.startServers()
    await lab.waitFor(
      () => 'the servers to be in the cluster',
      async () => joined.every((server) => lab.servers[server]!.node.node?.status().state === 'member'),
    )
    for (const server of joined.slice(1)) lab.crash(server)
    await lab.waitFor(
      () => 'a second group',
      async () => (await lab.sizes()).size === 2,
    )
    await lab.sleep(20_000)
    expect((await lab.sizes()).get(1)).to.equal(12)
    await Promise.all(joined.slice(1).map((server) => lab.restart(server)))
    await lab.balanced(2)
    await lab.checkAll(kv, values)
  })

  scenario('a new group waits for its third member, so that all keys survive the loss of another', {}, async (lab) => {
    const values = await lab.putAll(await lab.createClient())
    const controller = await lab.controller()
    lab.disconnect(2)
    await controller.addGroup()
    await lab.sleep(2000)
    const voters = lab.servers[0]!.node.node!.status().groups.find(({ group }) => group === 2)?.voters
    expect(voters).to.deep.equal(['n1', 'n2'])
    lab.crash(1)
    lab.connect(2)
    const kv = await lab.createClient()
    await kv.getMany(keys, { timeoutMs: 5000 })
    await lab.balanced(2)
    await lab.checkAll(kv, values)
  })

  scenario('shards move off overloaded servers until the load is balanced', {}, async (lab) => {
    const kv = await lab.createClient()
    const values = await lab.putAll(kv)
    await lab.join()
    const busy: string[] = []
    for (const key of keys) if ((await lab.groupOf(key)) === 1) busy.push(key)
    expect((await lab.sizes()).get(1)).to.equal(6)
    let isDone = false
    const reading = (async () => {
      while (!isDone) {
        await kv.getMany([...busy, ...busy])
        await lab.sleep(20)
      }
    })()
    await lab.waitFor(
      () => 'shards to leave the busy group',
      async () => (await lab.sizes()).get(1)! <= 4,
    )
    await lab.sleep(60_000)
    isDone = true
    await reading
    expect((await lab.sizes()).get(1)).to.be.within(3, 4)
    await lab.checkAll(kv, values)
  })
})
