/** Tests `sorted` jobs: the concatenated parts are in order, and their sizes are similar if the keys allow it. */
import { join } from 'node:path'
import { expect } from 'chai'
import { defineJob, fromItems, toFolder } from '../../../src/mapreduce/index.js'
import { KeySample, partOf, sampledMaps, splitPointsOf } from '../../../src/mapreduce/shuffle/key-ranges.js'
import { SeededRandom } from '../../../src/testing/seeded-random.js'
import { newSeed } from '../../support/seed.js'
import { RunnerCluster, readParts } from '../support/cluster.js'

const inOrder = (lines: readonly string[]): string =>
  [...lines]
    .sort((left, right) => Buffer.compare(Buffer.from(left), Buffer.from(right)))
    .map((line) => `${line}\n`)
    .join('')

describe('a sorted job', () => {
  let cluster: RunnerCluster

  before(async () => {
    cluster = await RunnerCluster.start({ nodes: 2, workers: 1 })
  })
  after(() => cluster.close())

  it('produces the same ordered parts in threads and inline, for uniform, skewed, equal, few and no keys', async () => {
    const seed = newSeed()
    const random = new SeededRandom(seed, 'lines')
    const word = () => random.integer(0, 2 ** 31).toString(36)
    const many = <T>(length: number, make: (at: number) => T) => Array.from({ length }, (_, at) => make(at))
    const inputs: Record<string, string[]> = {
      even: many(4000, word),
      sorted: many(4000, (at) => `${at}`.padStart(8, '0')),
      skewed: many(4000, () => (random.next() < 0.7 ? 'often' : `${word()}\u{1f600}\uffee`)),
      long: many(1000, () => `${'long'.repeat(50)}${word()}`),
      equal: many(500, () => 'same'),
      few: ['b', 'a'],
      none: [],
    }
    for (const [name, lines] of Object.entries(inputs)) {
      const input = () =>
        fromItems(many(Math.ceil(lines.length / 50), (at) => lines.slice(at * 50, at * 50 + 50).join('\n')))
      const results: string[][] = []
      for (const engine of ['threads', 'inline'] as const) {
        const out = join(cluster.directory, `${name}-${engine}`)
        const job = { job: 'sort', input: input(), output: toFolder(out), reducers: 4, splitBytes: 3000, engine }
        await cluster.first.runner.run(job).result()
        const { all, parts } = await readParts(out)
        expect(all, `${name}, seed ${seed}`).to.equal(inOrder(lines))
        results.push(parts)
      }
      expect(results[0], `${name}, seed ${seed}`).to.deep.equal(results[1])
      if (name !== 'even' && name !== 'sorted') continue
      for (const part of results[0]!) expect(part.split('\n').length, `${name}, seed ${seed}`).to.be.within(400, 1800)
    }
  })

  it('takes an unbiased sample even if a map emits a repeating pattern', () => {
    const sample = new KeySample()
    for (let at = 0; at < 64_000; at++) sample.add(`${at % 8}`)
    const counts = new Map<string, number>()
    for (const key of sample.keys) counts.set(`${key}`, (counts.get(`${key}`) ?? 0) + 1)
    expect([...counts.keys()].sort()).to.deep.equal([...'01234567'])
    for (const count of counts.values()) expect(count).to.be.within(60, 200)
  })

  it('chooses evenly spaced split points, and samples maps across the whole input', () => {
    const bytes = (text: string) => new TextEncoder().encode(text)
    const splitPoints = splitPointsOf([...'hgfedcba'].map(bytes), 4)
    expect(splitPoints.map(String)).to.deep.equal(['c', 'e', 'g'].map((key) => String(bytes(key))))
    const parts = ['', 'b\uffff', 'c', 'c1', 'fz', 'g', 'z'].map((key) =>
      partOf(splitPoints, bytes(key), 0, bytes(key).length),
    )
    expect(parts).to.deep.equal([0, 0, 1, 1, 2, 3, 3])
    expect([0, 1, 3, 4, 100, 1000].map((maps) => sampledMaps(maps).length)).to.deep.equal([0, 1, 3, 4, 13, 16])
    expect(sampledMaps(8)).to.deep.equal([1, 3, 5, 7])
  })

  it('cannot have a partition function', () => {
    const job = { name: 'both', sorted: true, map: () => {}, reduce: () => {}, partition: () => 0 }
    expect(() => defineJob(job))
      .to.throw('cannot have a partition')
      .with.property('code', 'INVALID_JOB')
  })
})
