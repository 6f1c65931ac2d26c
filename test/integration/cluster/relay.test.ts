/** Tests relayed requests over encrypted connections: permissions, revoked credentials and large messages. */
import { randomBytes } from 'node:crypto'
import { expect } from 'chai'
import { Seams } from '../../../sim/nodes/seams.js'
import { StoreSource } from '../../../src/backup/archive/store-source.js'
import type { Node, QuorateError, Store } from '../../../src/index.js'
import { defaultLimits } from '../../../src/protocol/limits.js'
import { RequestKind } from '../../../src/protocol/messages/kv-protocol.js'
import type { KvClient } from '../../../src/shard/client/kv-client.js'
import { DirectChannel } from '../../../src/shard/client/request-channel.js'
import { failureOf, until } from '../../support/conditions.js'
import { ProxiedCluster, patient } from '../../support/proxied-cluster.js'

const secretOf = (name: string) => name.padEnd(32, '.')
const secret = secretOf('nodes')
const shop = { secret: secretOf('shop'), prefix: 'shop/' }
const reader = { secret: secretOf('reader'), readOnly: true }

type Calls = Record<string, (kv: Store, prefix: string, admin: Store) => Promise<unknown>>
const keysIn = (prefix: string) => Array.from({ length: 8 }, (_, at) => `${prefix}${at}`)

const reads: Calls = {
  get: (kv, prefix) => kv.get(prefix),
  staleGet: (kv, prefix) => kv.get(prefix, { consistency: 'stale' }),
  ttl: (kv, prefix) => kv.ttlMs(prefix),
  scan: (kv, prefix) => kv.scan({ prefix })[Symbol.asyncIterator]().next(),
  count: (kv, prefix) => kv.count({ prefix }),
  readingTxn: (kv, prefix) => kv.txn({ then: [{ get: prefix }] }),
  readingTransaction: (kv, prefix) => kv.transaction((tx) => tx.getMany(keysIn(prefix))),
  async snapshot(kv, prefix) {
    await using snapshot = await kv.snapshot({ prefix })
    await snapshot.get(prefix)
  },
  async watch(kv, prefix, admin) {
    const watch = kv.watch({ prefix })
    await watch.ready
    await admin.put(prefix, 'watched')
    for await (const { type } of watch) if (type === 'put') break
  },
}

const writes: Calls = {
  put: (kv, prefix) => kv.put(prefix, 'value'),
  delete: (kv, prefix) => kv.delete(prefix),
  increment: (kv, prefix) => kv.increment(`${prefix}counter`),
  txn: (kv, prefix) => kv.txn({ then: [{ put: prefix, value: 'value' }] }),
  lease: (kv, prefix) => kv.put(`${prefix}leased`, '', { lease: kv.lease({ ttlMs: 600_000 }) }),
  transaction: (kv, prefix) => kv.transaction((tx) => keysIn(prefix).map((key) => tx.put(key, 'value'))),
  contendedTransaction(kv, prefix, admin) {
    let attempts = 0
    return kv.transaction(async (tx) => {
      await tx.get(prefix)
      if (attempts++ < 2) await admin.put(prefix, 'conflict')
      tx.put(prefix, 'value')
    })
  },
}

/** Returns the names of the calls that succeed. All others must fail with `NOT_ALLOWED`. */
async function allowedCalls({ kv }: Node, prefix: string, admin: Node): Promise<string[]> {
  const allowed: string[] = []
  for (const [name, call] of Object.entries({ ...reads, ...writes })) {
    const failure = await failureOf(call(kv, prefix, admin.kv))
    if (failure === undefined) allowed.push(name)
    else expect((failure as QuorateError).code, `${name}: ${failure}`).to.equal('NOT_ALLOWED')
  }
  return allowed
}

/** Sends an archiver's request, which no public method of a client does. */
const holdHistory = ({ kv }: Node) =>
  new StoreSource((kv.backend as KvClient).requestContext, new AbortController().signal).hold(1, null)

/** Runs a test in which `a` holds all data, and `b` can relay. */
function withMembers(test: (cluster: ProxiedCluster, a: Node, b: Node) => Promise<void>): Promise<void> {
  const start = async (cluster: ProxiedCluster) => {
    const [a, b] = await cluster.startWithOneHolder()
    await test(cluster, a!, b!)
  }
  return ProxiedCluster.run(['a', 'b'], start, { secret, clients: [shop, reader] })
}

describe('requests through a relay', () => {
  const seams = new Seams()
  afterEach(() => seams.remove())

  it('have the same permissions as direct ones, for every kind of request', () =>
    withMembers(async (cluster, a, b) => {
      const tenant = await cluster.openClient({ secret: shop.secret })
      const readOnly = await cluster.openClient({ secret: reader.secret })
      const unrestricted = await cluster.openClient({ secret })
      const check = async () => {
        expect(await allowedCalls(tenant, 'shop/', a)).to.deep.equal(Object.keys({ ...reads, ...writes }))
        expect(await allowedCalls(tenant, 'other/', a)).to.deep.equal([])
        expect(await allowedCalls(readOnly, 'other/', a)).to.deep.equal(Object.keys(reads))
        await holdHistory(unrestricted)
        for (const client of [tenant, readOnly])
          expect(await failureOf(holdHistory(client))).to.have.property('code', 'NOT_ALLOWED')
        // These two share a request.
        const puts = await Promise.allSettled(['other/{tag}', 'shop/{tag}'].map((key) => tenant.kv.put(key, '')))
        expect(puts.map(({ status }) => status)).to.deep.equal(['rejected', 'fulfilled'])
        expect(await a.kv.count({ prefix: 'other/' }), 'only the key of the member').to.equal(1)
      }
      await check()

      cluster.silence('a')
      const kinds = new Set<RequestKind>([RequestKind.time])
      seams.replace(DirectChannel, 'send', (send) => {
        return function (target, head, payload) {
          kinds.add(head.kind)
          send.call(this, target, head, payload)
        }
      })
      await check()
      expect([...kinds]).to.have.members(Object.values(RequestKind))
      expect(b.status().relayRequests!.forwarded).to.be.above(20)
      expect(String((await a.kv.get('shop/counter'))?.value)).to.equal('2')
    }))

  it("follow the relay's credentials and permissions as they change", () =>
    withMembers(async (cluster, a) => {
      const [target, relay] = [cluster.transports.get('a')!, cluster.transports.get('b')!]
      const client = await cluster.openClient({ secret: shop.secret })
      const { kv } = client
      const codeOfPut = async (key: string) =>
        ((await failureOf(kv.put(key, '', { timeoutMs: 1000 }))) as QuorateError | undefined)?.code
      const expectNoAccess = async () => {
        await until(async () => (await codeOfPut('shop/tea/early')) !== undefined, 'the revocation')
        expect(await codeOfPut('shop/tea/late')).to.be.oneOf(['TIMEOUT', 'OUTCOME_UNKNOWN', 'UNAUTHENTICATED'])
        expect(await a.kv.get('shop/tea/late')).to.equal(undefined)
      }
      await kv.put('shop/coffee', '')

      target.secure({ secret })
      await until(() => client.status().brokenLinks![0]?.relay === 'b', 'a relay')
      await kv.put('shop/coffee', '')
      const watch = kv.watch({ prefix: 'shop/milk' })
      await watch.ready
      const watchFailure = failureOf(watch[Symbol.asyncIterator]().next())

      relay.secure({ secret, clients: [{ ...shop, prefix: 'shop/tea/' }] })
      await until(async () => (await codeOfPut('shop/coffee')) === 'NOT_ALLOWED', 'the narrower prefix')
      expect(await watchFailure).to.have.property('code', 'NOT_ALLOWED')
      await kv.put('shop/tea/green', '')

      relay.secure({ secret })
      await expectNoAccess()
      relay.secure({ secret, clients: [shop] })
      await kv.delete('shop/tea/late')

      // The target no longer accepts the relay itself.
      target.secure({ secret: secretOf('next') })
      await expectNoAccess()
    }))

  it('carry the largest values for clients that open while their link is refused', () =>
    withMembers(async (cluster) => {
      await cluster.refuse('a')
      // Together, they may have more bytes in flight than the relay accepts.
      const clients = await Promise.all([0, 1, 2].map(() => cluster.openClient({ secret: shop.secret })))
      await Promise.all(clients.map((client) => client.ready(patient)))
      const { kv } = clients[0]!
      const keys = Array.from({ length: 24 }, (_, at) => `shop/${10 + at}`)
      const values = keys.map(() => randomBytes(defaultLimits.maxValueBytes))
      await Promise.all(keys.map((key, at) => clients[at % clients.length]!.kv.put(key, values[at]!)))
      const scanned = []
      for await (const entry of kv.scan({ prefix: 'shop/' })) scanned.push(entry)
      for (const entries of [scanned, await kv.getMany(keys)]) {
        const found = entries.map((entry, at) => [entry!.version, values[at]!.equals(entry!.value)])
        expect(found).to.deep.equal(keys.map(() => [1, true]))
      }
    }))
})
