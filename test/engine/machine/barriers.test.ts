/** Tests a group's side of backup barriers, and the restore of a new group from a backup. */
import { expect } from 'chai'
import { BarrierAction, encodeBarrierEntry } from '../../../src/protocol/entries/barrier-entry.js'
import { CommandStatus, CommandType } from '../../../src/protocol/entries/command.js'
import { encodeRestoreEntry, RestoreAction, type RestoreStep } from '../../../src/protocol/entries/restore-entry.js'
import {
  encodeCommands,
  type MachineFixture,
  machineShards,
  shardOfKey,
  withMachine,
} from '../support/machine-fixture.js'

const shards = Array.from({ length: machineShards }, (_, shard) => shard)

function cut(fixture: MachineFixture, action: BarrierAction, id: number): boolean {
  return fixture.apply(encodeBarrierEntry(action, Buffer.alloc(8, id)))[0]!.status === CommandStatus.ok
}

describe('a backup barrier', () => {
  it('survives a restart, and holds responses until it ends', () =>
    withMachine(async (fixture) => {
      expect(cut(fixture, BarrierAction.begin, 1)).to.equal(true)
      await fixture.restart()
      const { barriers } = fixture.machine
      expect(barriers.isOpen).to.equal(true)
      const responses: boolean[] = []
      barriers.hold((isLost) => responses.push(isLost))
      expect(responses).to.deep.equal([])
      expect(cut(fixture, BarrierAction.end, 1)).to.equal(true)
      expect([responses, barriers.isOpen]).to.deep.equal([[false], false])
    }))

  it('succeeds only if it stayed open until its end, and its steps are idempotent', () =>
    withMachine((fixture) => {
      for (const action of [BarrierAction.begin, BarrierAction.begin, BarrierAction.end, BarrierAction.end])
        expect(cut(fixture, action, 1)).to.equal(true)
      expect(cut(fixture, BarrierAction.begin, 1), 'a late copy of its beginning').to.equal(false)
      expect(cut(fixture, BarrierAction.begin, 2)).to.equal(true)
      expect(cut(fixture, BarrierAction.begin, 3), 'another one is open').to.equal(false)
      expect(cut(fixture, BarrierAction.abandon, 2)).to.equal(true)
      expect(cut(fixture, BarrierAction.end, 2), 'it was given up before').to.equal(false)
    }))

  it('fails the held responses when the replica stops', () =>
    withMachine((fixture) => {
      cut(fixture, BarrierAction.begin, 1)
      const responses: boolean[] = []
      fixture.machine.barriers.hold((isLost) => responses.push(isLost))
      fixture.machine.barriers.stop()
      fixture.machine.barriers.hold((isLost) => responses.push(isLost))
      expect(responses).to.deep.equal([true, true])
    }))
})

describe('a restore', () => {
  const key = Buffer.from('k')
  const shard = shardOfKey('k')
  const value = Buffer.from('v')
  const step = (fixture: MachineFixture, requested: RestoreStep, id = 1) =>
    fixture.apply(encodeRestoreEntry(Buffer.alloc(16, id), requested))[0]!
  const begin: RestoreStep = { action: RestoreAction.begin, revision: 0, shards }
  const end: RestoreStep = { action: RestoreAction.end, revision: 1000, shards }
  const put: RestoreStep = {
    action: RestoreAction.put,
    entries: [{ shard, entry: { key, value, version: 5, revision: 70, expiry: undefined } }],
  }
  const write = (fixture: MachineFixture, sequence: number) =>
    fixture.apply(encodeCommands(1, 1, [{ type: CommandType.put, sequence, shard, key, value: Buffer.from('w') }]))[0]!

  it('keeps versions and revisions, and defers writes, which then get higher revisions', () =>
    withMachine(async (fixture) => {
      step(fixture, begin)
      step(fixture, put)
      await fixture.restart()
      expect(fixture.machine.restoration.isOpen).to.equal(true)
      expect(write(fixture, 1).status).to.equal(CommandStatus.again)
      step(fixture, put)
      step(fixture, end)
      expect(fixture.read('k')).to.equal('v v5 r70')
      expect(write(fixture, 2)).to.include({ status: CommandStatus.ok, version: 6, revision: 1001 })
      expect(step(fixture, put), 'a late copy').to.include({ status: CommandStatus.ok, version: 1 })
      expect(fixture.read('k')).to.equal('w v6 r1001')
    }))

  it('starts only in a group without writes, and can be cancelled before any data arrives', () =>
    withMachine((fixture) => {
      step(fixture, begin)
      expect(step(fixture, begin, 2).status, 'another backup').to.equal(CommandStatus.conditionFailed)
      step(fixture, { ...end, revision: 0 })
      expect(write(fixture, 1).status).to.equal(CommandStatus.ok)
      expect(step(fixture, begin).status).to.equal(CommandStatus.conditionFailed)
      expect(step(fixture, put).status).to.equal(CommandStatus.conditionFailed)
    }))
})
