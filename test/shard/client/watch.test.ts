/**
 * Tests the client side of watches against fake groups whose responses the test scripts: shared polls, buffering,
 * ordering, positions and cursors.
 */

import { expect } from 'chai'
import { CompactedError, InvalidArgumentError, OverloadedError, UnavailableError } from '../../../src/base/errors.js'
import { rangeOf } from '../../../src/kv/calls/ranges.js'
import type { WatchEvent, WatchOptions } from '../../../src/kv/kv.js'
import type { TextRange } from '../../../src/protocol/keys/footprint.js'
import { shardOf } from '../../../src/protocol/keys/sharding.js'
import {
  HistoryMissingError,
  type WatchRequest,
  type WatchSection,
} from '../../../src/protocol/messages/watch-protocol.js'
import { WatchStream } from '../../../src/shard/client/watch.js'
import { checkIssuer, decodeCursor, encodeCursor } from '../../../src/shard/client/watch-cursor.js'
import { maxWatches, WatchHub } from '../../../src/shard/client/watch-hub.js'
import { SimulatedRuntime } from '../../../src/testing/simulated-runtime.js'
import { fc } from '../../support/fast-check.js'
import { releaseCommits, releasedBuild } from '../../support/released-build.js'

const clusterId = '0123456789abcdef'
const shards = 4

interface Poll {
  readonly group: number
  readonly request: WatchRequest
  readonly signal: AbortSignal
  /** Responds as node 1, which has the whole range list unless the test says otherwise. */
  answer(sections: readonly WatchSection[], from?: { readonly node?: number; readonly known?: number }): void
  fail(error: unknown): void
}

/** Group 1 owns shards 0 and 2, and group 2 owns shards 1 and 3. */
class Groups {
  readonly runtime = new SimulatedRuntime({ seed: 1 })
  readonly polls: Poll[] = []
  readonly owners = [1, 2, 1, 2]
  readonly hub = new WatchHub({
    runtime: this.runtime,
    shards: () => shards,
    groupOf: (shard) => this.owners[shard]!,
    checkPermission: async () => null,
    poll: (group, request, signal) =>
      new Promise((resolve, fail) => {
        const answer: Poll['answer'] = (sections, { node = 1, known = request.length } = {}) =>
          resolve({ node, known, sections })
        this.polls.push({ group, request, signal, answer, fail })
      }),
  })

  watch(options: WatchOptions = {}): WatchStream {
    return new WatchStream(options, rangeOf(options), this.hub, { clusterId: () => clusterId, joined: null })
  }

  /** Returns the only poll that is pending at a group. */
  async next(group: number): Promise<Poll> {
    await settled()
    const found = this.polls.filter((poll) => poll.group === group)
    expect(found, `polls of group ${group}`).to.have.length(1)
    this.polls.splice(this.polls.indexOf(found[0]!), 1)
    return found[0]!
  }

  async asked(group: number): Promise<number> {
    await settled()
    return this.polls.filter((poll) => poll.group === group).length
  }

  /** Reports a group's current revisions to the watches that are starting. */
  async begin(group: number, revision = 0): Promise<void> {
    await settled()
    const at = this.polls.findIndex((poll) => poll.group === group && poll.request.positions[0]!.after === null)
    const [poll] = this.polls.splice(at, 1)
    expect(poll!.request.positions.every(({ after }) => after === null)).to.equal(true)
    poll!.answer(poll!.request.positions.map(({ shard }) => ({ shard, position: revision, events: [] })))
  }

  async beginAll(): Promise<void> {
    for (const group of [1, 2]) await this.begin(group)
  }
}

const settled = () => new Promise((resolve) => setImmediate(resolve))

/** Creates put events in transactions of the specified sizes, starting at a revision. */
function section(shard: number, first: number, sizes: readonly number[] = [1], value = 'v'): WatchSection {
  const events = sizes.flatMap((size, at) =>
    Array.from({ length: size }, (_, each) => ({
      revision: first + at,
      key: `s${shard}.${first + at}.${each}`,
      value: Buffer.from(value),
      valueBytes: value.length,
      version: 1,
    })),
  )
  return { shard, position: first + sizes.length - 1, events }
}

const nameOf = (event: WatchEvent) => (event.type === 'bookmark' ? 'bookmark' : `${Buffer.from(event.key)}`)

async function take(watch: WatchStream, count: number): Promise<string[]> {
  const iterator = watch[Symbol.asyncIterator]()
  const names: string[] = []
  while (names.length < count) {
    const { value } = await iterator.next()
    names.push(nameOf(value as WatchEvent))
  }
  return names
}

const cursorOf = (shards: number, positions: Map<number, number>, range: TextRange = { gte: '', lt: null }) =>
  encodeCursor({ clusterId, shards, range, positions, skipped: [] })
const positionsOf = (cursor: string) => [...decodeCursor(cursor).positions.values()]

describe('WatchStream', () => {
  it('shares one poll per group, and gives each watch the events in its range from its own start', async () => {
    const groups = new Groups()
    const many = Array.from({ length: 100 }, (_, each) => groups.watch({ prefix: `s0.${each}.` }))
    await groups.beginAll()
    await Promise.all(many.map(({ ready }) => ready))
    const first = await groups.next(1)
    first.answer([section(0, 1, [2, 1])])
    expect(await take(many[1]!, 2)).to.deep.equal(['s0.1.0', 's0.1.1'])
    expect(await take(many[2]!, 1)).to.deep.equal(['s0.2.0'])

    // The group is at revision 6 when the next watch starts, and the other watches have received events up to 2.
    const waiting = await groups.next(1)
    const late = groups.watch({ prefix: 's0.' })
    await groups.begin(1, 6)
    await groups.begin(2)
    expect(await groups.asked(1), 'a second poll beside the one that waits').to.equal(0)
    waiting.answer([])
    const both = await groups.next(1)
    expect(both.request.positions).to.deep.include({ shard: 0, after: 2, highest: 6 })
    both.answer([section(0, 3, [1, 1, 1, 1, 1])])
    expect(await take(many[3]!, 1)).to.deep.equal(['s0.3.0'])
    expect(await take(late, 1)).to.deep.equal(['s0.7.0'])
    const next = await groups.next(1)
    expect(next.request.positions).to.deep.include({ shard: 0, after: 7, highest: 7 })

    for (const watch of [...many, late]) await watch.close()
    expect(next.signal.aborted, 'nobody is left').to.equal(true)
  })

  it('sends a node only the ranges that it lacks, and a new node the whole list', async () => {
    const groups = new Groups()
    groups.watch({ prefix: 's0.1' })
    groups.watch({ prefix: 's0.2' })
    await settled()
    const now = await groups.next(1)
    expect(now.request.ranges, 'nobody has said yet what it knows').to.have.length(0)
    now.answer([], { known: 0 })
    const again = await groups.next(1)
    expect([again.request.from, again.request.ranges.length]).to.deep.equal([0, 2])
    again.answer(again.request.positions.map(({ shard }) => ({ shard, position: 0, events: [] })))
    const poll = await groups.next(1)
    expect([poll.request.length, poll.request.ranges.length]).to.deep.equal([2, 0])
    poll.answer([], { node: 2, known: 0 })
    const other = await groups.next(1)
    expect([other.request.from, other.request.ranges.length]).to.deep.equal([0, 2])
  })

  it('pauses a watch whose buffer is full without blocking others, and resumes it at its position', async () => {
    const groups = new Groups()
    const [slow, quick] = [groups.watch({ prefix: 's0.' }), groups.watch({ prefix: 's2.' })]
    await groups.beginAll()
    const large = 'x'.repeat(1024 * 1024)
    ;(await groups.next(1)).answer([section(0, 1, [1, 1, 1, 1, 1], large)])
    ;(await groups.next(1)).answer([section(0, 6), section(2, 1)])
    expect(await take(quick, 1)).to.deep.equal(['s2.1.0'])
    const waiting = await groups.next(1)
    expect(positionsOf(slow.cursor)[0]).to.equal(0)
    expect(await take(slow, 5)).to.deep.equal([1, 2, 3, 4, 5].map((revision) => `s0.${revision}.0`))
    await groups.begin(1, 6)
    // The response to the earlier poll does not apply to a watch that this poll did not cover.
    waiting.answer([{ shard: 0, position: 7, events: [] }])
    const back = await groups.next(1)
    expect(back.request.positions).to.deep.include({ shard: 0, after: 5, highest: 7 })
    back.answer([section(0, 6, [1, 1])])
    expect(await take(slow, 2)).to.deep.equal(['s0.6.0', 's0.7.0'])
  })

  it('emits one bookmark for each new position of an idle watch', async () => {
    const groups = new Groups()
    const watch = groups.watch({ prefix: 'other', bookmarks: true })
    await groups.beginAll()
    await groups.runtime.advance(1000)
    ;(await groups.next(1)).answer([{ shard: 0, position: 7, events: [] }])
    const iterator = watch[Symbol.asyncIterator]()
    const { value } = await iterator.next()
    expect(value).to.deep.equal({ type: 'bookmark', cursor: watch.cursor })
    expect(positionsOf(watch.cursor)).to.deep.equal([7, 0, 0, 0])
    let isTold = false
    const next = iterator.next().then(() => {
      isTold = true
    })
    await groups.runtime.advance(1000)
    ;(await groups.next(1)).answer([])
    await settled()
    expect(isTold, 'the same again').to.equal(false)
    await groups.runtime.advance(1000)
    ;(await groups.next(1)).answer([{ shard: 2, position: 1, events: [] }])
    await next
    expect(positionsOf(watch.cursor)).to.deep.equal([7, 0, 1, 0])
  })

  it('alternates between groups after each transaction, and never splits a transaction', async () => {
    const groups = new Groups()
    const watch = groups.watch()
    await groups.beginAll()
    ;(await groups.next(1)).answer([section(0, 1, [2, 1, 3])])
    ;(await groups.next(2)).answer([section(1, 1, [1, 2]), section(3, 1)])
    await settled()
    const cursors: string[] = []
    const names: string[] = []
    for await (const event of watch) {
      names.push(nameOf(event))
      if (event.type !== 'bookmark' && event.isLast) cursors.push(watch.cursor)
      if (names.length === 10) break
    }
    expect(names).to.deep.equal([
      ...['s0.1.0', 's0.1.1'],
      's1.1.0',
      's0.2.0',
      ...['s1.2.0', 's1.2.1'],
      ...['s0.3.0', 's0.3.1', 's0.3.2'],
      's3.1.0',
    ])
    expect(cursors.map((cursor) => positionsOf(cursor).join(' '))).to.deep.equal([
      ...['1 0 0 0', '1 1 0 0', '2 1 0 0', '2 2 0 0', '3 2 0 0', '3 2 0 1'],
    ])
    expect(positionsOf(watch.cursor), 'after its end').to.deep.equal([3, 2, 0, 1])
  })

  it('reports a gap after the events before it, with the oldest available cursor', async () => {
    const groups = new Groups()
    const watch = groups.watch()
    const other = groups.watch({ prefix: '{0}' })
    await groups.beginAll()
    ;(await groups.next(1)).answer([section(0, 1)])
    ;(await groups.next(1)).fail(new HistoryMissingError([{ shard: 2, after: 40, latest: 50 }]))
    expect(await take(watch, 1)).to.deep.equal(['s0.1.0'])
    const error = await take(watch, 1).then(
      () => undefined,
      (thrown: unknown) => thrown,
    )
    expect(error).to.be.instanceOf(CompactedError)
    expect(positionsOf((error as CompactedError).oldest)).to.deep.equal([1, 0, 40, 0])
    expect((await watch[Symbol.asyncIterator]().next()).done).to.equal(true)
    expect(other.cursor).to.be.a('string')
  })

  it('becomes ready, and then reports the gap, if a shard moves and is compacted while it starts', async () => {
    const groups = new Groups()
    const watch = groups.watch()
    await groups.begin(1)
    await settled()
    groups.owners[2] = 2
    groups.hub.reassign()
    const gap = new HistoryMissingError([{ shard: 2, after: 40, latest: 50 }])
    let failure: unknown
    void watch.ready.then(() => take(watch, 1)).catch((error: unknown) => (failure = error))
    for (let round = 0; round < 10; round++) {
      await settled()
      for (const { request, answer, fail } of groups.polls.splice(0)) {
        const { positions } = request
        if (positions.some(({ shard, after, needed }) => shard === 2 && (needed ?? after) === 0)) fail(gap)
        else answer(positions.map(({ shard, after }) => ({ shard, position: after ?? 7, events: [] })))
      }
    }
    expect(failure).to.be.instanceOf(CompactedError)
    expect(positionsOf((failure as CompactedError).oldest)).to.deep.equal([0, 7, 40, 7])
  })

  it('reports a gap only when all groups have started, so that the cursor is complete', async () => {
    const groups = new Groups()
    const failure = take(groups.watch(), 1).catch((error: unknown) => error)
    await groups.begin(1)
    ;(await groups.next(1)).fail(new HistoryMissingError([{ shard: 2, after: 40, latest: 50 }]))
    await groups.begin(2, 7)
    const error = await failure
    expect(error).to.be.instanceOf(CompactedError)
    expect(positionsOf((error as CompactedError).oldest)).to.deep.equal([0, 7, 40, 7])
  })

  it('fails a watch whose cursor is ahead of the shard, while other watches continue', async () => {
    const groups = new Groups()
    const good = groups.watch({ prefix: 's0' })
    await groups.beginAll()
    const waiting = await groups.next(1)
    const cursor = cursorOf(shards, new Map([0, 1, 2, 3].map((shard) => [shard, shard === 0 ? 9 : 0])))
    const ahead = groups.watch({ cursor })
    await groups.begin(1)
    waiting.answer([])
    const poll = await groups.next(1)
    expect(poll.request.positions).to.deep.include({ shard: 0, after: 0, highest: 9 })
    poll.fail(new HistoryMissingError([{ shard: 0, after: 0, latest: 0 }]))
    const error = await take(ahead, 1).catch((thrown: unknown) => thrown)
    expect(error).to.be.instanceOf(CompactedError)
    ;(await groups.next(1)).answer([section(0, 1)])
    expect(await take(good, 1)).to.deep.equal(['s0.1.0'])
  })

  it('keeps delivering to a later watch when earlier watches hit a gap', async () => {
    for (const isTold of [false, true]) {
      const groups = new Groups()
      const early = groups.watch()
      // This watch starts at the same time, and covers only shard 2.
      groups.watch({ prefix: '{c}' })
      await groups.beginAll()
      let poll = await groups.next(1)
      const late = groups.watch()
      await groups.begin(1, 6)
      if (isTold) {
        poll.answer([])
        poll = await groups.next(1)
      }
      poll.fail(new HistoryMissingError([{ shard: 0, after: 5, latest: 7 }]))
      expect(await take(early, 1).catch((error: unknown) => error)).to.be.instanceOf(CompactedError)
      poll = await groups.next(1)
      expect(poll.request.positions).to.deep.include({ shard: 0, after: 6, highest: 7 })
      poll.answer([section(0, 7)])
      expect(await take(late, 1)).to.deep.equal(['s0.7.0'])
    }
  })

  it('retries transient errors, and ends on permanent ones', async () => {
    const groups = new Groups()
    const watch = groups.watch()
    ;(await groups.next(1)).fail(new OverloadedError('later'))
    expect(await groups.asked(1)).to.equal(0)
    await groups.runtime.advance(1000)
    expect(await groups.asked(1)).to.equal(1)
    const broken = new Error('broken')
    const next = watch[Symbol.asyncIterator]()
      .next()
      .catch((error: unknown) => error)
    ;(await groups.next(1)).fail(broken)
    expect(await next).to.equal(broken)
    expect(await watch.ready.catch((error: unknown) => error)).to.equal(broken)
    expect(() => watch.cursor).to.throw(UnavailableError)
  })

  it('polls from each position in turn while watches are far apart, and skips no event of any', async () => {
    const groups = new Groups()
    const cursorAt = (revision: number) =>
      cursorOf(
        shards,
        new Map([
          [0, revision],
          [1, 0],
          [2, 0],
          [3, 0],
        ]),
      )
    const watches = [0, 100, 200].map((revision) => groups.watch({ cursor: cursorAt(revision) }))
    await groups.beginAll()
    for (const [after, needed] of [
      [0, undefined],
      [100, 1],
      [200, 1],
      [1, undefined],
      [101, 2],
      [201, 2],
    ] as const) {
      const poll = await groups.next(1)
      const position = poll.request.positions.find(({ shard }) => shard === 0)!
      expect([position.after, position.needed, poll.request.waitMs]).to.deep.equal([after, needed, 0])
      poll.answer([section(0, after + 1)])
    }
    for (const [at, watch] of watches.entries())
      expect(await take(watch, 2)).to.deep.equal([1, 2].map((each) => `s0.${100 * at + each}.0`))
  })

  it('lengthens the wait of its polls while they succeed', async () => {
    const groups = new Groups()
    groups.watch()
    await groups.beginAll()
    const waits: number[] = []
    for (let round = 0; round < 6; round++) {
      const poll = await groups.next(1)
      waits.push(poll.request.waitMs)
      poll.answer([])
    }
    expect(waits).to.deep.equal([250, 500, 1000, 1000, 1000, 1000])
    // A response that is long overdue means that the first one was lost.
    const poll = await groups.next(1)
    await groups.runtime.advance(5000)
    poll.answer([])
    expect((await groups.next(1)).request.waitMs).to.equal(250)
  })

  it('immediately refuses watches beyond the limit of a client', () => {
    const { hub } = new Groups()
    const watch = {} as WatchStream
    const range = rangeOf({ prefix: 'k' })
    const ends = Array.from({ length: maxWatches }, () => hub.open(watch, range, false))
    expect(() => hub.open(watch, range, false)).to.throw(OverloadedError, 'watches (100000)')
    ends[0]!()
    hub.open(watch, range, false)
  })
})

describe('a watch with runs', () => {
  const prefix = '{k}'
  const shard = shardOf(Buffer.from(prefix), shards)
  const group = new Groups().owners[shard]!
  const resume = (groups: Groups, revision: number, run: number, skipped: [number, number][] = []) => {
    const [positions, runs] = [new Map([[shard, revision]]), new Map([[shard, run]])]
    const cursor = encodeCursor({ clusterId, shards, range: { gte: '', lt: null }, positions, runs, skipped })
    return groups.watch({ prefix, cursor })
  }
  const refusal = (run: number, lastRevision: number) =>
    new HistoryMissingError([{ shard, after: 0, latest: 20, run: 9, limits: [{ run, lastRevision }] }])

  it('fails alone if its position is of another history than those that share its poll', async () => {
    const groups = new Groups()
    const [lost, early, other] = [resume(groups, 8, 1), resume(groups, 5, 1), resume(groups, 8, 2)]
    await groups.begin(group, 20)
    const first = await groups.next(group)
    expect(first.request.claims).to.deep.equal([
      { shard, run: 1, revision: 8 },
      { shard, run: 2, revision: 8 },
    ])
    first.fail(refusal(1, 5))
    expect(await take(lost, 1).catch((error) => error)).to.be.instanceOf(CompactedError)
    const second = await groups.next(group)
    expect(second.request.claims).to.deep.include({ shard, run: 1, revision: 5 })
    second.answer([{ shard, position: 20, run: 9, events: [] }])
    expect((await groups.next(group)).request.claims).to.deep.equal([{ shard, run: 9, revision: 20 }])
    for (const { cursor } of [early, other]) expect(decodeCursor(cursor).runs).to.deep.equal(new Map([[shard, 9]]))
  })

  it('claims the revisions that its snapshot has shown, and skips none of another history', async () => {
    const groups = new Groups()
    const watch = resume(groups, 5, 1, [[shard, 7]])
    await groups.begin(group, 20)
    const first = await groups.next(group)
    expect(first.request.claims).to.deep.equal([{ shard, run: 1, revision: 7 }])
    first.answer([{ shard, position: 6, run: 2, events: [] }])
    const second = await groups.next(group)
    expect(second.request.claims).to.deep.equal([{ shard, run: 2, revision: 7 }])
    second.fail(refusal(2, 6))
    const { oldest } = await take(watch, 1).catch((error) => error)
    expect(decodeCursor(oldest)).to.deep.include({ skipped: [], runs: new Map([[shard, 9]]) })
  })

  it('is not in sync with another run before that has vouched for its position', async () => {
    const groups = new Groups()
    const watch = resume(groups, 8, 1)
    await groups.begin(group, 20)
    await groups.next(group)
    const consumed = watch.consume(() => {}).catch((error) => error)
    const synced = watch.sync()
    ;(await groups.next(group)).answer([{ shard, position: 6, run: 9, events: [] }])
    const again = await groups.next(group)
    expect(again.request.claims).to.deep.equal([{ shard, run: 1, revision: 8 }])
    again.fail(refusal(1, 5))
    expect(await synced).to.equal(false)
    expect(await consumed).to.be.instanceOf(CompactedError)
  })
})

describe('watch cursors', () => {
  it('list each run once', () => {
    const all = Array.from({ length: 64 }, (_, shard) => shard)
    const positions = new Map(all.map((shard) => [shard, 1000]))
    const runs = new Map(all.map((shard) => [shard, 2 ** 48 - 1 - (shard % 2)]))
    const cursor = encodeCursor({ clusterId, shards: 64, range: { gte: '', lt: null }, positions, runs, skipped: [] })
    expect(decodeCursor(cursor)).to.deep.include({ positions, runs })
    expect(cursor.length - cursorOf(64, positions).length).to.equal(16)
  })

  it('round-trip, and malformed ones are rejected', async () => {
    const positions = fc.uniqueArray(fc.tuple(fc.nat(4000), fc.maxSafeNat()), {
      selector: ([shard]) => shard,
      maxLength: 50,
    })
    await fc.assert(
      fc.property(positions, fc.nat(), (entries, at) => {
        const cursor = cursorOf(4001, new Map(entries))
        expect([...decodeCursor(cursor).positions]).to.deep.equal(entries.sort(([left], [right]) => left - right))
        const place = at % cursor.length
        const other = cursor[place] === 'x' ? 'y' : 'x'
        expect(() => decodeCursor(cursor.slice(0, place) + other + cursor.slice(place + 1))).to.throw(
          InvalidArgumentError,
        )
        expect(() => checkIssuer(decodeCursor(cursor), 'fedcba9876543210', 4001)).to.throw(
          InvalidArgumentError,
          'cluster',
        )
        expect(() => checkIssuer(decodeCursor(cursor), clusterId, 4000)).to.throw(InvalidArgumentError, 'shards')
      }),
    )
  })

  it('of 0.4.0 are accepted, and the cursors that follow them have a range', async function () {
    const build = await releasedBuild(this, releaseCommits['0.4.0'])
    const released = await build.load<{ encodeCursor(...parts: unknown[]): string }>('shard/client/watch-cursor.js')
    const positions = new Map([0, 1, 2, 3].map((shard) => [shard, 5]))
    for (const skipped of [[], [[1, 7]]]) {
      const watch = new Groups().watch({
        cursor: released.encodeCursor(clusterId, shards, positions, skipped),
        prefix: 'a',
      })
      expect(decodeCursor(watch.cursor)).to.deep.include({ positions, skipped, range: { gte: 'a', lt: 'b' } })
      await watch.close()
    }
  })

  it('keep the bounds of their range', async () => {
    const bound = fc.string({ unit: fc.constantFrom('\0', 'a', 'b', '\xff'), maxLength: 5 })
    await fc.assert(
      fc.property(bound, fc.option(bound), (gte, lt) => {
        expect(decodeCursor(cursorOf(shards, new Map(), { gte, lt })).range).to.deep.equal({ gte, lt })
      }),
    )
  })

  it('are rejected unless they cover all shards of the range', () => {
    const groups = new Groups()
    const cursor = cursorOf(shards, new Map([[1, 5]]))
    expect(() => groups.watch({ cursor })).to.throw(InvalidArgumentError, 'range')
  })
})
