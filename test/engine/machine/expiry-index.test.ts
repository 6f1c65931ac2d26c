/** Tests when keys and leases expire, and which records the state keeps for them. The clock is advanced manually. */
import { expect } from 'chai'
import { CorruptionError } from '../../../src/base/errors.js'
import { RecordType } from '../../../src/engine/machine/records/records.js'
import {
  CommandStatus,
  CommandType,
  checkBatch,
  encodeLeaseAction,
  metaShard,
  stampEntry,
} from '../../../src/protocol/entries/command.js'
import { LeaseAction, leaseIdBytes, maxLeaseKeys } from '../../../src/protocol/entries/expiry.js'
import { ExpiryKind, encodeExpiryEntry, readExpiryEntry } from '../../../src/protocol/entries/expiry-entry.js'
import { encodeTransaction, type Step, StepKind } from '../../../src/protocol/entries/transaction.js'
import { shardOf } from '../../../src/protocol/keys/sharding.js'
import { defaultLimits } from '../../../src/protocol/limits.js'
import { until } from '../../support/conditions.js'
import { testShards } from '../support/engine-fixture.js'
import { encodeCommands, type PartialCommand } from '../support/machine-fixture.js'
import { type PlannedCommand, type TimeFixture, withTime } from '../support/time-fixture.js'

const { ok, leaseLost, leaseFull } = CommandStatus
const lease = Buffer.alloc(leaseIdBytes, 5)
const statuses = (results: readonly { status: number }[]) => results.map(({ status }) => status)
const grant = (ttlMs: number) => ({ action: LeaseAction.grant, ttlMs })

/** Returns the lease and deadline records in the database. */
async function endings(fixture: TimeFixture): Promise<number> {
  return (await fixture.records()).filter(
    ([key]) => key[3] !== 0xff && (key[5] === RecordType.lease || key[5] === RecordType.deadline),
  ).length
}

/** Returns the keys and leases that the leader has proposed to expire. */
function endedBy({ proposed }: TimeFixture): string[] {
  const items = proposed.flatMap((entry) => readExpiryEntry(entry).items)
  return items.filter(({ kind }) => kind !== ExpiryKind.session).map(({ id }) => Buffer.from(id).toString('latin1'))
}

/** Applies the entry with which a leader would expire this key. */
function expireKey(fixture: TimeFixture, key: string, expiresAtMs: number, stampMs: number): void {
  const entry = encodeExpiryEntry([
    {
      kind: ExpiryKind.key,
      shard: shardOf(Buffer.from(key), testShards),
      sinceMs: expiresAtMs,
      ttlMs: 0,
      id: Buffer.from(key),
    },
  ])
  stampEntry(entry, stampMs)
  fixture.applyEntry(entry)
}

describe('key expiry', () => {
  it('hazard L4: expires a key by log time, and scans for it within 600 ms of its deadline', () =>
    withTime(async (fixture) => {
      fixture.apply(
        1,
        {},
        { key: 'a', value: 'x', sequence: 1, expiry: 100_000 },
        { key: 'b', value: 'y', sequence: 2, expiry: 600_000 },
      )
      const startMs = fixture.clock.timeMs
      const { expiries } = fixture.machine
      let searched = 0
      const tell = expiries.endScan.bind(expiries)
      expiries.endScan = (shard, earliestMs) => {
        searched++
        tell(shard, earliestMs)
      }
      // The first expiry scan reads the disk, which takes real time.
      fixture.clock.advance(600)
      await until(() => searched === testShards)
      await fixture.advance(99_900 - (fixture.clock.timeMs - startMs), 100)
      expect(fixture.read('a')).to.equal('x')
      let searchedMs = 0
      const deadlines = expiries.deadlines.bind(expiries)
      expiries.deadlines = (shard) => {
        searchedMs ||= fixture.clock.timeMs - startMs
        return deadlines(shard)
      }
      // The scan itself takes real time.
      await fixture.advanceUntil(() => fixture.read('a') === undefined, 100)
      expect(searchedMs).to.be.within(100_000, 100_600)
      expect([fixture.read('a'), fixture.read('b')]).to.deep.equal([undefined, 'y'])
      expect(endedBy(fixture)).to.deep.equal(['a'])
    }))

  it("hazard L4: keeps a key that was rewritten, or whose deadline the entry's timestamp has not passed", () =>
    withTime(async (fixture) => {
      fixture.apply(1, { stampMs: 1000 }, { key: 'a', value: 'x', sequence: 1, expiry: 5000 })
      expireKey(fixture, 'a', 6000, 6000)
      expect(fixture.read('a'), 'not a whole time to live').to.equal('x')
      fixture.apply(1, { stampMs: 6001 }, { key: 'a', value: 'y', sequence: 2, expiry: 5000 })
      expireKey(fixture, 'a', 6000, 6002)
      expect(fixture.read('a'), 'written again').to.equal('y')
      expireKey(fixture, 'a', 11_001, 11_002)
      expect(fixture.read('a')).to.equal(undefined)
    }))

  it("hazards p10, D9.63: counts no time during an event loop stall or another node's leadership", () =>
    withTime(async (fixture) => {
      fixture.apply(1, {}, { key: 'a', value: 'x', sequence: 1, expiry: 60_000 })
      for (let at = 0; at < 10; at++) {
        fixture.clock.stall(600_000)
        await fixture.advance(1000)
      }
      expect(fixture.read('a')).to.equal('x')
      for (let at = 0; at < 10; at++) {
        // Other nodes have led for hours without stamping an entry.
        fixture.isLeader = false
        await fixture.advance(3_600_000, 600_000)
        fixture.term++
        fixture.isLeader = true
        await fixture.advance(1000)
      }
      expect(fixture.read('a')).to.equal('x')
      await fixture.advanceUntil(() => fixture.read('a') === undefined)
    }))

  it('expires a key in an idle group with frequent elections, because leaders log the time', () =>
    withTime(async (fixture) => {
      fixture.apply(
        1,
        {},
        { key: 'a', value: 'x', sequence: 1, expiry: 8000 },
        { key: 'b', value: 'x', sequence: 2, expiry: 86_400_000 },
      )
      const startMs = fixture.clock.timeMs
      await fixture.advanceUntil(() => {
        if ((fixture.clock.timeMs - startMs) % 3000 < 500) fixture.term++
        return fixture.read('a') === undefined
      })
      expect(fixture.clock.timeMs - startMs).to.be.within(8000, 16_000)
      // While the next deadline is far away, the leader rarely logs the time.
      const told = fixture.proposed.length
      await fixture.advance(600_000)
      expect(fixture.proposed.length - told).to.be.at.most(11)
    }))

  it('keeps a renewed lease, and after a restart expires all its keys in one revision', () =>
    withTime(async (fixture) => {
      const shard = shardOf(Buffer.from('{t}'), testShards)
      fixture.apply(1, {}, { key: '{t}', sequence: 1, expiry: lease, lease: grant(10_000) })
      fixture.apply(
        1,
        {},
        { key: '{t}1', value: 'x', sequence: 2, expiry: lease },
        { key: '{t}2', value: 'x', sequence: 3, expiry: lease },
      )
      for (let at = 4; at < 10; at++) {
        await fixture.advance(7000)
        const [renewed] = fixture.apply(
          1,
          {},
          { key: '{t}', sequence: at, expiry: lease, lease: { action: LeaseAction.renew } },
        )
        expect(renewed!.status).to.equal(ok)
      }
      await fixture.restart()
      const revision = fixture.machine.revisionOf(shard)
      expect(fixture.read('{t}2')).to.equal('x')
      await fixture.advanceUntil(() => fixture.read('{t}1') === undefined)
      expect(fixture.read('{t}2')).to.equal(undefined)
      expect(fixture.machine.revisionOf(shard)).to.equal(revision + 1)
      const late: PlannedCommand = { key: '{t}3', value: 'x', sequence: 20, expiry: lease }
      expect(
        statuses(fixture.apply(1, {}, late, { ...late, sequence: 21, lease: { action: LeaseAction.renew } })),
      ).to.deep.equal([leaseLost, leaseLost])
      expect(await endings(fixture), 'nothing stays behind').to.equal(0)
    }))

  it('removes a key from the index and from its lease once it has no expiry', () =>
    withTime(async (fixture) => {
      fixture.apply(1, {}, { key: '{t}', sequence: 1, expiry: lease, lease: grant(10_000) })
      const put = (key: string, sequence: number, expiry?: number | Uint8Array) =>
        fixture.apply(1, {}, { key, value: 'x', sequence, expiry })
      put('{t}1', 2, lease)
      put('{t}1', 3, 5000)
      put('{t}1', 4, lease)
      put('{t}1', 5)
      put('{t}2', 6, 5000)
      fixture.apply(1, {}, { key: '{t}2', sequence: 7 })
      expect(await endings(fixture), 'the lease and its deadline').to.equal(2)
      fixture.apply(1, {}, { key: '{t}', sequence: 8, expiry: lease, lease: { action: LeaseAction.revoke } })
      expect(await endings(fixture)).to.equal(0)
      expect(fixture.read('{t}1')).to.equal('x')
    }))

  it('expires a thousand keys in entries of bounded size, in deadline order', () =>
    withTime(async (fixture) => {
      for (let at = 0; at < 1000; at++)
        fixture.apply(
          1,
          { lowWater: at + 1 },
          { key: `k${at}`, value: 'x', sequence: at + 1, expiry: 1000 + (at % 10) },
        )
      await fixture.advanceUntil(() => endedBy(fixture).length === 1000)
      for (const entry of fixture.proposed) {
        const { items } = readExpiryEntry(entry)
        expect(items.length).to.be.at.most(256)
        expect(items.map(({ sinceMs }) => sinceMs)).to.deep.equal(
          items.map(({ sinceMs }) => sinceMs).sort((one, other) => one - other),
        )
      }
      expect(await endings(fixture)).to.equal(0)
    }))

  it('hazard E1.30: limits the number of keys of a lease', () =>
    withTime(async (fixture) => {
      fixture.apply(1, {}, { key: '{t}', sequence: 1, expiry: lease, lease: grant(10_000) })
      for (let at = 0; at < maxLeaseKeys; at++)
        fixture.apply(1, { lowWater: at + 2 }, { key: `{t}${at}`, value: '', sequence: at + 2, expiry: lease })
      const one: PlannedCommand = { key: '{t}more', value: '', sequence: maxLeaseKeys + 2, expiry: lease }
      expect(statuses(fixture.apply(1, { lowWater: maxLeaseKeys + 2 }, one))).to.deep.equal([leaseFull])
      expect(fixture.read('{t}more')).to.equal(undefined)
      const again: PlannedCommand = { key: '{t}7', value: 'again', sequence: maxLeaseKeys + 3, expiry: lease }
      expect(
        statuses(fixture.apply(1, { lowWater: maxLeaseKeys + 3 }, again)),
        'one that it has may be written',
      ).to.deep.equal([ok])
      // Only the lease's final key count matters, and only keys that are attached to it count.
      const transact = (sequence: number, steps: readonly Step[]) =>
        fixture.applyEntry(
          encodeCommands(1, sequence, [
            {
              type: CommandType.transaction,
              sequence,
              shard: shardOf(Buffer.from('{t}'), testShards),
              value: encodeTransaction({ wantsResults: false, compares: [], branches: [steps, []] }),
            },
          ]),
        )
      const put = (key: string, expiry?: Uint8Array): Step => ({
        kind: StepKind.put,
        key: Buffer.from(key),
        value: Buffer.alloc(1),
        lifetime: expiry,
      })
      const remove = (key: string): Step => ({
        kind: StepKind.delete,
        key: Buffer.from(key),
        value: null,
        lifetime: undefined,
      })
      const first = maxLeaseKeys + 4
      expect(statuses(transact(first, [remove('{t}1'), put('{t}more', lease), put('{t}plain')]))).to.deep.equal([ok])
      expect(
        statuses(transact(first + 1, [put('{t}2'), put('{t}another', lease), put('{t}third', lease)])),
      ).to.deep.equal([leaseFull])
    }))

  it('neither rescans nor proposes an expiry while no key is due', () =>
    withTime(async (fixture) => {
      fixture.apply(
        1,
        {},
        { key: 'a', value: 'x', sequence: 1 },
        { key: 'b', value: 'x', sequence: 2, expiry: 3_600_000 },
      )
      let searches = 0
      const deadlines = fixture.machine.expiries.deadlines.bind(fixture.machine.expiries)
      fixture.machine.expiries.deadlines = (shard) => {
        searches++
        return deadlines(shard)
      }
      // One scan per shard finds its earliest deadline.
      fixture.clock.advance(600)
      await until(() => searches === testShards)
      await fixture.advance(300_000)
      expect(searches).to.equal(testShards)
      expect(endedBy(fixture)).to.deep.equal([])
    }))
})

describe('checkBatch on leases', () => {
  const encode = (command: Partial<PartialCommand>) =>
    encodeCommands(1, 1, [
      {
        type: CommandType.lease,
        sequence: 1,
        shard: 3,
        key: lease,
        value: encodeLeaseAction(LeaseAction.grant, 1000),
        ...command,
      },
    ])
  const refuse = (command: Partial<PartialCommand>, why: string) =>
    expect(() => checkBatch(encode(command), testShards, defaultLimits), why)
      .to.throw(CorruptionError)
      .and.have.property('code', 'MALFORMED')

  it('hazards E1.27, E1.30: accepts only well-formed lease commands and TTLs', () => {
    expect(checkBatch(encode({}), testShards, defaultLimits).commands).to.have.length(1)
    refuse({ shard: testShards }, 'a shard that there is not')
    refuse({ shard: metaShard }, 'the meta shard')
    refuse({ key: lease.subarray(1) }, 'a short id')
    refuse({ value: Buffer.from([3]) }, 'an unknown action')
    refuse({ value: Buffer.from([2, 0]) }, 'no time to live')
    refuse({ value: encodeLeaseAction(LeaseAction.grant, 2 ** 50) }, 'thousands of years')
    refuse({ value: Buffer.from([0, 0]) }, 'a byte too many')
    refuse({ ifVersion: 1 }, 'a condition')
    const key = Buffer.from('k')
    const write = { type: CommandType.put, key, value: key, shard: shardOf(key, testShards) }
    refuse({ ...write, lifetime: 0 }, 'a key that never was')
    refuse({ ...write, lifetime: lease.subarray(1) }, 'a short id of a lease')
    refuse({ ...write, type: CommandType.delete, value: null, lifetime: 5 }, 'a delete with a lifetime')
    refuse({ ...write, type: CommandType.delete, value: null, expiryRule: 'keep' }, 'a delete with a rule')
    refuse({ ...write, type: CommandType.increment, value: Buffer.alloc(8), expiryRule: 'keep' }, 'a sum with a rule')
  })
})
