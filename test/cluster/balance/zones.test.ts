/** Tests zones and the replacement of dead members on whole nodes, with the default timers in simulated time. */
import { expect } from 'chai'
import { ClusterSpace } from '../../../src/cluster/cluster-space.js'
import { toPage } from '../../../src/status/page.js'
import { type HealthLab, healthScenario } from '../../labs/support/health-lab.js'

/** Waits until the voters of groups 0 and 1, as their leaders report them, meet a condition. */
function waitForVoters(lab: HealthLab, pattern: RegExp, limitMs = 60_000): Promise<void> {
  const voters = () =>
    lab.servers
      .flatMap(({ node }) => node.node?.status().groups ?? [])
      .filter(({ role, isChanging }) => role === 'leader' && !isChanging)
      .map((group) => group.voters.toSorted().join(' '))
  const isDone = async () => voters().filter((each) => pattern.test(each)).length === 2
  return lab.waitFor(() => `voters ${pattern}, but they are ${voters()}`, isDone, limitMs)
}

/** Adds a server, and waits until it has taken the place of n1 in group 1. */
async function addFourth(lab: HealthLab): Promise<void> {
  await lab.add()
  await waitForVoters(lab, /^(n1 n2 n3|n2 n3 n4)$/)
  await lab.sleep(8000)
}

describe('zones', () => {
  healthScenario('take effect after a rolling restart, and again after a long outage of one', async (lab) => {
    const values = await lab.putAll(await lab.createClient())
    await addFourth(lab)
    expect(await lab.clusterStatus()).to.not.have.property('zones')
    await lab.configure((server) => ({ zone: 'aabc'[server], deadAfterMs: 20_000 }))
    await waitForVoters(lab, /^n[12] n3 n4$/)

    lab.crash(3)
    await waitForVoters(lab, /^n1 n2 n3$/)
    const { problems, warnings } = await lab.clusterStatus()
    expect(problems).to.deep.equal([])
    expect(warnings![0]).to.match(/loss of zone a would leave groups 0, 1 without a majority: .* more working members/)
    expect(warnings![1]).to.include('node n4 does not respond, but holds no replicas')

    await lab.restart(3)
    await waitForVoters(lab, /^n[12] n3 n4$/)
    await lab.sleep(5000)
    expect(await lab.clusterStatus()).to.deep.include({ problems: [], warnings: [] })
    lab.crash(0)
    lab.crash(1)
    await lab.checkAll(await lab.createClient(), values)
  })

  healthScenario('are judged by the voters in the status, while the map is ahead of them', async (lab) => {
    await lab.configure((server) => ({ zone: 'aabc'[server] }))
    await lab.fill()
    await lab.add()
    const isCopying = () => lab.status(3).groups.some(({ group, receiving }) => group === 1 && receiving !== null)
    await lab.eventually('the copy begins', 20_000, isCopying)
    const status = await lab.clusterStatus()
    expect(status.groups[1]!.members).to.include('n4')
    expect(status.zones![0]).to.deep.equal({ zone: 'a', nodes: ['n1', 'n2'], criticalFor: [1] })
    const page = toPage({ ...status, nodeId: 'n1', locks: [], moreLocks: 0, locksFailure: null }, '', 0)
    expect(page).to.include('<th>zone</th>').and.include('<td>sim-n4</td><td>c</td>')
    expect(page).to.include('the loss of zone a would leave group 1 without a majority: replicas are moving')
  })

  healthScenario('that only some members have cause a warning', async (lab) => {
    await lab.configure((server) => ({ zone: 'a'[server] }))
    expect((await lab.clusterStatus()).warnings!.join()).to.include('no zone is set on n2, n3')
  })
})

describe('a dead member', () => {
  healthScenario('is replaced at once by a node that joins, which is ready only when it votes', async (lab) => {
    const values = await lab.fill()
    lab.crash(2)
    await lab.sleep(6000)
    await lab.add()
    await lab.sleep(200)
    expect(lab.isReady(3)).to.equal(false)
    expect((await lab.clusterStatus()).problems.join()).to.include('node n3 does not respond')
    await lab.ready(3)
    expect((await lab.clusterStatus()).problems).to.deep.equal([])
    lab.crash(1)
    await lab.checkAll(await lab.createClient(), values)
  })

  healthScenario('is replaced after deadAfterMs, although the leaders change more often', async (lab) => {
    await lab.configure(() => ({ deadAfterMs: 30_000 }))
    await addFourth(lab)
    const cluster = await lab.controller()
    lab.crash(2)
    for (let round = 0; round < 5; round++) {
      await cluster.transfer(0, round % 2 ? 'n1' : 'n2')
      await cluster.transfer(1, round % 2 ? 'n4' : 'n2')
      await lab.sleep(8000)
      if (round === 2) await waitForVoters(lab, /n3/, 0)
    }
    await waitForVoters(lab, /^n1 n2 n4$/, 0)
  })
})

describe('a full member', () => {
  for (const action of ['remove', 'drain'] as const)
    healthScenario(`gets no replica from a client's ${action}, if another member can take it`, async (lab) => {
      // The simulated disks have no size.
      lab.seams.replace(ClusterSpace, 'isFull', () => (node) => node === 'n4')
      const diskSpace = { state: 'full', freeBytes: 0, totalBytes: 100, reserveBytes: 30 } as never
      lab.seams.replace(ClusterSpace, 'status', () => () => ({
        fullGroups: [],
        ...(lab.world.current?.name === 'n4' && { diskSpace }),
      }))
      await lab.add()
      await lab.add()
      await (await lab.controller())[action]('n3')
      await waitForVoters(lab, /^n1 n2 n5$/)
    })
})
