/**
 * Tests the responses of a single-member group on a real engine: reply size limits, invalid input and disk failures.
 */

import { expect } from 'chai'
import { Reader, Writer } from '../../../src/base/codec.js'
import { CorruptionError } from '../../../src/base/errors.js'
import { afterTick, systemRuntime } from '../../../src/base/runtime.js'
import type { ReadReply, ServedReplica } from '../../../src/engine/served-replica.js'
import { KvService } from '../../../src/engine/service/kv-service.js'
import { openLevel } from '../../../src/engine/storage/leveldb/open-level.js'
import { defaultTuning, type EngineTuning, shareLimits } from '../../../src/engine/tuning.js'
import { CommandType, writeBatchHeader, writeCommand } from '../../../src/protocol/entries/command.js'
import { shardOf } from '../../../src/protocol/keys/sharding.js'
import { defaultLimits } from '../../../src/protocol/limits.js'
import {
  Consistency,
  ReplyStatus,
  type RequestHead,
  RequestKind,
  readReadResult,
  readRequestHead,
  readScanPage,
  ScanForm,
  writeReadKeys,
  writeRequestHead,
  writeScanRequest,
} from '../../../src/protocol/messages/kv-protocol.js'
import type { Ownership } from '../../../src/protocol/messages/ownership.js'
import type { LeadershipEvidence } from '../../../src/raft/types.js'
import { SimulatedRuntime } from '../../../src/testing/simulated-runtime.js'
import { Channel, type MessengerFace } from '../../../src/transport/rpc/messenger.js'
import { until } from '../../support/conditions.js'
import { withTempDirectory } from '../../support/directories.js'
import {
  EngineFixture,
  ManualMessenger,
  putBatch,
  singleMemberTimers,
  testShards,
  ticks,
} from '../support/engine-fixture.js'
import { withTime } from '../support/time-fixture.js'

const ownership: Ownership = {
  protocolVersion: 1,
  shards: testShards,
  groupOf: () => 1,
  shardsOf: () => Array.from({ length: testShards }, (_, shard) => shard),
}

/** Of a machine whose group has neither a cut nor a restore, and all shards where they were at first. */
const idle = {
  barriers: { isOpen: false },
  restoration: { isOpen: false },
  locks: { hasAny: () => false, findForRead: () => undefined },
  ownerships: new Map(),
  ownershipOf: () => null,
}

interface Reply {
  status: ReplyStatus
  body: Uint8Array
}

class ServiceFixture {
  readonly engine: EngineFixture
  service!: KvService
  #sequence = 0

  constructor(directory: string) {
    this.engine = new EngineFixture(directory, ['b'])
  }

  async open(tuning: Partial<EngineTuning> = {}): Promise<void> {
    await this.engine.open({ ...singleMemberTimers, ...tuning })
    const { engine, messenger } = this.engine
    this.service = new KvService({
      host: engine.host,
      messenger,
      ownership,
      limits: defaultLimits,
      runtime: systemRuntime,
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

  put(key: string, value: string): Promise<Reply> {
    return this.ask(RequestKind.write, putBatch(++this.#sequence, key, value))
  }

  read(keys: readonly { shard: number; key: Uint8Array }[]): Promise<Reply> {
    const writer = new Writer()
    writeReadKeys(writer, keys)
    return this.ask(RequestKind.read, writer.finish())
  }
}

async function withService(
  run: (fixture: ServiceFixture) => Promise<void>,
  tuning: Partial<EngineTuning> = {},
): Promise<void> {
  await withTempDirectory(async (directory) => {
    const fixture = new ServiceFixture(directory)
    await fixture.open(tuning)
    try {
      await run(fixture)
    } finally {
      await fixture.engine.close()
    }
  })
}

const place = (key: string) => ({ shard: shardOf(Buffer.from(key), testShards), key: Buffer.from(key) })

describe('KvService', () => {
  it('K3: a leader does not report its time until it has applied the entries of earlier terms', async () => {
    const replica = { stopped: false, isLeader: true, isCurrent: false, machine: { timeMs: 7, ...idle } }
    const messenger = { onMessage: () => {} } as unknown as MessengerFace
    const host = { replica: () => replica as unknown as ServedReplica }
    const service = new KvService({ host, messenger, ownership, limits: defaultLimits, runtime: systemRuntime })
    const ask = () =>
      new Promise((resolve) =>
        service.handle({ requestId: 1, kind: RequestKind.time, group: 1 }, new Uint8Array(0), (status) =>
          resolve(status),
        ),
      )
    expect([service.timeMs(1), await ask()]).to.deep.equal([undefined, ReplyStatus.overloaded])
    replica.isCurrent = true
    expect([service.timeMs(1), await ask()]).to.deep.equal([7, ReplyStatus.done])
  })

  describe('scans', () => {
    /** A leader whose confirmations the test completes. Each page reports the applied index at which it was read. */
    function withLeader() {
      const confirmations: ReadReply[] = []
      const read = async () => ({ entries: [], count: replica.appliedIndex, last: Buffer.from('k'), more: false })
      const replica = {
        group: 1,
        stopped: false,
        isLeader: true,
        isCurrent: true,
        appliedIndex: 5,
        leaderNode: '',
        machine: { ...idle, pages: { read } },
        awaitReadable: (reply: ReadReply) => confirmations.push(reply),
      }
      const messenger = { onMessage: () => {} } as unknown as MessengerFace
      const host = { replica: () => replica as unknown as ServedReplica }
      const service = new KvService({ host, messenger, ownership, limits: defaultLimits, runtime: systemRuntime })
      const writer = new Writer()
      const range = { gte: Buffer.from('a'), lt: null, reverse: false }
      writeScanRequest(writer, { ...range, form: ScanForm.count, maxEntries: 9, maxBytes: 99, shards: [0] })
      const scan = () =>
        new Promise<Reply>((resolve) =>
          service.handle({ requestId: 1, kind: RequestKind.scan, group: 1 }, writer.view(), (status, body) =>
            resolve({ status, body: Buffer.from(body) }),
          ),
        )
      return { replica, confirmations, scan }
    }

    it('uses a page that was read during the confirmation only if its state is recent enough', async () => {
      const { replica, confirmations, scan } = withLeader()
      const replies = [scan(), scan(), scan()]
      await afterTick()
      replica.appliedIndex = 6
      confirmations[0]!(null, 5)
      confirmations[1]!(null, 6)
      confirmations[2]!('not-leader')
      const [early, late, refused] = await Promise.all(replies)
      expect(readScanPage(new Reader(early!.body))).to.include({ count: 5, appliedIndex: 5 })
      expect(readScanPage(new Reader(late!.body))).to.include({ count: 6, appliedIndex: 6 })
      expect(refused!.status).to.equal(ReplyStatus.notLeader)
    })

    it('reads 64 pages at once, lets 4,096 scans wait, and refuses further ones', async () => {
      const { replica, confirmations, scan } = withLeader()
      const replies = Array.from({ length: 64 + 4096 }, scan)
      expect((await scan()).status).to.equal(ReplyStatus.overloaded)
      expect(confirmations).to.have.length(64)
      confirmations.shift()!(null, 5)
      expect((await replies.shift()!).status).to.equal(ReplyStatus.done)
      expect(confirmations).to.have.length(64)

      replica.awaitReadable = (reply) => reply('stopped') as never
      for (const confirm of confirmations) confirm('stopped')
      for (const { status } of await Promise.all(replies)) expect(status).to.equal(ReplyStatus.stopped)
    })
  })

  it('returns a partial result, in request order, for a read that exceeds the response limit', () =>
    withService(async (fixture) => {
      const keys = Array.from({ length: 9 }, (_, at) => `k${at}`)
      for (const key of keys) await fixture.put(key, key.repeat(500_000))
      const { status, body } = await fixture.read(keys.map(place))
      expect(status).to.equal(ReplyStatus.done)
      const reader = new Reader(body)
      const count = reader.varint()
      expect(count).to.be.within(1, 5)
      for (const key of keys.slice(0, count))
        expect(Buffer.from(readReadResult(reader)!.value.subarray(0, 2)).toString()).to.equal(key)
      expect(reader.varint(), 'the applied index').to.be.greaterThan(8)
      reader.end()
      expect(body.length).to.be.at.most(5 * 1024 * 1024)
    }))

  it('hazard q1, R19: refuses requests as overloaded while too many bytes are in flight, then recovers', () =>
    withService(async (fixture) => {
      const { engine, messenger } = fixture.engine
      fixture.service = new KvService({
        host: engine.host,
        messenger,
        ownership,
        limits: defaultLimits,
        runtime: systemRuntime,
        maxBytesInFlight: 10_000,
      })
      fixture.engine.logGate.close()
      const first = fixture.put('a', 'x'.repeat(5000))
      expect((await fixture.put('b', 'x'.repeat(5000))).status).to.equal(ReplyStatus.overloaded)
      const second = fixture.put('c', 'x'.repeat(4400))
      expect((await fixture.read([place('a')])).status, 'waiting writes refuse no read').to.equal(ReplyStatus.done)
      const reads = ['a', 'b'].map((key) => fixture.read(Array(12).fill(place(key.repeat(500)))))
      const statuses = (await Promise.all(reads)).map(({ status }) => status)
      expect(statuses, 'reads are limited too').to.deep.equal([ReplyStatus.done, ReplyStatus.overloaded])
      fixture.engine.logGate.open()
      expect([(await first).status, (await second).status]).to.deep.equal([ReplyStatus.done, ReplyStatus.done])
      expect((await fixture.put('b', 'x'.repeat(9000))).status).to.equal(ReplyStatus.done)
      expect((await fixture.put('d', 'x'.repeat(50_000))).status, 'a single larger one goes alone').to.equal(
        ReplyStatus.done,
      )
    }))

  it('hazard q1: divides the memory limits among the groups of a node that has more than eight', () => {
    for (const name of ['maxInflightBytes', 'maxTailBytes', 'maxUncommittedBytes', 'flushBytes'] as const) {
      expect(shareLimits(defaultTuning, 1)[name]).to.equal(defaultTuning[name])
      expect(shareLimits(defaultTuning, 8)[name]).to.equal(defaultTuning[name])
      expect(shareLimits(defaultTuning, 80)[name]).to.equal(Math.max(128 * 1024, defaultTuning[name] / 10))
    }
    expect(shareLimits({ ...defaultTuning, flushBytes: 1000 }, 80).flushBytes, 'what is small already stays').to.equal(
      1000,
    )
  })

  it('hazard E1.10: refuses a read of a shard that does not exist', () =>
    withService(async (fixture) => {
      await fixture.put('k', 'v')
      const { shard, key } = place('k')
      for (const wrong of [testShards, shard + 0x10000, 2 ** 40 + shard]) {
        expect((await fixture.read([{ shard: wrong, key }])).status, `shard ${wrong}`).to.equal(ReplyStatus.malformed)
      }
    }))

  it('hazard D7: stops the group and refuses requests if the state database cannot be written', () =>
    withService(
      async (fixture) => {
        const failure = new Error('disk full')
        fixture.engine.stateGate.failure = failure
        await fixture.put('k', 'v')
        await until(() => fixture.engine.failures.length > 0)
        expect(fixture.engine.failures).to.have.length(1)
        expect(fixture.engine.failures[0]).to.include({ code: 'STORAGE_FAILED', cause: failure })
        expect((await fixture.put('k', 'w')).status).to.equal(ReplyStatus.stopped)
        expect((await fixture.read([place('k')])).status).to.equal(ReplyStatus.stopped)
      },
      { flushAfterMs: 1 },
    ))

  it('hazard D9: reports corruption that a read finds, and the only replica refuses writes that it cannot apply', () =>
    withTempDirectory(async (directory) => {
      for (const how of ['read', 'scan'] as const) {
        const fixture = new ServiceFixture(`${directory}/${how}`)
        let isDamaged = false
        fixture.engine.openDatabase = async (location, options) => {
          const database = await openLevel(location, options)
          if (!location.endsWith('state')) return database
          const check = () => {
            if (isDamaged) throw new CorruptionError('a block of a table')
          }
          const iterate: typeof database.iterate = (range) => {
            const iterator = database.iterate(range)
            return {
              nextv: async (count) => {
                check()
                return iterator.nextv(count)
              },
              close: () => iterator.close(),
            }
          }
          const getSync: typeof database.getSync = (key) => {
            check()
            return database.getSync(key)
          }
          return { ...database, getSync, iterate }
        }
        await fixture.open()
        try {
          await fixture.put('k', 'v')
          isDamaged = true
          const range = {
            gte: Buffer.alloc(0),
            lt: null,
            reverse: false,
            form: ScanForm.entries,
            maxEntries: 10,
            maxBytes: 1000,
          }
          const writer = new Writer()
          writeScanRequest(writer, range)
          const { status } = await (how === 'read'
            ? fixture.read([place('absent')])
            : fixture.ask(RequestKind.scan, writer.finish()))
          expect(status).to.equal(ReplyStatus.stopped)
          expect(fixture.engine.failures[0]).to.be.instanceOf(CorruptionError)
          expect((await fixture.put('absent', 'w')).status).to.equal(ReplyStatus.stopped)
          isDamaged = false
        } finally {
          await fixture.engine.close()
        }
      }
    }))

  it('K6, hazard D9: reads each page of a scan at one point in time, despite concurrent writes and flushes', () =>
    withService(
      async (fixture) => {
        const keys = Array.from({ length: 30 }, (_, at) => `k${String(at).padStart(2, '0')}`)
        const range = { gte: Buffer.alloc(0), lt: null, form: ScanForm.entries, maxEntries: 1000, maxBytes: 1_000_000 }
        let sequence = 0
        let acknowledged = 0
        let writing = true
        const write = async () => {
          while (sequence < 80) {
            const { status } = await fixture.ask(RequestKind.write, putsBatch(++sequence, keys, `${sequence}`))
            expect(status).to.equal(ReplyStatus.done)
            acknowledged = sequence
          }
          writing = false
        }
        const scan = async (reverse: boolean) => {
          let pages = 0
          while (writing) {
            const least = acknowledged
            const writer = new Writer()
            writeScanRequest(writer, { ...range, reverse })
            const { status, body } = await fixture.ask(RequestKind.scan, writer.finish())
            expect(status).to.equal(ReplyStatus.done)
            const { entries, more } = readScanPage(new Reader(body))
            expect(more).to.equal(false)
            if (least === 0 && entries.length === 0) continue
            expect(
              Number(Buffer.from(entries[0]!.value).toString()),
              'an acknowledged write is missing',
            ).to.be.at.least(least)
            const expected = reverse ? [...keys].reverse() : keys
            expect(entries.map(({ key }) => Buffer.from(key).toString())).to.deep.equal(expected)
            expect(
              new Set(entries.map(({ value }) => Buffer.from(value).toString())).size,
              'different states in one page',
            ).to.equal(1)
            pages++
          }
          expect(pages).to.be.greaterThan(5)
        }
        await Promise.all([write(), scan(false), scan(false), scan(true)])
      },
      { flushBytes: 4000, flushAfterMs: 1 },
    ))

  it('rejects the close if the last log write fails, and leaves no timers', () =>
    withTempDirectory(async (directory) => {
      const fixture = new ServiceFixture(directory)
      await fixture.open({ flushAfterMs: 40 })
      const { engine } = fixture
      const failure = new Error('disk full')
      await fixture.put('a', '1')
      engine.logGate.close()
      void fixture.put('b', '1')
      await until(() => engine.logGate.held === 1)
      void fixture.put('c', '1')
      await ticks()
      engine.logGate.laterFailure = failure
      expect(await engine.close().catch((error: unknown) => error)).to.equal(failure)
      expect(engine.timers.size, 'timers that go on').to.equal(0)
      expect(engine.failures).to.deep.equal([])
    }))
})

it('passes the assent of a linearizable read to the replica, attributed to the node that sent it', () => {
  const seen: (LeadershipEvidence | undefined)[] = []
  const awaitReadable = (reply: ReadReply, evidence?: LeadershipEvidence) => {
    seen.push(evidence)
    reply('not-leader')
  }
  const replica = { group: 1, stopped: false, isLeader: true, leaderNode: '', awaitReadable, machine: idle }
  const messenger = new ManualMessenger()
  const host = { replica: () => replica as unknown as ServedReplica }
  const process = new SimulatedRuntime({ seed: 1 }).process('leader')
  new KvService({ host, messenger, ownership, limits: defaultLimits, runtime: process })
  const head = { requestId: 1, kind: RequestKind.read, group: 1 }
  const read = (more: Partial<RequestHead>) => {
    const writer = new Writer()
    writeRequestHead(writer, { ...head, ...more })
    writeReadKeys(writer, [place('k')])
    messenger.deliver(Channel.kvRequest, 'b', writer.finish())
  }
  read({ assent: { from: 'x#7', term: 300 } })
  read({})
  read({ consistency: Consistency.lease })
  // What looks like a sleep of the machine makes the age of its lease doubtful.
  process.setWallClock(1000)
  read({ consistency: Consistency.lease })
  read({ consistency: Consistency.lease })
  expect(seen).to.deep.equal([
    { lease: false, assent: { from: 'b#7', term: 300 } },
    { lease: false, assent: undefined },
    { lease: true, assent: undefined },
    { lease: false, assent: undefined },
    { lease: false, assent: undefined },
  ])
  const writer = new Writer()
  writeRequestHead(writer, { ...head, kind: RequestKind.write, assent: { from: 'b', term: 1 } })
  expect(() => readRequestHead(new Reader(writer.finish()), 'b'), 'writes have none').to.throw(CorruptionError)
})

describe('a read that needs confirmation by a quorum', () => {
  const { shard, key } = place('k')
  const request = new Writer()
  writeReadKeys(request, [{ shard, key }])
  const payload = request.finish()

  /**
   * Reads `k`, which is written anew after the replica was asked to confirm the read; says what the read gives when it
   * is confirmed for an index.
   */
  async function valueAt(index: number): Promise<[value: string, appliedIndex: number]> {
    let found: [string, number] = ['', 0]
    await withTime(async (fixture) => {
      fixture.apply(1, {}, { key: 'k', value: 'old', sequence: 1 })
      const confirmations: ReadReply[] = []
      const replica = Object.create(fixture.replica, {
        awaitReadable: { value: (reply: ReadReply) => confirmations.push(reply) },
      }) as ServedReplica
      const host = { replica: () => replica }
      const service = new KvService({
        host,
        messenger: new ManualMessenger(),
        ownership,
        limits: defaultLimits,
        runtime: systemRuntime,
      })
      const replies: Reply[] = []
      service.handle({ requestId: 1, kind: RequestKind.read, group: 1 }, payload, (status, body) =>
        replies.push({ status, body }),
      )
      await ticks()
      fixture.apply(1, {}, { key: 'k', value: 'new', sequence: 2 })
      expect(replies).to.deep.equal([])
      confirmations[0]!(null, index)
      const reader = new Reader(replies[0]!.body)
      expect([replies.length, replies[0]!.status, reader.varint()]).to.deep.equal([1, ReplyStatus.done, 1])
      const value = Buffer.from(readReadResult(reader)!.value).toString()
      found = [value, reader.varint()]
      expect(replica.machine.operations, 'two writes, and the read counts once').to.equal(3)
    })
    return found
  }

  it('returns the value that was read during the confirmation if the state was recent enough', async () => {
    expect(await valueAt(1)).to.deep.equal(['old', 1])
  })

  it('D4.33: is read again if the state was too old', async () => {
    expect(await valueAt(2)).to.deep.equal(['new', 2])
  })
})

/** A batch that puts one value under every key. */
function putsBatch(sequence: number, keys: readonly string[], value: string): Uint8Array {
  const writer = new Writer()
  writeBatchHeader(
    writer,
    { session: Buffer.alloc(8, 9), sessionStart: 1, lowWater: sequence * keys.length },
    keys.length,
  )
  keys.forEach((text, at) => {
    const { shard, key } = place(text)
    const conditions = { ifVersion: undefined, ifRevision: undefined, fence: undefined, lifetime: undefined }
    const command = {
      type: CommandType.put,
      sequence: sequence * keys.length + at,
      key,
      shard,
      value: Buffer.from(value),
      respectsGuards: true,
      ...conditions,
    }
    writeCommand(writer, command, sequence * keys.length)
  })
  return writer.finish()
}
