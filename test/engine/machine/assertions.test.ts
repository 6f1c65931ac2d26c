/** Tests the assertions on commands, transactions and moves: a bug trips them, and no log does. */
import { expect } from 'chai'
import { Seams } from '../../../sim/nodes/seams.js'
import { Writer } from '../../../src/base/codec.js'
import { systemRuntime } from '../../../src/base/runtime.js'
import { KeyWriter } from '../../../src/engine/machine/key-writer.js'
import { LeaseRecord } from '../../../src/engine/machine/records/lease-record.js'
import { RecordType } from '../../../src/engine/machine/records/records.js'
import { SessionRecord } from '../../../src/engine/machine/records/session-record.js'
import {
  initialOwnership,
  OwnershipPhase,
  type ShardOwnership,
} from '../../../src/engine/machine/records/shard-ownership.js'
import { TransactionsRecord } from '../../../src/engine/machine/records/transactions-record.js'
import { ValueRecord } from '../../../src/engine/machine/records/value-record.js'
import { Sessions } from '../../../src/engine/machine/sessions.js'
import { incrementRevision, ShardStates } from '../../../src/engine/machine/shard-states.js'
import { KeyLocks } from '../../../src/engine/machine/transactions/key-locks.js'
import { Transactions } from '../../../src/engine/machine/transactions/transactions.js'
import { Values } from '../../../src/engine/machine/values.js'
import type { StateRecord } from '../../../src/engine/storage/state/record-table.js'
import { StateStore } from '../../../src/engine/storage/state/state-store.js'
import { CommandStatus, CommandType, encodeLeaseAction, stampEntry } from '../../../src/protocol/entries/command.js'
import { encodeStep, type Step, StepAction, StepOutcome } from '../../../src/protocol/entries/commit-step.js'
import { LeaseAction } from '../../../src/protocol/entries/expiry.js'
import { ExpiryKind, encodeExpiryEntry } from '../../../src/protocol/entries/expiry-entry.js'
import {
  encodeMoveEntry,
  MoveAction,
  type MovedRecord,
  type MoveStep,
} from '../../../src/protocol/entries/move-entry.js'
import { encodeRestoreEntry, RestoreAction } from '../../../src/protocol/entries/restore-entry.js'
import { encodeTransaction, StepKind } from '../../../src/protocol/entries/transaction.js'
import { type Footprint, keepExpiry } from '../../../src/protocol/keys/footprint.js'
import { InvariantError } from '../../../src/raft/invariant.js'
import { fc } from '../../support/fast-check.js'
import { memoryDatabases } from '../../support/memory-database.js'
import { sized } from '../../support/thorough.js'
import { encodeCommands, MachineFixture, type PartialCommand } from '../support/machine-fixture.js'

type Request = Omit<PartialCommand, 'sequence' | 'shard'>

const shard = 0
const key = Buffer.from('k')
const lease = Buffer.alloc(16, 'l')
const id = 'i'.repeat(16)
const footprint: Footprint = { reads: [], writes: [{ name: 'k', value: key, expiry: undefined }], ranges: [] }
const prepareFields = { action: StepAction.prepare, ticket: null, recoveryDelayMs: 0 }
const metadata = {
  revision: 2,
  expiryWatermark: 5,
  forgottenMs: 0,
  historyUntilMs: 0,
  downtimeMs: 0,
  timeMs: 70,
  blocks: [],
}

const stepRequest = (step: Step): Request => ({ type: CommandType.step, value: encodeStep(step) })
const leaseRequest = (action: LeaseAction): Request => ({
  type: CommandType.lease,
  key: lease,
  value: encodeLeaseAction(action, 100),
})
const put: Request = { type: CommandType.put, key, value: key }
const prepare = stepRequest({ ...prepareFields, id, home: shard, generation: 0, footprint })
const resolve = stepRequest({ action: StepAction.resolve, id, isCommitted: true })
const inquire = stepRequest({ action: StepAction.inquire, id, generation: 0 })
const commit = stepRequest({
  action: StepAction.commit,
  ticket: null,
  prepared: { id: 'c'.repeat(16), generation: 0, shards: [1] },
  parts: [{ shard, footprint }],
})
const towards = (action: 1 | 2 | 5 | 8): MoveStep => ({ action, group: 2 })
const fill: MoveStep = { action: MoveAction.fill, part: 0, records: [] }
const install: MoveStep = { action: MoveAction.install, part: 0, records: [], state: metadata }

/** A machine on a database in memory, with one client and one shard. */
class Group extends MachineFixture {
  #sequence = 0

  static async open(): Promise<Group> {
    const openDatabase = memoryDatabases({ ...systemRuntime, defer: queueMicrotask })
    const group = new Group(await openDatabase('state', { cacheBytes: 0, writeBufferBytes: 0 }), {})
    await group.open()
    return group
  }

  send(...requests: Request[]): void {
    for (const request of requests)
      this.apply(encodeCommands(1, 1, [{ ...request, shard, sequence: ++this.#sequence }]))
  }

  move(epoch: number, ...steps: MoveStep[]): void {
    for (const step of steps) this.apply(encodeMoveEntry(shard, epoch, step))
  }

  async discard(): Promise<void> {
    this.store.discardChanges()
    await this.store.close()
  }
}

/** Makes the steps of moves store another ownership than they mean to, or with null none. */
function changeOwnership(seams: Seams, change: (ownership: ShardOwnership) => ShardOwnership | null): void {
  seams.replace(ShardStates, 'setOwnership', (setOwnership) => {
    return function (number, ownership) {
      const changed = change(ownership)
      if (changed !== null) setOwnership.call(this, number, changed)
    }
  })
}

/** Makes the next change of the shard's transactions start from a faulty copy. */
async function damageCopy(group: Group, seams: Seams, damage: (copy: TransactionsRecord) => void): Promise<void> {
  await group.restart()
  seams.replace(TransactionsRecord, 'copy', (copy) => {
    return function () {
      const record = copy.call(this)
      damage(record)
      return record
    }
  })
}

/** The bugs, by the message of the assertion that must catch them. */
const bugs: Record<string, (group: Group, seams: Seams) => Promise<void> | void> = {
  'A request must not be executed twice': (group, seams) => {
    seams.replace(SessionRecord, 'find', () => () => undefined)
    group.send(put)
    group.apply(encodeCommands(1, 1, [{ ...put, shard, sequence: 1 }]))
  },
  'must not be executed twice': (group, seams) => {
    seams.replace(SessionRecord, 'find', () => () => undefined)
    group.apply(encodeCommands(1, 9, [{ ...put, shard, sequence: 9 }]))
    group.send(put)
  },
  "A shard's expiry watermark must not fall": (group, seams) => {
    group.move(2, towards(MoveAction.arrive), install)
    seams.replace(Sessions, 'applyCommand', (applyCommand) => {
      return function (state, ...rest) {
        state.expiryWatermark = 0
        return applyCommand.call(this, state, ...rest)
      }
    })
    group.send(put)
    group.machine.saveShards()
  },
  'A write must carry the current revision': (group, seams) => {
    seams.replace(KeyWriter, 'write', (write) => {
      return function (state, slot, record, revision) {
        write.call(this, state, slot, record, revision - 1)
      }
    })
    group.send(put)
  },
  'A command must take only one revision': (group, seams) => {
    seams.replace(KeyWriter, 'attachRefusal', () => (state) => (incrementRevision(state) > 0 ? null : expect.fail()))
    group.send(put)
  },
  'A command that is refused must have no effect': (group, seams) => {
    seams.replace(Transactions, 'commit', (apply) => {
      return function (home, step) {
        return { ...apply.call(this, home, step), version: StepOutcome.full }
      }
    })
    group.send(commit)
  },
  'A command or an expiry must not change a locked key': (group, seams) => {
    seams.replace(KeyLocks, 'findForCommand', () => () => undefined)
    group.send(prepare, put)
  },
  'must not change a locked key': (group, seams) => {
    seams.replace(KeyLocks, 'findForLease', () => () => undefined)
    group.send(leaseRequest(LeaseAction.grant), { ...put, lifetime: lease }, prepare, leaseRequest(LeaseAction.revoke))
  },
  "A shard's locks must be those of its prepared parts": (group, seams) => {
    seams.replace(KeyLocks, 'unlock', () => () => {})
    group.send(prepare, resolve)
  },
  'A prepared part must hold its locks until it is resolved': (group) => {
    group.send(prepare)
    group.machine.locks.unlock(shard, id)
    group.send(resolve)
  },
  'A shard that is not served must have no locks': (group, seams) => {
    seams.replace(KeyLocks, 'invalidateShard', () => () => {})
    group.send(prepare)
    group.move(0, towards(MoveAction.offer))
    group.move(2, towards(MoveAction.freeze))
  },
  'reported as aborted must be unable to commit': (group, seams) => {
    seams.replaceGetter(TransactionsRecord, 'isEmpty', ({ parts, commits }) => parts.size + commits.size === 0)
    group.send(inquire)
  },
  'generation of transactions must not fall': async (group, seams) => {
    group.send(inquire)
    await damageCopy(group, seams, (copy) => copy.generation--)
    group.send(prepare)
  },
  'A commit record must stay until it is forgotten': async (group, seams) => {
    group.send(commit)
    await damageCopy(group, seams, (copy) => copy.commits.clear())
    group.send(prepare)
  },
  'A record that is being flushed must be copied before it changes': (group, seams) => {
    group.send(prepare)
    group.store.flushSoon()
    seams.replace(StateStore, 'isMutable', () => () => true)
    group.send(inquire)
  },
  'A flush must not hold part of an entry': (group, seams) => {
    seams.replace(KeyWriter, 'write', () => () => group.machine.saveShards())
    group.send(put)
  },
  'Only the outcome of its move may put a shard in service': (group, seams) => {
    group.move(2, towards(MoveAction.arrive))
    changeOwnership(seams, (next) => ({ ...next, phase: OwnershipPhase.serving }))
    group.move(2, fill)
  },
  'The parts of a shard must arrive one by one': (group, seams) => {
    group.move(2, towards(MoveAction.arrive))
    changeOwnership(seams, (next) => ({ ...next, parts: 2 }))
    group.move(2, fill)
  },
  'must not arrive among the records of an earlier period': (group, seams) => {
    group.move(2, towards(MoveAction.arrive), fill)
    changeOwnership(seams, () => ({ ...initialOwnership, phase: OwnershipPhase.arriving, epoch: 4 }))
    group.move(4, towards(MoveAction.arrive))
  },
  'A shard that is reported as frozen must be frozen': (group, seams) => {
    group.move(0, towards(MoveAction.offer))
    changeOwnership(seams, () => null)
    group.move(2, towards(MoveAction.freeze))
  },
  'A refusal must be recorded': (group, seams) => {
    changeOwnership(seams, () => null)
    group.move(2, towards(MoveAction.refuse))
  },
  'reported as installed must have been installed': (group, seams) => {
    group.move(2, towards(MoveAction.arrive))
    changeOwnership(seams, (next) => ({ ...next, phase: OwnershipPhase.refused }))
    group.move(2, install)
  },
  'time must stand still during its move': (group, seams) => {
    changeOwnership(seams, (next) => ({ ...next, offsetMs: 0 }))
    group.move(2, towards(MoveAction.arrive), install)
  },
}

function movedRecord(type: number, name: string, record: StateRecord): MovedRecord {
  const writer = new Writer()
  record.encode(writer)
  return [String.fromCharCode(type) + name, writer.finish()]
}

/** Returns well-formed entries that ignore the protocol, such as those with keys in the wrong shard. */
function anyEntries(): fc.Arbitrary<(group: Group) => Uint8Array> {
  const few = <Item>(item: fc.Arbitrary<Item>) => fc.array(item, { maxLength: 2 })
  const shards = fc.constantFrom(0, 0, 1)
  const small = fc.constantFrom(0, 0, 0, 1, 2)
  const names = fc.constantFrom('a', 'b', 'c')
  const keys = names.map((name) => Buffer.from(name))
  const ids = names.map((name) => name.repeat(16))
  const lifetimes = fc.constantFrom(undefined, undefined, 100, lease)
  const value = Buffer.from('1')
  const footprints: fc.Arbitrary<Footprint> = fc.record({
    reads: fc.array(fc.record({ name: names, revision: small }), { maxLength: 1 }),
    writes: few(
      fc.record({
        name: names,
        value: fc.constantFrom(value, null),
        expiry: fc.oneof(lifetimes, fc.constant<typeof keepExpiry>(keepExpiry)),
      }),
    ),
    ranges: fc.constantFrom([], [], [{ gte: 'b', lt: null }]),
  })
  const parts = fc.record({ id: ids, home: shards, generation: small, footprint: footprints })
  const steps = fc.oneof(
    parts.map((part): Step => ({ ...prepareFields, ...part })),
    fc
      .record({
        prepared: fc.option(fc.record({ id: ids, generation: small, shards: few(shards) })),
        parts: few(fc.record({ shard: shards, footprint: footprints })),
      })
      .map((step): Step => ({ action: StepAction.commit, ticket: null, ...step })),
    fc.record({ id: ids, isCommitted: fc.boolean() }).map((step): Step => ({ action: StepAction.resolve, ...step })),
    fc.record({ id: ids, generation: small }).map((step): Step => ({ action: StepAction.inquire, ...step })),
    few(ids).map((forgotten): Step => ({ action: StepAction.forget, ids: forgotten })),
  )
  const operations = fc
    .tuple(keys, lifetimes, fc.boolean())
    .map(([name, lifetime, isPut]) =>
      isPut
        ? { kind: StepKind.put, key: name, value, lifetime }
        : { kind: StepKind.delete, key: name, value: null, lifetime: undefined },
    )
  const requests = fc.oneof(
    { arbitrary: steps.map(stepRequest), weight: 5 },
    fc.record({ key: keys, lifetime: lifetimes }).map((each): Request => ({ ...put, ...each })),
    keys.map((name): Request => ({ type: CommandType.delete, key: name })),
    fc.constantFrom(LeaseAction.grant, LeaseAction.renew, LeaseAction.revoke).map(leaseRequest),
    few(operations).map((then): Request => {
      const transaction = { wantsResults: true, compares: [], branches: [then, []] } as const
      return { type: CommandType.transaction, value: encodeTransaction(transaction) }
    }),
  )
  // Sequence numbers repeat, and low-water marks go back.
  const batches = fc.tuple(fc.nat(3), fc.nat(3), fc.nat(40), shards, requests).map(
    ([session, lowWater, ahead, number, request]) =>
      () =>
        encodeCommands(session, lowWater, [{ ...request, shard: number, sequence: lowWater + ahead }]),
  )

  const records = fc.oneof(
    // These parts may conflict with each other.
    few(parts).map((prepared) => {
      const record = new TransactionsRecord()
      for (const { footprint: access, ...part } of prepared) record.addPart({ ...part, ...access, dueMs: 0 })
      return movedRecord(RecordType.transactions, '', record)
    }),
    names.map((name) => movedRecord(RecordType.value, name, new ValueRecord(3, 99, value, lease.toString()))),
    few(names).map((attached) => movedRecord(RecordType.lease, lease.toString(), new LeaseRecord(100, 0, attached))),
    fc.nat(9).map((lowWater) => movedRecord(RecordType.session, '\x01'.repeat(8), new SessionRecord(0, lowWater))),
  )
  const moveSteps = fc.oneof(
    fc.constantFrom(MoveAction.offer, MoveAction.freeze, MoveAction.arrive, MoveAction.refuse).map(towards),
    fc.constantFrom(MoveAction.resume, MoveAction.release, MoveAction.purged).map((action): MoveStep => ({ action })),
    fc.constant(towards(MoveAction.arrive)),
    fc
      .tuple(fc.constantFrom(fill, install, install), small, few(records))
      .map(
        ([step, part, moved]) =>
          ({ ...step, part, records: moved, state: { ...metadata, expiryWatermark: 0 } }) as MoveStep,
      ),
    fc.constant<MoveStep>({ action: MoveAction.purge, keys: ['\x01a', '\x06'] }),
  )
  // Epochs are relative to the shard's, so that many steps take effect.
  const moves = fc
    .tuple(shards, fc.constantFrom(-2, 0, 0, 0, 0, 1, 2, 2), moveSteps)
    .map(([number, ahead, step]) => ({ machine }: Group) => {
      const { epoch } = machine.ownershipOf(number) ?? initialOwnership
      return encodeMoveEntry(number, Math.max(epoch + ahead, 0), step)
    })

  const expiries = fc.tuple(shards, keys).map(([number, name]) => ({ machine }: Group) => {
    const expiry = machine.read(name)?.expiry
    const { sinceMs = 0 } = machine.expiries.lease(number, lease.toString()) ?? {}
    return encodeExpiryEntry([
      { kind: ExpiryKind.key, shard: number, sinceMs: typeof expiry === 'number' ? expiry : 0, ttlMs: 0, id: name },
      { kind: ExpiryKind.lease, shard: number, sinceMs, ttlMs: 100, id: lease },
    ])
  })
  const entry = { key: Buffer.from('a'), value, version: 1, revision: 70, expiry: undefined }
  const restores = fc
    .constantFrom<Parameters<typeof encodeRestoreEntry>[1]>(
      { action: RestoreAction.begin, revision: 0, shards: [] },
      { action: RestoreAction.put, entries: [{ shard, entry }] },
      ...[0, 1, 1].map((revision) => ({ action: RestoreAction.end, revision, shards: [shard] })),
    )
    .map((step) => () => encodeRestoreEntry(Buffer.alloc(16), step))
  return fc.oneof(
    { arbitrary: batches, weight: 20 },
    { arbitrary: moves, weight: 14 },
    { arbitrary: expiries, weight: 2 },
    restores,
  )
}

describe('the assertions of the state machine', () => {
  const seams = new Seams()
  afterEach(() => seams.remove())

  for (const [message, inject] of Object.entries(bugs))
    it(`catch a bug: ${message}`, async () => {
      const group = await Group.open()
      const error = await Promise.try(inject, group, seams).catch((thrown: unknown) => thrown)
      await group.discard()
      expect(error).to.be.instanceOf(InvariantError)
      expect(String(error)).to.include(message)
    })

  it('hold for commands, expiries and the steps of transactions, moves and restores in any order', async () => {
    // Keys in the wrong shard make sizes negative, which cannot be stored. A leader refuses such keys.
    seams.replace(Values, 'save', () => () => {})
    const then = fc.nat(24).map((chance) => (['restart', 'flush', 'flush'] as const)[chance])
    const logs = fc.array(fc.tuple(anyEntries(), then), { minLength: 150, maxLength: 150 })
    const reached = new Set<string>()
    // A log consists of functions, so there is nothing to gain from shrinking or printing it.
    for (const log of await fc.sample(logs, { numRuns: sized(200, 3000) })) {
      const group = await Group.open()
      try {
        for (const [at, [encode, next]] of log.entries()) {
          const data = encode(group)
          stampEntry(data, 20 * at)
          const [result] = group.apply(data)
          const { machine, store } = group
          const ownership = machine.ownershipOf(shard)
          reached.add(`phase ${ownership?.phase}`)
          if (result?.status === CommandStatus.again) reached.add('a command that must wait')
          if (machine.locks.hasAny(shard) && ownership?.offsetMs) reached.add('locks in a moved shard')
          if (machine.locks.recordOf(shard)?.commits.size) reached.add('a commit record')
          if (next === 'flush') store.flushSoon()
          if (next === 'restart') await group.restart()
        }
      } finally {
        await group.discard()
      }
    }
    expect([...reached]).to.include.members([
      ...Object.values(OwnershipPhase).map((phase) => `phase ${phase}`),
      ...['a command that must wait', 'locks in a moved shard', 'a commit record'],
    ])
  })
})
