/** Checks that the store of a rich fixture goes on with its own work: its upgrade, its shard moves and its archive. */
import { join } from 'node:path'
import { expect } from 'chai'
import { accessOf, listingOf } from '../../../scripts/fixtures/declarations.js'
import { protocol } from '../../../src/base/protocol.js'
import { type Node, openLocal, verifyArchive } from '../../../src/index.js'
import { nextPoint } from '../../backup/archive/support.js'
import { until } from '../../support/conditions.js'
import type { OpenFixture } from '../support.js'

export function checkCluster(fixture: OpenFixture): void {
  const { moves } = fixture.content
  if (fixture.name !== 'cluster-rich') return

  it('reaches the latest protocol version', async () => {
    const node = fixture.store as Node
    await until(() => node.status().protocolVersion === protocol.latest, 'the latest protocol version', 90_000, 50)
  })

  if (moves)
    it('finishes the moves that were interrupted, and purges what they left behind', async () => {
      const { cluster, kv } = fixture.store as Node
      const { entries } = await listingOf(kv)
      for (const key of Object.values(moves)) {
        await until(async () => (await cluster.explain(key)).target === undefined, `the move of ${key}`, 90_000, 50)
        const { shard, group } = await cluster.explain(key)
        // A shard can return to a group only after that group has purged it.
        await cluster.moveShard(shard, 3 - group)
      }
      expect((await listingOf(kv)).entries).to.deep.equal(entries)
    })
}

export function checkArchiving(fixture: OpenFixture): void {
  if (fixture.content.pointsAtMs === undefined) return

  it('goes on archiving', async () => {
    const { store, directory, name, clock } = fixture
    const from = join(directory, 'archive')
    const access = accessOf(name)
    await store.kv.put('archived by this build', '')
    const at = await nextPoint(store)
    const timelines = await verifyArchive(from, access)
    expect(timelines.flatMap(({ problems }) => problems)).to.deep.equal([])
    // A local store that was copied begins a new timeline.
    expect(timelines).to.have.length(name === 'cluster-rich' ? 1 : 2)
    const cluster = timelines.find(({ periods }) =>
      periods.some(({ fromMs, toMs }) => fromMs <= at && at <= toMs),
    )!.timeline
    const restoreFrom = { from, at, cluster, ...access }
    await using restored = await openLocal({ location: join(directory, 'restored'), restoreFrom, ...clock })
    const { '~tick': _, ...entries } = (await listingOf(restored.kv)).entries
    expect(entries).to.include.keys('archived by this build', 'first write of the tail', 'last flushed write')
    expect((await listingOf(store.kv)).entries).to.include(entries)
  })
}
