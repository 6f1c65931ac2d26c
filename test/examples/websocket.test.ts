/**
 * Tests examples/websocket: the transport passes the conformance suite, reports a dead peer, and carries a cluster
 * whose members load it as a module on their worker threads.
 */
import { once } from 'node:events'
import { join } from 'node:path'
import { expect } from 'chai'
import { type Node, openNode, type Transport, transportFromModule } from 'quorate'
import { transportSuite } from 'quorate/testing'
import { WebSocket } from 'ws'
import webSocket from '../../examples/websocket/transport.js'
import { freeAddresses } from '../../scripts/workspace.js'
import { failureOf, until } from '../support/conditions.js'
import { withTempDirectory } from '../support/directories.js'
import { quickTimers } from '../support/timers.js'

const moduleUrl = new URL('../../examples/websocket/transport.js', import.meta.url)
const maxQueueBytes = 4 * 1024 * 1024
const anyPort = 'ws://127.0.0.1:0'

const freeUrls = async (count: number) => (await freeAddresses(count)).map((address) => `ws://${address}`)

transportSuite({
  describe,
  it,
  name: 'the WebSocket example',
  manifest: { dialOnly: true, peerStates: true, lossless: true },
  create: async () => ({
    listener: (address) => webSocket({ listen: address ?? anyPort, maxQueueBytes }),
    dialOnly: () => webSocket({ maxQueueBytes }),
    maxQueueBytes,
    nowhere: (await freeUrls(1))[0]!,
  }),
})

describe('the WebSocket example', () => {
  const transports: Transport[] = []
  afterEach(() => Promise.all(transports.splice(0).map((transport) => transport.close())))

  async function listener(): Promise<Transport> {
    const transport = webSocket({ listen: anyPort })
    transports.push(transport)
    await transport.open(() => {})
    return transport
  }

  it('reports a peer as down after a refused dial, and not after a closed connection', async () => {
    const [one, other] = [await listener(), await listener()]
    const states: string[] = []
    one.onPeerState!((_peer, state, _reason, isDown) => states.push(isDown ? `${state}, down` : state))
    one.send(other.address, Uint8Array.of(1))
    await until(() => states.length === 1, 'the connection')
    await other.close()
    await until(() => states.length === 2, 'the end of the connection')
    one.send(other.address, Uint8Array.of(2))
    await until(() => states.length === 3, 'the failed dial')
    expect(states).to.deep.equal(['connected', 'lost', 'lost, down'])
  })

  it('refuses a connection that does not name its sender', async () => {
    const socket = new WebSocket((await listener()).address)
    expect(await failureOf(once(socket, 'open'))).to.have.property('code', 'ECONNRESET')
  })

  it('rejects a listen address that is not a WebSocket URL', () => {
    expect(() => webSocket({ listen: '127.0.0.1:7001' })).to.throw(TypeError, 'ws://127.0.0.1:7001')
  })

  it('carries three members on worker threads and a client, which continue when the leader closes', () =>
    withTempDirectory(async (directory) => {
      const seeds = await freeUrls(3)
      const nodes = seeds.map((address, at) => ({ id: `n${at}`, address }))
      const opened: Node[] = []
      const open = async (options: Parameters<typeof openNode>[0]) => {
        const node = await openNode(options)
        opened.push(node)
        return node
      }
      try {
        const members = await Promise.all(
          nodes.map(({ id, address }) =>
            open({
              id,
              location: join(directory, id),
              transport: transportFromModule(moduleUrl, { listen: address }),
              bootstrap: { nodes, groups: 1 },
              tuning: quickTimers,
            }),
          ),
        )
        const client = await open({ role: 'client', transport: webSocket(), seeds, requestTimeoutMs: 60_000 })
        expect(opened.map((node) => node.status().thread)).to.deep.equal([true, true, true, false])

        // The value takes several frames.
        const value = Buffer.alloc(600_000, 'large value')
        await client.kv.put('key', value)
        for (const { kv } of members) expect(value.equals((await kv.get('key'))!.value)).to.equal(true)

        const findLeader = () =>
          members.find((node) => node.status().groups.some(({ group, role }) => group === 1 && role === 'leader'))
        let leader: Node | undefined
        await until(() => {
          leader = findLeader()
          return leader !== undefined
        }, 'a leader')
        await leader!.close()
        expect(await client.kv.put('key', 'small value')).to.include({ version: 2 })
      } finally {
        await Promise.all(opened.map((node) => node.close()))
      }
    }))
})
