/** Tests, in simulated time, how long closing waits for a disk, and what it leaves running. */
import { expect } from 'chai'
import { unlessStalled } from '../../src/base/disk-wait.js'
import type { OpenDatabase } from '../../src/engine/storage/leveldb/database.js'
import { type Node, openNode } from '../../src/index.js'
import { SimulatedRuntime } from '../../src/testing/simulated-runtime.js'
import { MemoryNetwork } from '../../src/transport/memory.js'
import { failureOf } from '../support/conditions.js'
import { memoryDatabases } from '../support/memory-database.js'
import { withWarnings } from '../support/warnings.js'

/** Opens three members. The writes of `a`, which leads every group, wait for `disk.beforeWrite`. */
async function openCluster() {
  const runtime = new SimulatedRuntime({ seed: 1 })
  const network = new MemoryNetwork({ runtime })
  const disk = { beforeWrite: async (_location: string) => {}, openDatabases: 0 }
  const healthy = memoryDatabases(runtime)
  const faulty: OpenDatabase = async (location, options) => {
    const database = await healthy(location, options)
    disk.openDatabases++
    return {
      ...database,
      batch: () => {
        const batch = database.batch()
        return { ...batch, write: (how) => disk.beforeWrite(location).then(() => batch.write(how)) }
      },
      close: async () => void disk.openDatabases--,
    }
  }
  const nodes = ['a', 'b', 'c'].map((id) => ({ id, address: id }))
  const opening = nodes.map(({ id }) =>
    openNode({
      id,
      location: id,
      runtime,
      transport: network.transport(id),
      bootstrap: { nodes },
      openDatabase: id === 'a' ? faulty : healthy,
    }),
  )
  const [a, b, c] = (await runtime.settle(Promise.all(opening))) as [Node, Node, Node]
  await runtime.advance(10_000)
  for (const { group } of a.status().groups) await runtime.settle(a.cluster.transfer(group, 'a'))
  const write = () => runtime.settle(Promise.all([...'abcdefgh'].map((key) => b.kv.put(key, 'value'))))
  await write()
  return { runtime, disk, a, b, c, write }
}

describe('closing a member', () => {
  for (const isRemoved of [false, true])
    it(`ends within 20 seconds on a hung disk and leaves no timer${isRemoved ? ', after its removal' : ''}`, async () => {
      const { runtime, disk, a, b, c, write } = await openCluster()
      const repaired = Promise.withResolvers<void>()
      disk.beforeWrite = () => repaired.promise
      await write()
      await runtime.settle(a.lock('held').acquire())
      if (isRemoved) await runtime.settle(b.cluster.remove('a'))
      await withWarnings('QUORATE_REMOVAL', async () => {
        const error = await runtime.settle(failureOf(a.close()), { maxSimulatedMs: 20_000 })
        expect(error).to.include({ code: 'DISK_STALLED' })
      })
      await write()
      await runtime.settle(Promise.all([b.close(), c.close()]))
      await runtime.advance(60_000)
      const { eventsRun } = runtime
      await runtime.advance(3600_000)
      expect(runtime.eventsRun).to.equal(eventsRun)
      expect(disk.openDatabases).to.equal(2)
      repaired.resolve()
      await runtime.advance(1000)
      expect(disk.openDatabases).to.equal(0)
    })

  it('waits for a slow disk for as long as writes complete', async () => {
    const { runtime, disk, a, write } = await openCluster()
    disk.beforeWrite = () => runtime.sleep(9000)
    await write()
    const startMs = runtime.nowMs()
    await runtime.settle(a.close())
    expect(runtime.nowMs() - startMs).to.be.above(25_000)
    expect(disk.openDatabases).to.equal(0)
  })

  it('does not mistake a pause of the process for a hung disk', async () => {
    const runtime = new SimulatedRuntime({ seed: 1 })
    const process = runtime.process('a')
    const wait = unlessStalled(runtime.sleep(65_000), {
      runtime: process,
      location: 'a',
      checkProgress: async () => false,
    })
    process.pause()
    runtime.schedule(60_000, () => process.resume())
    await runtime.settle(wait)
  })
})
