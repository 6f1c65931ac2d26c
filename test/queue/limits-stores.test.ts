/** Tests the limits of a whole queue on the manual clock of a store in memory, and on a real cluster. */
import { join } from 'node:path'
import { expect } from 'chai'
import { openNode } from '../../src/index.js'
import { Queue } from '../../src/queue/index.js'
import { openMemory } from '../../src/testing/index.js'
import { MemoryNetwork } from '../../src/transport/memory.js'
import { until } from '../support/conditions.js'
import { withTempDirectory } from '../support/directories.js'

const dayMs = 86_400_000

describe('the limits of a queue in memory', () => {
  it('pause and resume a worker of another connection while time stands still', async () => {
    await using store = await openMemory()
    const queue = new Queue<string>(store.kv, 'work')
    const done: string[] = []
    await using _worker = new Queue<string>(store.connect().kv, 'work').work(({ data }) => void done.push(data))
    await queue.result(await queue.add('first', { id: 'first' }))
    await queue.configure({ paused: true })
    await queue.add('second', { id: 'second' })
    await store.advance(0)
    expect(done).to.deep.equal(['first'])
    await queue.configure({ paused: false })
    await queue.result('second')
  })

  it('pass permits between workers while time stands still', async () => {
    await using store = await openMemory()
    const queue = new Queue<number>(store.kv, 'work')
    await queue.configure({ concurrency: 3 })
    const finishers: (() => void)[] = []
    const work = () =>
      new Queue<number>(store.connect().kv, 'work').work(() => new Promise<void>((end) => finishers.push(end)), {
        concurrency: 2,
      })
    await using _first = work()
    await using _second = work()
    for (let job = 0; job < 10; job++) await queue.add(job)
    for (let left = 10; left > 0; left--) {
      await store.advance(0)
      expect(finishers).to.have.length(Math.min(left, 3))
      finishers.splice(left % finishers.length, 1)[0]!()
    }
  })

  it('poll nothing while a worker waits for days', async () => {
    await using store = await openMemory()
    const { kv } = store
    const queue = new Queue<number>(kv, 'work')
    await queue.configure({ concurrency: 1, rate: { max: 1, perMs: dayMs } })
    for (let job = 0; job < 20; job++) await queue.add(job)
    let [starts, reads] = [0, 0]
    const get = kv.get.bind(kv)
    kv.get = (key, options) => {
      reads++
      return get(key, options)
    }
    await using _worker = queue.work(() => void starts++)
    await store.advance(6.5 * dayMs)
    await queue.configure({ paused: true })
    await store.advance(7 * dayMs)
    expect(starts).to.equal(7)
    expect(reads).to.be.below(300)
  })
})

describe('the limits of a queue in a cluster', () => {
  it('hold for workers on all nodes, also when a node fails', () =>
    withTempDirectory(async (directory) => {
      const network = new MemoryNetwork()
      const list = [...'abc'].map((id) => ({ id, address: id }))
      const bootstrap = { nodes: list, groups: 2 }
      const nodes = await Promise.all(
        list.map(({ id }) =>
          openNode({ id, location: join(directory, id), transport: network.transport(id), bootstrap }),
        ),
      )
      try {
        await Promise.all(nodes.map((node) => node.ready()))
        let leader: string | null | undefined
        await until(async () => {
          leader = (await nodes[0]!.cluster.explain('{work}')).leader
          return Boolean(leader)
        })
        const queue = new Queue<number>(nodes.find(({ id }) => id !== leader)!.kv, 'work')
        await queue.configure({ paused: true, concurrency: 2, rate: { max: 200, perMs: 1000 } })
        await Promise.all(Array.from({ length: 40 }, (_, job) => queue.add(job)))
        const [running, done] = [new Set<AbortSignal>(), new Set<number>()]
        let peak = 0
        const workers = nodes.map(({ kv }) =>
          new Queue<number>(kv, 'work', { leaseMs: 3000 }).work(
            async ({ data }, { signal }) => {
              peak = Math.max(peak, [...running.add(signal)].filter(({ aborted }) => !aborted).length)
              // A handler lasts until it has company, so that the limit is reached.
              await until(() => peak >= 2)
              await kv.get('anything').catch(() => {})
              running.delete(signal)
              done.add(data)
            },
            { concurrency: 4, onError() {} },
          ),
        )
        await queue.configure({ paused: false })
        await until(() => done.size >= 10)
        network.crash(leader!)
        await until(() => done.size === 40)
        await Promise.all(workers.map((worker) => worker.close({ timeoutMs: 0 })))
        expect(peak).to.equal(2)
      } finally {
        await Promise.all(nodes.map((node) => node.close()))
      }
    }))
})
