/** The trials of the options of keys, views, locks, queues and `quorate/level`. */

import { expect } from 'chai'
import { withoutUndefined } from '../../../src/base/options/options.js'
import { createLocks, type Store } from '../../../src/index.js'
import { QuorateLevel } from '../../../src/level/index.js'
import { enableTracing } from '../../../src/opentelemetry/index.js'
import { listQueues, Queue, RetryLater } from '../../../src/queue/index.js'
import { calls, runWith } from '../../base/options/calls.js'
import type { Fixture } from '../../base/options/fixture.js'
import { until } from '../../support/conditions.js'
import { each, minuteMs, newName, nothing, type Options, type Trial, type Trials } from './trial.js'

/** Tries the calls of the shared list whose names match. */
export function listed(pattern: string, samples: Record<string, unknown[]> = {}): Trial {
  const matching = calls.filter(({ name }) => new RegExp(`^(?:${pattern})$`).test(name))
  return {
    samples: () => samples,
    async run(options, f) {
      expect(matching).to.not.be.empty
      // The samples of the conditions expect the keys to be absent.
      if ('ifVersion' in options || 'ifRevision' in options) {
        for (const key of ['put', 'counter', '{held}/key'])
          await Promise.all([f.kv.delete(key), f.view.delete(key), f.indexed.delete(key), f.db.del(key)])
      }
      for (const call of matching) await runWith(call, f, (valid) => ({ ...valid, ...options }))
    },
  }
}

const ofStores = (methods: string) => listed(`(kv|view|indexed).(${methods})`)
const partBounds = each('key prefix gt gte lt lte', ['q'])
const encodings = each('keyEncoding valueEncoding', 'utf8', 'json')
const totalsConsistency = { consistency: ['linearizable', 'stale'] }
const firstPage = { cursor: [null, ''] }
const jobSelection = { state: ['waiting', 'delayed', 'running', 'failed', 'completed'], group: ['acme'] }
const jobSamples = {
  ...each('maxAttempts retryAfterMs maxRetryAfterMs', 2),
  runAt: [1, new Date('2200-01-01')],
  ...each('jobTimeoutMs keepResultMs', minuteMs),
  delayMs: [1],
  near: ['{tag}'],
  group: ['acme'],
}

function watching(ownerOf: (f: Fixture) => Options, samples: Record<string, unknown[]>): Trial {
  return {
    samples: () => ({ ...samples, cursor: ['of an earlier watch'] }),
    async run(options, f) {
      await using earlier = ownerOf(f).watch({})
      await earlier.ready
      await using watch = ownerOf(f).watch('cursor' in options ? { cursor: earlier.cursor } : options)
      await watch.ready
    },
  }
}

/** Runs a job that fails once. A job that an option delays is only expected to wait. */
async function runQueue(kv: Store, { queue: settings = {}, add = {}, work = {}, isBatch, isTried }: Options) {
  const queue = new Queue(kv, newName(), { retryAfterMs: 1, ...settings })
  if (isBatch) await kv.batch(await queue.operations('data', add))
  else if (add.transaction) await kv.transaction((transaction) => queue.add('data', { transaction }))
  else if (isTried)
    expect(await queue.tryAdd('data', { ...add, id: add.id ?? (add.group ? 'job' : '{tag} job') })).to.equal(true)
  else await queue.add('data', { ...('replace' in add && { id: 'job' }), ...add })
  const errors: unknown[] = []
  let attempts = 0
  const isDelayed = (add.delayMs ?? add.retryAfterMs ?? settings.retryAfterMs) > minuteMs || add.runAt > Date.now()
  const fails = (add.maxAttempts ?? settings.maxAttempts) === 1 || 'keepFailedMs' in settings
  const handle = () => {
    if (++attempts === 1 || fails) throw new Error('The attempt fails')
  }
  await using _worker = queue.work(handle, { onError: (error) => errors.push(error), ...work })
  await until(async () => {
    expect(errors.join()).to.equal('')
    const { delayed, failed } = await queue.counts()
    return isDelayed ? delayed === 1 : fails ? failed === 1 : attempts === 2 && (await queue.count()) === 0
  })
}

/** Changes a delayed job. */
function changeTrial(change: (queue: Queue, id: string, options: Options) => Promise<boolean>): Trial {
  return {
    samples: () => ({ ...jobSamples, transaction: ['a new one'] }),
    async run(options, { kv }) {
      const queue = new Queue(kv, newName())
      const id = await queue.add('data', { delayMs: minuteMs })
      const within = () => kv.transaction((transaction) => change(queue, id, { transaction }))
      expect(await (options.transaction ? within() : change(queue, id, options))).to.equal(true)
    },
  }
}

export const storeTrials: Trials = {
  'Calls that wait': listed(
    'node.ready|node.clusterStatus|lease.revoke|locks.inspect|worker.close|cluster.(explain|moves|shards)',
  ),
  'kv.get, getMany and ttlMs': ofStores('get|getMany|ttlMs'),
  'kv.put': ofStores('put'),
  'kv.increment': ofStores('increment'),
  'kv.delete': ofStores('delete'),
  'kv.getOrPut': { run: (options, f) => f.kv.getOrPut(newName(), 'value', options) },
  'kv.update and updateMany': {
    async run(options, { kv, indexed }) {
      for (const owner of [kv.view<string>('{updated}/'), indexed]) {
        await owner.update(newName(), newName, options)
        await owner.updateMany([newName()], () => [newName()], options)
      }
    },
  },
  'kv.touch': {
    run: (options, { kv }) =>
      kv.touch('absent', options.lease ? options : { ...options, ttlMs: options.ttlMs ?? minuteMs }),
  },
  'kv.scan, keys, values and count': listed('kv.(scan|keys|values|count)'),
  'kv.clear': ofStores('clear'),
  'kv.watch': watching((f) => f.kv, { key: ['q'] }),
  'kv.snapshot': {
    samples: () => ({ id: ['of an earlier snapshot'] }),
    async run(options, f) {
      await using earlier = await f.kv.snapshot()
      await using snapshot = await f.kv.snapshot('id' in options ? { id: earlier.id } : options)
      await snapshot.count()
    },
  },
  'view.follow': {
    samples: () => ({ key: ['q'], cursor: [null] }),
    async run(options, f) {
      for await (const { type } of f.view.follow(options)) if (type === 'loaded') break
    },
  },
  'view.watch': watching((f) => f.view, { key: ['q'] }),
  'view.mirror': {
    samples: () => ({ key: ['q'], maxStaleMs: [5000, Infinity], maxBytes: [1e9] }),
    effects: { maxBytes: /MIRROR_TOO_LARGE/ },
    run: async (options, f) => (await f.view.mirror(options)).close(),
  },
  'mirror.sync': listed('mirror.sync'),
  'kv.transaction': {
    run: (options, f) =>
      f.kv.transaction(async (tx) => (options.readOnly ? tx.get('r1') : tx.put('put', 'value')), options),
  },
  'tx.put': { run: (options, f) => f.kv.transaction((tx) => tx.put('put', 'value', options)) },
  'tx.increment and sum': {
    run: (options, f) =>
      f.kv.transaction((tx) => Promise.all([tx.increment('counter', 1, options), tx.sum('sum', 1, options)])),
  },
  'tx.scan, keys and count': listed('kv.tx.scan'),
  'kv.txn and batch': listed('kv.txn|(kv|view).batch'),
  'The request of kv.txn': {
    samples: () => ({ if: [[{ key: 'r1', version: 1 }]], ...each('then else', [{ get: 'r1' }]) }),
    run: (options, f) => f.kv.txn(options),
  },
  'A condition of kv.txn': {
    samples: () => ({ ...each('key value', 'r1'), ...each('version revision', 1) }),
    run: (options, f) => f.kv.txn({ if: [{ ...(options.key ? { version: 1 } : { key: 'r1' }), ...options }] }),
  },
  'An operation of kv.txn or batch': {
    samples: () => each('get put delete value', 'put'),
    run: (options, f) =>
      f.kv.txn({ then: [options.get || options.delete ? options : { put: 'put', value: '', ...options }] }),
  },

  'view.withSchema': listed('view.withSchema', { upgrade: [nothing] }),
  'view.scan and values': listed('view.(scan|values)'),
  'view.keys and count': listed('view.(keys|count)'),
  'view.keys with keys of several parts': listed('view.parts.keys', partBounds),
  'view.keys in a transaction': listed('view.tx.keys'),
  'view.scan with keys of several parts, and index.scan': listed('view.(parts|index).(scan|count)', partBounds),
  'view.clear with keys of several parts': listed('view.parts.clear', partBounds),
  'view.watch with keys of several parts': watching((f) => f.parts, partBounds),
  'view.page and index.page': listed('view(.index)?.page', firstPage),
  'view.scan in a transaction': listed('view.tx(.index)?.scan'),
  'view.page in a transaction': listed('view.tx.page', firstPage),
  'index.get': listed('view.index.get'),
  'view.buildIndexes': listed('view.buildIndexes'),
  'view.dropIndex and destroy': listed('view.(dropIndex|destroy)'),

  'store.totals, totals.status and view.dropTotals': listed('store.totals|totals.status|view.dropTotals'),
  'totals.get': listed('totals.get', totalsConsistency),
  'totals.scan': listed('totals.scan', { ...partBounds, ...totalsConsistency }),
  'totals.page': listed('totals.page', { ...partBounds, ...firstPage, ...totalsConsistency }),

  enableTracing: {
    samples: () => ({ tracerProvider: [{ getTracer() {} }] }),
    run: async (options) => enableTracing(options)(),
  },
  createLocks: {
    samples: () => ({ session: [{}] }),
    async run(options, f) {
      const locks = createLocks(f.kv, options)
      await locks
        .lock(newName())
        .run(nothing)
        .finally(() => locks.close())
    },
  },
  'locks.acquire, tryAcquire, acquireAll and election.campaign': listed(
    'locks.(acquire|tryAcquire|acquireAll)|election.campaign',
    { mode: ['exclusive'] },
  ),
  'lock.run': listed('lock.run', { mode: ['exclusive', 'shared'] }),
  'handle.put': listed('handle.put'),
  'handle.delete': listed('handle.delete'),
  'locks.list': listed('locks.list'),
  'locks.watch and election.observe': listed('locks.watch|election.observe'),
  'locks.close': listed('locks.close'),

  'new Queue': {
    samples: () => ({
      ...each('maxAttempts retryAfterMs maxRetryAfterMs maxJobs maxDelayedJobs', 2),
      maxCrashes: [3],
      ...each('keepFailedMs leaseMs keepResultMs jobTimeoutMs', minuteMs),
    }),
    run: (options, f) => runQueue(f.kv, { queue: { maxAttempts: 2, ...options } }),
  },
  'queue.add': {
    samples: () => ({ ...jobSamples, transaction: ['a new one'] }),
    run: (add, f) => runQueue(f.kv, { add }),
  },
  'queue.tryAdd': {
    samples: () => ({ ...jobSamples, transaction: ['a new one'] }),
    run: (add, f) => runQueue(f.kv, { add, isTried: true }),
  },
  'queue.reschedule': changeTrial((queue, id, options) =>
    queue.reschedule(id, { ...options, ...((options.runAt ?? options.delayMs) === undefined && { delayMs: 0 }) }),
  ),
  'queue.cancel': changeTrial((queue, id, options) => queue.cancel(id, options)),
  'queue.operations': { samples: () => jobSamples, run: (add, f) => runQueue(f.kv, { add, isBatch: true }) },
  'queue.work': { samples: () => ({ onError: [nothing] }), run: (work, f) => runQueue(f.kv, { work }) },
  'queue.get, result, count, counts, failed, unschedule, schedules and listQueues': {
    async run(options, f) {
      await listed('queue.(get|count|counts|failed|unschedule|schedules)').run(options, f)
      await listQueues(f.node.kv, options)
      await using _worker = f.queue.work(() => 7)
      expect(await f.queue.result(await f.queue.add('data', { id: newName() }), options)).to.equal(7)
    },
  },
  'queue.list': listed('queue.list', jobSelection),
  'queue.page': listed('queue.page', { ...jobSelection, ...firstPage }),
  'new RetryLater': {
    samples: () => jobSamples,
    run: async (options) =>
      void new RetryLater({ ...(options.runAt === undefined && { delayMs: 1 }), ...withoutUndefined(options) }),
  },
  'queue.configure': listed('queue.configure', {
    group: ['acme'],
    paused: [true, false, null],
    concurrency: [2, null],
    rate: [{ max: 1, perMs: 1000 }, null],
    perGroup: [{ concurrency: 2, rate: { max: 1, perMs: 1000 } }, null],
  }),
  'Options in rate': {
    samples: () => ({ max: [50], perMs: [1000] }),
    run: (rate, f) => new Queue(f.kv, newName()).configure({ rate: { max: 1, perMs: 1000, ...rate } }),
  },
  'Options in perGroup': {
    samples: () => ({ concurrency: [2, null], rate: [{ max: 1, perMs: 1000 }, null] }),
    run: (perGroup, f) => new Queue(f.kv, newName()).configure({ perGroup }),
  },
  'queue.configuration': listed('queue.configuration', { group: ['acme'] }),
  'queue.schedule': listed('queue.schedule', {
    cron: ['0 6 * * *'],
    timezone: ['Europe/Berlin'],
    data: ['data'],
    group: ['acme'],
    missed: ['latest', 'all', 'skip'],
  }),
  'queue.retry': {
    samples: () => jobSamples,
    async run(options, f) {
      const queue = new Queue(f.kv, newName(), { maxAttempts: 1 })
      const id = await queue.add('data')
      const worker = queue.work(() => Promise.reject(new Error('The attempt fails')))
      await until(async () => (await queue.counts()).failed === 1).finally(() => worker.close())
      expect(await queue.retry(id, options)).to.be.ok
    },
  },

  'new QuorateLevel': {
    samples: () => ({ ...encodings, prefix: ['{other}'] }),
    async run(options, f) {
      await using db = new QuorateLevel(f.kv, options)
      await db.open()
      await db.batch([{ type: 'put', key: 'put', value: 'value' }])
      expect(await db.get('put')).to.equal('value')
    },
  },
  'db.open': listed('db.open', { passive: [false] }),
  'db.sublevel': {
    samples: () => ({ ...encodings, separator: ['#'] }),
    run: (options, f) => f.db.sublevel('name', options).put('key', 'value'),
  },
  'db.get, getMany, has and hasMany': listed('db.(get|has)(Many)?'),
  'db.put': listed('db.put'),
  'db.del': listed('db.del'),
  'db.batch': listed('db.batch'),
  'An operation of db.batch': {
    samples: (f) => ({ ...encodings, ...each('type key value', 'put', 'del'), sublevel: [f.db.sublevel('name')] }),
    run: (options, f) =>
      f.db.batch(
        [{ type: 'put', key: newName(), value: 'value', ...options }],
        options.fence ? { fence: options.fence } : {},
      ),
  },
  'db.iterator, keys and values': listed('db.(iterator|keys|values)', each('reverse keys values', true, false)),
  'db.clear': listed('db.clear', { reverse: [true] }),
}
