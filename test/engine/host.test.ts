/**
 * Tests the host's cycle with a real core and real databases: what happens while a log write is in flight, and which
 * entries a replica applies.
 */
import { expect } from 'chai'
import { Seams } from '../../sim/nodes/seams.js'
import { Reader } from '../../src/base/codec.js'
import { Host } from '../../src/engine/host.js'
import { addresseeGroup } from '../../src/engine/raft-messenger.js'
import { LogStore } from '../../src/engine/storage/log/log-store.js'
import { decodeMessage } from '../../src/raft/message-codec.js'
import type { Message, VoteRequest } from '../../src/raft/types.js'
import { until } from '../support/conditions.js'
import { withTempDirectory } from '../support/directories.js'
import { EngineFixture, putBatch, putEntry, ticks } from './support/engine-fixture.js'

async function withEngine(run: (fixture: EngineFixture) => Promise<void>): Promise<void> {
  await withTempDirectory(async (directory) => {
    const fixture = new EngineFixture(directory)
    await fixture.open()
    try {
      await run(fixture)
    } finally {
      await fixture.close()
    }
  })
}

function storedValue(fixture: EngineFixture, key: string): string | undefined {
  const bytes = Buffer.from(key)
  const found = fixture.engine.host.replica(1)!.machine.read(bytes)
  return found && Buffer.from(found.value).toString()
}

/** What the engine has sent to a node. */
function sentTo(fixture: EngineFixture, node: string): Message[] {
  const messages: Message[] = []
  for (const { to, body } of fixture.messenger.sent) {
    if (to !== `address of ${node}`) continue
    const reader = new Reader(body)
    while (reader.remaining > 0) {
      const [group] = [reader.varint(), reader.varint(), reader.varint()]
      const message = decodeMessage(reader, 'b', node)
      if (group !== addresseeGroup) messages.push(message)
    }
  }
  return messages
}

const run = (first: number, last: number, term: number) =>
  Array.from({ length: last - first + 1 }, (_, at) => putEntry(first + at, term, `k${first + at}`, `term ${term}`))

/** Makes the engine's replica the leader of term 2. */
async function elect(fixture: EngineFixture): Promise<void> {
  fixture.append('a', 1, [0, 0], run(1, 1, 1), 1)
  await until(() => fixture.status.durableIndex === 1)
  fixture.receive({ type: 'timeout-now', from: 'a', to: 'b', term: 1 })
  await until(() => fixture.status.term === 2 && fixture.status.role === 'candidate')
  await until(() => sentTo(fixture, 'a').some(({ type }) => type === 'vote-request'))
  const request = sentTo(fixture, 'a').find((message): message is VoteRequest => message.type === 'vote-request')!
  fixture.receive({ type: 'vote-reply', from: 'a', to: 'b', term: 2, granted: true, sequence: request.sequence })
  await until(() => fixture.status.role === 'leader')
}

/** Accepts the last append that a follower was sent. */
function acknowledge(fixture: EngineFixture, from: string): void {
  const request = sentTo(fixture, from).findLast((message) => message.type === 'append-request')!
  const { term, session, sequence } = request
  const matchIndex = request.previousIndex + request.entries.length
  const result = { accepted: true, matchIndex, conflictTerm: 0, conflictIndex: 0 }
  fixture.receive({ type: 'append-reply', from, to: 'b', term, session, sequence, ...result })
}

describe('Host', () => {
  it('hazard D1.6, D2.12: reopens the correct log after entries were truncated while waiting for the disk', () =>
    withEngine(async (fixture) => {
      // What waits behind the write in flight, and where the next leader cuts: before all of it, in its midst, and
      // twice.
      const cuts: [waiting: [number, number][], cutFrom: number[]][] = [
        [[[7, 9]], [6]],
        [[[7, 9]], [8]],
        [[[7, 8]], [4]],
        [[[7, 12]], [10, 8]],
        [[[7, 12]], [10, 7]],
        [[[7, 12]], [10, 5]],
        [
          [
            [7, 8],
            [9, 12],
          ],
          [9, 5, 4],
        ],
      ]
      let term = 1
      let expected = new Map<number, number>()
      for (const [waiting, cutFrom] of cuts) {
        // A new leader replaces all but the first entry.
        term++
        fixture.append(
          'a',
          term,
          expected.size === 0 ? [0, 0] : [1, expected.get(1)!],
          expected.size === 0 ? run(1, 3, term) : run(2, 3, term),
        )
        expected = new Map(
          [1, 2, 3].map((index) => [index, index === 1 && expected.size > 0 ? expected.get(1)! : term]),
        )
        await until(() => fixture.status.durableIndex === 3)
        fixture.logGate.close()
        const grow = async (first: number, last: number) => {
          fixture.append('a', term, [first - 1, expected.get(first - 1)!], run(first, last, term))
          for (let index = first; index <= last; index++) expected.set(index, term)
          await ticks()
        }
        await grow(4, 6)
        for (const [first, last] of waiting) await grow(first, last)
        for (const from of cutFrom) {
          term++
          for (const index of [...expected.keys()]) if (index >= from) expected.delete(index)
          await grow(from, from + 1)
        }
        fixture.logGate.open()
        await until(() => fixture.status.durableIndex === expected.size)
        await fixture.close()
        await fixture.open()
        expect(fixture.status.lastIndex, `cut from ${cutFrom}`).to.equal(expected.size)
        const { core } = fixture.engine.host.replica(1)!
        for (const [index, entryTerm] of expected)
          expect(core.termAt(index), `term at ${index} after a cut from ${cutFrom}`).to.equal(entryTerm)
      }
    }))

  it('hazard D2.16: after a restart, never applies stale entries that a write in flight replaces', () =>
    withEngine(async (fixture) => {
      fixture.append('a', 1, [0, 0], run(1, 5, 1))
      await until(() => fixture.status.durableIndex === 5)
      await fixture.close()
      await fixture.open()
      fixture.logGate.close()
      fixture.append('c', 2, [2, 1], run(3, 4, 2), 4)
      await until(() => fixture.logGate.held === 1)
      await until(() => fixture.status.appliedIndex === 4 || fixture.failures.length > 0)
      fixture.logGate.open()
      expect(fixture.failures).to.deep.equal([])
      await until(() => fixture.status.durableIndex === 4)
      expect([1, 2, 3, 4, 5].map((index) => storedValue(fixture, `k${index}`))).to.deep.equal([
        'term 1',
        'term 1',
        'term 2',
        'term 2',
        undefined,
      ])
    }))

  it('hazard D7.56: holds a write during a leadership transfer, then redirects it to the new leader', () =>
    withEngine(async (fixture) => {
      await elect(fixture)
      const replica = fixture.engine.host.replica(1)!
      fixture.receive({ type: 'heartbeat-reply', from: 'c', to: 'b', term: 2, round: 0 })
      const outcome = replica.transfer('c')
      const answers: unknown[] = []
      replica.propose(putBatch(1, 'held', 'back'), (_results, refusal) => answers.push([refusal, replica.leader]))
      await ticks()
      expect(answers).to.deep.equal([])
      fixture.append('c', 3, [1, 1], [], 1)
      await until(() => answers.length > 0)
      expect(answers).to.deep.equal([['not-leader', 'c']])
      // It had not been asked yet to take over: that it leads is its own doing.
      expect(await outcome).to.equal('lost')
    }))

  it('sends a new entry before it starts to write it, and starts no cycle for a reply after the commit', () =>
    withEngine(async (fixture) => {
      await elect(fixture)
      await until(() => fixture.status.durableIndex === 2)
      for (const follower of ['a', 'c']) acknowledge(fixture, follower)
      await until(() => fixture.status.appliedIndex === 2)
      const { host } = fixture.engine
      const replica = host.replica(1)!
      const seams = new Seams()
      let wasSentFirst: boolean | undefined
      let wakes = 0
      try {
        seams.replace(
          LogStore,
          'write',
          (write) =>
            function (...args) {
              wasSentFirst ??= sentTo(fixture, 'a').some(
                (sent) => sent.type === 'append-request' && sent.previousIndex === 2,
              )
              return write.apply(this, args)
            },
        )
        seams.replace(
          Host,
          'wake',
          (wake) =>
            function (woken) {
              wakes++
              wake.call(this, woken)
            },
        )
        replica.propose(putBatch(1, 'lone', 'put'), () => {})
        // The entry of the run precedes it.
        await until(() => fixture.status.durableIndex === 4)
        expect(wasSentFirst).to.equal(true)
        wakes = 0
        acknowledge(fixture, 'a')
        expect(wakes).to.equal(1)
        await until(() => storedValue(fixture, 'lone') === 'put')
        wakes = 0
        acknowledge(fixture, 'c')
        expect(wakes).to.equal(0)
      } finally {
        seams.remove()
      }
    }))

  it('responds to a node that is no longer in the map at its last source address', () =>
    withEngine(async (fixture) => {
      fixture.known = ['b', 'c']
      fixture.append('a', 1, [0, 0], run(1, 1, 1), 1)
      await until(() => sentTo(fixture, 'a').some(({ type }) => type === 'append-reply'))
      expect(fixture.engine.addresses.addressOf('a')).to.equal('address of a')
      expect(fixture.engine.addresses.addressOf('nobody')).to.equal(undefined)
    }))
})
