/** Tests the assertions on a shard's revision and ownership: a bug trips them, and no log does. */
import { expect } from 'chai'
import { Seams } from '../../../sim/nodes/seams.js'
import { systemRuntime } from '../../../src/base/runtime.js'
import { initialOwnership, OwnershipPhase } from '../../../src/engine/machine/records/shard-ownership.js'
import { incrementRevision, raiseRevision, ShardStates } from '../../../src/engine/machine/shard-states.js'
import { ReplayedState } from '../../../src/engine/replayed-state.js'
import { CommandType } from '../../../src/protocol/entries/command.js'
import { encodeMoveEntry, MoveAction, type MoveStep } from '../../../src/protocol/entries/move-entry.js'
import { encodeRestoreEntry, RestoreAction } from '../../../src/protocol/entries/restore-entry.js'
import { InvariantError } from '../../../src/raft/invariant.js'
import { fc } from '../../support/fast-check.js'
import { encodeCommands, shardOfKey } from '../support/machine-fixture.js'

const key = Buffer.from('k')
const shard = shardOfKey(key)
const state = {
  revision: 2,
  expiryWatermark: 0,
  forgottenMs: 0,
  historyUntilMs: 0,
  downtimeMs: 0,
  timeMs: 0,
  blocks: [],
}
const arrive: MoveStep = { action: MoveAction.arrive, group: 2 }
const install: MoveStep = { action: MoveAction.install, part: 0, records: [], state }

function openEmpty(): Promise<ReplayedState> {
  const checkpoint = { getSync: () => undefined, iterate: () => expect.fail('Applying an entry must not iterate') }
  return ReplayedState.open({ checkpoint, group: 1, runtime: systemRuntime })
}

const ownership = (phase: keyof typeof OwnershipPhase, epoch: number) => ({
  ...initialOwnership,
  phase: OwnershipPhase[phase],
  epoch,
})

describe('the assertions on a shard', () => {
  const seams = new Seams()
  let shards: ShardStates

  beforeEach(async () => {
    shards = new ShardStates((await openEmpty()).store)
  })
  afterEach(() => seams.remove())

  for (const phase of ['leaving', 'gone', 'arriving', 'refused'] as const)
    it(`refuse a write in the phase "${phase}"`, () => {
      shards.setOwnership(shard, ownership(phase, 2))
      expect(() => incrementRevision(shards.get(shard))).to.throw(InvariantError, `while it is "${phase}" in epoch 2`)
    })

  for (const [from, to, epoch] of [
    ['serving', 'leaving', 2],
    ['serving', 'gone', 6],
    ['serving', 'arriving', 6],
    ['gone', 'serving', 6],
    ['refused', 'serving', 4],
  ] as const)
    it(`refuse a change from "${from}" in epoch 4 to "${to}" in epoch ${epoch}`, () => {
      shards.setOwnership(shard, ownership(from, 4))
      expect(() => shards.setOwnership(shard, ownership(to, epoch))).to.throw(InvariantError, 'must not go from')
      expect(shards.ownershipOf(shard)).to.deep.equal(ownership(from, 4))
    })

  it('issue no revision twice, even after a restore to a lower one', () => {
    const metadata = shards.get(shard)
    raiseRevision(metadata, 10)
    raiseRevision(metadata, 5)
    expect(incrementRevision(metadata)).to.equal(11)
    metadata.revision--
    expect(() => incrementRevision(metadata)).to.throw(InvariantError, 'must not fall from 11 to 10')
  })

  it('refuse to serve a moved shard below its revision in the source', async () => {
    const { machine } = await openEmpty()
    seams.replace(ShardStates, 'enter', () => () => {})
    machine.apply(encodeMoveEntry(shard, 2, arrive))
    expect(() => machine.apply(encodeMoveEntry(shard, 2, install))).to.throw(InvariantError, 'fall from 2 to 0')
    expect(machine.serves(shard)).to.equal(false)
  })

  it('hold for writes and the steps of moves and restores in any order', () => {
    const steps = fc.constantFrom<MoveStep>(
      arrive,
      install,
      ...[MoveAction.offer, MoveAction.freeze, MoveAction.refuse].map((action) => ({ action, group: 2 })),
      ...[MoveAction.resume, MoveAction.release, MoveAction.purged].map((action) => ({ action })),
      { action: MoveAction.fill, part: 0, records: [] },
    )
    const id = Buffer.alloc(16)
    const entry = { key, value: key, version: 1, revision: 70, expiry: undefined }
    const restores = fc.constantFrom(
      encodeRestoreEntry(id, { action: RestoreAction.begin, revision: 0, shards: [] }),
      encodeRestoreEntry(id, { action: RestoreAction.put, entries: [{ shard, entry }] }),
      ...[0, 1].map((revision) => encodeRestoreEntry(id, { action: RestoreAction.end, revision, shards: [shard] })),
    )
    // Epochs are relative to the shard's, so that many steps take effect.
    const moves = fc.record({ step: steps, ahead: fc.constantFrom(-2, 0, 0, 0, 1, 2, 2) })
    const logs = fc.array(fc.oneof({ arbitrary: moves, weight: 12 }, restores), { minLength: 100, maxLength: 100 })
    return fc.assert(
      fc.property(logs, async (log) => {
        const { machine } = await openEmpty()
        for (const [at, item] of log.entries()) {
          const { epoch } = machine.ownershipOf(shard) ?? initialOwnership
          machine.apply('step' in item ? encodeMoveEntry(shard, Math.max(epoch + item.ahead, 0), item.step) : item)
          machine.apply(
            encodeCommands(1, at + 1, [{ type: CommandType.put, sequence: at + 1, shard, key, value: key }]),
          )
          machine.saveShards()
        }
      }),
      { numRuns: 300 },
    )
  })
})
