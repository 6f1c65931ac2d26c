/** Checks a session's stored results against a model, for any request order and any advance of the low-water mark. */
import { expect } from 'chai'
import { Reader, Writer } from '../../../../src/base/codec.js'
import { SessionRecord } from '../../../../src/engine/machine/records/session-record.js'
import { type CommandResult, CommandStatus } from '../../../../src/protocol/entries/command.js'
import { SeededRandom } from '../../../../src/testing/seeded-random.js'
import { newSeed } from '../../../support/seed.js'

const copyOf = (record: SessionRecord) => {
  const writer = new Writer()
  record.encode(writer)
  return SessionRecord.decode(new Reader(writer.finish()))
}

describe('SessionRecord', () => {
  const seed = newSeed()
  it(`finds each result from the low-water mark on, after trimming, copying and encoding (seed ${seed})`, () => {
    const random = new SeededRandom(seed, 'session')
    for (let run = 0; run < 30; run++) {
      let record = new SessionRecord(5, 1)
      const responses = new Map<number, CommandResult>()
      let lowWater = 1
      for (let step = 1; step < 200; step++) {
        const sequence = lowWater + random.integer(0, run)
        if (!responses.has(sequence)) {
          const body = random.chance(0.2) ? Buffer.alloc(step) : undefined
          const result = { status: CommandStatus.ok, version: step, revision: 2 * step, ...(body && { body }) }
          record.complete(sequence, result, 6, step)
          responses.set(sequence, result)
        }
        if (random.chance(0.3)) lowWater += random.integer(1, 4)
        for (const completed of responses.keys()) if (completed < lowWater) responses.delete(completed)
        if (random.chance(0.1)) record = record.trimmedCopy(lowWater)
        else record.trim(lowWater)
        if (random.chance(0.1)) record = copyOf(record)
        expect(record.bodyBytes).to.equal(
          [...responses.values()].reduce((sum, { body }) => sum + (body?.length ?? 0), 0),
        )
        expect(record.sessionStart).to.equal(6)
        for (let result = Math.max(lowWater - 3, 1); result < lowWater + run + 3; result++) {
          const found = record.find(result)
          if (result < lowWater) expect(found?.status).to.equal(CommandStatus.stale)
          else
            expect(found && { ...found, body: found.body?.length }).to.deep.equal(
              responses.has(result)
                ? { ...responses.get(result)!, body: responses.get(result)!.body?.length }
                : undefined,
            )
        }
      }
    }
  })
})
