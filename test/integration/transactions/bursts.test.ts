/** The cost of many calls on one key, and their effect on other keys, with whole nodes in simulated time. */
import { AsyncLocalStorage } from 'node:async_hooks'
import { expect } from 'chai'
import { Seams } from '../../../sim/nodes/seams.js'
import type { KeyValue, Store, Transaction } from '../../../src/index.js'
import { OperationSender } from '../../../src/shard/client/operation-sender.js'
import { type Scene, withClient } from '../../shard/client/uplink.js'
import { gate, text } from './support.js'

const numberOf = (entry?: KeyValue) => (entry ? Number(text(entry.value)) : 0)
const next = (entry?: KeyValue) => `${numberOf(entry) + 1}`
const addOne = async (tx: Transaction, key = 'hot') => tx.put(key, next(await tx.get(key)))
const many = <Result>(count: number, call: (at: number) => Promise<Result>) =>
  Promise.all(Array.from({ length: count }, (_, at) => call(at)))

describe('a burst on one key', () => {
  const seams = new Seams()
  let operations = 0
  beforeEach(() =>
    seams.replace(OperationSender, 'send', (send) => {
      return function (this: OperationSender, operation, options) {
        operations++
        return send.call(this, operation, options)
      } as typeof send
    }),
  )
  afterEach(() => seams.remove())

  /** Each kind of call, with the number of operations that it may send. Its function must await `work` first. */
  type Call = (kv: Store, work: () => Promise<unknown>, at: number) => Promise<unknown>
  const transaction =
    (run: (tx: Transaction, at: number) => Promise<unknown>): Call =>
    (kv, work, at) =>
      kv.transaction((tx) => work().then(() => run(tx, at)))
  const calls: Record<string, [number, Call]> = {
    transaction: [5, transaction((tx) => addOne(tx))],
    'transaction that reads a key of its own': [
      12,
      transaction((tx, at) => Promise.all([addOne(tx), tx.get(`own/${at}`)])),
    ],
    'transaction that counts and inserts': [
      7,
      transaction(async (tx, at) => tx.put(`seats/${at}`, `${await tx.count({ prefix: 'seats/' })}`)),
    ],
    'transaction that uses a revision': [
      8,
      transaction(async (tx) => tx.put('hot', `${(await tx.get('hot'))!.revision}`)),
    ],
    update: [5, (kv, work) => kv.update('hot', (entry) => work().then(() => next(entry)))],
    // Each of its two attempts reads the keys, reads whether they expire, and writes.
    updateMany: [6, (kv, work) => kv.updateMany(['hot'], (entries) => work().then(() => entries.map(next)))],
    touch: [5, (kv) => kv.touch('hot', { ttlMs: Number.POSITIVE_INFINITY })],
  }
  for (const [name, [limit, call]] of Object.entries(calls))
    it(`takes a few operations for each ${name}, which runs in its caller's context`, () =>
      withClient(async ({ kv, cluster }) => {
        const context = new AsyncLocalStorage<number>()
        let [runs, foreignRuns] = [0, 0]
        const work = (at: number) => () => {
          runs++
          if (context.getStore() !== at) foreignRuns++
          return cluster.runtime.sleep(20)
        }
        await kv.put('hot', '0')
        operations = 0
        await many(100, (at) => context.run(at, call, kv, work(at), at)).finally(() => context.disable())
        expect(operations / 100).to.be.at.most(limit)
        expect(runs / 100).to.be.at.most(3)
        expect(foreignRuns).to.equal(0)
      }, 'a'))

  it('refuses the updates that follow a TTL in their shared commit, which the store does not have yet', () =>
    withClient(async ({ kv }) => {
      await kv.put('hot', '0')
      const update = (at: number) =>
        kv.update('hot', next, at === 20 ? { ttlMs: 60_000 } : {}).catch(({ code }) => code)
      const outcomes = await many(40, update)
      expect(outcomes).to.include('EXPIRY_REQUIRED')
      expect(await kv.get('hot')).to.deep.equal(outcomes[20])
    }, 'a'))

  it('needs no request to learn that an updated key is permanent', () =>
    withClient(async ({ kv }) => {
      await kv.put('hot', '0')
      operations = 0
      await kv.update('hot', next)
      expect(operations).to.equal(2)
    }, 'a'))

  it('shares commits although the calls wait long for admission and for their reads', () =>
    withClient(async ({ kv, cluster, timed }) => {
      cluster.network.cut('a', 'client')
      const burst = many(1000, () => kv.transaction(addOne))
      await cluster.runtime.sleep(300)
      cluster.network.heal()
      expect(await timed(burst)).to.be.below(3000)
      expect(numberOf(await kv.get('hot'))).to.equal(1000)
    }, 'a'))

  it('shares commits although the calls wait long for the node to join its cluster', () =>
    withClient(async ({ kv, cluster, timed }) => {
      const joining = new Seams()
      joining.replaceGetter(OperationSender, 'isPaused', () => true)
      const burst = many(1000, () => kv.transaction(addOne))
      await cluster.runtime.sleep(300).finally(() => joining.remove())
      operations = 0
      expect(await timed(burst)).to.be.below(3000)
      expect(operations).to.be.below(4 * 1000)
      expect(numberOf(await kv.get('hot'))).to.equal(1000)
    }, 'a'))

  it('shares commits although its calls keep the event loop busy', () =>
    withClient(async ({ kv, cluster: { runtime } }) => {
      const nowMs = runtime.nowMs.bind(runtime)
      let busyMs = 0
      runtime.nowMs = () => nowMs() + busyMs
      operations = 0
      await many(60, () =>
        kv.transaction(async (tx) => {
          await addOne(tx)
          busyMs += 10
        }),
      )
      // A call that commits alone would also reserve, read again and release.
      expect(operations).to.be.below(4 * 60)
    }, 'a'))

  for (const workMs of [100, 400])
    it(`commits the functions of ${workMs} ms that fit into the timeout, and rejects the others then`, () =>
      withClient(async ({ kv, cluster, timed }) => {
        const call = () => kv.transaction((tx) => addOne(tx).then(() => cluster.runtime.sleep(workMs)))
        operations = 0
        const burst = many(300, () =>
          call().catch(({ code }) => expect(code).to.be.oneOf(['CONFLICT', 'OUTCOME_UNKNOWN'])),
        )
        expect(await timed(burst)).to.be.below(10_100)
        expect(operations).to.be.below(4 * 300)
        expect(numberOf(await kv.get('hot'))).to.be.above(7500 / workMs)
      }, 'a'))

  it('sends one commit after a round has stopped a function that uses a revision', () =>
    withClient(async ({ kv }) => {
      let runs = 0
      await many(50, () => kv.transaction(async (tx) => tx.put('hot', `${runs++} ${(await tx.get('hot'))?.revision}`)))
      expect(runs).to.be.at.most(3 * 50)
    }, 'a'))

  it('does not starve a slower update of another process', () =>
    withClient(async ({ kv, cluster }) => {
      let [runs, isRunning] = [0, true]
      const loops = many(4, async () => {
        while (isRunning) await kv.transaction(addOne)
      })
      await cluster.node('a').kv.update('hot', async (entry) => {
        isRunning = ++runs < 10
        await cluster.runtime.sleep(50)
        return next(entry)
      })
      isRunning = false
      await loops
      expect(runs).to.be.at.most(6)
    }, 'a'))

  it('passes a function that commits alone and hangs in its turn', () =>
    withClient(async ({ kv }) => {
      const hanging = gate()
      let [runs, commits] = [0, 0]
      const run = async (tx: Transaction) => {
        tx.put('seats/last', `${await tx.count({ prefix: 'seats/' })}`)
        if (++runs === 6) await hanging.opened
      }
      await many(5, () => kv.transaction(run).then(() => ++commits === 4 && hanging.open()))
    }, 'a'))
})

describe('a transaction over many contended keys', () => {
  const keys = [...'0123456789']

  /** Keeps a backlog on each key, and returns the rate of the last key during `disturb`, relative to before. */
  async function relativeRate(
    scene: Scene,
    lastWorkMs: number,
    disturb: (rate: () => Promise<number>) => Promise<number>,
  ) {
    const { runtime } = scene.cluster
    let [commits, isRunning] = [0, true]
    const loops = many(8 * keys.length, async (at) => {
      const key = keys[at % keys.length]!
      const isLast = key === keys.at(-1)
      // A wide transaction joins the oldest queue, which must be a slow one.
      if (isLast) await runtime.sleep(300)
      while (isRunning) {
        await scene.kv.transaction((tx) => addOne(tx, key).then(() => runtime.sleep(isLast ? lastWorkMs : 200)))
        if (isLast) commits++
      }
    })
    const rate = async () => {
      commits = 0
      await runtime.sleep(2000)
      return commits
    }
    const before = await rate()
    const after = await disturb(rate)
    isRunning = false
    await loops
    return after / before
  }
  const restock = ({ kv }: Scene) => kv.transaction((tx) => Promise.all(keys.map((key) => addOne(tx, key))))

  it('does not tie a quick key to slow ones for long', () =>
    withClient(async (scene) => {
      const rate = await relativeRate(scene, 10, async (measure) => {
        await restock(scene)
        await scene.cluster.runtime.sleep(1000)
        return measure()
      })
      expect(rate).to.be.above(0.7)
    }, 'a'))

  it('lets their functions run side by side, even if it is repeated constantly', () =>
    withClient(async (scene) => {
      const rate = await relativeRate(scene, 200, async (measure) => {
        let commits: number | undefined
        const measuring = measure().then(async () => {
          commits = await measure()
        })
        while (commits === undefined) await restock(scene)
        await measuring
        return commits
      })
      expect(rate).to.be.above(0.6)
    }, 'a'))
})
