/** Tests which runs a shard remembers, and which run a page names. */
import { expect } from 'chai'
import { systemRuntime } from '../../../../src/base/runtime.js'
import { KvMachine } from '../../../../src/engine/machine/kv-machine.js'
import { RecordType, shardPrefix } from '../../../../src/engine/machine/records/records.js'
import { maxEndedRuns } from '../../../../src/engine/machine/watch/runs.js'
import { WatchLists } from '../../../../src/engine/machine/watch/watch-lists.js'
import { CommandType, stampEntry } from '../../../../src/protocol/entries/command.js'
import { encodeRetentionEntry, encodeRunEntry } from '../../../../src/protocol/entries/history-entries.js'
import type { WatchRequest, WatchSection } from '../../../../src/protocol/messages/watch-protocol.js'
import {
  encodeCommands,
  type MachineFixture,
  shardOfKey,
  withHistory,
  withMachine,
} from '../../support/machine-fixture.js'

const key = Buffer.from('k')
const shard = shardOfKey(key)
let sequence = 0

function write(fixture: MachineFixture, stampMs = 0): void {
  const batch = encodeCommands(1, ++sequence, [{ type: CommandType.put, sequence, shard, key, value: key }])
  stampEntry(batch, stampMs)
  fixture.apply(batch)
}

const limitsOf = ({ machine }: MachineFixture, ...runs: number[]) =>
  runs.map((run) => machine.runs.lastRevision(shard, run))

const requestOf = (after: number, run: number): WatchRequest => ({
  list: 1,
  length: 1,
  from: 0,
  ranges: [{ gte: Buffer.from('x'), lt: null }],
  positions: [{ shard, after }],
  claims: [{ shard, run, revision: after }],
  maxBytes: 1000,
  waitMs: 1000,
})

describe('the runs of a shard', () => {
  it('are those that have written it, also after a restart within a run', () =>
    withMachine(async (fixture) => {
      fixture.apply(encodeRunEntry(1))
      fixture.retainHistory([shard])
      write(fixture)
      for (const run of [2, 3]) fixture.apply(encodeRunEntry(run))
      await fixture.restart()
      write(fixture)
      write(fixture)
      fixture.apply(encodeRunEntry(4))
      expect(limitsOf(fixture, 1, 2, 3, 4)).to.deep.equal([1, null, 3, null])
    }))

  it('are read again after a Raft snapshot has replaced the state', () =>
    withHistory(async (fixture) => {
      const stale = fixture.machine
      expect([stale.runs.current, stale.runs.latest(shard)]).to.deep.equal([0, 0])
      const other = new KvMachine(fixture.store)
      other.apply(encodeRunEntry(7))
      other.apply(encodeRetentionEntry({ stampMs: 0, untilMs: 1, shards: [shard] }))
      stale.invalidate()
      expect([stale.runs.current, stale.runs.latest(shard)]).to.deep.equal([7, 7])
    }))

  it('include that of a local store after a full disk has made it undo a round', () =>
    withHistory(
      (fixture) => {
        fixture.machine.revert()
        expect(fixture.machine.runs.current).to.equal(7)
      },
      { run: 7 },
    ))

  it('have no record before the first run entry, and begin with the next retention entry', () =>
    withHistory((fixture) => {
      const { runs } = fixture.machine
      write(fixture)
      expect([fixture.store.get(shardPrefix(shard, RecordType.runs)), runs.isLacking(shard)]).to.deep.equal([
        undefined,
        false,
      ])
      fixture.apply(encodeRunEntry(1))
      expect(runs.isLacking(shard)).to.equal(true)
      fixture.retainHistory([shard])
      expect([runs.isLacking(shard), runs.latest(shard)]).to.deep.equal([false, 1])
    }))

  it('do not vouch for writes that were made after the retention had ended', () =>
    withMachine((fixture) => {
      fixture.apply(encodeRunEntry(1))
      fixture.retainHistory([shard], 0, 100)
      fixture.apply(encodeRunEntry(2))
      write(fixture, 200)
      fixture.retainHistory([shard], 200)
      expect(limitsOf(fixture, 1, 2)).to.deep.equal([null, 1])
    }))

  it('are limited in number', () =>
    withHistory((fixture) => {
      for (let run = 1; run <= maxEndedRuns + 2; run++) {
        fixture.apply(encodeRunEntry(run))
        write(fixture)
      }
      expect(limitsOf(fixture, 1, 2)).to.deep.equal([null, 2])
    }))

  it('must be confirmed by a majority before a claim is refused', () =>
    withHistory((fixture) => {
      fixture.apply(encodeRunEntry(1))
      write(fixture)
      const { watches } = fixture.machine
      expect([1, 2].map((run) => watches.needsConfirmation(requestOf(1, run)))).to.deep.equal([false, true])
    }))

  for (const isRevealed of [true, false])
    it(`appear in the page of a poll that times out only once their write is revealed (${isRevealed})`, () =>
      withHistory((fixture) => {
        const { watches } = fixture.machine
        fixture.apply(encodeRunEntry(1))
        write(fixture)
        const request = requestOf(1, 1)
        const lists = new WatchLists(1, 100_000)
        let page: readonly WatchSection[] | null = null
        watches.serve(request, lists.use(1, 0, request.ranges, 0)!, lists.all, systemRuntime, (sections) => {
          page = sections
        })
        fixture.apply(encodeRunEntry(2))
        write(fixture)
        if (isRevealed) watches.wake()
        watches.endShardPolls(shard)
        const expected = isRevealed ? 2 : 1
        expect(page).to.deep.equal([{ shard, position: expected, run: expected, events: [] }])
      }))
})
