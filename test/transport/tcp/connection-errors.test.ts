/** Tests that a connection error is never taken for a credential error, on which callers would give up. */
import dns from 'node:dns'
import { once } from 'node:events'
import { type AddressInfo, connect, createServer, type Socket } from 'node:net'
import { expect } from 'chai'
import { until } from '../../support/conditions.js'
import { freePorts } from '../../support/directories.js'
import { type TestEndpoint, useEndpoints } from '../support/endpoints.js'

const secret = 'the secret of all nodes, of 32 characters'
const listen = '127.0.0.1:0'

describe('tcp: connection errors with a secret', () => {
  const open = useEndpoints()
  const closing: (() => unknown)[] = []
  afterEach(() => {
    for (const close of closing.splice(0)) close()
  })

  /** Returns the address of a proxy. `onBytes` gets the client's socket, the server's, and what the server sends. */
  async function proxyTo(
    { transport }: TestEndpoint,
    onBytes: (client: Socket, server: Socket, bytes: Buffer) => void,
  ): Promise<string> {
    const proxy = createServer((client) => {
      const server = connect(Number(transport.address.split(':')[1]), '127.0.0.1')
      for (const socket of [client, server]) {
        socket.on('error', () => {})
        closing.push(() => socket.destroy())
      }
      client.pipe(server)
      server.on('data', (bytes: Buffer) => onBytes(client, server, bytes))
    })
    closing.push(() => proxy.close())
    await once(proxy.listen(0, '127.0.0.1'), 'listening')
    return `127.0.0.1:${(proxy.address() as AddressInfo).port}`
  }

  it('reports ECONNREFUSED for a host name with two addresses that both refuse', async () => {
    const [port] = await freePorts(1)
    const { lookup } = dns
    closing.push(() => Object.assign(dns, { lookup }))
    // Two forms of one address, because macOS does not answer on 127.0.0.2.
    const addresses = [
      { address: '127.0.0.1', family: 4 },
      { address: '::ffff:127.0.0.1', family: 6 },
    ]
    Object.assign(dns, {
      lookup: (_name: string, _options: unknown, done: (error: null, all: unknown) => void) =>
        process.nextTick(done, null, addresses),
    })
    const client = await open('b', { secret })
    expect(await client.ask(`two.test:${port}`)).to.match(/^UNAVAILABLE: .*ECONNREFUSED/)
  })

  for (const insecureAllowPlain of [false, true])
    it(`treats a broken handshake as transient${insecureAllowPlain ? ', with plaintext allowed' : ''}`, async () => {
      const server = await open('a', { listen, secret })
      let isBroken = false
      const address = await proxyTo(server, (client, onward, bytes) => {
        if (isBroken) client.write(bytes)
        else for (const socket of [client, onward]) socket.destroy()
        isBroken = true
      })
      const client = await open('b', { secret, insecureAllowPlain })
      expect(await client.ask(address)).to.match(/^UNAVAILABLE/)
      expect(await client.ask(address)).to.equal('full')
      expect(server.refusals.filter((refusal) => refusal.startsWith('unauthenticated'))).to.deep.equal([])
    })

  it('treats a corrupt handshake or hello as transient, not as an authentication failure', async () => {
    for (const corrupted of [1, 2, 3]) {
      const server = await open('a', { listen, secret })
      let count = 0
      const address = await proxyTo(server, (client, _onward, bytes) => {
        // In the first response, this byte belongs to the server's random value. The others are encrypted at their end.
        if (++count === corrupted) bytes[count === 1 ? 20 : bytes.length - 1]! ^= 1
        client.write(bytes)
      })
      const client = await open('b', { secret })
      expect(await client.ask(address), `response ${corrupted}`).to.match(/^UNAVAILABLE/)
      if (corrupted === 1) await until(() => server.refusals.length > 0)
      expect(server.transport.counters.unauthenticated).to.equal(0)
    }
  })
})
