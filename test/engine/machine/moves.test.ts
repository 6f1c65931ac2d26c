/** Tests the steps of a shard move on two state machines. Each step may be repeated or arrive late. */
import { expect } from 'chai'
import { OwnershipPhase } from '../../../src/engine/machine/records/shard-ownership.js'
import { CommandStatus, CommandType, encodeGuardChange } from '../../../src/protocol/entries/command.js'
import {
  encodeMoveEntry,
  MoveAction,
  type MovedRecord,
  type MoveStep,
} from '../../../src/protocol/entries/move-entry.js'
import { encodeCommands, type MachineFixture, shardOfKey, withMachine } from '../support/machine-fixture.js'

const key = 'k'
const shard = shardOfKey(key)
const [source, destination] = [1, 2]

interface Step {
  readonly at: 'source' | 'destination'
  readonly epoch: number
  readonly step: MoveStep
}

async function withTwo(run: (machines: Record<Step['at'], MachineFixture>) => Promise<void>): Promise<void> {
  await withMachine((from) => withMachine((to) => run({ source: from, destination: to })))
}

const apply = (fixture: MachineFixture, epoch: number, step: MoveStep) =>
  fixture.apply(encodeMoveEntry(shard, epoch, step))[0]!

const write = (fixture: MachineFixture, sequence: number, value: string) =>
  fixture.apply(
    encodeCommands(1, 1, [
      { type: CommandType.put, sequence, shard, key: Buffer.from(key), value: Buffer.from(value) },
    ]),
  )[0]!

async function recordsOf({ machine }: MachineFixture): Promise<MovedRecord[]> {
  const records: MovedRecord[] = []
  for await (const each of machine.exports.records(shard))
    records.push(machine.exports.movedRecord(each.key, each.record))
  return records
}

describe('the steps of a move', () => {
  it('take along the index guards that cover the shard, and leave none behind that only it needed', () =>
    withMachine(async (fixture) => {
      const guards = { 'all/': shard, [`{${key}}/`]: shard, '{other}/': shard + 1 }
      const value = encodeGuardChange(true, 1)
      const commands = Object.entries(guards).map(([prefix, own], at) => ({
        type: CommandType.guard,
        sequence: at + 1,
        shard: own,
        key: Buffer.from(prefix),
        value,
      }))
      fixture.apply(encodeCommands(1, 1, commands))
      const epoch = apply(fixture, 0, { action: MoveAction.offer, group: destination }).version
      apply(fixture, epoch, { action: MoveAction.freeze, group: destination })
      const { machine } = fixture
      expect(machine.exports.guards(shard).map(([name]) => name.slice(1))).to.have.members(['all/', `{${key}}/`])
      apply(fixture, epoch, { action: MoveAction.release })
      machine.guards.invalidate()
      expect(Object.keys(guards).filter((prefix) => machine.guards.refusal(prefix))).to.deep.equal(['all/', '{other}/'])
    }))

  it('hazard s8: each step is idempotent, and a late duplicate has no effect', () =>
    withTwo(async (machines) => {
      write(machines.source, 1, 'first')
      const done: (Step & { readonly told: unknown })[] = []
      const take = (at: Step['at'], epoch: number, step: MoveStep) => {
        const told = apply(machines[at], epoch, step)
        expect(apply(machines[at], epoch, step), `${step.action} twice`).to.deep.equal(told)
        done.push({ at, epoch, step, told })
        return told
      }
      const epoch = apply(machines.source, 0, { action: MoveAction.offer, group: destination }).version
      take('destination', epoch, { action: MoveAction.arrive, group: source })
      const records = await recordsOf(machines.source)
      take('destination', epoch, { action: MoveAction.fill, part: 0, records })
      expect(machines.destination.machine.ownershipOf(shard)).to.include({ phase: OwnershipPhase.arriving, parts: 1 })
      take('source', epoch, { action: MoveAction.freeze, group: destination })
      expect(write(machines.source, 2, 'lost').status).to.equal(CommandStatus.moved)
      await machines.source.machine.history.load()
      const state = machines.source.machine.exports.metadata(shard)
      take('destination', epoch, { action: MoveAction.install, part: 1, records: [], state })
      take('source', epoch, { action: MoveAction.release })
      // A duplicate of a request from the other group gets the same result, and new requests continue from there.
      expect(write(machines.destination, 1, 'again')).to.include({ status: CommandStatus.ok, version: 1 })
      expect(write(machines.destination, 2, 'second')).to.include({ status: CommandStatus.ok, version: 2 })
      for (const { at, epoch: old, step, told } of done) {
        const late = apply(machines[at], old, step)
        if (step.action === MoveAction.install || step.action === MoveAction.release) expect(late).to.deep.equal(told)
        expect(machines.destination.read(key)).to.equal('second v2 r2')
        expect(machines.source.machine.serves(shard)).to.equal(false)
      }
    }))

  it('a refused shard stays at its source, and a late install is rejected', () =>
    withTwo(async (machines) => {
      write(machines.source, 1, 'first')
      const epoch = apply(machines.source, 0, { action: MoveAction.offer, group: destination }).version
      apply(machines.destination, epoch, { action: MoveAction.arrive, group: source })
      apply(machines.source, epoch, { action: MoveAction.freeze, group: destination })
      await machines.source.machine.history.load()
      const state = machines.source.machine.exports.metadata(shard)
      apply(machines.destination, epoch, { action: MoveAction.refuse, group: source })
      const install: MoveStep = { action: MoveAction.install, part: 0, records: [], state }
      expect(apply(machines.destination, epoch, install).status).to.equal(CommandStatus.conditionFailed)
      apply(machines.source, epoch, { action: MoveAction.resume })
      expect(write(machines.source, 2, 'second')).to.include({ status: CommandStatus.ok, version: 2 })
      // A deposed leader continues the move.
      apply(machines.source, epoch, { action: MoveAction.release })
      apply(machines.source, epoch, { action: MoveAction.freeze, group: destination })
      expect(write(machines.source, 3, 'third')).to.include({ status: CommandStatus.ok, version: 3 })
      expect(machines.destination.machine.serves(shard)).to.equal(false)
    }))

  it('a frozen shard is scanned for expired keys again when it resumes', () =>
    withMachine(async (fixture) => {
      const { expiries } = fixture.machine
      const epoch = apply(fixture, 0, { action: MoveAction.offer, group: destination }).version
      expiries.beginScan(shard)
      apply(fixture, epoch, { action: MoveAction.freeze, group: destination })
      // The leader assumes that the keys it found have expired, but the frozen shard ignored the entry.
      expiries.endScan(shard, Number.POSITIVE_INFINITY)
      apply(fixture, epoch, { action: MoveAction.resume })
      expect(expiries.earliestMs(shard)).to.equal(0)
    }))

  for (const isLoaded of [true, false])
    it(`a returning shard keeps its history on a replica whose blocks differed (loaded: ${isLoaded})`, () =>
      withTwo(async ({ source: leader, destination: follower }) => {
        for (const each of [leader, follower]) each.retainHistory([shard])
        for (const sequence of [1, 2]) {
          for (const each of [leader, follower]) write(each, sequence, 'value')
          await follower.restart()
        }
        if (isLoaded) await follower.machine.history.load()
        await leader.machine.history.load()
        const state = leader.machine.exports.metadata(shard)
        const records = await recordsOf(leader)
        apply(follower, 0, { action: MoveAction.offer, group: destination })
        apply(follower, 2, { action: MoveAction.freeze, group: destination })
        apply(follower, 2, { action: MoveAction.release })
        apply(follower, 2, { action: MoveAction.purge, keys: records.map(([name]) => name) })
        apply(follower, 2, { action: MoveAction.purged })
        if (isLoaded) expect(await follower.historyBlocks(shard)).to.equal(0)
        apply(follower, 4, { action: MoveAction.arrive, group: destination })
        apply(follower, 4, { action: MoveAction.install, part: 0, records, state })
        await follower.restart()
        await follower.machine.history.load()
        expect(follower.machine.history.oldest(shard)).to.equal(1)
        write(follower, 3, 'value')
        await follower.restart()
        expect(await follower.historyBlocks(shard)).to.equal(1)
      }))

  it('hazard s9: records that change during the copy are sent again, including deduplication records', () =>
    withTwo(async (machines) => {
      const { machine } = machines.source
      write(machines.source, 1, 'first')
      const epoch = apply(machines.source, 0, { action: MoveAction.offer, group: destination }).version
      const changed = machine.exports.track(shard)
      apply(machines.destination, epoch, { action: MoveAction.arrive, group: source })
      const copied = await recordsOf(machines.source)
      apply(machines.destination, epoch, { action: MoveAction.fill, part: 0, records: copied })
      expect(write(machines.source, 2, 'second')).to.include({ status: CommandStatus.ok, version: 2 })
      apply(machines.source, epoch, { action: MoveAction.freeze, group: destination })
      await machine.history.load()
      const state = machine.exports.metadata(shard)
      const records = machine.exports.takeChanges(changed).map((each) => machine.exports.movedRecord(each))
      apply(machines.destination, epoch, { action: MoveAction.install, part: 1, records, state })
      // The response was lost, and the client retries at the new group.
      expect(write(machines.destination, 2, 'second')).to.include({ status: CommandStatus.ok, version: 2 })
      expect(write(machines.destination, 3, 'third')).to.include({ status: CommandStatus.ok, version: 3 })
    }))
})
