/** Wrong arguments of public functions are told as InvalidArgumentError, never as a TypeError from somewhere within. */
import { expect } from 'chai'
import {
  createLocks,
  defineJob,
  fromFiles,
  fromItems,
  fromKv,
  InvalidArgumentError,
  openLocal,
  openNode,
  openOutput,
  toArray,
  toFolder,
  toKv,
} from '../../../src/index.js'
import { QuorateLevel } from '../../../src/level/index.js'
import { MemoryNetwork } from '../../../src/transport/memory.js'
import { tcp } from '../../../src/transport/tcp.js'
import { withFolder } from '../../support/directories.js'

/** What callers hand over by mistake. */
const wrongValues: readonly unknown[] = [
  undefined,
  null,
  7,
  Number.NaN,
  7n,
  true,
  Symbol('a symbol'),
  () => {},
  {},
  [],
  Object.create(null),
  new Date(0),
  new Map(),
]

async function outcomeOf(run: () => unknown): Promise<string> {
  try {
    await run()
    return 'taken'
  } catch (error) {
    return error instanceof InvalidArgumentError ? 'refused' : String(error)
  }
}

describe('wrong arguments', () => {
  it('are refused by every call of an open store', () =>
    withFolder(async (location) => {
      const store = await openLocal({ location })
      const { kv, locks } = store
      // biome-ignore lint/suspicious/noExplicitAny: whatever is wrong
      const calls: Record<string, (wrong: any) => unknown> = {
        'get key': (wrong) => kv.get(wrong),
        'getMany keys': (wrong) => kv.getMany(wrong?.length === 0 ? 7 : wrong),
        'getMany key': (wrong) => kv.getMany([wrong]),
        'ttlMs key': (wrong) => kv.ttlMs(wrong),
        'put key': (wrong) => kv.put(wrong, 'value'),
        'put value': (wrong) => kv.put('key', wrong),
        'put fence': (wrong) => kv.put('key', 'value', { fence: wrong ?? null }),
        'put fence key': (wrong) => kv.put('key', 'value', { fence: { key: wrong, revision: 1 } }),
        'put lease': (wrong) => kv.put('key', 'value', { lease: wrong ?? null }),
        'delete key': (wrong) => kv.delete(wrong),
        'increment key': (wrong) => kv.increment(wrong),
        'getOrPut key': (wrong) => kv.getOrPut(wrong, 'value'),
        'update key': (wrong) => kv.update(wrong, () => 'value'),
        'update change': (wrong) => kv.update('key', typeof wrong === 'function' ? undefined : wrong),
        'updateMany keys': (wrong) => kv.updateMany(wrong?.length === 0 ? 7 : wrong, () => []),
        'updateMany change': (wrong) => kv.updateMany(['key'], typeof wrong === 'function' ? undefined : wrong),
        'touch key': (wrong) => kv.touch(wrong),
        'clear options': (wrong) => kv.clear(wrong),
        'clear bound': (wrong) => kv.clear({ prefix: wrong }),
        'view prefix': (wrong) => kv.view(wrong),
        'view values': (wrong) => kv.view('prefix', wrong ?? null),
        'view key': (wrong) => kv.view('prefix').get(wrong),
        'view text': (wrong) => kv.view('prefix', 'text').put('key', wrong),
        'txn request': (wrong) => kv.txn(wrong),
        'txn condition': (wrong) => kv.txn({ if: [wrong], then: [{ get: 'key' }] }),
        'txn operation': (wrong) => kv.txn({ then: [wrong] }),
        'batch operations': (wrong) => kv.batch(wrong?.length === 0 ? 7 : wrong),
        'batch operation': (wrong) => kv.batch([wrong]),
        'scan bound': (wrong) => kv.count({ gte: wrong ?? null }),
        'watch key': (wrong) => kv.watch({ key: wrong ?? null }),
        'lease options': (wrong) => kv.lease(wrong),
        'lock name': (wrong) => locks.lock(wrong),
        'acquire name': (wrong) => locks.acquire(wrong),
        'inspect name': (wrong) => locks.inspect(wrong),
        'withLock callback': (wrong) => locks.withLock('lock', {}, typeof wrong === 'function' ? undefined : wrong),
        'run callback': (wrong) => locks.lock('lock').run(typeof wrong === 'function' ? undefined : wrong),
        mapReduce: (wrong) => store.mapReduce(wrong),
        'mapReduce input': (wrong) => store.mapReduce({ job: 'job', input: wrong, output: toArray() }),
        'mapReduce output': (wrong) => store.mapReduce({ job: 'job', input: fromKv({ prefix: 'a' }), output: wrong }),
        'openOutput store': (wrong) => openOutput(wrong, 'prefix'),
        'openOutput prefix': (wrong) => openOutput(kv, wrong),
        createLocks: (wrong) => createLocks(wrong),
        QuorateLevel: (wrong) => new QuorateLevel(wrong),
        openNode: (wrong) => openNode(wrong),
        'openNode transport': (wrong) => openNode({ location: 'never made', transport: wrong }),
        'openNode location': (wrong) => openNode({ location: wrong, transport: new MemoryNetwork().transport('a') }),
        'openNode seeds': (wrong) =>
          openNode({ role: 'client', seeds: wrong, transport: new MemoryNetwork().transport('a') }),
        'openNode seed': (wrong) =>
          openNode({ role: 'client', seeds: [wrong], transport: new MemoryNetwork().transport('a') }),
        'openNode nodes': (wrong) =>
          openNode({
            location: 'never made',
            id: 'a',
            transport: new MemoryNetwork().transport('a'),
            bootstrap: { nodes: [wrong] },
          }),
        openLocal: (wrong) => openLocal(wrong),
        'openLocal location': (wrong) => openLocal({ location: wrong }),
        'openLocal jobs': (wrong) => openLocal({ location: `${location} 2`, jobs: { job: wrong } }),
        'tcp listen': (wrong) => tcp({ listen: wrong ?? null }),
        'network address': (wrong) => new MemoryNetwork().transport(wrong),
        defineJob: (wrong) => defineJob(wrong),
        fromFiles: (wrong) => fromFiles(wrong),
        fromKv: (wrong) => fromKv(wrong),
        'fromKv prefix': (wrong) => fromKv({ prefix: wrong }),
        fromItems: (wrong) => fromItems(wrong?.[Symbol.iterator] === undefined ? wrong : 7),
        toFolder: (wrong) => toFolder(wrong),
        toKv: (wrong) => toKv(wrong),
        'toKv prefix': (wrong) => toKv({ prefix: wrong }),
      }
      const outcomes: string[] = []
      for (const [name, run] of Object.entries(calls))
        for (const wrong of wrongValues) {
          const outcome = await outcomeOf(() => run(wrong))
          if (outcome !== 'refused')
            outcomes.push(`${name}, given ${typeof wrong} ${Object.prototype.toString.call(wrong)}: ${outcome}`)
        }
      expect(outcomes).to.deep.equal([])
      expect(await kv.count()).to.equal(0)
      await store.close()
    }))
})
