/** Tests how a client reacts to late, partial and refused replies, which the test scripts in simulated time. */
import { expect } from 'chai'
import { Writer } from '../../../src/base/codec.js'
import { CorruptionError } from '../../../src/base/errors.js'
import { CommandStatus, lockedVersion } from '../../../src/protocol/entries/command.js'
import { shardOf } from '../../../src/protocol/keys/sharding.js'
import {
  encodePartIndexes,
  ReplyStatus,
  writeOwners,
  writeReadResult,
} from '../../../src/protocol/messages/kv-protocol.js'
import { encodeLocked, encodeUnreadable } from '../../../src/protocol/messages/replies.js'
import { encodeWatchPage } from '../../../src/protocol/messages/watch-protocol.js'
import { Router } from '../../../src/shard/router.js'
import { ClientFixture, keyIn, type ReceivedRequest, router, trackPromise } from '../support/client-fixture.js'

/** Two keys of group 1, in different shards. */
const keys = [keyIn(1, 0), keyIn(1, 1)] as const
const [one, other] = keys
const ok = { status: CommandStatus.ok, version: 1, revision: 1 }
const movedToGroup2 = { status: CommandStatus.moved, version: 1, revision: 2 }
const stale = { consistency: 'stale' } as const

const keysOf = (request: ReceivedRequest) =>
  (request.batch?.commands ?? request.keys).map(({ key }) => Buffer.from(key).toString())

/** Starts a "moved" reply which says that group 2 owns the shard of `one`. */
const newOwner = () =>
  writeOwners(new Writer(), new Map([[shardOf(Buffer.from(one), router.shards), { group: 2, epoch: 1 }]]))

describe('ReplyHandler', () => {
  let fixture: ClientFixture
  beforeEach(() => {
    fixture = new ClientFixture({ router: new Router(router.map) })
  })
  afterEach(() => fixture.client.close())

  const putBoth = () => keys.map((key) => trackPromise(fixture.client.kv.put(key, 'v')))
  const getBoth = (options = {}) => keys.map((key) => trackPromise(fixture.client.kv.get(key, options)))
  const sentKeys = async (afterMs = 0) => (await fixture.requests(afterMs)).map(keysOf)

  /** Returns the node that the client takes for the leader of group 1, and confirms it. */
  async function presumedLeader(): Promise<string> {
    trackPromise(fixture.client.kv.get(other))
    const request = await fixture.request()
    fixture.replyReads(request, [undefined])
    return request.node
  }

  describe('with a late reply', () => {
    let late: ReceivedRequest
    let retry: ReceivedRequest
    beforeEach(async () => {
      putBoth()
      late = await fixture.request()
      retry = await fixture.request()
    })

    it('ignores a refusal', async () => {
      fixture.refuse(late, ReplyStatus.notLeader, retry.node)
      expect(await sentKeys(500)).to.deep.equal([])
    })

    it('leaves the writes without a result to the retry', async () => {
      fixture.replyWrites(late, [ok])
      expect(await sentKeys(500)).to.deep.equal([])
    })

    it('takes its sender for the leader if none is known', async () => {
      fixture.acknowledge(late)
      expect(await presumedLeader())
        .to.equal(late.node)
        .and.not.equal(retry.node)
    })

    it('keeps a leader that has replied since', async () => {
      fixture.acknowledge(retry)
      fixture.acknowledge(late)
      expect(await presumedLeader()).to.equal(retry.node)
    })
  })

  describe('with a stale read', () => {
    it('keeps the leader, whichever replica replies', async () => {
      const leader = await presumedLeader()
      for (const _ of router.membersOf(1)) {
        getBoth(stale)
        fixture.replyReads(await fixture.request(), [undefined, undefined])
        expect(await presumedLeader()).to.equal(leader)
      }
    })

    it('avoids a replica that has refused it', async () => {
      getBoth(stale)
      const refused = await fixture.request()
      fixture.refuse(refused, ReplyStatus.stopped)
      for (const _ of router.membersOf(1)) {
        const request = await fixture.request()
        expect(request.node).not.to.equal(refused.node)
        fixture.replyReads(request, [undefined, undefined])
        getBoth(stale)
      }
    })

    it('asks no other replica if the request is malformed', async () => {
      const gets = getBoth(stale)
      fixture.refuse(await fixture.request(), ReplyStatus.malformed)
      expect(await sentKeys(500)).to.deep.equal([])
      for (const { error } of gets) expect(error).to.include({ code: 'REFUSED' })
    })
  })

  describe('with a reply that concerns one of two keys', () => {
    for (const [code, status, body] of [
      ['NOT_ALLOWED', ReplyStatus.notAllowed, encodePartIndexes([0])],
      ['CORRUPTION', ReplyStatus.stopped, encodeUnreadable(new CorruptionError('A record is corrupt'), 0)],
    ] as const)
      it(`fails only that read with ${code}`, async () => {
        const [get] = getBoth(stale)
        fixture.reply(await fixture.request(), status, body)
        expect(await sentKeys()).to.deep.equal([[other]])
        expect(get!.error).to.include({ code })
      })

    it('sends the read of a locked key separately', async () => {
      getBoth()
      fixture.reply(await fixture.request(), ReplyStatus.overloaded, encodeLocked([0]))
      expect(await sentKeys()).to.deep.equal([[one], [other]])
    })

    it('sends the write of a locked key separately', async () => {
      putBoth()
      fixture.replyWrites(await fixture.request(), [
        { status: CommandStatus.again, version: lockedVersion, revision: 0 },
      ])
      expect(await sentKeys()).to.deep.equal([[one], [other]])
    })

    it('reads a moved key from its new group, and takes the result of the other', async () => {
      const [, get] = getBoth()
      const body = newOwner().varint(1)
      writeReadResult(body, { version: 3, revision: 4, value: Buffer.from('v') })
      fixture.reply(await fixture.request(), ReplyStatus.moved, body.varint(7).finish())
      const request = await fixture.request()
      expect([request.group, keysOf(request)]).to.deep.equal([2, [one]])
      expect(get!.value).to.include({ version: 3 })
    })

    it('sends both writes again if a move has refused their request', async () => {
      putBoth()
      fixture.reply(await fixture.request(), ReplyStatus.moved, newOwner().finish())
      expect(await sentKeys()).to.deep.equal([[other], [one]])
    })

    it('sends a moved write only once if the result of the other did not fit', async () => {
      putBoth()
      fixture.replyWrites(await fixture.request(), [movedToGroup2])
      expect(await sentKeys()).to.deep.equal([[other], [one]])
    })
  })

  it('starts a moved write over after its session has expired, if every earlier copy was refused', async () => {
    const put = trackPromise(fixture.client.kv.put(one, 'v'))
    fixture.refuse(await fixture.request(), ReplyStatus.notLeader)
    fixture.replyWrites(await fixture.request(), [movedToGroup2])
    const request = await fixture.request()
    fixture.replyWrites(request, [{ status: CommandStatus.expired, version: 7, revision: request.batch!.sessionStart }])
    fixture.acknowledge(await fixture.request())
    await fixture.runtime.advance(0)
    expect(put.state).to.equal('resolved')
  })

  it('does not start a write over that its caller has aborted', async () => {
    const controller = new AbortController()
    trackPromise(fixture.client.kv.put(one, 'v', { signal: controller.signal }))
    const request = await fixture.request()
    controller.abort()
    fixture.replyWrites(request, [{ status: CommandStatus.again, version: 0, revision: 0 }])
    expect(await sentKeys(500)).to.deep.equal([])
    // A new sequence number would never end, and would hold back the low-water mark.
    putBoth()
    const { batch } = await fixture.request()
    expect(batch!.lowWater).to.equal(batch!.commands[0]!.sequence)
  })

  it('has a scan divide its shards again at once if one of them has moved', async () => {
    trackPromise(fixture.client.kv.count({ gte: one, lte: one }))
    fixture.reply(await fixture.request(), ReplyStatus.moved, newOwner().finish())
    expect((await fixture.request(0)).group).to.equal(2)
  })

  it('delays no other request if a node has too many watches', async () => {
    trackPromise(fixture.client.kv.watch({ key: one }).ready)
    fixture.refuse(await fixture.request(), ReplyStatus.overloaded)
    getBoth()
    expect(await sentKeys()).to.deep.equal([keys])
  })

  it('does not take the small, late reply to a long poll for a slow link', async () => {
    trackPromise(fixture.client.kv.watch({ key: one }).ready)
    const late = await fixture.request()
    await fixture.requests(30_000)
    fixture.reply(late, ReplyStatus.done, encodeWatchPage({ node: 1, known: 1, sections: [] }))
    await fixture.requests(500)
    getBoth()
    const reads = (await sentKeys(2000)).filter((sent) => sent.length > 0)
    expect(reads).to.deep.equal([keys, keys])
  })
})
