/** Tests that an option which a call accepts takes effect, and that invalid arguments leave nothing behind. */
import { existsSync } from 'node:fs'
import { join } from 'node:path'
import { expect } from 'chai'
import type { Shape } from '../../../src/base/options/option-kinds.js'
import { keepProcessAlive } from '../../../src/base/runtime.js'
import {
  createLocks,
  InvalidArgumentError,
  inspectFolder,
  type KV,
  open,
  openLocal,
  openNode,
  openOutput,
  type ReadOptions,
  type Store,
} from '../../../src/index.js'
import { openWithin } from '../../../src/node/lifecycle.js'
import { Queue } from '../../../src/queue/index.js'
import { ModelKV, SimulatedRuntime } from '../../../src/testing/index.js'
import { MemoryNetwork } from '../../../src/transport/memory.js'
import { type Call, calls, runWith } from './calls.js'
import { collect, failureOf, useFixture } from './fixture.js'

/** The calls that have an option, without those whose valid arguments in `calls` leave it nothing to act on. */
function callsWith(option: string, idle: RegExp): Call[] {
  return calls.filter(({ name, shape }) => option in (shape ?? ({} as Shape)) && !idle.test(name))
}

describe('an option that a call accepts', () => {
  const fixture = useFixture()

  /** Returns the calls whose outcome with these options is not the expected one. */
  async function exceptions(tested: Call[], extra: object, isExpected: (error?: Error) => boolean): Promise<string[]> {
    expect(tested.length).to.be.above(5)
    const found: string[] = []
    for (const call of tested) {
      const error = await failureOf(() => runWith(call, fixture(), (options) => ({ ...options, ...extra })))
      if (!isExpected(error) && !isExpected(error?.cause as Error)) found.push(`${call.name}: ${error}`)
    }
    return found
  }

  it('`signal` aborts every call that waits', async () => {
    const signal = AbortSignal.abort(new Error('the reason'))
    const tested = callsWith(
      'signal',
      /clear|(?:kv|view)\.watch|revoke|work|mapReduce|addGroup|shutdown|^open(Node|Local)?$/,
    )
    expect(
      await exceptions(tested, { signal }, (error) => error === signal.reason || error?.name === 'AbortError'),
    ).to.deep.equal([])
  })

  it('`timeoutMs` is checked by every call that waits', async () => {
    const tested = callsWith('timeoutMs', /clear|revoke|addGroup|^open(Node|Local)?$/)
    const isExpected = (error?: Error) => /timeoutMs/.test(error?.message ?? '')
    for (const timeoutMs of [-1, Number.NaN])
      expect(await exceptions(tested, { timeoutMs }, isExpected)).to.deep.equal([])
  })

  it('`signal` and `timeoutMs` end the opening of a store', async () => {
    const location = join(fixture().scratch, 'held')
    const member = () => ({ id: 'a', bootstrap: true, transport: new MemoryNetwork().transport('a') })
    const signal = AbortSignal.abort(new Error('the reason'))
    for (const opening of [
      openLocal({ location, signal }),
      open({ location, signal, env: {} }),
      openNode({ ...member(), location, signal }),
    ].map((promise) => failureOf(() => promise)))
      expect(await opening).to.equal(signal.reason)
    expect(existsSync(location)).to.equal(false)
  })

  it('`timeoutMs` closes a store that opens too late', async () => {
    const [opened, closed] = [Promise.withResolvers<{ close(): Promise<void> }>(), Promise.withResolvers<void>()]
    const cancel = keepProcessAlive()
    expect(await failureOf(() => openWithin({ timeoutMs: 1 }, () => opened.promise).finally(cancel))).to.include({
      code: 'TIMEOUT',
    })
    opened.resolve({ close: async () => closed.resolve() })
    await closed.promise
  })

  it('`consistency` and `onPosition` reach every read', async () => {
    const isExpected = (error?: Error) => /consistency/.test(error?.message ?? '')
    expect(await exceptions(callsWith('consistency', /^$/), { consistency: 'no' }, isExpected)).to.deep.equal([])
    for (const call of callsWith('onPosition', /^$/)) {
      let positions = 0
      await runWith(call, fixture(), (options) => ({ ...options, onPosition: () => positions++ }))
      expect(positions, call.name).to.be.above(0)
    }
  })

  it('`fence`, `ifVersion` and `ifRevision` reach every write', async () => {
    const isRefused = (error?: Error) => /^(?:CROSS_SHARD|FENCED|CONDITION_FAILED)$/.test(Object(error).code)
    const fence = { key: 'no such key', revision: 1 }
    expect(await exceptions(callsWith('fence', /clear|retry|new /), { fence }, isRefused)).to.deep.equal([])
    for (const name of ['ifVersion', 'ifRevision'])
      expect(await exceptions(callsWith(name, /^$/), { [name]: 1e9 }, isRefused)).to.deep.equal([])

    const { view, db } = fixture()
    const stale = (key: string) => ({ fence: { key, revision: 1e9 } })
    expect(await failureOf(() => view.clear(stale('{view}')))).to.include({ code: 'FENCED' })
    expect((await failureOf(() => db.clear(stale('{level}'))))?.cause).to.include({ code: 'FENCED' })
    expect([await view.count({ prefix: 'r' }), await db.get('r1')]).to.deep.equal([3, 'r1'])
  })

  it('`ttlMs` and `lease` of a batch or transaction apply to the puts that have neither', async () => {
    const runtime = new SimulatedRuntime({ seed: 1 })
    const check = async (kv: Store) => {
      const lease = kv.lease({ ttlMs: 60_000 })
      const put = (name: string, extra = {}) => ({ put: `{t}${name}`, value: '1', ...extra })
      const jobs = await new Queue(kv, 'expiring').operations({}, { near: '{t}' })
      await kv.batch([put('a'), put('b', { ttlMs: Number.POSITIVE_INFINITY }), ...jobs], { ttlMs: 60_000 })
      await kv.txn({ if: [{ key: '{t}a', absent: true }], else: [{ get: '{t}a' }, put('c')] }, { lease })
      await kv.view('').batch([put('d'), put('e', { ttlMs: 60_000 }), { delete: '{t}z' }], { lease })
      await lease.revoke()
      await kv.batch([{ delete: '{t}z' }], { lease })
      const keys = [...['a', 'b', 'c', 'd', 'e'].map((name) => `{t}${name}`), (jobs[0] as { put: string }).put]
      const ttls = await Promise.all(keys.map((key) => kv.ttlMs(key)))
      const states = ttls.map((ttlMs) => (ttlMs === undefined ? 'gone' : ttlMs <= 60_000 ? 'expires' : 'stays'))
      expect(states).to.deep.equal(['expires', 'stays', 'gone', 'gone', 'expires', 'stays'])
    }
    await check(fixture().kv)
    await runtime.settle(check(new ModelKV({ runtime })))
  })

  it('`timeoutMs` of `openOutput` and its reader applies to each of their reads', async () => {
    const { kv } = fixture()
    const timeouts = new Set<unknown>()
    const get: KV['get'] = (key, options?: ReadOptions) => {
      timeouts.add(options?.timeoutMs)
      return kv.get(key, options)
    }
    const observed = { get, put: kv.put.bind(kv), scan: kv.scan.bind(kv) } as KV
    const output = await openOutput(observed, 'counts/', { timeoutMs: 4321 })
    await output.get('absent', { timeoutMs: 4321 })
    const pairs = await collect(output.scan({ gt: 'a', lte: 'b', timeoutMs: 4321 }))
    expect(pairs).to.deep.equal([['b', 2]])
    expect([...timeouts]).to.deep.equal([4321])
  })

  it('`session.ttlMs` of `createLocks` is the TTL of its locks', async () => {
    const { kv } = fixture()
    const locks = createLocks(kv, { session: { ttlMs: 600_000 } })
    const handle = await locks.acquire('{long}')
    expect(await kv.ttlMs(handle.guard().key)).to.be.within(500_000, 600_000)
    await locks.close()
  })

  it('`signal` of `work` closes the worker, and `delayMs` of `retry` delays the job', async () => {
    const runtime = new SimulatedRuntime({ seed: 1 })
    const queue = new Queue<number>(new ModelKV({ runtime }), 'queue', { runtime, maxAttempts: 1 })
    const wait = (ms: number) => runtime.settle(new Promise<void>((resolve) => runtime.schedule(ms, resolve)))
    const runs: number[] = []
    const run = ({ data }: { data: number }) => Promise.reject(new Error(`${runs.push(data)}`))
    const controller = new AbortController()
    queue.work(run, { signal: controller.signal })
    const id = await runtime.settle(queue.add(1))
    await wait(10_000)
    await runtime.settle(queue.retry(id, { delayMs: 60_000 }))
    await wait(50_000)
    expect(runs).to.deep.equal([1])
    await wait(20_000)
    expect(runs).to.deep.equal([1, 1])
    controller.abort()
    queue.work(run, { signal: controller.signal })
    await runtime.settle(queue.add(2))
    await wait(20_000)
    expect(runs).to.deep.equal([1, 1])
  })
})

describe('invalid arguments', () => {
  const fixture = useFixture()

  it('include a setting in the wrong place, which is never ignored', async () => {
    const { kv, queue } = fixture()
    const local = (options: object) => () => openLocal({ location: 'new', ...options })
    const cases: [() => unknown, RegExp][] = [
      [() => createLocks(kv, { ttlMs: 1000 } as object), /`ttlMs`: did you mean `session.ttlMs`/],
      [local({ locks: { ttlMs: 1000 } }), /`ttlMs` in `locks`: did you mean `session.ttlMs`/],
      [local({ locks: { runtime: new SimulatedRuntime({ seed: 1 }) } }), /Unknown option `runtime` in `locks`/],
      [local({ cacheBytes: 1000 }), /did you mean `tuning.cacheBytes`/],
      [local({ recordCacheBytes: 1000 }), /did you mean `tuning.recordCacheBytes`/],
      [local({ logger: false }), /Expected `logger`/],
      [() => queue.count({ limit: 1 } as object), /Unknown option `limit`/],
      [() => queue.failed({ limit: 1 } as object).next(), /Unknown option `limit`/],
      // The list leaves out the internal option `openDatabase`.
      [() => inspectFolder({ location: 'new', colour: 1 } as never), /only `location`, `onUpgrade`, `runtime`$/],
    ]
    for (const [call, expected] of cases) expect((await failureOf(call))?.message).to.match(expected)
  })

  it('are refused before a data directory is created', async () => {
    const common = [
      ...[
        { workers: -1 },
        { taskMemoryBytes: 0 },
        { taskHeapBytes: 512 },
        { jobs: { job: './job.js' } },
        { jobs: new Map() },
      ],
      ...[{ limits: { maxKeyBytes: 0 } }, { locks: { prefix: '{}' } }, { locks: { session: { ttlMs: 1 } } }],
    ]
    const nodes = [{ id: 'a', address: 'a' }]
    const ofNode = [
      ...[{ bootstrap: { shards: 0 } }, { bootstrap: { replicas: 9 } }, { bootstrap: { nodes: [] } }],
      ...[{ bootstrap: { nodes } }, { id: 'b', bootstrap: { nodes } }, { bootstrap: false, seeds: [''] }],
    ]
    const opens = [
      ...[...common, { tuning: { cacheBytes: Number.NaN } }].map(
        (extra) => () => openLocal({ location: 'new', ...(extra as object) }),
      ),
      ...[...common, ...ofNode].map((extra) => () => {
        const transport = new MemoryNetwork().transport('a')
        return openNode({ location: 'new', transport, bootstrap: true, ...(extra as object) })
      }),
    ]
    for (const [index, open] of opens.entries()) {
      expect(await failureOf(open), `${index}`).to.be.instanceOf(InvalidArgumentError)
      expect(existsSync('new'), `${index}`).to.equal(false)
    }
    const withoutWayIn = () => openNode({ location: 'new', transport: new MemoryNetwork().transport('a') })
    expect(await failureOf(withoutWayIn)).to.include({ code: 'NO_DATA' })
    expect(existsSync('new')).to.equal(false)
  })

  it('include a key that `updateMany` names twice, in any form', async () => {
    const { kv, view } = fixture()
    const change = () => expect.fail('The callback ran')
    for (const run of [
      () => view.updateMany(['r1', 'r2', 'r1'], change),
      () => kv.updateMany(['é', Buffer.from('é')], change),
    ])
      expect((await failureOf(run))?.message).to.include('twice')
  })
})
