/** `tx.sum` has the effects of `tx.increment` on every store, and transactions that share a counter run once. */
import { mkdtemp, rm } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { expect } from 'chai'
import { Seams } from '../../../sim/nodes/seams.js'
import { systemRuntime } from '../../../src/base/runtime.js'
import { ConditionFailedError, openLocal, type Store, type Transaction } from '../../../src/index.js'
import { StepAction } from '../../../src/protocol/entries/commit-step.js'
import { Queue } from '../../../src/queue/index.js'
import { TransactionRequests } from '../../../src/shard/client/transactions/requests.js'
import { ModelKV, openMemory } from '../../../src/testing/index.js'
import { type SimulatedCluster, withSimulatedCluster } from '../../cluster/check/support.js'
import { TestCluster } from '../../support/cluster.js'
import { fc } from '../../support/fast-check.js'
import { sized } from '../../support/thorough.js'
import { collect, failureOf, gate, text } from './support.js'

const largest = 2n ** 63n - 1n
const many = <Result>(count: number, call: (at: number) => Promise<Result>) =>
  Promise.all(Array.from({ length: count }, (_, at) => call(at)))
const textIn = async (kv: Pick<Transaction, 'get'>, key: string) => {
  const entry = await kv.get(key)
  return entry && text(entry.value)
}

const stores: Record<string, (cleanups: AsyncDisposableStack) => Promise<Store>> = {
  'a cluster': async (cleanups) => {
    const cluster = await TestCluster.open(3, { bootstrap: { groups: 3, shards: 12 } })
    cleanups.defer(() => cluster.close())
    return cleanups.use(await cluster.openClient()).kv
  },
  'a local store': async (cleanups) => {
    const location = await mkdtemp(join(tmpdir(), 'quorate-test-'))
    cleanups.defer(() => rm(location, { recursive: true }))
    return cleanups.use(await openLocal({ location })).kv
  },
  'a store in memory': async (cleanups) => cleanups.use(await openMemory()).kv,
  'the model': async () => new ModelKV({ runtime: systemRuntime }),
}

for (const [name, open] of Object.entries(stores))
  describe(`a sum on ${name}`, () => {
    const cleanups = new AsyncDisposableStack()
    let kv: Store
    let [tests, p] = [0, '']
    const stored = async (from: Pick<Transaction, 'scan'> = kv, reverse = false) =>
      (await collect(from.scan({ prefix: p, reverse }))).map(
        ({ key, value }) => `${text(key).slice(p.length)}=${text(value)}`,
      )
    before(async () => {
      kv = await open(cleanups)
    })
    beforeEach(() => {
      p = `test ${tests++}/`
    })
    after(() => cleanups.disposeAsync())

    for (const [where, tag] of [
      ['one shard', '{shop}'],
      ['all shards', ''],
    ])
      it(`lets 240 transactions in ${where} share a counter, and runs each once`, async () => {
        let runs = 0
        await many(240, (at) =>
          kv.transaction(
            async (tx) => {
              runs++
              if (!(await tx.get(`${p}${tag}${at}`))) tx.put(`${p}${tag}${at}`, '')
              tx.sum(`${p}${tag}total`, at)
            },
            { timeoutMs: 60_000 },
          ),
        )
        expect([runs, await kv.count({ prefix: p })]).to.deep.equal([240, 241])
        const { value, version } = (await kv.get(`${p}${tag}total`))!
        expect([text(value), version]).to.deep.equal([`${(239 * 240) / 2}`, 240])
      })

    it('has the results of `increment` among puts, deletes and reads', async () => {
      const kinds = [
        'add',
        'add',
        'add',
        'increment',
        'put',
        'delete',
        'get',
        'scan',
        'reverse',
        'keys',
        'count',
      ] as const
      const step = fc.tuple(fc.constantFrom(...kinds), fc.constantFrom(...'abcd'), fc.integer({ min: -9, max: 9 }))
      const property = fc.property(fc.array(fc.array(step, { maxLength: 6 }), { maxLength: 3 }), async (programs) => {
        const resultsWith = async (add: 'sum' | 'increment') => {
          p = `test ${tests++}/`
          await Promise.all([kv.put(`${p}a`, '100'), kv.put(`${p}c`, '-300')])
          const results: unknown[] = []
          for (const steps of programs) {
            const seen = await kv.transaction(async (tx) => {
              const seen: unknown[] = []
              for (const [kind, key, by] of steps) {
                const calls = {
                  add: async () => void (await tx[add](p + key, by)),
                  increment: () => tx.increment(p + key, by),
                  put: () => tx.put(p + key, `${by}`),
                  delete: () => tx.delete(p + key),
                  get: () => textIn(tx, p + key),
                  scan: () => stored(tx),
                  reverse: () => stored(tx, true),
                  keys: async () => (await collect(tx.keys({ prefix: p, limit: 2 }))).map((each) => each.at(-1)),
                  count: () => tx.count({ prefix: p }),
                }
                seen.push(await calls[kind]())
              }
              return seen
            })
            results.push(
              seen,
              await stored(),
              (await collect(kv.scan({ prefix: p }))).map(({ version }) => version),
            )
          }
          return results
        }
        expect(await resultsWith('sum')).to.deep.equal(await resultsWith('increment'))
      })
      await fc.assert(property, { numRuns: sized(25, 200) })
    })

    it('shows a read only the sums before it', async () => {
      await kv.put(`${p}n`, '10')
      const seen = await kv.transaction((tx) => {
        tx.sum(`${p}n`, 1)
        const read = textIn(tx, `${p}n`)
        tx.sum(`${p}n`, 2)
        return read
      })
      expect([seen, await stored()]).to.deep.equal(['11', ['n=13']])
    })

    const reads: Record<string, (tx: Transaction) => Promise<unknown>> = {
      read: (tx) => tx.get(`${p}n`),
      counted: (tx) => tx.count({ prefix: p }),
    }
    for (const [how, read] of Object.entries(reads))
      it(`runs again if the counter that it has ${how} changes`, async () => {
        let runs = 0
        await kv.transaction(async (tx) => {
          await read(tx)
          tx.sum(`${p}n`, 1)
          if (++runs === 1) await kv.increment(`${p}n`, 10)
        })
        expect([runs, await stored()]).to.deep.equal([2, ['n=11']])
      })

    it('keeps the expiry of a counter, and gives its own only to a new one', async () => {
      const lease = kv.lease({ ttlMs: 600_000 })
      await Promise.all([
        kv.put(`${p}ttl`, '1', { ttlMs: 500_000 }),
        kv.put(`${p}leased`, '1', { lease }),
        kv.put(`${p}permanent`, '1'),
        kv.put(`${p}deleted`, '1', { ttlMs: 500_000 }),
      ])
      await kv.transaction((tx) => {
        tx.delete(`${p}deleted`)
        tx.put(`${p}put`, '1', { ttlMs: 500_000 })
        for (const key of ['ttl', 'leased', 'permanent', 'deleted', 'put', 'new'])
          tx.sum(p + key, 1, { ttlMs: 100_000 })
        tx.sum(`${p}new`, 1, { ttlMs: 900_000 })
        tx.sum(`${p}new leased`, 1, { lease })
      })
      for (const key of ['ttl', 'put']) expect(await kv.ttlMs(p + key), key).to.be.within(400_000, 500_000)
      for (const key of ['new', 'deleted']) expect(await kv.ttlMs(p + key), key).to.be.within(1, 100_000)
      expect(await kv.ttlMs(`${p}permanent`)).to.equal(Number.POSITIVE_INFINITY)
      expect(await kv.count({ prefix: p })).to.equal(7)
      await lease.revoke()
      expect(await stored()).to.deep.equal(['deleted=1', 'new=2', 'permanent=2', 'put=2', 'ttl=2'])
    })

    it('fails the whole transaction with the error of `increment`, wherever the counter is', async () => {
      const cases = [
        ['five', 1n, 'NOT_A_NUMBER'],
        [`${largest}`, 1n, 'NUMBER_OUT_OF_RANGE'],
        ['-2', -largest, 'NUMBER_OUT_OF_RANGE'],
      ] as const
      for (const [at, [value, by, code]] of [...cases, ...cases].entries()) {
        const key = `${p}bad ${at}`
        const { revision } = await kv.put(key, value)
        const error = await failureOf(kv.transaction((tx) => [tx.sum(`${p}good`, 1), tx.sum(key, by)]))
        expect(error).to.be.instanceOf(ConditionFailedError).and.include({ code, actualRevision: revision })
        expect(error.message).to.include(`"${key}"`)
        expect(await textIn(kv, key)).to.equal(value)
      }
      const afterPut = kv.transaction((tx) => [tx.put(`${p}good`, 'five'), tx.sum(`${p}good`, 1)])
      expect((await failureOf(afterPut)).code).to.equal('NOT_A_NUMBER')
      expect(await kv.get(`${p}good`)).to.equal(undefined)
    })

    it('reports no error that follows from an outdated read', async () => {
      await Promise.all([kv.put(`${p}pointer`, 'old'), kv.put(`${p}old`, '1')])
      let runs = 0
      await kv.transaction(async (tx) => {
        tx.sum(p + (await textIn(tx, `${p}pointer`)), 1)
        if (++runs === 1)
          await kv.transaction((other) => [other.put(`${p}pointer`, 'new'), other.put(`${p}old`, 'gone')])
      })
      expect(await stored()).to.deep.equal(['new=1', 'old=gone', 'pointer=new'])
    })

    it('is exact up to 64 bits, even if its amounts together are larger', async () => {
      await kv.put(`${p}n`, `${-largest}`)
      const twice = () => kv.transaction((tx) => [tx.sum(`${p}n`, largest), tx.sum(`${p}n`, largest)])
      await twice()
      await kv.transaction((tx) => tx.sum(`${p}n`, -1))
      expect((await failureOf(twice())).code).to.equal('NUMBER_OUT_OF_RANGE')
      expect(await stored()).to.deep.equal([`n=${largest - 1n}`])
    })

    it('refuses a bad amount, a read-only transaction and a late call', async () => {
      for (const by of [undefined, null, 0.5, Number.NaN, '1', 2 ** 53, largest + 1n])
        expect((await failureOf(kv.transaction((tx) => tx.sum(`${p}n`, by as never)))).message).to.include('`by`')
      expect((await failureOf(kv.transaction((tx) => tx.sum(`${p}n`, 1), { readOnly: true }))).code).to.equal(
        'READ_ONLY',
      )
      const [ended] = await kv.transaction((tx) => [tx])
      expect(() => ended!.sum(`${p}n`, 1)).to.throw(/has ended/)
      expect(await stored()).to.deep.equal([])
    })

    it('adds through a view, whose mirror gets the result', async () => {
      const sales = kv.view<number>(p).withKeyParts<[string, number]>()
      await sales.put(['ada', 2027], 40)
      await using mirror = await sales.mirror()
      await sales.transaction((within) => within.sum(['ada', 2027], 2))
      await kv.transaction((tx) => tx.view(sales).sum(['bob', 2027], -1n))
      await mirror.sync()
      expect([mirror.get(['ada', 2027]), mirror.get(['bob', 2027])]).to.deep.equal([42, -1])
    })

    it('can bypass neither a codec nor an index', async () => {
      const packed = kv.view<number>(p, 'msgpack')
      expect((await failureOf(packed.transaction((tx) => tx.sum('n', 1)))).message).to.include('cannot `sum`')
      const bytes = kv.view<number>(p, { encode: (value) => Uint8Array.of(value), decode: ([value]) => value! })
      expect((await failureOf(bytes.transaction((tx) => tx.sum('n', 1)))).message).to.include('cannot `sum`')
      expect((await failureOf(bytes.increment('n'))).message).to.include('cannot `increment`')
      const indexed = kv.view<number>(p).withIndex('value', (value) => value)
      await indexed.put('n', 1)
      expect((await failureOf(indexed.transaction((tx) => tx.sum('n', 1)))).message).to.include('with an index')
      expect((await failureOf(kv.transaction((tx) => tx.sum(`${p}n`, 1)))).code).to.equal('INDEX_MISMATCH')
      expect(await stored()).to.deep.equal(['n=1'])
    })

    it('is refused as an increment that a later write would overtake', async () => {
      await kv.put(`${p}n`, '10')
      for (const write of [(tx: Transaction) => tx.put(`${p}n`, '100'), (tx: Transaction) => tx.delete(`${p}n`)]) {
        const overtaken = kv.transaction((tx) => {
          void tx.increment(`${p}n`, 2)
          write(tx)
        })
        expect((await failureOf(overtaken)).message).to.include('await it before you write the key')
      }
      expect(await stored()).to.deep.equal(['n=10'])
    })

    it('counts the jobs of a queue in the transactions that complete them', async () => {
      const queue = new Queue<number>(kv, `jobs-${tests}`)
      const done = gate()
      let completed = 0
      await using _worker = queue.work(
        async ({ data }, { complete }) => {
          await complete((tx) => tx.sum(`${p}n`, data))
          if (++completed === 10) done.open()
        },
        { concurrency: 10 },
      )
      await many(10, (at) => queue.add(at))
      await done.opened
      expect(await stored()).to.deep.equal(['n=45'])
    })
  })

describe('sums in a cluster of two groups', () => {
  const seams = new Seams()
  afterEach(() => seams.remove())

  interface Scene {
    cluster: SimulatedCluster
    clients: [Store, Store]
    /** A tag in each group. */
    tags: [string, string]
    /** Runs a transaction in one of the clients, and counts its runs. */
    transact(at: number, run: (tx: Transaction) => unknown): Promise<unknown>
    counts: { runs: number; commits: number; prepares: number }
  }

  function withScene(run: (scene: Scene) => Promise<void>) {
    const scenario = async (cluster: SimulatedCluster) => {
      const clients: Scene['clients'] = [(await cluster.openClient()).kv, (await cluster.openClient()).kv]
      const tags = await many(20, async (at) => ({ at, ...(await cluster.node('a').cluster.explain(`{${at}}`)) }))
      const tagIn = (wanted: number) => `{${tags.find(({ group }) => group === wanted)!.at}}`
      await cluster.runtime.sleep(5000)
      const counts = { runs: 0, commits: 0, prepares: 0 }
      seams.replace(TransactionRequests, 'step', (send) => {
        return function (shard, step, options) {
          if (step.action === StepAction.commit) counts.commits++
          if (step.action === StepAction.prepare) counts.prepares++
          return send.call(this, shard, step, options)
        }
      })
      const transact: Scene['transact'] = (at, run) =>
        clients[at % 2]!.transaction(
          (tx) => {
            counts.runs++
            return run(tx)
          },
          { timeoutMs: 60_000 },
        )
      await run({ cluster, clients, tags: [tagIn(1), tagIn(2)], transact, counts })
    }
    return withSimulatedCluster('abc', scenario, { groups: 2 })
  }

  it('commit in the group of their counter, and so take no lock on it', () =>
    withScene(async ({ clients, tags: [one, other], transact, counts }) => {
      await many(240, (at) => transact(at, (tx) => [tx.put(`${other}${at}`, ''), tx.sum(one, 1)]))
      expect(counts).to.deep.equal({ runs: 240, commits: 240, prepares: 240 })
      expect(await textIn(clients[0], one)).to.equal('240')
    }))

  it('repeat only their commits if they lock counters of both groups, in any order', () =>
    withScene(async ({ clients, tags, transact, counts }) => {
      await many(60, (at) => transact(at, (tx) => (at % 3 ? tags : tags.toReversed()).map((key) => tx.sum(key, 1))))
      expect(counts.runs).to.equal(60)
      expect(counts.prepares).to.be.within(61, 4 * 60)
      for (const key of tags) expect(await textIn(clients[0], key)).to.equal('60')
    }))

  it('let a reader of their counter through, and then commit side by side again', () =>
    withScene(async ({ cluster: { runtime }, clients, tags: [counter], transact, counts }) => {
      let [sums, isStopped] = [0, false]
      const loops = many(20, async (at) => {
        for (; !isStopped; sums++) await transact(at, (tx) => tx.sum(counter, 1))
      })
      const sumsIn100Ms = async (before = sums) => runtime.sleep(100).then(() => sums - before)
      const undisturbed = await sumsIn100Ms()
      let readerRuns = 0
      await clients[0].transaction(async (tx) => {
        readerRuns++
        await tx.increment(counter, 1_000_000)
        await runtime.sleep(50)
      })
      await runtime.sleep(50)
      const afterwards = await sumsIn100Ms()
      isStopped = true
      await loops
      expect(readerRuns).to.be.within(2, 4)
      expect(afterwards).to.be.above(undisturbed / 2)
      expect(counts.commits).to.be.above(sums + readerRuns)
      expect([counts.runs, await textIn(clients[0], counter)]).to.deep.equal([sums, `${1_000_000 + sums}`])
    }))

  it('pass a waiting sum, unless they would lock its counter', () =>
    withScene(async ({ clients: [kv], tags: [counter, other] }) => {
      let requests: TransactionRequests
      seams.replace(TransactionRequests, 'read', (read) => {
        return function (key, options) {
          requests = this
          return read.call(this, key, options)
        }
      })
      await kv.transaction((tx) => tx.get(counter))
      const access = { reads: [], writes: [{ name: counter, isSum: true }], ranges: [] }
      const head = { shards: [requests!.shardOf(counter)], ticket: { number: 1, owner: '\0'.repeat(16) } }
      await requests!.reserve(1, { ...head, ...access, version: 1, holdMs: 5000 }, {})
      const add = (...keys: string[]) => kv.transaction((tx) => keys.map((key) => tx.sum(key, 1)), { timeoutMs: 300 })
      await add(counter, other)
      const { code, message } = await failureOf(add(other, counter))
      expect([code, message.includes(`"${counter}"`)]).to.deep.equal(['CONFLICT', true])
    }))

  it('keep transactions on a hot key in shared commits, which predict no counter', () =>
    withScene(async ({ cluster: { runtime }, clients, tags: [tag], transact }) => {
      await clients[0].put(`${tag}sold`, '1000')
      const sell = (tx: Transaction) => [tx.increment(`${tag}stock`, -1), tx.sum(`${tag}sold`, 1)]
      const [startMs, seen] = [runtime.nowMs(), new Set<number>()]
      const look = async (tx: Transaction) => {
        await tx.increment(`${tag}stock`, 0)
        seen.add(Number(await textIn(tx, `${tag}sold`)))
      }
      await many(100, (at) => transact(0, at === 50 ? look : sell))
      // Commits one after another would take over a second of simulated time.
      expect(runtime.nowMs() - startMs).to.be.below(400)
      expect(Math.min(...seen)).to.be.at.least(1000)
      expect([await textIn(clients[0], `${tag}stock`), await textIn(clients[0], `${tag}sold`)]).to.deep.equal([
        '-99',
        '1099',
      ])
    }))

  it('are applied once although requests and replies are lost and repeated', () =>
    withScene(async ({ cluster, clients, tags, transact }) => {
      cluster.network.setFaults({ dropProbability: 0.1, repeatProbability: 0.3, minDelayMs: 1, maxDelayMs: 20 })
      await many(4, async (at) => {
        for (let count = 0; count < 10; count++)
          await transact(at, (tx) => tags.slice(0, at === 0 ? 2 : 1).map((key) => tx.sum(key, 1)))
      })
      expect([await textIn(clients[0], tags[0]), await textIn(clients[0], tags[1])]).to.deep.equal(['40', '10'])
    }))
})
