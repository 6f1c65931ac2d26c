/** Tests session expiry: which records a shard deletes, which requests it then refuses, and what that costs. */
import { expect } from 'chai'
import { RecordType } from '../../../src/engine/machine/records/records.js'
import { CommandStatus, stampEntry } from '../../../src/protocol/entries/command.js'
import { ExpiryKind, encodeExpiryEntry, readExpiryEntry } from '../../../src/protocol/entries/expiry-entry.js'
import { shardOf } from '../../../src/protocol/keys/sharding.js'
import { sized } from '../../support/thorough.js'
import { testShards } from '../support/engine-fixture.js'
import { type TimeFixture, withTime } from '../support/time-fixture.js'

const { ok, expired, stale } = CommandStatus
const minuteMs = 60_000
const statuses = (results: readonly { status: number }[]) => results.map(({ status }) => status)

/** After group and area, the key of a session record starts with the shard and type 2. */
const sessionsIn = (records: readonly [Uint8Array, Uint8Array][]) =>
  records.filter(([key]) => key[5] === 2 && key[3] !== 0xff)

/** Applies the entry with which a leader would expire this session. */
function expire(
  fixture: TimeFixture,
  session: number,
  key: string,
  sinceMs: number,
  ttlMs: number,
  stampMs: number,
): void {
  const entry = encodeExpiryEntry([
    {
      kind: ExpiryKind.session,
      shard: shardOf(Buffer.from(key), testShards),
      sinceMs,
      ttlMs,
      id: Buffer.alloc(8, session),
    },
  ])
  stampEntry(entry, stampMs)
  fixture.applyEntry(entry)
}

describe('sessions', () => {
  it('2 TestMemPutManyClientsReliable: many clients that wrote once leave at most 200 bytes each, and none after expiry', function () {
    this.timeout(240_000)
    return withTime(async (fixture) => {
      const clients = sized(20_000, 100_000)
      const before = (await fixture.records()).length
      for (let at = 0; at < clients; at++) {
        const session = Buffer.alloc(8)
        session.writeUInt32BE(at)
        const results = fixture.apply(
          session,
          { sessionStart: 1_700_000_000_000 + at },
          { key: `k${at % 100}`, value: 'x', sequence: 1 },
        )
        expect(results[0]!.status).to.equal(ok)
        if (at % 1000 === 0) {
          fixture.clock.advance(10)
          await new Promise((resolve) => setImmediate(resolve))
        }
      }
      const full = await fixture.records()
      const sessions = sessionsIn(full)
      expect(sessions).to.have.length(clients)
      expect(sessions.reduce((sum, [key, value]) => sum + key.length + value.length, 0)).to.be.at.most(200 * clients)
      await fixture.advance(12 * minuteMs)
      let entries = 0
      let gone = 0
      await fixture.advanceUntil(() => {
        for (; entries < fixture.proposed.length; entries++)
          gone += readExpiryEntry(fixture.proposed[entries]!).items.length
        return gone === clients
      })
      // Exclude the history, which has its own limit.
      // Index entries and sizes are derived from the values.
      const ignored: number[] = [RecordType.history, RecordType.value, RecordType.size]
      const left = (await fixture.records()).filter(([key]) => !ignored.includes(key[5]!) || key[3] === 0xff)
      expect(sessionsIn(left)).to.deep.equal([])
      // What remains: the written keys, one record for each of their shards, the time and the applied index.
      expect(left.length - before).to.be.at.most(100 + testShards + 2)
      for (const entry of fixture.proposed) expect(entry.length, 'what one entry holds').to.be.at.most(16_384)
    })
  })

  it('K3, hazard c2: a late request of an expired session is refused, even with a new record or after a restart', () =>
    withTime(async (fixture) => {
      expect(statuses(fixture.apply(1, { sessionStart: 10 }, { key: 'a', value: 'x', sequence: 5 }))).to.deep.equal([
        ok,
      ])
      const touchedMs = fixture.machine.timeMs
      await fixture.advanceUntil(() => fixture.proposed.length === 1)
      const [late] = fixture.apply(1, { sessionStart: 10 }, { key: 'a', value: 'x', sequence: 5 })
      expect(late).to.deep.equal({ status: expired, version: touchedMs + 1, revision: 10 })
      // A refused client picks a later session start. Its earlier requests are still refused.
      expect(
        statuses(fixture.apply(1, { sessionStart: 11, lowWater: 5 }, { key: 'a', value: 'y', sequence: 6 })),
      ).to.deep.equal([ok])
      expect(statuses(fixture.apply(1, { sessionStart: 10 }, { key: 'a', value: 'x', sequence: 5 }))).to.deep.equal([
        expired,
      ])
      await fixture.restart()
      expect(statuses(fixture.apply(1, { sessionStart: 10 }, { key: 'a', value: 'x', sequence: 5 }))).to.deep.equal([
        expired,
      ])
      expect(statuses(fixture.apply(2, { sessionStart: 9 }, { key: 'a', value: 'z', sequence: 1 }))).to.deep.equal([
        expired,
      ])
      expect(
        statuses(fixture.apply(1, { sessionStart: 11, lowWater: 5 }, { key: 'a', value: 'y', sequence: 6 })),
      ).to.deep.equal([ok])
      expect(fixture.read('a')).to.equal('y')
    }))

  it('K3: the expiry watermark covers every session start that a record has served, not only the first', () =>
    withTime(async (fixture) => {
      fixture.apply(1, { sessionStart: 10 }, { key: 'a', value: 'x', sequence: 1 })
      // In the meantime, another shard has made the client pick a later session start.
      fixture.apply(1, { sessionStart: 30, lowWater: 2 }, { key: 'a', value: 'y', sequence: 2 })
      await fixture.advanceUntil(() => fixture.proposed.length === 1)
      expect(statuses(fixture.apply(1, { sessionStart: 30 }, { key: 'a', value: 'y', sequence: 2 }))).to.deep.equal([
        expired,
      ])
      expect(
        statuses(fixture.apply(1, { sessionStart: 31, lowWater: 3 }, { key: 'a', value: 'z', sequence: 3 })),
      ).to.deep.equal([ok])
    }))

  it('a live session is unaffected by an expiry watermark that other sessions have raised', () =>
    withTime(async (fixture) => {
      fixture.apply(1, { sessionStart: 10 }, { key: 'a', value: 'x', sequence: 1 })
      fixture.apply(2, { sessionStart: 50 }, { key: 'a', value: 'y', sequence: 1 })
      const touchedMs = fixture.machine.timeMs
      for (let at = 2; at < 24; at++) {
        await fixture.advance(minuteMs / 2)
        expect(
          statuses(fixture.apply(1, { sessionStart: 10, lowWater: at }, { key: 'a', value: `${at}`, sequence: at })),
        ).to.deep.equal([ok])
      }
      await fixture.advanceUntil(() => fixture.proposed.length === 1)
      expect(statuses(fixture.apply(2, { sessionStart: 50 }, { key: 'a', value: 'y', sequence: 1 }))).to.deep.equal([
        expired,
      ])
      expect(
        statuses(fixture.apply(1, { sessionStart: 10, lowWater: 23 }, { key: 'a', value: '23', sequence: 23 })),
      ).to.deep.equal([ok])
      expect(
        statuses(fixture.apply(1, { sessionStart: 10, lowWater: 22 }, { key: 'a', value: '22', sequence: 22 })),
      ).to.deep.equal([stale])
      expect(touchedMs).to.be.below(fixture.machine.timeMs - 10 * minuteMs)
    }))

  it('hazard L4: a session does not expire early, or if a write precedes the expiry entry in the log', () =>
    withTime(async (fixture) => {
      fixture.apply(1, { sessionStart: 10, stampMs: 1000 }, { key: 'a', value: 'x', sequence: 1 })
      expire(fixture, 1, 'a', 1000, 5000, 6000)
      expect(
        statuses(fixture.apply(1, { sessionStart: 10, stampMs: 6000 }, { key: 'a', value: 'y', sequence: 2 })),
        'not a whole time to live',
      ).to.deep.equal([ok])
      expire(fixture, 1, 'a', 1000, 5000, 6001)
      expect(
        statuses(fixture.apply(1, { sessionStart: 10, stampMs: 6001 }, { key: 'a', value: 'y', sequence: 2 })),
        'touched meanwhile',
      ).to.deep.equal([ok])
      expire(fixture, 1, 'a', 6000, 5000, 11_001)
      expect(
        statuses(fixture.apply(1, { sessionStart: 10, stampMs: 11_001 }, { key: 'a', value: 'y', sequence: 2 })),
      ).to.deep.equal([expired])
    }))

  it('expiry stops scanning and proposing once no sessions are left', () =>
    withTime(async (fixture) => {
      fixture.apply(1, { sessionStart: 10 }, { key: 'a', value: 'x', sequence: 1 })
      let searches = 0
      const sessions = fixture.machine.sessions.bind(fixture.machine)
      fixture.machine.sessions = (shard) => {
        searches++
        return sessions(shard)
      }
      await fixture.advanceUntil(() => fixture.proposed.length === 1)
      expect(searches).to.be.at.most(12 * testShards)
      // One more scan may run and find no sessions. After that, scanning stops.
      do {
        searches = 0
        await fixture.advance(40 * minuteMs)
      } while (searches > 0)
      expect(fixture.proposed).to.have.length(1)
    }))

  it('hazard p10: an event loop stall does not age sessions', () =>
    withTime(async (fixture) => {
      fixture.apply(1, { sessionStart: 10 }, { key: 'a', value: 'x', sequence: 1 })
      for (let at = 0; at < 20; at++) {
        fixture.clock.stall(10 * minuteMs)
        await fixture.advance(1000)
      }
      expect(fixture.proposed).to.have.length(0)
      expect(statuses(fixture.apply(1, { sessionStart: 10 }, { key: 'a', value: 'x', sequence: 1 }))).to.deep.equal([
        ok,
      ])
    }))
})
