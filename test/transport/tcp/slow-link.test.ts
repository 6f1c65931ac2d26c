/**
 * Tests that slow but working links stay open, using a proxy that limits the bytes per second. To keep the tests short,
 * all timeouts are a tenth of their defaults and the link is ten times as fast as the one that it models.
 */
import { expect } from 'chai'
import { freeAddresses } from '../../../scripts/workspace.js'
import { systemRuntime } from '../../../src/base/runtime.js'
import { openNode } from '../../../src/index.js'
import { Channel, Messenger } from '../../../src/transport/rpc/messenger.js'
import { type TcpTransport, tcp } from '../../../src/transport/tcp.js'
import { clientEnd, LinkProxy } from '../../processes/support/link-proxy.js'
import { until } from '../../support/conditions.js'
import { withTempDirectory } from '../../support/directories.js'
import { clusterId, pattern } from '../support/simulated-nodes.js'

const megabyte = 1024 * 1024
const limits = { silenceTimeoutMs: 1000, pingIntervalMs: 200, frameTimeoutMs: 1000 }

describe('tcp on a slow link', () => {
  const closing: (() => Promise<unknown> | unknown)[] = []
  afterEach(async () => {
    for (const close of closing.splice(0)) await close()
  })

  /** Creates an endpoint behind a proxy, and another that dials it. */
  async function ends(listens: boolean): Promise<{ near: TcpTransport; far: TcpTransport; proxy: LinkProxy }> {
    const [target, address] = (await freeAddresses(2)) as [string, string]
    const proxy = new LinkProxy([{ id: 'far', target, address }], 1)
    await proxy.open()
    const far = tcp({ ...limits, listen: target, advertise: address })
    const near = tcp({ ...limits, ...(listens ? { listen: '127.0.0.1:0' } : {}) })
    closing.push(() => Promise.all([near.close(), far.close()]).then(() => proxy.close()))
    return { near, far, proxy }
  }

  for (const listens of [true, false]) {
    it(`delivers 24 MiB over many silence timeouts, from an endpoint ${listens ? 'with' : 'without'} an address`, async () => {
      const { near, far, proxy } = await ends(listens)
      let received = 0
      await far.open(() => received++)
      await near.open(() => {})
      proxy.link(clientEnd, 'far').set({ bytesPerSecond: 6 * megabyte })
      for (let number = 0; number < 24; number++) near.send(far.address, pattern(megabyte, number))
      const lost = () => near.counters.connectionsLost + near.counters.timeouts + far.counters.timeouts
      await until(() => received === 24 || lost() > 0, 'all arrive')
      expect({ received, lost: lost() }).to.deep.equal({ received: 24, lost: 0 })
    })
  }

  it('delivers 24 MiB of responses to an endpoint without an address', async () => {
    const { near, far, proxy } = await ends(false)
    let received = 0
    await far.open((from) => {
      for (let number = 0; number < 24; number++) far.send(from, pattern(megabyte, number))
    })
    await near.open(() => received++)
    proxy.link(clientEnd, 'far').set({ bytesPerSecond: 6 * megabyte })
    near.send(far.address, pattern(10))
    const lost = () => near.counters.connectionsLost + near.counters.timeouts + far.counters.timeouts
    await until(() => received === 24 || lost() > 0, 'all arrive')
    expect({ received, lost: lost() }).to.deep.equal({ received: 24, lost: 0 })
  })

  it('detects a peer that stops reading within the silence timeout, however much is queued for it', async () => {
    const { near, far, proxy } = await ends(true)
    let received = 0
    await far.open(() => received++)
    let lostMs = 0
    near.onPeerState((_, state) => {
      if (state === 'lost') lostMs = performance.now()
    })
    await near.open(() => {})
    proxy.link(clientEnd, 'far').set({ bytesPerSecond: 6 * megabyte })
    for (let number = 0; number < 24; number++) near.send(far.address, pattern(megabyte, number))
    await until(() => received >= 2, 'it moves')
    proxy.link(clientEnd, 'far').set({ holdForward: true, holdBackward: true })
    const heldMs = performance.now()
    await until(() => lostMs > 0, 'it is lost')
    expect(lostMs - heldMs).to.be.within(
      limits.silenceTimeoutMs - limits.pingIntervalMs - 100,
      // The queued data takes four seconds, and each step has its own silence timeout.
      10 * limits.silenceTimeoutMs,
    )
  })

  it('delivers a chunked message behind 16 MiB of other data, with few retransmissions', async () => {
    const { near, far, proxy } = await ends(true)
    const [requester, responder] = [near, far].map(
      (transport, number) => new Messenger({ transport, runtime: systemRuntime, clusterId, nodeId: `node-${number}` }),
    ) as [Messenger, Messenger]
    closing.unshift(() => Promise.all([requester.close(), responder.close()]))
    responder.handle('length', (_, payload) => Buffer.from(String(payload.length)))
    let got = 0
    responder.onMessage(Channel.raft, () => got++)
    await responder.open()
    await requester.open()
    await requester.request(responder.address, 'length', pattern(1))
    proxy.link(clientEnd, 'far').set({ bytesPerSecond: 3 * megabyte })
    for (let number = 0; number < 32; number++)
      requester.send(responder.address, Channel.raft, pattern(megabyte / 2, number))
    const before = requester.counters.bytesSent
    const reply = await requester.request(responder.address, 'length', pattern(12 * megabyte), {
      lane: 'bulk',
      timeoutMs: 30_000,
    })
    expect(String(reply)).to.equal(String(12 * megabyte))
    expect(got).to.equal(32)
    expect(requester.counters.bulkAbandoned + responder.counters.bulkDropped).to.equal(0)
    expect(requester.counters.bytesSent - before).to.be.below((16 + 2 * 12) * megabyte)
  })

  it("completes a client's large writes and reads with few retries, although they outlast `attemptTimeoutMs`", () =>
    withTempDirectory(async (location) => {
      const [listen, address] = (await freeAddresses(2)) as [string, string]
      const proxy = new LinkProxy([{ id: 'node', target: listen, address }], 1)
      await proxy.open()
      const node = await openNode({ location, transport: tcp({ listen, advertise: address }), bootstrap: true })
      const transport = tcp()
      const options = { role: 'client' as const, seeds: [address], attemptTimeoutMs: 100, requestTimeoutMs: 50_000 }
      const client = await openNode({ ...options, transport: tcp() })
      // The reader has not learned from any write that the link is slow.
      const reader = await openNode({ ...options, transport })
      try {
        await client.kv.put('key', 'value')
        const link = proxy.link(clientEnd, 'node')
        link.set({ bytesPerSecond: 2 * megabyte })
        const keys = Array.from({ length: 12 }, (_, number) => `key-${number}`)
        await Promise.all(keys.map((key, number) => client.kv.put(key, pattern(megabyte, number))))
        const found = await reader.kv.getMany(keys)
        expect(found.map((each) => each?.value.length)).to.deep.equal(keys.map(() => megabyte))
        expect(transport.counters.bytesReceived).to.be.below(30 * megabyte)
      } finally {
        await Promise.all([client.close(), reader.close()])
        await node.close()
        await proxy.close()
      }
    }))
})
