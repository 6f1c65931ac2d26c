/** Tests what the Raft log store makes of torn, corrupt, missing, truncated and old files. */
import { readFileSync, rmSync, truncateSync, writeFileSync } from 'node:fs'
import { crc32 } from 'node:zlib'
import { expect } from 'chai'
import { CorruptionError } from '../../../../src/base/errors.js'
import { type Frame, frameBytes } from '../../../../src/engine/storage/log/frames.js'
import { blockBytes, type LogFile } from '../../../../src/engine/storage/log/log-files.js'
import { LogScan } from '../../../../src/engine/storage/log/log-scan.js'
import { Segment } from '../../../../src/engine/storage/log/segment-pool.js'
import { SeededRandom } from '../../../../src/testing/seeded-random.js'
import { failureOf } from '../../../support/conditions.js'
import { newSeed } from '../../../support/seed.js'
import { baseAt, describeEntries, entry, type LogFixture, withLog, work } from '../../support/log-fixture.js'

const groups = [1, 2, 3]

function change(path: string, edit: (bytes: Buffer) => void): void {
  const bytes = readFileSync(path)
  edit(bytes)
  writeFileSync(path, bytes)
}

function flip(path: string, offset: number): void {
  change(path, (bytes) => {
    bytes[offset]! ^= 0x10
  })
}

async function append(log: LogFixture, group: number, count: number, text?: string): Promise<void> {
  const { lastIndex } = (await log.store.load(group))!
  for (let index = lastIndex + 1; index <= lastIndex + count; index++)
    await log.store.write([{ group, work: work([entry(index, 1, text)]) }])
}

/** Scans the files as opening does, but changes nothing. `edit` may change or replace the contents of each file. */
function scan(log: LogFixture, edit: (bytes: Buffer, path: string) => Buffer | undefined = () => undefined) {
  const scanner = new LogScan(log.anchor!, groups)
  for (const [id, path] of log.paths.entries()) {
    const original = readFileSync(path)
    const bytes = edit(original, path) ?? original
    scanner.add(new Segment(id, {} as LogFile, bytes.length), bytes)
  }
  return scanner.finish()
}

/** Makes the first file large enough for a whole test. */
function oneFile(log: LogFixture): void {
  log.segmentBytes = 8 * 1024 * 1024
}

describe('a corrupt Raft log', () => {
  for (const ending of ['crash', 'close'] as const)
    it(`hazard d5, d6, D6: after a ${ending}, a flipped bit anywhere in a write makes only its groups corrupt`, () => {
      const run = async (log: LogFixture) => {
        await log.store.write([
          { group: 1, work: work([entry(1, 1)], { hardState: { term: 1, vote: 'a' } }) },
          { group: 2, work: work([entry(1, 1)]) },
        ])
        await log.store.write([{ group: 3, work: work([], { hardState: { term: 1, vote: 'b' } }) }])
        await (ending === 'crash' ? log.crash() : log.store.close())
        const [shared, last] = log.frames().slice(-2) as [Frame & { path: string }, Frame & { path: string }]
        for (const frame of [shared, last]) {
          const { records } = frame.directory!
          const end = frame.offset + frameBytes(readFileSync(frame.path).subarray(frame.offset))
          for (let at = frame.offset; at < end; at++) {
            const { losses, logs } = scan(log, (bytes) => void bytes.writeUInt8(bytes[at]! ^ 0x10, at))
            const owners = records.filter(({ offset, bytes }) => at >= offset && at < offset + bytes)
            const affected = new Set((owners.length > 0 ? owners : records).map(({ group }) => group))
            // Only the last write before a crash may be torn, and it is dropped as a whole.
            const isTorn = frame === last && ending === 'crash'
            expect([...losses.keys()], `byte ${at}`).to.have.members(isTorn ? [] : [...affected])
            if (isTorn) expect(logs.get(3)!.loaded().hardState.term).to.equal(0)
          }
        }
      }
      return withLog(groups, run, oneFile)
    })

  it('hazard d6: a write that a restart has relied on is no longer treated as torn', () =>
    withLog(groups, async (log) => {
      await append(log, 1, 1)
      await log.crash()
      await log.open()
      await log.crash()
      const { path, directory } = log.frames().findLast((frame) => frame.directory!.records.length > 0)!
      flip(path, directory!.records.at(-1)!.offset)
      await log.open()
      expect(await log.corruptGroups()).to.have.length(1)
    }))

  it('hazard d6, d8: permanently marks every group that may have been in consecutive lost writes', () => {
    const run = async (log: LogFixture) => {
      await append(log, 1, 3)
      await log.store.write([{ group: 2, work: work([], { hardState: { term: 4, vote: 'a' } }) }])
      await log.crash()
      const { path, offset } = log.frames().at(-3)!
      const intact = readFileSync(path)
      change(path, (bytes) => bytes.fill(0, offset, offset + 2 * blockBytes))
      await log.open()
      // Group 2 has a complete state after the gap.
      expect(await log.corruptGroups()).to.deep.equal([1, 3])
      await append(log, 2, 1)
      await log.store.close()
      writeFileSync(path, intact)
      await log.open()
      expect(await log.corruptGroups()).to.deep.equal([1, 3])
    }
    return withLog(groups, run, oneFile)
  })

  const losses: Record<string, (log: LogFixture, newest: string) => void> = {
    'the newest file is empty': (_, newest) => truncateSync(newest, 0),
    'the newest file is truncated': (_, newest) => truncateSync(newest, 2 * blockBytes),
    'the newest file holds other data': (_, newest) => change(newest, (bytes) => bytes.reverse()),
  }
  for (const ending of ['crash', 'close'] as const)
    for (const [name, lose] of Object.entries(losses))
      it(`hazard d9, d10: after a ${ending}, no replica loads if ${name}, and each can be replaced`, () => {
        const run = async (log: LogFixture) => {
          await append(log, 1, 3)
          await (ending === 'crash' ? log.crash() : log.store.close())
          const { path } = log.frames().at(-1)!
          lose(log, path)
          await log.open()
          expect(await log.corruptGroups()).to.deep.equal(groups)
          expect(await failureOf(log.store.load(1))).to.be.instanceOf(CorruptionError)
          await log.store.remove(1)
          await log.store.create(1, baseAt(0, 0))
          await append(log, 1, 1, 'new')
          expect(describeEntries(await (await log.reopen()).read(1, 1, 9, 1000))).to.deep.equal(['1:1:new'])
          expect(await log.corruptGroups()).to.deep.equal([2, 3])
        }
        return withLog(groups, run, oneFile)
      })

  it('hazard d9, d10: does not open without its newest file or its anchor, and is whole when they are back', () =>
    withLog(groups, async (log) => {
      await append(log, 1, 40)
      await log.crash()
      const [{ anchor }, newest] = [log, log.frames().at(-1)!.path]
      for (const missing of [[newest], log.paths, []]) {
        const saved = missing.map((path) => [path, readFileSync(path)] as const)
        for (const path of missing) rmSync(path)
        if (missing.length === 0) log.anchor = undefined
        expect(await failureOf(log.open())).to.be.instanceOf(CorruptionError)
        for (const [path, bytes] of saved) writeFileSync(path, bytes)
        log.anchor = anchor
      }
      expect((await (await log.open()).load(1))!.lastIndex).to.equal(40)
      expect(await log.corruptGroups()).to.deep.equal([])
    }))

  it('hazard d9: loses nothing, then or later, if only unused blocks were truncated from the newest file', () => {
    const run = async (log: LogFixture) => {
      await log.store.close()
      const { path, end } = log.frames().at(-1)!
      truncateSync(path, end + blockBytes)
      await log.open()
      await append(log, 1, 1)
      await log.crash()
      expect(scan(log).losses.size).to.equal(0)
    }
    return withLog(groups, run, oneFile)
  })

  it('hazard d8, d20: detects an old copy of the newest file, and tolerates an old anchor', () => {
    const run = async (log: LogFixture) => {
      await log.reopen()
      const [{ anchor }, path] = [log, log.paths[0]!]
      const old = readFileSync(path)
      await append(log, 2, 1)
      await log.store.close()
      expect([...scan(log, () => old).losses.keys()]).to.deep.equal([2])
      await log.open()
      await append(log, 2, 60)
      await log.store.close()
      log.anchor = anchor
      expect((await (await log.open()).load(2))!.lastIndex).to.equal(61)
    }
    return withLog(groups, run, oneFile)
  })

  it('hazard d10, D8.61: a lost older file affects exactly the groups that need it', () =>
    withLog(groups, async (log) => {
      await append(log, 1, 1)
      await append(log, 2, 1)
      const { path } = log.frames().findLast(({ directory }) => directory!.records.length === 2)!
      while (log.frames().at(-1)!.path === path) await log.store.write([{ group: 3, work: work([]) }])
      await log.store.write([{ group: 1, work: null, compactTo: baseAt(1, 1) }])
      await log.store.close()
      rmSync(path)
      await log.open()
      expect(await log.corruptGroups()).to.deep.equal([2])
    }))

  it('hazard D2.12: does not fall back on truncated entries when their replacement is lost', () =>
    withLog(groups, async (log) => {
      await log.store.write([{ group: 1, work: work([entry(1, 1), entry(2, 1), entry(3, 1)]) }])
      await log.store.write([{ group: 1, work: work([entry(2, 2)], { truncateFrom: 2 }) }])
      await log.store.write([{ group: 1, work: work([entry(3, 2)], { hardState: { term: 2, vote: null } }) }])
      await log.store.close()
      const { path, directory } = log
        .frames()
        .filter((frame) => frame.ordinal > 0)
        .at(-2)!
      flip(path, directory!.records.at(-1)!.offset)
      await log.open()
      expect(await log.corruptGroups()).to.deep.equal([1])
    }))

  it('hazard d8: never loads the intact part of a torn write that stayed behind in an older segment', () => {
    const run = async (log: LogFixture) => {
      await append(log, 1, 1)
      await append(log, 3, 1)
      await log.store.write([
        { group: 1, work: work([entry(2, 1, 'torn'), entry(3, 1, 'torn')]) },
        { group: 2, work: work([entry(1, 1)]) },
      ])
      await log.crash()
      // The damage to group 3 makes the log continue in a new segment, instead of overwriting the torn write.
      for (const { path, directory } of log.frames().slice(-2)) flip(path, directory!.records.at(-1)!.offset)
      await log.open()
      await append(log, 1, 2)
      const found = await (await log.reopen()).read(1, 2, 3, 1000)
      expect(describeEntries(found)).to.deep.equal(['2:1:1.2', '3:1:1.3'])
    }
    return withLog(groups, run, oneFile)
  })

  it('keeps the original of a record whose intact copy is in a torn write', () => {
    let writes = 0
    // The second write of the marker is its copy. It reaches the disk damaged, and nothing is written after it.
    const tearCopy = (log: LogFixture) => {
      const { files } = log
      const open = async (id: number): Promise<LogFile> => {
        const file = await files.open(id)
        const write: LogFile['write'] = async (bytes, position) => {
          const at = Buffer.from(bytes).indexOf('marker')
          if (at < 0 || ++writes !== 2) return file.write(bytes, position)
          await file.write(Buffer.from(bytes).fill(0, at, at + 1), position)
          throw new Error('The power has failed')
        }
        return { ...file, write }
      }
      log.files = { ...files, open }
    }
    const run = async (log: LogFixture) => {
      await log.store.write([
        { group: 1, work: work([entry(1, 1)]) },
        { group: 2, work: work([entry(1, 1, 'marker')]) },
      ])
      expect(await failureOf(append(log, 3, 500))).to.have.property('message', 'The power has failed')
      await log.crash()
      await log.open()
      await append(log, 3, 1, 'x'.repeat(1000))
      expect(describeEntries(await log.store.read(1, 1, 1, 1000))).to.deep.equal(['1:1:1.1'])
    }
    return withLog(groups, run, tearCopy)
  })

  it('hazard d7: mistakes neither a frame inside a value nor a misdirected frame for the end of the log', () => {
    const run = async (log: LogFixture) => {
      await append(log, 1, 2)
      await log.store.write([{ group: 1, work: work([], { hardState: { term: 9, vote: 'c' } }) }])
      await log.crash()
      const [early, last] = [log.frames().at(-2)!, log.frames().at(-1)!]
      const { losses, logs } = scan(log, (bytes) => {
        bytes.copy(bytes, last.end, early.offset, early.end)
        // A client can guess everything about the next frame except the salt.
        bytes.copy(bytes, last.end + blockBytes, last.offset, last.end)
        bytes.writeUInt32BE(last.ordinal + 5, last.end + blockBytes + 16)
        bytes[last.end + blockBytes + 3]! ^= 1
        bytes.writeUInt32BE(crc32(bytes.subarray(last.end + blockBytes).subarray(0, 32)), last.end + blockBytes + 32)
        return bytes
      })
      expect(losses.size).to.equal(0)
      expect(logs.get(1)!.loaded()).to.deep.include({ lastIndex: 2, hardState: { term: 9, vote: 'c' } })
    }
    return withLog(groups, run, oneFile)
  })

  it('hazard d5: a record that rots while the node runs is neither returned nor copied forward', () =>
    withLog(groups, async (log) => {
      const reported: number[] = []
      log.store.onCorruption = (group) => reported.push(group)
      await log.store.write([1, 2].map((group) => ({ group, work: work([entry(1, 1)]) })))
      const { path, directory } = log.frames().at(-1)!
      flip(path, directory!.records[1]!.offset)
      expect(await failureOf(log.store.read(1, 1, 1, 1000))).to.be.instanceOf(CorruptionError)
      for (let index = 1; reported.length === 0; index++) {
        expect(index).to.be.below(500)
        await log.store.write([{ group: 3, work: work([entry(index, 1)]) }])
      }
      expect(reported).to.deep.equal([1])
      expect(await failureOf(log.store.read(1, 1, 1, 1000))).to.be.instanceOf(CorruptionError)
      await log.reopen()
      expect(await log.corruptGroups()).to.deep.equal([1])
    }))

  it('loads each group unchanged or reports it as corrupt, whatever happens to the files of a closed log', () =>
    withLog(groups, async (log) => {
      const seed = newSeed()
      const random = new SeededRandom(seed, 'damage')
      for (let term = 1; term <= 40; term++) {
        const group = random.pick(groups)
        const { lastIndex } = (await log.store.load(group))!
        const first = random.integer(Math.max(1, lastIndex - 1), lastIndex + 1)
        const entries = [0, 1, 2].map((at) => entry(first + at, term, 'x'.repeat(random.pick([1, 100, 2000]))))
        await log.store.write([{ group, work: work(entries, { hardState: { term, vote: 'a' } }) }])
      }
      await log.store.close()
      const describe = ({ logs }: ReturnType<typeof scan>, group: number) => [
        logs.get(group)?.loaded(),
        [...(logs.get(group)?.table.recordsFrom(0) ?? [])].map(({ checksum }) => checksum),
      ]
      const intact = scan(log)
      let corrupt = 0
      for (let round = 0; round < 1000; round++) {
        const damaged = scan(log, (bytes) => {
          const near = () =>
            random.integer(0, bytes.length / blockBytes - 1) * blockBytes + random.pick([0, random.integer(0, 150)])
          const [at, length] = [near(), random.pick([1, 8, 512, 3 * blockBytes])]
          const how = random.integer(0, 12)
          if (how === 0) bytes.set(random.bytes(Math.min(length, bytes.length - at)), at)
          if (how === 1) bytes.fill(0, at, Math.min(bytes.length, at + length))
          if (how === 2) bytes.subarray(near()).copy(bytes, at, 0, length)
          return how === 3 ? bytes.subarray(0, at) : bytes
        })
        corrupt += damaged.losses.size
        for (const group of groups.filter((each) => !damaged.losses.has(each)))
          expect(describe(damaged, group), `seed ${seed}, round ${round}`).to.deep.equal(describe(intact, group))
      }
      expect(corrupt).to.be.within(100, 2900)
    }))
})

describe('LogStore after a write that may have failed', () => {
  /** Opens the log, and returns the frames that it wrote before it moved the anchor. */
  async function rewrittenFrames(log: LogFixture): Promise<Frame[]> {
    const { files, anchor } = log
    const frames = log.frames()
    const rewritten: Frame[] = []
    const open = async (id: number): Promise<LogFile> => {
      const file = await files.open(id)
      const write: LogFile['write'] = async (bytes, position) => {
        const frame = frames.find(({ path, offset }) => path.endsWith(`-${id}`) && offset === position)!
        expect(bytes).to.deep.equal(readFileSync(frame.path).subarray(position, frame.end))
        await file.write(bytes, position)
        if (log.anchor === anchor) rewritten.push(frame)
      }
      return { ...file, write }
    }
    log.files = { ...files, open }
    await log.open()
    return rewritten
  }

  for (const segment of ['the anchored segment', 'a newer segment'])
    it(`hazard d12: writes the last frame of ${segment} again before it relies on it`, () =>
      withLog(groups, async (log) => {
        await log.reopen()
        const anchor = log.anchor!
        do await append(log, 1, 1, 'x'.repeat(2 * blockBytes))
        while (log.anchor!.segment === anchor.segment)
        await log.crash()
        if (segment === 'a newer segment') log.anchor = anchor
        expect(await rewrittenFrames(log)).to.deep.equal(log.frames().slice(-1))
      }))

  it('writes nothing after a clean shutdown', () =>
    withLog(groups, async (log) => {
      await log.store.close()
      expect(await rewrittenFrames(log)).to.deep.equal([])
    }))
})
