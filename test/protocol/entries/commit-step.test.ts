/** The formats of transactions survive a round trip, and their decoders refuse everything else with a typed error. */
import { expect } from 'chai'
import { Reader, Writer } from '../../../src/base/codec.js'
import { CorruptionError } from '../../../src/base/errors.js'
import { TransactionsRecord } from '../../../src/engine/machine/records/transactions-record.js'
import { CommandType, checkBatch, writeBatchHeader, writeCommand } from '../../../src/protocol/entries/command.js'
import {
  type CommitStep,
  encodeStep,
  readStep,
  type Step,
  StepAction,
} from '../../../src/protocol/entries/commit-step.js'
import { type Footprint, keepExpiry } from '../../../src/protocol/keys/footprint.js'
import { shardOfLatin1 } from '../../../src/protocol/keys/sharding.js'
import {
  encodeReservation,
  encodeValidation,
  readReservation,
  readValidation,
} from '../../../src/protocol/messages/transaction-protocol.js'
import { fc } from '../../support/fast-check.js'

const plain = { noNullPrototype: true }
const bytes = (minLength: number, maxLength: number) =>
  fc.uint8Array({ minLength, maxLength }).map((array) => Buffer.from(array))
const text = (minLength: number, maxLength: number) =>
  bytes(minLength, maxLength).map((buffer) => buffer.toString('latin1'))
const list = <Item>(item: fc.Arbitrary<Item>) => fc.array(item, { maxLength: 3 })
const [id, name, number] = [text(16, 16), text(1, 5), fc.maxSafeNat()]
const ticket = fc.record({ number: fc.integer({ min: 1 }), owner: id }, plain)
const range = { gte: text(0, 5), lt: fc.option(name) }
const expiry = fc.oneof(fc.constantFrom(undefined, keepExpiry), fc.integer({ min: 1 }), bytes(16, 16))
const put = { name, value: bytes(0, 9), expiry }
const deletion = name.map((name) => ({ name, value: null, expiry: undefined }))
const write = fc.oneof(fc.record({ ...put, viewLength: fc.nat(5) }, plain), deletion)
/** A part that has been prepared has passed the guards, so its puts name no view. */
const preparedWrites = list(fc.oneof(fc.record(put, plain), deletion))
const parts = {
  reads: list(fc.record({ name, revision: number }, plain)),
  writes: list(write),
  ranges: list(fc.record(range, plain)),
}
const amount = fc.bigInt({ min: -(2n ** 63n), max: 2n ** 63n - 1n }).map((integer) => Buffer.from(`${integer}`))
const sum = fc.record({ name, value: amount, expiry, viewLength: fc.nat(5), isSum: fc.constant(true) }, plain)
const footprint = fc.record({ ...parts, writes: list(fc.oneof(write, sum)) }, plain) as fc.Arbitrary<Footprint>
const predictions = list(fc.record({ name, revision: number, fingerprint: text(1, 64) }, plain))
const predicted = fc.record({ ...parts, reads: predictions }, plain) as fc.Arbitrary<Footprint>
const action = <Name extends keyof typeof StepAction>(which: Name) => fc.constant(StepAction[which])

const step: fc.Arbitrary<Step> = fc.oneof(
  fc.record(
    {
      action: action('prepare'),
      id,
      ticket: fc.option(ticket),
      home: number,
      generation: number,
      recoveryDelayMs: fc.nat(8000),
      footprint,
    },
    plain,
  ),
  fc.record(
    {
      action: action('commit'),
      ticket: fc.option(ticket),
      prepared: fc.option(fc.record({ id, generation: number, shards: list(number) }, plain)),
      parts: list(fc.record({ shard: number, footprint: fc.oneof(footprint, predicted) }, plain)),
      scanned: fc.record({ group: number, ranges: list(fc.record({ ...range, index: number }, plain)) }, plain),
    },
    { ...plain, requiredKeys: ['action', 'ticket', 'prepared', 'parts'] },
  ),
  fc.record({ action: action('resolve'), id, isCommitted: fc.boolean() }, plain),
  fc.record({ action: action('inquire'), id, generation: number }, plain),
  fc.record({ action: action('forget'), ids: list(id) }, plain),
)

function describeFormat<Value>(
  title: string,
  values: fc.Arbitrary<Value>,
  encode: (value: Value) => Uint8Array,
  decode: (bytes: Uint8Array) => Value,
) {
  describe(title, () => {
    it('round-trips through its encoding', async () => {
      await fc.assert(fc.property(values, (value) => void expect(decode(encode(value))).to.deep.equal(value)))
    })

    it('is refused if it is truncated, and refused or decoded if a byte is changed', async () => {
      const property = fc.property(values, fc.nat(), fc.nat(255), (value, position, byte) => {
        const encoded = Buffer.from(encode(value))
        expect(() => decode(encoded.subarray(0, position % encoded.length))).to.throw(CorruptionError)
        encoded[position % encoded.length] = byte
        try {
          decode(encoded)
        } catch (error) {
          expect(error).to.be.instanceOf(CorruptionError)
        }
      })
      await fc.assert(property, { numRuns: 400 })
    })
  })
}

describeFormat('a commit step', step, encodeStep, readStep)

describe('a sum in a commit step', () => {
  const encoded = (value: string) => {
    const writes = [{ name: 'a', value: Buffer.from(value), expiry: undefined, isSum: true }]
    const parts = [{ shard: 0, footprint: { reads: [], writes, ranges: [] } }]
    return Buffer.from(encodeStep({ action: StepAction.commit, ticket: null, prepared: null, parts }))
  }

  it('is a put with a flag, to which index guards apply', () => {
    expect(encoded('-7').toString('hex')).to.equal('0002000001000001 0161 0d 00 022d37 00'.replaceAll(' ', ''))
    const [part] = (readStep(encoded('-7')) as CommitStep).parts
    expect(part!.footprint.writes[0]).to.include({ isSum: true, viewLength: 0 })
  })

  it('is refused unless it is a put of an integer of 64 bits', () => {
    for (const value of ['', '1.5', '01', `${2n ** 63n}`])
      expect(() => readStep(encoded(value))).to.throw(CorruptionError, /amount of a sum/)
    for (const kind of [4, 8, 12, 17]) {
      const changed = encoded('1').fill(kind, 10, 11)
      expect(() => readStep(changed)).to.throw(CorruptionError, `Unknown write ${kind}`)
    }
  })
})

describeFormat(
  'a validation',
  fc.record(
    {
      shards: list(number),
      id: fc.option(id),
      reads: list(fc.record({ name, revision: number, index: number }, plain)),
      ranges: list(fc.record({ ...range, index: number }, plain)),
    },
    plain,
  ) as fc.Arbitrary<ReturnType<typeof readValidation>>,
  encodeValidation,
  readValidation,
)

const names = list(fc.record({ name }, plain))
describeFormat(
  'a reservation',
  fc.record(
    {
      shards: list(number),
      ticket,
      version: number,
      holdMs: fc.nat(5000),
      reads: names,
      writes: names,
      ranges: parts.ranges,
    },
    plain,
  ) as fc.Arbitrary<ReturnType<typeof readReservation>>,
  encodeReservation,
  readReservation,
)

describe('a reservation with sums', () => {
  it('round-trips, and adds them only at the end', async () => {
    const sums = fc.array(fc.record({ name, isSum: fc.constant(true) }, plain), { minLength: 1, maxLength: 3 })
    const property = fc.property(ticket, names, sums, (ticket, writes, sums) => {
      const plainRequest = { shards: [1], ticket, version: 1, holdMs: 1, reads: [], writes, ranges: [] }
      const request = { ...plainRequest, writes: [...writes, ...sums] }
      const encoded = Buffer.from(encodeReservation(request))
      expect(readReservation(encoded)).to.deep.equal(request)
      expect(() => readReservation(encoded.subarray(0, -1))).to.throw(CorruptionError)
      expect(readReservation(encoded.subarray(0, encodeReservation(plainRequest).length))).to.deep.equal(plainRequest)
    })
    await fc.assert(property)
  })
})

describeFormat(
  "a shard's record of transactions",
  fc.record(
    {
      generation: number,
      parts: fc.uniqueArray(
        fc.record({ id, dueMs: number, home: number, generation: number, ...parts, writes: preparedWrites }, plain),
        {
          maxLength: 2,
          selector: (part) => part.id,
        },
      ),
      commits: fc.uniqueArray(fc.record({ id, dueMs: number, shards: list(number) }, plain), {
        maxLength: 2,
        selector: (commit) => commit.id,
      }),
    },
    plain,
  ) as fc.Arbitrary<ReturnType<typeof contentOf>>,
  ({ generation, parts, commits }) => {
    const record = Object.assign(new TransactionsRecord(), { generation })
    for (const part of parts) record.addPart(part)
    for (const commit of commits) record.commits.set(commit.id, commit)
    const writer = new Writer()
    record.copy().encode(writer)
    return writer.finish()
  },
  (encoded) => contentOf(TransactionsRecord.decode(new Reader(encoded))),
)

function contentOf({ generation, parts, commits }: TransactionsRecord) {
  return { generation, parts: [...parts.values()], commits: [...commits.values()] }
}

describe('the check of a commit step before it is proposed', () => {
  const limits = { maxKeyBytes: 8, maxValueBytes: 10, maxBatchOperations: 3, maxBatchBytes: 20 }
  const shard = shardOfLatin1('{a}', 0, 4)
  const check =
    (changes: Partial<Footprint>, home = 0) =>
    () => {
      const footprint = { reads: [], writes: [], ranges: [], ...changes }
      const value = encodeStep({
        action: StepAction.prepare,
        id: 'x'.repeat(16),
        ticket: null,
        home,
        generation: 0,
        recoveryDelayMs: 0,
        footprint,
      })
      const writer = new Writer()
      const unconditional = { ifVersion: undefined, ifRevision: undefined, fence: undefined, lifetime: undefined }
      writeBatchHeader(writer, { session: new Uint8Array(8), sessionStart: 1, lowWater: 1 }, 1)
      writeCommand(
        writer,
        { type: CommandType.step, sequence: 1, shard, key: new Uint8Array(0), value, ...unconditional },
        1,
      )
      checkBatch(writer.finish(), 4, limits)
    }
  const reads = (...names: string[]) => ({ reads: names.map((name) => ({ name, revision: 0 })) })
  const writes = (...sizes: number[]) => ({
    writes: sizes.map((size) => ({ name: '{a}', value: Buffer.alloc(size), expiry: undefined })),
  })

  it('accepts a step at the limits, and refuses one beyond them or outside its shard', () => {
    expect(check({ ...reads('{a}'), ...writes(10, 1) })).to.not.throw()
    expect(check({ ...reads('{a}'), ...writes(10, 2) })).to.throw(/exceeds the limits/)
    expect(check(reads('{a}1', '{a}2', '{a}3', '{a}4'))).to.throw(/exceeds the limits/)
    expect(check(writes(11))).to.throw(/value of 11 bytes/)
    for (const key of ['', '{b}', '{a}456789']) expect(check(reads(key))).to.throw(/not valid in shard/)
    expect(check({ ranges: [{ gte: '', lt: '0123456789' }] })).to.throw(/bound of a range/)
    expect(check({}, 4)).to.throw(/does not exist/)
  })
})
