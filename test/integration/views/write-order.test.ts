/** Concurrent writes of one key have the same outcome with and without an index, on whole nodes in simulated time. */
import { expect } from 'chai'
import type { View } from '../../../src/index.js'
import { withSimulatedCluster } from '../../cluster/check/support.js'
import { simulate } from '../../queue/support/simulation.js'
import { fc } from '../../support/fast-check.js'
import { sized } from '../../support/thorough.js'
import { collect, outcomeOf, storedEntries } from './support.js'

const calls: Record<string, (view: View<number>, at: number) => Promise<unknown>> = {
  put: (view, at) => view.put('{k}a', at),
  other: (view, at) => view.put('{k}b', -1 - at),
  create: (view, at) => view.put('{k}a', at, { ifVersion: 0 }),
  delete: (view) => view.delete('{k}a'),
  increment: (view) => view.increment('{k}a', 100),
  batch: (view, at) => view.batch([{ put: '{k}b', value: -1 - at }, { delete: '{k}a' }]),
}
const withoutRevision = (result: unknown) => ({ ...(result as object), revision: 0 })
const indexed = (view: View<number>) => view.withUniqueIndex('value', (value) => value)

describe('concurrent writes of one key through an indexed view', () => {
  for (const groups of [1, 3])
    it(`have the results of a view without indexes, with ${groups} groups`, () =>
      withSimulatedCluster(
        'abc',
        async (cluster) => {
          const { kv } = await cluster.openClient()
          const outcomeIn = async (viewOf: () => View<number>, names: readonly string[]) => {
            const update = viewOf().update('{k}a', (entry) => (entry?.value ?? 0) + 1000)
            const pending = [update, ...names.map((name, at) => calls[name]!(viewOf(), at))]
            const results = await Promise.all(pending.map((call) => call.then(withoutRevision, ({ code }) => code)))
            return [results, (await collect(viewOf().scan())).map(withoutRevision)]
          }
          const name = fc.constantFrom('put', 'put', 'delete', ...Object.keys(calls))
          for (const names of await fc.sample(fc.array(name, { minLength: 2, maxLength: 12 }), {
            numRuns: sized(12, 40),
          }))
            expect(await outcomeIn(() => indexed(kv.view('indexed/')), names), `${names}`).to.deep.equal(
              await outcomeIn(() => kv.view('plain/'), names),
            )
          expect(await storedEntries(kv, 'indexed/')).to.have.length(await kv.view('indexed/').count())
        },
        { groups },
      ))

  it('keep their order while another process writes the same values', () =>
    withSimulatedCluster('abc', async (cluster) => {
      const views = [await cluster.openClient(), cluster.node('a')].map(({ kv }) => indexed(kv.view('n/')))
      const bursts = views.map((view) => Promise.all(Array.from({ length: 300 }, (_, at) => view.put('a', at % 2))))
      for (const results of await Promise.all(bursts)) {
        const versions = results.map(({ version }) => version)
        expect(versions).to.deep.equal(versions.toSorted((one, other) => one - other))
      }
      expect(await views[0]!.get('a')).to.include({ value: 1, version: 600 })
    }))

  it('do not bring back a key that is deleted after a getOrPut has found it', () =>
    simulate(async ({ connect, runtime }) => {
      const kv = connect(runtime, { faults: { minimumDelayMs: 10, maximumDelayMs: 20 } })
      // With a unique index, the delete would need another read, and would rarely commit first.
      const view = kv.view<number>('n/').withIndex('value', (value) => value)
      for (let round = 0; round < 50; round++) {
        await view.put('a', 1)
        await Promise.all([view.getOrPut('a', 2), view.delete('a')])
        expect(await view.get('a')).to.equal(undefined)
      }
    }))

  it('end by their own deadlines and signals while they wait, and do not wait for an update', () =>
    simulate(async ({ connect, runtime }) => {
      const view = indexed(connect(runtime, { faults: { minimumDelayMs: 100, maximumDelayMs: 100 } }).view('n/'))
      await view.buildIndexes()
      const controller = new AbortController()
      const options = [{}, { timeoutMs: 50 }, { signal: controller.signal }, {}]
      const startMs = runtime.nowMs()
      const outcomes = options.map((each, at) => outcomeOf(view.put('a', at, each)))
      controller.abort({ code: 'own' })
      expect([await outcomes[1], await outcomes[2], runtime.nowMs() - startMs < 51]).to.deep.equal([
        'TIMEOUT',
        'own',
        true,
      ])
      await Promise.all(outcomes)
      expect(await view.get('a')).to.include({ value: 3, version: 2 })
      await view.update('a', async (entry) => (entry!.value === 3 ? view.put('a', 4).then(() => 0) : 5))
      expect(await view.get('a')).to.include({ value: 5 })

      const burstStartMs = runtime.nowMs()
      await Promise.allSettled(Array.from({ length: 300 }, (_, at) => view.put('a', at)))
      expect(runtime.nowMs() - burstStartMs).to.be.below(10_100)
    }))
})
