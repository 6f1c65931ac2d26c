/** Tests the assertions on a shard's revision and ownership. assertions.test.ts shows that no log trips them. */
import { expect } from 'chai'
import { Seams } from '../../../sim/nodes/seams.js'
import { systemRuntime } from '../../../src/base/runtime.js'
import { initialOwnership, OwnershipPhase } from '../../../src/engine/machine/records/shard-ownership.js'
import { incrementRevision, raiseRevision, ShardStates } from '../../../src/engine/machine/shard-states.js'
import { ReplayedState } from '../../../src/engine/replayed-state.js'
import { encodeMoveEntry, MoveAction, type MoveStep } from '../../../src/protocol/entries/move-entry.js'
import { InvariantError } from '../../../src/raft/invariant.js'
import { shardOfKey } from '../support/machine-fixture.js'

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
})
