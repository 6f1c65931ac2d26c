/** Tests a `combine` that depends on the order of values when each map task reads one shard. */
import { tmpdir } from 'node:os'
import { expect } from 'chai'
import type { AnyJob } from '../../../src/mapreduce/api/job.js'
import { entryHeader } from '../../../src/mapreduce/formats/entries.js'
import { runMapTask, runReduceTask } from '../../../src/mapreduce/task/task.js'
import { failureOf } from '../../support/conditions.js'

/** Maps the numbers below `count`, the even ones in one shard and the odd ones in another, and reduces them. */
async function run<Value>(
  count: number,
  emitted: (number: number) => Value,
  combine: (left: Value, right: Value) => Value,
  more: Partial<AnyJob> = {},
) {
  const values: Value[] = []
  const job = {
    map: ({ key }, { emit }) => emit('all', emitted(Number(key))),
    reduce: (_key, all) => void values.push(...(all as Iterable<Value>)),
    combine,
    ...more,
  } as AnyJob
  const keepBytes = 2 ** 26
  const task = { job, params: null, taskId: '', attempt: 1, directory: tmpdir(), fileName: '', keepBytes }
  const options = { ...task, byShards: true, compress: false, partitions: 1, memoryBytes: keepBytes, skipBadRecords: 0 }
  const mapped = await Promise.all(
    [0, 1].map((shard) => {
      const keys = Array.from({ length: count / 2 }, (_, at) => `${2 * at + shard}`.padStart(6, '0'))
      const split = Buffer.concat(keys.map((key) => entryHeader(Buffer.from(key), 0, 0)))
      return runMapTask({ ...options, split, records: 'whole' })
    }),
  )
  const runs = mapped.flatMap(({ segments }, map) =>
    segments.map(({ data, index }) => ({
      ...data,
      map,
      offset: 0,
      length: index.lengths[0]!,
      checksum: index.checksums[0]!,
    })),
  )
  await runReduceTask({ ...options, runs, output: 'pairs' })
  return { values, warnings: Object.keys(mapped[0]!.counters).join() }
}

describe('combine after per-shard maps', () => {
  const concatenate = (left: string, right: string) => left + right

  it('passes a few small values to reduce, in input order', async () => {
    const { values } = await run(40_000, String, concatenate)
    expect(values.join('') === [...Array(40_000).keys()].join('')).to.equal(true)
    expect(values.length).to.be.within(3, 20)
  })

  it('warns only if preserving the order takes more bytes than the input', async () => {
    expect((await run(40, () => 'x'.repeat(20_000), concatenate)).warnings).to.include('unordered: true')
    expect((await run(40, String, concatenate)).warnings).to.equal('')
    expect((await run(140_000, () => '', concatenate)).warnings, 'much, but less than the input').to.equal('')
    expect((await run(40, () => 'x'.repeat(20_000), concatenate, { unordered: true })).warnings).to.equal('')
  })

  it('is skipped for values that contain a Buffer or have different sort keys', async () => {
    const { values } = await run(
      4,
      (number) => ({ id: Buffer.of(number) }),
      (left, right) => (left.id.compare(right.id) > 0 ? left : right),
    )
    expect(values.map(({ id }) => id[0])).to.deep.equal([0, 1, 2, 3])
    const sorted = await run(4, String, concatenate, { sortValues: (value) => -Number(value) })
    expect(sorted.values).to.deep.equal(['3', '2', '1', '0'])
  })

  it('reports mistakes in combine and reduce as it does without shards', async () => {
    expect(`${await failureOf(run<unknown>(4, String, () => {}))}`).to.include('combine returned nothing')
    const options = { streamValues: true, reduce: (_key: string, values: unknown[]) => [...values, ...values] }
    expect(`${await failureOf(run(4, String, concatenate, options as never))}`).to.include('can be read only once')
  })
})
