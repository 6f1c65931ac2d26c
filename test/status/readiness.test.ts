/** Tests that a rollout can trust readiness, on complete nodes in simulated time. */
import { expect } from 'chai'
import { describeNode } from '../../src/status/cluster-status.js'
import { notReadyReasons } from '../../src/status/findings.js'
import { type HealthLab, healthScenario as scenario } from '../labs/support/health-lab.js'

/** Stops `next` at the instant at which `server` becomes ready. */
async function expectToStandIn(lab: HealthLab, server: number, next: number): Promise<void> {
  await lab.ready(server)
  lab.crash(next)
  await lab.write()
}

const votesInGroupOne = (lab: HealthLab, id: string) => lab.status(0).groups[1]!.voters.includes(id)

describe('readiness: a member that its groups count on', () => {
  scenario('has its data when it is ready, so all disks can be replaced in turn', async (lab) => {
    const values = await lab.fill()
    for (const server of [2, 0, 1]) {
      lab.crash(server)
      lab.disk(server).wipe()
      await lab.write()
      await lab.restart(server)
      await lab.ready(server)
    }
    await lab.checkAll(await lab.createClient(), values)
  })

  scenario('is a voter when it is ready, although it has little to copy', async (lab) => {
    lab.crash(2)
    lab.disk(2).wipe()
    // Each step of the membership change now takes long.
    lab.disk(1).slowFactor = 500
    await lab.restart(2)
    await expectToStandIn(lab, 2, 1)
  })

  scenario('stays unready over a restart in the middle of its copy, and says why', async (lab) => {
    await lab.fill()
    lab.crash(2)
    lab.disk(2).wipe()
    await lab.restart(2)
    await lab.sleep(6000)
    expect(lab.status(2).catchingUp).to.deep.equal([1])
    expect(lab.status(2).problems.join()).to.include('does not vote with current data in group 1')
    lab.crash(2)
    await lab.restart(2)
    await expectToStandIn(lab, 2, 0)
  })

  scenario('has what it missed when it is ready after a restart', async (lab) => {
    lab.crash(2)
    await lab.sleep(2000)
    await lab.fill()
    await lab.restart(2)
    await lab.sleep(3000)
    expect((await lab.clusterStatus()).groups[1]!.responding).to.deep.equal(['n1', 'n2'])
    await expectToStandIn(lab, 2, 1)
  })

  scenario('is unready again while it fetches a Raft snapshot after a partition', async (lab) => {
    lab.disconnect(2)
    await lab.sleep(2000)
    await lab.fill()
    lab.connect(2)
    await lab.eventually('the transfer starts', 10_000, () => lab.status(2).groups[1]!.receiving !== null)
    await expectToStandIn(lab, 2, 1)
  })

  for (const action of ['remove', 'drain'] as const) {
    scenario(`may be a new node that joins after \`${action}\``, async (lab) => {
      await lab.fill()
      await (await lab.controller())[action]('n3')
      await lab.eventually('the node leaves', 10_000, () => !votesInGroupOne(lab, 'n3'))
      await expectToStandIn(lab, await lab.add(), 1)
    })

    scenario(`may be an empty node that joined before \`${action}\``, async (lab) => {
      await lab.fill()
      lab.crash(2)
      const added = await lab.add()
      await lab.ready(added)
      await (await lab.controller())[action]('n3')
      await expectToStandIn(lab, added, 1)
    })
  }

  scenario('becomes ready in a cold start, with a majority alone', async (lab) => {
    await lab.fill()
    lab.crashAll()
    await Promise.all([lab.restart(1), lab.restart(2)])
    await lab.ready(1, 2)
    await lab.write()
  })

  scenario('becomes ready under steady writes, although its disk is slow', async (lab) => {
    const kv = await lab.createClient()
    lab.crash(2)
    await lab.restart(2)
    lab.disk(2).slowFactor = 5000
    for (let writes = 0; !lab.isReady(2); writes++) {
      expect(writes).to.be.below(500)
      await kv.put('k', 'v')
      await lab.sleep(20)
    }
  })
})

describe('readiness: other members', () => {
  scenario(
    'an additional member is ready before it has its data',
    async (lab) => {
      await lab.fill()
      await lab.ready(await lab.add())
      expect(votesInGroupOne(lab, 'n4')).to.equal(false)
      await lab.eventually('it votes', 60_000, () => votesInGroupOne(lab, 'n4'))
    },
    5,
  )

  scenario('no member is ever unready while groups, replicas and leaders move', async (lab) => {
    await lab.putAll(await lab.createClient())
    const cluster = await lab.controller()
    const watched = [0, 1, 2]
    const reasons = new Set<string>()
    let isDone = false
    const watching = lab.until(() => {
      for (const server of watched)
        for (const text of notReadyReasons(lab.status(server))) reasons.add(`${server}: ${text}`)
      return isDone
    }, 600_000)
    for (const id of ['n2', 'n3', 'n1']) await cluster.transfer(1, id)
    for (let count = 0; count < 3; count++) {
      const added = await lab.add()
      await lab.ready(added)
      watched.push(added)
      await lab.sleep(6000)
    }
    await lab.balanced(2)
    await cluster.drain('n1')
    await lab.eventually('the node is drained', 30_000, () => lab.status(0).drain === 'drained')
    await lab.leave(await lab.latestGroup())
    await lab.sleep(6000)
    isDone = true
    await watching
    expect([...reasons]).to.deep.equal([])
  })

  scenario('a member that has lost its leader is unready at once', async (lab) => {
    lab.disconnect(2)
    await lab.eventually('the leader is lost', 10_000, () => lab.status(2).groups[1]!.leader === null)
    expect(notReadyReasons(lab.status(2))).to.include('group 1 has no leader')
  })
})

describe('the status of a member that is ready while it catches up', () => {
  scenario('is a problem if it is a voter that reads the log after a partition', async (lab) => {
    await lab.configure(() => ({ tuning: { maxAppendBytes: 1024, maxInflightBytes: 1024 } }))
    await (await lab.controller()).transfer(1, 'n1')
    lab.disconnect(2)
    await lab.fill()
    await lab.sleep(6000)
    lab.disk(2).slowFactor = 500
    lab.connect(2)
    await lab.sleep(2000)
    const text = 'group 1 has 2 of 3 replicas: n3 is catching up'
    expect(lab.status(0).problems).to.deep.equal([text])
    const { problems, groups } = await lab.clusterStatus()
    expect(problems).to.deep.equal([`n1: ${text}`])
    expect(groups[1]!.responding).to.deep.equal(['n1', 'n2'])
    lab.disk(2).slowFactor = 1
    await lab.eventually('it has caught up', 30_000, () => lab.status(0).problems.length === 0)
  })

  scenario('is no problem if it trails steady writes by a moment', async (lab) => {
    const kv = await lab.createClient()
    lab.disk(2).slowFactor = 500
    for (let writes = 0; writes < 150; writes++) {
      await kv.put('k', 'v')
      expect(lab.status(0).problems).to.deep.equal([])
      await lab.sleep(50)
    }
  })

  scenario('is a warning if it gets a replica by rebalancing', async (lab) => {
    await lab.fill()
    const added = await lab.add()
    await lab.eventually('the copy starts', 200_000, () => lab.status(added).groups.some(({ receiving }) => receiving))
    const text = 'the node is catching up in the background: it is copying group 1'
    expect(lab.status(added)).to.deep.include({ problems: [], warnings: [text] })
    const { warnings, nodes } = await lab.clusterStatus()
    expect(warnings).to.deep.equal([`n4: ${text}`])
    expect(describeNode(nodes[added]!)).to.equal('member, catching up')
    await lab.eventually('the copy ends', 60_000, () => lab.status(added).warnings!.length === 0)
  })
})
