/** A client that starts ten times as many calls as its link to the cluster can carry, in simulated time. */
import { expect } from 'chai'
import { sized } from '../../support/thorough.js'
import { type Scene, withClient } from './uplink.js'

const value = Buffer.alloc(20_000)
const timeoutMs = 10_000
const calls: Record<string, [bytesPerMs: number, call: (scene: Scene, at: number) => Promise<unknown>]> = {
  puts: [600, ({ kv }, at) => kv.put(`key/${at % 10}`, value)],
  transactions: [
    20,
    ({ kv }, at) =>
      kv.transaction(async (tx) => tx.put(`${at}/${await tx.count({ prefix: `${at}/` })}`, 'v'.repeat(200))),
  ],
  locks: [30, async ({ locks }, at) => (await locks.acquire(`lock ${at}`, { timeoutMs })).release()],
}

describe('a backlog of writes that the cluster can serve in time', () => {
  it('loses no write to newer ones, even after an earlier timeout', () =>
    withClient(async ({ kv, uplink, cluster, timed }) => {
      uplink.bytesPerMs = 4000
      expect((await kv.put('key', value, { timeoutMs: 0 }).catch((error) => error)).code).to.equal('TIMEOUT')
      const burst = timed(Promise.all(Array.from({ length: 1780 }, () => kv.put('key', value))))
      const newer = cluster.runtime.sleep(4000).then(() => kv.put('key', 'newer'))
      const [burstMs] = await Promise.all([burst, newer])
      expect(burstMs).to.be.above(0.85 * timeoutMs)
    }, 'a'))
})

describe('ten times the load that a cluster can serve', () => {
  for (const [name, [bytesPerMs, call]] of Object.entries(calls))
    it(`leaves 80 % of the peak rate of ${name}`, () =>
      withClient(async (scene) => {
        const { runtime } = scene.cluster
        scene.uplink.bytesPerMs = bytesPerMs
        let [started, succeeded] = [0, 0]
        const closedLoop = async () => {
          while (started < 500) await call(scene, started++)
        }
        const peak = 500_000 / (await scene.timed(Promise.all(Array.from({ length: 32 }, closedLoop))))
        const pending: Promise<unknown>[] = []
        const openLoop = async (seconds: number) => {
          succeeded = 0
          for (let tenths = 0; tenths < 10 * seconds; tenths++, await runtime.sleep(100))
            for (let at = 0; at < peak; at++)
              pending.push(
                call(scene, started++).then(
                  () => succeeded++,
                  ({ code }) => expect(code).to.be.oneOf(['OVERLOADED', 'TIMEOUT', 'LOCK_TIMEOUT', 'OUTCOME_UNKNOWN']),
                ),
              )
          return succeeded / seconds
        }
        // Served in order, every call would miss its deadline after 11 s.
        await openLoop(sized(12, 20))
        const rate = await openLoop(sized(6, 20))
        await Promise.all(pending)
        expect(rate).to.be.above(0.8 * peak)
      }))
})
