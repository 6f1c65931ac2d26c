/** The trials of the options of the transports. Each sends a request of several frames, and expects the response. */
import { expect } from 'chai'
import { freeAddresses } from '../../../scripts/workspace.js'
import { type Runtime, systemRuntime } from '../../../src/base/runtime.js'
import { SimulatedRuntime } from '../../../src/testing/index.js'
import { MemoryNetwork } from '../../../src/transport/memory.js'
import { Messenger } from '../../../src/transport/rpc/messenger.js'
import { tcp } from '../../../src/transport/tcp.js'
import type { Transport } from '../../../src/transport/transport.js'
import { Authority, type Issued } from '../../support/certificates.js'
import { listed } from './store-trials.js'
import { each, minuteMs, nothing, type Options, type Trials } from './trial.js'

async function exchange(server: Transport, client: Transport, runtime: Runtime = systemRuntime): Promise<void> {
  const shared = { runtime, clusterId: Buffer.alloc(8, 1), clientMethods: ['echo'] }
  const a = new Messenger({ ...shared, transport: server, nodeId: 'a' })
  const b = new Messenger({ ...shared, transport: client, nodeId: 'b' })
  try {
    a.handle('echo', async (_from, payload) => payload)
    await a.open()
    await b.open()
    expect(await b.request(a.address, 'echo', Buffer.alloc(5000), { timeoutMs: minuteMs })).to.have.length(5000)
  } finally {
    await Promise.all([a.close(), b.close()])
  }
}

let issued: Record<'a' | 'b' | 'shop', Issued> | undefined
function certificates() {
  if (issued !== undefined) return issued
  const authority = new Authority('reference')
  issued = { a: authority.issue('node:a'), b: authority.issue('node:b'), shop: authority.issue('client:shop') }
  authority.close()
  return issued
}

const lost = /UnavailableError/
const listen = '127.0.0.1:0'
const secret = 's'.repeat(32)
const client = { secret: 'c'.repeat(32) }
const securitySamples = () => ({ secret: [[secret, client.secret]], tls: [certificates().a], clients: [[client]] })
const secured = (options: Options) =>
  options.secret || options.clients ? { secret, ...options } : { tls: certificates().a, ...options }
const peerOf = (options: Options) =>
  tcp(secured(options).tls ? { ...options, tls: certificates().b } : secured(options))

function overMemory(options: Options): Promise<void> {
  const runtime = new SimulatedRuntime({ seed: 1 })
  const network = new MemoryNetwork({ runtime, ...options })
  const exchanged = exchange(network.transport('a'), network.transport('b'), network.runtime)
  return options.runtime ? exchanged : runtime.settle(exchanged)
}

export const transportTrials: Trials = {
  tcp: {
    samples: () => ({
      ...securitySamples(),
      ...each('listen advertise', listen),
      ...each('maxQueueBytes maxConnections maxConnectionsPerHost maxHalfOpenConnections pingIntervalMs', 100),
      ...each('handshakeTimeoutMs frameTimeoutMs silenceTimeoutMs', minuteMs),
      onRefused: [nothing],
    }),
    effects: { maxConnections: lost, maxConnectionsPerHost: lost, maxHalfOpenConnections: lost },
    async run(options) {
      if (!options.advertise) return exchange(tcp({ listen, ...secured(options) }), peerOf(options))
      const [address] = await freeAddresses(1)
      return exchange(tcp({ listen: address, advertise: address }), tcp())
    },
  },
  'Options in tls': {
    samples: () =>
      Object.fromEntries(
        Object.entries(certificates().a).map(([name, pem]) => [name, [new TextEncoder().encode(pem)]]),
      ),
    run: (tls) => exchange(tcp({ listen, tls: { ...certificates().a, ...tls } }), peerOf({ tls })),
  },
  'An entry of clients': {
    samples: () => ({ secret: [[client.secret]], name: ['shop'] }),
    run: (entry) =>
      entry.name
        ? exchange(tcp({ listen, tls: certificates().a, clients: [entry] }), tcp({ tls: certificates().shop }))
        : exchange(tcp({ listen, secret, clients: [{ ...client, ...entry }] }), tcp(client)),
  },
  'transport.secure': {
    samples: securitySamples,
    run(options) {
      const server = tcp({ listen })
      server.secure(secured(options))
      return exchange(server, peerOf(options))
    },
  },
  'new MemoryNetwork': {
    samples: () => ({ ...each('seed maxFrameBytes maxQueueBytes', 65_536), faults: [{}] }),
    effects: { maxQueueBytes: /TIMEOUT|OUTCOME_UNKNOWN|OVERLOADED/ },
    run: overMemory,
  },
  'Options in faults': {
    samples: () => ({
      ...each('minDelayMs maxDelayMs reorderMinMs reorderMaxMs', 5),
      ...each('dropProbability repeatProbability reorderProbability', 0.001),
    }),
    async run(faults) {
      const exchanged = overMemory({ faults: { maxDelayMs: 10, reorderMaxMs: 10, ...faults } })
      if (!(faults.dropProbability > 0.5 || (faults.minDelayMs ?? faults.maxDelayMs) > minuteMs)) return exchanged
      await exchanged.catch((error) => expect(error.code).to.be.oneOf(['TIMEOUT', 'OUTCOME_UNKNOWN']))
    },
  },
  'network.transport': listed('network.transport'),
  'network.crash': listed('network.crash'),
  'network.cut': listed('network.cut'),
}
