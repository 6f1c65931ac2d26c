/**
 * Tests authentication over TCP: secrets, certificates, their rotation while connections are open, and the reasons that
 * rejected peers get.
 */

import crypto from 'node:crypto'
import { once } from 'node:events'
import { syncBuiltinESMExports } from 'node:module'
import { type AddressInfo, connect, createServer, type Socket } from 'node:net'
import { connect as connectTls } from 'node:tls'
import { expect } from 'chai'
import { systemRuntime } from '../../../src/base/runtime.js'
import { InvalidArgumentError, openNode, type QuorateError } from '../../../src/index.js'
import { Channel, Messenger } from '../../../src/transport/rpc/messenger.js'
import { type TcpOptions, type TcpTransport, tcp } from '../../../src/transport/tcp.js'
import { Authority, hasOpenssl } from '../../support/certificates.js'
import { until } from '../../support/conditions.js'
import { notRun } from '../../support/not-run.js'
import { withSite } from '../../support/site.js'
import { clusterId, pattern } from '../support/simulated-nodes.js'

const oldSecret = 'the old secret, of 32 characters and more'
const newSecret = 'the new secret, of 32 characters and more'
const guestSecret = 'the secret of a guest, of 32 characters'

/** Long timeouts, so that no test outcome depends on one. */
const handshakeTimeoutMs = 600_000

interface Endpoint {
  readonly messenger: Messenger
  readonly transport: TcpTransport
  readonly refusals: string[]
  readonly delivered: string[]
}

describe('tcp: authentication', () => {
  const closing: (() => Promise<unknown> | unknown)[] = []
  afterEach(async () => {
    for (const close of closing.splice(0).reverse()) await close()
  })

  async function open(options: TcpOptions, nodeId = 'a'): Promise<Endpoint> {
    const refusals: string[] = []
    const delivered: string[] = []
    const transport = tcp({
      handshakeTimeoutMs,
      ...options,
      onRefused: (kind, _, detail) => refusals.push(`${kind}: ${detail}`),
    })
    const messenger = new Messenger({
      transport,
      runtime: systemRuntime,
      clusterId,
      nodeId,
      clientMethods: ['open'],
      onRefused: ({ kind, detail }) => refusals.push(`${kind}: ${detail}`),
    })
    closing.push(() => messenger.close())
    for (const method of ['echo', 'open']) messenger.handle(method, (_, payload) => payload)
    messenger.onMessage(Channel.raft, () => delivered.push('raft'))
    messenger.onMessage(Channel.kvReply, () => delivered.push('reply'))
    messenger.onMessage(Channel.kvRequest, ({ nodeId: from }, body) =>
      delivered.push(`request of '${from}', ${body.length}`),
    )
    await messenger.open()
    return { messenger, transport, refusals, delivered }
  }

  const listen = '127.0.0.1:0'
  const ask = (one: Endpoint, other: Endpoint, method = 'echo'): Promise<string> =>
    one.messenger.request(other.transport.address, method, Buffer.from('hello'), { timeoutMs: 40_000 }).then(String)
  const failure = async (promise: Promise<unknown>): Promise<QuorateError> =>
    promise.then(
      () => expect.fail('it was let in'),
      (error: QuorateError) => error,
    )
  /** Expects two endpoints to reject each other promptly, each with a reason. */
  async function expectMutualRejection(one: Endpoint, other: Endpoint, asked: RegExp, reported: RegExp): Promise<void> {
    const error = await failure(ask(one, other))
    expect(error).to.include({ code: 'UNAUTHENTICATED', retryable: false })
    expect(error.message).to.match(asked)
    await until(() => other.refusals.some((refusal) => reported.test(refusal)), 'the other side is told')
    expect(other.messenger.counters.framesReceived).to.equal(0)
  }

  describe('a secret', () => {
    it('is refused if it is missing, empty or short, and appears in no error message', () => {
      const short = 'short but secret'
      for (const secret of [
        undefined,
        '',
        short,
        [],
        [oldSecret, undefined],
        [oldSecret, short],
        [oldSecret, oldSecret],
      ])
        for (const refused of [
          () => tcp({ secret: secret as string }),
          () => tcp({ secret: newSecret }).secure({ secret: secret as string }),
        ])
          expect(refused, String(secret))
            .to.throw(InvalidArgumentError, /secret/)
            .with.property('message')
            .that.does.not.include(short)
      expect(() => tcp({ tls: undefined as never })).to.throw(InvalidArgumentError, /`tls` is undefined/)
      expect(() => tcp({ clients: [{ secret: guestSecret }] })).to.throw(
        InvalidArgumentError,
        /requires `secret` or `tls`/,
      )
    })

    it('skips the key derivation, which blocks the event loop, if it is unchanged', () => {
      const clients = [{ secret: guestSecret }]
      const transport = tcp({ secret: oldSecret, clients })
      const { scryptSync } = crypto
      const derived: unknown[] = []
      crypto.scryptSync = (secret, ...others) => {
        derived.push(secret)
        return scryptSync(secret, ...others)
      }
      syncBuiltinESMExports()
      closing.push(() => {
        crypto.scryptSync = scryptSync
        syncBuiltinESMExports()
      })
      transport.secure({ secret: [newSecret, oldSecret], clients })
      transport.secure({ secret: newSecret, clients })
      expect(derived).to.deep.equal([newSecret])
    })

    it('encrypts the traffic', async () => {
      const server = await open({ listen, secret: oldSecret })
      const client = await open({ secret: oldSecret }, 'b')
      const seen: Buffer[] = []
      const tapped = await tap(server, seen)
      expect(String(await client.messenger.request(tapped, 'echo', Buffer.from('in confidence')))).to.equal(
        'in confidence',
      )
      expect(Buffer.concat(seen).length).to.be.above(500)
      for (const text of ['in confidence', 'QRTP', 'echo'])
        expect(Buffer.concat(seen).includes(text), text).to.equal(false)
    })

    it('allows a non-loopback address, which otherwise requires `insecureAllowRemote`', () => {
      const address = '192.0.2.1:1'
      expect(() => tcp({ listen: address }))
        .to.throw(InvalidArgumentError)
        .with.property('code', 'INSECURE_LISTEN')
      expect(() => tcp({ listen: address, secret: oldSecret, insecureAllowPlain: true })).to.throw(
        /insecureAllowRemote/,
      )
      const transport = tcp({ listen: address, secret: oldSecret })
      expect(() => transport.secure({})).to.throw(/insecureAllowRemote/)
    })

    it('is refused immediately if it is wrong or absent, and both sides report the reason', async () => {
      const server = await open({ listen, secret: oldSecret })
      await expectMutualRejection(
        await open({ secret: newSecret }, 'b'),
        server,
        /another secret/,
        /^unauthenticated: it has another secret/,
      )
      await expectMutualRejection(
        await open({}, 'c'),
        server,
        /does not accept/,
        /^unauthenticated: it has no `secret`/,
      )
      expect(server.transport.counters.unauthenticated).to.equal(2)
      const plain = await open({ listen }, 'd')
      const error = await failure(ask(await open({ secret: oldSecret }, 'e'), plain))
      expect(error.message).to.match(/it does not use TLS/)
      await until(
        () => plain.refusals.some((refusal) => /bad-hello: it uses TLS/.test(refusal)),
        'the plain side is told',
      )
    })

    it('can be rotated on open connections without losing a message', async () => {
      const [one, other] = [
        await open({ listen, secret: oldSecret }, 'a'),
        await open({ listen, secret: oldSecret }, 'b'),
      ]
      const both = async () => expect([await ask(one, other), await ask(other, one)]).to.deep.equal(['hello', 'hello'])
      await both()
      // One endpoint has both secrets, while the other has only the old one and then only the new one.
      one.transport.secure({ secret: [newSecret, oldSecret] })
      await both()
      expect(one.transport.counters.connectionsLost, 'connections stay').to.equal(0)
      const fresh = await open({ listen, secret: [newSecret, oldSecret] }, 'c')
      expect([await ask(fresh, other), await ask(other, fresh)]).to.deep.equal(['hello', 'hello'])
      other.transport.secure({ secret: newSecret })
      await until(() => one.transport.counters.connectionsLost > 0, 'what the old one opened is closed')
      await both()
      const late = await open({ secret: oldSecret }, 'd')
      expect(await ask(late, one)).to.equal('hello')
      one.transport.secure({ secret: newSecret })
      await until(() => late.transport.counters.connectionsLost > 0, 'the late one is put out')
      expect(await failure(ask(late, one))).to.include({ code: 'UNAUTHENTICATED' })
    })

    it('can be added to a plaintext cluster, first as optional and then as required', async () => {
      const [one, other] = [await open({ listen }, 'a'), await open({ listen }, 'b')]
      const both = async () => expect([await ask(one, other), await ask(other, one)]).to.deep.equal(['hello', 'hello'])
      await both()
      one.transport.secure({ secret: oldSecret, insecureAllowPlain: true })
      await both()
      // The new endpoint tries TLS first, and falls back to plaintext.
      const third = await open({ listen, secret: oldSecret, insecureAllowPlain: true }, 'c')
      expect([await ask(third, other), await ask(other, third)]).to.deep.equal(['hello', 'hello'])
      other.transport.secure({ secret: oldSecret, insecureAllowPlain: true })
      for (const { transport } of [one, other, third]) transport.secure({ secret: oldSecret })
      await until(() => one.transport.counters.connectionsLost > 0, 'plain connections are closed')
      await both()
      expect(await failure(ask(await open({}, 'd'), one))).to.include({ code: 'UNAUTHENTICATED' })
    })
  })

  describe('before authentication', () => {
    it('an unfinished handshake is closed at its deadline, even if bytes keep trickling in', async () => {
      const server = await open({ listen, secret: oldSecret, handshakeTimeoutMs: 1000 })
      const [silent, dripping] = [await dial(server), await dial(server)]
      dripping.write(Buffer.from([0x16, 3, 1, 0x3f, 0xff]))
      const drops = setInterval(() => dripping.write(Buffer.from([1])), 20)
      await Promise.all([silent, dripping].map((socket) => gone(socket)))
      clearInterval(drops)
      expect(server.refusals).to.deep.equal(Array.from({ length: 2 }, () => 'timeout: no TLS handshake within 1000 ms'))
      expect(server.transport.counters.timeouts).to.equal(2)
    })

    it('the number of handshakes is limited, and the newest have priority', async () => {
      const server = await open({ listen, secret: oldSecret, maxHalfOpenConnections: 8 })
      const sockets: Socket[] = []
      for (let count = 0; count < 40; count++) sockets.push(await dial(server))
      await Promise.all(sockets.slice(0, 32).map((socket) => gone(socket)))
      expect(server.transport.counters.connectionsOverLimit).to.equal(32)
      expect(await ask(await open({ secret: oldSecret }, 'b'), server)).to.equal('hello')
    })

    it('a first message of several megabytes is not buffered', async () => {
      const server = await open({ listen, secret: oldSecret })
      const socket = await dial(server)
      const closed = gone(socket)
      const record = Buffer.concat([
        Buffer.from([0x16, 3, 1, 0x40, 0]),
        Buffer.from([1, 0xff, 0xff, 0xff]),
        pattern(16380),
      ])
      for (let count = 0; count < 200; count++) socket.write(record)
      await closed
      expect(server.transport.counters.bytesReceived).to.equal(0)
      expect(server.transport.counters.unauthenticated).to.equal(1)
    })
  })

  describe('a client with its own secret', () => {
    const clients = [{ secret: guestSecret, readOnly: true }]

    it('can call client methods, but cannot send node messages, whole or in chunks', async () => {
      const server = await open({ listen, secret: oldSecret, clients })
      const guest = await open({ secret: guestSecret }, 'a-node')
      expect(await ask(guest, server, 'open')).to.equal('hello')
      expect(await failure(ask(guest, server))).to.include({ code: 'NOT_ALLOWED', retryable: false })
      const large = 3 * 1024 * 1024
      for (const body of [pattern(10), pattern(large)])
        for (const channel of [Channel.raft, Channel.kvReply, Channel.kvRequest])
          guest.messenger.send(server.transport.address, channel, body)
      await until(() => server.delivered.length >= 2 && server.messenger.counters.notAllowed >= 5, 'all have come')
      expect(server.delivered).to.deep.equal([`request of '', 10`, `request of '', ${large}`])
      expect(server.refusals.filter((refusal) => refusal.startsWith('not-allowed'))).to.have.length(4)
    })

    it('is refused if it listens on an address, and cannot impersonate a node', async () => {
      const server = await open({ listen, secret: oldSecret, clients })
      const guest = await open({ listen, secret: guestSecret }, 'b')
      await expectMutualRejection(
        guest,
        server,
        /does not accept/,
        /^unauthenticated: a client with restricted permissions must not set `listen`/,
      )
      expect(await failure(ask(server, guest))).to.include({ code: 'UNAUTHENTICATED' })
    })

    it('does not gain access to all keys through an undefined prefix', () => {
      const unset = [{ secret: guestSecret, prefix: undefined as never }]
      expect(() => tcp({ secret: oldSecret, clients: unset })).to.throw(InvalidArgumentError, /`prefix`.*undefined/)
    })

    it('can lose permissions while it is connected', async () => {
      const server = await open({ listen, secret: oldSecret, clients })
      const guest = await open({ secret: guestSecret }, 'b')
      expect(await ask(guest, server, 'open')).to.equal('hello')
      server.transport.secure({ secret: oldSecret })
      expect((await failure(ask(guest, server, 'open'))).message).to.match(/lost|another secret/)
      expect(await failure(ask(guest, server, 'open'))).to.include({ code: 'UNAUTHENTICATED' })
    })
  })

  describe('certificates', () => {
    let authority: Authority
    let other: Authority
    before(function () {
      if (!hasOpenssl) notRun(this, 'openssl is not installed')
      authority = new Authority('authority')
      other = new Authority('another authority')
    })
    after(() => {
      authority?.close()
      other?.close()
    })

    it('admit a node only under its own id', async () => {
      const a = await open({ listen, tls: authority.issue('node:a') }, 'a')
      const b = await open({ listen, tls: authority.issue('node:b') }, 'b')
      expect([await ask(a, b), await ask(b, a)]).to.deep.equal(['hello', 'hello'])
      const tls = authority.issue('node:c')
      const liar = await open({ listen, tls }, 'b')
      const error = await failure(ask(liar, a))
      expect(error).to.include({ code: 'UNAUTHENTICATED' })
      expect(error.message).to.include('certificate is not issued to b')
      // This node also advertises the address of the node that it impersonates, whose frames have the same header.
      const worse = await open({ listen, tls, advertise: b.transport.address }, 'b')
      worse.messenger.send(a.transport.address, Channel.raft, pattern(10))
      await until(() => a.refusals.length === 2, 'both are refused')
      for (const refusal of a.refusals)
        expect(refusal).to.equal('wrong-node: the certificate is issued to node c, but the sender claims to be b')
      expect(a.delivered).to.deep.equal([])
      expect(await ask(b, a)).to.equal('hello')
    })

    it('are refused by both sides if they have expired, or have another authority or purpose', async () => {
      const a = await open({ listen, tls: authority.issue('node:a') }, 'a')
      const { ca } = authority.issue('node:x')
      const strangers: [tls: ReturnType<Authority['issue']>, told: RegExp][] = [
        [authority.issue('node:b', { days: 0 }), /^unauthenticated: its certificate is not accepted: CERT_HAS_EXPIRED/],
        [{ ...other.issue('node:b'), ca }, /^unauthenticated: its certificate is not accepted: UNABLE_TO/],
        [authority.issue('client:b'), /^unauthenticated: client:b is not listed in `clients`/],
      ]
      for (const [tls, reported] of strangers) {
        a.refusals.length = 0
        const stranger = await open({ listen, tls }, 'b')
        await expectMutualRejection(stranger, a, /does not accept/, reported)
        // The certificate is also rejected when its holder is the server.
        expect(await failure(ask(a, stranger))).to.include({ code: 'UNAUTHENTICATED' })
      }
      expect(() => tcp({ tls: authority.issue('somebody') })).to.throw(InvalidArgumentError, /got "somebody"/)
      expect(() => tcp({ tls: { ...authority.issue('node:a'), key: authority.issue('node:a').key } })).to.throw(/PEM/)
    })

    it('are listed with their expiry, which follows `secure`', () => {
      const intermediate = new Authority('intermediate', { parent: authority, days: 5 })
      closing.push(() => intermediate.close())
      const { key, cert } = intermediate.issue('node:a', { days: 3 })
      const ca = other.certificate + authority.certificate
      const transport = tcp({ tls: { key, cert: cert + intermediate.certificate, ca } })
      const days = (timeMs: number): number => Math.round((timeMs - Date.now()) / 86_400_000)
      const listed = () =>
        transport
          .certificates()
          .map((each) => [each.kind, each.subject, days(each.validFromMs), days(each.expiresAtMs), each.inUse])
      expect(listed()).to.deep.equal([
        ['own', 'CN=node:a', -10, 3, true],
        ['chain', 'CN=intermediate', -10, 5, true],
        ['authority', 'CN=another authority', -10, 2, false],
        ['authority', 'CN=authority', -10, 2, true],
      ])
      transport.secure({ tls: other.issue('node:a', { days: -1 }) })
      expect(listed()).to.deep.equal([
        ['own', 'CN=node:a', -10, -1, true],
        ['authority', 'CN=another authority', -10, 2, true],
      ])
      transport.secure({ secret: oldSecret })
      expect([listed(), tcp().certificates()]).to.deep.equal([[], []])
    })

    it('are required from every peer', async () => {
      const a = await open({ listen, tls: authority.issue('node:a') }, 'a')
      const [host, port] = a.transport.address.split(':')
      const socket = connectTls({
        host: host!,
        port: Number(port),
        ca: authority.certificate,
        checkServerIdentity: () => undefined,
      })
      socket.on('error', () => {})
      closing.push(() => socket.destroy())
      await once(socket, 'secureConnect')
      socket.write(Buffer.concat([Buffer.from('QRTP\x02\x03'), Buffer.alloc(8), Buffer.from('\x0banonymous-1')]))
      await gone(socket)
      expect(a.refusals[0]).to.match(/^unauthenticated: its certificate is not accepted/)
    })

    it('give clients the permissions that are listed for their names', async () => {
      const a = await open({ listen, tls: authority.issue('node:a'), clients: [{ name: 'reports' }] }, 'a')
      const client = await open({ tls: authority.issue('client:reports') }, 'b')
      expect(await ask(client, a, 'open')).to.equal('hello')
      expect(await failure(ask(client, a))).to.include({ code: 'NOT_ALLOWED' })
    })

    it('produce a clear error on both sides if the peer uses a secret', async () => {
      const a = await open({ listen, tls: authority.issue('node:a') }, 'a')
      const b = await open({ listen, secret: oldSecret }, 'b')
      const words = /one side uses a `secret` and the other uses certificates/
      await expectMutualRejection(a, b, words, words)
      await expectMutualRejection(b, a, words, words)
    })

    it("let a client with a node certificate administer, and expose a seed that uses another node's", () =>
      withSite(async (site) => {
        const transport = tcp({ listen, handshakeTimeoutMs, tls: authority.issue('node:a') })
        await site.open('a', { transport, bootstrap: true })
        const tls = authority.issue('node:operator')
        const seeds = [transport.address]
        const openClient = () => openNode({ role: 'client', transport: tcp({ tls }), seeds, requestTimeoutMs: 40_000 })
        const client = await openClient()
        closing.push(() => client.close())
        await client.cluster.transfer(1, 'a')
        transport.secure({ tls: authority.issue('node:b') })
        const error = await failure(openClient())
        expect(error).to.include({ code: 'UNAUTHENTICATED' })
        expect(error.message).to.include('the certificate is issued to node b, but the sender claims to be a')
      }))

    it('can be rotated with their authority while connections are open', async () => {
      const a = await open({ listen, tls: authority.issue('node:a') }, 'a')
      const b = await open({ listen, tls: authority.issue('node:b') }, 'b')
      const both = async () => expect([await ask(a, b), await ask(b, a)]).to.deep.equal(['hello', 'hello'])
      await both()
      a.transport.secure({ tls: authority.issue('node:a') })
      await both()
      expect(b.transport.counters.connectionsLost, 'of the same authority: they stay').to.equal(0)
      const ca = authority.certificate + other.certificate
      const steps = [
        () => a.transport.secure({ tls: { ...authority.issue('node:a'), ca } }),
        () => b.transport.secure({ tls: { ...other.issue('node:b'), ca } }),
        () => a.transport.secure({ tls: other.issue('node:a') }),
        () => b.transport.secure({ tls: other.issue('node:b') }),
      ]
      for (const step of steps) {
        const lost = a.transport.counters.connectionsLost + b.transport.counters.connectionsLost
        step()
        await until(
          () => a.transport.counters.connectionsLost + b.transport.counters.connectionsLost > lost + 1,
          'connections are closed',
        )
        await both()
      }
      const late = await open({ tls: authority.issue('node:c') }, 'c')
      expect(await failure(ask(late, a))).to.include({ code: 'UNAUTHENTICATED' })
    })
  })

  /** Returns the address of a proxy that forwards to this endpoint and records all bytes. */
  async function tap(end: Endpoint, seen: Buffer[]): Promise<string> {
    const server = createServer(async (socket) => {
      const onward = await dial(end)
      for (const [from, to] of [
        [socket, onward],
        [onward, socket],
      ] as const)
        from
          .on('error', () => {})
          .on('data', (bytes: Buffer) => seen.push(bytes))
          .pipe(to)
    })
    server.listen(0, '127.0.0.1')
    closing.push(() => server.close())
    await once(server, 'listening')
    return `127.0.0.1:${(server.address() as AddressInfo).port}`
  }

  /** Waits for a socket to close. `once` would reject with an error that precedes the close. */
  function gone(socket: Socket): Promise<void> {
    return new Promise((resolve) => {
      if (socket.destroyed) resolve()
      else socket.resume().once('close', () => resolve())
    })
  }

  async function dial({ transport }: Endpoint): Promise<Socket> {
    const [host, port] = transport.address.split(':')
    const socket = connect({ host: host!, port: Number(port), noDelay: true })
    socket.on('error', () => {})
    closing.push(() => socket.destroy())
    await once(socket, 'connect')
    return socket
  }
})
