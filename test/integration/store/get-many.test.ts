/** Tests that `getMany` sees one point in time. The keys are in two groups, unless a test says otherwise. */
import { join } from 'node:path'
import { expect } from 'chai'
import { Seams } from '../../../sim/nodes/seams.js'
import { type KeyValue, type Node, openLocal, type Store } from '../../../src/index.js'
import { getEach } from '../../../src/kv/partitions.js'
import { OperationSender } from '../../../src/shard/client/operation-sender.js'
import { ClusterSnapshots } from '../../../src/shard/client/pins/cluster-snapshots.js'
import { TransactionRequests } from '../../../src/shard/client/transactions/requests.js'
import { tcp } from '../../../src/transport/tcp.js'
import { TestCluster } from '../../support/cluster.js'

const keysOf = (prefix: string, length = 20) => Array.from({ length }, (_, at) => `${prefix}${at}`)
const versionsOf = (entries: (KeyValue | undefined)[]) => [...new Set(entries.map((entry) => entry?.version))]
const writeAll = (kv: Store, keys: string[], value: string | Buffer = '') =>
  kv.transaction((tx) => {
    for (const key of keys) tx.put(key, value)
  })

describe('getMany', () => {
  const seams = new Seams()
  const secret = 'nodes'.padEnd(32, '.')
  const readerSecret = 'reader'.padEnd(32, '.')
  let cluster: TestCluster
  let reader: Node
  let kv: Store
  let counts = { validations: 0, snapshots: 0 }
  /** Runs before each validation. */
  let interfere: (() => Promise<unknown>) | undefined

  before(async () => {
    const clients = [{ secret: readerSecret, readOnly: true, prefix: 'tenant/' }]
    cluster = await TestCluster.open(1, { transport: (listen) => tcp({ listen, secret, clients }) })
    kv = cluster.nodes.get('n1')!.kv
    reader = await cluster.openClient({ transport: tcp({ secret: readerSecret }) })
  })

  beforeEach(() => {
    counts = { validations: 0, snapshots: 0 }
    interfere = undefined
    seams.replace(
      TransactionRequests,
      'validate',
      (validate) =>
        async function (...args) {
          counts.validations++
          await interfere?.()
          return validate.apply(this, args)
        },
    )
    seams.replace(
      ClusterSnapshots,
      'take',
      (take) =>
        function (...args) {
          counts.snapshots++
          return take.apply(this, args)
        },
    )
  })

  afterEach(() => seams.remove())

  after(async () => {
    await reader.close()
    await cluster.close()
  })

  /** Makes the next `getMany` read its first key, and the others only after `between`. */
  function divideNextRead(between: () => Promise<unknown>): void {
    let isDue = true
    seams.replace(
      OperationSender,
      'sendTogether',
      (send) =>
        async function (reads, options) {
          if (!isDue) return send.call(this, reads, options)
          isDue = false
          const first = await send.call(this, reads.slice(0, 1), options)
          await between()
          return [...first, ...(await send.call(this, reads.slice(1), options))]
        },
    )
  }

  async function keysInGroupOf(key: string, keys: string[]): Promise<string[]> {
    const groups = new Map<string, number>()
    for (const each of keys) await kv.get(each, { onPosition: ({ group }) => groups.set(each, group) })
    return keys.filter((each) => groups.get(each) === groups.get(key))
  }

  for (const consistency of ['linearizable', 'lease'] as const)
    for (const [where, prefix] of Object.entries({ 'one shard': '{one}', 'two groups': 'two' }))
      it(`reads again if a transaction commits between its ${consistency} reads in ${where}`, async () => {
        const keys = keysOf(`${prefix}/${consistency}/`)
        for (const version of [1, 2]) {
          divideNextRead(() => writeAll(kv, keys))
          expect(versionsOf(await kv.getMany(keys, { consistency }))).to.deep.equal([version])
        }
        expect(counts.snapshots).to.equal(0)
      })

  it('needs one request for keys in one group, and one more to each group otherwise', async () => {
    const keys = keysOf('quiet/', 200)
    await writeAll(kv, keys.slice(100))
    await kv.getMany(await keysInGroupOf(keys[0]!, keys))
    await kv.getMany(keys, { consistency: 'stale' })
    await getEach(kv, keys, {})
    expect(counts).to.deep.equal({ validations: 0, snapshots: 0 })
    await kv.getMany(keys)
    expect(counts).to.deep.equal({ validations: 2, snapshots: 0 })
  })

  it('needs no snapshot while only one group keeps changing', async () => {
    const keys = keysOf('hot/')
    const hot = await keysInGroupOf(keys[0]!, keys)
    interfere = () => writeAll(kv, hot)
    const entries = await kv.getMany(keys)
    expect(versionsOf(hot.map((key) => entries[keys.indexOf(key)]))).to.have.length(1)
    expect(counts).to.deep.equal({ validations: 3, snapshots: 0 })
  })

  /** Lets every validation fail, so that only a snapshot can end the call. */
  async function expectProgress(writer: Store, reading: Store, keys: string[]): Promise<void> {
    await writeAll(writer, keys)
    interfere = () => writeAll(writer, keys)
    const entries = await reading.getMany([...keys, `${keys[0]}/absent`])
    expect(entries.pop()).to.equal(undefined)
    expect(versionsOf(entries)).to.deep.equal([(await writer.get(keys[0]!))!.version])
    expect(counts.snapshots).to.equal(1)
  }

  it('ends although all its keys keep changing', () => expectProgress(kv, kv, keysOf('busy/')))

  it('ends in the same way for a client that may only read a prefix', () =>
    expectProgress(kv, reader.kv, keysOf('tenant/')))

  it('sees whole transactions while they run beside it', async () => {
    const keys = keysOf('running/')
    let isWriting = true
    const write = async () => {
      for (let round = 0; round < 40; round++) await writeAll(kv, keys)
      isWriting = false
    }
    const read = async () => {
      while (isWriting) expect(versionsOf(await kv.getMany(keys))).to.have.length(1)
    }
    await Promise.all([write(), read(), read()])
  })

  it('sees one state of a local store if the values need several responses', async () => {
    await using store = await openLocal({ location: join(cluster.directory, 'local') })
    const keys = keysOf('large/', 4)
    const value = Buffer.alloc(600_000)
    await writeAll(store.kv, keys, value)
    divideNextRead(() => writeAll(store.kv, keys, value))
    expect(versionsOf(await store.kv.getMany(keys))).to.deep.equal([2])
  })
})
