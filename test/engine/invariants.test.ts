/**
 * Provokes the engine's run-time assertions with a bug in the leader of a group. Each must stop that replica before the
 * harm reaches its disk, while the other replicas and the node's other group go on.
 */
import { expect } from 'chai'
import { Seams } from '../../sim/nodes/seams.js'
import { Compaction } from '../../src/engine/compaction.js'
import { ShardStates } from '../../src/engine/machine/shard-states.js'
import { ReplayedState } from '../../src/engine/replayed-state.js'
import type { Replica } from '../../src/engine/replica.js'
import { captureState } from '../../src/engine/storage/state/state-capture.js'
import { StateStore } from '../../src/engine/storage/state/state-store.js'
import { defaultTuning } from '../../src/engine/tuning.js'
import { shardOf } from '../../src/protocol/keys/sharding.js'
import { explainViolation, InvariantError } from '../../src/raft/invariant.js'
import { EntryKind } from '../../src/raft/types.js'
import { failureOf } from '../support/conditions.js'
import { withTempDirectory } from '../support/directories.js'
import { putBatch, testShards } from './support/engine-fixture.js'
import { SimulatedEngines } from './support/simulated-engines.js'

const group = 1
const shard = shardOf(Buffer.from('key'), testShards)

/** The leader of the group, with applied changes that it has not flushed yet. */
interface Victim {
  readonly world: SimulatedEngines
  readonly replica: Replica
  readonly store: StateStore
  readonly shards: ShardStates
}

/** Returns the instance on which `call` invokes a method, to reach a private part of a replica. */
function instanceBehind<Part>(observe: (seams: Seams, found: Part[]) => void, call: () => unknown): Part {
  const seams = new Seams()
  const found: Part[] = []
  observe(seams, found)
  call()
  seams.remove()
  return found[0]!
}

function withVictim(run: (victim: Victim) => Promise<void>): Promise<void> {
  return withTempDirectory(async (directory) => {
    const world = new SimulatedEngines()
    try {
      await world.open(directory, ['a', 'b', 'c'], 2)
      const replica = world.engines.get('a')!.host.replica(group)!
      world.write()
      await world.timeUntil(() => replica.machine.revisionOf(shard) === 1)
      expect(replica).to.include({ appliedIndex: 2, flushedIndex: 0 })
      const store = instanceBehind<StateStore>(
        (seams, found) => seams.replaceGetter(StateStore, 'appliedIndex', (each) => found.push(each)),
        () => replica.appliedIndex,
      )
      const shards = instanceBehind<ShardStates>(
        (seams, found) => seams.replaceGetter(ShardStates, 'timeMs', (each) => found.push(each)),
        () => replica.machine.timeMs,
      )
      await run({ world, replica, store, shards })
    } finally {
      await world.close()
    }
  })
}

const baseAt = ({ core }: Replica, index: number) => ({ index, term: core.term, configuration: core.configuration })

/** Makes the core hand out other entries than those that the replica asks for. */
function applyInstead({ world, replica }: Victim, indexes: number[]): void {
  const entry = { kind: EntryKind.command, term: replica.term, data: putBatch(100, 'key', 'wrong') }
  replica.core.entries = () => indexes.map((index) => ({ ...entry, index }))
  world.write()
}

/** The bugs, by the message of the assertion that must catch them. */
const bugs: Record<string, (victim: Victim) => void> = {
  'Entry 4 must not be applied directly after entry 2': (victim) => applyInstead(victim, [4]),
  'Entry 2 must not be applied directly after entry 2': (victim) => applyInstead(victim, [2]),
  'Entry 4 must not be applied while the commit index is 3': (victim) => applyInstead(victim, [3, 4]),
  'The applied index must not fall from 2 to 1': ({ world, store }) => {
    store.advance = store.advance.bind(store, 1)
    world.write()
  },
  'A flush needs a log that is durable up to index 2, not 1': ({ replica: { core, machine } }) => {
    const status = core.status.bind(core)
    machine.saveShards = () => {
      core.status = () => ({ ...status(), durableIndex: 1 })
    }
  },
  'Compacting the log needs a state that is flushed up to index 2, not 0': ({ world, replica }) => {
    const seams = new Seams()
    seams.replace(Compaction, 'plan', () => () => baseAt(replica, 2))
    world.engines.get('a')!.host.considerCompaction(replica)
    seams.remove()
  },
  'Resetting the log to a Raft snapshot needs a state that is flushed up to index 9, not 0': ({ world, replica }) => {
    replica.core.step({ type: 'restored', ...baseAt(replica, 9) })
    world.engines.get('a')!.host.wake(replica)
  },
  [`The revision of shard ${shard} must not fall from 1 to 0`]: ({ shards }) => {
    shards.get(shard).revision = 0
  },
  'Only committed entries may be applied': ({ world, store }) => {
    store.advance = store.advance.bind(store, 9)
    world.write()
  },
}

describe('the assertions of a replica', () => {
  for (const [message, inject] of Object.entries(bugs))
    it(`stop only that replica, with its disk unharmed: ${message}`, () =>
      withVictim(async (victim) => {
        const { world, replica } = victim
        const failures: unknown[] = []
        world.onFailure = (error) => failures.push(error)
        inject(victim)
        await world.run(2 * defaultTuning.flushAfterMs, false)

        expect(failures).to.have.length(1)
        expect(failures[0]).to.include({ code: 'INVARIANT_VIOLATED' })
        expect(String(failures[0])).to.include('The replica of group 1 stopped').and.include(message)
        expect(world.replicas().filter(({ stopped }) => stopped)).to.have.members([replica])
        const { state, raftLog } = world.directories[0]!
        expect(captureState(state, group).index, 'the flushed index').to.equal(0)
        expect((await raftLog.load(group))!.base.index, 'the start of the log').to.equal(0)

        const others = world.replicas().filter(({ stopped }) => !stopped)
        await world.timeUntil(() => others.filter(({ isCurrent }) => isCurrent).length === 2)
        for (const each of others) if (each.isLeader) each.propose(putBatch(200, 'later', 'value'), () => {})
        await world.timeUntil(() => others.every((each) => each.readLocal(Buffer.from('later'))))
      }))

  it('refuse a Raft snapshot that contradicts a committed entry', () =>
    withVictim(async ({ replica }) => {
      const manifest = { ...baseAt(replica, 2), group, session: 1 }
      expect(await replica.install(manifest)).to.equal(false)
      const error = await failureOf(replica.install({ ...manifest, term: 7 }))
      expect(error).to.be.instanceOf(InvariantError)
      expect(String(error)).to.include('of term 7 contradicts the committed entry 2')
      expect(explainViolation(error as InvariantError, 'It').message).to.match(/may be the only one .* Do not delete/)
    }))

  it('allow neither an entry nor another Raft snapshot during an install', () =>
    withVictim(async ({ store }) => {
      const install = () => store.install(1, new Uint8Array(0), () => {})
      const first = install()
      expect(() => store.advance(3)).to.throw(InvariantError, 'while a Raft snapshot is being installed')
      expect(await failureOf(install())).to.be.instanceOf(InvariantError)
      await first
    }))

  it('keep the replay for a backup or a digest from skipping an entry', () =>
    withVictim(async ({ world: { directories, runtime } }) => {
      const state = await ReplayedState.open({ checkpoint: directories[0]!.state, group, runtime })
      const entry = { kind: EntryKind.command, term: 1, index: 2, data: putBatch(1, 'key', 'value') }
      expect(() => state.apply(entry)).to.throw(InvariantError, 'Entry 2 must not be replayed directly after entry 0')
    }))
})
