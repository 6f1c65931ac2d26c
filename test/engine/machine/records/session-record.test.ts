/** A session's answers against a model: whatever the order in which requests come, and however the mark rises. */
import { expect } from 'chai'
import { Reader, Writer } from '../../../../src/base/codec.js'
import { type CommandResult, CommandStatus } from '../../../../src/engine/kv/codec/command.js'
import { SessionRecord } from '../../../../src/engine/machine/records/session-record.js'
import { SeededRandom } from '../../../../src/testing/seeded-random.js'
import { newSeed } from '../../../support/seed.js'

const copyOf = (record: SessionRecord) => {
  const writer = new Writer()
  record.encode(writer)
  return SessionRecord.decode(new Reader(writer.finish()))
}

describe('SessionRecord', () => {
  const seed = newSeed()
  it(`finds each answer from the mark on, in place, copied, and after a restart (seed ${seed})`, () => {
    const random = new SeededRandom(seed, 'session')
    for (let run = 0; run < 30; run++) {
      let record = new SessionRecord(5, 1)
      const answers = new Map<number, CommandResult>()
      let lowWater = 1
      for (let step = 1; step < 200; step++) {
        const sequence = lowWater + random.integer(0, run)
        if (!answers.has(sequence)) {
          const body = random.chance(0.2) ? Buffer.alloc(step) : undefined
          const result = { status: CommandStatus.ok, version: step, revision: 2 * step, ...(body && { body }) }
          record.complete(sequence, result, 6, step)
          answers.set(sequence, result)
        }
        if (random.chance(0.3)) lowWater += random.integer(1, 4)
        for (const answered of answers.keys()) if (answered < lowWater) answers.delete(answered)
        if (random.chance(0.1)) record = record.raise(lowWater)
        else record.trim(lowWater)
        if (random.chance(0.1)) record = copyOf(record)
        expect(record.bodyBytes).to.equal([...answers.values()].reduce((sum, { body }) => sum + (body?.length ?? 0), 0))
        expect(record.birth).to.equal(6)
        for (let asked = Math.max(lowWater - 3, 1); asked < lowWater + run + 3; asked++) {
          const found = record.find(asked)
          if (asked < lowWater) expect(found?.status).to.equal(CommandStatus.stale)
          else
            expect(found && { ...found, body: found.body?.length }).to.deep.equal(
              answers.has(asked) ? { ...answers.get(asked)!, body: answers.get(asked)!.body?.length } : undefined,
            )
        }
      }
    }
  })
})
