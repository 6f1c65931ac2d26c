/**
 * Lab 4's generic tests: clerks work in rounds while servers are partitioned, crash and restart. These versions are
 * stricter than the lab's:
 *
 * 1. Writes apply exactly once, so the version equals the number of successful puts whatever the network does. Only
 *    with deadlines short enough to cause unknown outcomes may it be higher, by at most their number.
 * 2. Every operation of every clerk is in the history, which is checked with versions, values, revisions and failed
 *    conditions. An inconclusive check fails the test.
 * 3. With `long`, the servers are partitioned the whole time that the clerks work, not only at the end.
 */

import { expect } from 'chai'
import type { KV } from '../../../src/kv/kv.js'
import { History, recordHistory } from '../../../src/testing/history.js'
import { assertLinearizable } from '../../../src/testing/history-checker.js'
import { sized } from '../../support/thorough.js'
import type { ClusterLab } from './cluster-lab.js'
import { append, onePut, type PutCounts, read } from './kv-helpers.js'

export interface GenericOptions {
  readonly clerks: number
  /** Cuts the power of all servers between rounds. */
  readonly crash?: boolean
  /** Partitions the servers repeatedly, either at the end of each round or throughout. */
  readonly partitions?: 'late' | 'long'
  /** Uses 100 keys instead of one. */
  readonly randomKeys?: boolean
  /** The deadline of each put, short enough to cause unknown outcomes. Default: none. */
  readonly timeoutMs?: number
}

/** The lab has three rounds. Two are enough to use the state that a round of faults has left. */
const rounds = sized(2, 3)

interface RoundOptions extends GenericOptions {
  /** The duration of a round in the lab. */
  readonly labMs: number
}

/**
 * The duration of a round outside the thorough suite. A round costs in proportion to its operations, of which a clerk
 * completes ten times as many on a reliable network. Partitions throughout need time to change at least once.
 */
function shortRoundMs({ network }: ClusterLab, { clerks, partitions }: GenericOptions): number {
  const loadMs = (network === 'reliable' ? 1000 : 10_000) / clerks
  return partitions === 'long' ? Math.max(1500, loadMs) : loadMs
}

/**
 * Runs the rounds of a generic test. In each round the clerks work for a while, with the selected faults during and
 * after their work. Finally the combined history is checked.
 */
async function inRounds(
  lab: ClusterLab,
  options: RoundOptions,
  work: (kv: KV, clerk: number, round: number, isDone: () => boolean) => Promise<void>,
  afterRound: (kv: KV, round: number) => Promise<void>,
): Promise<void> {
  const { clerks, crash = false, partitions, labMs } = options
  const durationMs = sized(Math.min(labMs, shortRoundMs(lab, options)), labMs)
  const history = new History({ runtime: lab.runtime })
  for (let round = 0; round < rounds; round++) {
    const endUs = lab.world.nowUs + durationMs * 1000
    const isDone = () => lab.world.nowUs >= endUs
    let stopPartitions = partitions === 'long' ? lab.partitionRepeatedly() : null
    const run = async (clerk: number) =>
      work(recordHistory(await lab.createClient(), history, `${round}.${clerk}`), clerk, round, isDone)
    const working = Promise.all(Array.from({ length: clerks }, (_, clerk) => run(clerk)))
    if (partitions === 'late') {
      await lab.sleep(durationMs)
      stopPartitions = lab.partitionRepeatedly()
    }
    await working
    if (stopPartitions !== null) {
      if (partitions === 'late') await lab.sleep(1000)
      await stopPartitions()
      await lab.sleep(1000)
    }
    await lab.closeClients()
    if (crash) {
      lab.crashAll()
      await lab.sleep(1000)
      await lab.restartAll()
    }
    const reader = recordHistory(await lab.createClient(), history, `${round}.reader`)
    await afterRound(reader, round)
    lab.checkSizes()
    await lab.closeClients()
  }
  assertLinearizable(history.operations)
  await lab.checkSameState(history.operations.map(({ key }) => key))
  if (lab.maxRaftState !== null)
    for (const { replica } of lab.servers) expect(replica!.core.firstIndex, 'first entry of a log').to.be.above(1)
}

/** The generic test of 2025 and 2026: clerks make conditional puts with the versions that they last read. */
export async function puts(lab: ClusterLab, options: GenericOptions): Promise<void> {
  const { randomKeys = false, timeoutMs, clerks, partitions } = options
  const counts: PutCounts = { ok: 0, maybe: 0 }
  const wait = timeoutMs === undefined ? {} : { timeoutMs }
  const work = async (kv: KV, clerk: number, _round: number, isDone: () => boolean) => {
    const versions = new Map<string, number>()
    do {
      const key = randomKeys ? `k${lab.random.integer(0, 99)}` : 'k'
      versions.set(key, await onePut(kv, clerk, key, versions.get(key) ?? 0, counts, wait))
    } while (!isDone())
  }
  await inRounds(lab, { ...options, labMs: partitions === 'long' ? 5000 : 1000 }, work, async (kv) => {
    const keys = randomKeys ? Array.from({ length: 100 }, (_, number) => `k${number}`) : ['k']
    const found = await Promise.all(keys.map((key) => read(kv, key)))
    const version = found.reduce((sum, each) => sum + each.version, 0)
    if (timeoutMs === undefined) expect(counts.maybe, 'unknown outcomes').to.equal(0)
    expect(version, 'puts that took effect').to.be.within(counts.ok, counts.ok + counts.maybe)
  })
  expect(counts.ok).to.be.at.least(rounds * clerks)
}

/**
 * The lab logs only the appended element, whereas these appends log the whole value. Capping the elements per key keeps
 * the limit on the log comparable.
 */
const elementsPerKey = 10

/**
 * The generic test of 2021 to 2024: clerks append to and read their own keys. With `randomKeys` they also put and read
 * shared keys.
 */
export async function appends(lab: ClusterLab, options: GenericOptions): Promise<void> {
  const { randomKeys = false, timeoutMs, clerks } = options
  const wait = timeoutMs === undefined ? {} : { timeoutMs }
  const expected = new Map<string, string>()
  let elements = 0
  const work = async (kv: KV, clerk: number, round: number, isDone: () => boolean) => {
    let own = ''
    let left = 0
    const anyKey = () => `k${lab.random.integer(0, clerks)}`
    for (let number = 0; !isDone(); number++) {
      if (left === 0) {
        own = `own-${round}-${clerk}-${number}`
        expected.set(own, '')
        left = elementsPerKey
      }
      if (randomKeys && lab.random.chance(0.05)) await kv.put(anyKey(), `x ${clerk} ${number} y`)
      else if (lab.random.chance(0.5)) {
        const element = `x ${clerk} ${number} y`
        expect(await append(kv, own, element, wait), 'the value before the append').to.equal(expected.get(own))
        expected.set(own, expected.get(own) + element)
        elements++
        left--
      } else if (randomKeys) await kv.get(anyKey())
      else expect((await read(kv, own)).value).to.equal(expected.get(own))
    }
  }
  await inRounds(lab, { ...options, labMs: 5000 }, work, async (kv) => {
    const found = await Promise.all([...expected.keys()].map((key) => read(kv, key)))
    expect(found.map(({ value }) => value)).to.deep.equal([...expected.values()])
  })
  expect(elements).to.be.greaterThan(clerks)
}

/**
 * Speed: sequential operations of one clerk must average less than a third of the lab's heartbeat interval. An
 * implementation that waits for a tick to send or to commit fails.
 */
export async function speed(lab: ClusterLab, operation: (kv: KV, number: number) => Promise<void>): Promise<void> {
  const kv = await lab.createClient()
  await kv.get('k')
  const startUs = lab.world.nowUs
  const count = sized(100, 1000)
  for (let number = 0; number < count; number++) await operation(kv, number)
  expect((lab.world.nowUs - startUs) / 1000 / count, 'milliseconds per operation').to.be.at.most(33.3)
  expect((await kv.get('k'))?.version).to.equal(count)
}

/**
 * OnePartition: the majority makes progress and the minority does not. After the partition heals, the minority's
 * requests complete exactly once.
 */
export async function onePartition(lab: ClusterLab): Promise<void> {
  const history = new History({ runtime: lab.runtime })
  const clerk = async (name: string, to?: readonly number[]) => recordHistory(await lab.createClient(to), history, name)
  const first = await clerk('first')
  await first.put('1', '13')
  const leader = await lab.leader()
  const others = lab.servers.map((_, server) => server).filter((server) => server !== leader)
  const minority = [leader, others[0]!]
  const majority = others.slice(1)
  const [inMajority, putter, getter] = [
    await clerk('majority', majority),
    await clerk('putter', minority),
    await clerk('getter', minority),
  ]
  lab.partition(majority, minority)
  await inMajority.put('1', '14')
  expect(await read(inMajority, '1')).to.deep.equal({ value: '14', version: 2 })

  const ended = { put: false, get: false }
  const putting = putter.put('1', '15').finally(() => {
    ended.put = true
  })
  const getting = getter.get('1').finally(() => {
    ended.get = true
  })
  await lab.sleep(1000)
  expect(ended, 'in the minority').to.deep.equal({ put: false, get: false })
  expect(await read(inMajority, '1')).to.deep.equal({ value: '14', version: 2 })
  await inMajority.put('1', '16')
  expect(await read(inMajority, '1')).to.deep.equal({ value: '16', version: 3 })

  lab.connectAll()
  lab.connectClerks()
  await lab.eventually('put and get of the minority', 3000, () => ended.put && ended.get)
  // The get may see 16 or already 15, which the history check verifies.
  const { version } = await putting
  expect(version).to.equal(4)
  expect((await getting)?.version).to.be.oneOf([3, 4])
  expect(await read(first, '1')).to.deep.equal({ value: '15', version: 4 })
  assertLinearizable(history.operations)
  await lab.checkSameState(history.operations.map(({ key }) => key))
}

/** SnapshotRPC: a server that was partitioned catches up from a snapshot and then serves its data. */
export async function snapshotTransfer(lab: ClusterLab): Promise<void> {
  const kv = await lab.createClient()
  await kv.put('a', 'A')
  lab.partition([0, 1], [2])
  const inMajority = await lab.createClient([0, 1])
  for (let number = 0; number < 50; number++) await inMajority.put(`${number}`, `${number}`)
  await lab.sleep(1000)
  await inMajority.put('b', 'B')
  expect(lab.largestRaftState, 'bytes of the largest log').to.be.at.most(8 * lab.maxRaftState!)

  expect(lab.installs).to.equal(0)
  lab.partition([0, 2], [1])
  const withLate = await lab.createClient([0, 2])
  await withLate.put('c', 'C')
  await withLate.put('d', 'D')
  for (const [key, value] of Object.entries({ a: 'A', b: 'B', 1: '1', 49: '49' }))
    expect(await read(withLate, key)).to.deep.equal({ value, version: 1 })
  expect(lab.installs, 'snapshots installed').to.be.at.least(1)

  lab.connectAll()
  await kv.put('e', 'E')
  for (const [key, value] of Object.entries({ c: 'C', e: 'E', 1: '1' }))
    expect(await read(kv, key)).to.deep.equal({ value, version: 1 })
  lab.checkSizes()
  await lab.checkSameState(['a', 'b', 'c', 'd', 'e', ...Array.from({ length: 50 }, (_, number) => `${number}`)])
}

/** SnapshotSize: overwritten values take no space in the log or in a snapshot. */
export async function snapshotSize(lab: ClusterLab): Promise<void> {
  const kv = await lab.createClient()
  for (let number = 0; number < 200; number++) {
    for (const value of ['0', '1']) {
      await kv.put('x', value)
      expect((await read(kv, 'x')).value).to.equal(value)
    }
  }
  lab.checkSizes()
  for (const server of lab.servers.keys())
    expect(await lab.snapshotBytes(server), `bytes of a snapshot of server ${server}`).to.be.within(1, 500)
}
