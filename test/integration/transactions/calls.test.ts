/** The calls of `kv.transaction()` behave the same on a node, a client, a local store and the model. */

import { mkdtemp, rm } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { expect } from 'chai'
import { systemRuntime } from '../../../src/base/runtime.js'
import { openLocal, type Store, type Transaction } from '../../../src/index.js'
import { ModelKV } from '../../../src/testing/index.js'
import { TestCluster } from '../../support/cluster.js'
import { until } from '../../support/conditions.js'
import { fc } from '../../support/fast-check.js'
import { sized } from '../../support/thorough.js'
import { collect, failureOf, gate, text } from './support.js'

const limits = { maxBatchOperations: 400, maxBatchBytes: 100_000 }
let cluster: TestCluster
let cleanups: (() => Promise<unknown>)[] = []

const stores: Record<string, () => Promise<Store>> = {
  'a node': async () => cluster.nodes.get('n1')!.kv,
  'a client': async () => {
    const client = await cluster.openClient({ limits })
    cleanups.push(() => client.close())
    return client.kv
  },
  'a local store': async () => {
    const location = await mkdtemp(join(tmpdir(), 'quorate-test-'))
    const store = await openLocal({ location, limits })
    cleanups.push(() => store.close().then(() => rm(location, { recursive: true })))
    return store.kv
  },
  'the model': async () => new ModelKV({ runtime: systemRuntime, ...limits }),
}

describe('transaction', () => {
  before(async () => {
    cluster = await TestCluster.open(3, { bootstrap: { groups: 3, shards: 12 }, node: { limits } })
    cleanups = [() => cluster.close()]
  })
  after(async () => {
    for (const cleanup of cleanups.reverse()) await cleanup()
  })

  it('names the group that a read was waiting for when it times out', async () => {
    const single = await TestCluster.open(1)
    cleanups.push(() => single.close())
    await using client = await single.openClient()
    await client.kv.transaction((tx) => tx.put('key', 'value'))
    await single.stop('n1')
    const { code, message } = await failureOf(client.kv.transaction((tx) => tx.get('key'), { timeoutMs: 500 }))
    expect(code).to.equal('TIMEOUT')
    expect(message).to.match(/group \d.*n1/)
  })

  let tests = 0
  for (const [name, open] of Object.entries(stores)) {
    describe(`on ${name}`, () => {
      let kv: Store
      let p: string
      const keysOf = (count: number) => Array.from({ length: count }, (_, at) => `${p}${String(at).padStart(2, '0')}`)
      const stored = async () =>
        (await collect(kv.scan({ prefix: p }))).map(({ key, value }) => `${text(key).slice(p.length)}=${text(value)}`)
      before(async () => {
        kv = await open()
      })
      beforeEach(() => {
        p = `test ${tests++}/`
      })

      it('writes and deletes keys of any shards, and resolves to the result of the function', async () => {
        await kv.put(`${p}old`, 'x')
        const result = await kv.transaction((tx) => {
          for (const key of keysOf(20)) tx.put(key, 'new')
          tx.delete(`${p}old`)
          tx.delete(`${p}absent`)
          return 'result'
        })
        expect(result).to.equal('result')
        expect(await stored()).to.deep.equal(keysOf(20).map((key) => `${key.slice(p.length)}=new`))
        await kv.transaction((tx) => tx.put(`${p}00`, 'newer'))
        expect((await kv.get(`${p}00`))!.version).to.equal(2)
      })

      it('writes nothing if the function throws, and rejects with its error', async () => {
        const error = new Error('no')
        const failing = kv.transaction(async (tx) => {
          for (const key of keysOf(5)) await tx.increment(key)
          throw error
        })
        expect(await failureOf(failing)).to.equal(error)
        expect(await stored()).to.deep.equal([])
      })

      it('reads its own writes in gets, scans and counts, like a sorted map', async () => {
        const key = fc.constantFrom(...'abcdefgh')
        const writes = fc.array(fc.tuple(key, fc.option(fc.constantFrom('1', '2'))), { maxLength: 6 })
        const range = fc.record(
          { gte: key, lt: key, reverse: fc.boolean(), limit: fc.nat(5), pageEntries: fc.constant(1) },
          { requiredKeys: [] },
        )
        const model = new Map<string, string>()
        const property = fc.property(writes, range, (changes, { gte = 'a', lt = 'z', ...rest }) =>
          kv.transaction(async (tx) => {
            for (const [name, value] of changes) {
              if (value === null) tx.delete(p + name)
              else tx.put(p + name, value)
              if (value === null) model.delete(name)
              else model.set(name, value)
            }
            const sorted = [...model].filter(([name]) => name >= gte && name < lt).sort()
            const expected = (rest.reverse ? sorted.reverse() : sorted).slice(0, rest.limit)
            const options = { gte: p + gte, lt: p + lt, ...rest }
            const entries = await collect(tx.scan(options))
            expect(entries.map((entry) => [text(entry.key).slice(p.length), text(entry.value)])).to.deep.equal(expected)
            expect((await collect(tx.keys(options))).map(text)).to.deep.equal(expected.map(([name]) => p + name))
            expect(await tx.count(options)).to.equal(expected.length)
            const found = await tx.getMany([...'abcdefgh'].map((name) => p + name))
            expect(found.map((entry) => entry && text(entry.value))).to.deep.equal(
              [...'abcdefgh'].map((name) => model.get(name)),
            )
          }),
        )
        await fc.assert(property, { numRuns: sized(12, 30) })
      })

      /** Runs `read`, has `interfere` happen once after it, then optionally writes. Resolves to the number of runs. */
      async function runsOf(
        read: (tx: Transaction) => Promise<unknown>,
        interfere: () => Promise<unknown>,
        writes: boolean,
      ) {
        let runs = 0
        await kv.transaction(async (tx) => {
          await read(tx)
          if (++runs === 1) await interfere()
          if (writes) tx.put(`elsewhere ${p}`, 'x')
        })
        return runs
      }

      for (const writes of [true, false]) {
        const kind = writes ? 'that writes' : 'that only reads'

        it(`runs a function ${kind} again if a key that it read has changed, in any shard`, async () => {
          for (const key of keysOf(6)) {
            await kv.put(key, '1')
            expect(
              await runsOf(
                (tx) => tx.getMany(keysOf(6)),
                () => kv.put(key, '1'),
                writes,
              ),
              key,
            ).to.equal(2)
          }
          expect(
            await runsOf(
              (tx) => tx.getMany(keysOf(6)),
              () => kv.put(`${p}other`, '1'),
              writes,
            ),
          ).to.equal(1)
        })

        it(`runs a function ${kind} again if a key appears in, or leaves, a range that it scanned or counted`, async () => {
          const scan = (tx: Transaction) => collect(tx.scan({ prefix: p, pageEntries: 1 }))
          for (const key of keysOf(4)) expect(await runsOf(scan, () => kv.put(key, '1'), writes)).to.equal(2)
          expect(
            await runsOf(
              (tx) => tx.count({ prefix: p }),
              () => kv.delete(`${p}02`),
              writes,
            ),
          ).to.equal(2)
          expect(await runsOf(scan, () => kv.put(`outside ${p}`, '1'), writes)).to.equal(1)
        })

        it(`lets a function ${kind} conflict only with the part of a range that it iterated`, async () => {
          await Promise.all(['b', 'd', 'f'].map((name) => kv.put(p + name, '1')))
          const first = (reverse: boolean) => (tx: Transaction) => collect(tx.scan({ prefix: p, limit: 1, reverse }))
          expect(await runsOf(first(false), () => kv.put(`${p}c`, '1'), writes)).to.equal(1)
          expect(await runsOf(first(true), () => kv.put(`${p}e`, '1'), writes)).to.equal(1)
          expect(await runsOf(first(false), () => kv.put(`${p}b`, '2'), writes)).to.equal(2)
          expect(await runsOf(first(false), () => kv.put(`${p}a`, '1'), writes)).to.equal(2)
          expect(await runsOf(first(true), () => kv.put(`${p}g`, '1'), writes)).to.equal(2)
        })
      }

      it('notices an absent key that was created and deleted between the reads of a read-only transaction', async () => {
        const blink = () => kv.put(`${p}00`, 'x').then(() => kv.delete(`${p}00`))
        expect(await runsOf((tx) => tx.getMany(keysOf(2)), blink, false)).to.equal(2)
      })

      it('does not report an exception that came from inconsistent reads', async () => {
        const [one, other] = keysOf(2) as [string, string]
        const setBoth = (value: string) => kv.transaction((tx) => [tx.put(one, value), tx.put(other, value)])
        await setBoth('1')
        let runs = 0
        const value = await kv.transaction(async (tx) => {
          const first = text((await tx.get(one))!.value)
          if (++runs === 1) await setBoth('2')
          if (first !== text((await tx.get(other))!.value)) throw new Error('inconsistent')
          return first
        })
        expect([value, runs]).to.deep.equal(['2', 2])
      })

      it('prevents write skew: of concurrent callers that each count first, only three add a key', async () => {
        const added = await Promise.all(
          keysOf(8).map((key) =>
            kv.transaction(async (tx) => {
              if ((await tx.count({ prefix: p })) >= 3) return false
              tx.put(key, '')
              return true
            }),
          ),
        )
        expect([added.filter(Boolean).length, await kv.count({ prefix: p })]).to.deep.equal([3, 3])
      })

      it('increments like the store: the expiry applies only to a new key, and errors fail the transaction', async () => {
        await kv.put(`${p}old`, '5', { ttlMs: 500_000 })
        await kv.put(`${p}text`, 'five')
        const sums = await kv.transaction((tx) =>
          Promise.all([`${p}old`, `${p}old`, `${p}new`].map((key) => tx.increment(key, 2, { ttlMs: 100_000 }))),
        )
        expect(sums.map(({ value }) => value)).to.deep.equal([7n, 9n, 2n])
        expect(await kv.ttlMs(`${p}old`)).to.be.within(400_000, 500_000)
        expect(await kv.ttlMs(`${p}new`)).to.be.within(50_000, 100_000)
        await kv.transaction((tx) => void tx.increment(`${p}new`))
        const unawaited = kv.transaction((tx) => [void tx.increment(`${p}text`), tx.put(`${p}new`, 'lost')])
        expect((await failureOf(unawaited)).code).to.equal('NOT_A_NUMBER')
        expect((await failureOf(kv.transaction((tx) => tx.increment(`${p}old`, 2n ** 63n - 1n)))).code).to.equal(
          'NUMBER_OUT_OF_RANGE',
        )
        expect(await stored()).to.deep.equal(['new=3', 'old=9', 'text=five'])
      })

      it('expires the keys that it writes with a TTL or a lease, and refuses a lease that has ended', async () => {
        const lease = kv.lease({ ttlMs: 60_000 })
        await kv.transaction((tx) => {
          for (const key of keysOf(6)) [tx.put(`${key} ttl`, '', { ttlMs: 1 }), tx.put(`${key} lease`, '', { lease })]
        })
        await until(async () => (await kv.count({ prefix: p })) === 6)
        await lease.revoke()
        expect(await stored()).to.deep.equal([])
        const late = kv.transaction((tx) => [tx.put(`${p}a`, ''), tx.put(`${p}b`, '', { lease })])
        expect((await failureOf(late)).code).to.equal('LEASE_LOST')
        expect(await stored()).to.deep.equal([])
      })

      it('takes a fence from any shard, and checks it at the commit', async () => {
        for (const key of keysOf(5)) {
          const fence = { key, revision: (await kv.put(key, 'owner')).revision }
          await kv.transaction((tx) => tx.put(`${p}result`, 'first'), { fence })
          const overtaken = kv.transaction(
            async (tx) => [await kv.put(key, 'successor'), tx.put(`${p}result`, 'second')],
            { fence },
          )
          expect((await failureOf(overtaken)).code).to.equal('FENCED')
          expect(text((await kv.get(`${p}result`))!.value)).to.equal('first')
        }
      })

      it('ends with CONFLICT, which names the key, if plain writes keep beating it', async () => {
        const beaten = kv.transaction(
          async (tx) => [await tx.get(`${p}hot`), await kv.increment(`${p}hot`), tx.put(`${p}cold`, '')],
          { timeoutMs: 1000 },
        )
        const error = await failureOf(beaten)
        // The deadline may also pass while a commit is in flight.
        if (error.code === 'OUTCOME_UNKNOWN') expect(error.message).to.match(/deadline|within/)
        else
          expect([error.code, error.retryable, error.message.includes(`"${p}hot"`)]).to.deep.equal([
            'CONFLICT',
            true,
            true,
          ])
        expect(await kv.get(`${p}cold`)).to.equal(undefined)
      })

      it('writes nothing once it is aborted', async () => {
        const controller = new AbortController()
        const aborted = kv.transaction((tx) => [tx.put(`${p}a`, ''), controller.abort('stop')], {
          signal: controller.signal,
        })
        expect(await failureOf(aborted)).to.equal('stop')
        expect(await stored()).to.deep.equal([])
      })

      it('refuses a call that exceeds a limit, or is invalid, and writes nothing', async () => {
        const codeOf = async (run: (tx: Transaction) => unknown, options = {}) =>
          (await failureOf(kv.transaction(async (tx) => [await run(tx), tx.put(`${p}a`, '')], options))).code
        const many = (count: number) => Array.from({ length: count }, (_, at) => `${p}${at}`)
        expect(await codeOf((tx) => many(401).map((key) => tx.put(key, '')))).to.equal('TOO_MANY_OPERATIONS')
        expect(await codeOf((tx) => tx.getMany(many(400)))).to.equal('TOO_MANY_OPERATIONS')
        expect(await codeOf((tx) => Promise.all(many(257).map((prefix) => tx.count({ prefix }))))).to.equal(
          'TOO_MANY_OPERATIONS',
        )
        expect(await codeOf((tx) => many(3).map((key) => tx.put(key, 'x'.repeat(40_000))))).to.equal('BATCH_TOO_LARGE')
        expect(await codeOf((tx) => tx.put('', ''))).to.equal('EMPTY_KEY')
        expect(await codeOf((tx) => tx.count({ prefix: 'x'.repeat(5000) }))).to.equal('KEY_TOO_LARGE')
        expect(await codeOf(() => {}, { readOnly: true })).to.equal('READ_ONLY')
        expect(await codeOf(() => {}, { ttlMs: 5 })).to.equal('INVALID_ARGUMENT')
        expect(await codeOf(() => {}, { timeoutMs: -1 })).to.equal('INVALID_ARGUMENT')
        expect(await codeOf((tx) => tx.put('k', '', { ifVersion: 0 } as never))).to.equal('INVALID_ARGUMENT')
        expect(await codeOf((tx) => tx.view('users/' as never))).to.equal('INVALID_ARGUMENT')
        expect(await stored()).to.deep.equal([])
      })

      it('commits a transaction that is exactly at the limits', async () => {
        const keys = Array.from({ length: 399 }, (_, at) => `${p}${1000 + at}`)
        const value = 'x'.repeat(Math.floor(limits.maxBatchBytes / 399) - keys[0]!.length)
        await kv.transaction(async (tx) => [await tx.count({ prefix: p }), keys.map((key) => tx.put(key, value))])
        expect(await kv.count({ prefix: p })).to.equal(399)
      })

      it('refuses calls after its function has returned', async () => {
        const tx = await kv.transaction((own) => own)
        expect(() => tx.put(`${p}a`, '')).to.throw(/has ended/)
        expect((await failureOf(tx.get(`${p}a`))).code).to.equal('CLOSED')
      })

      const leftReads: ((tx: Transaction) => Promise<unknown>)[] = [
        (tx) => tx.get(`${p}a`),
        (tx) => tx.view(kv.view(p)).getMany(['a', 'b']),
        (tx) => tx.get(`${p}cached`).then(() => tx.get(`${p}b`)),
        (tx) => tx.count({ prefix: p }),
        (tx) => collect(tx.view(kv.view(p)).keys()),
        (tx) => tx.increment(`${p}a`).then(() => tx.get(`${p}b`)),
      ]

      it('writes nothing if a write follows a read that its function has not awaited', async () => {
        for (const read of leftReads) {
          let running: Promise<unknown> | undefined
          const call = kv.transaction(async (tx) => {
            await tx.get(`${p}cached`)
            tx.put(`${p}order`, '')
            running = read(tx).then(() => tx.put(`${p}stock`, ''))
          })
          expect((await failureOf(call)).code, `${read}`).to.equal('READ_NOT_AWAITED')
          // A rejection of the step would be unhandled in an application.
          await running
        }
        expect(await stored()).to.deep.equal([])
      })

      it('writes nothing that was computed from the promise of a read', async () => {
        const view = kv.view(p)
        const increment = view.transaction((within) =>
          within.put('a', (Reflect.get(within.get('a'), 'value') ?? 0) + 1),
        )
        expect((await failureOf(increment)).code).to.equal('READ_NOT_AWAITED')
        expect((await failureOf(view.put('b', view.get('a')))).message).to.include('await it first')
        expect(await stored()).to.deep.equal([])
      })

      it('writes nothing if any read is pending when its function returns, because a check may follow it', async () => {
        for (const read of [...leftReads, (tx: Transaction) => tx.get(`${p}cached`)]) {
          const call = kv.transaction(async (tx) => {
            await tx.get(`${p}cached`)
            return [tx.put(`${p}order`, ''), read(tx)]
          })
          expect((await failureOf(call)).code, `${read}`).to.equal('READ_NOT_AWAITED')
        }
        expect(await stored()).to.deep.equal([])
      })

      it('refuses a generator as its function, and as the result of that', async () => {
        function* write(tx: Transaction) {
          yield tx.put(`${p}order`, '')
        }
        for (const run of [write, (tx: Transaction) => write(tx)])
          expect((await failureOf(kv.transaction(run))).message).to.include('generator')
      })

      it('allows a read that is left behind if nothing is written, and a scan that is left between entries', async () => {
        await kv.put(`${p}a`, 'old')
        expect(await kv.transaction((tx) => Promise.race([tx.get(`${p}a`), 'default']))).to.equal('default')
        await kv.transaction(async (tx) => {
          const first = await tx.keys({ prefix: p })[Symbol.asyncIterator]().next()
          tx.put(first.value, 'new')
        })
        expect(await stored()).to.deep.equal(['a=new'])
      })

      it('ends and repeats a run that loops because it has read an old and a new link', async () => {
        const parents = kv.view<string | null>(p)
        const setRoot = (root: string, child: string) =>
          parents.transaction((view) => [view.put(root, null), view.put(child, root)])
        for (const catches of [false, true]) {
          await setRoot('b', 'a')
          let [runs, reads] = [0, 0]
          const depth = await parents.transaction(async (view) => {
            runs++
            let depth = 0
            for (let id: string | null | undefined = 'a'; id && reads < 5000; depth++) {
              if (++reads === 2) await setRoot('a', 'b')
              id = (await view.get(id).catch((error) => (catches ? undefined : Promise.reject(error))))?.value
            }
            return depth
          })
          expect([depth, runs]).to.deep.equal([1, 2])
          expect(reads).to.be.below(200)
        }
      })

      it('lets a run repeat consistent reads, until a timer aborts it', async () => {
        const controller = new AbortController()
        let runs = 0
        const loop = async (tx: Transaction) => {
          runs++
          for (let reads = 0; ; reads++) {
            await tx.getMany(keysOf(2))
            if (reads === 1000) setTimeout(() => controller.abort('stop'))
          }
        }
        expect([await failureOf(kv.transaction(loop, { signal: controller.signal })), runs]).to.deep.equal(['stop', 1])
      })

      it('is named by CROSS_SHARD', async () => {
        const error = await failureOf(kv.batch(keysOf(10).map((key) => ({ put: key, value: '' }))))
        expect([error.code, error.message.includes('kv.transaction()')]).to.deep.equal(['CROSS_SHARD', true])
      })

      if (name === 'the model') return

      it('ends at its deadline if the function hangs', async () => {
        expect((await failureOf(kv.transaction(() => new Promise(() => {}), { timeoutMs: 20 }))).code).to.equal(
          'TIMEOUT',
        )
      })

      const increment = (entry?: { value: Uint8Array }) => `${Number(entry ? text(entry.value) : 0) + 1}`
      const hotCalls: Record<string, (key: string, onRun: () => void) => Promise<unknown>> = {
        update: (key, onRun) => kv.update(key, (entry) => [onRun(), increment(entry)][1]!),
        updateMany: (key, onRun) =>
          kv.updateMany([key, `${key} too`], (entries) => [onRun(), entries.map(increment)][1]!),
        transaction: (key, onRun) =>
          kv.transaction((tx) => [onRun(), tx.increment(key), tx.increment(`${p}elsewhere`)]),
      }
      for (const [call, run] of Object.entries(hotCalls)) {
        it(`needs a linear number of attempts for concurrent ${call} calls on one key`, async () => {
          let runs = 0
          await Promise.all(Array.from({ length: 100 }, () => run(`{${p}}hot`, () => runs++)))
          expect(text((await kv.get(`{${p}}hot`))!.value)).to.equal('100')
          expect(runs).to.be.at.most(300)
        })
      }

      it('never makes a plain call wait for a function that holds a reservation', async () => {
        const key = `${p}hot`
        const [hasTurn, proceed] = [gate(), gate()]
        let runs = 0
        const slow = kv.transaction(async (tx) => {
          await tx.increment(key)
          if (++runs === 1) await kv.increment(key)
          else if (runs === 2) [hasTurn.open(), await proceed.opened]
        })
        await hasTurn.opened
        // A reservation that held these back would let the transaction win without a third run.
        await Promise.all([
          kv.increment(key),
          kv.get(key),
          kv.touch(key, { ttlMs: Number.POSITIVE_INFINITY }),
          kv.count({ prefix: p }),
        ])
        proceed.open()
        await slow
        expect([runs, text((await kv.get(key))!.value)]).to.deep.equal([3, '3'])
      })

      it('lets other updates proceed if a function hangs while it holds a reservation', async () => {
        const key = `${p}hot`
        const [hasTurn, proceed] = [gate(), gate()]
        let runs = 0
        const slow = kv.update(key, async (entry) => {
          if (++runs === 1) await kv.increment(key)
          else if (runs === 2) [hasTurn.open(), await proceed.opened]
          return increment(entry)
        })
        await hasTurn.opened
        await kv.update(key, increment)
        proceed.open()
        expect(text((await slow)!.value)).to.equal('3')
      })
    })
  }
})
