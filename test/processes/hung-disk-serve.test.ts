/** Tests that SIGTERM ends `quorate serve` whatever its disk does. */
import { expect } from 'chai'
import { until } from '../support/conditions.js'
import { thorough } from '../support/thorough.js'
import { concurrentScenarios } from './support/scenarios.js'
import { ServedCluster } from './support/served-cluster.js'

describe('SIGTERM for quorate serve', () => {
  const scenario = concurrentScenarios(3)

  for (const role of ['leader', 'follower'])
    scenario(thorough(`ends a ${role} whose disk hangs, and loses no write`, role === 'follower'), (stage) =>
      ServedCluster.run(stage, 3, (cluster) =>
        cluster.underLoad(async (load) => {
          const hung = cluster.members[0]!
          await cluster.makeLeader(role === 'leader' ? hung : cluster.members[1]!)
          hung.disk.set('hang')
          await until(() => hung.disk.hasBlocked)
          const [status] = await Promise.all([hung.stop('SIGTERM'), load.progress()])
          expect(status).to.equal('SIGKILL')
          await until(
            () => hung.log.includes('DISK_STALLED: Closing'),
            () => hung.log,
          )
          hung.disk.set('pass')
          hung.start()
          await cluster.waitUntilHealthy()
        }),
      ),
    )

  scenario('ends a node whose disk hangs while it opens', (stage) =>
    ServedCluster.run(stage, 1, async ({ members, client }) => {
      const member = members[0]!
      await client.kv.put('key', 'value')
      expect(await member.stop('SIGTERM')).to.equal(0)
      member.disk.set('hang')
      member.start()
      await until(() => member.disk.hasBlocked)
      expect([await member.probe('live'), await member.probe('ready')]).to.deep.equal([200, 503])
      expect(await member.stop('SIGTERM')).to.equal('SIGKILL')
      member.disk.set('pass')
      member.start()
      await member.waitForReadiness()
      expect(await client.kv.get('key')).to.include({ version: 1 })
    }),
  )
})
