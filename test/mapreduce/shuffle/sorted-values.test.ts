/** Tests the secondary sort, which delivers the values of a key in the order of `sortValues`. */
import { join } from 'node:path'
import { expect } from 'chai'
import { sortValues } from '../../../src/command/jobs/reduce-filter.js'
import { fromItems, type JobDefinition, toFolder } from '../../../src/mapreduce/index.js'
import { MapBuffer, type Segment } from '../../../src/mapreduce/shuffle/map-buffer.js'
import { MergedGroups } from '../../../src/mapreduce/shuffle/merge.js'
import {
  decodeSortedKey,
  requireSortValue,
  SortedGroups,
  toSortedKey,
} from '../../../src/mapreduce/shuffle/sorted-values.js'
import { SeededRandom } from '../../../src/testing/seeded-random.js'
import { withTempDirectory } from '../../support/directories.js'
import { fc } from '../../support/fast-check.js'
import { newSeed } from '../../support/seed.js'
import { RunnerCluster, readParts } from '../support/cluster.js'
import { makeJob, runsOf } from '../support/runs.js'

type Numbers = readonly number[]

/** Returns the groups that `reduce` would receive for these pairs of a key and a number. */
function groupsOf(options: Partial<JobDefinition<string, Numbers>>, pairs: readonly (readonly [string, number])[]) {
  const segments: Segment[] = []
  const job = makeJob({ sortValues: (value) => (value as Numbers)[0]!, ...options } as Parameters<typeof makeJob>[0])
  const memoryBytes = options.combine === undefined ? 200 : 2000
  const buffer = new MapBuffer({ job, partitions: 1, memoryBytes, onSegment: (segment) => segments.push(segment) })
  for (const [key, number] of pairs) buffer.emit(key, [number])
  buffer.end()
  const groups = new SortedGroups(new MergedGroups(runsOf(segments, 0)))
  const found: [string, unknown[]][] = []
  while (groups.next()) found.push([groups.keyAsText(), [...groups.values()]])
  return found
}

describe('sortValues', () => {
  it('sorts values with very little memory, in threads and inline', async () => {
    const cluster = await RunnerCluster.start({ nodes: 2, workers: 1, options: () => ({ taskMemoryBytes: 1000 }) })
    try {
      const seed = newSeed()
      const random = new SeededRandom(seed, 'visits')
      const visits = Array.from({ length: 3000 }, (_, at) => {
        const page = random.next() < 0.01 ? 'end' : `p${at}`
        return { visitor: `v${random.integer(0, 9)}`, time: random.integer(-500, 500) / 4, page }
      })
      const lines = visits.map(({ visitor, time, page }) => `${visitor} ${time} ${page}`)
      const expected = Array.from({ length: 10 }, (_, at) => {
        const own = visits.filter(({ visitor }) => visitor === `v${at}`).sort((left, right) => left.time - right.time)
        const last = own.findIndex(({ page }) => page === 'end')
        const seen = last < 0 ? own : own.slice(0, last + 1)
        return `v${at} ${seen.map(({ time, page }) => `${time}${page}`).join()}`
      })
      for (const engine of ['threads', 'inline'] as const) {
        const out = join(cluster.directory, engine)
        const job = { job: 'visits', input: fromItems([lines.join('\n')]), output: toFolder(out), reducers: 3, engine }
        await cluster.first.runner.run(job).result()
        const found = (await readParts(out)).all.trim().split('\n').sort()
        expect(found, `seed ${seed}`).to.deep.equal(expected)
      }
    } finally {
      await cluster.close()
    }
  })

  it('combines only values with the same sort key, and passes the original key to combine', () => {
    const keys = new Set<string>()
    const combine = (left: Numbers, right: Numbers, key: string): Numbers => {
      keys.add(key)
      return [...left, ...right]
    }
    const pairs = [
      ['a\0', 2],
      ['a\0', 1],
      ['a\0', 2],
      ['a', 3],
    ] as const
    expect(groupsOf({ combine }, pairs)).to.deep.equal([
      ['a', [[3]]],
      ['a\0', [[1], [2, 2]]],
    ])
    expect([...keys]).to.deep.equal(['a\0'])
  })

  it('groups any pairs, with keys in byte order and values in numeric order (random)', async () => {
    const key = fc.string({ unit: fc.constantFrom('\0', '\u0001', 'a', 'ÿ'), maxLength: 4 })
    // -0 is excluded because MessagePack encodes it as the integer 0.
    const double = fc.double({ noNaN: true }).map((value) => value + 0)
    const number = fc.oneof(double, fc.integer({ min: -3, max: 3 }))
    await fc.assert(
      fc.property(fc.array(fc.tuple(key, number), { maxLength: 60 }), (pairs) => {
        const expected = new Map<string, number[]>()
        for (const [name, value] of pairs) expected.set(name, [...(expected.get(name) ?? []), value])
        const names = [...expected.keys()].sort((left, right) => Buffer.compare(Buffer.from(left), Buffer.from(right)))
        expect(groupsOf({}, pairs)).to.deep.equal(
          names.map((name) => [
            name,
            expected
              .get(name)!
              .sort((left, right) => left - right)
              .map((value) => [value]),
          ]),
        )
      }),
    )
  })

  it('sorts numbers before strings, and refuses other types', () => {
    const ordered = [Number.NEGATIVE_INFINITY, -1, 0, 0.5, Number.POSITIVE_INFINITY, '', 'a', 'ab', '\uffee', '😀']
    const keys = ordered.map((sortValue) => Buffer.from(toSortedKey('key', sortValue)))
    expect([...keys].sort(Buffer.compare)).to.deep.equal(keys)
    expect([...toSortedKey('key', -0)]).to.deep.equal([...toSortedKey('key', 0)])
    expect(String(decodeSortedKey(keys[0]!))).to.equal('key')
    for (const wrong of [undefined, Number.NaN, new Date()])
      expect(() => requireSortValue(wrong, 'key'))
        .to.throw('sortValues')
        .with.property('code', 'INVALID_KEY')
  })

  it('has the same key length limit as any other job', () => {
    const longest = '\0'.repeat(65_536)
    for (const options of [{}, { combine: (left: Numbers) => left }]) {
      expect(groupsOf(options, [[longest, 1]])).to.deep.equal([[longest, [[1]]]])
      expect(() => groupsOf(options, [['€'.repeat(21_846), 1]])).to.throw('the key is longer than 65536 bytes')
    }
  })

  it('yields a key once if reduce stops early, even after the key has left the read window', () =>
    withTempDirectory(async (directory) => {
      const values = [1, 2, 3].map((sortValue) => [sortValue, 'x'.repeat(300_000)])
      const job = makeJob({ sortValues: (value) => (value as Numbers)[0]! })
      const sorted = sortValues(
        job,
        [
          ['a', values],
          ['b', values],
        ],
        directory,
      )
      const firsts = Array.from(sorted, ([key, [first]]) => `${key}${(first as Numbers)[0]}`)
      expect(firsts).to.deep.equal(['a1', 'b1'])
    }))
})
