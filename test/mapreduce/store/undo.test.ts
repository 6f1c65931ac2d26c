/** Tests that whatever a job has done to a view can be undone, and that an undo loses no later value. */

import { existsSync } from 'node:fs'
import { mkdtemp } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { expect } from 'chai'
import { fromItems, fromKv, outputHistory, type ToViewOptions, toKv, undoOutput } from '../../../src/index.js'
import { separateReads } from '../../../src/kv/partitions.js'
import type { AnyView, ViewFactory } from '../../../src/mapreduce/api/views.js'
import { bypassing, collect, failureOf, gate, storedEntries } from '../../integration/views/support.js'
import { until } from '../../support/conditions.js'
import { fc } from '../../support/fast-check.js'
import { sized } from '../../support/thorough.js'
import { type OwnJobs, openWithJobs } from '../support/own-jobs.js'

const uniqueView = (kv: ViewFactory, prefix = 'unique/') => kv.view<number>(prefix).withUniqueIndex('n', (n) => n)
const copy = 'map: ({ text }, { emit }) => emit(...JSON.parse(text)), reduce: (key, [value]) => value'
/** No check can tell these from right jobs. */
const mistakes = {
  'misspelt-field': 'map: ({ value }, { emit }) => emit(value.city, value.totl ?? 0), reduce: (k, [total]) => total',
  'misspelt-filter': 'map: ({ value }, { emit }) => { if (value.payed) emit(value.city, 1) }, reduce: () => 1',
  'object-as-key': 'map: ({ value }, { emit }) => emit(String({ city: value.city }), 1), reduce: () => 1',
}

describe('undoOutput', function () {
  this.timeout(60_000)
  let own: OwnJobs
  let views = 0
  before(async () => {
    own = await openWithJobs({
      ...mistakes,
      copy,
      unique: `writes: ${uniqueView}, ${copy}`,
      endless: 'map: () => new Promise(() => setInterval(() => {}, 1000)), reduce: () => 1',
    })
  })
  after(() => own.close())

  const newView = () => own.store.kv.view<unknown>(`view-${views++}/`)
  const newUniqueView = () => uniqueView(own.store.kv, `view-${views++}/`)
  const contentOf = async (view: AnyView) =>
    Object.fromEntries((await collect(view.scan())).map(({ key, value }) => [key, value]))
  const countLogKeys = () => own.store.kv.count({ prefix: 'quorate/undo/' })

  function start(view: AnyView, pairs: object, options: Partial<ToViewOptions> & { prefix?: string } = {}, more = {}) {
    const job = 'n' in view.indexes ? 'unique' : 'copy'
    const output = toKv(view, { mode: 'replace', ...options })
    return own.store.mapReduce({
      job,
      input: fromItems(Object.entries(pairs).map((pair) => JSON.stringify(pair))),
      output,
      reducers: 1,
      ...more,
    })
  }

  async function write(...args: Parameters<typeof start>): Promise<string> {
    const job = start(...args)
    await job.result()
    return job.jobId
  }

  for (const job of Object.keys(mistakes))
    it(`brings back a view that was replaced by a job with the mistake ${job}`, async () => {
      const [orders, totals] = [newView(), newView()]
      await orders.put('1', { city: 'Oslo', total: 3, paid: true })
      await Promise.all([totals.put('Oslo', 3), totals.put('Rome', 4)])
      await own.store
        .mapReduce({ id: job, job, input: fromKv(orders), output: toKv(totals, { mode: 'replace' }) })
        .result()
      expect(await contentOf(totals)).not.to.include({ Oslo: 3 })
      await undoOutput(totals, (await outputHistory(totals))[0]!.jobId)
      expect(await contentOf(totals)).to.deep.equal({ Oslo: 3, Rome: 4 })
    })

  it('refuses an `id`, because its latest run may have changed nothing', async () => {
    const view = newView()
    await own.store.kv.put('pairs/1', '["a", 1]')
    const run = () => write(view, {}, {}, { id: 'nightly', input: fromKv({ prefix: 'pairs/' }) })
    await run()
    const { code, message } = await failureOf(undoOutput(view, await run()))
    expect([code, message]).to.match(/^INVALID_ARGUMENT,.*"nightly".*outputHistory/)
    expect(await contentOf(view)).to.deep.equal({ a: 1 })
  })

  it('steps back through any series of merges and replacements, with a unique index', async () => {
    const allKeys = ['a1', 'a2', 'b1', 'b2', 'c']
    const step = fc.record({
      keys: fc.subarray(allKeys),
      values: fc.shuffledSubarray([0, 1, 2, 3, 4, 5], { minLength: 6 }),
      options: fc.constantFrom({ mode: 'merge' } as const, {}, { prefix: 'b' }),
    })
    const property = fc.property(fc.array(step, { minLength: 3, maxLength: 5 }), async (steps) => {
      const view = newUniqueView()
      const earlier = new Map<string, object>()
      for (const { keys, values, options } of steps) {
        const inRange = keys.filter((key) => !('prefix' in options) || key.startsWith('b'))
        const before = await contentOf(view)
        const job = start(view, Object.fromEntries(inRange.map((key, at) => [key, values[at]])), options, {
          engine: 'inline',
        })
        await job.result().catch(({ message }) => expect(message).to.match(/unique index .* unchanged/))
        const after = await contentOf(view)
        const changes = allKeys.filter((key) => before[key] !== after[key]).length
        if (changes === 0) continue
        earlier.set(job.jobId, before)
        const { added, changed, deleted } = (await outputHistory(view))[0]!
        expect(added + changed + deleted).to.equal(changes)
      }
      const jobIds = (await outputHistory(view)).map(({ jobId }) => jobId)
      expect(jobIds).to.deep.equal([...earlier.keys()].reverse())
      for (const jobId of jobIds) {
        expect((await undoOutput(view, jobId)).skipped).to.equal(0)
        expect(await contentOf(view)).to.deep.equal(earlier.get(jobId))
        expect(await storedEntries(own.store.kv, view.prefix)).to.have.length(await view.count())
      }
    })
    await fc.assert(property, { numRuns: sized(6, 20) })
  })

  it('counts the changes of a job, leaves later values alone, and can be repeated', async () => {
    const view = newView()
    const long = (end: string) => `${'x'.repeat(40)}${end}`
    await write(view, { same: 1, changed: 1, deleted: 1, edited: long('a'), recreated: 1 })
    const startMs = Date.now()
    const jobId = await write(view, { same: 1, changed: long('b'), added: 2, edited: long('b') })
    const [latest] = await outputHistory(view)
    expect(latest).to.include({ jobId, id: undefined, job: 'copy', added: 1, changed: 2, deleted: 2 })
    expect(latest!.timeMs).to.be.within(startMs, Date.now())
    await Promise.all([view.put('edited', long('c')), view.put('recreated', 3), view.put('new', 3)])
    expect(await undoOutput(view, jobId)).to.deep.equal({ restored: 3, skipped: 2 })
    expect(await undoOutput(view, jobId)).to.deep.equal({ restored: 0, skipped: 2 })
    expect(await contentOf(view)).to.deep.equal({
      same: 1,
      changed: 1,
      deleted: 1,
      edited: long('c'),
      recreated: 3,
      new: 3,
    })
    expect(await own.store.kv.count({ prefix: 'quorate/job/view/' })).to.equal(0)
  })

  for (const mode of ['merge', 'replace'] as const)
    it(`restores many keys, and values that are empty or as large as the store allows, after a ${mode}`, async () => {
      const view = own.store.kv.view(`view-${views++}/`, 'text')
      const numbered = (from: number, value: string) =>
        Object.fromEntries(Array.from({ length: 700 }, (_, at) => [`${from + 2 * at}`, value]))
      const good = { ...numbered(0, 'good'), '': 'no key', empty: '', large: 'x'.repeat(2 ** 20) }
      await Promise.all(Object.entries(good).map(([key, value]) => view.put(key, value)))
      const bad = { ...numbered(600, ''), ...numbered(1, 'bad'), empty: 'bad', large: '' }
      await undoOutput(view, await write(view, bad, { mode }))
      expect(await contentOf(view)).to.deep.equal(good)
    })

  it('finishes an undo that was interrupted after it had deleted the keys that swap their index keys', async () => {
    const view = newUniqueView()
    await write(view, { a: 1, b: 2 })
    const jobId = await write(view, { a: 2, b: 1 })
    await view.clear()
    expect(await undoOutput(view, jobId)).to.deep.equal({ restored: 2, skipped: 0 })
    expect(await contentOf(view)).to.deep.equal({ a: 1, b: 2 })
  })

  it('changes nothing if the view lacks an index, or if a later key has taken a unique index key', async () => {
    const view = newUniqueView()
    await write(view, { a: 1, b: 2 })
    const jobId = await write(view, { a: 3, b: 4 })
    expect((await failureOf(undoOutput(own.store.kv.view(view.prefix), jobId))).code).to.equal('INDEX_MISMATCH')
    await view.put('c', 2)
    const { code, message } = await failureOf(undoOutput(view, jobId))
    expect([code, message]).to.match(/^OUTPUT_FAILED,.*\/c".*unique index.* unchanged/)
    expect(await contentOf(view)).to.deep.equal({ a: 3, b: 4, c: 2 })
  })

  /** Starts an undo, and holds it between its reads of the view and its writes. */
  async function heldUndo(view: AnyView, jobId: string) {
    const { kv } = own.store
    const [reached, released] = [gate(), gate()]
    const read: typeof kv.getMany = async (keys, options) => {
      const entries = await kv.getMany(keys, options)
      // The undo reads the keys in order, and `z` is the last.
      if (!Buffer.from(keys.at(-1) ?? '').equals(Buffer.from(`${view.prefix}z`))) return entries
      Reflect.deleteProperty(kv, separateReads)
      reached.open()
      await released.opened
      return entries
    }
    Object.defineProperty(kv, separateReads, { value: read, configurable: true })
    const result = undoOutput(view, jobId)
    await reached.opened
    return { result, release: released.open }
  }

  for (const [kind, create] of Object.entries({ plain: newView, unique: newUniqueView }))
    it(`overwrites nothing that is written to a ${kind} view while it runs`, async () => {
      const view: AnyView = create()
      await write(view, { changed: 1, deleted: 2, z: 3 })
      const { result, release } = await heldUndo(view, await write(view, { added: 4, changed: 5, z: 6 }))
      await Promise.all([view.put('added', 7), view.put('changed', 8), view.put('deleted', 9)])
      release()
      expect(await result).to.deep.equal({ restored: 1, skipped: 3 })
      expect(await contentOf(view)).to.deep.equal({ added: 7, changed: 8, deleted: 9, z: 3 })
    })

  it('makes another undo and a job wait', async () => {
    const view = newView()
    await view.put('z', 1)
    const jobId = await write(view, { z: 2 })
    const { result, release } = await heldUndo(view, jobId)
    const job = start(view, { a: 1 }, { mode: 'merge' }, { engine: 'inline' })
    const { code, message } = await failureOf(undoOutput(view, jobId, { timeoutMs: 1000 }))
    expect([code, message]).to.match(/^TIMEOUT,.*An undo is writing/)
    release()
    await Promise.all([result, job.result()])
    expect(await contentOf(view)).to.deep.equal({ a: 1, z: 1 })
  })

  it('skips an earlier value that an index cannot read, and removes the files of a killed undo', async () => {
    const view = newUniqueView()
    await view.put('a', 1)
    await bypassing(own.store.kv, view.prefix, () => own.store.kv.put(`${view.prefix}legacy`, 'not JSON'))
    const jobId = await write(view, {})
    const leftover = await mkdtemp(join(tmpdir(), `quorate-undo-${jobId}-`))
    expect(await undoOutput(view, jobId)).to.deep.equal({ restored: 1, skipped: 1 })
    expect([await contentOf(view), existsSync(leftover)]).to.deep.equal([{ a: 1 }, false])
  })

  it('is refused while a job writes the view', async () => {
    const view = newView()
    const jobId = await write(view, { a: 1 })
    const running = start(view, { a: 2 }, {}, { job: 'endless' })
    await until(async () => (await own.store.kv.count({ prefix: 'quorate/job/view/' })) > 0)
    expect((await failureOf(undoOutput(view, jobId))).code).to.equal('OUTPUT_EXISTS')
    running.cancel()
    await failureOf(running.result())
    expect((await undoOutput(view, jobId)).restored).to.equal(1)
  })

  it('keeps a log for `keepUndoMs`, and none for 0 or for a job that changes nothing', async () => {
    await own.store.kv.clear({ prefix: 'quorate/undo/' })
    const view = newView()
    const ttls = async () =>
      Promise.all((await collect(own.store.kv.keys({ prefix: 'quorate/undo/' }))).map((key) => own.store.kv.ttlMs(key)))
    for (const jobId of [await write(view, { a: 1 }, { keepUndoMs: 0 }), await write(view, { a: 1 })])
      expect((await failureOf(undoOutput(view, jobId))).code).to.equal('NO_OUTPUT')
    expect(await ttls()).to.deep.equal([])
    await write(view, { a: 2 }, { keepUndoMs: 3_600_000 })
    await write(view, { a: 3 })
    const hours = (await ttls()).map((ttlMs) => Math.round(ttlMs! / 3_600_000))
    expect(hours.sort()).to.deep.equal([1, 1, 168, 168])
    await own.store.kv.clear({ prefix: `quorate/undo/${view.prefix}` })
    expect(await ttls()).to.deep.equal([])
    for (const keepUndoMs of [-1, 0.5, Number.NaN, Number.POSITIVE_INFINITY])
      expect(() => toKv(view, { mode: 'merge', keepUndoMs })).to.throw(/keepUndoMs/)
  })

  it('leaves no log of a job that is cancelled while it stores one', async () => {
    const view = newView()
    await view.put('a', 1)
    const before = await countLogKeys()
    const { kv } = own.store
    const job = start(view, { a: 2 })
    const { put } = kv
    kv.put = async (key, ...rest) => {
      const result = await put.call(kv, key, ...rest)
      if (String(key).startsWith('quorate/undo/')) job.cancel()
      return result
    }
    const error = await failureOf(job.result()).finally(() => Object.assign(kv, { put }))
    expect([error.code, await countLogKeys(), await contentOf(view)]).to.deep.equal(['JOB_CANCELLED', before, { a: 1 }])
  })

  it('removes the oldest log when a job exceeds the limit', async () => {
    const view = newView()
    const jobIds: string[] = []
    for (let run = 0; run < 101; run++) jobIds.unshift(await write(view, { run }, {}, { engine: 'inline' }))
    expect((await outputHistory(view)).map(({ jobId }) => jobId)).to.deep.equal(jobIds.slice(0, 100))
  })
})
