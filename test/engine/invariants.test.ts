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
import { AreaPair } from '../../src/engine/storage/state/area-pair.js'
import { RecordTable } from '../../src/engine/storage/state/record-table.js'
import { captureState } from '../../src/engine/storage/state/state-capture.js'
import { StateStore } from '../../src/engine/storage/state/state-store.js'
import { defaultTuning } from '../../src/engine/tuning.js'
import { shardOf } from '../../src/protocol/keys/sharding.js'
import { explainViolation, InvariantError } from '../../src/raft/invariant.js'
import { EntryKind, type MessageAfterPersist, type Output } from '../../src/raft/types.js'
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
      expect(replica).to.include({ appliedIndex: 3, flushedIndex: 0 })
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

/** Changes the next output of the core. */
function changeOutput({ world, replica }: Victim, change: (output: Output) => Partial<Output>): void {
  const { core } = replica
  const drain = core.drain.bind(core)
  core.drain = () => {
    core.drain = drain
    const output = drain()
    return { ...output, ...change(output) }
  }
  world.engines.get('a')!.host.wake(replica)
}

/** Makes the core send a message for which it has asked for no write. */
function sendUnwritten(victim: Victim, fields: Partial<MessageAfterPersist>): void {
  const message = { from: 'a', to: 'b', term: victim.replica.term, sequence: 1, ...fields } as MessageAfterPersist
  changeOutput(victim, () => ({ persist: null, sendAfterPersist: [message] }))
}

const areasOf = (store: StateStore) =>
  instanceBehind<AreaPair>(
    (seams, found) => seams.replaceGetter(AreaPair, 'prefix', (each) => String(found.push(each))),
    () => store.prefix,
  )

/** The bugs, by the message of the assertion that must catch them. */
const bugs: Record<string, (victim: Victim) => void> = {
  'Entry 5 must not be applied directly after entry 3': (victim) => applyInstead(victim, [5]),
  'Entry 3 must not be applied directly after entry 3': (victim) => applyInstead(victim, [3]),
  'Entry 5 must not be applied while the commit index is 4': (victim) => applyInstead(victim, [4, 5]),
  'The applied index must not fall from 3 to 1': ({ world, store }) => {
    store.advance = store.advance.bind(store, 1)
    world.write()
  },
  'A flush needs a log that is durable up to index 3, not 1': ({ replica: { core, machine } }) => {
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
  'A term must be durable before a message carries it': (victim) =>
    sendUnwritten(victim, { type: 'vote-reply', granted: false, term: 9 }),
  'A vote must be durable before it is sent': (victim) => sendUnwritten(victim, { type: 'vote-reply', granted: true }),
  'Entries must be durable before they are acknowledged': (victim) => {
    sendUnwritten(victim, { type: 'append-reply', accepted: true, matchIndex: 4 })
    victim.world.write()
  },
  'Proposals must enter the log in index order': (victim) => {
    changeOutput(victim, ({ accepted }) => ({ accepted: accepted.toReversed() }))
    victim.world.write()
    victim.world.write()
  },
  'A proposal must get its reply when its entry is applied': (victim) => {
    changeOutput(victim, ({ accepted }) => ({ accepted: accepted.map((each) => ({ ...each, index: 2 })) }))
    victim.world.write()
  },
  'A flush must not start before the previous one is durable': ({ store }) => {
    const table = instanceBehind<RecordTable>(
      (seams, found) => seams.replaceGetter(RecordTable, 'dirtyBytes', (each) => found.push(each)),
      () => store.advance(store.appliedIndex),
    )
    table.freeze()
  },
  'A flush must go to the area that holds the state': ({ store }) => {
    const areas = areasOf(store)
    store.assertLogged = () => Object.defineProperty(areas, 'prefix', { value: 'other' })
  },
  'A record that is being flushed must be copied': ({ world, replica, store }) => {
    // So many records are encoded in slices, and the flush has not been written when the violation is found.
    const record = { sizeBytes: 0, encode() {} }
    for (let count = 0; count < 10_000; count++) store.set(`key ${count}`, record)
    store.flushSoon()
    replica.machine.apply = () => {
      store.set('key 9999', record)
      return []
    }
    world.write()
  },
  'A read of the log must return exactly the entries': ({ world, replica }) => {
    const table = world.directories[0]!.raftLog.table(group)
    const recordsFrom = table.recordsFrom.bind(table)
    table.recordsFrom = () => recordsFrom(2)
    replica.core.entries = () => []
    replica.readCommitted(1, 2, 1e6).catch(() => {})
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

  it('stop all replicas of the node if the log finds a violation, which is not taken for a disk failure', () =>
    withVictim(async (victim) => {
      const { world } = victim
      const failures: unknown[] = []
      world.onFailure = (error) => failures.push(error)
      changeOutput(victim, ({ persist }) => ({ persist: { ...persist!, hardState: { term: 0, vote: null } } }))
      world.write()
      await world.run(2 * defaultTuning.flushAfterMs, false)

      expect(failures).to.have.length(1)
      expect(failures[0]).to.include({ code: 'INVARIANT_VIOLATED' })
      expect(String(failures[0])).to.include('Raft log stopped').and.include('The stored term must not fall')
      expect(world.replicas().filter(({ stopped }) => stopped)).to.have.members(world.replicas(['a']))
      for (const each of [1, 2]) expect(captureState(world.directories[0]!.state, each).index).to.equal(0)
      await world.timeUntil(() => world.isLedBy(['b', 'c']))
    }))

  it('keep a group from having two replicas on a node', () =>
    withVictim(async ({ world, replica }) => {
      expect(() => world.engines.get('a')!.host.add(replica)).to.throw(InvariantError, 'only one replica')
    }))

  it('let a Raft snapshot become the state only by way of a cleared area and a commit', () =>
    withVictim(async ({ world, store }) => {
      const areas = areasOf(store)
      expect(() => store.stage([])).to.throw(InvariantError, 'needs an area that was cleared')
      await store.beginStaging()
      expect(() => areas.swap()).to.throw(InvariantError, 'before its Raft snapshot is committed')
      store.discardStaging()
      expect(String(await failureOf(areas.commitStaged(0, new Uint8Array(0))))).to.include('needs an area that was')

      await world.runtime.settle(store.beginStaging())
      await areas.commitStaged(0, new Uint8Array(0))
      const failures: unknown[] = []
      world.onFailure = (error) => failures.push(error)
      store.discardStaging()
      await world.timeUntil(() => failures.length > 0)
      expect(failures[0]).to.include({ code: 'INVARIANT_VIOLATED' })
      expect(String(failures[0])).to.include('The area that holds the state must not be cleared')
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
      expect(() => store.advance(4)).to.throw(InvariantError, 'while a Raft snapshot is being installed')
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
