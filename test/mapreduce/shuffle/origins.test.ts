/** Tests that origins restore the input order of values when each map task reads one shard. */
import { join } from 'node:path'
import { crc32 } from 'node:zlib'
import { expect } from 'chai'
import type { AnyJob } from '../../../src/mapreduce/api/job.js'
import { MapBuffer, type Segment } from '../../../src/mapreduce/shuffle/map-buffer.js'
import { closeFiles, MergedGroups, reduceFanIn } from '../../../src/mapreduce/shuffle/merge.js'
import { SortedGroups } from '../../../src/mapreduce/shuffle/sorted-values.js'
import { withTempDirectory } from '../../support/directories.js'
import { fc } from '../../support/fast-check.js'
import { newSeed } from '../../support/seed.js'
import { groupsOf, makeJob, runsOf } from '../support/runs.js'

function mapShard(job: AnyJob, map: (buffer: MapBuffer) => void, { memoryBytes = 2 ** 20, compress = false } = {}) {
  const segments: Segment[] = []
  const onSegment = (segment: Segment) => segments.push(segment)
  const buffer = new MapBuffer({ job, partitions: 1, memoryBytes, compress, byShards: true, onSegment })
  map(buffer)
  buffer.end()
  return runsOf(segments, 0).map((run) => ({ ...run, hasOrigins: true, isCompressed: compress }))
}

describe('the origins of values', () => {
  const combine = (left: unknown, right: unknown) => [left, right].flat()

  it('preserve input order through sharding, spilling, compression, merging and reading (random)', () => {
    // Some origins are longer than the reader's window.
    const origin = fc.string({ unit: fc.constantFrom('\0', 'a', 'b', 'ÿ', 'c'.repeat(9000)), maxLength: 4 })
    const keys = ['a', 'a\0', 'b']
    const record = fc.record({ origin, shard: fc.nat(6), emitted: fc.array(fc.constantFrom(...keys)) })
    const records = fc.uniqueArray(record, { selector: ({ origin }) => origin, maxLength: 40, size: 'max' })
    const variants = fc.record({
      compress: fc.boolean(),
      isCombined: fc.boolean(),
      isSorted: fc.boolean(),
      memoryBytes: fc.constantFrom(400, 2 ** 20),
      fanIn: fc.constantFrom(4, 128),
      read: fc.constantFrom(2, 1000),
    })
    const property = fc.property(records, variants, (generated, variant) =>
      withTempDirectory(async (directory) => {
        let next = 0
        const input = [...generated]
          .sort((left, right) => (left.origin < right.origin ? -1 : 1))
          .map((each) => ({ ...each, pairs: each.emitted.map((key) => ({ key, value: next++ })) }))
        const sortValues = (value: unknown) => (variant.isSorted ? Number(value) % 3 : 0)
        const job = makeJob({ ...(variant.isCombined && { combine }), ...(variant.isSorted && { sortValues }) })
        const mapOf = (shard: number) => (buffer: MapBuffer) => {
          for (const { origin, pairs } of input.filter((each) => each.shard === shard)) {
            buffer.setOrigin(Buffer.from(origin))
            for (const { key, value } of pairs) buffer.emit(key, value)
          }
        }
        const runs = [...Array(7).keys()].flatMap((shard) => mapShard(job, mapOf(shard), variant))
        const opened: number[] = []
        const merged = new MergedGroups(
          reduceFanIn(runs, () => join(directory, `${opened.length}`), opened, variant.fanIn),
        )
        const groups = variant.isSorted ? new SortedGroups(merged) : merged
        const found: unknown[] = []
        while (groups.next()) {
          const key = groups.keyAsText()
          const values: unknown[] = []
          for (const value of groups.values()) if (values.push(value) === variant.read) break
          found.push(
            ...values
              .flat()
              .slice(0, variant.read)
              .map((value) => ({ key, value })),
          )
        }
        closeFiles(opened)
        const all = input.flatMap(({ pairs }) => pairs)
        all.sort((left, right) => sortValues(left.value) - sortValues(right.value))
        expect(found).to.deep.equal(
          keys.flatMap((key) => all.filter((pair) => pair.key === key).slice(0, variant.read)),
        )
      }),
    )
    return fc.assert(property, { seed: newSeed() })
  })

  it('are prefix-compressed, are stored once per combined value, and count towards the memory limit', () => {
    const map = (buffer: MapBuffer) => {
      for (let at = 1000; at < 2000; at++) {
        buffer.setOrigin(Buffer.from(`a/long/prefix/${at}`))
        for (let times = 0; times < 3; times++) buffer.emit('key', 1)
      }
    }
    const job = makeJob({ combine: (left, right) => Number(left) + Number(right) })
    const runs = mapShard(job, map)
    expect(groupsOf(runs)).to.deep.equal([['key', Array(1000).fill(3)]])
    expect(runs[0]!.length).to.be.below(6000)
    expect(mapShard(job, map, { memoryBytes: 3000 }).length).to.be.within(5, 20)
  })

  it('are discarded for a refused value', () => {
    const runs = mapShard(makeJob(), (buffer) => {
      buffer.setOrigin(Buffer.from('record'))
      expect(() => buffer.emit('refused', new Map([[1, 2]]))).to.throw()
      buffer.emit('key', 1)
    })
    expect(groupsOf(runs)).to.deep.equal([['key', [1]]])
  })

  it('are refused if their shared prefix or their length is out of range', () => {
    for (const origin of [Buffer.of(1, 0), Buffer.of(0, 0xff, 0xff, 0x7f)]) {
      const bytes = Buffer.of(1, 97, 1, ...origin, 1, 1)
      const run = { bytes, length: bytes.length, checksum: crc32(bytes), hasOrigins: true }
      expect(() => groupsOf([run])).to.throw('an origin is malformed')
    }
  })
})
