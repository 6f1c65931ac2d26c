/** Tests `cluster.checkStop` on complete nodes in simulated time. */
import { expect } from 'chai'
import { NodeHealth } from '../../src/node/health.js'
import { healthScenario as scenario } from '../labs/support/health-lab.js'
import { failureOf } from '../support/conditions.js'

const safe = { isSafe: true, reasons: [] }
const unsafe = (groups: string, cause: string) => ({
  isSafe: false,
  reasons: [`${groups}: no majority would remain, because ${cause}`],
})

describe('cluster.checkStop', () => {
  scenario('allows any node of a healthy cluster, but only the node that is down afterwards', async (lab) => {
    const cluster = await lab.controller()
    for (const id of ['n1', 'n2', 'n3']) expect(await cluster.checkStop(id)).to.deep.equal(safe)
    lab.crash(2)
    expect(await cluster.checkStop('n2')).to.deep.equal(unsafe('groups 0, 1', 'n3 does not respond'))
    expect(await cluster.checkStop('n3')).to.deep.equal(safe)
    lab.crash(1)
    expect((await cluster.checkStop('n3')).reasons).to.deep.equal([
      'groups 0, 1: no leader responds, and n2 does not respond, and n3 does not respond',
    ])
  })

  scenario('notices a disk that has just hung in an idle cluster', async (lab) => {
    const cluster = await lab.controller()
    lab.hang(2)
    expect(await cluster.checkStop('n2')).to.deep.equal(unsafe('groups 0, 1', 'n3 cannot write to its disk'))
    expect(await cluster.checkStop('n3')).to.deep.equal(safe)
  })

  for (const [from, to, third] of [
    ['n2', 'n3', 'n1'],
    ['n3', 'n2', 'n1'],
    ['n1', 'n2', 'n3'],
  ] as const)
    scenario(`needs ${third} as soon as the frames from ${from} to ${to} are lost`, async (lab) => {
      const cluster = await lab.controller()
      const heal = lab.silence(from, to)
      const cause = from === 'n1' ? 'n2 is not in contact with the leader' : 'n2 cannot reach n3'
      expect(await cluster.checkStop(third)).to.deep.equal(unsafe('groups 0, 1', cause))
      expect(await cluster.checkStop(to)).to.deep.equal(safe)
      heal()
      expect(await cluster.checkStop(third, { wait: true })).to.deep.equal(safe)
    })

  scenario('does not rely on an early response after it has waited for a late one', async (lab) => {
    const cluster = await lab.controller()
    lab.hang(2)
    const check = cluster.checkStop('n1')
    await lab.sleep(1500)
    lab.hang(1)
    lab.disk(2).clearFaults()
    expect(await check).to.deep.equal(unsafe('groups 0, 1', 'n2 cannot write to its disk'))
  })

  for (const disk of ['old', 'empty'])
    scenario(`waits until a node with an ${disk} disk has caught up`, async (lab) => {
      const cluster = await lab.controller()
      lab.crash(2)
      await lab.fill()
      if (disk === 'empty') lab.disk(2).wipe()
      await lab.restart(2)
      await lab.sleep(3000)
      expect(await cluster.checkStop('n2')).to.deep.equal(unsafe('group 1', 'n3 is catching up'))
      expect(await cluster.checkStop('n3')).to.deep.equal(safe)
      expect(await cluster.checkStop('n2', { wait: true })).to.deep.equal(safe)
      lab.crash(1)
      await lab.write()
    })

  scenario('keeps a majority with disk space, unless there is none anyway', async (lab) => {
    const cluster = await lab.controller()
    const full = ['n3']
    lab.seams.replace(NodeHealth, 'facts', (facts) => {
      return function () {
        const found = facts.call(this)
        const diskSpace = { state: 'full', reserveBytes: 1, warningBytes: 1, resumeBytes: 1 } as const
        return full.includes(found.id) ? { ...found, diskSpace } : found
      }
    })
    const { reasons } = await cluster.checkStop('n1')
    expect(reasons).to.deep.equal(['group 1: writes would be refused, because disk space is below the reserve on n3'])
    expect(await cluster.checkStop('n3')).to.deep.equal(safe)
    full.push('n2')
    for (const id of ['n1', 'n2']) expect(await cluster.checkStop(id)).to.deep.equal(safe)
  })

  scenario('knows a removed node, and allows neither of the two that remain', async (lab) => {
    const cluster = await lab.controller()
    await cluster.remove('n3')
    await cluster.checkStop('n3', { wait: true })
    expect(lab.status(0).groups.flatMap(({ voters }) => voters)).to.not.include('n3')
    expect(await cluster.checkStop('n2')).to.deep.equal(unsafe('groups 0, 1', 'there are only 2 replicas'))
  })

  scenario('rejects for a misspelled id, at the timeout of a wait, and when it is aborted', async (lab) => {
    const cluster = await lab.controller()
    expect(await failureOf(cluster.checkStop('n33'))).to.include({ code: 'INVALID_ARGUMENT' })
    lab.crash(2)
    const startedMs = lab.runtime.nowMs()
    const error = (await failureOf(cluster.checkStop('n2', { wait: true, timeoutMs: 15_000 }))) as Error
    expect(lab.runtime.nowMs() - startedMs).to.be.within(15_000, 15_200)
    expect(error).to.include({ code: 'TIMEOUT' })
    expect(error.message).to.include('because n3 does not respond')
    const controller = new AbortController()
    const waiting = failureOf(cluster.checkStop('n2', { wait: true, signal: controller.signal }))
    await lab.sleep(500)
    controller.abort()
    expect(await waiting).to.equal(controller.signal.reason)
  })
})
