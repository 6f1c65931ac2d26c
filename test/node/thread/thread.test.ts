/** Tests a member whose engine has a thread of its own: when it gets one, what the application sees, and its death. */
import { execFileSync } from 'node:child_process'
import { randomUUID } from 'node:crypto'
import { subscribe, unsubscribe } from 'node:diagnostics_channel'
import { once } from 'node:events'
import { closeSync, openSync } from 'node:fs'
import { open } from 'node:fs/promises'
import { connect } from 'node:net'
import { join } from 'node:path'
import { PassThrough } from 'node:stream'
import { inspect } from 'node:util'
import { BroadcastChannel } from 'node:worker_threads'
import { expect } from 'chai'
import {
  ClosedError,
  InvalidArgumentError,
  type MemberOptions,
  type Node,
  OutcomeUnknownError,
  openLocal,
  openNode,
  QuorateError,
  type Transport,
  transportFromModule,
  UnavailableError,
} from 'quorate'
import { MemoryNetwork } from 'quorate/transport/memory'
import { tcp } from 'quorate/transport/tcp'
import { systemRuntime } from '../../../src/base/runtime.js'
import { SimulatedRuntime } from '../../../src/testing/simulated-runtime.js'
import { TcpCounters } from '../../../src/transport/tcp/connection.js'
import { httpOf, metricOf } from '../../status/support/views.js'
import { failureOf, until } from '../../support/conditions.js'
import { withTempDirectory } from '../../support/directories.js'
import { type ControlledOptions, controlledModule } from './controlled-transport.js'

const listen = '127.0.0.1:0'
const secret = 'a secret of at least 32 characters'

function withNode(options: Partial<MemberOptions>, run: (node: Node, location: string) => Promise<void> | void) {
  return withTempDirectory(async (location) => {
    const node = await openNode({ id: 'a', location, bootstrap: { groups: 1 }, transport: tcp({ listen }), ...options })
    try {
      await run(node, location)
    } finally {
      await node.close()
    }
  })
}

async function withClient(transport: Transport, server: Transport, run: (client: Node) => Promise<void>) {
  const client = await openNode({ role: 'client', transport, seeds: [server.address] })
  await run(client).finally(() => client.close())
}

function controlled(options: ControlledOptions = {}) {
  const control = randomUUID()
  const command = (name: string, gate?: Int32Array) => {
    const channel = new BroadcastChannel(control)
    channel.postMessage([name, gate])
    channel.close()
  }
  return { command, transport: transportFromModule(controlledModule, { listen, control, ...options }) }
}

function recordingLogger() {
  const lines: string[] = []
  const record = (level: string) => (line: string) => lines.push(`${level} ${line}`)
  return { lines, logger: { info: record('info'), warn: record('warn'), error: record('error') } }
}

describe('the choice of a thread', () => {
  const TcpTransport = tcp().constructor as new (options: object) => Transport
  const patched = () => {
    const transport = tcp({ listen })
    return Object.assign(transport, { send: transport.send.bind(transport) })
  }
  const cannotCross: Record<string, () => Partial<MemberOptions>> = {
    'an adapter object': () => ({ transport: new MemoryNetwork().transport('a') }),
    'a subclass of tcp()': () => ({ transport: new (class extends TcpTransport {})({ listen }) }),
    'a patched tcp()': () => ({ transport: patched() }),
    'a runtime': () => ({ runtime: { ...systemRuntime } }),
    'a runtime of tcp()': () => ({ transport: tcp({ listen, runtime: { ...systemRuntime } }) }),
  }
  for (const [name, options] of Object.entries(cannotCross))
    it(`keeps a node with ${name} in the calling thread, and refuses thread: true`, async () => {
      await withNode(options(), (node) => void expect(node.status()).to.deep.include({ thread: false, troubles: [] }))
      const error = await failureOf(withNode({ ...options(), thread: true }, () => {}))
      expect(error).to.be.instanceOf(InvalidArgumentError).with.property('message').that.includes('thread: true')
    })

  it('keeps a node in the calling thread if the prototype of tcp() is patched', async () => {
    const { send } = TcpTransport.prototype
    TcpTransport.prototype.send = function (to: string, frame: Uint8Array) {
      send.call(this, to, frame)
    }
    await withNode({}, (node) => void expect(node.status().thread).to.equal(false)).finally(() => {
      TcpTransport.prototype.send = send
    })
  })

  for (const thread of [true, false])
    it(`serves a client over a transport module with thread: ${thread}`, () => {
      const transport = transportFromModule(controlledModule, { listen, maxFrameBytes: 2048 })
      return withNode({ transport, thread }, (node) =>
        withClient(transportFromModule(controlledModule.href, { maxFrameBytes: 2048 }), transport, async (client) => {
          await client.kv.put('key', Buffer.alloc(100_000, 1))
          expect((await node.kv.get('key'))?.value).to.deep.equal(Buffer.alloc(100_000, 1))
          expect([node.status().thread, client.status().thread]).to.deep.equal([thread, false])
          expect((await client.clusterStatus()).nodes[0]?.status?.thread).to.equal(thread)
        }),
      )
    })

  it('falls back to the calling thread if the transport module does not load in the thread, and says why', () => {
    const { lines, logger } = recordingLogger()
    return withNode({ logger, transport: controlled({ needsMainThread: true }).transport }, async (node) => {
      await node.kv.put('key', 'value')
      expect(node.status().thread).to.equal(false)
      expect(lines.filter((line) => /^warn .*this adapter needs the main thread/.test(line))).to.have.length(1)
    })
  })

  it('names what is wrong with a transport module', async () => {
    const messageFor = async (url: string | URL) => {
      const error = await failureOf(withNode({ transport: transportFromModule(url), thread: false }, () => {}))
      expect(error).to.be.instanceOf(InvalidArgumentError)
      return (error as Error).message
    }
    expect(await messageFor(new URL('./missing.js', import.meta.url))).to.match(/missing\.js cannot be loaded/)
    expect(await messageFor('data:text/javascript,export const x = 1')).to.match(/default export .* got undefined/)
    expect(await messageFor('data:text/javascript,export default () => 5')).to.match(/it returned .*5/)
    expect(() => transportFromModule('./adapter.js')).to.throw(InvalidArgumentError, 'URL of a module')
    expect(() => transportFromModule(controlledModule, { log() {} })).to.throw(InvalidArgumentError, 'copied')
  })

  it('refuses a thread for a client and a local store', async () => {
    const errors = [
      await failureOf(openNode({ role: 'client', transport: tcp(), seeds: [listen], thread: true } as never)),
      await failureOf(openLocal({ location: '', thread: true } as never)),
    ]
    for (const error of errors)
      expect(error).to.be.instanceOf(InvalidArgumentError).with.property('message').that.includes('option `thread`')
  })
})

describe('a member on a thread of its own', () => {
  it('shows the effect of an awaited call in its status and its map', () =>
    withNode({}, async (node) => {
      expect(node.status().thread).to.equal(true)
      await node.kv.put('key', 'value')
      for (let round = 0; round < 20; round++) {
        const before = node.status()
        await node.kv.put('key', 'value')
        const after = node.status()
        expect(after.logWrites).to.be.above(before.logWrites)
        expect(after.groups[1]!.appliedIndex).to.be.above(before.groups[1]!.appliedIndex)
      }
      const group = await node.cluster.addGroup()
      expect(node.cluster.groups().map((each) => each.group)).to.include(group)
      expect(await failureOf(node.cluster.remove('a'))).to.be.instanceOf(InvalidArgumentError)
      const { outcome, endedAtMs } = await node.cluster.check({ groups: [0, 1] })
      expect([outcome, endedAtMs > 0, node.status().checks?.running]).to.deep.equal(['equal', true, []])
      await node.close()
      expect(node.status()).to.include({ isClosed: true, failure: null })
    }))

  it('reports events, log lines, diagnostics and warnings in the application’s thread', async () => {
    const { lines, logger } = recordingLogger()
    const { command, transport } = controlled()
    const published: unknown[] = []
    const onMessage = (message: unknown) => published.push((message as { text: string }).text)
    subscribe('quorate', onMessage)
    const printers = process.listeners('warning')
    process.removeAllListeners('warning')
    try {
      await withNode({ logger, transport }, async (node) => {
        const leaders: number[] = []
        node.on('status', ({ group, role }) => role === 'leader' && leaders.push(group))
        await until(() => leaders.length === 2, 'both groups have reported their leader')
        expect(lines).to.include('info quorate node a: group 1 is led by a')
        expect(published).to.include('group 1 is led by a')
        command('warn')
        const [warning] = await once(process, 'warning')
        expect(warning).to.be.instanceOf(Error)
        expect(warning).to.include({
          name: 'Warning',
          message: 'from the thread',
          code: 'ADAPTER_WARNING',
          detail: 'more',
        })
      })
    } finally {
      unsubscribe('quorate', onMessage)
      for (const printer of printers) process.on('warning', printer)
    }
  })

  it('keeps the address, the counters, onRefused and secure of its tcp() working', async () => {
    const refusals: string[] = []
    const transport = tcp({ listen, secret, onRefused: (kind) => refusals.push(kind) })
    const { counters } = transport
    await withNode({ transport }, async (node) => {
      expect(node.status().thread).to.equal(true)
      // With a stopped clock, the client sends no probes, which would count as connections on a loaded machine.
      const dialer = tcp({ secret, runtime: new SimulatedRuntime({ seed: 1 }) })
      await withClient(dialer, transport, async (client) => void (await client.kv.put('key', 'value')))
      expect({ ...counters })
        .to.include({ connectionsAccepted: 1 })
        .and.have.keys(Object.keys(new TcpCounters()))
      expect(inspect(counters)).to.include('connectionsAccepted: 1')
      expect(() => transport.secure({ secret: 'short' })).to.throw(InvalidArgumentError)
      // The permissions are inherited, which structured cloning alone would lose.
      const reader = Object.assign(Object.create({ readOnly: true }), { secret })
      transport.secure({ secret: `new ${secret}`, clients: [reader] })
      await withClient(tcp({ secret }), transport, async (client) => {
        expect(await failureOf(client.kv.put('key', 'other'))).to.include({ code: 'NOT_ALLOWED' })
      })
      const socket = connect(Number(transport.address.split(':')[1]), '127.0.0.1').end(
        'not a hello, and not TLS either',
      )
      socket.on('error', () => {}).resume()
      await until(() => refusals.length > 0, 'the connection was refused')
    })
    expect(Object.getOwnPropertyDescriptor(counters, 'framesSent')?.value).to.be.above(0)
  })

  for (const [name, create] of Object.entries({
    'tcp()': () => tcp({ listen }),
    'a transport module': () => transportFromModule(controlledModule, { listen }),
  }))
    it(`refuses to replace the send of ${name}, which stays usable for another thread`, async () => {
      const transport = create()
      for (const _ of ['first', 'second'])
        await withNode({ transport }, (node) => {
          expect(node.status().thread).to.equal(true)
          expect(() => Object.assign(transport, { send() {} })).to.throw(InvalidArgumentError, '`thread: false`')
          expect(() => Object.defineProperty(transport, 'send', { value() {} })).to.throw(TypeError)
        })
    })

  it('leaves a send that is replaced while it runs to a node with thread: false', () => {
    const transport = tcp({ listen })
    return withNode({ transport, thread: false }, () =>
      withClient(tcp(), transport, async (client) => {
        await client.kv.put('key', 'value')
        transport.send = () => {}
        expect(await failureOf(client.kv.get('key', { timeoutMs: 100 }))).to.include({ code: 'TIMEOUT' })
      }),
    )
  })

  it('rejects a failed open with its class and cause, and leaves the transport and the directory usable', () => {
    const first = tcp({ listen })
    return withNode({ transport: first }, () =>
      withTempDirectory(async (location) => {
        const error = await failureOf(
          openNode({ location, bootstrap: true, transport: tcp({ listen: first.address }) }),
        )
        expect(error).to.be.instanceOf(UnavailableError).with.nested.property('cause.code', 'EADDRINUSE')
        const shared = await failureOf(openNode({ location, bootstrap: true, transport: first }))
        expect(shared).to.be.instanceOf(InvalidArgumentError).with.property('message').that.includes('already in use')
        await withClient(tcp(), first, async (client) => void (await client.kv.put('key', 'value')))
      }),
    )
  })

  it('commits while the thread pool of Node.js is full', () =>
    withNode({}, async (node, location) => {
      await node.kv.put('key', 'first')
      const pipe = join(location, 'pipe')
      execFileSync('mkfifo', [pipe])
      const blocked = Array.from({ length: Number(process.env.UV_THREADPOOL_SIZE ?? 4) }, () => open(pipe, 'r'))
      try {
        for (let count = 0; count < 5; count++) await node.kv.put('key', 'value')
      } finally {
        const writer = openSync(pipe, 'r+')
        for (const handle of await Promise.all(blocked)) await handle.close()
        closeSync(writer)
      }
      expect((await node.kv.get('key'))?.version).to.equal(6)
    }))

  it('returns the previous status while its thread hangs, and times calls out', () => {
    const { command, transport } = controlled()
    return withNode({ transport }, async (node) => {
      await node.kv.put('key', 'value')
      await node.ready()
      const gate = new Int32Array(new SharedArrayBuffer(4))
      command('hang', gate)
      await until(() => Atomics.load(gate, 0) === 1, 'the thread hangs')
      try {
        expect(await failureOf(node.kv.get('key', { timeoutMs: 50 }))).to.include({ code: 'TIMEOUT' })
        expect(node.status()).to.include({ state: 'member' })
        expect((await httpOf(node, '/live')).code).to.equal(200)
      } finally {
        Atomics.store(gate, 0, 2)
        Atomics.notify(gate, 0)
      }
      expect((await node.kv.get('key'))?.version).to.equal(1)
    })
  })

  for (const [death, reason] of [
    ['throw', 'a bug in the adapter'],
    ['exit', 'exited with code 7'],
  ] as const)
    it(`fails when its thread dies by ${death}, settles every call, and loses nothing`, () => {
      const { lines, logger } = recordingLogger()
      const { command, transport } = controlled()
      return withNode({ transport, logger }, async (node, location) => {
        await node.kv.put('key', 'value')
        const lock = await node.lock('lock').acquire()
        const forever = { timeoutMs: Number.POSITIVE_INFINITY }
        const watch = node.kv.watch({ key: 'key' })
        await watch.ready
        let written = 0
        const write = async () => {
          for (;;) written = (await node.kv.put('counter', 'value', forever)).version
        }
        const waiting = [
          write(),
          watch[Symbol.asyncIterator]().next(),
          node.lock('lock').acquire(),
          node.cluster.backup(new PassThrough({ highWaterMark: 1 })),
        ].map(failureOf)
        await until(() => written > 0, 'a write has ended')
        command(death)
        const [failure] = await once(node, 'failure')
        expect(failure).to.be.instanceOf(QuorateError).and.include({ code: 'THREAD_FAILED' })
        expect(failure.message).to.include(reason)
        if (death === 'throw') expect(failure.cause).to.be.instanceOf(RangeError).and.include({ code: 'ADAPTER_BUG' })
        const [ofWrite, ...others] = await Promise.all(waiting)
        expect(ofWrite instanceof ClosedError || ofWrite instanceof OutcomeUnknownError).to.equal(true)
        for (const error of others.slice(0, 2)) expect(error).to.be.instanceOf(ClosedError)
        for (const later of [node.kv.get('key'), node.ready(), node.cluster.addGroup()].map(failureOf))
          expect(await later)
            .to.be.instanceOf(ClosedError)
            .and.include({ cause: failure })
        expect(node.status()).to.include({ failure, failureScope: 'node' })
        expect(node.status().groups.map(({ isStopped }) => isStopped)).to.deep.equal([true, true])
        expect(await metricOf(node, 'node_live')).to.equal(0)
        expect(lines.at(-1))
          .to.match(/^error .*stopped serving/)
          .and.include(reason)
        await node.close()
        expect(lock.held).to.equal(false)
        const reopened = await openNode({ location, transport })
        const version = await reopened.kv.get('counter').then((entry) => entry?.version)
        await reopened.close()
        expect(version).to.be.within(written, written + 1)
      })
    })
})
