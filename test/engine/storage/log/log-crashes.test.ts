/**
 * Compares the Raft log store with a model, on a simulated disk that crashes and fails at any operation. The migration
 * of a legacy log runs under the same faults.
 */
import { isDeepStrictEqual } from 'node:util'
import { expect } from 'chai'
import { SimulatedDisk } from '../../../../sim/nodes/disk/disk.js'
import { downgradeLog } from '../../../../sim/nodes/disk/stored-log.js'
import { SimulatedProcess, World } from '../../../../sim/nodes/world.js'
import { openRaftLog } from '../../../../src/engine/directory/raft-log.js'
import type { GroupWork, LoadedLog, LogBase, LogStore } from '../../../../src/engine/storage/log/log-store.js'
import { putIdentity, putReplica } from '../../../../src/engine/storage/metadata/identity.js'
import type { Entry, HardState } from '../../../../src/raft/types.js'
import type { SeededRandom } from '../../../../src/testing/seeded-random.js'
import { seedRange } from '../../../support/seed.js'
import { baseAt, describeEntries, entry, work } from '../../support/log-fixture.js'

const groups = [0, 1, 2]
const location = '/node/log'

interface ModelLog {
  readonly hardState: HardState
  readonly base: LogBase
  readonly entries: readonly Entry[]
}
/** The logs by group. A string is a corruption mark. */
type Model = readonly (ModelLog | string | undefined)[]

const emptyLog: ModelLog = { hardState: { term: 0, vote: null }, base: baseAt(0, 0), entries: [] }

function loadedOf({ hardState, base, entries }: ModelLog): LoadedLog {
  const terms = entries
    .filter(({ term }, at) => term !== entries[at - 1]?.term)
    .map(({ term, index }) => ({ term, firstIndex: index }))
  const configurations = [{ index: base.index, configuration: base.configuration }]
  return { hardState, terms, lastIndex: base.index + entries.length, base, configurations }
}

function describeModel(model: Model): unknown[] {
  return model.map((log) => (typeof log === 'object' ? [loadedOf(log), describeEntries(log.entries)] : log))
}

async function describeStore(store: LogStore): Promise<unknown[]> {
  const found = []
  for (const group of groups) {
    const log = store.corruption(group) ?? (await store.load(group))
    found.push(
      typeof log === 'object' ? [log, describeEntries(await store.read(group, log.base.index + 1, 1e9, 1e9))] : log,
    )
  }
  return found
}

/** Returns random work for a log, and the log afterwards. */
function nextWork(random: SeededRandom, group: number, log: ModelLog): [GroupWork, ModelLog] {
  let { hardState, base, entries } = log
  const kind = random.pick(['append', 'append', 'append', 'append', 'vote', 'truncate', 'compact', 'keep', 'reset'])
  const cut = random.integer(0, entries.length)
  if (kind !== 'append' || hardState.term === 0)
    hardState = { term: hardState.term + 1, vote: random.pick(['a', null]) }
  if (kind === 'truncate') entries = entries.slice(0, cut)
  // Group 0 hardly ever gives up entries, so they have to be copied forward.
  const moves = ['compact', 'keep', 'reset'].includes(kind) && (group > 0 || random.chance(0.1))
  if (moves && kind === 'reset') [base, entries] = [baseAt(base.index + cut + 1, hardState.term), []]
  else if (moves && cut > 0) [base, entries] = [baseAt(base.index + cut, entries[cut - 1]!.term), entries.slice(cut)]
  const added = Array.from({ length: random.integer(kind === 'truncate' ? 1 : 0, 3) }, (_, at) =>
    entry(
      base.index + entries.length + at + 1,
      hardState.term,
      `${random.uint32()}`.repeat(random.pick([1, 1, 1, 40, 400])),
    ),
  )
  const reset = base !== log.base && kind !== 'compact' ? { ...base, keepsLater: kind === 'keep' } : null
  const persisted = work(added, { hardState: hardState === log.hardState ? null : hardState, reset })
  return [
    { group, work: persisted, compactTo: kind === 'compact' ? base : undefined },
    { hardState, base, entries: [...entries, ...added] },
  ]
}

async function simulate(seed: number, counts: Record<string, number>): Promise<void> {
  const world = new World(seed)
  const random = world.stream('test')
  const count = (name: string) => {
    counts[name] = (counts[name] ?? 0) + 1
  }
  let process: SimulatedProcess
  let operationsLeft = Number.POSITIVE_INFINITY
  const crash = (power: boolean) => {
    process.kill()
    disk.crash(power)
  }
  const segmentBytes = random.pick([16384, 32768, 65536])
  const disk = new SimulatedDisk(
    world,
    'node',
    { syncMeanUs: 100, writeMeanUs: 20, readMeanUs: 50, rotateBytes: 1000, compactMeanUs: 500, segmentBytes },
    {
      onDurable: () => {},
      onOverlap: () => {},
      count,
      onOperation: () => {
        if (--operationsLeft !== 0) return
        if (random.chance(0.2)) disk.failNext = 'disk-full'
        else crash(random.chance(0.6))
      },
    },
  )
  /** What is acknowledged, and what the disk holds instead if the write in flight turns out to be complete. */
  let acknowledged: Model = groups.map(() => undefined)
  let inFlight = acknowledged

  const step = async (store: LogStore): Promise<void> => {
    const group = random.pick(groups)
    const log = acknowledged[group]
    if (log === undefined) {
      inFlight = acknowledged.with(group, emptyLog)
      await store.create(group, emptyLog.base)
    } else if (random.chance(typeof log === 'string' ? 0.1 : 0.01)) {
      inFlight = acknowledged.with(group, undefined)
      await store.remove(group)
    } else if (random.chance(0.005)) {
      inFlight = acknowledged.with(group, 'a reason')
      await store.markCorrupt(group, 'a reason')
    } else {
      const works: GroupWork[] = []
      inFlight = acknowledged.map((each, at) => {
        if (typeof each !== 'object' || (at !== group && random.chance(0.7))) return each
        const [next, after] = nextWork(random, at, each)
        works.push(next)
        return after
      })
      await store.write(works)
    }
    acknowledged = inFlight
    if (random.chance(0.1)) expect(await describeStore(store)).to.deep.equal(describeModel(acknowledged))
  }

  const run = async (isFirst: boolean): Promise<void> => {
    const database = await disk.opener(process)(location, { cacheBytes: 0, writeBufferBytes: 0 })
    const store = await openRaftLog({ database, location, isOnDisk: false })
    if (isFirst) {
      const batch = database.batch()
      putIdentity(batch, { nodeId: 'a', clusterId: 'c', originId: 'c', directoryId: 0 })
      for (const group of groups)
        putReplica(batch, { group, incarnation: 0, initialMembers: [], isPendingDeletion: false })
      await batch.write({ sync: true })
      return
    }
    const found = await describeStore(store)
    if (isDeepStrictEqual(found, describeModel(inFlight))) acknowledged = inFlight
    expect(found).to.deep.equal(describeModel(acknowledged))
    inFlight = acknowledged
    for (let steps = random.pick([0, 5, 80]); steps > 0; steps--) await step(store)
    if (random.chance(0.5)) await store.close()
  }

  for (let incarnation = 0; incarnation < 40; incarnation++) {
    const current = new SimulatedProcess(world, 'node', incarnation, 1)
    process = current
    operationsLeft = incarnation === 0 ? Number.POSITIVE_INFINITY : random.integer(1, random.pick([10, 40, 300]))
    let hasEnded = false
    void run(incarnation === 0)
      .catch((error: Error) => {
        if (disk.failed && /no space left/.test(error.message)) return
        world.fail(new Error(`Seed ${seed}, incarnation ${incarnation}: ${error.message}`, { cause: error }))
      })
      .then(() => {
        hasEnded = true
      })
    expect(await world.runUntil(() => hasEnded || !current.alive, 60e6), `seed ${seed} hangs`).to.equal(true)
    const power = random.chance(0.5)
    crash(power)
    disk.clearFaults()
    if (power && random.chance(0.3) && downgradeLog(disk, location)) count('downgraded')
  }
}

describe('LogStore on a disk that crashes', () => {
  it('hazard d1, d2, d3, D1.3, D1.7, D2.12, D2.16, D8: keeps every acknowledged write, and the one in flight whole or not at all', async () => {
    const counts: Record<string, number> = {}
    for (const seed of seedRange(25)) await simulate(seed, counts)
    expect(counts).to.include.keys('log-write-kept', 'log-write-torn', 'disk-full', 'downgraded')
  })
})
