/** Tests that scans allocate their bytes once, and that the buffers which they reuse never reach an application. */
import { join } from 'node:path'
import { expect } from 'chai'
import { type KeyValue, type KV, openLocal } from '../../../src/index.js'
import { tcp } from '../../../src/transport/tcp.js'
import { TestCluster } from '../../support/cluster.js'
import { withTempDirectory } from '../../support/directories.js'
import { useEndpoints } from '../../transport/support/endpoints.js'
import { pattern } from '../../transport/support/simulated-nodes.js'

const secret = 'a secret that is long enough for the transport'
const keyOf = (number: number) => `key/${String(number).padStart(3, '0')}`
const sizes = [0, 1, 24, 25, 1000, 3000, 40_000]
const values = Array.from({ length: 210 }, (_, number) => pattern(sizes[number % sizes.length]!, number + 1))

/** Opens a member whose first half of the values is in LevelDB, and whose second half is still in memory. */
async function withMember(options: Parameters<typeof tcp>[0], test: (cluster: TestCluster, kv: KV) => Promise<void>) {
  const transport = (listen: string) => tcp({ listen, ...options })
  const node = { thread: false }
  const cluster = await TestCluster.open(1, { bootstrap: { groups: 1 }, node, transport })
  try {
    await fill(cluster.nodes.get('n1')!.kv, 0)
    await cluster.stop('n1')
    const { kv } = await cluster.start('n1', { ...node, transport: transport(cluster.addresses[0]!) })
    await fill(kv, 1)
    await test(cluster, kv)
  } finally {
    await cluster.close()
  }
}

async function fill(kv: KV, parity: number): Promise<void> {
  await Promise.all(values.map((value, number) => number % 2 === parity && kv.put(keyOf(number), value)))
}

/** Scans 100 keys from each of several starts at once. */
function scanMany(kv: KV): Promise<KeyValue[][]> {
  const scan = (start: number) => Array.fromAsync(kv.scan({ gte: keyOf(start), lt: keyOf(start + 100) }))
  return Promise.all(Array.from({ length: 12 }, (_, at) => scan(10 * at)))
}

async function expectIndependentEntries(kv: KV): Promise<void> {
  for (let round = 0; round < 3; round++) {
    const [scans, ...got] = await Promise.all([scanMany(kv), ...values.map((_, number) => kv.get(keyOf(number)))])
    await scanMany(kv)
    for (const [number, entry] of got.entries()) expect(values[number]!.equals(entry!.value)).to.equal(true)
    for (const [at, entries] of scans.entries()) {
      expect(entries).to.have.length(100)
      for (const [offset, { key, value }] of entries.entries()) {
        const number = 10 * at + offset
        expect(String(key)).to.equal(keyOf(number))
        expect(values[number]!.equals(value), String(key)).to.equal(true)
        for (const bytes of [key, value]) {
          // Node.js may add a few bytes to its pool for alignment.
          expect(bytes.buffer.byteLength).to.be.below(bytes.length + 2 * Buffer.poolSize)
          bytes.fill(0)
        }
      }
    }
  }
}

/** Returns how many bytes this thread allocates in buffers for each byte that it scans, once the scans are warm. */
async function allocationsOf(kv: KV): Promise<number> {
  for (let round = 0; round < 3; round++) await scanMany(kv)
  const { allocUnsafe, allocUnsafeSlow } = Buffer
  let allocated = 0
  const counting = (allocate: typeof allocUnsafe) => (size: number) => {
    allocated += size
    return allocate(size)
  }
  Object.assign(Buffer, { allocUnsafe: counting(allocUnsafe), allocUnsafeSlow: counting(allocUnsafeSlow) })
  try {
    const entries = (await scanMany(kv)).flat()
    return allocated / entries.reduce((sum, { value }) => sum + value.length, 0)
  } finally {
    Object.assign(Buffer, { allocUnsafe, allocUnsafeSlow })
  }
}

describe('the entries of a scan', () => {
  for (const [name, options] of [
    ['without encryption', {}],
    ['with a secret', { secret }],
  ] as const)
    it(`belong to a client ${name}, and are allocated once on each side`, () =>
      withMember(options, async (cluster) => {
        await using client = await cluster.openClient({ transport: tcp(options) })
        await expectIndependentEntries(client.kv)
        expect(await allocationsOf(client.kv)).to.be.within(2, 2.5)
      }))

  it('belong to a caller in the leader, and are allocated once', () =>
    withMember({}, async (_cluster, kv) => {
      await expectIndependentEntries(kv)
      expect(await allocationsOf(kv)).to.be.within(1, 1.25)
    }))

  it('belong to the caller of a local store', () =>
    withTempDirectory(async (directory) => {
      await using store = await openLocal({ location: join(directory, 'store') })
      for (const parity of [0, 1]) await fill(store.kv, parity)
      await expectIndependentEntries(store.kv)
    }))

  it('arrive intact through a transport that wraps tcp() and delivers its frames later', () =>
    withMember({}, async (cluster) => {
      const transport = tcp()
      const open = transport.open.bind(transport)
      const frames: [kept: Uint8Array, copy: Buffer][] = []
      transport.open = (onFrame, use) =>
        open((from, frame) => {
          frames.push([frame, Buffer.from(frame)])
          setImmediate(onFrame, from, frame)
        }, use)
      await using client = await cluster.openClient({ transport })
      await scanMany(client.kv)
      expect(frames.filter(([kept, copy]) => !copy.equals(kept))).to.have.length(0)
    }))
})

describe('the reply to a request of another layer', () => {
  const openEndpoint = useEndpoints()

  it('is not overwritten when a client reads the next one', async () => {
    const server = await openEndpoint('server', { listen: '127.0.0.1:0' })
    server.messenger.handle('echo', (_from, payload) => payload)
    const { messenger } = await openEndpoint('client', {})
    const replies: Uint8Array[] = []
    for (const text of ['first', 'other'])
      replies.push(await messenger.request(server.transport.address, 'echo', Buffer.from(text)))
    expect(replies.map(String)).to.deep.equal(['first', 'other'])
  })
})
