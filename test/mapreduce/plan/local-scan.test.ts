/** Tests that map tasks scan local replicas, and never miss a write that preceded the scan. */
import { join } from 'node:path'
import { expect } from 'chai'
import { UnavailableError } from '../../../src/base/errors.js'
import { openNode } from '../../../src/index.js'
import type { KeyValue, KV, ScanOptions } from '../../../src/kv/kv.js'
import { scanLocalReplicas } from '../../../src/mapreduce/plan/local-scan.js'
import { MemoryNetwork } from '../../../src/transport/memory.js'
import { until } from '../../support/conditions.js'
import { withTempDirectory } from '../../support/directories.js'
import { newSeed } from '../../support/seed.js'
import { quickTimers } from '../../support/timers.js'

const { signal } = new AbortController()

async function keysOf(kv: KV): Promise<string[]> {
  const keys: string[] = []
  for await (const { key } of scanLocalReplicas(kv, { gte: 'k' }, signal)) keys.push(Buffer.from(key).toString())
  return keys
}

describe('the scans of map tasks', () => {
  const timeout = new UnavailableError('no answer', 'TIMEOUT')
  const written = Array.from({ length: 9 }, (_, at) => `k${at + 1}`)

  /**
   * A fake store with nine writes, one for each key. For each page, `localPages` gives the local replica's group and
   * the number of writes that it has applied.
   */
  function storeOf(localPages: { applied: number; group?: number; error?: Error }[]): { kv: KV; requested: string[] } {
    const requested: string[] = []
    async function* scan({ gt, limit = 9, consistency = 'linearizable', onPosition }: ScanOptions) {
      requested.push(consistency)
      let last = gt === undefined ? '' : Buffer.from(gt as Uint8Array).toString()
      for (let left = limit; left > 0;) {
        const { applied, group = 1, error } = (consistency === 'stale' && localPages.shift()) || { applied: 9 }
        if (error !== undefined) throw error
        onPosition?.({ group, index: applied })
        const page = written.slice(0, applied).filter((key) => key > last)
        for (const key of page.slice(0, Math.min(left, 2))) {
          yield { key: Buffer.from(key), value: Buffer.from('v'), version: 1, revision: 1 } satisfies KeyValue
          last = key
        }
        if (page.length <= 2) return
        left -= 2
      }
    }
    return { kv: { scan } as unknown as KV, requested }
  }

  for (const [what, localPages, expected] of [
    ['is up to date', [], ['linearizable', 'stale']],
    ['is behind at first', [{ applied: 0 }, { applied: 5 }], ['linearizable', 'stale', 'stale', 'stale']],
    ['falls behind', [{ applied: 9 }, { applied: 9 }, { applied: 3 }], ['linearizable', 'stale', 'stale']],
    ['stops responding', [{ applied: 9 }, { applied: 9, error: timeout }], ['linearizable', 'stale', 'linearizable']],
    ['belongs to another group', Array(100).fill({ applied: 99, group: 2 }), undefined],
    ['stays behind', Array(100).fill({ applied: 8 }), undefined],
  ] as const) {
    it(`return every key once, in order, when the replica ${what}`, async () => {
      const { kv, requested } = storeOf([...localPages])
      expect(await keysOf(kv)).to.deep.equal(written)
      if (expected !== undefined) expect(requested).to.deep.equal(expected)
      else expect(requested.at(-1)).to.equal('linearizable')
    })
  }

  it('read from the local replica if there is one, and miss no key while shards move', () =>
    withTempDirectory(async (directory) => {
      const network = new MemoryNetwork({ seed: newSeed() })
      const ids = ['a', 'b', 'c']
      const bootstrap = { nodes: ids.map((id) => ({ id, address: id })), groups: 2 }
      const nodes = await Promise.all(
        ids.map((id) =>
          openNode({
            id,
            location: join(directory, id),
            bootstrap,
            tuning: quickTimers,
            transport: network.transport(id),
          }),
        ),
      )
      try {
        const [first] = nodes
        const keys = Array.from({ length: 400 }, (_, at) => `k${at + 100}`)
        await Promise.all(keys.map((key) => first!.kv.put(key, Buffer.alloc(10_000))))
        const countOf = async (kv: KV): Promise<number> => {
          let count = 0
          for await (const _ of kv.scan({ consistency: 'stale' })) count++
          return count
        }
        for (const { kv } of nodes) await until(async () => (await countOf(kv)) === keys.length)
        const before = network.counters.sentBytes
        for (const { kv } of nodes) expect(await keysOf(kv)).to.deep.equal(keys)
        expect(network.counters.sentBytes - before, 'bytes between nodes').to.be.lessThan(1_000_000)
        let isMoving = true
        const { cluster } = first!
        const moving = (async () => {
          for (const group of [2, 1]) for (const shard of [0, 1]) await cluster.moveShard(shard, group)
        })().finally(() => {
          isMoving = false
        })
        const scanning = nodes.map(async ({ kv }) => {
          while (isMoving) expect(await keysOf(kv), 'while shards move').to.deep.equal(keys)
        })
        await Promise.all([moving, ...scanning])
      } finally {
        await Promise.all(nodes.map((node) => node.close()))
      }
    }))
})
