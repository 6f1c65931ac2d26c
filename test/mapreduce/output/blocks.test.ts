/** Tests that an output at a prefix returns exactly its pairs from its blocks, and that it refuses to lose any. */
import { randomBytes } from 'node:crypto'
import { join } from 'node:path'
import { expect } from 'chai'
import { fromItems, fromKv, type JobInput, openLocal, openOutput, toArray, toKv } from '../../../src/index.js'
import type { OutputScanOptions } from '../../../src/mapreduce/index.js'
import { collect, failureOf } from '../../integration/views/support.js'
import { type OwnJobs, openWithJobs } from '../support/own-jobs.js'

/** `reduce` emits other keys than it gets, so no part is sorted, and a key can occur in several parts. */
const spread = `map: ({ text }, { emit }) => emit(JSON.stringify(text.length % 7), text),
  reduce(key, texts, { emit }) { for (const text of texts) emit(...JSON.parse(text)) }`
const copy = `input: 'json', map: ({ key, value }, { emit }) => emit(key, value), reduce: (key, [value]) => value`

type Pairs = readonly (readonly [string, unknown])[]
const inputOf = (pairs: Pairs) => fromItems(pairs.map((pair) => JSON.stringify(pair)))

describe('the blocks of an output at a prefix', () => {
  const pairs = Array.from({ length: 3000 }, (_, at) => [`${10_000 + 2 * at}`, ['x'.repeat(at % 200)]] as const)
  let own: OwnJobs
  /** The last key of each block of `many/`. */
  let ends: string[]
  const write = (prefix: string, written: Pairs, reducers = 3) =>
    own.store
      .mapReduce({ job: 'spread', engine: 'inline', reducers, input: inputOf(written), output: toKv({ prefix }) })
      .result()
  const read = (input: JobInput) =>
    own.store.mapReduce({ job: 'copy', input, output: toArray(), reducers: 1, splitBytes: 100_000 }).result()

  before(async () => {
    own = await openWithJobs({ spread, copy })
    await write('many/', pairs.toReversed())
    ends = (await collect(own.store.kv.view('many/data/').keys())).map((key) => key.split('/').at(-1)!)
  })
  after(() => own.close())

  it('are few and compressed', async () => {
    expect(ends).to.have.length(5)
    for await (const block of own.store.kv.values({ prefix: 'many/data/' })) expect(block.length).to.be.below(16_000)
  })

  /** The keys at the ends of the output and of two blocks, their neighbors, and the absent keys between them. */
  const edges = () =>
    [10_000, ...[0, 1, 4].map((at) => Number(ends[at]))].flatMap((key) => [-1, 0, 1, 2].map((by) => `${key + by}`))

  it('give the value of a key, and none for an absent key', async () => {
    const output = await openOutput(own.store.kv, 'many/')
    for (const key of ['', '1', '00002', ...edges()])
      expect(await output.get(key), key).to.deep.equal(new Map<string, unknown>(pairs).get(key))
  })

  it('give every range in both directions', async () => {
    const output = await openOutput(own.store.kv, 'many/')
    const ranges: [OutputScanOptions, (key: string) => boolean][] = [
      [{}, () => true],
      [{ prefix: '12' }, (key) => key.startsWith('12')],
      [{ gt: '10002', lt: '10010' }, (key) => key > '10002' && key < '10010'],
      [{ gt: '10010', lt: '10002' }, () => false],
    ]
    for (const edge of edges())
      ranges.push(
        [{ gt: edge }, (key) => key > edge],
        [{ gte: edge }, (key) => key >= edge],
        [{ lt: edge }, (key) => key < edge],
        [{ lte: edge }, (key) => key <= edge],
      )
    for (const [range, includes] of ranges)
      for (const reverse of [false, true])
        for (const limit of [undefined, 1, 700]) {
          const expected = (reverse ? pairs.toReversed() : pairs).filter(([key]) => includes(key)).slice(0, limit)
          const options = { ...range, reverse, limit }
          expect(String(await collect(output.scan(options))), JSON.stringify(options)).to.equal(String(expected))
        }
  })

  it('are the input of another job, whatever `snapshot` says', async () => {
    for (const snapshot of [undefined, true, false]) {
      const { output, stats } = await read(fromKv({ prefix: 'many/', snapshot }))
      expect(output.pairs).to.deep.equal(pairs)
      expect(stats.maps).to.be.above(1)
    }
    expect((await failureOf(read(fromKv({ prefix: 'many' })))).message).to.include('fromKv({ prefix: "many/" })')
    expect((await failureOf(read(fromKv({ prefix: 'many/', lt: 'many/m' })))).code).to.equal('INPUT_UNREADABLE')
  })

  it('are not written if a key occurs twice, in one part or in two', async () => {
    for (const reducers of [1, 7])
      for (const value of ['x', 'xx', 'xxx']) {
        const { code, message } = await failureOf(
          write(
            'twice/',
            [
              ['ada', 'y'],
              ['bob', 'y'],
              ['ada', value],
            ],
            reducers,
          ),
        )
        expect([code, message]).to.match(/^OUTPUT_FAILED,.*"ada" more than once.*outputKey/)
      }
    expect((await failureOf(openOutput(own.store.kv, 'twice/'))).code).to.equal('NO_OUTPUT')
    expect((await failureOf(read(fromKv({ prefix: 'twice/' })))).message).to.match(/has failed.*"twice\/manifest"/)
  })

  it('are not written if the two pairs of a key are too far apart to be sorted in memory together', async () => {
    // All records have the same length, so `reduce` emits them in this order.
    const keys = ['twin', ...Array.from({ length: 3000 }, (_, at) => `${1000 + at}`), 'twin']
    const far = keys.map((key) => [key, 'x'.repeat(1000)] as const)
    expect((await failureOf(write('far/', far))).message).to.include('"twin" more than once')
  })

  it('report corruption instead of other pairs', async () => {
    await write('corrupt/', [['a', 1]])
    const [block] = await collect(own.store.kv.scan({ prefix: 'corrupt/data/' }))
    await own.store.kv.put(
      block!.key,
      Buffer.from(block!.value).fill(2, block!.value.length - 5, block!.value.length - 4),
    )
    expect((await failureOf((await openOutput(own.store.kv, 'corrupt/')).get('a'))).code).to.equal('MALFORMED')
  })

  it('stay within a small `maxValueBytes`, unless a single pair exceeds it', async () => {
    await using store = await openLocal({
      location: join(own.directory, 'small'),
      limits: { maxValueBytes: 1000 },
      jobs: { spread: new URL(`file://${join(own.directory, 'spread.mjs')}`) },
    })
    const run = (prefix: string, written: Pairs) =>
      store.mapReduce({ job: 'spread', engine: 'inline', input: inputOf(written), output: toKv({ prefix }) }).result()
    const random = pairs.slice(0, 100).map(([key]) => [key, randomBytes(300).toString('hex')] as const)
    await run('fits/', random)
    expect(await collect((await openOutput(store.kv, 'fits/')).scan())).to.deep.equal(random)
    const failure = await failureOf(run('large/', [...random, ['10001', randomBytes(2000).toString('hex')]]))
    expect([failure.code, failure.message]).to.match(/^OUTPUT_FAILED,The key "10001".*`maxValueBytes`/)
    expect(await store.kv.count({ prefix: 'large/data/' })).to.equal(0)
  })
})
