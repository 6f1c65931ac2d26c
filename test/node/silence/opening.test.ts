/** Tests what a process can do if it reaches only one member, and its packets to all others are dropped silently. */
import { PassThrough } from 'node:stream'
import { expect } from 'chai'
import type { Node } from '../../../src/index.js'
import { firstSeed } from '../../support/seed.js'
import { SilentCluster } from './support.js'

const reachableMembers: Record<string, (cluster: SilentCluster) => string> = {
  'the leader': ({ leader }) => leader,
  'a follower': ({ followers }) => followers[0]!,
  'a member without replicas': () => 'drained',
}

/** Each returns a function that opens the node. The reachable member is the last seed. */
const processes: Record<string, (cluster: SilentCluster, reachable: string) => Promise<() => Promise<Node>>> = {
  'a client': async (cluster, reachable) => () => cluster.openClient('new', cluster.reachOnly('new', reachable)),
  'a joining member': async (cluster, reachable) => () =>
    cluster.openMember('new', { seeds: cluster.reachOnly('new', reachable) }),
  async 'a restarting member'(cluster, reachable) {
    const id = cluster.followers[1]!
    await cluster.nodes.get(id)!.close()
    return () => cluster.openMember(id, { seeds: cluster.reachOnly(id, reachable) })
  },
}

describe('a process that reaches only one member', () => {
  for (const [name, prepare] of Object.entries(processes))
    for (const [member, choose] of Object.entries(reachableMembers))
      it(`opens, serves and closes promptly: ${name} that reaches ${member}`, () =>
        SilentCluster.run(firstSeed, async (cluster) => {
          const opening = (await prepare(cluster, choose(cluster)))()
          expect(await cluster.durationOf(opening), 'openNode').to.be.at.most(400)
          const node = await opening
          const ready = node.ready({ timeoutMs: 3000 })
          // A replica that its leader cannot reach is not replicating, and a rolling restart must not continue.
          if (name === 'a restarting member' && member !== 'the leader') {
            expect(await cluster.durationOf(node.kv.put('key', 'value')), 'put').to.be.at.most(1500)
            expect(await ready.catch(String)).to.contain('group 1 has no leader')
          } else {
            // A restart takes up to a second without any fault, and so does a health poll that no replica answers.
            const isSlower = name === 'a restarting member' || member === 'a member without replicas'
            expect(await cluster.durationOf(ready), 'ready').to.be.at.most(isSlower ? 1500 : 1000)
          }
          expect(await cluster.durationOf(node.locks.acquire('lock')), 'acquire').to.be.at.most(1500)
          expect(await cluster.durationOf(node.close()), 'close').to.be.at.most(300)
        }))

  it('is not ready if that member cannot reach the others either, and is ready soon after healing', () =>
    SilentCluster.run(firstSeed, async (cluster) => {
      const node = await cluster.openClient('new')
      cluster.reachOnly('new', 'drained')
      cluster.reachOnly('drained', 'new')
      expect(await node.ready({ timeoutMs: 10_000 }).catch(String)).to.contain('none of the data groups has a leader')
      cluster.network.heal()
      expect(await cluster.durationOf(node.ready())).to.be.at.most(1500)
    }))

  it('can change the cluster map, and learns why other administration fails', () =>
    SilentCluster.run(firstSeed, async (cluster) => {
      const [reachable, silent] = cluster.followers as [string, string]
      const { cluster: admin } = await cluster.openClient('new', cluster.reachOnly('new', reachable))
      await admin.moveShard(0, 2)
      for (const [call, code, text] of [
        [() => admin.backup(new PassThrough().resume()), 'TIMEOUT', 'No leader of group 1 was reached directly'],
        [() => admin.explain('key'), 'TIMEOUT', "No leader of the key's group was reached directly"],
        [() => admin.transfer(1, reachable), 'TIMEOUT', 'needs a direct connection to its leader'],
        [() => admin.remove(silent), 'QUORUM_AT_RISK', 'are unreachable'],
      ] as const)
        expect(await call().catch((error: unknown) => error))
          .to.include({ code })
          .and.to.have.property('message')
          .that.contains(text)
      expect(await admin.check()).to.include({ outcome: 'incomplete' })
    }))
})
