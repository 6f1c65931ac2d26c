/**
 * Tests watch polls against a real engine: their responses, invalid input, limits, how they end, and that a majority
 * confirms the position of a watch "from now".
 */
import { expect } from 'chai'
import { Reader, Writer } from '../../../src/base/codec.js'
import { CorruptionError } from '../../../src/base/errors.js'
import { systemRuntime } from '../../../src/base/runtime.js'
import type { KvMachine } from '../../../src/engine/machine/kv-machine.js'
import { RecordType, shardPrefix } from '../../../src/engine/machine/records/records.js'
import type { ReadReply, ServedReplica, WriteReply } from '../../../src/engine/served-replica.js'
import { KvService } from '../../../src/engine/service/kv-service.js'
import { stampEntry } from '../../../src/protocol/entries/command.js'
import { shardOf } from '../../../src/protocol/keys/sharding.js'
import { defaultLimits } from '../../../src/protocol/limits.js'
import { ReplyStatus, RequestKind } from '../../../src/protocol/messages/kv-protocol.js'
import type { Ownership } from '../../../src/protocol/messages/ownership.js'
import {
  readOldest,
  readWatchPage,
  type WatchRequest,
  writeWatchRequest,
} from '../../../src/protocol/messages/watch-protocol.js'
import { until } from '../../support/conditions.js'
import { withTempDirectory } from '../../support/directories.js'
import { EngineFixture, ManualMessenger, putBatch, singleMemberTimers, testShards } from '../support/engine-fixture.js'
import { machineShards, shardOfKey, withHistory, withMachine } from '../support/machine-fixture.js'

const allShards = Array.from({ length: testShards }, (_, shard) => shard)
const ownership: Ownership = {
  protocolVersion: 1,
  shards: testShards,
  groupOf: (shard) => (shard === testShards - 1 ? 2 : 1),
  shardsOf: () => allShards,
}

interface Reply {
  status: ReplyStatus
  body: Uint8Array
}

let clients = 0

/** Each is of another client, unless it is named. */
const everything = (positions: WatchRequest['positions'], over: Partial<WatchRequest> = {}): Uint8Array => {
  const writer = new Writer()
  const ranges = [{ gte: Buffer.alloc(0), lt: null }]
  const list = { list: ++clients, length: 1, from: 0, ranges }
  writeWatchRequest(writer, { ...list, positions, maxBytes: 100_000, waitMs: 20_000, ...over })
  return writer.finish()
}

class Fixture {
  readonly engine: EngineFixture
  service!: KvService
  #sequence = 0

  constructor(directory: string) {
    this.engine = new EngineFixture(directory, ['b'])
  }

  async open(maxPolls = 100): Promise<void> {
    await this.engine.open(singleMemberTimers)
    const { engine, messenger } = this.engine
    this.service = new KvService({
      host: engine.host,
      messenger,
      ownership,
      limits: defaultLimits,
      runtime: systemRuntime,
      maxPolls,
    })
    await until(() => this.engine.status.role === 'leader' && this.engine.status.commitIndex > 0)
  }

  ask(kind: RequestKind, payload: Uint8Array): Promise<Reply> {
    return new Promise((resolve) =>
      this.service.handle({ requestId: 1, kind, group: 1 }, payload, (status, body) =>
        resolve({ status, body: Buffer.from(body) }),
      ),
    )
  }

  watch(payload: Uint8Array): Promise<Reply> {
    return this.ask(RequestKind.watch, payload)
  }

  put(key: string, value: string): Promise<Reply> {
    return this.ask(RequestKind.write, putBatch(++this.#sequence, key, value))
  }

  get machine() {
    return this.engine.engine.host.replica(1)!.machine
  }
}

async function withFixture(run: (fixture: Fixture) => Promise<void>, maxPolls?: number): Promise<void> {
  await withTempDirectory(async (directory) => {
    const fixture = new Fixture(directory)
    await fixture.open(maxPolls)
    try {
      await run(fixture)
    } finally {
      await fixture.engine.close()
    }
  })
}

/** A replica that is driven by hand. */
function servedBy(machine: KvMachine): ServedReplica {
  return {
    group: 1,
    machine,
    appliedIndex: 0,
    stopped: false,
    isLeader: true,
    isCurrent: true,
    leaderNode: 'other',
    term: 1,
    logTimeMs: () => 0,
    reportCorruption: (error) => {
      throw error
    },
    propose: () => {},
    awaitReadable: (reply) => reply(null),
    assent: undefined,
    unappliedEntries: () => null,
    awaitAny: (reply) => reply(null),
  }
}

function serviceOptions() {
  const all = { protocolVersion: 1, shards: machineShards, groupOf: () => 1, shardsOf: () => [] }
  return { messenger: new ManualMessenger(), ownership: all, limits: defaultLimits, runtime: systemRuntime }
}

const shard = shardOf(Buffer.from('k'), testShards)

describe('the watch service', () => {
  it('returns the current position of a shard, and holds a later poll until a write arrives', () =>
    withFixture(async (fixture) => {
      await fixture.put('k', 'before')
      const now = await fixture.watch(everything([{ shard, after: null }]))
      expect(now.status).to.equal(ReplyStatus.done)
      expect(readWatchPage(new Reader(now.body)).sections).to.deep.equal([{ shard, position: 1, events: [] }])
      const waiting = fixture.watch(everything([{ shard, after: 1 }]))
      await until(() => fixture.machine.watches.size === 1)
      await fixture.put('k', 'after')
      const { sections } = readWatchPage(new Reader((await waiting).body))
      expect(
        sections.map(({ position, events }) => [
          position,
          events.map(({ key, value }) => `${key}=${Buffer.from(value!)}`),
        ]),
      ).to.deep.equal([[2, ['k=after']]])
    }))

  it('refuses a position ahead of the shard as compacted, with the available range', () =>
    withFixture(async (fixture) => {
      await fixture.watch(everything([{ shard, after: null }]))
      await fixture.put('k', 'v')
      const { status, body } = await fixture.watch(everything([{ shard, after: 7 }]))
      expect(status).to.equal(ReplyStatus.compacted)
      expect(readOldest(new Reader(body))).to.deep.equal([{ shard, after: 0, latest: 1 }])
    }))

  it('refuses malformed requests, and keeps no poll for them', () =>
    withFixture(async (fixture) => {
      const good = everything([{ shard, after: 0 }])
      const bad = [
        new Uint8Array(0),
        // Flags of a range that are none.
        Buffer.concat([good.subarray(0, 4), Buffer.from([1]), good.subarray(5)]),
        good.subarray(0, good.length - 1),
        Buffer.concat([good, Buffer.from([0])]),
        everything([]),
        everything([{ shard: testShards, after: 0 }]),
        everything([{ shard: 0xfffe, after: 0 }]),
        everything([
          { shard, after: 0 },
          { shard, after: 1 },
        ]),
        // A count that the bytes cannot hold.
        Buffer.concat([good.subarray(0, 3), Buffer.from([0xff, 0xff, 0xff, 0x7f])]),
      ]
      for (const [at, payload] of bad.entries())
        expect((await fixture.watch(payload)).status, `case ${at}`).to.equal(ReplyStatus.malformed)
      expect((await fixture.watch(everything([{ shard: testShards - 1, after: 0 }]))).status).to.equal(
        ReplyStatus.moved,
      )
      expect(fixture.machine.watches.size).to.equal(0)
    }))

  it("reports how much of a client's range list it has, and accepts overlapping parts", () =>
    withFixture(async (fixture) => {
      const list = ++clients
      const range = (key: string) => ({ gte: Buffer.from(key), lt: Buffer.from(`${key}\0`) })
      const ask = async (length: number, from: number, keys: readonly string[]) => {
        const over = { list, length, from, ranges: keys.map(range), waitMs: 0 }
        const { known, sections } = readWatchPage(
          new Reader((await fixture.watch(everything([{ shard, after: 0 }], over))).body),
        )
        return [known, sections.length, sections.flatMap(({ events }) => events).length]
      }
      await fixture.watch(everything([{ shard, after: null }]))
      await fixture.put('k', 'v')
      expect(await ask(3, 2, ['k'])).to.deep.equal([0, 0, 0])
      expect(await ask(3, 0, ['a', 'b'])).to.deep.equal([2, 0, 0])
      expect(await ask(2, 2, [])).to.deep.equal([2, 1, 0])
      expect(await ask(3, 1, ['b', 'k'])).to.deep.equal([3, 1, 1])
    }))

  it('limits the number of waiting polls, and frees capacity when it responds', () =>
    withFixture(async (fixture) => {
      const waiting = [1, 2].map(() => fixture.watch(everything([{ shard, after: 0 }])))
      await until(() => fixture.machine.watches.size === 2)
      expect((await fixture.watch(everything([{ shard, after: 0 }]))).status).to.equal(ReplyStatus.overloaded)
      await fixture.put('k', 'v')
      for (const { status } of await Promise.all(waiting)) expect(status).to.equal(ReplyStatus.done)
      const next = fixture.watch(everything([{ shard, after: 1 }], { waitMs: 1 }))
      expect((await next).status).to.equal(ReplyStatus.done)
    }, 2))

  it("starts a shard's history before it serves the first watch, and extends it with one entry for all polls", () =>
    withMachine(async (fixture) => {
      const { machine } = fixture
      const day = 24 * 3600_000
      let timeMs = 1000
      const proposed: { readonly data: Uint8Array; readonly reply: WriteReply }[] = []
      const propose = (data: Uint8Array, reply: WriteReply) => {
        proposed.push({ data, reply })
      }
      const replica = { ...servedBy(machine), logTimeMs: () => timeMs, propose }
      const service = new KvService({ ...serviceOptions(), host: { replica: () => replica } })
      const ask = (after: number | null, waitMs = 0): Promise<Reply> =>
        new Promise((resolve) =>
          service.handle(
            { requestId: 1, kind: RequestKind.watch, group: 1 },
            everything([{ shard: shardOfKey('k'), after }], { waitMs }),
            (status, body) => resolve({ status, body }),
          ),
        )
      const grant = () => {
        const { data, reply } = proposed.shift()!
        fixture.apply(data)
        reply([], null)
      }
      fixture.apply(putBatch(1, 'k', 'unwatched'))
      expect([machine.history.recentBytes, machine.history.oldest(shardOfKey('k'))]).to.deep.equal([0, 2])

      const asked = [ask(null), ask(null), ask(1)]
      await until(() => proposed.length === 1)
      // What is written before the history begins is before «now», and beyond the reach of a position.
      fixture.apply(putBatch(2, 'k', 'still unwatched'))
      grant()
      const replies = await Promise.all(asked)
      expect(replies.map(({ status }) => status)).to.deep.equal([
        ReplyStatus.done,
        ReplyStatus.done,
        ReplyStatus.compacted,
      ])
      expect(readWatchPage(new Reader(replies[0]!.body)).sections).to.deep.equal([
        { shard: shardOfKey('k'), position: 2, events: [] },
      ])
      fixture.apply(putBatch(3, 'k', 'watched'))
      expect(readWatchPage(new Reader((await ask(2)).body)).sections[0]!.events).to.have.length(1)
      expect(proposed).to.have.length(0)

      // Half of the time is over: it is prolonged, and nobody waits for that.
      timeMs += day / 2 + 1
      expect((await ask(3)).status).to.equal(ReplyStatus.done)
      await until(() => proposed.length === 1)
      expect((await ask(3)).status).to.equal(ReplyStatus.done)
      expect(proposed).to.have.length(1)
      grant()
      expect(machine.historyUntilMs(shardOfKey('k'))).to.equal(timeMs + day)

      // It is over: nobody is answered before the history goes on. What could not be proposed is told.
      timeMs += day
      const late = ask(3)
      const refused = ask(3)
      await until(() => proposed.length === 1)
      proposed.shift()!.reply(null, 'overloaded')
      expect([(await late).status, (await refused).status]).to.deep.equal([
        ReplyStatus.overloaded,
        ReplyStatus.overloaded,
      ])
      const last = ask(3)
      await until(() => proposed.length === 1)
      grant()
      expect((await last).status).to.equal(ReplyStatus.done)

      // It has ended, and somebody writes before each new attempt: what is told to be the oldest can be gone on with
      // all the same.
      timeMs += 2 * day
      const unseen = putBatch(4, 'k', 'unseen')
      stampEntry(unseen, timeMs)
      fixture.apply(unseen)
      const behind = ask(3)
      await until(() => proposed.length === 1)
      grant()
      const { status, body } = await behind
      expect(status).to.equal(ReplyStatus.compacted)
      const [oldest] = readOldest(new Reader(body))
      fixture.apply(putBatch(5, 'k', 'seen'))
      const page = readWatchPage(new Reader((await ask(oldest!.after)).body))
      expect(page.sections[0]!.events.map(({ value }) => `${Buffer.from(value!)}`)).to.deep.equal(['seen'])
    }))

  it('starts the histories of many shards with one log entry', () =>
    withMachine(async (fixture) => {
      const proposed: { readonly data: Uint8Array; readonly reply: WriteReply }[] = []
      const propose = (data: Uint8Array, reply: WriteReply) => {
        proposed.push({ data, reply })
      }
      const replica = { ...servedBy(fixture.machine), propose }
      const service = new KvService({ ...serviceOptions(), host: { replica: () => replica } })
      const asked = Array.from(
        { length: testShards },
        (_, each) =>
          new Promise<ReplyStatus>((resolve) =>
            service.handle(
              { requestId: 1, kind: RequestKind.watch, group: 1 },
              everything([{ shard: each, after: null }]),
              (status) => resolve(status),
            ),
          ),
      )
      await until(() => proposed.length > 0)
      const [{ data, reply }] = proposed as [(typeof proposed)[number]]
      fixture.apply(data)
      reply([], null)
      expect(await Promise.all(asked)).to.deep.equal(asked.map(() => ReplyStatus.done))
      expect(proposed).to.have.length(1)
    }))

  it('responds to all waiting polls when the replica stops', () =>
    withFixture(async (fixture) => {
      const waiting = [1, 2, 3].map(() => fixture.watch(everything([{ shard, after: 0 }])))
      await until(() => fixture.machine.watches.size === 3)
      const { host } = fixture.engine.engine
      await host.remove(host.replica(1)!)
      for (const { status } of await Promise.all(waiting)) expect(status).to.equal(ReplyStatus.stopped)
      expect((await fixture.watch(everything([{ shard, after: 0 }]))).status).to.equal(ReplyStatus.wrongGroup)
    }))

  it('reports a corrupt history to the replica, and responds with `stopped`', () =>
    withHistory(async (fixture) => {
      const failures: unknown[] = []
      const { machine, store } = fixture
      const replica: ServedReplica = {
        ...servedBy(machine),
        reportCorruption: (error: unknown) => failures.push(error),
      }
      const service = new KvService({ ...serviceOptions(), host: { replica: () => replica } })
      fixture.apply(putBatch(1, 'k', 'v'))
      store.flushSoon()
      await store.flushed()
      store.set(`${shardPrefix(shardOfKey('k'), RecordType.history)}${'\0'.repeat(7)}\x01`, null)
      const asked = new Promise<ReplyStatus>((resolve) =>
        service.handle(
          { requestId: 1, kind: RequestKind.watch, group: 1 },
          everything([{ shard: shardOfKey('k'), after: 0 }]),
          (status) => resolve(status),
        ),
      )
      expect(await asked).to.equal(ReplyStatus.stopped)
      expect(failures).to.have.length(1)
      expect(failures[0]).to.be.instanceOf(CorruptionError)
    }))

  it('starts no watch without a quorum, and redirects waiting polls when the leader is deposed', () =>
    withHistory(async ({ machine }) => {
      const reads: ReadReply[] = []
      let isLeader = true
      const deposed: ServedReplica = {
        ...servedBy(machine),
        get isLeader() {
          return isLeader
        },
        awaitReadable: (reply) => reads.push(reply),
      }
      const service = new KvService({ ...serviceOptions(), host: { replica: () => deposed } })
      const replies: Reply[] = []
      const ask = (payload: Uint8Array) =>
        service.handle({ requestId: 1, kind: RequestKind.watch, group: 1 }, payload, (status, body) =>
          replies.push({ status, body }),
        )
      // Both need to know what the latest state is: this replica may be behind it.
      ask(everything([{ shard: 3, after: null }]))
      ask(everything([{ shard: 3, after: 5 }]))
      expect([replies.length, reads.length]).to.deep.equal([0, 2])
      // One that stands where this replica is loses nothing by waiting here.
      ask(everything([{ shard: 3, after: 0 }]))
      expect([replies.length, reads.length, machine.watches.size]).to.deep.equal([0, 2, 1])
      isLeader = false
      machine.watches.end('not-leader')
      for (const reply of reads) reply('not-leader')
      expect(replies.map(({ status }) => status)).to.deep.equal(Array(3).fill(ReplyStatus.notLeader))
      expect(replies.map(({ body }) => Buffer.from(body).toString())).to.deep.equal(['other', 'other', 'other'])
    }))
})
