/** Tests the schedule of the background check, on whole nodes and on its durable record. */
import { expect } from 'chai'
import { Seams } from '../../../sim/nodes/seams.js'
import { pause } from '../../../src/base/waiting.js'
import {
  decodeCheckRecord,
  duePass,
  encodeCheckRecord,
  retryDelayMs,
  withFinding,
} from '../../../src/cluster/check/check-record.js'
import { CheckMethod } from '../../../src/cluster/check/messages.js'
import { InvalidArgumentError } from '../../../src/index.js'
import { Messenger } from '../../../src/transport/rpc/messenger.js'
import { failureOf } from '../../support/conditions.js'
import { type SimulatedCluster, withSimulatedCluster } from './support.js'

const [minuteMs, hourMs] = [60_000, 3600_000]
const dayMs = 24 * hourMs

function countOf({ lines }: SimulatedCluster, id: string, event: 'started' | 'ended'): number {
  return lines.filter((line) => line.includes(` ${id}: the background check of replicas has ${event}`)).length
}

function lastOf(cluster: SimulatedCluster, id = 'a') {
  return cluster.node(id).status().checks!.last
}

/** Moves the wall clocks, and gives the nodes time to act on that. */
async function skip(cluster: SimulatedCluster, durationMs: number, waitMs = 7000): Promise<void> {
  cluster.clockOffsetMs += durationMs
  await cluster.runtime.sleep(waitMs)
}

async function restartAll(cluster: SimulatedCluster): Promise<void> {
  const ids = [...cluster.nodes.keys()]
  await Promise.all(ids.map((id) => cluster.stop(id)))
  await Promise.all(ids.map(async (id) => (await cluster.start(id)).ready()))
}

const seams = new Seams()

/** Makes every check of a group hang until it is aborted. Returns the groups whose checks have started. */
function stallGroup({ runtime }: SimulatedCluster, group: number): Set<number> {
  const started = new Set<number>()
  seams.replace(Messenger, 'request', (request) => {
    return async function (to, method, payload, options) {
      if (method === CheckMethod.view) started.add(payload[0]!)
      if (method === CheckMethod.view && payload[0] === group) await pause(runtime, hourMs, options?.signal)
      return request.call(this, to, method, payload, options)
    }
  })
  return started
}

describe('the background check', () => {
  afterEach(() => seams.remove())

  it('runs once a day across restarts and changes of leader, repairs, and writes nothing in between', () =>
    withSimulatedCluster('abc', async (cluster) => {
      await cluster.node('a').cluster.check()
      await cluster.alter('b', 'key', 'X')
      for (const id of 'bca') {
        await restartAll(cluster)
        await cluster.node('a').cluster.transfer(0, id)
        await skip(cluster, 7 * hourMs)
      }
      const logWrites = () => [...cluster.nodes.values()].map((node) => node.status().logWrites)
      const before = logWrites()
      await skip(cluster, 2 * hourMs, 20_000)
      // The one entry saves the wall clocks, which the test has moved.
      expect([countOf(cluster, 'a', 'started'), logWrites()]).to.eql([0, before.map((count) => count + 1)])

      await skip(cluster, hourMs)
      expect(lastOf(cluster)).to.deep.include({ outcome: 'repaired', rebuilt: [{ group: 1, node: 'b' }] })
      await cluster.node('a').cluster.transfer(0, 'c')
      await skip(cluster, 23 * hourMs)
      expect(countOf(cluster, 'a', 'started')).to.equal(1)
      await skip(cluster, hourMs)
      expect([countOf(cluster, 'a', 'ended'), lastOf(cluster)!.outcome]).to.eql([2, 'equal'])
    }))

  it('first runs ten minutes after the start', () =>
    withSimulatedCluster(
      'a',
      async (cluster) => {
        await cluster.until(() => lastOf(cluster), 5000)
        expect(cluster.runtime.nowMs()).to.be.within(10 * minuteMs, 11 * minuteMs)
      },
      { tuning: { heartbeatIntervalMs: 500, electionTimeoutMs: 5000 } },
    ))

  it('is off with Infinity, and refuses an interval that is too short', () =>
    withSimulatedCluster(
      'a',
      async (cluster) => {
        await cluster.node('a').cluster.check()
        await skip(cluster, 1000 * dayMs)
        expect(countOf(cluster, 'a', 'started')).to.equal(0)
        for (const checkIntervalMs of [0, -1, 999, Number.NaN])
          expect(await failureOf(cluster.start('b', { checkIntervalMs }))).to.be.instanceOf(InvalidArgumentError)
      },
      { checkIntervalMs: Number.POSITIVE_INFINITY },
    ))

  it('retries an incomplete check with backoff, without postponing the next full one', () =>
    withSimulatedCluster('abc', async (cluster) => {
      await cluster.node('a').cluster.check()
      await cluster.stop('c')
      const runsAfter = async (durationMs: number) => {
        await skip(cluster, durationMs)
        await cluster.until(() => cluster.node('a').status().checks!.running.length === 0, 200)
        return countOf(cluster, 'a', 'ended')
      }
      expect(await runsAfter(dayMs)).to.equal(1)
      expect(lastOf(cluster)).to.deep.include({ outcome: 'incomplete', unresolvedGroups: [0, 1] })
      expect([await runsAfter(4 * minuteMs), await runsAfter(minuteMs)]).to.eql([1, 2])
      expect([await runsAfter(19 * minuteMs), await runsAfter(minuteMs)]).to.eql([2, 3])
      await (await cluster.start('c')).ready()
      expect([await runsAfter(80 * minuteMs), lastOf(cluster)!.outcome]).to.eql([4, 'equal'])
      expect([await runsAfter(22 * hourMs), await runsAfter(20 * minuteMs)]).to.eql([4, 5])
    }))

  it('continues on the next leader with the group that was interrupted', () =>
    withSimulatedCluster(
      'abc',
      async (cluster) => {
        await cluster.node('a').cluster.check()
        await cluster.node('a').cluster.transfer(0, 'a')
        cluster.clockOffsetMs += dayMs
        const checked = stallGroup(cluster, 2)
        await cluster.until(() => checked.has(2))
        seams.remove()
        const afterwards = stallGroup(cluster, -1)
        await cluster.node('a').cluster.transfer(0, 'b')
        await cluster.until(() => countOf(cluster, 'a', 'ended') > 0)
        expect([[...checked], [...afterwards], lastOf(cluster)!.outcome]).to.eql([[0, 1, 2], [2, 3], 'equal'])
        expect(cluster.lines).to.include('info c: the background check of replicas has stopped early')
      },
      { groups: 3 },
    ))

  it('gives up on a group that is interrupted again and again, and checks the others', () =>
    withSimulatedCluster('a', async (cluster) => {
      await cluster.node('a').cluster.check()
      cluster.clockOffsetMs += dayMs
      stallGroup(cluster, 0)
      for (let crashes = 0; crashes < 3; crashes++) {
        await cluster.until(() => cluster.node('a').status().checks!.running[0]?.group === 0)
        await restartAll(cluster)
      }
      await cluster.until(() => countOf(cluster, 'a', 'ended') > 0, 100)
      expect(lastOf(cluster)).to.deep.include({ outcome: 'incomplete', unresolvedGroups: [0] })
    }))

  it('repairs the replica of group 0 on the node that runs the check', () =>
    withSimulatedCluster(
      'abc',
      async (cluster) => {
        await cluster.node('a').cluster.check()
        await cluster.node('a').cluster.transfer(0, 'a')
        await cluster.alter('a', 'cluster-map', 'X')
        await cluster.until(() => countOf(cluster, 'b', 'ended') > 0, 100)
        expect([cluster.rebuilds, lastOf(cluster)!.unresolvedGroups]).to.eql([[1, 0, 0], []])
      },
      { checkIntervalMs: 10_000 },
    ))

  it('is shown by a restarted member that does not hold group 0', () =>
    withSimulatedCluster(
      'abcd',
      async (cluster) => {
        const { endedAtMs } = await cluster.node('a').cluster.check()
        expect(cluster.node('a').cluster.membersOf(0)).to.not.include('d')
        await restartAll(cluster)
        await cluster.runtime.sleep(6000)
        expect(lastOf(cluster, 'd')).to.include({ endedAtMs })
      },
      { replicas: 3 },
    ))
})

describe('the record of checks', () => {
  const empty = decodeCheckRecord(undefined, 'cluster')

  it('never waits longer for a retry than for the next check', () => {
    const delays = [1, 2, 3, 6, 5000].map((failures) => retryDelayMs(failures, dayMs) / minuteMs)
    expect(delays).to.eql([5, 20, 80, 1440, 1440])
  })

  it('does not wait for a time that a wrong clock has recorded', () => {
    expect(duePass({ ...empty, intervalFromMs: 400 * dayMs }, [0], dayMs, dayMs)).to.deep.include({ pending: [0] })
  })

  it('ignores the record of the cluster from which this one was recovered', () => {
    expect(decodeCheckRecord(encodeCheckRecord({ ...empty, clusterId: 'lost', failures: 3 }), 'cluster')).to.eql(empty)
  })

  it('keeps the later of two comparisons, whichever is recorded last', () => {
    const replicas = [{ node: 'c', state: 'odd', isRebuilt: true }] as const
    const repaired = {
      check: { group: 1, outcome: 'repaired', index: 9, replicas },
      difference: null,
      atMs: 20,
    } as const
    const difference = { group: 1, sets: [['a', 'b'], ['c']], hasMajority: true }
    for (const [index, atMs] of [
      [8, 30],
      [9, 10],
    ] as const) {
      const odd = { check: { group: 1, outcome: 'inconsistent', index, replicas: [] }, difference, atMs } as const
      for (const results of [
        [odd, repaired],
        [repaired, odd],
      ])
        expect(results.reduce(withFinding, empty).findings.map((each) => each.difference)).to.eql([null])
    }
  })
})
