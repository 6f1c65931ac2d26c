/** Tests the permissions of restricted clients in a cluster, and the rotation of a running cluster's secret. */

import { PassThrough, Readable } from 'node:stream'
import { buffer } from 'node:stream/consumers'
import { expect } from 'chai'
import { systemRuntime } from '../../../src/base/runtime.js'
import { encodeIntroduction } from '../../../src/cluster/discovery/introduction.js'
import { describeSeed } from '../../../src/cluster/discovery/seeds.js'
import { fromKv, type Node, openNode, toArray } from '../../../src/index.js'
import { Method, RecordMethod } from '../../../src/mapreduce/protocol/methods.js'
import { recordKey } from '../../../src/mapreduce/record/job-record.js'
import { Queue } from '../../../src/queue/index.js'
import { decodeClusterMap, encodeClusterMap } from '../../../src/shard/map/map-codec.js'
import { Messenger } from '../../../src/transport/rpc/messenger.js'
import { type TcpSecurity, type TcpTransport, tcp } from '../../../src/transport/tcp.js'
import { TestCluster } from '../../support/cluster.js'
import { until } from '../../support/conditions.js'
import { withTempDirectory } from '../../support/directories.js'
import { withSite } from '../../support/site.js'
import { threadModes } from '../../support/thread-mode.js'

const secret = 'the secret of all nodes, of 32 characters'
const readerSecret = 'the secret of who only reads, 32 characters'
const writerSecret = 'the secret of who writes any key, 32 characters'
const tenantSecret = 'the secret of one tenant, of 32 characters'

async function codeOf(run: () => unknown): Promise<string> {
  try {
    await run()
    return 'done'
  } catch (error) {
    return (error as { code: string }).code
  }
}

describe('clients with restricted permissions', () => {
  const closing: (() => Promise<unknown>)[] = []
  let node: Node
  let client: (secret: string) => Promise<Node>

  before(async () => {
    const transport = tcp({
      listen: '127.0.0.1:0',
      secret,
      clients: [
        { secret: readerSecret, readOnly: true },
        { secret: writerSecret },
        { secret: tenantSecret, prefix: '{tenant}/' },
      ],
    })
    await new Promise<void>((opened, failed) => {
      const isFinished = withTempDirectory(async (location) => {
        node = await openNode({ id: 'a', location, transport, bootstrap: { groups: 1 } })
        await new Promise<void>((finish) => {
          closing.push(async () => {
            await node.close()
            finish()
            await isFinished
          })
          opened()
        })
      })
      isFinished.catch(failed)
    })
    client = async (secret) => {
      const opened = await openNode({ role: 'client', transport: tcp({ secret }), seeds: [transport.address] })
      closing.push(() => opened.close())
      return opened
    }
    for (const key of ['{tenant}/a', '{tenant}0', '{other}/a']) await node.kv.put(key, 'value')
  })

  after(async () => {
    for (const close of closing.splice(0).reverse()) await close()
  })

  it('read only: no call changes any data', async () => {
    const { kv, locks } = await client(readerSecret)
    const writes: [name: string, write: () => unknown][] = [
      ['put', () => kv.put('{other}/a', 'changed')],
      ['delete', () => kv.delete('{other}/a')],
      ['increment', () => kv.increment('number')],
      ['batch', () => kv.batch([{ put: '{other}/a', value: 'changed' }])],
      ['lease', async () => kv.put('key', 'value', { lease: await kv.lease({ ttlMs: 60_000 }) })],
      ['lock', () => locks.lock('name').acquire({ timeoutMs: 5000 })],
    ]
    // The writes are issued in the same tick as a read that is allowed.
    const [read, ...codes] = await Promise.all([kv.get('{other}/a'), ...writes.map(([, write]) => codeOf(write))])
    expect(codes).to.deep.equal(writes.map(() => 'NOT_ALLOWED'))
    expect(read?.version).to.equal(1)
    expect(await kv.count()).to.equal(3)
    expect(await kv.ttlMs('{other}/a')).to.equal(Number.POSITIVE_INFINITY)
    const events = kv.watch({ prefix: '{other}' })
    await events.ready
    await node.kv.put('{other}/a', 'news')
    for await (const event of events) {
      expect(event).to.deep.include({ type: 'put' })
      break
    }
    expect((await node.kv.get('{other}/a'))?.version).to.equal(2)
  })

  it('read only: a transaction without a put or a delete is a read', async () => {
    const { kv } = await client(readerSecret)
    const key = '{tenant}/a'
    const before = await node.kv.get(key)
    const { succeeded, results } = await kv.txn({ if: [{ key, absent: true }], then: [], else: [{ get: key }] })
    expect([succeeded, results.length]).to.deep.equal([false, 1])
    for (const write of [{ put: key, value: '' }, { delete: key }]) {
      expect(await codeOf(() => kv.txn({ then: [{ get: key }, write] }))).to.equal('NOT_ALLOWED')
      expect(await codeOf(() => kv.txn({ then: [{ get: key }], else: [write] }))).to.equal('NOT_ALLOWED')
    }
    expect(await node.kv.get(key)).to.deep.equal(before)
  })

  it('without a prefix: they cannot write the records of jobs in any way, but use locks and queues', async () => {
    const writer = await client(writerSecret)
    const { kv } = writer
    const jobId = 'a'.repeat(32)
    const [key, absent, sibling] = [recordKey(jobId, 'end'), recordKey(jobId, 'options'), `{${jobId}}`]
    await node.kv.put(key, '1')
    const pipe = new PassThrough()
    const [backup] = await Promise.all([buffer(pipe), node.cluster.backup(pipe).finally(() => pipe.end())])
    const writes: Record<string, () => unknown> = {
      put: () => kv.put(absent, 'value'),
      delete: () => kv.delete(key),
      increment: () => kv.increment(absent),
      batch: () => kv.batch([{ put: sibling, value: '' }, { delete: key }]),
      txn: () => kv.txn({ if: [{ key, absent: true }], then: [{ get: key }], else: [{ put: absent, value: '' }] }),
      update: () => kv.update(key, () => '2'),
      view: () => kv.view('quorate/', 'text').put(absent.slice('quorate/'.length), 'value'),
      clear: () => kv.clear({ prefix: 'quorate/' }),
      ttl: () => kv.put(key, '1', { ttlMs: 1 }),
      lease: async () => kv.put(key, '1', { lease: await kv.lease({ ttlMs: 60_000 }) }),
      restore: () => writer.cluster.restore(Readable.from([backup])),
    }
    for (const [name, write] of Object.entries(writes)) expect(await codeOf(write), name).to.equal('NOT_ALLOWED')
    const input = fromKv({ prefix: '{other}' })
    const job = writer.mapReduce({ job: 'sort', input, output: toArray(), detached: true })
    expect(await codeOf(() => job.result())).to.equal('NO_WORKERS')
    expect(await kv.count({ prefix: 'quorate/job/' })).to.equal(1)
    expect((await kv.get(key))?.version).to.equal(1)
    await kv.txn({ if: [{ key, absent: false }], then: [{ get: key }, { put: sibling, value: '' }] })
    await kv.put('quorate/jobs', 'value')
    await writer.lock('name').run(() => {})
    await new Queue(kv, 'name').add('value')
    await node.kv.delete(key)
  })

  it('cannot ask a node to start or cancel a job', async () => {
    const { address } = node.cluster.nodes()[0]!
    const clusterId = Buffer.from(node.status().clusterId, 'hex')
    const transport = tcp({ secret: writerSecret })
    await using messenger = new Messenger({ transport, runtime: systemRuntime, clusterId, nodeId: 'a-client' })
    await messenger.open()
    for (const method of [...Object.values(RecordMethod), ...Object.values(Method)])
      expect(await codeOf(() => messenger.request(address, method, Buffer.alloc(0))), method).to.equal('NOT_ALLOWED')
  })

  it('with a prefix: they can access no other keys, and allowed calls succeed alongside refused ones', async () => {
    const { kv } = await client(tenantSecret)
    const inside = '{tenant}/b'
    const allowed: [name: string, run: () => unknown][] = [
      ['put', () => kv.put(inside, 'value')],
      ['get', () => kv.get(inside)],
      ['getMany', () => kv.getMany([inside, '{tenant}/a'])],
      ['ttlMs', () => kv.ttlMs(inside)],
      ['count', () => kv.count({ prefix: '{tenant}/' })],
      ['a narrower range', () => kv.count({ gte: '{tenant}/a', lt: '{tenant}/b' })],
      [
        'txn',
        () =>
          kv.txn({ if: [{ key: inside, absent: true }], then: [{ put: inside, value: '' }], else: [{ get: inside }] }),
      ],
      ['lease', async () => kv.put('{tenant}/c', 'value', { lease: await kv.lease({ ttlMs: 60_000 }) })],
      ['watch', () => kv.watch({ prefix: '{tenant}/' }).ready],
    ]
    const refused: [name: string, run: () => unknown][] = [
      ['put', () => kv.put('{other}/a', 'changed')],
      ['put of a key that begins almost so', () => kv.put('{tenant}0', 'changed')],
      ['delete', () => kv.delete('{tenant}')],
      ['get', () => kv.get('{other}/a')],
      ['stale get', () => kv.get('{other}/a', { consistency: 'stale' })],
      ['getMany', () => kv.getMany([inside, '{other}/a'])],
      ['ttlMs', () => kv.ttlMs('{other}/a')],
      ['count', () => kv.count()],
      ['a range that ends later', () => kv.count({ gte: '{tenant}/', lt: '{tenant}1' })],
      ['a range that begins earlier', () => kv.count({ gte: '{tenant}', lt: '{tenant}/b' })],
      ['a condition', () => kv.txn({ if: [{ key: '{tenant}0', absent: true }], then: [{ get: inside }] })],
      ['a get in a transaction', () => kv.txn({ then: [{ get: '{tenant}0' }] })],
      ['a put that is not done', () => kv.txn({ then: [{ get: inside }], else: [{ put: '{tenant}0', value: '' }] })],
      ['a fence', () => kv.put(inside, 'value', { fence: { key: '{tenant}0', revision: 1 } })],
      ['watch', () => kv.watch().ready],
      ['watch of one key', () => kv.watch({ key: '{other}/a' }).ready],
    ]
    const run = async ([name, operation]: [string, () => unknown]) => `${name}: ${await codeOf(operation)}`
    const codes = await Promise.all([...refused, ...allowed].map(run))
    expect(codes).to.deep.equal([
      ...refused.map(([name]) => `${name}: NOT_ALLOWED`),
      ...allowed.map(([name]) => `${name}: done`),
    ])
    expect((await node.kv.get('{tenant}0'))?.version).to.equal(1)
  })

  it('cannot administer membership, leadership, jobs or the cluster map', async () => {
    for (const secret of [readerSecret, tenantSecret]) {
      const { cluster, kv } = await client(secret)
      expect(await codeOf(() => cluster.remove('a', { timeoutMs: 5000 }))).to.equal('NOT_ALLOWED')
      expect(await codeOf(() => cluster.transfer(1, 'a', { timeoutMs: 5000 }))).to.equal('NOT_ALLOWED')
      expect(await codeOf(() => kv.get('{tenant}/a'))).to.equal('done')
    }
    const job = (await client(tenantSecret)).mapReduce({
      job: 'any',
      input: fromKv({ prefix: '' }),
      output: toArray(),
    })
    expect(await codeOf(() => job.result())).to.equal('NO_WORKERS')
    expect(node.cluster.nodes().map(({ id }) => id)).to.deep.equal(['a'])
  })

  it('cannot inject a cluster map into a node', async () => {
    const { address } = node.cluster.nodes()[0]!
    const clusterId = Buffer.from(node.status().clusterId, 'hex')
    const transport = tcp({ secret: tenantSecret })
    const messenger = new Messenger({ transport, runtime: systemRuntime, clusterId, nodeId: 'a-friend' })
    closing.push(() => messenger.close())
    await messenger.open()
    const map = decodeClusterMap(await describeSeed(messenger, address))
    const forged = { ...map, epoch: map.epoch + 1, nodes: [...map.nodes, { id: 'evil', address, directoryId: 0 }] }
    const introduction = { nodeId: 'evil', directoryId: 0, address, epoch: forged.epoch, map: encodeClusterMap(forged) }
    await messenger.request(address, 'introduce', encodeIntroduction(introduction))
    expect(node.cluster.nodes().map(({ id }) => id)).to.deep.equal(['a'])
  })
})

for (const thread of threadModes)
  describe(`a cluster under load with thread: ${thread}`, () => {
    it('adopts and then rotates a secret without a failed write', async () => {
      const transports = new Map<string, TcpTransport>()
      const cluster = await TestCluster.open(3, {
        node: { thread },
        transport: (listen) => {
          const transport = tcp({ listen })
          transports.set(listen, transport)
          return transport
        },
      })
      const clientTransport = tcp()
      let client: Node | undefined
      try {
        client = await cluster.openClient({ transport: clientTransport })
        const writers = [client, ...cluster.nodes.values()]
        let isFinished = false
        let writes = 0
        const writing = Promise.all(
          writers.map(async ({ kv }, writer) => {
            while (!isFinished) {
              await kv.put(`key ${writer}`, 'value')
              writes++
            }
          }),
        )
        const next = 'the next secret of all nodes, 32 characters'
        const steps: TcpSecurity[] = [
          { secret, insecureAllowPlain: true },
          { secret },
          { secret: [next, secret] },
          { secret: next },
        ]
        for (const step of steps)
          for (const transport of [...transports.values(), clientTransport]) {
            transport.secure(step)
            const before = writes
            await Promise.race([writing, until(() => writes >= before + 20, 'more writes')])
          }
        isFinished = true
        await writing
        const late = cluster.openClient({ transport: tcp({ secret }), openTimeoutMs: 5000 })
        expect(await codeOf(() => late)).to.equal('UNAUTHENTICATED')
      } finally {
        await client?.close()
        await cluster.close()
      }
    })

    it('ends only the watch of a client that has lost the permission for its keys', () =>
      withSite(async (site) => {
        const transport = tcp({ listen: '127.0.0.1:0', secret, clients: [{ secret: tenantSecret }] })
        const { kv } = await site.open('a', { transport, thread, bootstrap: { groups: 1 } })
        const seeds = [transport.address]
        const client = await openNode({ role: 'client', transport: tcp({ secret: tenantSecret }), seeds })
        site.nodes.set('client', client)
        const [lost, kept] = [client.kv.watch({ prefix: 'other/' }), client.kv.watch({ prefix: 'own/' })]
        await Promise.all([lost.ready, kept.ready])
        transport.secure({ secret, clients: [{ secret: tenantSecret, prefix: 'own/' }] })
        // The poll that is already waiting is served under the earlier permissions.
        const events = kept[Symbol.asyncIterator]()
        for (const key of ['own/1', 'own/2']) await Promise.all([kv.put(key, 'value'), events.next()])
        await kv.put('other/1', 'value')
        expect(await codeOf(() => lost[Symbol.asyncIterator]().next())).to.equal('NOT_ALLOWED')
      }))
  })
