/** Tests shard moves and the catching up of replicas with large values, slow links and slow disks, in simulated time. */
import { expect } from 'chai'
import type { Administration } from '../../../src/cluster/administration.js'
import { Replica } from '../../../src/engine/replica.js'
import { isMoveEntry, MoveAction, readMoveEntry } from '../../../src/protocol/entries/move-entry.js'
import { LeaderMethod } from '../../../src/shard/leader-messages.js'
import { Messenger } from '../../../src/transport/rpc/messenger.js'
import { keyOf, mib, type SlowLab, slowScenario as scenario } from '../../labs/support/slow-lab.js'
import { thorough } from '../../support/thorough.js'

/** Adds group 2, on three servers of its own, and fills shard 0. */
async function prepare(lab: SlowLab, count: number, bytes: number) {
  await lab.join()
  return { cluster: await lab.controller(), check: await lab.fill(count, bytes) }
}

const givenUp = async (cluster: Administration) =>
  (await cluster.moves()).filter(({ outcome }) => outcome === 'given-up')

/** Returns a function that counts the entries of one kind that a server applies from now on. */
function countSteps(lab: SlowLab, server: number, action: number): () => number {
  let count = 0
  lab.onStep = (step, at) => (count += Number(at === server && step.action === action))
  return () => count
}

describe('a shard move on slow machines', () => {
  for (const [speed, valueMib] of [
    [5, 6],
    [1, 3],
    [0.25, 2],
  ] as const)
    scenario(
      thorough(`sends values of ${valueMib} MiB once over links of ${speed} MiB/s, without elections`, speed === 1),
      async (lab) => {
        const { cluster, check } = await prepare(lab, 2, valueMib * mib)
        const { sentBytes, terms } = lab
        lab.linkBytesPerSecond = speed * mib
        // Each value travels to the target's leader, and then to its two followers at once.
        await cluster.moveShard(0, 2, { timeoutMs: (4000 * valueMib) / speed + 4000 })
        expect((lab.sentBytes - sentBytes) / mib).to.be.below(6.5 * valueMib)
        expect(lab.terms).to.equal(terms)
        expect((await cluster.moves()).at(-1)!.heldMs).to.be.below(200)
        await check()
      },
    )

  for (const seconds of [1.5, 6])
    scenario(
      thorough(`finishes under writes when the disks of both groups need ${seconds} s for a value`, seconds < 6),
      async (lab) => {
        const cluster = await lab.controller()
        await cluster.addGroup()
        await lab.balanced(2)
        const check = await lab.fill(2, 2 * mib)
        const kv = await lab.createClient()
        lab.diskBytesPerSecond = (2 * mib) / seconds
        let isMoving = true
        const write = async () => {
          while (isMoving) await Promise.all([kv.put(keyOf(9), 'small', { timeoutMs: 30_000 }), lab.sleep(200)])
        }
        // The first two slow writes depose the leaders, and each restarts the copy.
        const moving = cluster.moveShard(0, 2, { timeoutMs: 6000 * seconds + 8000 })
        await Promise.all([write(), moving.finally(() => (isMoving = false))])
        await check()
      },
    )

  scenario('does not repeat a part whose write has deposed the leader of the target', async (lab) => {
    const { cluster } = await prepare(lab, 1, 2 * mib)
    const { sentBytes, terms } = lab
    lab.diskBytesPerSecond = 1.5 * mib
    const parts: number[] = []
    lab.onStep = (step, server) => server === 3 && step.action === MoveAction.fill && parts.push(step.part)
    await cluster.moveShard(0, 2, { timeoutMs: 20_000 })
    expect(lab.terms).to.be.above(terms)
    expect(parts).to.deep.equal([...new Set(parts)])
    expect((lab.sentBytes - sentBytes) / mib).to.be.below(9)
  })

  scenario('waits for commits that take longer than the timeout of a step', async (lab) => {
    const { cluster, check } = await prepare(lab, 2, 100_000)
    const arrivals = countSteps(lab, 3, MoveAction.arrive)
    lab.delayCommits(7000, isMoveEntry)
    await cluster.moveShard(0, 2, { timeoutMs: 90_000 })
    expect(arrivals()).to.equal(1)
    await check()
  })

  scenario('is not refused while its source spends 20 s on verifying the shard', async (lab) => {
    const { cluster } = await prepare(lab, 1, 100)
    lab.seams.replace(Replica, 'verifyShard', (verify) => {
      return async function (shard) {
        await lab.pauseCaller(20_000)
        return verify.call(this, shard)
      }
    })
    await cluster.moveShard(0, 2, { timeoutMs: 25_000 })
  })

  scenario('finishes with a target that cannot report progress, and logs a resent step once', async (lab) => {
    lab.seams.replace(Messenger, 'handle', (handle) => {
      return function (method, handler) {
        if (method !== LeaderMethod.pending) handle.call(this, method, handler)
      }
    })
    const { cluster, check } = await prepare(lab, 2, mib)
    const arrivals = countSteps(lab, 3, MoveAction.arrive)
    lab.delayCommits(700, isMoveEntry)
    await cluster.moveShard(0, 2, { timeoutMs: 20_000 })
    expect(arrivals()).to.equal(1)
    await check()
  })

  for (const dead of [
    [3, 4, 5],
    [4, 5],
  ])
    scenario(`is given up within 8 s when ${dead.length} members of the target die during a part`, async (lab) => {
      const { cluster, check } = await prepare(lab, 1, 2 * mib)
      lab.linkBytesPerSecond = mib
      cluster.moveShard(0, 2).catch(() => {})
      await lab.sleep(1000)
      for (const server of dead) lab.crash(server)
      await lab.sleep(8000)
      expect((await givenUp(cluster))[0]?.durationMs).to.be.below(9000)
      await check()
    })

  scenario('is given up if the target keeps its leader but never commits', async (lab) => {
    const { cluster } = await prepare(lab, 1, 100)
    await cluster.transfer(2, 'n4')
    for (const server of [4, 5]) lab.servers[server]!.node.disk.hangUntilUs = lab.world.nowUs + 1e9
    cluster.moveShard(0, 2).catch(() => {})
    await lab.sleep(12_000)
    expect(await givenUp(cluster)).to.have.length(1)
  })

  scenario('gives no extra time to a step for which a frozen shard waits', async (lab) => {
    const { cluster } = await prepare(lab, 1, 100)
    const applied = new Set<number>()
    lab.onStep = ({ action }) => applied.add(action)
    lab.seams.replace(Replica, 'propose', (propose) => {
      return function (entry, reply) {
        if (!isMoveEntry(entry) || readMoveEntry(entry).action !== MoveAction.install) propose.call(this, entry, reply)
      }
    })
    cluster.moveShard(0, 2).catch(() => {})
    await lab.eventually('the shard is frozen', 5000, () => applied.has(MoveAction.freeze))
    await lab.eventually('the shard is served again', 5500, () => applied.has(MoveAction.resume))
  })
})

describe('a replica behind links of 0.25 MiB/s', () => {
  for (const source of ['the log', 'a Raft snapshot'])
    scenario(
      `receives a value of 3 MiB once from ${source}, and does not count as stalled`,
      async (lab) => {
        await lab.sleep(2000)
        lab.crash(2)
        await lab.fill(1, 3 * mib)
        const leader = lab.servers[await lab.leader()]!.replica!
        if (source !== 'the log') while (leader.core.firstIndex < 5) await lab.fill(1, 3 * mib)
        // The append that was sent to the dead server would otherwise be resumed.
        await lab.sleep(20_000)
        const { sentBytes } = lab
        const { appliedIndex } = leader
        lab.linkBytesPerSecond = mib / 4
        await lab.restart(2)
        await lab.sleep(10_000)
        if (source === 'the log') expect(leader.core.progress().filter(({ isStalled }) => isStalled)).to.deep.equal([])
        await lab.eventually('it catches up', 8000, () => lab.servers[2]!.replica!.appliedIndex >= appliedIndex)
        expect(lab.installs).to.equal(source === 'the log' ? 0 : 1)
        expect((lab.sentBytes - sentBytes) / mib).to.be.below(4)
      },
      source === 'the log' ? {} : { compactLogBytes: 100_000, historyBytes: 0 },
    )
})
