/** The guards of the indexes that a real client of the last release creates and deletes in a cluster of this build. */
import { expect } from 'chai'
import { openNode, type Store } from '../../../src/index.js'
import { tcp } from '../../../src/transport/tcp.js'
import { until } from '../../support/conditions.js'
import { withTempDirectory } from '../../support/directories.js'
import { lastRelease, releaseCommits, releasedBuild } from '../../support/released-build.js'
import { usualThreadMode } from '../../support/thread-mode.js'
import { outcomeOf } from './support.js'

const numbersOf = (kv: Store, prefix: string) => kv.view<number>(prefix).withUniqueIndex('value', (value) => value)

describe('an index of a client of the last release', () => {
  it('refuses the plain puts of this build until that client has deleted it, and lets its own pass', async function () {
    this.timeout(120_000)
    const old = await releasedBuild(this, releaseCommits[lastRelease])
    await withTempDirectory(async (location) => {
      const transport = tcp({ listen: '127.0.0.1:0' })
      await using node = await openNode({ location, transport, bootstrap: true, ...usualThreadMode })
      await node.ready()
      await using client = await old.openNode({ role: 'client', transport: old.tcp(), seeds: [transport.address] })
      await numbersOf(client.kv, 'built/').buildIndexes()
      await numbersOf(client.kv, 'written/').put('a', 1)
      for (const prefix of ['built/', 'written/']) {
        const plainPut = () => outcomeOf(node.kv.put(`${prefix}b`, '2', { ifVersion: 9 }))
        await until(async () => (await plainPut()) === 'INDEX_MISMATCH')
        await client.kv.put(`${prefix}b`, '2')
        await numbersOf(client.kv, prefix).put('c', 3)
        await numbersOf(node.kv, prefix).buildIndexes()
        expect(await numbersOf(node.kv, prefix).indexes.value.get(2)).to.include({ key: 'b' })
        await client.kv.view(prefix).destroy()
        await node.kv.put(`${prefix}b`, '2')
      }
    })
  })
})
