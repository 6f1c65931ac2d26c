/** Tests a replica's pins against copies of its contents, and their limits. */

import { expect } from 'chai'
import { toLatin1 } from '../../../src/base/bytes.js'
import { systemRuntime } from '../../../src/base/runtime.js'
import { PinnedReader } from '../../../src/engine/machine/pinned-reader.js'
import { CommandType, stampEntry } from '../../../src/protocol/entries/command.js'
import { ScanForm, type ScanRequest, writeReadKeys } from '../../../src/protocol/messages/kv-protocol.js'
import {
  encodePinStep,
  PinAction,
  PinnedForm,
  PinPurpose,
  type PinStep,
  readPinnedRead,
  readPinStep,
  writePinnedHead,
} from '../../../src/protocol/messages/pin-protocol.js'
import { SeededRandom } from '../../../src/testing/seeded-random.js'
import { newSeed } from '../../support/seed.js'
import {
  encodeCommands,
  type MachineFixture,
  machineShards,
  shardOfKey,
  withMachine,
} from '../support/machine-fixture.js'

const shards = Array.from({ length: machineShards }, (_, shard) => shard)
const idOf = (name: string) => name.padEnd(16)
let sequence = 0

function write(fixture: MachineFixture, key: string, value: string | null) {
  const command = { sequence: ++sequence, shard: shardOfKey(key), key: Buffer.from(key) }
  const change = value === null ? { type: CommandType.delete } : { type: CommandType.put, value: Buffer.from(value) }
  fixture.apply(encodeCommands(1, sequence, [{ ...command, ...change }]))
}

function step(
  fixture: MachineFixture,
  action: PinStep['action'],
  id: string,
  { prefix = '', holder = '', atMs = 0 } = {},
) {
  const pins = [{ id: idOf(id), ranges: [{ gte: prefix, lt: `${prefix}~` }] }]
  const entry = encodePinStep({ action, holder: idOf(holder), pins, shards })
  stampEntry(entry, atMs)
  fixture.apply(entry)
  return new PinnedReader(fixture.machine, fixture.machine.pins.open.at(-1)!)
}

const openIds = ({ machine }: MachineFixture) => machine.pins.open.map(({ id }) => id.trim())
const pageOf = (prefix: string): ScanRequest => ({
  ...{ gte: Buffer.from(prefix), lt: Buffer.from(`${prefix}~`) },
  ...{ reverse: false, form: ScanForm.entries, maxEntries: 10, maxBytes: 1000 },
})

describe('Pins', () => {
  it('show their own point while keys change during the reads, and pins of other ranges begin and end', () =>
    withMachine(async (fixture) => {
      const seed = newSeed()
      const random = new SeededRandom(seed)
      const content = new Map<string, string>()
      const open: { id: string; prefix: string; reader: PinnedReader; copy: Map<string, string> }[] = []
      const change = (deleteShare = 0.5) => {
        const key = `${random.pick(['a', 'b'])}${random.integer(0, 40)}`
        if (random.chance(deleteShare)) content.delete(key)
        else content.set(key, `${sequence}`)
        write(fixture, key, content.get(key) ?? null)
      }
      for (let round = 0; round < 300; round++) {
        const deleteShare = random.pick([0, 0.5, 1])
        for (let left = random.pick([1, 5, 100]); left > 0; left--) change(deleteShare)
        if (random.chance(0.1)) fixture.store.flushSoon()
        if (open.length > 4) step(fixture, PinAction.release, open.splice(random.integer(0, 4), 1)[0]!.id)
        const begun = { id: `${round}`, prefix: random.pick(['', 'a', 'b', 'a1']), copy: new Map(content) }
        open.push({ ...begun, reader: step(fixture, PinAction.begin, begun.id, begun) })
        const { prefix, reader, copy } = random.pick(open)
        const wanted = random.shuffle(shards).slice(0, random.pick([1, 8, 16]))
        const [reverse, form] = [random.chance(0.5), random.pick(Object.values(ScanForm))]
        const keys = [...copy.keys()].filter((key) => key.startsWith(prefix) && wanted.includes(shardOfKey(key))).sort()
        if (reverse) keys.reverse()
        expect(reader.prepare()).to.equal(true)
        for (const key of keys)
          expect(String(reader.get(Buffer.from(key))?.value), `seed ${seed}`).to.equal(copy.get(key))
        let request = {
          ...pageOf(prefix),
          reverse,
          form,
          maxEntries: random.pick([1, 3, 100]),
          maxBytes: random.pick([20, 1000]),
        }
        for (;;) {
          const reading = reader.page(systemRuntime, wanted, machineShards, request)
          change()
          const { entries, count, last, more } = (await reading)!
          expect(count, `seed ${seed}`).to.be.within(more ? 1 : 0, Math.min(request.maxEntries, keys.length))
          const expected = keys.splice(0, count).map((key) => [key, form === ScanForm.keys ? '' : copy.get(key)])
          const found = entries.map(({ key, value }) => [toLatin1(key), toLatin1(value)])
          expect(found, `seed ${seed}`).to.deep.equal(form === ScanForm.count ? [] : expected)
          if (!more) break
          request = reverse ? { ...request, lt: last } : { ...request, gte: Buffer.from(`${toLatin1(last!)}\0`) }
        }
        expect(keys, `seed ${seed}`).to.deep.equal([])
      }
    }))

  it('share old versions, keep one per key, and keep none outside their ranges or after their end', () =>
    withMachine((fixture) => {
      const { pins } = fixture.machine
      for (const key of ['a', 'b']) write(fixture, key, 'x'.repeat(1000))
      for (const id of ['1', '2', '3']) step(fixture, PinAction.begin, id, { prefix: 'a' })
      for (const key of ['a', 'a', 'b']) write(fixture, key, 'y'.repeat(1000))
      expect(pins.bytes).to.be.within(1000, 1500)
      for (const id of ['3', '1', '2']) step(fixture, PinAction.release, id)
      expect(pins.bytes).to.equal(0)
    }))

  it('end the oldest one that keeps much when the limit is exceeded, also during a read', () =>
    withMachine(
      async (fixture) => {
        const writeAll = () => ['b1', 'b2', 'b3', 'b4', 'b5'].map((key) => write(fixture, key, 'x'.repeat(1000)))
        writeAll()
        step(fixture, PinAction.begin, 'quiet', { prefix: 'a' })
        write(fixture, 'a', '')
        const reading = step(fixture, PinAction.begin, 'old', { prefix: 'b' }).page(
          systemRuntime,
          shards,
          machineShards,
          pageOf('b'),
        )
        writeAll()
        step(fixture, PinAction.begin, 'new', { prefix: 'b' })
        writeAll()
        expect(openIds(fixture)).to.deep.equal(['quiet', 'new'])
        expect(await reading).to.equal(null)
      },
      { oldVersionBytes: 10_000 },
    ))

  it('last a minute after the last renewal of any holder, and protect their shards for ten minutes', () =>
    withMachine((fixture) => {
      const { pins } = fixture.machine
      step(fixture, PinAction.begin, 'pin', { holder: 'first' })
      step(fixture, PinAction.renew, 'pin', { holder: 'second', atMs: 60_000 })
      step(fixture, PinAction.release, 'pin', { holder: 'first', atMs: 120_000 })
      expect([pins.protects(599_999, 0), pins.protects(600_000, 0), pins.protects(0, 99)]).to.deep.equal([
        true,
        false,
        false,
      ])
      step(fixture, PinAction.renew, 'pin', { holder: 'second', atMs: 120_001 })
      expect(openIds(fixture)).to.deep.equal([])
    }))

  for (const [name, expected] of [
    ['read', { hasReaders: true, cursors: 0 }],
    ['watch', { hasReaders: true, cursors: 1 }],
    ['point', { hasReaders: false, cursors: 0 }],
  ] as const)
    it(`claim only what the purpose '${name}' needs`, () =>
      withMachine((fixture) => {
        const pins = [{ id: idOf('pin'), ranges: [{ gte: '', lt: null }] }]
        const purpose = PinPurpose[name]
        fixture.apply(encodePinStep({ action: PinAction.begin, holder: idOf(''), pins, shards, purpose }))
        const kept = fixture.machine.pins
        expect(openIds(fixture)).to.deep.equal(['pin'])
        expect({ hasReaders: kept.hasReaders, cursors: kept.cursorPositions(0).length }).to.deep.equal(expected)
      }))

  it('stay open for holders beyond the limit', () =>
    withMachine((fixture) => {
      step(fixture, PinAction.begin, 'pin', { holder: '0' })
      for (let at = 1; at <= 1100; at++) step(fixture, PinAction.renew, 'pin', { holder: `${at}` })
      expect(fixture.machine.pins.open[0]!.holders.size).to.equal(1025)
      for (let at = 0; at < 1100; at++) step(fixture, PinAction.release, 'pin', { holder: `${at}` })
      expect(openIds(fixture)).to.deep.equal(['pin'])
    }))

  it('refuse damaged requests as malformed', () => {
    const random = new SeededRandom(1)
    const pins = [{ id: idOf('pin'), ranges: [{ gte: 'a', lt: null }] }]
    const read = writePinnedHead(idOf('pin'), 7, PinnedForm.values)
    writeReadKeys(read, [{ shard: 1, key: Buffer.from('a') }])
    for (const [valid, decode] of [
      [encodePinStep({ action: PinAction.confirm, holder: idOf(''), pins, shards, committed: ['ab'] }), readPinStep],
      [read.finish(), readPinnedRead],
    ] as const) {
      const outcomes = new Set<unknown>()
      for (let round = 0; round < 2000; round++) {
        const bytes = Buffer.from(valid).subarray(0, random.chance(0.2) ? random.integer(1, valid.length) : undefined)
        bytes[random.integer(0, bytes.length - 1)] = random.integer(0, 255)
        try {
          outcomes.add(decode(bytes) && 'valid')
        } catch (error) {
          outcomes.add((error as { code?: string }).code)
        }
      }
      expect([...outcomes]).to.have.members(['valid', 'MALFORMED'])
    }
  })
})
