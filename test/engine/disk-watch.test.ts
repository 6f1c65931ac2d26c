/** Tests that a replica that cannot write is not counted, on complete nodes in simulated time. */
import { expect } from 'chai'
import { Writer } from '../../src/base/codec.js'
import { StateHealth } from '../../src/engine/corruption/state-health.js'
import { notLiveReasons } from '../../src/status/findings.js'
import { toMetrics } from '../../src/status/metrics.js'
import { Messenger } from '../../src/transport/rpc/messenger.js'
import { inProcess } from '../labs/support/cluster-lab.js'
import { healthScenario as scenario } from '../labs/support/health-lab.js'
import { failureOf } from '../support/conditions.js'

describe('a member whose disk hangs', () => {
  scenario('is unready, live and not responding in an idle cluster, until the disk is back', async (lab) => {
    await lab.sleep(30_000)
    lab.hang(2)
    await lab.sleep(25_000)
    const status = lab.status(2)
    expect([status.diskFault, lab.isReady(2), notLiveReasons(status)]).to.deep.equal(['stalled', false, []])
    expect(toMetrics(status)).to.include('quorate_node_disk_writable 0')
    expect(status.troubles.filter(({ code }) => code === 'DISK_STALL')).to.have.length(1)
    const { groups, problems } = await lab.clusterStatus()
    for (const { responding } of groups) expect(responding).to.deep.equal(['n1', 'n2'])
    expect(problems).to.include('n3: the disk is stalled: it completes no writes')
    lab.disk(2).clearFaults()
    await lab.ready(2)
    expect((await lab.clusterStatus()).problems).to.deep.equal([])
    expect(toMetrics(lab.status(2))).to.include('quorate_node_disk_writable 1')
  })

  scenario('is not counted by its leader, but still confirms reads', async (lab) => {
    const kv = await lab.createClient()
    lab.hang(2)
    await kv.put('key', 'value')
    await lab.sleep(6000)
    expect(lab.status(0).groups[1]).to.deep.include({ live: 2, silent: ['n3'], stalled: ['n3'] })
    expect(lab.status(0).problems).to.deep.equal(['group 1 has 2 of 3 replicas: n3 acknowledges no writes'])
    lab.crash(1)
    await lab.sleep(3000)
    expect(await kv.get('key')).to.include({ version: 1 })
    lab.disk(2).clearFaults()
    await lab.eventually('it counts again', 2000, () => lab.status(0).groups[1]!.stalled === undefined)
  })

  scenario('gives up the leadership of idle groups', async (lab) => {
    await lab.sleep(30_000)
    lab.hang(0)
    await lab.eventually('other nodes lead', 25_000, () =>
      lab.status(1).groups.every(({ leader }) => leader !== null && leader !== 'n1'),
    )
  })

  scenario('prevents the departure of another node from the first moment, but may depart itself', async (lab) => {
    const cluster = await lab.controller()
    lab.hang(2)
    for (const action of ['remove', 'drain'] as const) {
      const error = (await failureOf(cluster[action]('n2'))) as Error
      expect(error).to.include({ code: 'QUORUM_AT_RISK' })
      expect(error.message).to.include('node n3 is unable to write to disk')
    }
    await cluster.remove('n3')
    await lab.write()
  })

  scenario('ends its own administrative calls at their timeout', async (lab) => {
    const { process, node } = lab.servers[2]!.node
    lab.hang(2)
    expect(await failureOf(inProcess(process!, node!.cluster).drain('n3'))).to.include({ code: 'TIMEOUT' })
  })

  scenario('does not promise its copy to a node that wants to discard a damaged database', async (lab) => {
    let messenger: Messenger | undefined
    lab.seams.replace(Messenger, 'request', (request) => {
      return function (...parameters) {
        if (this.nodeId === 'n1') messenger = inProcess(lab.servers[0]!.node.process!, this)
        return request.apply(this, parameters)
      }
    })
    await lab.eventually('n1 sends a request', 5000, () => messenger !== undefined)
    const payload = new Writer(16).text('n3').varint(1).varint(0).u8(1).finish()
    const health = async () => (await messenger!.request('sim-n3', 'state-health', payload, { timeoutMs: 1000 }))[0]
    await lab.waitFor(
      () => 'a promise',
      async () => (await health()) === StateHealth.kept,
    )
    lab.hang(2)
    await lab.write()
    await lab.sleep(2000)
    expect(await health()).to.equal(StateHealth.undecided)
  })

  scenario('gets no replicas by rebalancing', async (lab) => {
    const cluster = await lab.controller()
    const added = await lab.add()
    lab.hang(added)
    await lab.sleep(30_000)
    expect([await cluster.membersOf(0), await cluster.membersOf(1)].flat()).to.not.include('n4')
    lab.disk(added).clearFaults()
    await lab.eventually('it gets its share', 30_000, () => lab.status(added).groups.length > 0)
  })

  scenario('is replaced like a dead one', async (lab) => {
    const cluster = await lab.controller()
    await lab.add()
    await lab.sleep(20_000)
    const follower = [1, 2].find((server) => lab.status(server).groups[1]?.role === 'follower')!
    lab.hang(follower)
    await lab.write()
    await lab.sleep(16 * 60_000)
    expect(await cluster.membersOf(1))
      .to.have.length(3)
      .and.not.include(`n${follower + 1}`)
  })
})

describe('a disk that recovers', () => {
  scenario('does not make its member unready, or a removal fail, if it pauses for three seconds', async (lab) => {
    const cluster = await lab.controller()
    lab.disk(2).hangUntilUs = lab.world.nowUs + 3_000_000
    await lab.write()
    const removal = cluster.remove('n2')
    expect(await lab.until(() => !lab.isReady(2) || 'stalled' in lab.status(0).groups[1]!, 10_000)).to.equal(false)
    await removal
  })

  scenario('takes no node down if all have stalled', async (lab) => {
    for (const server of [0, 1, 2]) lab.hang(server)
    await failureOf(lab.write())
    await lab.sleep(60_000)
    for (const server of [0, 1, 2]) {
      expect(lab.status(server)).to.include({ diskFault: 'stalled', failure: null })
      lab.disk(server).clearFaults()
    }
    await lab.ready(0, 1, 2)
    await lab.write()
  })
})
