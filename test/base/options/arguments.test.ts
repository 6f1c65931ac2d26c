/** Tests that public functions report invalid arguments as InvalidArgumentError, never as an internal TypeError. */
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
import { withTempDirectory } from '../../support/directories.js'

/** Values that callers might pass by mistake. */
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

describe('invalid arguments', () => {
  it('are refused by every call of an open store', () =>
    withTempDirectory(async (location) => {
      const store = await openLocal({ location })
      const { kv, locks } = store
      // biome-ignore lint/suspicious/noExplicitAny: whatever is wrong
      const calls: Record<string, (invalid: any) => unknown> = {
        'get key': (invalid) => kv.get(invalid),
        'getMany keys': (invalid) => kv.getMany(invalid?.length === 0 ? 7 : invalid),
        'getMany key': (invalid) => kv.getMany([invalid]),
        'ttlMs key': (invalid) => kv.ttlMs(invalid),
        'put key': (invalid) => kv.put(invalid, 'value'),
        'put value': (invalid) => kv.put('key', invalid),
        'put fence': (invalid) => kv.put('key', 'value', { fence: invalid ?? null }),
        'put fence key': (invalid) => kv.put('key', 'value', { fence: { key: invalid, revision: 1 } }),
        'put lease': (invalid) => kv.put('key', 'value', { lease: invalid ?? null }),
        'delete key': (invalid) => kv.delete(invalid),
        'increment key': (invalid) => kv.increment(invalid),
        'getOrPut key': (invalid) => kv.getOrPut(invalid, 'value'),
        'update key': (invalid) => kv.update(invalid, () => 'value'),
        'update change': (invalid) => kv.update('key', typeof invalid === 'function' ? undefined : invalid),
        'updateMany keys': (invalid) => kv.updateMany(invalid?.length === 0 ? 7 : invalid, () => []),
        'updateMany change': (invalid) => kv.updateMany(['key'], typeof invalid === 'function' ? undefined : invalid),
        'touch key': (invalid) => kv.touch(invalid, { ttlMs: 1000 }),
        'clear options': (invalid) => kv.clear(invalid),
        'clear bound': (invalid) => kv.clear({ prefix: invalid }),
        'view prefix': (invalid) => kv.view(invalid),
        'view values': (invalid) => kv.view('prefix', invalid ?? null),
        'view key': (invalid) => kv.view('prefix').get(invalid),
        'view text': (invalid) => kv.view('prefix', 'text').put('key', invalid),
        'txn request': (invalid) => kv.txn(invalid),
        'txn condition': (invalid) => kv.txn({ if: [invalid], then: [{ get: 'key' }] }),
        'txn operation': (invalid) => kv.txn({ then: [invalid] }),
        'batch operations': (invalid) => kv.batch(invalid?.length === 0 ? 7 : invalid),
        'batch operation': (invalid) => kv.batch([invalid]),
        'scan bound': (invalid) => kv.count({ gte: invalid ?? null }),
        'watch key': (invalid) => kv.watch({ key: invalid ?? null }),
        'lease options': (invalid) => kv.lease(invalid),
        'lock name': (invalid) => locks.lock(invalid),
        'acquire name': (invalid) => locks.acquire(invalid),
        'inspect name': (invalid) => locks.inspect(invalid),
        'run callback': (invalid) => locks.lock('lock').run(typeof invalid === 'function' ? undefined : invalid),
        mapReduce: (invalid) => store.mapReduce(invalid),
        'mapReduce input': (invalid) => store.mapReduce({ job: 'job', input: invalid, output: toArray() }),
        'mapReduce output': (invalid) =>
          store.mapReduce({ job: 'job', input: fromKv({ prefix: 'a' }), output: invalid }),
        'openOutput store': (invalid) => openOutput(invalid, 'prefix'),
        'openOutput prefix': (invalid) => openOutput(kv, invalid),
        createLocks: (invalid) => createLocks(invalid),
        QuorateLevel: (invalid) => new QuorateLevel(invalid),
        openNode: (invalid) => openNode(invalid),
        'openNode transport': (invalid) => openNode({ location: 'never made', transport: invalid }),
        'openNode location': (invalid) =>
          openNode({ location: invalid, transport: new MemoryNetwork().transport('a') }),
        'openNode seeds': (invalid) =>
          openNode({ role: 'client', seeds: invalid, transport: new MemoryNetwork().transport('a') }),
        'openNode seed': (invalid) =>
          openNode({ role: 'client', seeds: [invalid], transport: new MemoryNetwork().transport('a') }),
        'openNode nodes': (invalid) =>
          openNode({
            location: 'never made',
            id: 'a',
            transport: new MemoryNetwork().transport('a'),
            bootstrap: { nodes: [invalid] },
          }),
        openLocal: (invalid) => openLocal(invalid),
        'openLocal location': (invalid) => openLocal({ location: invalid }),
        'openLocal jobs': (invalid) => openLocal({ location: `${location} 2`, jobs: { job: invalid } }),
        'tcp listen': (invalid) => tcp({ listen: invalid ?? null }),
        'network address': (invalid) => new MemoryNetwork().transport(invalid),
        defineJob: (invalid) => defineJob(invalid),
        fromFiles: (invalid) => fromFiles(invalid),
        fromKv: (invalid) => fromKv(invalid),
        'fromKv prefix': (invalid) => fromKv({ prefix: invalid }),
        fromItems: (invalid) => fromItems(invalid?.[Symbol.iterator] === undefined ? invalid : 7),
        toFolder: (invalid) => toFolder(invalid),
        toKv: (invalid) => toKv(invalid),
        'toKv prefix': (invalid) => toKv({ prefix: invalid }),
      }
      const outcomes: string[] = []
      for (const [name, run] of Object.entries(calls))
        for (const invalid of wrongValues) {
          const outcome = await outcomeOf(() => run(invalid))
          if (outcome !== 'refused')
            outcomes.push(`${name}, given ${typeof invalid} ${Object.prototype.toString.call(invalid)}: ${outcome}`)
        }
      expect(outcomes).to.deep.equal([])
      expect(await kv.count()).to.equal(0)
      await store.close()
    }))
})
