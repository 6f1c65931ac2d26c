/** Tests what the probes, the status and the safety checks of real clusters say about hung and slow disks. */
import { expect } from 'chai'
import { failureOf } from '../support/conditions.js'
import { thorough } from '../support/thorough.js'
import { concurrentScenarios } from './support/scenarios.js'
import { ServedCluster, type ServedMember } from './support/served-cluster.js'

type Three = [ServedMember, ServedMember, ServedMember]

const stallWarning = /disk has completed no write/

/** Hangs the disk of `a`, and checks that the member counts for nothing until the disk responds again. */
async function hangAndRecover(cluster: ServedCluster, role: string, whileHung?: () => Promise<void>): Promise<void> {
  const [a, b] = cluster.members as Three
  const administration = cluster.client.cluster
  await cluster.makeLeader(role === 'leader' ? a : b)
  a.disk.set('hang')
  await a.waitForReadiness(503)
  await cluster.waitForStatus(
    ({ problems, groups, nodes }) =>
      nodes.every(({ status }) => status !== null) &&
      problems.some((problem) => /\ba\b.*disk|disk.*\ba\b/.test(problem)) &&
      groups.every(({ leader, responding }) => leader !== 'a' && responding?.toSorted().join() === 'b,c'),
  )
  expect([await a.probe('live'), await a.probe('metrics'), await a.probe('ready')]).to.deep.equal([200, 200, 503])
  await b.waitForReadiness()
  expect(await administration.checkStop('b')).to.include({ isSafe: false })
  expect(await administration.checkStop('a', { wait: true })).to.include({ isSafe: true })
  expect(await failureOf(administration.remove('b'))).to.include({ code: 'QUORUM_AT_RISK' })
  expect(await failureOf(administration.drain('b'))).to.include({ code: 'QUORUM_AT_RISK' })
  await whileHung?.()
  a.disk.set('pass')
  expect(await administration.checkStop('b', { wait: true })).to.include({ isSafe: true })
  await b.stop('SIGKILL')
}

describe('a cluster of three processes', () => {
  const scenario = concurrentScenarios(4)

  for (const role of ['leader', 'follower']) {
    scenario(thorough(`does not count on a busy ${role} while its disk hangs`, role === 'follower'), (stage) =>
      ServedCluster.run(stage, 3, (cluster) =>
        cluster.underLoad((load) => hangAndRecover(cluster, role, () => load.progress())),
      ),
    )

    scenario(thorough(`does not count on an idle ${role} while its disk hangs`, role === 'leader'), (stage) =>
      ServedCluster.run(stage, 3, async (cluster) => {
        await hangAndRecover(cluster, role)
        await cluster.underLoad(async () => {})
      }),
    )
  }

  scenario('keeps serving, and reports no stall, while syncs take 0.3 to 2 seconds', (stage) =>
    ServedCluster.run(stage, 3, (cluster) =>
      cluster.underLoad(async (load) => {
        const { members } = cluster
        for (const { id, disk } of members) disk.set('slow', { delayMs: id === 'a' ? 2000 : 300 })
        await load.progress(5)
        for (const member of members) await member.waitForReadiness()
        for (const { disk } of members) disk.set('slow', { delayMs: 2000 })
        await load.progress()
        for (const member of members) await member.waitForReadiness()
        for (const { disk } of members) disk.set('pass')
        await cluster.waitUntilHealthy()
        for (const { log } of members) expect(log).not.to.match(stallWarning)
      }),
    ),
  )

  scenario('stays live through a stall of all disks, and recovers by itself', (stage) =>
    ServedCluster.run(stage, 3, (cluster) =>
      cluster.underLoad(async () => {
        const { members } = cluster
        for (const { disk } of members) disk.set('hang')
        await cluster.waitForStatus(() => members.every(({ log }) => stallWarning.test(log)))
        for (const member of members)
          expect([await member.probe('live'), await member.probe('ready')]).to.deep.equal([200, 503])
        for (const { disk } of members) disk.set('pass')
        await cluster.waitUntilHealthy()
      }),
    ),
  )
})
