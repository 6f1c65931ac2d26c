/** Checks that the faults of the test network take effect. Otherwise the other tests on hosts would prove nothing. */
import { expect } from 'chai'
import { type ChildHandle, Workspace } from '../../scripts/workspace.js'
import { until } from '../support/conditions.js'
import { anyHost, Network } from '../support/network/network.js'
import { notRun } from '../support/not-run.js'

describe('the test network', () => {
  const names = ['a', 'b', 'c']
  const pairs = ['ab', 'ac', 'ba', 'bc', 'ca', 'cb']
  const processes = new Map<string, ChildHandle>()
  let network: Network
  let workspace: Workspace

  before(async function () {
    const missing = await Network.missingRequirement()
    if (missing !== null) notRun(this, `needs ${missing}`)
    network = await Network.create(names)
    workspace = new Workspace('quorate-test')
    const program = new URL('./support/datagram-process.js', import.meta.url)
    for (const name of names) {
      const node = network.command(name, process.execPath)
      processes.set(name, await workspace.fork(name, program, { node, argument: network.ipOf(name) }))
    }
  })
  afterEach(() => network.heal())
  after(async () => {
    await workspace?.close()
    await network?.close()
  })

  const send = (pair: string, label: string) =>
    processes.get(pair[0]!)!.call('send', { ip: network.ipOf(pair[1]!), text: pair + label })
  const count = async (pair: string, label: string) =>
    (await processes.get(pair[1]!)!.call<string[]>('received')).filter((text) => text === pair + label).length

  /** Sends a datagram and waits for it, and thus for all that were sent before it. */
  async function deliver(pair: string): Promise<void> {
    const before = await count(pair, 'marker')
    await send(pair, 'marker')
    await until(async () => (await count(pair, 'marker')) > before, `a datagram on ${pair}`)
  }

  const drops: [string, () => Promise<void>, string[]][] = [
    ['of a host', () => network.cut('a'), ['ab', 'ac', 'ba', 'ca']],
    ['between two hosts', () => network.cut('a', 'b'), ['ab', 'ba']],
    ['to a host', () => network.drop(anyHost, 'a'), ['ba', 'ca']],
    ['from a host', () => network.drop('a', anyHost), ['ab', 'ac']],
  ]
  for (const [label, inject, dropped] of drops)
    it(`drops only the packets ${label}, until it is healed`, async () => {
      await inject()
      for (const pair of pairs) await send(pair, label)
      await network.heal()
      for (const pair of pairs) {
        await deliver(pair)
        expect(await count(pair, label), pair).to.equal(dropped.includes(pair) ? 0 : 1)
      }
    })

  it('loses a share of the packets, and counts them as sent', async () => {
    await network.lose(25)
    const before = await network.sentBytes(['a'])
    for (let sent = 0; sent < 200; sent++) await Promise.all([send('ab', 'lossy'), count('ab', 'lossy')])
    expect((await network.sentBytes(['a'])) - before).to.be.within(200_000, 220_000)
    await network.heal()
    await deliver('ab')
    // These bounds are more than six standard deviations from the mean.
    expect(await count('ab', 'lossy')).to.be.within(110, 190)
  })

  it('delays packets', async () => {
    await network.delay(200)
    const startMs = performance.now()
    await deliver('ab')
    await deliver('ba')
    expect(performance.now() - startMs).to.be.at.least(198)
  })

  it('limits the bandwidth of a host in both directions', async () => {
    await network.throttle('a', 0.1)
    for (const pair of ['ab', 'ba']) {
      const startMs = performance.now()
      // The first 16 kB pass as a burst, and 5 kB more take 400 ms.
      for (let sent = 0; sent < 21; sent++) await deliver(pair)
      expect(performance.now() - startMs).to.be.at.least(400)
    }
  })
})
