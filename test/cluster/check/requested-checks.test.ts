/** Runs `cluster.check` on whole nodes whose replicas differ, are down, or change meanwhile. */
import { expect } from 'chai'
import { Seams } from '../../../sim/nodes/seams.js'
import { CheckMethod } from '../../../src/cluster/check/messages.js'
import { type CheckProgress, ClosedError, InvalidArgumentError } from '../../../src/index.js'
import { toMetrics } from '../../../src/status/metrics.js'
import { Channel, Messenger } from '../../../src/transport/rpc/messenger.js'
import { failureOf } from '../../support/conditions.js'
import { type SimulatedCluster, statesOf, withSimulatedCluster } from './support.js'

const seams = new Seams()

/** Holds back the next request of a method until it is released. */
function holdNext(method: string) {
  const held = { release: undefined as (() => void) | undefined, done: Promise.resolve<unknown>(null) }
  seams.replace(Messenger, 'request', (request) => {
    return function (...parameters) {
      if (parameters[1] !== method || held.release !== undefined) return request.apply(this, parameters)
      const reply = new Promise<void>((resolve) => {
        held.release = resolve
      }).then(() => request.apply(this, parameters))
      held.done = failureOf(reply)
      return reply
    }
  })
  return held
}

/** Drops the Raft messages to a node, which still responds to requests. */
function dropRaftTo(id: string): void {
  seams.replace(Messenger, 'send', (send) => {
    return function (to, channel, body) {
      if (to !== id || channel !== Channel.raft) send.call(this, to, channel, body)
    }
  })
}

/** Resolves to the largest number of replicas that were failed at the same time until `work` ended. */
async function mostFailedDuring(cluster: SimulatedCluster, work: Promise<unknown>): Promise<number> {
  let [most, isDone] = [0, false]
  void failureOf(work).then(() => (isDone = true))
  await cluster.until(() => {
    most = Math.max(most, [...cluster.nodes.values()].filter((node) => node.status().failedReplicas!.length).length)
    return isDone
  }, 40)
  return most
}

describe('cluster.check', () => {
  afterEach(() => seams.remove())

  it('finds healthy replicas equal from a client, with progress, and every member shows the result', () =>
    withSimulatedCluster(
      'abcd',
      async (cluster) => {
        const client = await cluster.openClient()
        const progress: CheckProgress[] = []
        const report = await client.cluster.check({ onProgress: (each) => progress.push(each) })
        expect(report.groups.map(({ group, outcome }) => `${group} ${outcome}`)).to.eql([
          '0 equal',
          '1 equal',
          '2 equal',
        ])
        expect(report.groups[1]!.replicas.map(({ keys }) => keys)).to.eql([1, 1, 1])
        expect(JSON.parse(JSON.stringify(report))).to.eql(report)
        const fractions = progress.map(({ fraction }) => fraction)
        expect(fractions).to.eql(fractions.toSorted())
        expect(progress.at(-1)).to.include({ fraction: 1, doneGroups: 3, totalGroups: 3 })
        const { outcome, startedAtMs, endedAtMs } = report
        const last = { outcome, startedAtMs, endedAtMs, unresolvedGroups: [], rebuilt: [] }
        for (const node of cluster.nodes.values()) expect(node.status().checks).to.deep.include({ last, running: [] })
        expect((await client.clusterStatus()).checks).to.deep.include({ last })
        expect(cluster.lines).to.include('info d: a requested check of replicas has ended: equal')
        expect(await client.kv.count()).to.equal(1)
      },
      { groups: 2, replicas: 3 },
    ))

  for (const role of ['leader', 'follower'])
    it(`rebuilds a divergent ${role}, and reports it in the status, the log and the metrics`, () =>
      withSimulatedCluster('abc', async (cluster) => {
        await cluster.node('a').cluster.transfer(1, role === 'leader' ? 'b' : 'a')
        await cluster.alter('b', 'key', 'X')
        const report = await cluster.node('b').cluster.check()
        expect([report.outcome, statesOf(report, 1)]).to.eql(['repaired', 'a equal, b odd rebuilt, c equal'])
        const { shard } = await cluster.node('a').cluster.explain('key')
        expect(report.groups[1]!.replicas[1]!.differingShards).to.eql([shard])
        expect(cluster.rebuilds).to.eql([0, 1, 0])
        const { problems, checks } = await cluster.node('c').clusterStatus()
        expect([problems, checks!.last!.rebuilt]).to.eql([[], [{ group: 1, node: 'b' }]])
        expect(cluster.lines).to.include(
          'warn c: replica check: the replica of group 1 on b differed from the majority, and has been rebuilt',
        )
        expect(toMetrics(cluster.node('b').status()).split('\n')).to.include.members([
          'quorate_check_last_outcome{outcome="repaired"} 1',
          'quorate_corruptions_found_total 1',
          'quorate_replicas_rebuilt_total 1',
        ])
        expect((await cluster.node('a').cluster.check()).outcome).to.equal('equal')
      }))

  it('waits for the rebuild of a replica that fails its checksum', () =>
    withSimulatedCluster('abc', async (cluster) => {
      await cluster.alter('c', 'key', 'X', false)
      const report = await cluster.node('a').cluster.check()
      expect([report.outcome, statesOf(report, 1)]).to.eql(['repaired', 'a equal, b equal, c corrupt rebuilt'])
    }))

  it('reports the corrupt replica of a single node, and leaves it alone', () =>
    withSimulatedCluster('a', async (cluster) => {
      await cluster.node('a').kv.put('other', 'value')
      expect((await cluster.node('a').cluster.check()).outcome).to.equal('equal')
      await cluster.alter('a', 'key', 'X', false)
      const report = await cluster.node('a').cluster.check()
      expect([report.outcome, statesOf(report, 1)]).to.eql(['inconsistent', 'a corrupt'])
      expect(`${(await cluster.node('a').kv.get('other'))!.value}`).to.equal('value')
      await cluster.node('a').ready({ timeoutMs: 0 })
      expect(cluster.node('a').status().problems.join()).to.include('no other replica has a healthy copy')
    }))

  it('only reports without `repair`, and the problem stays until a check repairs it', () =>
    withSimulatedCluster('abc', async (cluster) => {
      await cluster.alter('c', 'key', 'X')
      const report = await cluster.node('a').cluster.check({ repair: false, groups: [1, 1] })
      expect([report.outcome, report.groups.length]).to.eql(['inconsistent', 1])
      expect(statesOf(report, 1)).to.equal('a equal, b equal, c odd')
      await cluster.stop('c')
      expect((await cluster.node('a').cluster.check()).outcome).to.equal('incomplete')
      await (await cluster.start('c')).ready()
      await cluster.runtime.sleep(2000)
      expect((await cluster.node('c').clusterStatus()).problems).to.eql([
        'the data of group 1 on c differs from the majority on a, b: a check with repair rebuilds it',
      ])
      expect((await cluster.node('a').cluster.check({ groups: [1] })).outcome).to.equal('repaired')
      const { problems, checks } = await cluster.node('c').clusterStatus()
      expect([problems, checks!.last!.outcome]).to.eql([[], 'incomplete'])
    }))

  for (const [situation, ids, altered, down, states] of [
    ['three digests', 'abc', 'bc', '', 'a undecided, b undecided, c undecided'],
    ['two voters', 'ab', 'b', '', 'a undecided, b undecided'],
    ['two of four voters', 'abcd', 'cd', '', 'a undecided, b undecided, c undecided, d undecided'],
    ['a majority of those that respond', 'abcde', 'c', 'de', 'a undecided, b undecided, c undecided'],
  ] as const)
    it(`rebuilds nothing without a majority: ${situation}`, () =>
      withSimulatedCluster(ids, async (cluster) => {
        for (const id of altered) await cluster.alter(id, 'key', id)
        for (const id of down) await cluster.stop(id)
        const report = await cluster.node('a').cluster.check()
        expect(report.outcome).to.equal('inconsistent')
        expect(statesOf(report, 1)).to.equal(states + [...down].map((id) => `, ${id} unavailable`).join(''))
        for (const node of cluster.nodes.values()) {
          expect(node.status().corruption!.found).to.equal(0)
          expect(node.status().problems.join()).to.include('no majority agrees')
          expect(toMetrics(node.status())).to.include('\nquorate_check_differing_groups 1\n')
          await node.ready()
        }
        const { problems } = await cluster.node('b').clusterStatus()
        expect(problems.filter((problem) => problem.includes('no majority agrees'))).to.have.lengthOf(1)
        expect(cluster.lines.join('\n')).to.include('error b: replica check: the replicas of group 1 hold different')
      }))

  it('gets a majority when the operator copies the trusted replica to an emptied node', () =>
    withSimulatedCluster('abc', async (cluster) => {
      for (const id of 'bc') await cluster.alter(id, 'key', id)
      const { cluster: administration } = cluster.node('a')
      expect((await administration.check()).outcome).to.equal('inconsistent')
      await administration.transfer(1, 'a')
      await cluster.stop('b')
      await cluster.start('b', { location: '/simulated/empty', bootstrap: false, seeds: ['a'] })
      await cluster.node('b').ready()
      await cluster.until(() => cluster.node('b').status().groups.length === 2)
      while ((await cluster.node('a').clusterStatus()).problems.length > 1) await cluster.runtime.sleep(100)
      expect(statesOf(await administration.check(), 1)).to.equal('a equal, b equal, c odd rebuilt')
      expect((await cluster.node('a').clusterStatus()).problems).to.eql([])
    }))

  it('is incomplete, and raises no alarm, while a minority or a majority is down', () =>
    withSimulatedCluster('abc', async (cluster) => {
      for (const [id, states] of [
        ['c', 'a equal, b equal, c unavailable'],
        ['b', 'a equal, b unavailable, c unavailable'],
      ] as const) {
        await cluster.stop(id)
        const report = await cluster.node('a').cluster.check()
        expect([report.outcome, statesOf(report, 1)]).to.eql(['incomplete', states])
      }
      expect(cluster.node('a').status().checks!.differences).to.eql([])
    }))

  it('rebuilds one divergent replica of five while another is down', () =>
    withSimulatedCluster('abcde', async (cluster) => {
      await cluster.alter('d', 'key', 'X')
      await cluster.stop('e')
      const report = await cluster.node('a').cluster.check({ groups: [1] })
      expect(statesOf(report, 1)).to.equal('a equal, b equal, c equal, d odd rebuilt, e unavailable')
      expect(report.outcome).to.equal('incomplete')
    }))

  it('rebuilds two divergent replicas one at a time, and once each, under four concurrent checks', () =>
    withSimulatedCluster('abcde', async (cluster) => {
      await cluster.node('a').cluster.transfer(1, 'e')
      for (const id of 'de') await cluster.alter(id, 'key', 'X')
      cluster.writeMs = 200
      const reports = Promise.all([...'abde'].map((id) => cluster.node(id).cluster.check({ groups: [1] })))
      expect(await mostFailedDuring(cluster, reports)).to.equal(1)
      for (const { outcome } of await reports) expect(outcome).to.be.oneOf(['repaired', 'equal'])
      expect(cluster.rebuilds).to.eql([0, 0, 0, 1, 1])
      expect(cluster.node('c').status().checks!.differences).to.eql([])
    }))

  it('starts no rebuild while one is running that began after the comparison', () =>
    withSimulatedCluster('abcde', async (cluster) => {
      await cluster.alter('e', 'key', 'X')
      const held = holdNext(CheckMethod.repair)
      const first = cluster.node('a').cluster.check({ groups: [1] })
      await cluster.until(() => held.release)
      await cluster.alter('d', 'key', 'X', false)
      cluster.writeMs = 500
      const second = cluster.node('b').cluster.check({ groups: [1], repair: false })
      await cluster.until(() => cluster.node('d').status().failedReplicas!.length > 0)
      held.release!()
      expect(await mostFailedDuring(cluster, Promise.all([first, second]))).to.equal(1)
      expect(cluster.rebuilds).to.eql([0, 0, 0, 1, 1])
    }))

  it('starts no rebuild while one of the two healthy replicas cannot write', () =>
    withSimulatedCluster('abc', async (cluster) => {
      await cluster.node('a').cluster.transfer(1, 'a')
      await cluster.alter('c', 'key', 'X')
      const held = holdNext(CheckMethod.repair)
      const report = cluster.node('a').cluster.check({ groups: [1] })
      await cluster.until(() => held.release)
      cluster.hung.add('b')
      held.release!()
      await report.finally(() => cluster.hung.clear())
      expect(cluster.node('c').status().corruption).to.include({ found: 0 })
    }))

  it('starts no rebuild while the order for another one is in flight', () =>
    withSimulatedCluster('abcde', async (cluster) => {
      await cluster.node('a').cluster.transfer(1, 'a')
      await cluster.alter('e', 'key', 'X')
      const held = holdNext(CheckMethod.discard)
      const first = cluster.node('a').cluster.check({ groups: [1] })
      await cluster.until(() => held.release)
      await cluster.alter('d', 'key', 'X')
      cluster.writeMs = 200
      const second = cluster.node('b').cluster.check({ groups: [1] })
      await cluster.until(() => [...'de'].some((id) => cluster.node(id).status().failedReplicas!.length > 0))
      held.release!()
      expect(await mostFailedDuring(cluster, Promise.all([first, second]))).to.equal(1)
      expect(cluster.rebuilds).to.eql([0, 0, 0, 1, 1])
    }))

  it('starts no rebuild while a voter could still obey the former leader', () =>
    withSimulatedCluster('abcde', async (cluster) => {
      await cluster.node('a').cluster.transfer(1, 'a')
      await cluster.alter('d', 'key', 'X')
      await cluster.runtime.sleep(100)
      dropRaftTo('e')
      await cluster.node('a').cluster.transfer(1, 'b')
      const { groups } = await cluster.node('b').cluster.check({ groups: [1] })
      expect(groups[0]!.reason).to.include('not repaired: node e is not in contact with the leader')
      expect(cluster.node('d').status().corruption).to.include({ found: 0 })
    }))

  it('waits with a rebuild until a new member has caught up', () =>
    withSimulatedCluster(
      'abcd',
      async (cluster) => {
        const { cluster: administration } = cluster.node('a')
        const [leader, odd, leaving] = administration.membersOf(1) as [string, string, string]
        await administration.transfer(1, leader)
        await cluster.alter(odd, 'key', 'X')
        dropRaftTo([...'abcd'].find((id) => !administration.membersOf(1).includes(id))!)
        await cluster.node(leader).cluster.drain(leaving, { force: true })
        await cluster.until(
          () =>
            cluster
              .node(leader)
              .status()
              .groups.find(({ group }) => group === 1)!.learners[0],
        )
        const check = cluster.node(leader).cluster.check({ groups: [1] })
        await cluster.runtime.sleep(2000)
        expect(cluster.node(odd).status().corruption).to.include({ found: 0 })
        seams.remove()
        expect((await check).outcome).to.equal('repaired')
      },
      { replicas: 3 },
    ))

  for (const method of [CheckMethod.repair, CheckMethod.discard]) {
    it(`ignores a ${method} that arrives after the rebuild`, () =>
      withSimulatedCluster('abc', async (cluster) => {
        await cluster.node('a').cluster.transfer(1, 'a')
        await cluster.alter('c', 'key', 'X')
        const held = holdNext(method)
        const late = cluster.node('b').cluster.check({ groups: [1] })
        await cluster.until(() => held.release)
        expect((await cluster.node('a').cluster.check()).outcome).to.equal('repaired')
        held.release!()
        await Promise.all([late, held.done, cluster.runtime.sleep(1000)])
        expect(cluster.node('c').status().corruption).to.include({ found: 1 })
      }))

    it(`ignores a ${method} that arrives after the majority has left the group`, () =>
      withSimulatedCluster('abc', async (cluster) => {
        await cluster.node('a').cluster.transfer(1, 'a')
        await cluster.alter('c', 'key', 'X')
        const held = holdNext(method)
        const late = cluster.node('a').cluster.check({ groups: [1] })
        await cluster.until(() => held.release)
        await cluster.node('a').cluster.drain('b')
        await cluster.until(() => cluster.node('b').status().groups.length === 0)
        await cluster.runtime.sleep(500)
        held.release!()
        expect((await late).outcome).to.equal('inconsistent')
        await held.done
        expect(cluster.node('c').status().corruption).to.include({ found: 0 })
      }))
  }

  it('ignores the order of a former leader, and repeats the request to the next one', () =>
    withSimulatedCluster('abc', async (cluster) => {
      await cluster.node('a').cluster.transfer(1, 'a')
      await cluster.alter('c', 'key', 'X')
      const held = holdNext(CheckMethod.discard)
      const check = cluster.node('b').cluster.check({ groups: [1] })
      await cluster.until(() => held.release)
      await cluster.node('a').cluster.transfer(1, 'b')
      await cluster.runtime.sleep(100)
      held.release!()
      await held.done
      expect(cluster.node('c').status().corruption).to.include({ found: 0 })
      expect((await check).outcome).to.equal('repaired')
    }))

  it('raises no alarm while shards move, a group is removed and a node is replaced', () =>
    withSimulatedCluster(
      'abcd',
      async (cluster) => {
        const { cluster: administration, kv } = cluster.node('a')
        await Promise.all(Array.from({ length: 40 }, (_, at) => kv.put(`key ${at}`, 'value')))
        await Promise.all([administration.removeGroup(2), administration.drain('b')])
        while (administration.groups().length > 1 || cluster.node('b').status().groups.length > 0)
          expect((await cluster.node('c').cluster.check()).outcome).to.be.oneOf(['equal', 'incomplete'])
        expect((await administration.check()).outcome).to.equal('equal')
      },
      { groups: 2, replicas: 3 },
    ))

  it('shows a running check on the other nodes, and ends with a timeout, an abort or the node', () =>
    withSimulatedCluster('abc', async (cluster) => {
      const [client, other] = [await cluster.openClient(), cluster.node('b')]
      cluster.network.isolate('c')
      const running = () => other.status().checks!.running
      const controller = new AbortController()
      const aborted = failureOf(client.cluster.check({ signal: controller.signal }))
      await cluster.until(() => running().length > 0)
      expect(running()[0]).to.include({ node: client.id, isBackground: false, group: 0, totalGroups: 2 })
      expect(toMetrics(other.status())).to.include('\nquorate_checks_running 1\n')
      controller.abort('enough')
      expect(await aborted).to.equal('enough')
      await cluster.runtime.sleep(600)
      expect(running()).to.eql([])
      expect(await failureOf(client.cluster.check({ timeoutMs: 100 }))).to.include({ code: 'TIMEOUT' })
      await cluster.runtime.sleep(600)

      const closed = failureOf(client.cluster.check())
      await cluster.until(() => running().length > 0)
      cluster.network.isolate('client 0')
      await client.close()
      expect(await closed).to.be.instanceOf(ClosedError)
      await cluster.runtime.sleep(7000)
      expect(other.status().checks).to.deep.include({ running: [], last: null })
    }))

  it('refuses groups that do not exist', () =>
    withSimulatedCluster('a', async (cluster) => {
      for (const groups of [[], [7], [1.5], [Number.NaN]])
        expect(await failureOf(cluster.node('a').cluster.check({ groups }))).to.be.instanceOf(InvalidArgumentError)
    }))
})
