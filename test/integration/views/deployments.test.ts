/** Indexes when releases differ, builds fail and views are deleted, on a model store in simulated time. */
import { expect } from 'chai'
import { resetIndexes } from '../../../src/command/transfer/indexes.js'
import type { Store } from '../../../src/index.js'
import { listIndexes } from '../../../src/kv/views/stored-indexes.js'
import { simulate } from '../../queue/support/simulation.js'
import { withWarnings } from '../../support/warnings.js'
import { collect, failureOf, keysOf, outcomeOf, storedEntries } from './support.js'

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

  it('replaces a failed unique index with a secondary one of the same name', () =>
    simulate(async ({ kv }) => {
      await fill(oldOf(kv), 100)
      await oldOf(kv).put('copy', 1)
      await failureOf(newOf(kv).buildIndexes())
      expect(await statesOf(kv)).to.deep.equal(['provisional', 'failed'])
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
      await Promise.all([kv.touch('n/0', permanent), kv.touch('n/1', { ttlMs: 500_000 }), kv.touch('n/3', permanent)])
      await view.buildIndexes({ repair: true })
      await lease.revoke()
      await runtime.sleep(100_000)
      expect(await keysOf(view.indexes.value.scan())).to.deep.equal([...'013'])
      expect(await storedEntries(kv, 'n/')).to.have.length(6)
    }))
})

describe('the first write to a view', () => {
  it('locks out no older release, and its unique index still refuses duplicates of what that release writes', () =>
    simulate(async ({ kv }) => {
      const view = newOf(kv)
      await view.put('a', -1)
      await oldOf(kv).put('b', -2)
      expect((await failureOf(view.indexes.value.get(-2))).message).to.include('does not declare it')
      expect(await failureOf(view.put('c', -2))).to.include({ code: 'NOT_UNIQUE', holder: 'b' })
      await view.put('c', -3)
      await fill(kv.view('n/'), 10_000)
      expect(await outcomeOf(view.put('d', -4))).to.equal('INDEX_NOT_READY')
      await view.put('c', -3)
    }))
})

describe('a unique index that has been built', () => {
  const usersOf = (kv: Store) =>
    kv.view<{ email: string }>('users/').withUniqueIndex('email', ({ email }) => email.toLowerCase())
  const signUp = (kv: Store, key: string, email = 'ada') => outcomeOf(usersOf(kv).put(key, { email }))

  it('works in every process after a clear, beside a counter', () =>
    simulate(async ({ kv, connect, runtime }) => {
      await usersOf(connect(runtime)).buildIndexes()
      await kv.clear({ prefix: 'users/' })
      await kv.increment('users/last-id')
      expect(await usersOf(kv).indexes.email.get('ada')).to.equal(undefined)
      expect([await signUp(kv, '1'), await signUp(kv, '2')]).to.deep.equal(['ok', 'NOT_UNIQUE'])
      await usersOf(kv).buildIndexes()
      expect(await usersOf(kv).indexes.email.get('ada')).to.include({ key: '1' })
    }))

  it('covers the values that were loaded after a clear, in a process that has seen it built', () =>
    simulate(async ({ kv, connect, runtime }) => {
      await usersOf(kv).buildIndexes()
      await connect(runtime).clear({ prefix: '' })
      await kv.view('users/').put('loaded', { email: 'ada' })
      expect([await signUp(kv, '1'), await signUp(kv, '1', 'bob')]).to.deep.equal(['NOT_UNIQUE', 'ok'])
      expect(await signUp(connect(runtime), '2')).to.equal('NOT_UNIQUE')
      expect(await outcomeOf(usersOf(kv).indexes.email.get('ada'))).to.equal('INDEX_NOT_READY')
    }))

  const events: Record<string, [(kv: Store) => Promise<unknown>, string]> = {
    'a clear and a load': [
      (kv) => kv.clear({ prefix: 'users/' }).then(() => kv.view('users/').put('loaded', { email: 'eve' })),
      'NOT_UNIQUE',
    ],
    'a large import': [
      (kv) => fill(kv.view('users/old '), 10_001).then(() => resetIndexes(kv, Buffer.from('users/'), {})),
      'NOT_UNIQUE',
    ],
    'a drop': [(kv) => usersOf(kv).dropIndex('email'), 'ok'],
  }
  for (const [name, [event, second]] of Object.entries(events))
    it(`warns once that it is incomplete after ${name}, and refuses no right write`, () =>
      withWarnings('QUORATE_INDEX', (warnings) =>
        simulate(async ({ kv, connect, runtime }) => {
          const operator = connect(runtime)
          await signUp(operator, 'first', 'bob')
          await event(operator)
          expect([await signUp(kv, '1'), await signUp(kv, '2')]).to.deep.equal(['ok', second])
          expect(warnings).to.have.length(1)
          expect(warnings[0]).to.include('can create duplicates')
        }),
      ))

  it('reads the view once for a burst of writes after an import', () =>
    simulate(async ({ kv }) => {
      let calls = 0
      const view = newOf(kv, 'n/', () => calls++)
      await view.buildIndexes()
      await fill(kv.view('n/'), 200)
      await resetIndexes(kv, Buffer.from('n/'), {})
      const outcomes = await Promise.all(
        Array.from({ length: 100 }, (_, at) => outcomeOf(view.put(`+${at}`, 150 + at))),
      )
      expect(outcomes).to.deep.equal([...Array(50).fill('NOT_UNIQUE'), ...Array(50).fill('ok')])
      expect(calls).to.be.below(1500)
    }))
})

describe('deleting views', () => {
  it('removes all indexes under a prefix, and none of a view that reaches beyond it', () =>
    simulate(async ({ kv }) => {
      for (const prefix of ['t/ab/', 't/']) await newOf(kv, prefix).buildIndexes()
      await fill(newOf(kv, 't/ab/'), 3)
      const before = await collect(kv.scan())
      for (const prefix of ['t/a/users/', 't/a/é/']) await fill(newOf(kv, prefix), 50)
      await kv.put('t/a/users/7', 'unreadable')
      expect(await kv.view('t/a/').destroy()).to.equal(100)
      expect(await collect(kv.scan())).to.deep.equal(before)
      await kv.clear({ gte: 't/ab/', lte: 't/ab/9' })
      await kv.clear({ prefix: 't/', limit: 0 })
      expect(await statesOf(kv)).to.have.length(4)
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
