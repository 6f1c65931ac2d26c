/** The check of a range's bounds against the types of the stored keys, in views, indexes and totals. */
import { expect } from 'chai'
import type { KeyParts, Store, ViewRange } from '../../../src/index.js'
import { openMemory } from '../../../src/testing/index.js'
import { checkBoundTypes } from '../../../src/view/bound-types.js'
import { decodeParts, encodeParts } from '../../../src/view/key-parts.js'
import { withWarnings } from '../../support/warnings.js'
import { collect, failureOf, outcomeOf, useStores } from './support.js'

type Range = ViewRange<KeyParts>
type Read = (range: Range) => Promise<number>

const date = (ms: number) => new Date(ms)
const lengthOf = async (items: AsyncIterable<unknown>) => (await collect(items)).length

interface Listed {
  scan(range: Range): AsyncIterable<unknown>
  page(range: Range): Promise<{ entries: unknown[] }>
  count?(range: Range): Promise<number>
  keys?(range: Range): AsyncIterable<unknown>
}

const readsOf = (listed: Listed): Read[] => [
  (range) => lengthOf(listed.scan(range)),
  async (range) => (await listed.page(range)).entries.length,
  ...(listed.count ? [(range: Range) => listed.count!(range)] : []),
  ...(listed.keys ? [(range: Range) => lengthOf(listed.keys!(range))] : []),
]

/** The keys, and for each range the number that it selects, or null if it is refused. */
const cases: Record<string, [keys: KeyParts[], ranges: [Range, number | null][]]> = {
  'one type': [
    [
      ['ada', date(1)],
      ['ada', date(3)],
    ],
    [
      [{ prefix: ['ada'], lt: ['ada', 2] }, null],
      [{ prefix: ['ada'], gte: ['ada', 2] }, null],
      [{ gt: ['ada', 0], lte: ['ada', 9] }, null],
      [{ gt: ['ada', 0], lte: ['ada', date(9)] }, null],
      [{ gt: ['ada', date(0)], lte: ['ada', true] }, null],
      [{ prefix: ['ada'], lt: [2] }, null],
      [{ lt: ['ada', date(2)] }, 1],
      [{ gt: ['ada', date(3)] }, 0],
      [{ gt: ['bob', 2] }, 0],
      [{ prefix: ['ada', 1] }, 0],
      [{ gte: ['ada', 1], lte: ['ada', 1] }, 0],
    ],
  ],
  'a type for each first part': [
    [
      ['byDate', date(1)],
      ['byId', 1],
    ],
    [
      [{ prefix: ['byId'], gt: ['byId', 5] }, 0],
      [{ prefix: ['byDate'], gt: ['byDate', 5] }, null],
    ],
  ],
  'mixed types': [
    [
      [1, 'header'],
      [1, 1],
      [2, 'header'],
    ],
    [
      [{ prefix: [1], lt: [1, 5] }, 2],
      [{ prefix: [1], gt: [1, 5] }, 0],
      [{ prefix: [2], gt: [2, 0] }, 0],
      [{ gte: [2, 0], lt: [2, 5] }, 0],
      [{ prefix: [2], lt: [2, 5] }, null],
    ],
  ],
  'no keys': [[], [[{ lt: [1] }, 0]]],
}

describe('the type of a bound', () => {
  const stores = useStores()
  const viewOf = (kv: Store) => kv.view<number>(stores.prefix).withKeyParts()

  for (const [name, [keys, ranges]] of Object.entries(cases))
    it(`is judged alike by every read of ${name}`, () =>
      withWarnings('QUORATE_INDEX', async () => {
        await using store = await openMemory()
        const view = viewOf(store.kv).withIndex('key', (_value, key) => key)
        for (const key of keys) await view.put(key, 1)
        await using totals = await store.totals(view, 'keys', (count, key) => [key, { count }])
        await using snapshot = await store.kv.snapshot()
        const copies: Read[] = [
          async (range) => {
            await using mirror = await view.mirror(range)
            return mirror.size
          },
          async (range) => {
            let events = 0
            for await (const { type } of view.follow(range)) {
              if (type === 'loaded') break
              if (type === 'put') events++
            }
            return events
          },
        ]
        await view.transaction(async (within) => {
          const views = [view, within, view.at(snapshot)]
          for (const [code, reads] of [
            ['INVALID_ARGUMENT', [...[...views, totals].flatMap(readsOf), ...copies]],
            ['INDEX_KEY_TYPE', views.flatMap(({ indexes }) => readsOf(indexes.key))],
          ] as const)
            for (const [range, count] of ranges)
              for (const [at, read] of reads.entries()) {
                const outcome = await read(range).catch((error) => `${error.code} ${error.message.slice(0, 28)}`)
                const expected = count ?? `${code} The range has the wrong type`
                expect(outcome, `${JSON.stringify(range)} in read ${at}`).to.equal(expected)
              }
        })
      }))

  it('is refused before the first entry, also by a snapshot of only that range', async () => {
    const view = viewOf(stores.kv)
    await view.put([date(1)], 1)
    expect((await failureOf(view.scan({ lt: [5] }).next())).message).to.include(
      'a Date as part 1, but `lt` has a number',
    )
    await using snapshot = await stores.kv.snapshot({ gte: view.keyOf([date(5)]), lt: view.keyOf([true]) })
    const count = (range: Range) => viewOf(stores.kv).at(snapshot).count(range)
    expect(await count({ gte: [date(5)], lt: [date(9)] })).to.equal(0)
    expect((await failureOf(count({ gte: [5], lt: [9] }))).message).to.include('wrong type')
  })

  it("adds no conflict to a transaction, and counts the transaction's own keys", async () => {
    const [view, other] = [viewOf(stores.kv), viewOf(stores.other)]
    await view.put([date(1)], 1)
    let runs = 0
    await view.transaction(async (within) => {
      expect(await within.count({ gte: [date(5)], lt: [date(9)] })).to.equal(0)
      if (++runs === 1) await other.put([date(1)], 2)
      expect(await outcomeOf(within.count({ gt: [5] }))).to.equal('INVALID_ARGUMENT')
      within.put([5], 1)
      expect(await within.count({ gt: [5] })).to.equal(0)
    })
    expect(runs).to.equal(1)
  })

  it('costs no read if the first key shows it, and one after the first empty result', async () => {
    const stored = encodeParts(['ada', date(1)])
    let probes = 0
    const firstIn = async ({ gte, lt }: { gte: string; lt: string }) => {
      probes++
      return gte <= stored && stored < lt ? decodeParts(stored) : undefined
    }
    const keys = { describe: () => '', code: 'INVALID_ARGUMENT', found: new Set<string>(), firstIn } as const
    const counts = []
    for (const first of [decodeParts(stored), undefined, undefined]) {
      await checkBoundTypes(keys, { gte: ['ada', date(0)], lt: ['ada', date(9)] }, { first })
      counts.push(probes)
    }
    expect(counts).to.deep.equal([0, 1, 1])
  })
})
