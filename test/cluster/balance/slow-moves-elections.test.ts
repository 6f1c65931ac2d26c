/** Tests that a shard move outlasts elections and outages, and that a deposed leader cannot block it, in simulated time. */
import { expect } from 'chai'
import { MoveClaims } from '../../../src/cluster/balance/move-claims.js'
import { MoveSteps } from '../../../src/cluster/balance/move-steps.js'
import { RaftMessenger } from '../../../src/engine/raft-messenger.js'
import { Replica } from '../../../src/engine/replica.js'
import { MoveAction } from '../../../src/protocol/entries/move-entry.js'
import { LeaderMethod } from '../../../src/shard/leader-messages.js'
import { Messenger } from '../../../src/transport/rpc/messenger.js'
import { keyOf, type SlowLab, slowScenario as scenario } from '../../labs/support/slow-lab.js'
import { sized } from '../../support/thorough.js'

/** Lets server 0 start a move, for each part of which a server needs `partMs`, and then makes server 1 the leader. */
async function deposeDuringMove(lab: SlowLab, parts = 12, partMs = (_server: number): number => 1000) {
  await lab.join()
  const cluster = await lab.controller()
  const check = await lab.fill(parts, 33_000)
  await cluster.transfer(1, 'n1')
  lab.seams.replace(MoveSteps, 'request', (request) => {
    return async function (...parameters) {
      if (parameters[3].action === MoveAction.fill) await lab.pauseCaller(partMs(lab.caller))
      return request.apply(this, parameters)
    }
  })
  const steps: number[] = []
  lab.onStep = ({ action }, server) => server === 2 && steps.push(action)
  const moved = cluster.moveShard(0, 2, { timeoutMs: 200_000 })
  moved.catch(() => {})
  await lab.sleep(2000)
  await cluster.transfer(1, 'n2')
  const count = (name: keyof typeof MoveAction) => steps.filter((action) => action === MoveAction[name]).length
  return { cluster, check, moved, count }
}

/** Writes new keys of the shard until it has moved, and checks all of them. */
async function writeUntil(lab: SlowLab, moved: Promise<void>, bytes = 10, intervalMs = sized(250, 50)): Promise<void> {
  const kv = await lab.createClient()
  let isMoving = true
  let written = 0
  const prefix = `${keyOf(0)} new `
  const write = async () => {
    for (; isMoving; written++)
      await Promise.all([kv.put(prefix + written, Buffer.alloc(bytes), { timeoutMs: 100_000 }), lab.sleep(intervalMs)])
  }
  await Promise.all([write(), moved.finally(() => (isMoving = false))])
  lab.slowDisks(0.2)
  expect(await kv.count({ prefix })).to.equal(written)
}

const delayOn = (lab: SlowLab, server: number) => lab.servers[server]!.replica!.machine.moves.delays.get(0) ?? 0

describe('a shard move whose source elects another leader', () => {
  scenario('is finished by the replica that started it, with the writes that it applied as a follower', async (lab) => {
    const { cluster, check, moved, count } = await deposeDuringMove(lab)
    expect(await cluster.explain(keyOf(0))).to.include({ leader: 'n2', stage: 'copying' })
    const purged = moved.then(() => lab.eventually('the source is purged', 1000, () => count('purged') === 1))
    await writeUntil(lab, purged)
    expect([count('offer'), count('resume')]).to.deep.equal([1, 0])
    await check()
  })

  scenario('has the new leader throttle writes that outrun it, until it ends', async (lab) => {
    const { moved, count } = await deposeDuringMove(lab, 4)
    const throttled = lab.eventually('writes are delayed', 60_000, () => delayOn(lab, 1) > 0)
    await Promise.all([writeUntil(lab, moved, 2000, 50), throttled])
    expect(count('offer')).to.equal(1)
    await lab.eventually('the delay is lifted', 7000, () => delayOn(lab, 1) === 0)
  })

  scenario('does not freeze the shard while that replica lags', async (lab) => {
    const { moved, count } = await deposeDuringMove(lab)
    const { member } = lab.servers[0]!.replica!
    let isLagging = true
    lab.seams.replace(RaftMessenger, 'send', (send) => {
      return function (replica, message) {
        const isLost = isLagging && replica.group === 1 && message.to === member && 'entries' in message
        if (!isLost) send.call(this, replica, message)
      }
    })
    let isCopied = false
    lab.seams.replace(Replica, 'verifyShard', (verify) => {
      return function (shard) {
        isCopied = true
        return verify.call(this, shard)
      }
    })
    const writing = writeUntil(lab, moved)
    await lab.eventually('the copy has ended', 60_000, () => isCopied)
    await lab.sleep(7000)
    expect(count('freeze')).to.equal(0)
    isLagging = false
    await writing
    expect(count('offer')).to.equal(1)
  })

  scenario('is started again, without a freeze, if that replica stays three seconds behind', async (lab) => {
    const { moved, count } = await deposeDuringMove(lab, 4)
    const { member } = lab.servers[0]!.replica!
    lab.seams.replace(RaftMessenger, 'send', (send) => {
      return function (replica, message) {
        if (replica.group !== 1 || message.to !== member || !('entries' in message)) send.call(this, replica, message)
        else void lab.pauseCaller(3000).then(() => send.call(this, replica, message))
      }
    })
    await writeUntil(lab, moved)
    expect([count('offer'), count('freeze')]).to.deep.equal([2, 1])
  })

  scenario('is started again if that replica sends too slowly for the writes', async (lab) => {
    const { moved, count } = await deposeDuringMove(lab, 4, (server) => (server === 0 ? 4000 : 0))
    await writeUntil(lab, moved, 20_000, 50)
    expect(count('offer')).to.equal(2)
  })

  scenario('is started again within 7 s if that replica dies', async (lab) => {
    const { check, moved, count } = await deposeDuringMove(lab)
    lab.crash(0)
    await lab.eventually('the move starts again', 7000, () => count('offer') === 2)
    await moved
    await check()
  })

  scenario('is started again at once if the node of that replica is drained', async (lab) => {
    const { cluster, count } = await deposeDuringMove(lab, 20)
    // With five nodes, the cluster would cancel the move.
    lab.startServers(1)
    await lab.sleep(1000)
    expect(count('offer')).to.equal(1)
    // The replica remains until its successor has caught up.
    lab.linkBytesPerSecond = 100_000
    await cluster.drain('n1')
    await lab.eventually('the move starts again', 4000, () => count('offer') === 2)
  })

  scenario('is started again if the disk of that replica hangs', async (lab) => {
    const { check, moved, count } = await deposeDuringMove(lab, 40)
    lab.servers[0]!.node.disk.hangUntilUs = lab.world.nowUs + 1e9
    await lab.eventually('the move starts again', 30_000, () => count('offer') === 2)
    await moved
    await check()
  })

  scenario('serves the shard again within 7 s if that replica goes no further than the freeze', async (lab) => {
    const { count } = await deposeDuringMove(lab, 4)
    lab.seams.replace(MoveClaims, 'freeze', (freeze) => {
      return async function (move, to) {
        await freeze.call(this, move, to)
        await lab.pauseCaller(60_000)
      }
    })
    await lab.eventually('the shard is frozen', 30_000, () => count('freeze') > 0)
    await lab.sleep(4000)
    expect(count('resume')).to.equal(0)
    await lab.eventually('the shard is served again', 3000, () => count('resume') > 0)
  })

  scenario('is started again by a leader that knows no claims', async (lab) => {
    lab.seams.replace(Messenger, 'handle', (handle) => {
      return function (method, handler) {
        if (method !== LeaderMethod.claim) handle.call(this, method, handler)
      }
    })
    await lab.sleep(2000)
    lab.crashAll()
    await lab.restartAll()
    const { check, moved, count } = await deposeDuringMove(lab, 4)
    await writeUntil(lab, moved)
    expect(count('offer')).to.equal(2)
    await check()
  })
})

describe('a long shard move', () => {
  scenario('waits for a target that is down for less time than the copy has taken', async (lab) => {
    const { check, moved, count } = await deposeDuringMove(lab, 20)
    await lab.sleep(14_000)
    lab.shutDown(2)
    await lab.sleep(9000)
    await lab.startAgain(2)
    await moved
    expect(count('offer')).to.equal(1)
    await check()
  })

  scenario('is awaited through an outage of the whole cluster', async (lab) => {
    const { check, moved } = await deposeDuringMove(lab, 4)
    lab.crashAll()
    await lab.sleep(40_000)
    await lab.restartAll()
    await moved
    await check()
  })

  scenario('finishes under writes although syncs of 300 ms cause one election after another', async (lab) => {
    const cluster = await lab.controller()
    await cluster.addGroup()
    await lab.balanced(2)
    const check = await lab.fill(60, 30_000)
    const { terms } = lab
    lab.slowDisks(300)
    await writeUntil(lab, cluster.moveShard(0, 2, { timeoutMs: 300_000 }), 1000, 50)
    expect(lab.terms - terms).to.be.above(10)
    await check()
  })
})
