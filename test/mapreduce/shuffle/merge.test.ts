/** Tests the merging of runs: from memory and from files, in one pass or several, intact and corrupt. */
import { createHash } from 'node:crypto'
import { closeSync, mkdtempSync, openSync, readdirSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { crc32 } from 'node:zlib'
import { expect } from 'chai'
import { MapBuffer, type Segment } from '../../../src/mapreduce/shuffle/map-buffer.js'
import { closeFiles, GroupValues, MergedGroups, reduceFanIn } from '../../../src/mapreduce/shuffle/merge.js'
import { CorruptRunError, type RunSource } from '../../../src/mapreduce/shuffle/run-reader.js'
import { groupsOf, makeJob, runsOf } from '../support/runs.js'

describe('merging runs', () => {
  let directory: string
  let files: number[]

  beforeEach(() => {
    directory = mkdtempSync(join(tmpdir(), 'quorate-merge-'))
    files = []
  })
  afterEach(() => {
    closeFiles(files)
    rmSync(directory, { recursive: true })
  })

  /** Creates one run for each list of pairs. */
  function makeRuns(lists: readonly (readonly (readonly [string, unknown])[])[], compress = false): RunSource[] {
    const segments: Segment[] = []
    for (const pairs of lists) {
      const buffer = new MapBuffer({
        job: makeJob(),
        partitions: 1,
        memoryBytes: 1 << 30,
        compress,
        onSegment: (segment) => segments.push(segment),
      })
      for (const [key, value] of pairs) buffer.emit(key, value)
      buffer.end()
    }
    return runsOf(segments, 0).map((run) => ({ ...run, isCompressed: compress }))
  }

  /** Writes the runs to one file, after some unrelated bytes. */
  function toFile(runs: readonly RunSource[]): RunSource[] {
    const path = join(directory, `runs-${files.length}`)
    const gap = Buffer.alloc(100, 0xff)
    writeFileSync(path, Buffer.concat([gap, ...runs.map(({ bytes }) => bytes as Uint8Array)]))
    const file = openSync(path, 'r+')
    files.push(file)
    let offset = gap.length
    return runs.map(({ map, length, checksum, isCompressed = false }) => {
      offset += length
      return { map: map as number, length, checksum, isCompressed, file, offset: offset - length }
    })
  }

  const manyLists: (readonly (readonly [string, string])[])[] = Array.from({ length: 300 }, (_, run) =>
    Array.from({ length: 20 }, (_, number) => [`key-${(run * 7 + number * 3) % 101}`, `${run}.${number}`] as const),
  )
  const expectedOf = (lists: typeof manyLists): [string, unknown[]][] => {
    const groups = new Map<string, unknown[]>()
    for (const [key, value] of lists.flat()) groups.set(key, [...(groups.get(key) ?? []), value])
    return [...groups].sort(([left], [right]) => (left < right ? -1 : 1))
  }

  it('gives each key once, with its values in the order of the runs', () => {
    expect(groupsOf(makeRuns(manyLists))).to.deep.equal(expectedOf(manyLists))
  })

  it('reads runs from files, through windows smaller than a value', () => {
    const lists = [
      ...manyLists.slice(0, 5),
      [['key-1', 'x'.repeat(700_000)] as const],
      [['k'.repeat(60_000), 'y'] as const],
    ]
    expect(groupsOf(toFile(makeRuns(lists)))).to.deep.equal(expectedOf(lists))
  })

  it('returns byte values that stay intact when the window advances', () => {
    const values = Array.from({ length: 200 }, (_, number) => new Uint8Array(5000).fill(number))
    const [[, found]] = groupsOf(toFile(makeRuns([values.map((value) => ['key', [value]] as const)]))) as [
      [string, unknown[]],
    ]
    expect(found.map((value) => Buffer.from((value as Uint8Array[])[0] as Uint8Array))).to.deep.equal(
      values.map((value) => Buffer.from(value)),
    )
  })

  it('reads back compressed runs, which are smaller', () => {
    const noise = Array.from({ length: 30 }, (_, number) => createHash('sha512').update(`${number}`).digest('hex'))
    const lists = [
      ...manyLists.slice(0, 5),
      [['key-1', 'x'.repeat(700_000)] as const, ['key-2', noise.join('')] as const],
      [['k'.repeat(60_000), 'y'] as const],
    ]
    const sizeOf = (runs: RunSource[]): number => runs.reduce((sum, { length }) => sum + length, 0)
    const compressed = makeRuns(lists, true)
    expect(sizeOf(compressed)).to.be.lessThan(sizeOf(makeRuns(lists)) / 10)
    expect(groupsOf(compressed)).to.deep.equal(expectedOf(lists))
    expect(groupsOf(toFile(compressed))).to.deep.equal(expectedOf(lists))
    let fileCount = 0
    const many = toFile(makeRuns(manyLists, true))
    const merged = reduceFanIn(many, () => join(directory, `merge-${fileCount++}`), files, 4)
    expect(groupsOf(merged)).to.deep.equal(expectedOf(manyLists))
  })

  it('hazard E1.34: refuses a malformed compressed run with a valid checksum', () => {
    const whole = makeRuns([[['key', 'x'.repeat(200_000)]]], true)[0] as RunSource
    const bytes = Buffer.from(whole.bytes as Uint8Array)
    const changed = (change: (copy: Buffer) => unknown): Buffer => {
      const copy = Buffer.from(bytes)
      change(copy)
      return copy
    }
    for (const [what, run] of Object.entries({
      'too short for a head': bytes.subarray(0, 7),
      'cut in a block': bytes.subarray(0, 60),
      'without its last block': bytes.subarray(0, 6 + 4 + bytes.readUInt32BE(6)),
      'more than it can hold': changed((copy) => copy.writeUIntBE(2 ** 45, 0, 6)),
      'more than it holds': changed((copy) => copy.writeUIntBE(200_100, 0, 6)),
      'a block that is longer than the run': changed((copy) => copy.writeUInt32BE(60_000, 6)),
      'a block of something else': changed((copy) => copy.fill(0xff, 10, 40)),
    })) {
      const source = { map: 4, bytes: run, length: run.length, checksum: crc32(run), isCompressed: true }
      expect(() => groupsOf([source]), what)
        .to.throw(CorruptRunError)
        .with.property('map', 4)
    }
  })

  it('merges more runs than may be open at once in rounds, and keeps the order', () => {
    let fileCount = 0
    const merged = reduceFanIn(toFile(makeRuns(manyLists)), () => join(directory, `merge-${fileCount++}`), files, 4)
    expect(merged.length).to.be.at.most(4)
    expect(groupsOf(merged)).to.deep.equal(expectedOf(manyLists))
    expect(readdirSync(directory).length).to.be.greaterThan(75)
  })

  it('skips unread values', () => {
    const merged = new MergedGroups(makeRuns(manyLists))
    const seen: string[] = []
    while (merged.next()) {
      seen.push(merged.keyAsText() as string)
      const values = new GroupValues(merged.readers)
      values.next()
    }
    expect(seen).to.deep.equal(expectedOf(manyLists).map(([key]) => key))
  })

  it('has no groups when there are no runs, or only empty ones', () => {
    expect(groupsOf([])).to.deep.equal([])
    expect(groupsOf([{ map: 0, bytes: new Uint8Array(0), length: 0, checksum: 0 }])).to.deep.equal([])
  })

  for (const location of ['memory', 'a file']) {
    it(`hazard w5: names the map whose run is corrupt, in ${location}, before using any of it`, () => {
      const whole = makeRuns(manyLists.slice(0, 3))
      for (let at = 0; at < (whole[1] as RunSource).length; at += 37) {
        const copies = whole.map((run) => ({ ...run, bytes: Uint8Array.from(run.bytes as Uint8Array) }))
        const bytes = (copies[1] as { bytes: Uint8Array }).bytes
        bytes[at] = (bytes[at] as number) ^ 0x10
        expect(() => groupsOf(location === 'memory' ? copies : toFile(copies)))
          .to.throw(CorruptRunError)
          .with.property('map', 1)
      }
    })
  }

  it('hazard w5: reports a truncated file', () => {
    const runs = toFile(makeRuns(manyLists.slice(0, 3)))
    const last = runs[2] as RunSource
    expect(() => groupsOf([...runs.slice(0, 2), { ...last, offset: (last.offset as number) + 10 }]))
      .to.throw(CorruptRunError)
      .with.property('map', 2)
    closeSync(files.pop() as number)
  })

  it('hazard E1.34: refuses a run with wrong lengths and a valid checksum', () => {
    for (const bytes of [
      [5, 97],
      [1, 97, 0x81],
      [1, 97, 2, 1, 1],
      [1, 97, 1, 9, 1],
      [0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 1],
      [0xff, 0xff, 0xff, 0x7f],
    ]) {
      const run = Uint8Array.from(bytes)
      expect(() => groupsOf([{ map: 4, bytes: run, length: run.length, checksum: crc32(run) }])).to.throw(
        CorruptRunError,
      )
    }
  })
})
