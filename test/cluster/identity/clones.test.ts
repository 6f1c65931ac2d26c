/** Tests that a copy of a running member is refused, and that restarts and moves are not. */
import { expect } from 'chai'
import type { SideMachine } from '../../../sim/nodes/side-machine.js'
import { Messenger } from '../../../src/transport/rpc/messenger.js'
import { type IdentityLab, scenario } from './identity-lab.js'

const problemsOf = ({ node }: SideMachine) => node!.status().problems.join('; ')
const move = (machine: SideMachine, address: string) => Object.assign(machine.kill(), { address })

async function expectRefused(lab: IdentityLab, clone: SideMachine, original: SideMachine): Promise<void> {
  await lab.expectError(clone, 'ID_IN_USE')
  expect(clone.error!.message).to.include(`already running at ${original.address},`)
  await lab.sleep(7000)
  expect(clone.raftMessages).to.equal(0)
  await lab.expectServing([original])
}

describe('a member that may still be a clone', () => {
  scenario('is not ready, although it has everything that its leaders have', async (lab) => {
    const [, b] = await lab.grow()
    let release = () => {}
    lab.seams.replace(Messenger, 'release', (original) => {
      return function () {
        release = () => original.call(this)
      }
    })
    b.kill().start()
    await lab.sleep(4000)
    expect(b.node!.status().catchingUp).to.deep.equal([0, 1, 2])
    release()
    await lab.expectServing([b])
  })
})

describe('a sole voter', () => {
  /** Drains `b` and `c`, and switches them off. */
  async function shrink(lab: IdentityLab) {
    const [a, b, c] = await lab.grow()
    for (const { id } of [b, c]) await lab.call(a.node!.cluster.drain(id))
    await lab.until(() => [b, c].every(({ node }) => node!.status().drain === 'drained'))
    return [a, b.kill(), c.kill()] as const
  }

  for (const address of ['a', 'new'])
    scenario(`is ready after a restart at the address ${address}, and says that it is alone`, async (lab) => {
      const [a] = await shrink(lab)
      move(a, address).start()
      await lab.until(() => a.node !== null)
      await lab.call(a.node!.ready({ timeoutMs: 6000 }))
      await lab.call(a.node!.kv.put('order', 'shipped'))
      expect(problemsOf(a)).to.include('no member has responded')
      for (const id of ['b', 'c']) await lab.call(a.node!.cluster.remove(id))
      await lab.until(() => problemsOf(a) === '')
      await lab.expectServing([a])
    })

  scenario('that is a clone is unready at first, stays held, and is refused when it reaches a peer', async (lab) => {
    const [a, b] = await shrink(lab)
    const heal = lab.cut('copy', 'a', 'b', 'c')
    const clone = lab.copyOf(a).start()
    b.start()
    await lab.sleep(4000)
    expect(clone.node!.status().catchingUp).to.deep.equal([0, 1, 2])
    await lab.sleep(20_000)
    heal()
    await expectRefused(lab, clone, a)
    expect(b.node!.cluster.nodes().map(({ address }) => address)).to.have.members(['a', 'b', 'c'])
  })
})

describe('a member without replicas', () => {
  scenario('is ready when all have moved, although the old addresses keep refusing it', async (lab) => {
    const all = await lab.grow()
    const [a, , c] = all
    await lab.call(a.node!.cluster.drain('c'))
    await lab.until(() => c.node!.status().drain === 'drained')
    const seeds = ['a', 'b', 'new-a', 'new-b']
    for (const machine of all) move(machine, `new-${machine.id}`).start({ seeds })
    await lab.expectServing(all)
    await lab.call(c.node!.ready({ timeoutMs: 0 }))
    for (const machine of all.slice(0, 2)) machine.kill()
    await lab.until(() => c.node!.status().isCutOff === true, 3000)
    a.start({ seeds })
    await lab.until(() => c.node!.status().isCutOff === undefined, 3000)
  })
})

describe('a clone', () => {
  scenario('does not open, however often it starts, and shows in the status of its original', async (lab) => {
    const [a] = await lab.grow()
    const clone = lab.copyOf(a)
    for (let start = 0; start < 2; start++) {
      await expectRefused(lab, clone.kill().start(), a)
      expect(clone.node).to.equal(null)
      expect(problemsOf(a)).to.include("another process at copy claims this node's id")
    }
    await lab.until(() => problemsOf(a) === '')
  })

  scenario('stays refused while its original is down, except at its last address or after a recovery', async (lab) => {
    const [, b] = await lab.grow()
    const clone = lab.copyOf(b).start()
    await expectRefused(lab, clone, b)
    b.kill()
    await lab.expectError(clone.kill().start(), 'ID_IN_USE')
    expect(clone.raftMessages).to.equal(0)
    const recovered = lab.copyOf(clone, 'recovered')
    await lab.recover(recovered)
    await lab.expectServing([recovered.start()])
    for (const address of ['b', 'later']) await lab.expectServing([move(clone, address).start()])
  })

  scenario('is refused if its original has moved since the copy, even at the address in the copy', async (lab) => {
    const [, b] = await lab.grow()
    const clones = [lab.copyOf(b), lab.copyOf(b, 'b')]
    await lab.expectServing([move(b, 'new').start()])
    await lab.sleep(2000)
    for (const clone of clones) await expectRefused(lab, clone.start(), b)
  })

  scenario('of a single node opens, unless the cluster has grown since the copy', async (lab) => {
    const a = lab.machine('a').start({ bootstrap: true })
    await lab.until(() => a.node !== null)
    await lab.call(a.node!.kv.put('order', 'paid'))
    const [early, late] = [lab.copyOf(a, 'early'), lab.copyOf(a)]
    await lab.expectServing([early.start(), a])
    early.kill()
    await lab.grow(a)
    await expectRefused(lab, late.start(), a)
  })

  scenario('is refused if only one peer reaches its original', async (lab) => {
    const [, b] = await lab.grow()
    lab.cut('b', 'copy', 'c')
    await expectRefused(lab, lab.copyOf(b).start(), b)
  })

  scenario('is refused if its original pauses for four seconds', async (lab) => {
    const [a] = await lab.grow()
    a.process!.pause()
    const clone = lab.copyOf(a).start()
    await lab.sleep(4000)
    a.process!.resume()
    await expectRefused(lab, clone, a)
    await lab.call(clone.node!.close())
  })

  scenario('is refused when it reaches the cluster only after a long time', async (lab) => {
    const [a] = await lab.grow()
    const heal = lab.cut('copy', 'a', 'b', 'c')
    const clone = lab.copyOf(a).start()
    await lab.sleep(20_000)
    heal()
    await expectRefused(lab, clone, a)
  })

  scenario("stays out of the groups if it advertises its original's address", async (lab) => {
    const [a, b, c] = await lab.grow()
    const clone = Object.assign(lab.copyOf(b, 'b'), { isShadowed: true }).start()
    await lab.sleep(20_000)
    expect(clone.raftMessages).to.equal(0)
    expect(problemsOf(clone)).to.include('check that b leads to this process')
    await lab.expectServing([a, b, c])
  })

  scenario('loses to its original in a cold start', async (lab) => {
    const all = await lab.grow()
    const clone = lab.copyOf(all[0]).start()
    for (const machine of all) machine.kill().start({ seeds: ['copy'] })
    await expectRefused(lab, clone, all[0])
  })

  scenario('does not vote beside a second copy that starts at the same moment', async (lab) => {
    const [, b] = await lab.grow()
    const copies = ['one', 'two'].map((address) => lab.copyOf(b.kill(), address).start())
    await lab.sleep(10_000)
    expect(copies.filter(({ raftMessages }) => raftMessages > 0).length).to.be.at.most(1)
  })

  scenario('takes over from an original that nobody reaches, which stops when it returns', async (lab) => {
    const [a, b, c] = await lab.grow()
    const heal = lab.cut('b', 'a', 'c', 'copy')
    const copy = lab.copyOf(b).start()
    await lab.expectServing([copy])
    heal()
    await lab.expectError(b, 'ID_IN_USE', 3000)
    await lab.sleep(5000)
    await lab.expectServing([a, copy, c])
    copy.kill()
    await lab.expectServing([move(b, 'later').start()])
  })
})

describe('a member that is no clone', () => {
  scenario('restarts without delay, although another member is silent', async (lab) => {
    const [, b] = await lab.grow()
    lab.cut('c', 'a', 'b')
    await lab.expectServing([b.kill().start()], 3000)
  })

  scenario('moves without delay if its former address refuses connections', async (lab) => {
    const [, b] = await lab.grow()
    await lab.expectServing([move(b, 'new').start()], 3000)
  })

  scenario('survives a crash loop with changing addresses', async (lab) => {
    const [a, b, c] = await lab.grow()
    for (let start = 0; start < 40; start++) {
      move(b, `b${start % 3}`).start()
      await lab.sleep(start)
      expect(b.error).to.equal(null)
    }
    await lab.expectServing([a, b, c])
  })

  scenario('swaps its address with another while the third is down', async (lab) => {
    const [a, b, c] = await lab.grow()
    c.kill()
    await lab.expectServing([move(a, 'b'), move(b, 'a')].map((machine) => machine.start()))
  })

  for (const peerStates of [true, false])
    scenario(
      `starts cold with all at new addresses, if the old ones ${peerStates ? 'refuse' : 'are silent'}`,
      async (lab) => {
        const all = await lab.grow()
        lab.network.model = { ...lab.network.model, peerStates }
        for (const machine of all) move(machine, `new-${machine.id}`).start({ seeds: ['new-a'] })
        await lab.expectServing(all)
      },
    )
})
