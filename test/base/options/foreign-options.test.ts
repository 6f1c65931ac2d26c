/** Tests every pair of a public call and an option of another call, through the real calls. */
import { expect } from 'chai'
import { rulesOf, shareableNames } from '../../../src/base/options/foreign-options.js'
import type { Shape } from '../../../src/base/options/option-kinds.js'
import { optionTable } from '../../../src/base/options/options.js'
import * as quorate from '../../../src/index.js'
import { QuorateLevel } from '../../../src/level/index.js'
import { Queue } from '../../../src/queue/index.js'
import { tcp } from '../../../src/transport/tcp.js'
import { type Call, calls, isLevelCall, runWith, valuesOf } from './calls.js'
import { collect, failureOf, useFixture } from './fixture.js'

const { createLocks, fromFiles, fromItems, fromJob, fromKv, openLocal, openNode, toArray, toFolder, toKv } = quorate
const shapes: readonly Shape[] = Object.values(optionTable)
const guard = { key: 'elsewhere', revision: 1 }

/** For each option of any call, a value that asks for something. */
const values: Readonly<Record<string, unknown>> = {
  ...Object.fromEntries([...shareableNames].map((name) => [name, true])),
  ...Object.fromEntries(
    shapes
      .toReversed()
      .flatMap((shape) => Object.entries(shape).map(([name, kind]) => [name, valuesOf(kind).valid ?? {}])),
  ),
  keys: ['ada'],
  values: 'json',
  limit: 0,
  fence: guard,
  guard,
  onLost: () => {},
  seed: 'address',
  keyEncoding: 'utf8',
  valueEncoding: 'utf8',
  format: 'json',
  createIfMissing: false,
  retryAfterMs: 7,
  bootstrap: { shards: 7 },
}

/** These refusals hold for one of the two values of `overwrite`. */
const valuesToTry = (name: string) => (name === 'overwrite' ? [true, false] : [values[name]])

/** What the calls return apart from these fields is the same each time. */
function summaryOf(result: unknown): string | undefined {
  return JSON.stringify(result, (name, value) => {
    if (name === 'version' || name === 'revision') return undefined
    return typeof value === 'bigint' ? `${value}` : value
  })
}

const hasStableResult = ({ name }: Call) => /^(?:kv|view|db|output|handle)\.|^(?:from|to)[A-Z]/.test(name)

/** The message of the innermost error, because abstract-level wraps the errors of `open`. */
function messageOf(error: Error): string {
  return error.cause instanceof quorate.InvalidArgumentError ? error.cause.message : error.message
}

/** abstract-level fails on a `snapshot` that it has not made, and takes `sublevel` and `key` into each operation. */
const isReadByLevel = (call: Call, name: string) =>
  call.name === 'db.batch' ? name === 'sublevel' || name === 'key' : name === 'snapshot' && /get|has/.test(call.name)

const isRefusalOf = (name: string, message: string) =>
  message.startsWith(`\`${name}\` is not an option of `) || message.includes(`Unknown option \`${name}\``)

describe('the options of other calls', () => {
  const fixture = useFixture()

  async function outcomeOf(call: Call, extra: object): Promise<string> {
    try {
      const result = await runWith(call, fixture(), (options) => ({ ...options, ...extra }))
      return `returns ${hasStableResult(call) ? summaryOf(result) : ''}`
    } catch (error) {
      return messageOf(error as Error)
    }
  }

  it('are tested for every entry of the table', () => {
    const tested = new Set(calls.map(({ shape }) => shape))
    expect(Object.entries(optionTable).filter(([, shape]) => !tested.has(shape))).to.deep.equal([])
  })

  for (const call of calls) {
    const { shape } = call
    if (shape === undefined) continue
    it(`${call.name} refuses each as the table says, or behaves as without it`, async () => {
      const usual = await outcomeOf(call, {})
      const rules = rulesOf(shape)
      const wrong: string[] = []
      for (const name of Object.keys(values).filter((each) => !(each in shape))) {
        // The options of other packages pass through abstract-level.
        if (isLevelCall(call) && (!shareableNames.has(name) || isReadByLevel(call, name))) continue
        const mustRefuse = rules === undefined || !shareableNames.has(name) || rules.refuses[name] !== undefined
        const outcomes: string[] = []
        for (const value of valuesToTry(name)) outcomes.push(await outcomeOf(call, { [name]: value }))
        const isRight = mustRefuse
          ? outcomes.some((outcome) => isRefusalOf(name, outcome))
          : outcomes.every((outcome) => outcome === usual)
        if (!isRight) wrong.push(`${name}: ${outcomes.join(' | ')}`)
      }
      expect(wrong).to.deep.equal([])
    })
  }

  it('are refused, with the remedy named, where ignoring them would lose or expose data', async () => {
    const refusals: [call: string, options: object, place: string][] = [
      ['view.clear', { keys: ['ada'] }, '`delete`'],
      ['view.clear', { keys: undefined }, '`delete`'],
      ['view.clear', { id: 'ada' }, '`prefix`'],
      ['view.clear', { role: 'guest' }, '`prefix`'],
      ['kv.clear', { ifVersion: 1 }, 'put()'],
      ['db.clear', { prefix: 'a' }, 'sublevel'],
      ['db.iterator', { prefix: 'a' }, 'sublevel'],
      ['db.sublevel', { fence: guard }, 'QuorateLevel'],
      ['new QuorateLevel', { errorIfExists: true }, 'exists'],
      ['kv.scan', { cursor: 'r2' }, '`gt`'],
      ['kv.watch', { limit: 1 }, 'scan()'],
      ['kv.get', { ifRevision: 1 }, 'put()'],
      ['kv.get', { valueEncoding: 'json' }, 'kv.view'],
      ['kv.put', { prefix: 'users/' }, 'kv.view'],
      ['kv.put', { overwrite: false }, 'ifVersion: 0'],
      ['kv.put', { guard }, '`fence`'],
      ['kv.delete', { prefix: true }, '`clear`'],
      ['kv.increment', { gte: 0 }, '`update`'],
      ['kv.increment', { limit: 100 }, '`update`'],
      ['kv.batch', { ifVersion: 0 }, '`txn`'],
      ['kv.update', { ifVersion: 1 }, '`put`'],
      ['handle.put', { fence: guard }, 'lock'],
      ['locks.acquire', { session: { ttlMs: 500 } }, 'createLocks'],
      ['locks.acquire', { concurrency: 3 }, 'semaphore'],
      ['openNode', { secret: 'x'.repeat(32) }, 'tcp('],
      ['openNode', { tls: {} }, 'tcp('],
      ['openNode', { shards: 256 }, 'bootstrap'],
      ['openNode as a client', { secret: 'x'.repeat(32) }, 'tcp('],
      ['openLocal', { seeds: ['a'] }, 'openNode'],
      ['openLocal', { bootstrap: { shards: 1 } }, '`shards`'],
      ['statusHandler', { secret: 'x'.repeat(32) }, 'HTTP server'],
      ['store.backup', { prefix: 'users/' }, 'all keys'],
      ['cluster.restore', { overwrite: true }, 'empty'],
      ['cluster.moveShard', { fence: guard }, 'writes of keys'],
      ['store.mapReduce', { limit: 10 }, 'scan()'],
      ['fromKv', { limit: 1 }, 'scan()'],
      ['toKv', { ttlMs: 1000 }, 'put()'],
      ['toFolder', { compress: true }, 'yourself'],
      ['toFolder', { force: true }, '`overwrite`'],
      ['queue.operations', { id: 'order-7' }, '`add()`'],
      ['queue.add', { maxJobs: 1 }, 'new Queue'],
      ['queue.add', { fence: guard }, '`batch`'],
    ]
    for (const [name, options, place] of refusals) {
      const message = await outcomeOf(calls.find((call) => call.name === name)!, options)
      expect(isRefusalOf(Object.keys(options)[0]!, message), `${name}: ${message}`).to.equal(true)
      expect(message, name).to.include(place)
    }
  })

  it('are refused in an operation, where they would be mistaken for its own', async () => {
    const { kv } = fixture()
    const extras = [{ ifVersion: 1 }, { version: 1 }, { fence: guard }, { overwrite: false }, { prefix: 'users/' }]
    for (const extra of extras) {
      const then = [{ put: 'unwritten', value: '', ...extra }]
      for (const run of [() => kv.batch(then), () => kv.txn({ else: then }), () => kv.view('').batch(then)])
        expect(await failureOf(run), JSON.stringify(extra)).to.be.instanceOf(quorate.InvalidArgumentError)
    }
    expect(await kv.get('unwritten')).to.equal(undefined)
  })

  it('are refused on the input or output of a job, unless the job has them too', async () => {
    const { store } = fixture()
    const job = { job: 'word-count', engine: 'inline', input: fromItems(['a']), output: toArray() } as const
    const parts = [
      { output: toArray({ reducers: 1 } as object) },
      { input: fromFiles('file', { skipBadRecords: 5 } as object) },
      // @ts-expect-error: The option is misplaced on purpose.
      { input: fromJob({ job: 'word-count', input: fromKv({ prefix: 'r', params: 1 }) }) },
    ]
    for (const part of parts) expect(() => store.mapReduce({ ...job, ...part })).to.throw('pass it to mapReduce()')
    expect(() => store.mapReduce({ ...job, output: { ...toKv({ prefix: 'a' }), ttlMs: 1 } })).to.throw('`ttlMs`')

    const shared = { reducers: 2, overwrite: true, timeoutMs: 60_000 }
    const { stats } = await store.mapReduce({ ...job, ...shared, output: toFolder('shared', shared) }).result()
    expect(stats.reducers).to.equal(2)
  })

  it('are refused at once by an iterator of a database that is still opening, which then works', async () => {
    const db = new QuorateLevel(fixture().kv)
    for (const level of [db, db.sublevel('sublevel')] as QuorateLevel[]) {
      for (const start of [level.iterator, level.keys, level.values])
        expect(() => start.call(level, { prefix: 'r' } as object)).to.throw(TypeError, '`prefix`')
      expect(await failureOf(() => level.clear(['r1'] as object))).to.be.instanceOf(TypeError)
    }
    expect(await db.get('r2')).to.equal('r2')
    await db.close()
  })

  it('may be shared among the calls of the store', async () => {
    const { kv, view, locks } = fixture()
    for (const store of [kv, view as unknown as typeof kv]) {
      const shared = { prefix: '{s}/', limit: 10, reverse: true, timeoutMs: 5000, ttlMs: 60_000, label: 'me' }
      await store.put('{s}/1', '1', shared)
      await store.batch([{ put: '{s}/2', value: '2', ...shared }], shared)
      const keys = await collect(store.keys(shared))
      expect(await store.getMany(keys, shared)).to.have.length(2)
      await store.update(keys[0]!, () => '3', shared)
      await store.delete(keys[0]!, shared)
      expect(await store.clear(shared)).to.equal(1)
    }
    await locks.lock('{s}').run(async (scope) => {
      await kv.put('{s}/1', '1', { ...scope, fence: scope.guard })
      const { handle: _handle, ...rest } = scope
      await kv.get('{s}/1', rest)
      const onlyToken = { signal: scope.signal, token: scope.token }
      expect(await kv.put('{s}/1', '2', onlyToken).catch(String)).to.match(/Unknown option `token`/)
      await fixture().queue.add({}, scope)
      await locks.lock('inner').run(() => kv.count(scope), scope)
    })
  })

  it('may be shared between a constructor and its calls, where they are in effect', async () => {
    const { kv } = fixture()
    const config = { location: 'shared node', listen: '127.0.0.1:0', secret: 'x'.repeat(32), shards: 4, workers: 0 }
    await (await openNode({ ...config, transport: tcp(config), bootstrap: { shards: 4 } })).close()
    // @ts-expect-error: The option is unknown on purpose.
    await (await openLocal({ id: 'a', bootstrap: true, logger: console, location: 'shared store' })).close()

    const lockOptions = { prefix: 'own/', session: { ttlMs: 5000 }, timeoutMs: 5000 }
    const locks = createLocks(kv, lockOptions)
    await locks.withLock('lock', lockOptions, () => {})
    await (await locks.election('election').campaign(lockOptions)).release()
    await locks.close(lockOptions)

    const levelOptions = { prefix: '{own}', valueEncoding: 'json' }
    await new QuorateLevel(kv, levelOptions).sublevel('a', levelOptions).sublevel('b', levelOptions).put('key', '1')

    const queueOptions = { maxAttempts: 3, concurrency: 2, timeoutMs: 5000 }
    const queue = new Queue(kv, 'shared', queueOptions)
    await queue.add({}, queueOptions)
    let worker: ReturnType<typeof queue.work> | undefined
    await new Promise((resolve, reject) => {
      worker = queue.work((_job, scope) => kv.put('by a job', '', { ...scope }).then(resolve, reject), queueOptions)
    })
    await worker?.close(queueOptions)
  })
})
