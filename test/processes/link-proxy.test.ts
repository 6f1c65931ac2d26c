/** Tests the harness's link proxy: what each fault does to the bytes of a connection. */
import { subscribe, unsubscribe } from 'node:diagnostics_channel'
import { once } from 'node:events'
import { connect, createServer, type Server, type Socket } from 'node:net'
import { performance } from 'node:perf_hooks'
import { expect } from 'chai'
import { freeAddresses } from '../../scripts/workspace.js'
import { encodeHello, helloVersion } from '../../src/transport/tcp/hello.js'
import { until } from '../support/conditions.js'
import { clientEnd, LinkProxy } from './support/link-proxy.js'

/** The bytes that reached the target, and how the connection ended. */
interface Arrived {
  bytes: Buffer
  ended: 'fin' | 'rst' | null
  socket: Socket
}

describe('LinkProxy', () => {
  let proxy: LinkProxy
  let server: Server
  const arrived: Arrived[] = []
  const sockets: Socket[] = []
  let addresses: string[]

  beforeEach(async () => {
    addresses = await freeAddresses(3)
    arrived.length = 0
    server = createServer((socket) => {
      const one: Arrived = { bytes: Buffer.alloc(0), ended: null, socket }
      arrived.push(one)
      sockets.push(socket)
      socket.on('data', (bytes: Buffer) => {
        one.bytes = Buffer.concat([one.bytes, bytes])
      })
      socket.on('error', () => {
        one.ended = 'rst'
      })
      socket.on('end', () => {
        one.ended ??= 'fin'
      })
    })
    await new Promise<void>((resolve) => server.listen(Number(addresses[0]!.split(':')[1]), '127.0.0.1', resolve))
    proxy = new LinkProxy(
      [
        { id: 'a', target: addresses[0]!, address: addresses[1]! },
        { id: 'b', target: '127.0.0.1:1', address: addresses[2]! },
      ],
      7,
    )
    await proxy.open()
  })

  afterEach(async () => {
    await proxy.close()
    for (const socket of sockets.splice(0)) socket.destroy()
    await new Promise((resolve) => server.close(resolve))
  })

  const hello = (address: string) =>
    encodeHello({
      version: helloVersion,
      anonymous: address.startsWith('anonymous-'),
      incarnation: new Uint8Array(8),
      address,
    })
  const frame = (length: number) => {
    const bytes = Buffer.alloc(4 + length, 5)
    bytes.writeUInt32BE(length)
    return bytes
  }

  async function dial(as: string): Promise<Socket> {
    const [host, port] = addresses[1]!.split(':') as [string, string]
    const socket = connect({ host, port: Number(port) })
    socket.on('error', () => {})
    sockets.push(socket)
    await once(socket, 'connect')
    socket.write(hello(as))
    return socket
  }

  it('forwards bytes unchanged, and identifies the dialling node', async () => {
    const socket = await dial(addresses[2]!)
    socket.write(frame(100))
    await until(
      () => arrived[0]?.bytes.equals(Buffer.concat([hello(addresses[2]!), frame(100)])) === true,
      'all arrived',
    )
    expect(proxy.link('b', 'a').pipes.size).to.equal(1)
    expect(proxy.link(clientEnd, 'a').pipes.size).to.equal(0)
    arrived[0]!.socket.end('back')
    const [answer] = (await once(socket, 'data')) as [Buffer]
    expect(String(answer)).to.equal('back')
    await new Promise((resolve) => socket.once('close', resolve))
  })

  for (const how of ['fin', 'rst'] as const)
    it(`closes a connection in the middle of a frame with ${how.toUpperCase()}`, async () => {
      const socket = await dial(`anonymous-${'1'.repeat(32)}`)
      socket.write(frame(10))
      const firstFrameEnd = hello(`anonymous-${'1'.repeat(32)}`).length + 14
      await until(() => arrived[0]?.bytes.length === firstFrameEnd, 'the first frame arrived')
      proxy.link(clientEnd, 'a').disconnect({ how, midFrame: true })
      socket.write(frame(1000))
      await new Promise((resolve) => socket.once('close', resolve))
      await until(() => arrived[0]!.ended !== null, 'the other side ended')
      expect(arrived[0]!.ended).to.equal(how)
      if (how === 'fin') expect(arrived[0]!.bytes.length).to.be.within(firstFrameEnd + 5, firstFrameEnd + 1003)
      const again = await dial(`anonymous-${'1'.repeat(32)}`)
      again.write(frame(20))
      await until(() => arrived[1]?.bytes.length === firstFrameEnd + 10, 'the next connection is not cut')
    })

  it('delays, throttles and blocks one direction in order, and delivers the held bytes when it heals', async () => {
    const link = proxy.link('b', 'a')
    link.set({ delayMs: 30, jitterMs: 30 })
    const socket = await dial(addresses[2]!)
    const startMs = performance.now()
    const all = [hello(addresses[2]!)]
    for (let number = 0; number < 20; number++) {
      all.push(Buffer.concat([frame(3), frame(number + 1)]))
      socket.write(all.at(-1)!)
    }
    const expected = Buffer.concat(all)
    await until(() => arrived[0]?.bytes.length === expected.length, 'all arrived')
    expect(arrived[0]!.bytes.equals(expected)).to.equal(true)
    expect(performance.now() - startMs).to.be.at.least(29)
    link.set({ delayMs: 0, jitterMs: 0, bytesPerSecond: 100_000 })
    const throttledMs = performance.now()
    socket.write(frame(9996))
    await until(() => arrived[0]!.bytes.length === expected.length + 10_000, 'the long frame arrived')
    expect(performance.now() - throttledMs).to.be.at.least(95)
    await proxy.heal()
    link.set({ holdForward: true })
    socket.write(frame(50))
    arrived[0]!.socket.write('the other way passes')
    await once(socket, 'data')
    expect(arrived[0]!.bytes.length).to.equal(expected.length + 10_000)
    await proxy.heal()
    await until(() => arrived[0]!.bytes.length === expected.length + 10_054, 'what was held arrived')
  })

  it('closes a socket that is reset while it forwards a FIN, so that the process can exit', async () => {
    const accepted: Socket[] = []
    const onAccepted = (message: unknown) => accepted.push((message as { socket: Socket }).socket)
    subscribe('net.server.socket', onAccepted)
    const dialler = await dial(addresses[2]!)
    await until(() => arrived.length === 1, 'the connection arrived')
    unsubscribe('net.server.socket', onAccepted)
    const proxySide = accepted[0]!
    // At `end`, the proxy starts to shut down both of its sockets.
    proxySide.once('end', () =>
      process.nextTick(() => proxy.link('b', 'a').disconnect({ how: 'rst', midFrame: false })),
    )
    dialler.end()
    await once(proxySide, 'close')
  })

  it('refuses connections, and later accepts them again', async () => {
    await proxy.refuse('a')
    const [host, port] = addresses[1]!.split(':') as [string, string]
    const refused = connect({ host, port: Number(port) })
    const [error] = (await once(refused, 'error')) as [NodeJS.ErrnoException]
    expect(error.code).to.equal('ECONNREFUSED')
    await proxy.heal()
    await dial(addresses[2]!)
    await until(() => arrived.length === 1, 'it is taken')
  })
})
