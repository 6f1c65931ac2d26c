/** Tests KvClient in simulated time, against a fake cluster whose replies the test scripts. */
import { expect } from 'chai'
import { Writer } from '../../../src/base/codec.js'
import {
  ClosedError,
  ConditionFailedError,
  InvalidArgumentError,
  OutcomeUnknownError,
  OverloadedError,
  QuorateError,
  UnavailableError,
} from '../../../src/base/errors.js'
import type { KvService } from '../../../src/engine/service/kv-service.js'
import type { WaitOptions } from '../../../src/kv/kv.js'
import { CommandStatus, CommandType } from '../../../src/protocol/entries/command.js'
import { shardOf } from '../../../src/protocol/keys/sharding.js'
import { defaultLimits } from '../../../src/protocol/limits.js'
import { Consistency, ReplyStatus, RequestKind, writeScanPage } from '../../../src/protocol/messages/kv-protocol.js'
import { encodeWatchPage, idlePollWaitMs } from '../../../src/protocol/messages/watch-protocol.js'
import { Router } from '../../../src/shard/router.js'
import { ClientFixture, keyIn, type ReceivedRequest, router, trackPromise } from '../support/client-fixture.js'

const key1 = keyIn(1)
const key2 = keyIn(2)

describe('KvClient', () => {
  it('batches the calls of a tick into one request per group and kind, and settles each with its own result', async () => {
    const fixture = new ClientFixture()
    const puts = [key1, keyIn(1, 1), key2].map((key) => trackPromise(fixture.client.kv.put(key, 'v')))
    const get = trackPromise(fixture.client.kv.get(key1))
    const requests = await fixture.requests()
    expect(
      requests.map(({ group, kind, batch, keys }) => [group, kind, batch?.commands.length ?? keys.length]),
    ).to.deep.equal([
      [1, 2, 1],
      [1, 1, 2],
      [2, 1, 1],
    ])
    fixture.replyWrites(requests[1]!, [
      { status: CommandStatus.ok, version: 3, revision: 9 },
      { status: CommandStatus.conditionFailed, version: 5, revision: 6 },
    ])
    fixture.replyReads(requests[0]!, [{ version: 2, revision: 4, value: Buffer.from('x') }])
    await fixture.runtime.advance(0)
    expect(puts[0]!.value).to.deep.equal({ version: 3, revision: 9 })
    expect(puts[1]!.error).to.be.instanceOf(ConditionFailedError).and.include({ actualVersion: 5, actualRevision: 6 })
    expect(puts[2]!.state).to.equal('pending')
    expect(get.value).to.include({ version: 2, revision: 4 })
    fixture.client.close()
  })

  it('sends a large batch of reads before the tick ends, but not a small one or a batch of writes', async () => {
    const fixture = new ClientFixture()
    const asked = () => fixture.messenger.sent.length
    for (let count = 0; count < 31; count++) trackPromise(fixture.client.kv.get(key1))
    expect(asked(), 'of a few reads').to.equal(0)
    for (let count = 0; count < 32; count++) trackPromise(fixture.client.kv.get(key1))
    expect(asked(), 'of many reads').to.equal(1)
    expect((await fixture.requests()).map(({ keys }) => keys.length)).to.deep.equal([32, 31])
    for (let count = 0; count < 100; count++) trackPromise(fixture.client.kv.put(key1, 'v'))
    expect(asked(), 'of writes').to.equal(2)
    expect((await fixture.requests()).map(({ batch }) => batch?.commands.length)).to.deep.equal([100])
    fixture.client.close()
  })

  it("attaches the local replica's assent to reads when they are sent, but not to writes or stale reads", async () => {
    const assent = { from: 'd#7', term: 4 }
    const service = { assent: (group: number) => (group === 1 ? { ...assent } : undefined), timeMs: () => undefined }
    const fixture = new ClientFixture({ local: { nodeId: 'd', service: service as unknown as KvService } })
    const seen = async () =>
      (await fixture.requests()).map(({ kind, consistency, assent }) => [kind, consistency, assent])
    void trackPromise(fixture.client.kv.get(key1))
    assent.term = 5
    expect(await seen()).to.deep.equal([[RequestKind.read, Consistency.linearizable, { from: 'd#7', term: 5 }]])
    void trackPromise(fixture.client.kv.get(key1, { consistency: 'lease' }))
    expect(await seen()).to.deep.equal([[RequestKind.read, Consistency.lease, { from: 'd#7', term: 5 }]])
    void trackPromise(fixture.client.kv.get(key2))
    void trackPromise(fixture.client.kv.get(key1, { consistency: 'stale' }))
    void trackPromise(fixture.client.kv.put(key1, 'v'))
    expect((await seen()).map(([, , said]) => said)).to.deep.equal([undefined, undefined, undefined])
    fixture.client.close()
  })

  it('K3, hazard E1.23: ignores a reply to an earlier instance of this node at the same address', async () => {
    const first = new ClientFixture({ seed: 1 })
    trackPromise(first.client.kv.put(key1, 'old'))
    const old = await first.request()
    const second = new ClientFixture({ seed: 2 })
    const put = trackPromise(second.client.kv.put(key1, 'new'))
    const own = await second.request()
    second.acknowledge({ ...old, node: own.node })
    await second.runtime.advance(0)
    expect(put.state).to.equal('pending')
    second.acknowledge(own)
    await second.runtime.advance(0)
    expect(put.state).to.equal('resolved')
  })

  it('requests the remaining keys after a partial reply', async () => {
    const fixture = new ClientFixture()
    const reads = trackPromise(fixture.client.kv.getMany([key1, keyIn(1, 1), keyIn(1, 2)]))
    const value = (text: string) => ({ version: 1, revision: 1, value: Buffer.from(text) })
    fixture.replyReads(await fixture.request(), [value('one')])
    const rest = await fixture.request()
    expect(rest.keys.map(({ key }) => Buffer.from(key).toString())).to.deep.equal([keyIn(1, 1), keyIn(1, 2)])
    fixture.replyReads(rest, [undefined, value('three')])
    await fixture.runtime.advance(0)
    expect(reads.value!.map((found) => found && Buffer.from(found.value).toString())).to.deep.equal([
      'one',
      undefined,
      'three',
    ])
    fixture.client.close()
  })

  it("K3: keeps a write's request id across refusals, leader changes and timeouts, and holds the low-water mark", async () => {
    const fixture = new ClientFixture()
    const put = trackPromise(fixture.client.kv.put(key1, 'v'))
    let request = await fixture.request()
    const { sequence } = request.batch!.commands[0]!
    const asked = new Set([request.node])
    for (const status of [
      ReplyStatus.notLeader,
      ReplyStatus.lost,
      ReplyStatus.stopped,
      ReplyStatus.overloaded,
      ReplyStatus.wrongGroup,
    ]) {
      fixture.refuse(request, status)
      request = await fixture.request()
      asked.add(request.node)
      expect(request.batch!.commands[0]!.sequence).to.equal(sequence)
      expect(request.batch!.lowWater).to.equal(sequence)
    }
    // The request gets no reply.
    request = await fixture.request()
    const other = trackPromise(fixture.client.kv.put(keyIn(1, 1), 'w'))
    const next = await fixture.request()
    expect(next.batch!.lowWater).to.equal(sequence)
    expect(next.batch!.commands[0]!.sequence).to.equal(sequence + 1)
    fixture.acknowledge(next)
    fixture.acknowledge(request)
    await fixture.runtime.advance(0)
    expect([put.state, other.state]).to.deep.equal(['resolved', 'resolved'])
    expect(asked.size).to.be.greaterThan(1)
    trackPromise(fixture.client.kv.put(key1, 'x'))
    expect((await fixture.request()).batch!.lowWater).to.equal(sequence + 2)
    fixture.client.close()
  })

  it('K3: resends a write under a new sequence number after `again`, and ignores replies to the old one', async () => {
    const fixture = new ClientFixture()
    const again = { status: CommandStatus.again, version: 0, revision: 0 }
    const txn = trackPromise(
      fixture.client.kv.txn({
        if: [{ key: key1, absent: true }],
        then: [{ put: key1, value: 'v' }],
        else: [{ get: key1 }],
      }),
    )
    const first = await fixture.request()
    const [sequence] = first.batch!.commands.map((each) => each.sequence)
    // The first attempt times out and the second gets a reply. Then the late reply to the first arrives.
    const second = await fixture.request()
    expect(second.batch!.commands[0]!.sequence).to.equal(sequence)
    fixture.replyWrites(second, [again])
    await fixture.runtime.advance(0)
    fixture.replyWrites(first, [again])
    const third = await fixture.request()
    expect(third.batch!.commands.map((each) => each.sequence)).to.deep.equal([sequence! + 1])
    expect(third.batch!.commands[0]!.value).to.deep.equal(first.batch!.commands[0]!.value)
    expect(third.batch!.lowWater, 'nobody waits for the old one any more').to.equal(sequence! + 1)
    fixture.replyWrites(first, [{ status: CommandStatus.ok, version: 0, revision: 1, body: Buffer.from([1, 9]) }])
    fixture.replyWrites(second, [again])
    expect(await fixture.requests(), 'it is asked once').to.have.length(0)
    expect(txn.state).to.equal('pending')
    fixture.replyWrites(third, [{ status: CommandStatus.ok, version: 0, revision: 7, body: Buffer.from([1, 2]) }])
    await fixture.runtime.advance(0)
    expect(txn.value).to.deep.equal({ succeeded: true, revision: 7, results: [{ version: 2, revision: 7 }] })
    trackPromise(fixture.client.kv.put(key1, 'x'))
    expect((await fixture.request()).batch!.lowWater).to.equal(sequence! + 2)
    fixture.client.close()
  })

  it('hazard c6: an abort, a deadline and `close` also end a write that was resent after `again`', async () => {
    const fixture = new ClientFixture()
    const again = { status: CommandStatus.again, version: 0, revision: 0 }
    const begin = async (options: WaitOptions = {}) => {
      const txn = trackPromise(fixture.client.kv.batch([{ put: key1, value: 'v' }], options))
      fixture.replyWrites(await fixture.request(), [again])
      await fixture.runtime.advance(0)
      expect(await fixture.requests()).to.have.length(1)
      return txn
    }
    const controller = new AbortController()
    const aborted = await begin({ signal: controller.signal })
    const late = await begin({ timeoutMs: 300 })
    const closed = await begin()
    controller.abort(new Error('enough'))
    await fixture.runtime.advance(400)
    expect([aborted.state, late.state, closed.state]).to.deep.equal(['rejected', 'rejected', 'pending'])
    expect(aborted.error).to.be.instanceOf(OutcomeUnknownError).and.include({ cause: controller.signal.reason })
    expect(late.error).to.be.instanceOf(OutcomeUnknownError)
    fixture.client.close()
    await fixture.runtime.advance(0)
    expect(closed.error).to.be.instanceOf(OutcomeUnknownError)
  })

  it('resends the remaining writes under the same request ids after a partial reply', async () => {
    const fixture = new ClientFixture()
    const writes = [0, 1, 2].map((number) => trackPromise(fixture.client.kv.increment(keyIn(1, number))))
    const all = await fixture.request()
    const answer = (value: string) => ({ status: CommandStatus.ok, version: 1, revision: 1, body: Buffer.from(value) })
    fixture.replyWrites(all, [answer('1')])
    const rest = await fixture.request()
    expect(rest.batch!.commands.map(({ sequence }) => sequence)).to.deep.equal(
      all.batch!.commands.slice(1).map(({ sequence }) => sequence),
    )
    fixture.replyWrites(rest, [answer('2'), answer('-3')])
    await fixture.runtime.advance(0)
    expect(writes.map(({ value }) => value?.value)).to.deep.equal([1n, 2n, -3n])
    fixture.client.close()
  })

  it('resends each write once if a partial reply contains the status `again`', async () => {
    const fixture = new ClientFixture()
    const writes = [0, 1].map((number) => trackPromise(fixture.client.kv.put(keyIn(1, number), 'v')))
    const all = await fixture.request()
    const [first, second] = all.batch!.commands.map(({ sequence }) => sequence)
    fixture.replyWrites(all, [{ status: CommandStatus.again, version: 0, revision: 0 }])
    const rest = await fixture.request()
    expect(rest.batch!.commands.map(({ sequence }) => sequence).sort()).to.deep.equal([second, second! + 1])
    expect(rest.batch!.lowWater).to.equal(first! + 1)
    fixture.acknowledge(rest)
    await fixture.runtime.advance(0)
    expect(writes.map(({ state }) => state)).to.deep.equal(['resolved', 'resolved'])
    fixture.client.close()
  })

  it('maps the failures of transactions, fences and increments to their specific errors', async () => {
    const fixture = new ClientFixture()
    const cases = [
      [CommandStatus.fenced, ConditionFailedError, 'FENCED'],
      [CommandStatus.notANumber, ConditionFailedError, 'NOT_A_NUMBER'],
      [CommandStatus.outOfRange, ConditionFailedError, 'NUMBER_OUT_OF_RANGE'],
      [CommandStatus.conditionFailed, ConditionFailedError, 'CONDITION_FAILED'],
      [CommandStatus.tooLarge, InvalidArgumentError, 'RESULT_TOO_LARGE'],
      [CommandStatus.stale, OutcomeUnknownError, 'OUTCOME_UNKNOWN'],
    ] as const
    for (const [status, errorClass, code] of cases) {
      const write = trackPromise(fixture.client.kv.increment(key1))
      fixture.replyWrites(await fixture.request(), [{ status, version: 4, revision: 5 }])
      await fixture.runtime.advance(0)
      expect(write.error, code).to.be.instanceOf(errorClass).and.include({ code })
      if (write.error instanceof ConditionFailedError)
        expect(write.error).to.include({ actualVersion: 4, actualRevision: 5 })
    }
    fixture.client.close()
  })

  it('rejects oversized, cross-shard and malformed transactions without sending anything', async () => {
    const fixture = new ClientFixture({
      limits: { ...defaultLimits, maxKeyBytes: 20, maxValueBytes: 10, maxBatchOperations: 3, maxBatchBytes: 40 },
    })
    const { client } = fixture
    const operation = { put: '{t}a', value: '1234567890' }
    const foreign = Array.from({ length: 100 }, (_, number) => `k${number}`).find(
      (key) => shardOf(Buffer.from(key), 8) !== shardOf(Buffer.from('t'), 8),
    )!
    const cases: [string, () => Promise<unknown>][] = [
      ['TOO_MANY_OPERATIONS', () => client.kv.batch(Array.from({ length: 4 }, () => ({ delete: '{t}a' })))],
      ['BATCH_TOO_LARGE', () => client.kv.batch([operation, operation, { put: '{t}a', value: '123456789' }])],
      ['VALUE_TOO_LARGE', () => client.kv.batch([{ put: '{t}a', value: '12345678901' }])],
      ['KEY_TOO_LARGE', () => client.kv.txn({ then: [{ get: '{t}'.padEnd(21, 'k') }] })],
      ['EMPTY_KEY', () => client.kv.txn({ if: [{ key: '', absent: true }] })],
      ['CROSS_SHARD', () => client.kv.batch([operation, { delete: foreign }])],
      ['CROSS_SHARD', () => client.kv.txn({ if: [{ key: '{t}a', absent: true }], else: [{ get: foreign }] })],
      ['CROSS_SHARD', () => client.kv.put('{t}a', '', { fence: { key: foreign, revision: 1 } })],
      ['CROSS_SHARD', () => client.kv.batch([operation], { fence: { key: foreign, revision: 1 } })],
      ['INVALID_ARGUMENT', () => client.kv.increment('{t}a', 0.5)],
    ]
    for (const [code, call] of cases) {
      const refused = trackPromise(call())
      await fixture.runtime.advance(0)
      expect(refused.error, code).to.be.instanceOf(InvalidArgumentError).and.include({ code })
    }
    expect(await fixture.requests(1000)).to.have.length(0)
    trackPromise(client.kv.batch([operation, operation, { put: '{t}a', value: '' }]))
    expect(await fixture.requests()).to.have.length(1)
    client.close()
  })

  it('settles a call once, and ignores duplicate replies and replies of the wrong size', async () => {
    const fixture = new ClientFixture()
    const put = trackPromise(fixture.client.kv.put(key1, 'v'))
    const request = await fixture.request()
    fixture.replyWrites(request, [])
    await fixture.runtime.advance(0)
    expect(put.state).to.equal('pending')
    const again = await fixture.request()
    fixture.acknowledge(again)
    fixture.acknowledge(again)
    fixture.acknowledge(request)
    await fixture.runtime.advance(0)
    expect(put.state).to.equal('resolved')
    fixture.client.close()
  })

  it('accepts a late reply unless it is `stale`, and lengthens the request timeout afterwards', async () => {
    const fixture = new ClientFixture()
    const first = trackPromise(fixture.client.kv.put(key1, 'v'))
    const slow = await fixture.request()
    const repeated = await fixture.request()
    const sentMs = fixture.runtime.nowMs()
    fixture.replyWrites(slow, [{ status: CommandStatus.stale, version: 0, revision: 0 }])
    await fixture.runtime.advance(0)
    expect(first.state).to.equal('pending')
    const third = await fixture.request(5000)
    await fixture.runtime.advance(1000)
    fixture.acknowledge(repeated)
    await fixture.runtime.advance(0)
    expect(first.state).to.equal('resolved')
    fixture.acknowledge(third)
    // The timeout of the next request is twice the measured latency.
    const elapsedMs = fixture.runtime.nowMs() - sentMs
    const second = trackPromise(fixture.client.kv.put(key1, 'v'))
    const extended = await fixture.request()
    expect(await fixture.requests(1.5 * elapsedMs)).to.have.length(0)
    fixture.acknowledge(extended)
    await fixture.runtime.advance(0)
    expect(second.state).to.equal('resolved')
    fixture.client.close()
  })

  it('does not count the wait of a long poll as latency, so a lost write is still retried promptly', async () => {
    const fixture = new ClientFixture({ attemptTimeoutMs: 100 })
    // One late reply makes the client start to estimate the latency.
    trackPromise(fixture.client.kv.put(key1, 'v'))
    const late = await fixture.request()
    await fixture.request()
    fixture.acknowledge(late)
    trackPromise(fixture.client.kv.watch({ key: key1 })[Symbol.asyncIterator]().next())
    const sections = [{ shard: shardOf(Buffer.from(key1), router.shards), position: 1, events: [] }]
    const page = encodeWatchPage({ node: 1, known: 1, sections })
    // The wait of a poll doubles with each reply.
    for (let count = 0; count < 8; count++) fixture.reply(await fixture.request(), ReplyStatus.done, page)
    const poll = await fixture.request()
    expect(poll.kind).to.equal(RequestKind.watch)
    expect(await fixture.requests(idlePollWaitMs)).to.deep.equal([])
    fixture.reply(poll, ReplyStatus.done, page)
    trackPromise(fixture.client.kv.put(key1, 'w'))
    const writes = (await fixture.requests(400)).filter(({ kind }) => kind === RequestKind.write)
    expect(writes).to.have.length(2)
    fixture.client.close()
  })

  it('K3: resends a refused write with a later session start if no session has expired since it was first sent', async () => {
    const fixture = new ClientFixture()
    fixture.timeMs = 5000
    const put = trackPromise(fixture.client.kv.put(key1, 'v'))
    const first = await fixture.request()
    const expired = { status: CommandStatus.expired, version: 4000, revision: first.batch!.sessionStart + 70 }
    // This also holds for a write that was sent twice.
    const second = await fixture.request(5000)
    expect([second.batch!.sessionStart, second.batch!.commands[0]!.sequence]).to.deep.equal([
      first.batch!.sessionStart,
      first.batch!.commands[0]!.sequence,
    ])
    fixture.replyWrites(second, [expired], 6000)
    const third = await fixture.request()
    expect(third.batch!.sessionStart).to.equal(first.batch!.sessionStart + 71)
    fixture.acknowledge(third)
    await fixture.runtime.advance(0)
    expect(put.state).to.equal('resolved')
    trackPromise(fixture.client.kv.put(key2, 'v'))
    expect((await fixture.request()).batch!.sessionStart, 'of all that follows').to.equal(
      first.batch!.sessionStart + 71,
    )
    fixture.client.close()
  })

  it('waits for a callback that never settles only until the deadline, an abort or `close`', async () => {
    const fixture = new ClientFixture()
    const never = () => new Promise<string>(() => {})
    const controller = new AbortController()
    const calls = [
      fixture.client.kv.update(key1, never, { timeoutMs: 100 }),
      fixture.client.kv.getOrPut(key1, never, { signal: controller.signal, timeoutMs: Number.POSITIVE_INFINITY }),
      fixture.client.kv.update(key1, never),
    ].map((call) => trackPromise<unknown>(call))
    fixture.replyReads(await fixture.request(), [undefined, undefined, undefined])
    await fixture.runtime.advance(99)
    expect(calls.map(({ state }) => state)).to.deep.equal(['pending', 'pending', 'pending'])
    await fixture.runtime.advance(2)
    expect(calls[0]!.error).to.be.instanceOf(UnavailableError).and.include({ code: 'TIMEOUT' })
    controller.abort(new Error('enough'))
    await fixture.runtime.advance(0)
    expect(calls[1]!.error).to.include({ message: 'enough' })
    fixture.client.close()
    await fixture.runtime.advance(0)
    expect(calls[2]!.error).to.be.instanceOf(ClosedError)
  })

  it('applies the deadline of a count to each page separately', async () => {
    const fixture = new ClientFixture()
    const count = trackPromise(fixture.client.kv.count({ timeoutMs: 100 }))
    for (let pages = 0; pages < 6; pages++) {
      for (const request of await fixture.requests(60))
        fixture.reply(
          request,
          0,
          writeScanPage(new Writer(), { entries: [], count: 5, last: Buffer.from(`k${pages}`), more: true }, 1).view(),
        )
    }
    await fixture.runtime.advance(20)
    expect(count.state).to.equal('pending')
    await fixture.runtime.advance(100)
    expect(count.error).to.be.instanceOf(UnavailableError).and.include({ code: 'TIMEOUT' })
    fixture.client.close()
  })

  it('never reports an unknown outcome for a read-only transaction', async () => {
    const fixture = new ClientFixture()
    const reads = trackPromise(
      fixture.client.kv.txn({ if: [{ key: key1, absent: true }], then: [{ get: key1 }] }, { timeoutMs: 50 }),
    )
    const writes = trackPromise(
      fixture.client.kv.txn({ if: [{ key: key1, absent: true }], else: [{ delete: key1 }] }, { timeoutMs: 50 }),
    )
    expect((await fixture.request()).batch!.commands).to.have.length(2)
    await fixture.runtime.advance(100)
    expect([reads.error, writes.error].map((error) => (error as Error).name)).to.deep.equal([
      'UnavailableError',
      'OutcomeUnknownError',
    ])
    fixture.client.close()
  })

  it('rejects a put with ClosedError if the client closes before its lease is granted', async () => {
    const fixture = new ClientFixture()
    const put = trackPromise(fixture.client.kv.put(key1, 'v', { lease: fixture.client.kv.lease({ ttlMs: 10_000 }) }))
    await fixture.request()
    fixture.client.close()
    await fixture.runtime.advance(0)
    expect(put.error).to.be.instanceOf(ClosedError)
  })

  it('K4: reports an unknown outcome for a write that may have been applied before its session expired', async () => {
    const fixture = new ClientFixture({ requestTimeoutMs: 1e9 })
    fixture.timeMs = 5000
    const put = trackPromise(fixture.client.kv.put(key1, 'v'))
    const request = await fixture.request()
    fixture.replyWrites(
      request,
      [{ status: CommandStatus.expired, version: 5001, revision: request.batch!.sessionStart }],
      900_000,
    )
    await fixture.runtime.advance(0)
    expect(put.error).to.be.instanceOf(OutcomeUnknownError)
    fixture.client.close()
  })

  it('K4: reports an unknown outcome if the session of a sent write has expired after a shard move', async () => {
    const own = new Router(router.map)
    const fixture = new ClientFixture({ requestTimeoutMs: 1e9, router: own })
    const put = trackPromise(fixture.client.kv.put(key1, 'v'))
    const { batch } = await fixture.request()
    own.learn(new Map([[shardOf(Buffer.from(key1), own.shards), { group: 2, epoch: 1 }]]))
    const repeated = await fixture.request()
    expect([repeated.group, repeated.batch!.commands[0]!.sequence]).to.deep.equal([2, batch!.commands[0]!.sequence])
    fixture.replyWrites(repeated, [{ status: CommandStatus.expired, version: 0, revision: batch!.sessionStart }])
    await fixture.runtime.advance(0)
    expect(put.error).to.be.instanceOf(OutcomeUnknownError)
    fixture.client.close()
  })

  describe('with a write that the old group of its shard has refused', () => {
    /** Refuses a put with "moved", and returns its first request and the one that the new group receives. */
    async function refusedPut() {
      const fixture = new ClientFixture({
        requestTimeoutMs: 1e9,
        attemptTimeoutMs: 1e9,
        router: new Router(router.map),
      })
      const put = trackPromise(fixture.client.kv.put(key1, 'v'))
      const first = await fixture.request()
      fixture.replyWrites(first, [{ status: CommandStatus.moved, version: 1, revision: 2 }])
      const second = await fixture.request()
      const expired = [{ status: CommandStatus.expired, version: 7, revision: first.batch!.sessionStart }]
      return { fixture, put, first, second, expired }
    }
    const sequenceOf = ({ batch }: ReceivedRequest) => batch!.commands[0]!.sequence

    it('K3: keeps the request id, because that group may have applied a duplicate of the request', async () => {
      const { fixture, put, first, second } = await refusedPut()
      expect([second.group, sequenceOf(second)]).to.deep.equal([2, sequenceOf(first)])
      fixture.client.close()
      await fixture.runtime.advance(0)
      expect(put.error).to.be.instanceOf(OutcomeUnknownError)
    })

    it('starts over if the shard has forgotten the session, but cannot have forgotten this write', async () => {
      const { fixture, put, first, second, expired } = await refusedPut()
      fixture.replyWrites(second, expired)
      const third = await fixture.request()
      expect(sequenceOf(third)).to.be.above(sequenceOf(first))
      fixture.acknowledge(third)
      await fixture.runtime.advance(0)
      expect(put.state).to.equal('resolved')
      fixture.client.close()
    })

    it('K4: reports an unknown outcome if the shard may have forgotten this write', async () => {
      const { fixture, put, second, expired } = await refusedPut()
      await fixture.runtime.advance(300_000)
      fixture.replyWrites(second, expired)
      await fixture.runtime.advance(0)
      expect(put.error).to.be.instanceOf(OutcomeUnknownError)
      fixture.client.close()
    })
  })

  it('K3: keeps the original session start of a write, and batches only writes with the same one', async () => {
    const fixture = new ClientFixture()
    const old = trackPromise(fixture.client.kv.put(key1, 'old'))
    const first = await fixture.request()
    const refused = trackPromise(fixture.client.kv.put(key2, 'refused'))
    const other = await fixture.request()
    fixture.replyWrites(other, [{ status: CommandStatus.expired, version: 0, revision: other.batch!.sessionStart }])
    const renewed = await fixture.request()
    expect(renewed.batch!.sessionStart).to.equal(other.batch!.sessionStart + 1)
    fixture.acknowledge(renewed)
    // The old write is retried while a new write to its group is queued.
    fixture.refuse(first, ReplyStatus.overloaded)
    const fresh = trackPromise(fixture.client.kv.put(keyIn(1, 1), 'fresh'))
    const repeated: ReceivedRequest[] = []
    while (repeated.length < 2) repeated.push(...(await fixture.requests(1)))
    expect(repeated.map(({ batch }) => batch!.sessionStart).sort()).to.deep.equal(
      [first.batch!.sessionStart, first.batch!.sessionStart + 1].sort(),
    )
    for (const request of repeated) fixture.acknowledge(request)
    await fixture.runtime.advance(0)
    expect([old.state, refused.state, fresh.state]).to.deep.equal(['resolved', 'resolved', 'resolved'])
    fixture.client.close()
  })

  it("requests a group's log time only before the first write and after a long idle period", async () => {
    const fixture = new ClientFixture({ sessionTtlMs: 40_000 })
    const asked = async (key: string) => {
      const before = fixture.timeRequests
      const put = trackPromise(fixture.client.kv.put(key, 'v'))
      fixture.acknowledge(await fixture.request())
      await fixture.runtime.advance(0)
      expect(put.state).to.equal('resolved')
      return fixture.timeRequests - before
    }
    expect(await asked(key1)).to.equal(1)
    expect(await asked(key1)).to.equal(0)
    expect(await asked(key2)).to.equal(1)
    await fixture.runtime.advance(9000)
    expect(await asked(key1)).to.equal(0)
    await fixture.runtime.advance(11_000)
    expect(await asked(key1)).to.equal(1)
    fixture.client.close()
  })

  it('hazard c6: on a timeout or abort, only a write that was sent has an unknown outcome', async () => {
    const fixture = new ClientFixture()
    const sent = trackPromise(fixture.client.kv.put(key1, 'v', { timeoutMs: 100 }))
    const read = trackPromise(fixture.client.kv.get(key1, { timeoutMs: 100 }))
    expect(await fixture.requests()).to.have.length(2)
    const controller = new AbortController()
    const aborted = trackPromise(fixture.client.kv.put(key2, 'v', { signal: controller.signal }))
    const reason = new Error('enough')
    controller.abort(reason)
    await fixture.runtime.advance(150)
    expect(sent.error).to.be.instanceOf(OutcomeUnknownError)
    expect(read.error).to.be.instanceOf(UnavailableError).and.include({ code: 'TIMEOUT' })
    expect(aborted.error).to.equal(reason)
    expect(await fixture.requests(2000), 'nothing is asked for those who left').to.have.length(0)
    const late = new AbortController()
    const unknown = trackPromise(fixture.client.kv.put(key2, 'v', { signal: late.signal }))
    await fixture.request()
    late.abort(reason)
    await fixture.runtime.advance(0)
    expect(unknown.error).to.be.instanceOf(OutcomeUnknownError).and.include({ cause: reason })
    fixture.client.close()
  })

  it('follows a leader hint immediately, but pauses if the hints form a cycle', async () => {
    const fixture = new ClientFixture()
    trackPromise(fixture.client.kv.put(key1, 'v'))
    let request = await fixture.request()
    let asked = 0
    const startMs = fixture.runtime.nowMs()
    // Each node names the next one, which is not the leader either.
    while (fixture.runtime.nowMs() - startMs < 500) {
      asked++
      fixture.refuse(request, ReplyStatus.notLeader, { a: 'b', b: 'c', c: 'a' }[request.node]!)
      const [next] = await fixture.requests()
      request = next ?? (await fixture.request())
      if (asked > 1000) break
    }
    expect(asked).to.be.below(100)
    fixture.client.close()
  })

  it('keeps a known leader despite replies to earlier requests', async () => {
    const fixture = new ClientFixture()
    const puts: { state: string }[] = []
    const requests = []
    for (let at = 0; at < 5; at++) {
      puts.push(trackPromise(fixture.client.kv.put(key1, `${at}`)))
      requests.push(await fixture.request())
    }
    const leader = requests[0]!.node === 'a' ? 'b' : 'a'
    for (const request of requests) fixture.refuse(request, ReplyStatus.notLeader, leader)
    const repeated = await fixture.requests()
    expect(repeated.map(({ node, batch }) => [node, batch!.commands.length])).to.deep.equal([[leader, 5]])
    fixture.acknowledge(repeated[0]!)
    await fixture.runtime.advance(0)
    expect(new Set(puts.map(({ state }) => state))).to.deep.equal(new Set(['resolved']))
    fixture.client.close()
  })

  it('hazard E1.10: does not retry in a tight loop after a malformed reply', async () => {
    const fixture = new ClientFixture()
    const put = trackPromise(fixture.client.kv.put(key1, 'v'))
    let request = await fixture.request()
    let asked = 0
    const startMs = fixture.runtime.nowMs()
    while (fixture.runtime.nowMs() - startMs < 1500 && asked < 1000) {
      asked++
      try {
        fixture.reply(request, 99)
      } catch {
        // The messenger counts it as malformed.
      }
      const [next] = await fixture.requests()
      request = next ?? (await fixture.request(5000))
    }
    expect(asked).to.be.below(50)
    expect(put.state).to.equal('pending')
    fixture.client.close()
  })

  it('advances the low-water mark of each group independently', async () => {
    const fixture = new ClientFixture()
    trackPromise(fixture.client.kv.put(key1, 'stuck'))
    await fixture.request()
    for (let at = 0; at < 3; at++) {
      trackPromise(fixture.client.kv.put(key2, `${at}`))
      const request = await fixture.request()
      expect(request.batch!.lowWater, `write ${at}`).to.equal(request.batch!.commands[0]!.sequence)
      fixture.acknowledge(request)
    }
    fixture.client.close()
  })

  it('limits waiting calls, rejects invalid ones, and settles all of them when it closes', async () => {
    const fixture = new ClientFixture({ maxWaitingOperations: 3 })
    const { client } = fixture
    const waiting = [
      trackPromise(client.kv.put(key1, 'v')),
      trackPromise(client.kv.get(key1)),
      trackPromise(client.kv.put(key2, 'v')),
    ]
    const over = trackPromise(client.kv.get(key2))
    await fixture.requests()
    expect(over.error).to.be.instanceOf(OverloadedError)
    for (const options of [{ ifVersion: -1 }, { timeoutMs: -1 }]) {
      const refused = trackPromise(client.kv.put(key1, 'v', options))
      await fixture.runtime.advance(0)
      expect(refused.error).to.be.instanceOf(InvalidArgumentError)
    }
    client.close()
    client.close()
    await fixture.runtime.advance(0)
    expect(waiting[0]!.error).to.be.instanceOf(OutcomeUnknownError)
    expect(waiting[1]!.error).to.be.instanceOf(ClosedError)
    const after = trackPromise(client.kv.get(key1))
    await fixture.runtime.advance(0)
    expect(after.error).to.be.instanceOf(ClosedError)
    expect(await fixture.requests(60_000)).to.have.length(0)
  })

  it('leaves no unhandled rejection if the queue fills up during a `getMany`', async () => {
    const fixture = new ClientFixture({ maxWaitingOperations: 3 })
    const unheard: unknown[] = []
    const onRejection = (error: unknown) => unheard.push(error)
    const others = process.rawListeners('unhandledRejection') as ((error: unknown) => void)[]
    process.removeAllListeners('unhandledRejection')
    process.on('unhandledRejection', onRejection)
    try {
      const many = trackPromise(fixture.client.kv.getMany(Array.from({ length: 10 }, () => key1)))
      await fixture.runtime.advance(0)
      expect(many.error).to.be.instanceOf(OverloadedError)
      fixture.client.close()
      await new Promise((resolve) => setImmediate(resolve))
      expect(unheard).to.deep.equal([])
    } finally {
      process.off('unhandledRejection', onRejection)
      for (const listener of others) process.on('unhandledRejection', listener)
    }
  })

  it('fails the calls of a request immediately if the group reports it as malformed', async () => {
    const fixture = new ClientFixture()
    const put = trackPromise(fixture.client.kv.put(key1, 'v'))
    fixture.refuse(await fixture.request(), ReplyStatus.malformed, 'too long')
    await fixture.runtime.advance(0)
    expect(put.error).to.be.instanceOf(QuorateError).and.include({ code: 'REFUSED' })
    fixture.client.close()
  })

  it('follows a hint to its own node although the address that this node has left is unreachable', async () => {
    let served = 0
    const service = { assent: () => undefined, handle: () => served++ }
    const fixture = new ClientFixture({ local: { nodeId: 'a', service: service as unknown as KvService } })
    void trackPromise(fixture.client.kv.get(key1))
    for (let elapsedMs = 0; served === 0 && elapsedMs < 1000; elapsedMs += 50) {
      fixture.channel.links.onLost('a', 'its old address', 'the connection was refused')
      for (const request of await fixture.requests(50)) fixture.refuse(request, ReplyStatus.notLeader, 'a')
    }
    expect(served).to.equal(1)
    fixture.client.close()
  })

  it('tries another node immediately when a connection is lost', async () => {
    const fixture = new ClientFixture()
    const put = trackPromise(fixture.client.kv.put(key1, 'v'))
    const request = await fixture.request()
    fixture.channel.links.onLost(request.node, 'its address', 'gone')
    const again = await fixture.request(20)
    expect(again.node).not.to.equal(request.node)
    fixture.acknowledge(again)
    await fixture.runtime.advance(0)
    expect(put.state).to.equal('resolved')
    fixture.client.close()
  })

  it('hazard q1: sends large values only as fast as the group accepts them', async () => {
    const fixture = new ClientFixture({ maxWaitingBytes: 1024 * 1024 * 1024 })
    const puts = Array.from({ length: 30 }, (_, at) =>
      trackPromise(fixture.client.kv.put(keyIn(1, at % 3), Buffer.alloc(1024 * 1024, at))),
    )
    const order: number[] = []
    const underWay = await fixture.requests()
    while (underWay.length > 0) {
      const bytes = underWay.reduce(
        (sum, { batch }) => sum + batch!.commands.reduce((total, { value }) => total + value!.length, 0),
        0,
      )
      expect(bytes).to.be.at.most(8 * 1024 * 1024)
      const request = underWay.shift()!
      order.push(...request.batch!.commands.map(({ sequence }) => sequence))
      fixture.acknowledge(request)
      underWay.push(...(await fixture.requests()))
    }
    await fixture.runtime.advance(0)
    expect(puts.filter(({ state }) => state === 'resolved')).to.have.length(30)
    expect(order).to.deep.equal(Array.from({ length: 30 }, (_, at) => at + 1))
    fixture.client.close()
  })

  it('sends a lease command past the large values that are waiting', async () => {
    const fixture = new ClientFixture({ maxWaitingBytes: 1024 * 1024 * 1024 })
    for (let count = 0; count < 10; count++) trackPromise(fixture.client.kv.put(key1, Buffer.alloc(1024 * 1024)))
    expect(await fixture.requests()).to.have.length.below(10)
    trackPromise(fixture.client.kv.put(key1, 'v', { lease: fixture.client.kv.lease({ ttlMs: 10_000 }) }))
    const { batch } = await fixture.request(0)
    expect(batch!.commands.map(({ type }) => type)).to.deep.equal([CommandType.lease])
    fixture.client.close()
  })

  it('hazard q1: backs off when it resends a slow request, so that duplicates do not add to the load', async () => {
    const fixture = new ClientFixture()
    const put = trackPromise(fixture.client.kv.put(key1, 'v', { timeoutMs: 60_000 }))
    const requests = await fixture.requests(31_000)
    expect(requests.length).to.be.within(3, 6)
    // Any successful reply resets the timeout.
    fixture.acknowledge((await fixture.request(60_000))!)
    await fixture.runtime.advance(0)
    expect(put.state).to.equal('resolved')
    trackPromise(fixture.client.kv.put(key1, 'w'))
    await fixture.request()
    expect(await fixture.requests(1500)).to.have.length(1)
    fixture.client.close()
  })
})
