/** Tests totals in real processes, with sockets and LevelDB. */
import { setTimeout as sleep } from 'node:timers/promises'
import { fileURLToPath } from 'node:url'
import { expect } from 'chai'
import { endOf, forkChild, killChild, nextMessage, spawnChild } from '../support/child.js'
import { TestCluster } from '../support/cluster.js'
import { withTempDirectory } from '../support/directories.js'
import { declare, expectCounted, fill, ordersOf } from './support.js'

const application = fileURLToPath(new URL('application.js', import.meta.url))

describe('a process with open totals', () => {
  for (const [kind, ending] of [
    ['memory', 'close'],
    ['local', 'close'],
    ['local', 'shutdown'],
    ['member', 'close'],
  ] as const)
    it(`exits without a warning after the ${ending} of its store (${kind})`, () =>
      withTempDirectory(async (directory) => {
        const child = spawnChild(process.execPath, [application, kind, directory, ending])
        const out = `{"orders":1,"cents":1}\n${ending === 'shutdown' ? 'true\n' : ''}`
        expect(await endOf(child)).to.deep.equal({ code: 0, out, error: '' })
      }))

  it('is replaced as the maintainer after a SIGKILL under writes, and no read misses a write', async () => {
    await using stack = new AsyncDisposableStack()
    const cluster = stack.adopt(await TestCluster.open(3), (opened) => opened.close())
    const member = cluster.nodes.get('n1')!
    const orders = ordersOf(member)
    await fill(orders, 500)
    const child = stack.adopt(forkChild(application, ['client', cluster.addresses[0]!]), async (started) => {
      await killChild(started)
    })
    await nextMessage(child)
    const spending = await declare(cluster.nodes.get('n2')!)
    let [written, reads, isDone] = [0, 0, false]
    const write = async () => {
      while (!isDone) {
        await Promise.all([orders.put(`new ${written}`, { customer: 'ada', cents: 2 }), fill(orders, 5, written)])
        written++
        // The pause only saves processor time.
        await sleep(20)
      }
    }
    const read = async () => {
      for (; reads < 40; reads++) {
        if (reads === 20) await killChild(child)
        await orders.put(`read ${reads}`, { customer: 'bob', cents: 1 })
        const acknowledged = written
        const [ada, bob] = await Promise.all([spending.get('ada'), spending.get('bob')])
        expect(ada?.orders ?? 0).to.be.within(acknowledged, written + 1)
        expect(bob).to.deep.equal({ orders: reads + 1, cents: reads + 1 })
      }
    }
    const stop = () => {
      isDone = true
    }
    await Promise.all([write(), read().finally(stop)])
    await expectCounted(spending, orders)
  })
})
