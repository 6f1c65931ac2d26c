/** Checks the locks and permits that the killed holder of a rich fixture has left. */
import { expect } from 'chai'
import { createFence } from '../../../src/lock/index.js'
import { failureOf } from '../../support/conditions.js'
import type { OpenFixture } from '../support.js'

export function checkLocks(fixture: OpenFixture): void {
  const { exclusive, shared, permits } = fixture.content.locks

  // A local store knows that the holder is gone, and the records of 0.1.0-preview hold no lock.
  if (fixture.name === 'cluster-rich' && shared && permits)
    it('keeps its holders and waiters until they are released', async () => {
      const { locks } = fixture.store
      const tokensOf = async (name: string) => (await locks.inspect(name)).holders?.map(({ token }) => `${token}`)
      expect(await tokensOf('report')).to.deep.equal([exclusive])
      expect(await tokensOf('catalog')).to.deep.equal(shared)
      expect((await locks.inspect('report')).waiters.map(({ label }) => label)).to.deep.equal(['waiter'])
      for (const name of ['report', 'catalog']) expect(await locks.tryAcquire(name), name).to.equal(null)
      await (await locks.tryAcquire('catalog', { mode: 'shared' }))!.release()

      const downloads = locks.semaphore('downloads', 3)
      await using last = await downloads.tryAcquire()
      expect([last?.held, await downloads.tryAcquire()]).to.deep.equal([true, null])
      expect(await locks.forceRelease('downloads', BigInt(permits[0]!))).to.equal(true)
      await (await downloads.tryAcquire())!.release()

      expect(await locks.forceRelease('report', BigInt(exclusive))).to.equal(true)
      const { holder } = await locks.inspect('report')
      expect(holder?.label).to.equal('waiter')
      await locks.forceRelease('report', holder!.token)
    })

  it('grants a lock with a higher token than the release did', async () => {
    const { kv, locks } = fixture.store
    await using lock = await locks.tryAcquire('report')
    expect(Number(lock?.token)).to.be.above(Number(exclusive))
    if (fixture.release !== '0.1.0-preview')
      expect(await failureOf(createFence(kv, 'report file').check(BigInt(exclusive) - 1n))).to.include({
        code: 'FENCED',
      })
  })
}
