/**
 * Tests TCP between well-behaved endpoints: addresses, batching, reconnecting, process failures and liveness checks.
 */
import type { ChildProcess } from 'node:child_process'
import { createServer, type Socket } from 'node:net'
import { expect } from 'chai'
import { freeAddresses } from '../../../scripts/workspace.js'
import { InvalidArgumentError, UnavailableError } from '../../../src/base/errors.js'
import { systemRuntime } from '../../../src/base/runtime.js'
import { Channel, Messenger } from '../../../src/transport/rpc/messenger.js'
import { encodeHello, helloVersion } from '../../../src/transport/tcp/hello.js'
import { ControlWord } from '../../../src/transport/tcp/stream-parser.js'
import { type TcpOptions, type TcpTransport, tcp } from '../../../src/transport/tcp.js'
import { clientEnd, LinkProxy } from '../../processes/support/link-proxy.js'
import { forkChild, killChild, nextMessage } from '../../support/child.js'
import { failureOf, retrying, until } from '../../support/conditions.js'
import { clusterId, ignoreRejection } from '../support/simulated-nodes.js'

const nothing = new Uint8Array(0)

describe('tcp', () => {
  const closing: (() => Promise<unknown> | unknown)[] = []
  afterEach(async () => {
    for (const close of closing.splice(0)) await close()
  })

  async function end(
    options: TcpOptions = {},
    onFrame: (from: string, frame: Uint8Array) => void = () => {},
  ): Promise<TcpTransport> {
    const transport = tcp({ listen: '127.0.0.1:0', ...options })
    closing.push(() => transport.close())
    await transport.open(onFrame)
    return transport
  }

  async function node(
    nodeId: string,
    options: TcpOptions = {},
  ): Promise<{ messenger: Messenger; transport: TcpTransport }> {
    const transport = tcp({ listen: '127.0.0.1:0', ...options })
    const messenger = new Messenger({ transport, runtime: systemRuntime, clusterId, nodeId })
    closing.push(() => messenger.close())
    await messenger.open()
    messenger.handle('echo', (_, payload) => payload)
    return { messenger, transport }
  }

  async function startProcess(listen = '127.0.0.1:0'): Promise<{ child: ChildProcess; address: string }> {
    const child = forkChild(new URL('../support/echo-process.js', import.meta.url), [listen])
    closing.push(() => killChild(child))
    return { child, address: await nextMessage<string>(child) }
  }

  it('reports its actual port after open, or its advertised address', async () => {
    expect((await end()).address).to.match(/^127\.0\.0\.1:[1-9][0-9]+$/)
    expect((await end({ advertise: 'node-1.example:7001' })).address).to.equal('node-1.example:7001')
    expect(tcp().address).to.match(/^anonymous-[0-9a-f]{32}$/)
  })

  it('refuses to listen beyond loopback without `insecureAllowRemote`', () => {
    for (const listen of ['0.0.0.0:7001', '[::]:7001', '192.168.1.7:7001', 'example.org:7001'])
      expect(() => tcp({ listen }))
        .to.throw(InvalidArgumentError)
        .with.property('code', 'INSECURE_LISTEN')
    expect(() => tcp({ listen: '0.0.0.0:7001', insecureAllowRemote: true })).to.throw(InvalidArgumentError, 'advertise')
    expect(tcp({ listen: '0.0.0.0:7001', insecureAllowRemote: true, advertise: '10.0.0.1:7001' }).address).to.equal(
      '10.0.0.1:7001',
    )
    expect(tcp({ listen: '192.168.1.7:7001', insecureAllowRemote: true }).address).to.equal('192.168.1.7:7001')
  })

  it('rejects invalid options', () => {
    for (const listen of ['', '7001', 'localhost', '127.0.0.1:', '127.0.0.1:70000', '127.0.0.1:-1', 'a b:1'])
      expect(() => tcp({ listen }), listen).to.throw(InvalidArgumentError)
    for (const maxFrameBytes of [0, 1023, 2 ** 31, Number.NaN])
      expect(() => tcp({ maxFrameBytes })).to.throw(InvalidArgumentError)
  })

  it('reports why it cannot listen on an address', async () => {
    const first = await end()
    const error = await tcp({ listen: first.address })
      .open(() => {})
      .catch((thrown: unknown) => thrown)
    expect(error).to.be.instanceOf(UnavailableError)
    expect((error as Error).message).to.include('EADDRINUSE')
  })

  for (const [title, address] of [
    ['a port of their choice', '127.0.0.1:0'],
    ['the same port', ''],
  ] as const)
    it(`two workers of node:cluster that listen on ${title} never share it`, async () => {
      const listen = address || ((await freeAddresses(1))[0] as string)
      const primary = forkChild(new URL('../support/cluster-process.js', import.meta.url), [listen])
      closing.push(() => killChild(primary))
      const [first, second] = await nextMessage<[string, string]>(primary)
      expect(second).to.not.equal(first)
      if (address === '') {
        expect(first).to.equal(listen)
        expect(second).to.include('EADDRINUSE')
      } else for (const each of [first, second]) expect(each).to.match(/^127\.0\.0\.1:[1-9][0-9]+$/)
    })

  it('gets a new address when it is reopened, and sends and receives again', async () => {
    for (const options of [{ listen: '127.0.0.1:0' }, {}]) {
      const transport = tcp(options)
      closing.push(() => transport.close())
      // Close during an open, and open during a close: the last call wins.
      const first = transport.open(() => {})
      await transport
        .open(() => {})
        .catch((error) => expect(error).to.include({ code: 'INVALID_ARGUMENT', retryable: false }))
      await first
      const { address } = transport
      void transport.close()
      const second = transport.open(() => {})
      void transport.close()
      await transport.open(() => {})
      await second
      expect(transport.address).to.not.equal(address)
      const other = await end()
      let got = 0
      await transport.close()
      await transport.open(() => got++)
      await until(
        retrying(
          () => transport.send(other.address, new Uint8Array(1)),
          () => other.counters.framesReceived > 0,
        ),
        'reached',
      )
      await until(
        retrying(
          () => other.send(transport.address, new Uint8Array(1)),
          () => got > 0,
        ),
        'answered',
      )
    }
  })

  it('refuses a second node on a transport that is in use, and stays open', async () => {
    const { messenger, transport } = await node('first')
    const second = new Messenger({ transport, runtime: systemRuntime, clusterId, nodeId: 'second' })
    const error = await second.open().catch((thrown: unknown) => thrown)
    expect(error).to.include({ code: 'INVALID_ARGUMENT', retryable: false })
    await second.close()
    const requester = await node('asking')
    await requester.messenger.request(messenger.address, 'echo', nothing)
    await messenger.close()
    const third = new Messenger({ transport, runtime: systemRuntime, clusterId, nodeId: 'third' })
    closing.push(() => third.close())
    await third.open()
  })

  for (const listens of [true, false])
    it(`shares one connection among a peer's addresses, and reports its loss for each (${listens ? 'with' : 'without'} an address of its own)`, async () => {
      const [target, one, other] = (await freeAddresses(3)) as [string, string, string]
      const proxy = new LinkProxy(
        [one, other].map((address, number) => ({ id: `door-${number}`, target, address })),
        1,
      )
      closing.push(() => proxy.close())
      await proxy.open()
      const { messenger: peer } = await node('peer', { listen: target })
      const { messenger } = await node('asking', listens ? {} : { listen: undefined })
      const lost: string[] = []
      messenger.onPeerState((address, state, _, reason) => {
        if (state === 'lost') lost.push(`${address}: ${reason}`)
      })
      const addresses = [
        target,
        one,
        other,
        target.replace('127.0.0.1', 'localhost'),
        target.replace('127.0.0.1', 'LocalHost'),
      ]
      for (let round = 0; round < 3; round++)
        for (const address of addresses)
          expect(String(await messenger.request(address, 'echo', Buffer.from(address)))).to.equal(address)
      // The last address that was dialled is neither of the two proxies.
      await until(
        () => [0, 1].every((entry) => proxy.link(clientEnd, `door-${entry}`).pipes.size === 0),
        'the earlier connections are gone',
      )
      expect(lost).to.deep.equal([])
      await peer.close()
      await until(() => addresses.every((address) => lost.some((line) => line.startsWith(address))), 'all are told')
    })

  it('writes the first frame of a tick immediately, and batches the others, whatever their number and size', async () => {
    let bytes = 0
    const other = await end({}, (_, frame) => {
      bytes += frame.length
    })
    const one = await end()
    one.send(other.address, new Uint8Array(1))
    await until(() => bytes === 1, 'connected')
    for (const [count, size] of [
      [1, 100],
      [100, 100],
      [100, 10_000],
      [3, 500_000],
    ] as const) {
      const writes = one.counters.writes
      bytes = 0
      for (let number = 0; number < count; number++) one.send(other.address, new Uint8Array(size))
      await until(() => bytes === count * size, 'all arrive')
      expect(one.counters.writes - writes).to.equal(count === 1 ? 1 : 2)
    }
  })

  it('redials a dead peer with a backoff of at most 100 ms, and reaches it when it returns', async () => {
    const other = await end()
    const { address } = other
    await other.close()
    const delaysMs: number[] = []
    const one = await end({
      runtime: {
        ...systemRuntime,
        // On a busy machine, a backoff could otherwise expire before the next frame is sent, and need no timer.
        nowMs: () => 0,
        schedule: (delayMs, task) => {
          delaysMs.push(delayMs)
          return systemRuntime.schedule(delayMs, task)
        },
      },
    })
    await until(
      retrying(
        () => one.send(address, new Uint8Array(1)),
        () => one.counters.dialsFailed >= 8,
      ),
      'eight dials failed',
    )
    // Leave out the sweep timer, which fires every 250 ms.
    const backoffsMs = delaysMs.filter((delayMs) => delayMs !== 250)
    expect(backoffsMs.length).to.be.at.least(6)
    expect(Math.max(...backoffsMs)).to.be.within(30, 100)
    let got = 0
    await end({ listen: address }, () => got++)
    const failed = one.counters.dialsFailed
    await until(
      retrying(
        () => one.send(address, new Uint8Array(1)),
        () => got > 0,
      ),
      'reached',
    )
    expect(one.counters.dialsFailed - failed).to.be.at.most(1)
  })

  it('drops the frames that were queued for a failed dial', async () => {
    const other = await end()
    const { address } = other
    await other.close()
    const one = await end()
    for (let number = 0; number < 5; number++) one.send(address, Uint8Array.of(1))
    await until(() => one.counters.dialsFailed === 1, 'the dial failed')
    expect(one.counters.framesDropped).to.equal(5)
    const got: number[] = []
    await end({ listen: address }, (_, frame) => got.push(frame[0] as number))
    await until(
      retrying(
        () => one.send(address, Uint8Array.of(2)),
        () => got.length > 0,
      ),
      'reached',
    )
    expect(got).to.not.include(1)
  })

  it('skips the backoff when the peer dials in', async () => {
    // A host that drops connections is redialled after up to a second. A dial from that host shows sooner that it is
    // up.
    const one = await end()
    const silent = createServer((socket) => socket.destroy())
    await new Promise<void>((resolve) => silent.listen(0, '127.0.0.1', resolve))
    const port = (silent.address() as { port: number }).port
    const address = `127.0.0.1:${port}`
    await until(
      retrying(
        () => one.send(address, new Uint8Array(1)),
        () => one.counters.dialsFailed >= 6,
      ),
      'the back-off has grown',
    )
    await new Promise((resolve) => silent.close(resolve))
    let got = 0
    const other = await end({ listen: address }, () => got++)
    one.send(address, new Uint8Array(1))
    const dialled = one.counters.connectionsDialled
    other.send(one.address, new Uint8Array(1))
    await until(() => got > 0, 'reached')
    expect(one.counters.connectionsDialled).to.equal(dialled + 1)
  })

  it('resets the backoff when the peer dials in, even if no frames were queued for it', async () => {
    const one = await end()
    const nobody = createServer((socket) => socket.destroy())
    await new Promise<void>((resolve) => nobody.listen(0, '127.0.0.1', resolve))
    const address = `127.0.0.1:${(nobody.address() as { port: number }).port}`
    await until(
      retrying(
        () => one.send(address, new Uint8Array(1)),
        () => one.counters.dialsFailed >= 6,
      ),
      'the back-off has grown',
    )
    await until(() => one.counters.connectionsDialled === one.counters.dialsFailed, 'the last dial has failed')
    await new Promise((resolve) => nobody.close(resolve))
    const other = await end({ listen: address })
    other.send(one.address, new Uint8Array(1))
    await until(() => one.counters.framesReceived > 0, 'it has dialled')
    const dialled = one.counters.connectionsDialled
    one.send(address, new Uint8Array(1))
    expect(one.counters.connectionsDialled).to.equal(dialled + 1)
  })

  it('SIGKILL: fails pending requests immediately, and reaches the restarted peer at the same address', async () => {
    const { messenger } = await node('asking')
    const states: string[] = []
    messenger.onPeerState((_, state) => states.push(state))
    const { child, address } = await startProcess()
    await messenger.request(address, 'echo', nothing)
    const hanging = ignoreRejection(messenger.request(address, 'hang', nothing, { timeoutMs: 600_000 }))
    await messenger.request(address, 'echo', nothing)
    child.kill('SIGKILL')
    const error = await hanging.catch((thrown: unknown) => thrown)
    expect(error).to.be.instanceOf(UnavailableError).with.property('code', 'UNAVAILABLE')
    expect(states.slice(0, 2)).to.deep.equal(['connected', 'lost'])
    await startProcess(address)
    let answered = false
    await until(
      retrying(
        () => {
          messenger.request(address, 'echo', nothing).then(
            () => {
              answered = true
            },
            () => {},
          )
        },
        () => answered,
      ),
      'the restarted process answers',
    )
  })

  it('SIGSTOP: reports an unresponsive peer as lost, and reconnects when it resumes', async () => {
    const { messenger, transport } = await node('asking', { pingIntervalMs: 100, silenceTimeoutMs: 2000 })
    const { child, address } = await startProcess()
    await messenger.request(address, 'echo', nothing)
    child.kill('SIGSTOP')
    const error = await messenger
      .request(address, 'echo', nothing, { timeoutMs: 600_000 })
      .catch((thrown: unknown) => thrown)
    expect(error).to.be.instanceOf(UnavailableError).with.property('code', 'UNAVAILABLE')
    // The outbound connection has timed out, and possibly the inbound one too.
    expect(transport.counters.timeouts).to.be.within(1, 2)
    child.kill('SIGCONT')
    // Its earlier connections are lost, so the first requests may fail.
    await until(
      async () => (await failureOf(messenger.request(address, 'echo', nothing))) === undefined,
      'it is found again',
    )
  })

  it('pings a silent peer, and closes the connection only if it does not respond', async () => {
    const sockets: Socket[] = []
    let pings = 0
    let responder = true
    const server = createServer((socket) => {
      sockets.push(socket)
      let greeted = false
      socket.on('error', () => {})
      socket.on('data', (chunk: Buffer) => {
        if (!greeted) {
          greeted = true
          socket.write(
            encodeHello({
              version: helloVersion,
              anonymous: false,
              incarnation: new Uint8Array(8),
              address: '127.0.0.1:9',
            }),
          )
        } else if (chunk.length === 4 && chunk.readUInt32BE(0) === ControlWord.ping) {
          pings++
          const pong = Buffer.alloc(4)
          pong.writeUInt32BE(ControlWord.pong)
          if (responder) socket.write(pong)
        }
      })
    })
    await new Promise<void>((resolve) => server.listen(0, '127.0.0.1', resolve))
    closing.push(() => {
      for (const socket of sockets) socket.destroy()
      server.close()
    })
    const one = await end({ pingIntervalMs: 100, silenceTimeoutMs: 700 })
    one.send(`127.0.0.1:${(server.address() as { port: number }).port}`, new Uint8Array(10))
    await until(() => pings >= 8, 'eight pings')
    expect(one.counters.connectionsLost).to.equal(0)
    responder = false
    await until(() => one.counters.connectionsLost === 1, 'given up')
    expect(one.counters.timeouts).to.equal(1)
  })

  it('fails the requests to a peer that is silent or speaks another protocol, and keeps serving others', async () => {
    const answers: ((socket: Socket) => void)[] = [
      (socket) => socket.write('HTTP/1.1 400 Bad Request\r\n\r\n'),
      (socket) => socket.end(),
      (socket) => socket.resetAndDestroy(),
      (socket) => socket.write(Buffer.alloc(100_000)),
      (socket) =>
        socket.write(encodeHello({ version: 9, anonymous: false, incarnation: new Uint8Array(8), address: 'x:1' })),
      () => {},
    ]
    let tick = 0
    const sockets: Socket[] = []
    const server = createServer((socket) => {
      sockets.push(socket)
      socket.on('error', () => {})
      answers[tick]?.(socket)
    })
    await new Promise<void>((resolve) => server.listen(0, '127.0.0.1', resolve))
    closing.push(() => {
      for (const socket of sockets) socket.destroy()
      server.close()
    })
    const address = `127.0.0.1:${(server.address() as { port: number }).port}`
    const refusals: string[] = []
    const requester = await node('asking', { handshakeTimeoutMs: 1000, onRefused: (kind) => refusals.push(kind) })
    const good = await node('good')
    for (; tick < answers.length; tick++) {
      const error = await requester.messenger
        .request(address, 'echo', nothing, { timeoutMs: 600_000 })
        .catch((thrown: unknown) => thrown)
      expect(error, `answer ${tick}`).to.be.instanceOf(UnavailableError).with.property('code', 'UNAVAILABLE')
      await requester.messenger.request(good.messenger.address, 'echo', nothing)
    }
    expect(refusals).to.deep.equal(['bad-hello', 'bad-hello', 'wrong-version', 'timeout'])
  })

  it('close sends the frames that are already queued', async () => {
    const [one, other] = [await node('one'), await node('other')]
    const got: string[] = []
    other.messenger.onMessage(Channel.raft, (_, body) => got.push(String(Buffer.from(body))))
    await one.messenger.request(other.messenger.address, 'echo', nothing)
    one.messenger.send(other.messenger.address, Channel.raft, Buffer.from('farewell'))
    await one.messenger.close()
    await until(() => got.length > 0, 'the farewell arrives')
  })
})
