/** Tests the verification of a running Raft log, and its repair. */
import { closeSync, openSync, readFileSync, writeSync } from 'node:fs'
import { basename } from 'node:path'
import { expect } from 'chai'
import { frameBytes, RecordKind } from '../../../../src/engine/storage/log/frames.js'
import { SeededRandom } from '../../../../src/testing/seeded-random.js'
import { newSeed } from '../../../support/seed.js'
import { baseAt, describeEntries, entry, type LogFixture, withLog, work } from '../../support/log-fixture.js'

const groups = [1, 2]

function flip(path: string, offset: number): void {
  const descriptor = openSync(path, 'r+')
  writeSync(descriptor, Uint8Array.of(readFileSync(path)[offset]! ^ 0x10), 0, 1, offset)
  closeSync(descriptor)
}

async function append(log: LogFixture, first: number, last: number, text?: string): Promise<void> {
  for (let index = first; index <= last; index++)
    await log.store.write(groups.map((group) => ({ group, work: work([entry(index, 1, text)]) })))
}

async function verify(log: LogFixture) {
  const found = { files: [] as string[], losses: [] as [group: number, lastIndex: number][] }
  await log.store.verify(async () => {}, {
    onDamagedFile: (name) => found.files.push(name),
    onLostEntries: (group, lastIndex) => found.losses.push([group, lastIndex]),
  })
  return found
}

const nothing = { files: [], losses: [] }

describe('verification of a running Raft log', () => {
  it('finds nothing in an intact log, with large frames, reused files and concurrent writes', () =>
    withLog(groups, async (log) => {
      await append(log, 1, 2, 'x'.repeat(200_000))
      for (let round = 0; round < 6; round++) {
        const first = 3 + 20 * round
        const [found] = await Promise.all([verify(log), append(log, first, first + 19)])
        expect(found).to.deep.equal(nothing)
        await log.store.write(groups.map((group) => ({ group, work: null, compactTo: baseAt(first + 10, 1) })))
      }
    }))

  it('repairs a flipped bit in a header, a directory or a state record, in any file', () =>
    withLog(groups, async (log) => {
      const random = new SeededRandom(newSeed())
      let last = 0
      for (let round = 0; round < 20; round++) {
        await append(log, last + 1, last + 3)
        last += 3
        await log.store.write([{ group: 1, work: work([], { hardState: { term: round + 1, vote: 'a' } }) }])
        const frames = log.frames()
        const isState = round % 2 === 0
        const live = [...log.store.table(1).recordsFrom(1)]
        const { segment, offset: recordOffset } = random.pick(live)
        const frame = isState
          ? frames.at(-1)!
          : frames.findLast((each) => basename(each.path) === `segment-${segment!.id}` && each.offset < recordOffset)!
        const { records } = frame.directory!
        const end = frame.offset + frameBytes(readFileSync(frame.path).subarray(frame.offset))
        const isInEntries = (at: number) =>
          records.some(({ kind, offset, bytes }) => kind === RecordKind.entries && at >= offset && at < offset + bytes)
        const offsets = Array.from({ length: end - frame.offset }, (_, at) => frame.offset + at)
        flip(frame.path, random.pick(offsets.filter((at) => !isInEntries(at))))

        expect(await verify(log)).to.deep.equal({ files: [basename(frame.path)], losses: [] })
        expect(await verify(log)).to.deep.equal(nothing)
        await log.reopen()
        expect(await log.corruptGroups()).to.deep.equal([])
        expect((await log.store.load(1))!.hardState).to.deep.equal({ term: round + 1, vote: 'a' })
        const expected = Array.from({ length: last }, (_, at) => entry(at + 1, 1))
        expect(describeEntries(await log.store.read(1, 1, last, 1e6))).to.deep.equal(describeEntries(expected))
      }
    }))

  for (const lost of [4, 8])
    it(`reports the loss of entry ${lost} of 8, and the log loads again once it is compacted that far`, () =>
      withLog(groups, async (log) => {
        await append(log, 1, 8)
        const [{ segment, offset } = expect.fail()] = log.store.table(2).recordsFrom(lost)
        flip(log.paths.find((path) => basename(path) === `segment-${segment!.id}`)!, offset)
        expect(await verify(log)).to.deep.equal({ files: [`segment-${segment!.id}`], losses: [[2, lost]] })
        await log.store.write([{ group: 2, work: null, compactTo: baseAt(lost, 1) }])
        await append(log, 9, 9)
        expect(await log.store.read(2, lost + 1, 9, 1e6)).to.have.length(9 - lost)
        await log.reopen()
        expect(await log.corruptGroups()).to.deep.equal([])
      }))
})
