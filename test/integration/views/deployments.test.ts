/** Indexes when releases differ, builds fail and views are deleted, on a model store in simulated time. */
import { expect } from 'chai'
import type { Store } from '../../../src/index.js'
import { listIndexes, resetIndexes } from '../../../src/view/indexes/stored-indexes.js'
import { simulate } from '../../queue/support/simulation.js'
import { bypassing, collect, failureOf, keysOf, outcomeOf, storedEntries } from './support.js'

const oldOf = (kv: Store, prefix = 'n/') => kv.view<number>(prefix).withIndex('sign', (value) => value >= 0)
const newOf = (kv: Store, prefix = 'n/', onIndex = () => {}) =>
  oldOf(kv, prefix).withUniqueIndex('value', (value) => {
    onIndex()
    return value
  })
const fill = (view: { put(key: string, value: number): unknown }, count: number) =>
  Promise.all(Array.from({ length: count }, (_, at) => view.put(`${at}`, at)))
const statesOf = async (kv: Store) => (await collect(listIndexes(kv, '', {}))).map(({ state }) => state)

describe('a value that a release cannot index', () => {
  it('keeps its unique key, also through a repair, and its lookups fail or report it', () =>
    simulate(async ({ kv }) => {
      await fill(newOf(kv), 3)
      const strict = oldOf(kv).withUniqueIndex('value', (value) => (value === 1 ? expect.fail() : value % 10))
      expect(await outcomeOf(strict.buildIndexes({ repair: true }))).to.equal('INVALID_ARGUMENT')
      expect(await failureOf(strict.put('other', 11))).to.include({ code: 'NOT_UNIQUE', holder: '1', value: 1 })
      expect(await outcomeOf(strict.indexes.value.get(1))).to.equal('INVALID_ARGUMENT')
      await strict.delete('1')
      await strict.put('other', 11)
    }))
})

describe('a build', () => {
  it('refuses older writers for as long as it makes progress, and reports it', () =>
    simulate(async ({ kv, connect, runtime }) => {
      await fill(oldOf(kv), 600)
      const build = newOf(connect(runtime, { faults: { minimumDelayMs: 400, maximumDelayMs: 400 } })).buildIndexes()
      await runtime.sleep(20_000)
      expect(await outcomeOf(oldOf(kv).put('a', -1))).to.equal('INDEX_MISMATCH')
      expect((await collect(listIndexes(kv, 'n', {})))[1]!.visitedKeys).to.be.within(64, 599)
      await build
      expect(await storedEntries(kv, 'n/')).to.have.length(1200)
    }))

  it('starts again if an older writer has taken it for abandoned', () =>
    simulate(async ({ kv }) => {
      await fill(oldOf(kv), 1000)
      let calls = 0
      let written: Promise<unknown> | undefined
      const view = newOf(kv, 'n/', () => {
        if (++calls === 100)
          written = kv.delete(Buffer.from('quorate/index/n/\0\xff2', 'latin1')).then(() => oldOf(kv).put('0', -1))
      })
      await view.buildIndexes()
      await written
      expect(await view.indexes.value.get(-1)).to.include({ key: '0' })
      expect(await storedEntries(kv, 'n/')).to.have.length(2000)
    }))

  it('succeeds although another process aborts the same build', () =>
    simulate(async ({ kv }) => {
      await fill(oldOf(kv), 300)
      const controller = new AbortController()
      const aborted = newOf(kv, 'n/', () => controller.abort()).buildIndexes({ signal: controller.signal })
      await Promise.all([failureOf(aborted), newOf(kv).buildIndexes()])
      expect(await statesOf(kv)).to.deep.equal(['ready', 'ready'])
    }))

  it('is refused if a release with another index finishes first, and that release can write', () =>
    simulate(async ({ kv, connect, runtime }) => {
      await fill(kv.view('n/'), 300)
      const views = [kv, connect(runtime)].map((store, at) => store.view('n/').withIndex(`index ${at}`, String))
      const outcomes = await Promise.all(views.map((view) => outcomeOf(view.buildIndexes())))
      expect(outcomes).to.have.members(['ok', 'INDEX_MISMATCH'])
      for (const [at, view] of views.entries()) expect(await outcomeOf(view.put('new', 1))).to.equal(outcomes[at])
      expect(await statesOf(kv)).to.have.members(['ready', 'failed'])
    }))

  it('replaces a failed unique index with a secondary one of the same name', () =>
    simulate(async ({ kv }) => {
      await fill(oldOf(kv), 100)
      await oldOf(kv).put('copy', 1)
      await failureOf(newOf(kv).buildIndexes())
      expect(await statesOf(kv)).to.deep.equal(['ready', 'failed'])
      await oldOf(kv)
        .withIndex('value', (value) => value)
        .buildIndexes()
      expect(await statesOf(kv)).to.deep.equal(['ready', 'ready'])
      expect(await storedEntries(kv, 'n/')).to.have.length(202)
    }))

  it('repairs an entry that would expire before its value, and keeps the expiry of the others', () =>
    simulate(async ({ kv, runtime }) => {
      const view = newOf(kv)
      for (const value of [0, 1, 2]) await view.put(`${value}`, value, { ttlMs: 5000 })
      const lease = kv.lease({ ttlMs: 5000 })
      await view.put('3', 3, { lease })
      const permanent = { ttlMs: Number.POSITIVE_INFINITY }
      await bypassing(kv, 'n/', () =>
        Promise.all([kv.touch('n/0', permanent), kv.touch('n/1', { ttlMs: 500_000 }), kv.touch('n/3', permanent)]),
      )
      await view.buildIndexes({ repair: true })
      await lease.revoke()
      await runtime.sleep(100_000)
      expect(await keysOf(view.indexes.value.scan())).to.deep.equal([...'013'])
      expect(await storedEntries(kv, 'n/')).to.have.length(6)
    }))
})

describe('an empty view', () => {
  it('is built by its first put, which runs once, and not by a delete or a lookup', () =>
    simulate(async ({ kv }) => {
      await newOf(kv).delete('a')
      expect(await newOf(kv).indexes.value.get(1)).to.equal(undefined)
      expect(await kv.count()).to.equal(0)
      let runs = 0
      await newOf(kv, 'm/').transaction((view) => view.put('a', ++runs))
      await newOf(kv).put('a', 1)
      expect([runs, await statesOf(kv)]).to.deep.equal([1, Array(4).fill('ready')])
      expect(await outcomeOf(oldOf(kv).put('b', 2))).to.equal('INDEX_MISMATCH')
    }))

  it('gains a new index without a build, also after a lookup', () =>
    simulate(async ({ kv }) => {
      await oldOf(kv).put('a', 1)
      await oldOf(kv).delete('a')
      expect(await newOf(kv).indexes.value.count()).to.equal(0)
      await newOf(kv).put('a', 1)
      expect(await outcomeOf(newOf(kv).put('b', 1))).to.equal('NOT_UNIQUE')
    }))

  it('lets one of many first puts from several processes have a unique key, also after it was destroyed', () =>
    simulate(async ({ kv, connect, runtime }) => {
      const stores = [kv, connect(runtime), connect(runtime)]
      for (let round = 0; round < 5; round++) {
        const puts = Array.from({ length: 30 }, (_, at) => outcomeOf(newOf(stores[at % 3]!).put(`${at}`, at >> 1)))
        expect(await Promise.all(puts)).to.have.members([...Array(15).fill('ok'), ...Array(15).fill('NOT_UNIQUE')])
        expect(await newOf(kv).indexes.sign.count()).to.equal(15)
        await newOf(kv).destroy()
      }
    }))
})

describe('a unique index that is not built', () => {
  const events: Record<string, (kv: Store) => Promise<unknown>> = {
    'a clear and a load': (kv) => kv.clear({ prefix: 'n/' }).then(() => kv.view('n/').put('first', 1)),
    'an import': (kv) => resetIndexes(kv, 'n/', {}).then(() => kv.view('n/').put('loaded', 7)),
    'a drop': (kv) => newOf(kv).dropIndex('value'),
    'a repair that has found a duplicate': async (kv) => {
      await bypassing(kv, 'n/', () => kv.view('n/').put('copy', 1))
      expect(await outcomeOf(newOf(kv).buildIndexes({ repair: true }))).to.equal('NOT_UNIQUE')
      await oldOf(kv).put('copy', 9)
    },
  }
  for (const [name, event] of Object.entries(events))
    it(`refuses lookups and new keys after ${name}, but no other write`, () =>
      simulate(async ({ kv, connect, runtime }) => {
        const view = newOf(kv)
        await view.put('first', 1)
        await event(connect(runtime))
        for (const call of [() => view.indexes.value.get(1), () => view.put('a', 2), () => view.increment('first')])
          expect(await outcomeOf(call())).to.equal('INDEX_NOT_READY')
        await view.put('first', 1)
        await view.delete('a')
        await view.buildIndexes()
        expect([await outcomeOf(view.put('a', 1)), await outcomeOf(view.put('a', 2))]).to.deep.equal([
          'NOT_UNIQUE',
          'ok',
        ])
      }))

  it('refuses new keys while its build is running', () =>
    simulate(async ({ kv, connect, runtime }) => {
      await fill(oldOf(kv), 600)
      const build = newOf(connect(runtime, { faults: { minimumDelayMs: 100, maximumDelayMs: 100 } })).buildIndexes()
      await runtime.sleep(2000)
      expect(await outcomeOf(newOf(kv).put('copy', 99))).to.equal('INDEX_NOT_READY')
      await build
    }))
})

describe('a changed function', () => {
  let calls = 0
  const exact = (email: string) => ++calls && email
  const reformatted = (text: string) => ++calls && text
  const lowerCase = (email: string) => ++calls && email.toLowerCase()
  const usersOf = (kv: Store, keyOf: (email: string) => unknown) =>
    kv.view<string>('users/').withUniqueIndex('email', keyOf as typeof String)
  const scans = async (view: { buildIndexes(): Promise<void> }) => {
    calls = 0
    await view.buildIndexes()
    return calls > 0
  }
  const outcomesOf = async (view: ReturnType<typeof usersOf>) => [
    await outcomeOf(view.indexes.email.get('ada')),
    await outcomeOf(view.indexes.email.count()),
    await outcomeOf(view.put('ada', 'Ada')),
  ]
  const [working, refused] = ['ok', 'INDEX_MISMATCH'].map((outcome) => Array(3).fill(outcome))

  it('costs one scan if it was only reformatted, and both go on working', () =>
    simulate(async ({ kv }) => {
      const [before, after] = [usersOf(kv, exact), usersOf(kv, reformatted)]
      await before.put('ada', 'Ada')
      await before.put('gone', 'leftover')
      await kv.delete('users/gone')
      await before.put('gone', 'back')
      expect([await scans(before), await scans(after), await scans(after)]).to.deep.equal([false, true, false])
      expect([await outcomesOf(before), await outcomesOf(after)]).to.deep.equal([working, working])
    }))

  it('is refused in every process, until a repair refuses the earlier one instead', () =>
    simulate(async ({ kv, connect, runtime }) => {
      const [before, after] = [usersOf(kv, exact), usersOf(connect(runtime), lowerCase)]
      await before.put('ada', 'Ada')
      for (let start = 0; start < 2; start++) {
        const { code, message } = await failureOf(usersOf(connect(runtime), lowerCase).buildIndexes())
        expect(`${code} ${message}`).to.match(/^INDEX_MISMATCH .*"users\/ada".*new name.*repair/)
      }
      expect([await outcomesOf(before), await outcomesOf(after)]).to.deep.equal([working, refused])
      await after.buildIndexes({ repair: true })
      expect([await outcomesOf(before), await outcomesOf(after)]).to.deep.equal([refused, working])
      expect(await after.indexes.email.get('ada')).to.include({ key: 'ada' })
      expect(await storedEntries(kv, 'users/')).to.have.length(1)
      expect(await outcomeOf(before.buildIndexes())).to.equal('INDEX_MISMATCH')
      await before.delete('ada')
      await before.buildIndexes()
      expect(await outcomesOf(before)).to.deep.equal(working)
    }))

  it('is noticed at a rollback, if it agreed with the values when it was deployed', () =>
    simulate(async ({ kv }) => {
      await usersOf(kv, exact).put('ada', 'ada')
      await usersOf(kv, lowerCase).buildIndexes()
      await usersOf(kv, lowerCase).put('eve', 'Eve')
      expect(await outcomeOf(usersOf(kv, exact).buildIndexes())).to.equal('INDEX_MISMATCH')
    }))

  it('refuses all earlier ones in a repair, also if it had passed its check', () =>
    simulate(async ({ kv }) => {
      const earlier = [usersOf(kv, exact), usersOf(kv, reformatted)]
      const after = usersOf(kv, lowerCase)
      for (const hasPassed of [false, true]) {
        for (const view of hasPassed ? [...earlier, after] : earlier) await view.buildIndexes()
        await earlier[0]!.put('ada', 'Ada')
        await after.buildIndexes({ repair: true })
        for (const view of earlier) expect(await outcomesOf(view)).to.deep.equal(refused)
        expect(await after.indexes.email.get('ada')).to.include({ key: 'ada' })
        await after.destroy()
      }
    }))

  it('is checked again whenever another one has written, and only then', () =>
    simulate(async ({ kv }) => {
      const [before, after] = [usersOf(kv, exact), usersOf(kv, lowerCase)]
      await before.put('ada', 'ada')
      expect([await scans(after), await scans(before), await scans(after)]).to.deep.equal([true, false, false])
      await after.put('eve', 'eve')
      expect([await scans(after), await scans(before), await scans(before)]).to.deep.equal([false, true, false])
      await before.put('bob', 'Bob')
      expect(await outcomeOf(after.buildIndexes())).to.equal('INDEX_MISMATCH')
      expect(await outcomeOf(after.put('copy', 'Bob'))).to.equal('INDEX_MISMATCH')
    }))

  it('is checked again if the earlier one has written behind its check', () =>
    simulate(async ({ kv, connect, runtime, until }) => {
      const before = usersOf(kv, exact)
      await Promise.all(Array.from({ length: 300 }, (_, at) => before.put(`user ${at}`, `${at}`)))
      const after = usersOf(connect(runtime, { faults: { minimumDelayMs: 100, maximumDelayMs: 100 } }), lowerCase)
      calls = 0
      const check = after.buildIndexes()
      await until(() => calls > 0)
      await before.put('ada', 'Ada')
      await check
      expect(await outcomeOf(after.buildIndexes())).to.equal('INDEX_MISMATCH')
    }))

  for (const [name, second] of Object.entries({ reformatted, lowerCase }))
    for (const start of ['an unbuilt', 'a failed'])
      it(`leaves ${start} index right if it is built at the same time with the function ${name}`, () =>
        simulate(async ({ kv, connect, runtime }) => {
          await Promise.all(Array.from({ length: 200 }, (_, at) => kv.view('users/').put(`${at}`, `User ${at}`)))
          if (start === 'a failed') await failureOf(usersOf(kv, () => 'same').buildIndexes())
          const views = [usersOf(kv, exact), usersOf(connect(runtime), second)]
          const outcomes = await Promise.all(views.map((view) => outcomeOf(view.buildIndexes())))
          expect(outcomes).to.have.members(['ok', second === lowerCase ? 'INDEX_MISMATCH' : 'ok'])
          for (const [at, view] of views.entries())
            expect(await view.indexes.email.count().catch(({ code }) => code)).to.equal(
              outcomes[at] === 'ok' ? 200 : outcomes[at],
            )
        }))

  it('lets the earlier one build the index again after a repair has failed', () =>
    simulate(async ({ kv }) => {
      for (const email of ['Ada', 'ada']) await usersOf(kv, exact).put(email, email)
      expect(await outcomeOf(usersOf(kv, lowerCase).buildIndexes({ repair: true }))).to.equal('NOT_UNIQUE')
      await usersOf(kv, exact).buildIndexes()
      expect(await keysOf(usersOf(kv, exact).indexes.email.scan())).to.deep.equal(['Ada', 'ada'])
    }))

  it('passes over the values that only another release can read, but does not count as checked', () =>
    simulate(async ({ kv }) => {
      await usersOf(kv, exact).put('number', 7 as never)
      for (let start = 0; start < 2; start++) expect(await scans(usersOf(kv, lowerCase))).to.equal(true)
      expect(await outcomeOf(usersOf(kv, exact).put('copy', 7 as never))).to.equal('NOT_UNIQUE')
    }))
})

describe('deleting views', () => {
  it('removes all indexes under a prefix, and none of a view that reaches beyond it', () =>
    simulate(async ({ kv }) => {
      for (const prefix of ['t/ab/', 't/a/users/', 't/a/é/']) await fill(newOf(kv, prefix), prefix === 't/ab/' ? 3 : 50)
      await bypassing(kv, 't/a/users/', () => kv.put('t/a/users/7', 'unreadable'))
      await kv
        .view('t/', 'text')
        .withIndex('none', () => undefined)
        .buildIndexes()
      const before = (await collect(kv.scan())).filter(({ key }) => !Buffer.from(key).includes('t/a/'))
      expect(await kv.view('t/a/').destroy()).to.equal(100)
      expect(await collect(kv.scan())).to.deep.equal(before)
      await kv.clear({ gte: 't/ab/', lte: 't/ab/9' })
      await kv.clear({ prefix: 't/', limit: 0 })
      expect(await statesOf(kv)).to.have.length(3)
      expect(await kv.clear({ prefix: 'x'.repeat(4096) })).to.equal(0)
    }))

  it('leaves the indexes right at whichever moment it meets a write or is interrupted', () =>
    simulate(async ({ kv, runtime }) => {
      for (let delayMs = 0; delayMs < 120; delayMs++) {
        const view = newOf(kv)
        await fill(view, 3)
        const controller = new AbortController()
        const deleted = outcomeOf(view.destroy({ signal: controller.signal }))
        await runtime.sleep(delayMs / 2)
        if (delayMs % 2 === 0) controller.abort()
        await Promise.all([view.put('1', 1), deleted, runtime.sleep(100)])
        expect(await keysOf(view.indexes.value.scan())).to.deep.equal(await collect(view.keys()))
        await view.destroy()
        expect(await kv.count()).to.equal(0)
      }
    }))

  it('clears an indexed view in batches, within its range and its fence', () =>
    simulate(async ({ kv, runtime }) => {
      const view = newOf(kv, '{n}')
      await fill(kv.view('{n}'), 2500)
      await view.buildIndexes()
      expect(await outcomeOf(view.clear({ fence: { key: '{n}0', revision: 1e9 } }))).to.equal('FENCED')
      const startMs = runtime.nowMs()
      expect(await view.clear({ limit: 2499, reverse: true })).to.equal(2499)
      expect(runtime.nowMs() - startMs).to.be.below(200)
      expect(await keysOf(view.indexes.value.scan())).to.deep.equal(['0'])
      expect(await storedEntries(kv, '{n}')).to.have.length(2)
    }))
})
