/** Tests old copies of data directories on whole nodes in simulated time. The node simulator has the usual reverts. */
import { expect } from 'chai'
import { takeImage } from '../../sim/nodes/disk/disk-image.js'
import { Writer } from '../../src/base/codec.js'
import { DataDirectory } from '../../src/engine/directory/data-directory.js'
import { Host } from '../../src/engine/host.js'
import { CopyGuard } from '../../src/engine/old-copies/copy-guard.js'
import { Messenger } from '../../src/transport/rpc/messenger.js'
import { scenario } from '../cluster/identity/identity-lab.js'
import { HealthLab, healthScenario } from './support/health-lab.js'

const suspicions = (lab: HealthLab, server: number) =>
  lab.status(server).troubles.filter(({ code }) => code === 'OLD_COPY').length

const heldGroups = (lab: HealthLab, server: number) =>
  lab.status(server).failedReplicas!.flatMap(({ group, isOldCopy }) => (isOldCopy ? [group] : []))

/** Takes an image of a running server, and lets the others learn a later state. The result stops and reverts it. */
async function outdatedImage(lab: HealthLab, server: number): Promise<() => void> {
  const restore = takeImage(lab.disk(server))
  await lab.write()
  await lab.sleep(4000)
  return () => {
    lab.crash(server)
    restore()
  }
}

async function startAndWait(lab: HealthLab, ...servers: number[]): Promise<void> {
  for (const server of servers) await lab.restart(server)
  await lab.sleep(10_000)
}

describe('an old copy of a data directory', () => {
  healthScenario('is recognized again when the same copy returns after a refill', async (lab) => {
    const revert = await outdatedImage(lab, 1)
    for (let round = 0; round < 2; round++) {
      lab.crashAll()
      revert()
      await startAndWait(lab, 1, 2)
      expect(heldGroups(lab, 1)).to.deep.equal([0, 1])
      expect(lab.status(1).problems.join()).to.match(/group 1 does not vote: .*old copy: node n3 .*Delete nothing/)
      await startAndWait(lab, 0)
      await lab.ready(0, 1, 2)
      expect(lab.status(1).problems).to.deep.equal([])
    }
  })

  healthScenario('does not take the vote from the directory that has replaced it', async (lab) => {
    lab.crash(1)
    const mountFirst = takeImage(lab.disk(1))
    lab.disk(1).wipe()
    await startAndWait(lab, 1)
    await lab.ready(1)
    lab.crash(1)
    const mountSecond = takeImage(lab.disk(1))
    mountFirst()
    await startAndWait(lab, 1)
    expect(lab.status(1).failure).to.include({ code: 'REMOVED' })
    lab.crashAll()
    mountSecond()
    await startAndWait(lab, 1, 2)
    expect(lab.status(2).groups.map(({ leader }) => leader)).not.to.include(null)
  })

  healthScenario('closes at once when it learns that it was replaced', async (lab) => {
    lab.crash(1)
    const mountFirst = takeImage(lab.disk(1))
    lab.disk(1).wipe()
    await startAndWait(lab, 1)
    await lab.ready(1)
    lab.crash(1)
    mountFirst()
    await lab.restart(1)
    await lab.eventually('it has failed', 10_000, () => lab.status(1).failure !== null)
    const startedMs = lab.runtime.nowMs()
    await lab.servers[1]!.node.node!.close()
    expect(lab.runtime.nowMs() - startedMs).to.be.below(1000)
  })

  healthScenario('is recognized through a node that shares no group with it', async (lab) => {
    const outsider = await lab.add()
    await (await lab.controller()).drain(lab.status(outsider).id)
    lab.crash(2)
    const revert = await outdatedImage(lab, 1)
    lab.crash(0)
    revert()
    await startAndWait(lab, 2, 1)
    expect(heldGroups(lab, 1)).to.deep.equal([0, 1])
    expect(lab.status(2).troubles.filter(({ code }) => code === 'OLD_COPY')).to.deep.equal([])
    expect(lab.status(2).groups.map(({ leader }) => leader)).to.deep.equal([null, null])
  })

  healthScenario(
    'waits for a slow witness, even if the search for a clone has delayed its first message',
    async (lab) => {
      const outsider = await lab.add()
      await (await lab.controller()).drain(lab.status(outsider).id)
      lab.crash(2)
      const revert = await outdatedImage(lab, 1)
      lab.crash(0)
      revert()
      lab.disconnect(1)
      await startAndWait(lab, 2, 1)
      const heal = lab.silence(lab.status(outsider).id, 'n2')
      let hasSpoken = false
      lab.seams.replace(CopyGuard, 'admit', (admit) => {
        return function (node, exchange) {
          hasSpoken ||= node === 'n2'
          return admit.call(this, node, exchange)
        }
      })
      lab.connect(1)
      await lab.eventually('the copy speaks', 20_000, () => hasSpoken)
      await lab.sleep(500)
      expect(lab.status(2).groups.map(({ leader }) => leader)).to.deep.equal([null, null])
      heal()
      await lab.eventually('the copy is recognized', 300, () => heldGroups(lab, 1).length === 2)
    },
  )

  healthScenario('can be exchanged for the right directory while it waits', async (lab) => {
    const revert = await outdatedImage(lab, 1)
    lab.crash(0)
    lab.crash(1)
    const putBack = takeImage(lab.disk(1))
    revert()
    for (let starts = 0; starts < 2; starts++) {
      await startAndWait(lab, 1)
      expect(heldGroups(lab, 1)).to.deep.equal([0, 1])
      lab.crash(1)
    }
    putBack()
    await startAndWait(lab, 1)
    expect(suspicions(lab, 1)).to.equal(0)
    await lab.write()
  })

  healthScenario('is not refilled twice when a second witness returns later', async (lab) => {
    const outsider = await lab.add()
    await (await lab.controller()).drain(lab.status(outsider).id)
    const revert = await outdatedImage(lab, 1)
    lab.crash(outsider)
    revert()
    await startAndWait(lab, 1)
    await lab.ready(1)
    await startAndWait(lab, outsider)
    expect(suspicions(lab, 1)).to.equal(1)
  })

  healthScenario('is recognized after its node has rejoined with an empty directory', async (lab) => {
    const revert = await outdatedImage(lab, 1)
    lab.crash(1)
    lab.disk(1).wipe()
    await startAndWait(lab, 1)
    await lab.ready(1)
    revert()
    await startAndWait(lab, 1)
    expect(suspicions(lab, 1)).to.equal(1)
  })

  healthScenario('keeps a replica while no leader is confirmed, although one asks for a new replica', async (lab) => {
    const revert = await outdatedImage(lab, 1)
    let requests = 0
    lab.seams.replace(Messenger, 'request', (request) => {
      return function (to, method, payload, options) {
        if (method === 'prepare-replica') requests++
        // No node can confirm that it leads this group.
        const sent = method === 'is-member' ? new Writer().varint(99).text('n2').finish() : payload
        return request.call(this, to, method, sent, options)
      }
    })
    revert()
    await startAndWait(lab, 1)
    expect(requests).to.be.above(0)
    expect(heldGroups(lab, 1)).to.deep.equal([0, 1])
  })

  healthScenario('leaves only the latest unsuspected if all disks are reverted to different moments', async (lab) => {
    const reverts = [await outdatedImage(lab, 0), await outdatedImage(lab, 1), await outdatedImage(lab, 2)]
    for (const revert of reverts) revert()
    await startAndWait(lab, 0, 1, 2)
    expect([0, 1, 2].map((server) => heldGroups(lab, server))).to.deep.equal([[0, 1], [0, 1], []])
  })

  healthScenario('is not suspected if all disks are reverted to the same moment', async (lab) => {
    await outdatedImage(lab, 0)
    const reverts = await Promise.all([0, 1, 2].map((server) => outdatedImage(lab, server)))
    for (const revert of reverts) revert()
    await startAndWait(lab, 0, 1, 2)
    await lab.write()
    expect([0, 1, 2].map((server) => suspicions(lab, server))).to.deep.equal([0, 0, 0])
  })

  healthScenario('gives no assent to a read before it has heard a leader', async (lab) => {
    expect(lab.servers[1]!.replica!.assent).to.not.equal(undefined)
    lab.crashAll()
    await lab.restart(1)
    expect(lab.servers[1]!.replica!.assent).to.equal(undefined)
  })

  healthScenario('is not exposed by a node that was removed after all others were reverted', async (lab) => {
    const outsider = await lab.add()
    const { id } = lab.status(outsider)
    await (await lab.controller()).drain(id)
    await lab.sleep(4000)
    const reverts = await Promise.all([0, 1, 2].map((server) => outdatedImage(lab, server)))
    lab.crash(outsider)
    for (const revert of reverts) revert()
    await startAndWait(lab, 0, 1, 2)
    await (await lab.controller()).remove(id)
    await lab.sleep(4000)
    await startAndWait(lab, outsider)
    expect([0, 1, 2].map((server) => suspicions(lab, server))).to.deep.equal([0, 0, 0])
  })

  scenario('is refilled although its map lists no other node', async (lab) => {
    const a = lab.machine('a').start({ bootstrap: true })
    await lab.sleep(2000)
    const restore = takeImage(a.disk)
    for (const id of ['b', 'c']) lab.machine(id).start({ seeds: ['a'] })
    await lab.sleep(15_000)
    await lab.call(a.node!.kv.put('order', 'new'))
    a.kill()
    restore()
    a.start()
    await lab.sleep(20_000)
    expect(a.node!.status().problems).to.deep.equal([])
    expect(String((await lab.call(a.node!.kv.get('order')))?.value)).to.equal('new')
  })

  scenario('waits for a witness that has moved, and may not speak until it has ruled out a clone', async (lab) => {
    const [a, b, c] = await lab.grow()
    const terms = c.node!.status().groups.map(({ term }) => term)
    c.kill()
    const restore = takeImage(b.disk)
    await lab.call(a.node!.kv.put('order', 'shipped'))
    await lab.sleep(4000)
    a.kill()
    b.kill()
    restore()
    // The witness's old machine is switched off, so nothing refuses a connection to it.
    const heal = lab.cut('a', 'b', 'c', 'moved')
    const moved = lab.copyOf(a, 'moved').start()
    b.start()
    c.start()
    await lab.until(() => b.node?.status().failedReplicas?.some(({ isOldCopy }) => isOldCopy) === true)
    expect(c.node!.status().groups.map(({ term }) => term)).to.deep.equal(terms)
    heal()
    await lab.expectServing([moved, b, c])
    expect(String((await lab.call(b.node!.kv.get('order')))?.value)).to.equal('shipped')
  })

  it('is reported, but goes on serving the groups that have no other replica', async () => {
    const lab = new HealthLab(1)
    try {
      await lab.run(async () => {
        await lab.ready(0, 1, 2)
        // The map must be final before the image is taken, because its only replica is reverted too.
        await lab.sleep(10_000)
        const server = await lab.leader()
        const revert = await outdatedImage(lab, server)
        revert()
        await startAndWait(lab, server)
        expect(suspicions(lab, server)).to.equal(1)
        await lab.write()

        const revertAgain = await outdatedImage(lab, server)
        await (await lab.controller()).drain(lab.status(server).id)
        await lab.sleep(4000)
        revertAgain()
        await startAndWait(lab, server)
        expect(lab.status(server).groups).to.deep.equal([])
        await lab.write()
      })
    } finally {
      lab.close()
    }
  })
})

describe('the exchange of stamps', () => {
  healthScenario('sends and stores nothing in an idle cluster', async (lab) => {
    await lab.sleep(10_000)
    let calls = 0
    lab.seams.replace(Host, 'requestStamps', () => () => void calls++)
    lab.seams.replace(DataDirectory, 'storeRecord', () => async () => void calls++)
    await lab.sleep(20_000)
    expect(calls).to.equal(0)
  })

  scenario('is awaited for a limited time from a member that calls, but gets no response', async (lab) => {
    const [a, b, c] = await lab.grow()
    for (const machine of [a, b, c]) machine.kill()
    for (const { address } of [b, c]) lab.network.silence(address, a.address)
    for (const machine of [a, b, c]) machine.start()
    await lab.until(() => b.node?.status().groups.every(({ leader }) => leader !== null) === true, 15_000)
  })

  healthScenario('blocks no election and raises no suspicion if its records cannot be written', async (lab) => {
    await lab.sleep(4000)
    lab.seams.replace(DataDirectory, 'storeRecord', () => () => new Promise(() => {}))
    for (let round = 0; round < 2; round++) {
      lab.crash(0)
      lab.crash(1)
      await startAndWait(lab, 0, 1)
      await outdatedImage(lab, 0)
      expect([0, 1].map((server) => suspicions(lab, server))).to.deep.equal([0, 0])
    }
  })
})
