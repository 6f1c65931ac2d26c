/** Tests the option `clusterId`, and that only an accidental second cluster is stopped. */
import { expect } from 'chai'
import type { SideMachine } from '../../../sim/nodes/side-machine.js'
import { SimulatedProcess } from '../../../sim/nodes/world.js'
import { openNode } from '../../../src/index.js'
import { failureOf } from '../../support/conditions.js'
import { type IdentityLab, scenario } from './identity-lab.js'

const otherId = '0123456789abcdef'
const idOf = ({ node }: SideMachine) => node!.status().clusterId

/** Replaces node `a` with a new cluster, which accepts a write while the other members cannot reach it. */
async function startUnnoticed(lab: IdentityLab, id = 'a') {
  const [a, b] = await lab.grow()
  a.kill()
  const heal = lab.cut('a', 'b', 'c')
  const empty = lab.machine(id, 'a').start({ bootstrap: true })
  await lab.until(() => empty.node !== null, 50)
  await lab.call(empty.node!.kv.put('order', 'new'))
  const expectSpared = async () => {
    heal()
    await lab.sleep(5000)
    await lab.expectServing([empty])
  }
  return { b, empty, heal, expectSpared }
}

describe('a first node that starts with an empty directory', () => {
  scenario('stops soon, stays stopped, and returns with its own directory', async (lab) => {
    const [a, b, c] = await lab.grow()
    a.kill()
    await lab.sleep(30_000)
    const empty = lab.machine('a').start({ bootstrap: true })
    await lab.expectError(empty, 'SECOND_CLUSTER', 1500)
    expect(empty.error!.message).to.include(`clusterId: '${idOf(b)}'`)
    const heal = lab.cut('a', 'b', 'c')
    for (const options of [{ bootstrap: true }, { seeds: ['b'], clusterId: idOf(b) }])
      await lab.expectError(empty.kill().start(options), 'SECOND_CLUSTER')
    empty.kill()
    heal()
    await lab.expectServing([a.start({ bootstrap: true }), b, c])
  })

  scenario('does not open if a member calls while it starts', async (lab) => {
    const [a] = await lab.grow()
    a.kill()
    const empty = lab.machine('a')
    empty.disk.hangUntilUs = lab.world.nowUs + 3_000_000
    await lab.expectError(empty.start({ bootstrap: { nodes: [{ id: 'a', address: 'a' }] } }), 'SECOND_CLUSTER')
    expect(empty.node).to.equal(null)
  })

  scenario('serves nothing once it is found after a restart, and keeps its data for the override', async (lab) => {
    const { empty, heal, expectSpared } = await startUnnoticed(lab)
    await lab.expectServing([empty.kill().start()])
    heal()
    await lab.expectError(empty, 'SECOND_CLUSTER')
    const { kv } = empty.node!
    const calls = [kv.put('order', 'late'), kv.get('order'), kv.get('order', { consistency: 'stale' })]
    for (const error of await lab.call(Promise.all(calls.map(failureOf))))
      expect(`${error}`).to.include('stopped serving')
    const clusterId = idOf(empty)
    await lab.call(empty.node!.close())
    for (const options of [{ clusterId }, {}]) {
      empty.kill().start(options)
      await expectSpared()
    }
  })

  scenario('keeps serving if it has another id', async (lab) => (await startUnnoticed(lab, 'x')).expectSpared())

  scenario('keeps serving if it has another address, and is only a seed', async (lab) => {
    const { b, empty, expectSpared } = await startUnnoticed(lab)
    Object.assign(empty.kill(), { address: 'elsewhere' }).start()
    b.kill().start({ seeds: ['elsewhere'] })
    await expectSpared()
  })

  scenario('keeps serving once it has grown, even if it is alone again', async (lab) => {
    const { empty, expectSpared } = await startUnnoticed(lab)
    await lab.expectServing([lab.machine('d').start({ seeds: ['a'] })])
    await lab.call(empty.node!.cluster.remove('d'))
    await lab.sleep(5000)
    empty.kill().start()
    await expectSpared()
  })

  scenario('keeps serving after a day', async (lab) => {
    const { empty, expectSpared } = await startUnnoticed(lab)
    const laterMs = empty.process!.wallClockMs() + 24 * 3600_000 + 1000
    empty.process!.wallClockMs = () => laterMs
    await expectSpared()
  })

  scenario('keeps serving after a recovery', async (lab) => {
    const { empty, expectSpared } = await startUnnoticed(lab)
    await lab.recover(empty)
    empty.start()
    await expectSpared()
  })
})

describe('the option clusterId', () => {
  scenario('forbids creating a cluster, and joins through the seeds or the list instead', async (lab) => {
    const [a, b] = await lab.grow()
    const clusterId = idOf(b)
    await lab.expectServing([a.kill().start({ bootstrap: true, clusterId })])
    a.kill().disk.wipe()
    await lab.expectError(a.start({ bootstrap: true, clusterId }), 'NO_DATA')
    const nodes = ['a', 'b'].map((id) => ({ id, address: id }))
    for (const options of [{ bootstrap: true, seeds: ['b'] }, { bootstrap: { nodes } }]) {
      a.kill().disk.wipe()
      await lab.expectServing([a.start({ ...options, clusterId })])
    }
  })

  scenario('keeps initial members from bootstrapping, even if they have begun', async (lab) => {
    const bootstrap = { nodes: ['a', 'b'].map((id) => ({ id, address: id })) }
    const both = ['a', 'b'].map((id) => lab.machine(id).start({ bootstrap, clusterId: otherId }))
    for (const machine of both) await lab.expectError(machine, 'TIMEOUT')
    const a = both[0]!.kill().start({ bootstrap })
    await lab.until(() => a.node !== null)
    a.kill().start({ bootstrap, clusterId: otherId })
    both[1]!.kill().start({ bootstrap })
    await lab.expectError(a, 'WRONG_CLUSTER')
  })

  scenario('refuses a directory or seeds of another cluster, and a malformed id', async (lab) => {
    const [a, b] = await lab.grow()
    await lab.expectError(b.kill().start({ clusterId: otherId }), 'WRONG_CLUSTER')
    await lab.expectError(b.kill().start({ clusterId: 'shop' }), 'INVALID_ARGUMENT')
    lab.machine('x').start({ bootstrap: true })
    const clusterId = idOf(a)
    await lab.expectError(lab.machine('d').start({ seeds: ['x'], clusterId }), 'WRONG_CLUSTER')
    const runtime = new SimulatedProcess(lab.world, 'client', 1, 1)
    const connect = (...seeds: string[]) =>
      lab.call(openNode({ role: 'client', runtime, transport: lab.network.transport('z', runtime), seeds, clusterId }))
    expect(await failureOf(connect('x'))).to.include({ code: 'WRONG_CLUSTER' })
    expect((await connect('x', 'a')).status()).to.include({ clusterId })
  })
})
