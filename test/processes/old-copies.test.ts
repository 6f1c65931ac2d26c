/** Reverts a member of a real cluster to an old copy of its data directory, while the only up-to-date member is down. */
import { createReadStream, createWriteStream } from 'node:fs'
import { cp, rename } from 'node:fs/promises'
import { expect } from 'chai'
import { inspectFolder, openNode, recoverFromQuorumLoss, recoverToBackup, verifyBackup } from '../../src/index.js'
import { tcp } from '../../src/transport/tcp.js'
import { until } from '../support/conditions.js'
import { withWarnings } from '../support/warnings.js'
import { concurrentScenarios } from './support/scenarios.js'
import { ServedCluster, type ServedMember } from './support/served-cluster.js'

type Three = [ServedMember, ServedMember, ServedMember]

/** Leaves `b` running on a copy that has only the key `early`, and `c` without the key `late`. Only `a` has both. */
async function revert(cluster: ServedCluster): Promise<Three> {
  const [a, b, c] = cluster.members as Three
  const copy = `${b.location}-copy`
  await cluster.client.kv.put('early', 'kept')
  // A leader holds all committed entries.
  await cluster.makeLeader(b)
  await b.stop('SIGKILL')
  await cp(b.location, copy, { recursive: true })
  b.start()
  await cluster.waitUntilHealthy()
  // As a leader, b sends its stamps to c without delay.
  for (const leader of [b, c]) await cluster.makeLeader(leader)
  await c.stop('SIGTERM')
  await cluster.client.kv.put('late', 'kept')
  await Promise.all([a.stop('SIGKILL'), b.stop('SIGKILL')])
  await b.replaceDisk()
  await rename(copy, b.location)
  expect(b.log).to.not.include('old copy')
  for (const member of [b, c]) member.start()
  await until(() => b.log.includes('is an old copy: node c knew a later state'), 'b logs that it is an old copy')
  await b.waitForReadiness(503)
  return [a, b, c]
}

describe('a process on an old copy of its data directory', () => {
  const scenario = concurrentScenarios(2)

  scenario('waits for the member that has all writes, and is refilled', (stage) =>
    ServedCluster.run(stage, 3, async (cluster) => {
      const [a, b, c] = await revert(cluster)
      expect(await b.probe('live')).to.equal(200)
      await cluster.waitForStatus(({ problems }) => problems.some((problem) => /\bb\b.*old copy/.test(problem)))
      a.start()
      await cluster.waitUntilHealthy()
      await cluster.makeLeader(b)
      expect(await cluster.client.kv.count()).to.equal(2)
      expect(a.log + c.log).to.not.include('old copy')
    }),
  )

  scenario('keeps its data, from which a new cluster can be recovered', (stage) =>
    ServedCluster.run(stage, 3, async (cluster) => {
      const [, b, c] = await revert(cluster)
      await Promise.all([b.stop('SIGTERM'), c.stop('SIGKILL')])
      const { location } = b
      await withWarnings('QUORATE_RECOVERY', async (messages) => {
        for (const member of [c, b]) await inspectFolder({ location: member.location })
        expect(messages).to.have.length(1)
        expect(messages[0]).to.include(`${location} is an old copy: node c`)
      })
      const backup = `${location}-backup`
      await recoverToBackup([location], createWriteStream(backup))
      expect(await verifyBackup(createReadStream(backup))).to.include({ entries: 1 })
      expect((await recoverFromQuorumLoss({ location })).missing).to.deep.equal([])
      const node = await openNode({ location, transport: tcp({ listen: '127.0.0.1:0' }), requestTimeoutMs: 30_000 })
      try {
        expect(String((await node.kv.get('early'))?.value)).to.equal('kept')
        expect(node.status().failedReplicas).to.deep.equal([])
      } finally {
        await node.close()
      }
    }),
  )
})
