/**
 * Tests when `tcp()` replaces a silent connection, in a network namespace that drops packets. The sockets that lived
 * through an outage stay silent after it, as if TCP had backed off, so no result depends on the kernel's timers.
 */
import { expect } from 'chai'
import { type ChildHandle, Workspace } from '../../../scripts/workspace.js'
import type { TcpSecurity } from '../../../src/transport/tcp.js'
import { until } from '../../support/conditions.js'
import { Namespace, run } from '../../support/network/namespace.js'
import { Network } from '../../support/network/network.js'
import { notRun } from '../../support/not-run.js'

describe('tcp in a network outage', () => {
  let namespace: Namespace
  let workspace: Workspace
  let child: ChildHandle

  before(async function () {
    const missing = await Network.missingRequirement()
    if (missing !== null) notRun(this, `needs ${missing}`)
  })
  afterEach(async () => {
    await workspace.close()
    namespace.close()
  })

  async function start(argument: TcpSecurity = {}): Promise<void> {
    workspace = new Workspace('quorate-test')
    namespace = await Namespace.create()
    await namespace.configure('ip', ['link set lo up'])
    const program = new URL('../support/outage-process.js', import.meta.url)
    child = await workspace.fork('ends', program, { node: namespace.command(process.execPath), argument })
  }

  const dropOnly = (match: string) =>
    namespace.configure('nft', [
      'add table ip faults',
      'add chain ip faults drops { type filter hook input priority 0; }',
      'flush chain ip faults drops',
      `add rule ip faults drops tcp ${match} drop`,
    ])
  const cut = () => dropOnly('dport 7001')

  /** Lets new sockets through, and returns once those of the following sweeps have connected. */
  async function heal(sweeps = 1): Promise<void> {
    const sockets = await run(namespace.command('ss', '-Htn', 'dport', '=', ':7001'))
    await dropOnly(`sport { ${sockets.match(/(?<=:)\d{5}/g)} }`)
    await child.call('sweep', sweeps)
    await until(async () => (await child.call('connecting')) === 0, 'a probe is answered', 30_000)
  }

  /** Waits for the peer states that the client reports, and the frames that either side receives. */
  async function expectEvents(...expected: string[]): Promise<void> {
    const events = () => child.call<string[]>('events')
    await until(async () => (await events()).length >= expected.length, expected.join(), 30_000)
    expect(await events()).to.deep.equal(expected)
  }

  async function loseProbes(count: number, security?: TcpSecurity): Promise<void> {
    await start(security)
    await child.call('request', 'first')
    await expectEvents('connected', 'first')
    await cut()
    // The first sweep only pings.
    await child.call('sweep', 1 + count)
  }

  for (const [label, security] of Object.entries({ plaintext: {}, TLS: { secret: 's'.repeat(32) } }))
    it(`replaces a ${label} connection in the first sweep after the outage, and reports the loss`, async () => {
      await loseProbes(2, security)
      await heal()
      await expectEvents('connected', 'first', 'lost', 'connected')
      await child.call('push', 'pushed')
      await expectEvents('connected', 'first', 'lost', 'connected', 'pushed')
    })

  it('keeps a silent connection if only one probe was lost, and stops probing', async () => {
    await loseProbes(1)
    await heal()
    await child.call('sweep', 4)
    expect(await child.call('sockets')).to.equal(3)
    await expectEvents('connected', 'first')
  })

  it('keeps a connection that has recently been slow, although three probes were lost', async () => {
    await loseProbes(0)
    await heal()
    await child.call('push', 'late')
    await expectEvents('connected', 'first', 'late')
    await cut()
    await child.call('request', 'second')
    await child.call('sweep', 4)
    await heal()
    await expectEvents('connected', 'first', 'late')
  })

  it('replaces a connection that has delivered a frame in only one direction', async () => {
    await loseProbes(2)
    await child.call('push', 'pushed')
    await expectEvents('connected', 'first', 'pushed')
    await heal(2)
    await expectEvents('connected', 'first', 'pushed', 'lost', 'connected')
  })

  it('repeats a dial with its queued frames, without a backoff after a timeout', async () => {
    await start()
    await cut()
    const timeouts = Array<string>(7).fill('lost')
    for (const _ of timeouts) {
      await child.call('request', 'stale')
      await child.call('sweep', 21)
    }
    await child.call('request', 'queued')
    await heal()
    await expectEvents(...timeouts, 'connected', 'queued')
  })

  it('has at most three probes open, and closes them with the transport', async () => {
    await loseProbes(6)
    expect(await child.call('connecting')).to.equal(3)
    await child.call('closeClient')
    expect(await child.call('connecting')).to.equal(0)
  })
})
