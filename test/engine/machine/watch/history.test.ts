/**
 * Tests that the watch history is complete and ordered across flushes, restarts and crashes, stays within its limit,
 * and is read in whole transactions. Also tests the polls that wait for it.
 */
import { expect } from 'chai'
import { CorruptionError } from '../../../../src/base/errors.js'
import { systemRuntime } from '../../../../src/base/runtime.js'
import { HistoryBlock } from '../../../../src/engine/machine/records/history-block.js'
import { RecordType, shardPrefix } from '../../../../src/engine/machine/records/records.js'
import { WatchLists } from '../../../../src/engine/machine/watch/watch-lists.js'
import type { PollReply } from '../../../../src/engine/machine/watch/watch-polls.js'
import { CommandType, stampEntry } from '../../../../src/protocol/entries/command.js'
import { encodeTransaction, type Step, StepKind } from '../../../../src/protocol/entries/transaction.js'
import type { HistoryEvent, WatchRequest, WatchSection } from '../../../../src/protocol/messages/watch-protocol.js'
import { SeededRandom } from '../../../../src/testing/seeded-random.js'
import { SimulatedRuntime } from '../../../../src/testing/simulated-runtime.js'
import { newSeed } from '../../../support/seed.js'
import {
  encodeCommands,
  type MachineFixture,
  machineShards,
  shardOfKey,
  withHistory,
  withMachine,
} from '../../support/machine-fixture.js'

let sequence = 0

function put(fixture: MachineFixture, key: string, value: string): void {
  sequence++
  fixture.apply(
    encodeCommands(1, sequence, [
      { type: CommandType.put, sequence, shard: shardOfKey(key), key: Buffer.from(key), value: Buffer.from(value) },
    ]),
  )
}

/** Like `put`, at a specific log time. */
function putAt(fixture: MachineFixture, key: string, timeMs: number): void {
  sequence++
  const entry = encodeCommands(1, sequence, [
    { type: CommandType.put, sequence, shard: shardOfKey(key), key: Buffer.from(key), value: Buffer.from('v') },
  ])
  stampEntry(entry, timeMs)
  fixture.apply(entry)
}

function remove(fixture: MachineFixture, key: string): void {
  sequence++
  fixture.apply(
    encodeCommands(1, sequence, [
      { type: CommandType.delete, sequence, shard: shardOfKey(key), key: Buffer.from(key) },
    ]),
  )
}

function batch(fixture: MachineFixture, tag: string, names: readonly string[], value: string): void {
  sequence++
  const steps = names.map(
    (name): Step => ({
      kind: StepKind.put,
      key: Buffer.from(`{${tag}}${name}`),
      value: Buffer.from(value),
      lifetime: undefined,
    }),
  )
  const transaction = encodeTransaction({ wantsResults: false, compares: [], branches: [steps, []] })
  fixture.apply(
    encodeCommands(1, sequence, [
      { type: CommandType.transaction, sequence, shard: shardOfKey(`{${tag}}`), value: transaction },
    ]),
  )
}

const brief = ({ revision, key, value, version }: HistoryEvent) =>
  value === null ? `${revision} -${key}` : `${revision} ${key}=${Buffer.from(value)} v${version}`

function read({ machine }: MachineFixture, shard: number, after: number): string[] {
  const events: string[] = []
  machine.history.read(shard, after, (event) => events.push(brief(event)) > 0)
  return events
}

async function flush(fixture: MachineFixture): Promise<void> {
  fixture.store.flushSoon()
  await fixture.store.flushed()
}

describe('History', () => {
  it('keeps every write in order across random flushes and restarts', async () => {
    const seed = newSeed()
    const random = new SeededRandom(seed, 'history')
    try {
      await withHistory(async (fixture) => {
        const truth = new Map<number, string[]>()
        const versions = new Map<string, number>()
        const note = (shard: number, revision: number, key: string, value: string | null) => {
          const version = value === null ? 0 : (versions.get(key) ?? 0) + 1
          versions.set(key, version)
          const events = truth.get(shard) ?? []
          truth.set(shard, events)
          events.push(value === null ? `${revision} -${key}` : `${revision} ${key}=${value} v${version}`)
        }
        for (let step = 0; step < 600; step++) {
          const key = `k${random.integer(0, 20)}`
          const value = `${step}`.repeat(random.integer(0, 40))
          const shard = shardOfKey(key)
          const before = fixture.machine.revisionOf(shard)
          if (random.chance(0.1)) {
            const tag = `t${random.integer(0, 3)}`
            const names = ['a', 'b', 'c'].slice(0, random.integer(1, 3))
            batch(fixture, tag, names, value)
            const tagged = shardOfKey(`{${tag}}`)
            for (const name of names) note(tagged, fixture.machine.revisionOf(tagged), `{${tag}}${name}`, value)
          } else if (random.chance(0.2)) {
            remove(fixture, key)
            if (fixture.machine.revisionOf(shard) > before) note(shard, before + 1, key, null)
          } else {
            put(fixture, key, value)
            note(shard, before + 1, key, value)
          }
          if (random.chance(0.05)) await flush(fixture)
          if (random.chance(0.02)) await fixture.restart()
          if (!random.chance(0.05)) continue
          await fixture.machine.history.load()
          for (const [at, events] of truth) {
            expect(fixture.machine.history.oldest(at)).to.equal(1)
            const after = random.integer(0, fixture.machine.revisionOf(at))
            expect(read(fixture, at, after)).to.deep.equal(events.filter((event) => Number.parseInt(event, 10) > after))
          }
        }
      })
    } catch (error) {
      throw new Error(`seed ${seed}: ${(error as Error).message}`, { cause: error })
    }
  })

  it('trims the largest shard first when it is full, and leaves no gaps, across restarts', () =>
    withHistory(
      async (fixture) => {
        const quiet = shardOfKey('quiet')
        const busy = shardOfKey('busy')
        expect(quiet).not.to.equal(busy)
        await fixture.machine.history.load()
        for (let round = 0; round < 40; round++) {
          if (round % 10 === 0) put(fixture, 'quiet', `${round}`)
          for (let each = 0; each < 20; each++) put(fixture, 'busy', `${round} ${'x'.repeat(100)}`)
          await flush(fixture)
          const { history } = fixture.machine
          const oldest = history.oldest(busy)
          const revisions = read(fixture, busy, oldest - 1).map((event) => Number.parseInt(event, 10))
          expect(revisions).to.deep.equal(
            Array.from({ length: fixture.machine.revisionOf(busy) - oldest + 1 }, (_, at) => oldest + at),
          )
          expect(history.oldest(quiet)).to.equal(1)
          if (round % 7 === 6) {
            await fixture.restart()
            await fixture.machine.history.load()
            expect(fixture.machine.history.oldest(busy)).to.equal(oldest)
          }
        }
        expect(fixture.machine.history.oldest(busy)).to.be.greaterThan(600)
        expect(read(fixture, quiet, 0)).to.have.length(4)
      },
      { historyBytes: 10_000, historyJoinBytes: 1000 },
    ))

  it('merges the blocks of a shard that has few writes per flush', () =>
    withHistory(async (fixture) => {
      for (let round = 0; round < 100; round++) {
        put(fixture, 'k', `${round}`)
        await flush(fixture)
      }
      const { history } = fixture.machine
      await history.load()
      expect(history.shard(shardOfKey('k')).stored).to.have.length(1)
      expect(read(fixture, shardOfKey('k'), 0)).to.have.length(100)
    }))

  it('starts after any writes made by a release that kept no history', () =>
    withHistory(async (fixture) => {
      const shard = shardOfKey('k')
      put(fixture, 'k', 'with')
      await flush(fixture)
      fixture.machine.history.record = () => {}
      put(fixture, 'k', 'without')
      await fixture.restart()
      await fixture.machine.history.load()
      expect(fixture.machine.history.oldest(shard)).to.equal(3)
      put(fixture, 'k', 'again')
      expect(read(fixture, shard, 2)).to.deep.equal(['3 k=again v3'])
      await fixture.restart()
      await fixture.machine.history.load()
      expect(fixture.machine.history.oldest(shard)).to.equal(3)
    }))

  for (const restarts of [false, true]) {
    it(`is deleted by the first write after it expires${restarts ? ', across a restart' : ''}, and can start again`, () =>
      withMachine(async (fixture) => {
        const shard = shardOfKey('k')
        const stored = () => fixture.historyBlocks(shard)
        putAt(fixture, 'k', 50)
        await flush(fixture)
        expect(await stored()).to.equal(0)
        fixture.retainHistory([shard], 100, 1000)
        putAt(fixture, 'k', 200)
        putAt(fixture, 'k', 999)
        await flush(fixture)
        putAt(fixture, 'other', 2000)
        expect(read(fixture, shard, 1)).to.deep.equal(['2 k=v v2', '3 k=v v3'])
        expect(await stored()).to.equal(1)
        if (restarts) await fixture.restart()
        putAt(fixture, 'k', 2001)
        await fixture.machine.history.load()
        expect(fixture.machine.history.oldest(shard)).to.equal(5)
        expect(fixture.machine.historyUntilMs(shard)).to.equal(0)
        await flush(fixture)
        expect(await stored()).to.equal(0)
        expect(fixture.machine.history.recentBytes).to.equal(0)
        fixture.retainHistory([shard], 3000, 4000)
        putAt(fixture, 'k', 3001)
        if (restarts) await fixture.restart()
        await fixture.machine.history.load()
        expect(fixture.machine.history.oldest(shard)).to.equal(5)
        expect(read(fixture, shard, 4)).to.deep.equal(['5 k=v v5'])
      }))
  }
})

describe('WatchPolls', () => {
  const everything = (positions: WatchRequest['positions'], overrides: Partial<WatchRequest> = {}): WatchRequest => ({
    list: 1,
    length: 1,
    from: 0,
    ranges: [{ gte: Buffer.alloc(0), lt: null }],
    positions,
    maxBytes: 100_000,
    waitMs: 1000,
    ...overrides,
  })
  const keyOnly = (key: string) => ({ ranges: [{ gte: Buffer.from(key), lt: Buffer.from(`${key}\0`) }] })
  const lists = new WatchLists(1, 1_000_000)
  let clients = 0

  class PollResult {
    page: { readonly sections: readonly WatchSection[] } | null = null
    refusal: string | null = null
    responses = 0
    readonly reply: PollReply = (sections, refusal) => {
      this.page = sections && { sections }
      this.refusal = refusal
      this.responses++
    }

    get events(): string[] {
      return this.page?.sections.flatMap(({ events }) => events.map(brief)) ?? []
    }
  }

  /** Each poll comes from a new client, unless the client is named. */
  const poll = (fixture: MachineFixture, request: WatchRequest, runtime = systemRuntime, client = ++clients) => {
    const result = new PollResult()
    const list = lists.use(client, 0, request.ranges, 0)!
    fixture.machine.watches.serve(request, list, lists.all, runtime, result.reply)
    return result
  }

  it('returns existing events immediately, and wakes only the polls whose range is written', () =>
    withHistory((fixture) => {
      const shard = shardOfKey('{s}')
      const { watches } = fixture.machine
      put(fixture, '{s}a', '1')
      expect(poll(fixture, everything([{ shard, after: 0 }])).events).to.deep.equal(['1 {s}a=1 v1'])
      const mine = poll(fixture, everything([{ shard, after: 1 }], keyOnly('{s}b')))
      const another = poll(fixture, everything([{ shard, after: 1 }], keyOnly('{s}c')))
      const all = poll(fixture, everything([{ shard, after: 1 }]))
      put(fixture, '{s}b', '2')
      expect(mine.responses + all.responses).to.equal(0)
      watches.wake()
      expect(mine.events).to.deep.equal(['2 {s}b=2 v1'])
      expect(all.events).to.deep.equal(['2 {s}b=2 v1'])
      expect(another.responses).to.equal(0)
      expect(watches.size).to.equal(1)
      watches.end('not-leader')
      expect([another.refusal, another.responses, mine.responses, all.responses, watches.size]).to.deep.equal([
        'not-leader',
        1,
        1,
        1,
        0,
      ])
    }))

  it('does no work for a write to an unwatched shard, and wakes no poll of another key', () =>
    withHistory((fixture) => {
      const shard = shardOfKey('{s}')
      const { history, watches } = fixture.machine
      put(fixture, '{s}a', '1')
      expect(history.hasWoken).to.equal(false)
      for (let each = 0; each < 100; each++) poll(fixture, everything([{ shard, after: 1 }], keyOnly(`{s}k${each}`)))
      put(fixture, 'elsewhere', '1')
      expect(history.hasWoken).to.equal(false)
      put(fixture, '{s}k7', '1')
      expect(history.hasWoken).to.equal(true)
      watches.wake()
      expect(watches.size).to.equal(99)
      watches.end('stopped')
      put(fixture, '{s}k8', '1')
      expect(history.hasWoken).to.equal(false)
    }))

  it('returns the current position when a poll times out', async () => {
    const runtime = new SimulatedRuntime({ seed: 1 })
    await withHistory(async (fixture) => {
      const shard = shardOfKey('{s}')
      const result = poll(fixture, everything([{ shard, after: 0 }], { ...keyOnly('{s}k'), waitMs: 100 }), runtime)
      for (let each = 0; each < 5; each++) {
        put(fixture, '{s}other', `${each}`)
        fixture.machine.watches.wake()
      }
      await runtime.advance(99)
      expect(result.responses).to.equal(0)
      await runtime.advance(1)
      expect(result.page?.sections).to.deep.equal([{ shard, events: [], position: 5 }])
      expect(fixture.machine.watches.size).to.equal(0)
    })
  })

  it('splits pages only between transactions', () =>
    withHistory((fixture) => {
      const shard = shardOfKey('{s}')
      for (let round = 0; round < 20; round++) batch(fixture, 's', ['a', 'b', 'c'], 'x'.repeat(round * 10))
      const seen: string[] = []
      let after = 0
      let pages = 0
      while (after < 20) {
        const { page } = poll(fixture, everything([{ shard, after }], { maxBytes: 200 }))
        const [section] = page!.sections
        const revisions = section!.events.map(({ revision }) => revision)
        expect(revisions.length % 3, 'a transaction was torn apart').to.equal(0)
        expect(section!.position).to.equal(revisions.at(-1))
        seen.push(...section!.events.map(brief))
        after = section!.position
        pages++
      }
      expect(pages).to.be.greaterThan(5)
      expect(seen).to.deep.equal(read(fixture, shard, 0))
    }))

  it('skips irrelevant history in bounded steps, so that a busy shard does not starve the others', () =>
    withHistory((fixture) => {
      const busy = shardOfKey('busy')
      const quiet = shardOfKey('quiet')
      for (let each = 0; each < 300; each++) put(fixture, 'busy', 'x'.repeat(10_000))
      put(fixture, 'quiet', 'here')
      const first = poll(
        fixture,
        everything(
          [
            { shard: busy, after: 0 },
            { shard: quiet, after: 0 },
          ],
          keyOnly('quiet'),
        ),
      )
      expect(first.events).to.deep.equal([])
      const { position } = first.page!.sections[0]!
      expect(position).to.be.within(50, 200)
      // Shards are scanned in the order of the request's positions.
      const second = poll(
        fixture,
        everything(
          [
            { shard: quiet, after: 0 },
            { shard: busy, after: position },
          ],
          keyOnly('quiet'),
        ),
      )
      expect(second.events).to.deep.equal(['1 quiet=here v1'])
    }))

  it('keeps one poll per client, which ends with its next poll or after a request for the current position', () =>
    withHistory((fixture) => {
      const shard = shardOfKey('k')
      const { watches } = fixture.machine
      const client = ++clients
      const other = poll(fixture, everything([{ shard, after: 0 }]))
      const first = poll(fixture, everything([{ shard, after: 0 }]), systemRuntime, client)
      const second = poll(fixture, everything([{ shard, after: 0 }]), systemRuntime, client)
      expect([first.responses, second.responses, watches.size]).to.deep.equal([1, 0, 2])
      const order: string[] = []
      const reply = (name: string) => () => order.push(name)
      const list = lists.use(client, 0, [], 0)!
      watches.serve(everything([{ shard, after: 0 }]), list, lists.all, systemRuntime, reply('poll'))
      watches.serve(everything([{ shard, after: null }]), list, lists.all, systemRuntime, reply('now'))
      expect(order).to.deep.equal(['now', 'poll'])
      expect([other.responses, watches.size]).to.deep.equal([0, 1])
      watches.end('stopped')
    }))

  it('responds immediately to a request for the current position of every shard', () =>
    withHistory((fixture) => {
      put(fixture, 'k', 'v')
      const positions = Array.from({ length: machineShards }, (_, shard) => ({ shard, after: null }))
      expect(fixture.machine.watches.needsConfirmation(everything(positions))).to.equal(true)
      const { page } = poll(fixture, everything(positions))
      expect(page!.sections.map(({ shard, position, events }) => [shard, position, events.length])).to.deep.equal(
        positions.map(({ shard }) => [shard, shard === shardOfKey('k') ? 1 : 0, 0]),
      )
    }))

  it('reports positions outside the history, with the oldest available one', () =>
    withHistory(
      async (fixture) => {
        const shard = shardOfKey('k')
        const { history, watches } = fixture.machine
        await history.load()
        for (let each = 0; each < 100; each++) {
          put(fixture, 'k', 'x'.repeat(100))
          await flush(fixture)
        }
        const oldest = history.oldest(shard)
        expect(oldest).to.be.greaterThan(50)
        expect(watches.missing(everything([{ shard, after: oldest - 1 }]))).to.deep.equal([])
        const missing = [{ shard, after: oldest - 1, latest: 100 }]
        expect(watches.missing(everything([{ shard, after: oldest - 2 }]))).to.deep.equal(missing)
        expect(watches.missing(everything([{ shard, after: 100 }]))).to.deep.equal([])
        expect(watches.missing(everything([{ shard, after: 101 }]))).to.deep.equal(missing)
        // One of the client's watches is ahead of the shard, although the others are not.
        expect(watches.missing(everything([{ shard, after: 100, highest: 101 }]))).to.deep.equal(missing)
        expect(watches.needsConfirmation(everything([{ shard, after: 100, highest: 101 }]))).to.equal(true)
        expect(watches.needsConfirmation(everything([{ shard, after: 101 }]))).to.equal(true)
        expect(watches.needsConfirmation(everything([{ shard, after: 100 }]))).to.equal(false)
        await fixture.restart()
        // The stored history must be loaded first.
        expect(fixture.machine.watches.needsLoad(everything([{ shard, after: oldest - 1 }]))).to.equal(true)
        expect(fixture.machine.watches.needsLoad(everything([{ shard, after: 100 }]))).to.equal(false)
      },
      { historyBytes: 4000, historyJoinBytes: 500 },
    ))

  it('returns waiting polls at their old position if a flush discards their undelivered events', () =>
    withHistory(
      async (fixture) => {
        const [shard, other] = [shardOfKey('k'), shardOfKey('{s}')]
        const { watches, history } = fixture.machine
        put(fixture, 'k', '1')
        await flush(fixture)
        await history.load()
        const waiting = [everything([{ shard, after: 1 }]), everything([{ shard, after: 1 }], keyOnly('k'))].map(
          (request) => poll(fixture, request),
        )
        const both = poll(
          fixture,
          everything([
            { shard: other, after: 0 },
            { shard, after: 1 },
          ]),
        )
        put(fixture, 'k', '2')
        put(fixture, '{s}a', '1')
        await flush(fixture)
        put(fixture, 'k', '3')
        watches.wake()
        for (const result of waiting) {
          expect(result.responses).to.equal(1)
          expect(result.page?.sections).to.deep.equal([{ shard, events: [], position: 1 }])
        }
        // The poll receives neither write, and reports no gap.
        expect(both.page?.sections.map(({ position }) => position)).to.deep.equal([0, 1])
        expect(watches.missing(everything([{ shard, after: 1 }]))).to.deep.equal([{ shard, after: 2, latest: 3 }])
      },
      { historyBytes: 0 },
    ))

  it('throws CorruptionError for a missing block instead of skipping it', () =>
    withHistory(async (fixture) => {
      const shard = shardOfKey('k')
      put(fixture, 'k', 'v')
      await flush(fixture)
      const key = `${shardPrefix(shard, RecordType.history)}${'\0'.repeat(7)}\x01`
      expect(fixture.store.get(key)).to.be.instanceOf(HistoryBlock)
      fixture.store.set(key, null)
      expect(() => read(fixture, shard, 0)).to.throw(CorruptionError)
    }))
})
