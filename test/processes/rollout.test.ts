/** Tests that a rollout of real processes that waits only for `/ready` never loses the majority of a group. */
import { randomBytes } from 'node:crypto'
import { expect } from 'chai'
import { sized, thorough } from '../support/thorough.js'
import { concurrentScenarios } from './support/scenarios.js'
import { ServedCluster } from './support/served-cluster.js'

const keys = Array.from({ length: 100 }, (_, at) => `stored/${at}`)
/** Enough data that copying it takes longer than starting a process. */
const largeBytes = 200_000

describe('a rollout that waits only for /ready', () => {
  const scenario = concurrentScenarios(2)

  for (const size of [3, 5])
    for (const disks of ['keeps', 'replaces'])
      scenario(
        thorough(`${disks} the disks of ${size} members, and every group can always commit`, size === 5),
        (stage) =>
          ServedCluster.run(stage, size, async (cluster) => {
            const { kv } = cluster.client
            // Only a replaced disk has to be copied.
            const value = randomBytes(disks === 'replaces' ? largeBytes : sized(1000, largeBytes))
            for (const key of keys) await kv.put(key, value)
            await cluster.underLoad(async (load) => {
              for (const member of cluster.members) {
                // A kill leaves the previous member no time to finish what it should have finished before it was ready.
                if (disks === 'replaces') await member.stop('SIGKILL').then(() => member.replaceDisk())
                else expect(await member.stop('SIGTERM')).to.equal(0)
                await Promise.all([load.progress(), ...keys.map((key) => kv.put(`${key}/stopped`, member.id))])
                await cluster.waitForStatus(({ groups }) =>
                  groups.every(({ leader }) => leader !== null && leader !== member.id),
                )
                member.start()
                await member.waitForReadiness()
              }
            })
            await cluster.waitUntilHealthy()
            for (const key of keys) expect(value.equals((await kv.get(key))!.value), key).to.equal(true)
          }),
      )

  scenario('follows a cold start of a bare majority, and one with a replaced disk', (stage) =>
    ServedCluster.run(stage, 3, (cluster) =>
      cluster.underLoad(async (load) => {
        const { members } = cluster
        const majority = members.slice(1)
        await Promise.all(members.map((member) => member.stop('SIGKILL')))
        for (const member of majority) member.start()
        for (const member of majority) await member.waitForReadiness()
        await load.progress()
        await Promise.all(majority.map((member) => member.stop('SIGKILL')))
        await members[0]!.replaceDisk()
        for (const member of members) member.start()
        await cluster.waitUntilHealthy()
      }),
    ),
  )
})
