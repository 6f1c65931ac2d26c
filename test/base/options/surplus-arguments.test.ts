/** Tests that no public call silently drops an options object or a function. The calls come from the package's types. */
import { readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { Readable } from 'node:stream'
import { fileURLToPath, pathToFileURL } from 'node:url'
import { expect } from 'chai'
import session from 'express-session'
import ts from 'typescript'
import { packageFileUrl } from '../../../src/base/package-files.js'
import { afterTick } from '../../../src/base/runtime.js'
import { ignoredArgumentCode } from '../../../src/base/surplus-arguments.js'
import { forgetWarnings } from '../../../src/base/warn-once.js'
import { fromItems, InvalidArgumentError, openLocal, toArray } from '../../../src/index.js'
import { createFence } from '../../../src/lock/index.js'
import { cronCoordinator } from '../../../src/plugins/cron.js'
import { sessionStore } from '../../../src/plugins/session.js'
import { openMemory } from '../../../src/testing/index.js'
import { createProgram } from '../../support/compiler.js'
import { withWarnings } from '../../support/warnings.js'
import { calls, runWith } from './calls.js'
import { type Fixture, failureOf, useFixture } from './fixture.js'

const exemptions = {
  'the application implements it, or only the package calls it':
    /^(Runtime|Database\w*|Logger|Transport|ValueCodec|MessengerFace|Placement|StatusSource|\w+Options|TransportFixture|ModelLease|Job|JobDefinition|JoinDefinition|JoinSides|JobEvents)\.|^new (Node|TcpCounters)$|^TcpTransport\.send$|^Simulated\w+\.(nowMs|wallClockMs|random|randomBytes|defer|schedule)$/,
  'it is an error, or inspects one': /^new \w+Error$|^(messageOf|isError|storageFailure)$/,
  "it is EventEmitter's": /^(Locks|Quorate)\.(on|once|off)$/,
  'it only reads a clock or a random number': /^MemoryStore\.now$|^SeededRandom\.(uint32|next)$/,
  'it has a rest parameter': /^MemoryNetwork\.partition$/,
}

/** Runs a job on this thread, and returns the objects that its functions have received. */
async function taskSamples(directory: string): Promise<Record<string, object>> {
  const job = pathToFileURL(join(directory, 'job.mjs'))
  const source = `import { defineJob } from '${packageFileUrl('dist/src/index.js')}'
    export default defineJob({
      name: 'job',
      map(_, task) {
        globalThis.taskSamples = { MapContext: task, TaskContext: task, Counter: task.counter('a') }
        task.emit('a', 1)
      },
      reduce(_, values, task) { globalThis.taskSamples.ReduceContext = task },
    })`
  writeFileSync(job, source)
  await using store = await openLocal({ location: join(directory, 'jobs'), jobs: { job } })
  await store.mapReduce({ job: 'job', engine: 'inline', input: fromItems(['a']), output: toArray() }).result()
  return Reflect.get(globalThis, 'taskSamples')
}

/** An object of each public type that is no exported class. */
async function samplesOf(f: Fixture): Promise<Record<string, object>> {
  await using snapshot = await f.kv.snapshot()
  await using watch = f.kv.watch()
  await using viewWatch = f.view.watch()
  await using follower = f.view.follow()
  await using mirror = await f.view.mirror()
  await using worker = f.queue.work(() => {})
  await using memory = await openMemory()
  const all = (sample: object, ...types: string[]) => Object.fromEntries(types.map((type) => [type, sample]))
  return {
    ...all(f.kv, 'KV', 'Store', 'ViewFactory'),
    ...all(f.view, 'View', 'AnyView', 'SnapshotReadable', 'Transactional'),
    ...all(f.indexed.indexes.value, 'ViewIndex', 'UniqueViewIndex'),
    ...(await f.kv.transaction((tx) => ({ Transaction: tx, TransactionView: tx.view(f.view) }))),
    ...(await taskSamples(f.root)),
    Administration: f.node.cluster,
    LocalStore: f.store,
    Quorate: f.store,
    StatusStore: f.store,
    Lease: f.kv.lease({ ttlMs: 1000 }),
    Watch: watch,
    ViewWatch: viewWatch,
    ViewFollower: follower,
    Mirror: mirror,
    Snapshot: snapshot,
    SnapshotView: snapshot.view(f.view),
    TokenFence: createFence(f.kv, 'fence'),
    Election: f.locks.election('election'),
    LockGroup: await f.locks.acquireAll([]),
    LockHandle: f.handle,
    Locks: f.locks,
    NamedLock: f.locks.lock('lock'),
    RunCoordinator: cronCoordinator(f.kv),
    QueueWorker: worker,
    MemoryStore: memory,
  }
}

interface PublicCall {
  readonly parameters: number
  readonly invoke: (args: unknown[]) => unknown
}

/** Lists the functions, constructors and methods that the entry points declare. */
async function publicCalls(samples: Record<string, object>): Promise<Map<string, PublicCall>> {
  const { exports } = JSON.parse(readFileSync(packageFileUrl('package.json'), 'utf8'))
  const entries = Object.values<{ default?: string }>(exports).flatMap((entry) =>
    entry.default === undefined ? [] : [packageFileUrl(entry.default.replace('bundle', 'src'))],
  )
  const typesOf = (entry: URL) => fileURLToPath(entry).replace(/js$/, 'd.ts')
  const options = { module: ts.ModuleKind.NodeNext, lib: ['lib.esnext.d.ts'], strict: true, types: [] }
  const program = createProgram(entries.map(typesOf), options)
  const checker = program.getTypeChecker()
  const modules = await Promise.all(entries.map((entry) => import(entry.href)))
  const values = Object.assign({}, ...modules)
  const found = new Map<string, PublicCall>()
  const add = (name: string, signatures: readonly ts.Signature[], invoke: PublicCall['invoke']) => {
    if (signatures.length > 0)
      found.set(name, { parameters: Math.max(...signatures.map(({ parameters }) => parameters.length)), invoke })
  }
  for (const entry of entries)
    for (const alias of checker.getExportsOfModule(
      checker.getSymbolAtLocation(program.getSourceFile(typesOf(entry))!)!,
    )) {
      const symbol = alias.flags & ts.SymbolFlags.Alias ? checker.getAliasedSymbol(alias) : alias
      const [{ name }, value, type] = [symbol, values[alias.name], checker.getTypeOfSymbol(symbol)]
      if (value !== undefined) {
        add(name, type.getCallSignatures(), (args) => value(...args))
        add(`new ${name}`, type.getConstructSignatures(), (args) => new value(...args))
      }
      const owner = samples[name] ?? value?.prototype
      for (const member of checker.getDeclaredTypeOfSymbol(symbol).getProperties())
        if (member.declarations?.[0]?.getSourceFile().fileName.includes('/dist/src/') && !member.name.startsWith('__@'))
          add(`${name}.${member.name}`, checker.getTypeOfSymbol(member).getCallSignatures(), (args) =>
            owner[member.name](...args),
          )
    }
  return found
}

/** Returns the message of a call's refusal or warning. The warning is thrown, so that the call has no effect. */
async function complaintOf(call: () => unknown): Promise<string> {
  const { emitWarning } = process
  process.emitWarning = (message) => {
    throw new Error(String(message))
  }
  try {
    return (await failureOf(call))?.message ?? 'none'
  } finally {
    process.emitWarning = emitWarning
  }
}

const loose = (owner: object, name: string): ((...args: unknown[]) => unknown) => Reflect.get(owner, name).bind(owner)
const nothing = () => {}

describe('a surplus argument', () => {
  const fixture = useFixture()
  beforeEach(forgetWarnings)

  it('is reported by every public call, from the first position that has no parameter', async () => {
    const found = await publicCalls(await samplesOf(fixture()))
    expect(found.size).to.be.above(300)
    const missed: string[] = []
    for (const [name, { parameters, invoke }] of found) {
      if (Object.values(exemptions).some((pattern) => pattern.test(name))) continue
      for (const value of [nothing, { ttlMs: 1000 }]) {
        const complaint = await complaintOf(() => invoke(Array(parameters + 1).fill(value)))
        if (!complaint.includes(`in argument ${parameters + 1}:`)) missed.push(`${name}: ${complaint}`)
      }
    }
    expect(missed).to.deep.equal([])
  }).timeout(120_000)

  it('is reported by the objects that have the types of other packages', async () => {
    const { kv, db } = fixture()
    expect(await complaintOf(() => loose(db.sublevel('a'), 'close')(nothing))).to.include('in argument 1')
    expect(await complaintOf(() => loose(sessionStore(session, kv), 'get')('a', nothing, { a: 1 }))).to.include(
      'in argument 3',
    )
  })

  it('is reported if it is a function in place of the options', async () => {
    const missed: string[] = []
    for (const call of calls.filter(({ shape }) => shape !== undefined)) {
      const complaint = await complaintOf(() => runWith(call, fixture(), () => nothing))
      if (!/function|Expected/.test(complaint)) missed.push(`${call.name}: ${complaint}`)
    }
    expect(missed).to.deep.equal([])
  })

  it('is refused where it would replace taking a lock', () => {
    const { node, store, locks } = fixture()
    class Settings {
      ttlMs = 600_000
    }
    for (const value of [nothing, { mode: 'shared' }, new Settings()]) {
      for (const owner of [node, store, locks])
        expect(() => loose(owner, 'lock')('a', value)).to.throw(InvalidArgumentError, '`run`')
      expect(() => loose(locks, 'semaphore')('a', 2, value)).to.throw(InvalidArgumentError, '`run`')
      expect(() => loose(locks, 'election')('a', value)).to.throw(InvalidArgumentError, '`campaign`')
    }
  })

  it('is refused where it would leave data unprotected', async () => {
    await using store = await openMemory()
    const view = store.kv.view('a/')
    const fence = await view.put('b', 1).then(() => store.kv.get('a/b'))
    for (const owner of [store.kv, view])
      for (const options of [{ fence }, { limit: 0 }])
        expect(() => loose(owner, 'clear')({ prefix: '' }, options)).to.throw(InvalidArgumentError, 'first argument')
    for (const owner of [store.kv, view])
      for (const bound of ['gt', 'gte', 'lt', 'lte'])
        expect(() => loose(owner, 'clear')({ prefix: '' }, { [bound]: 'm' })).to.throw(InvalidArgumentError, bound)
    expect(() => loose(view, 'clear')({ gte: 'a' }, { lt: 'b' })).to.throw(InvalidArgumentError, '`lt`')
    expect(() => loose(view, 'clear')({}, { prefix: 'c', timeoutMs: 1 })).to.throw(InvalidArgumentError, '`prefix`')
    for (const options of [{ fence }, { limit: 0 }, { lt: 'b' }])
      expect(() => loose(view, 'destroy')({}, options)).to.throw(InvalidArgumentError, 'call `clear`')
    expect(await view.count()).to.equal(1)
    for (const kind of ['Index', 'MultiIndex'])
      expect(() => loose(view, `with${kind}`)('a', String, { unique: true })).to.throw(`withUnique${kind}`)
  })

  it('only causes a warning if the protection is in effect, or was not requested', async () => {
    await using store = await openMemory()
    const view = store.kv.view('a/')
    const [clear, range] = [loose(view, 'clear'), { prefix: '', limit: 1 }]
    for (const call of [
      () => clear(range, range),
      () => clear({ prefix: '' }, { limit: Number.POSITIVE_INFINITY }),
      () => clear({ gt: 'a', lte: 'c' }, { gte: 'a', lt: 'd' }),
      () => clear({ gte: 'ab', lt: 'ac' }, { prefix: 'a' }),
      () => clear({}, { prefix: '', gte: '', lt: null }),
      () => clear({}, { prefix: view.prefix, location: 'the settings of an application' }),
      () => store.lock('a').run((scope) => clear({ prefix: '' }, scope)),
      () => store.lock('a').run((scope) => loose(view, 'destroy')({}, scope)),
      () => loose(view, 'withIndex')('a', String, { unique: false }),
      () => loose(view, 'withUniqueIndex')('a', String, { unique: true }),
    ])
      expect(await complaintOf(call)).to.include('ignores the options')
  })

  it('passes silently if it comes from an iteration or an event', async () => {
    const { store, kv } = fixture()
    const [lock, close] = [loose(store, 'lock'), loose(await openMemory(), 'close')]
    const useAsCallbacks = async () => {
      expect(['a', 'b'].map(lock)).to.have.length(2)
      new Map([[{ mode: 'shared' }, 'a']]).forEach(lock)
      lock('a', 'label', { label: 'a' })
      lock('a', { ttlMs: undefined })
      await kv.transaction((tx) => Promise.all(['r1', 'r2'].map(tx.get.bind(tx))))
      await Promise.all([{ a: 1 }].map(close))
      await close('SIGTERM', 15)
      const context = new (class TestContext {
        name = 'test'
      })()
      for (const value of [new Event('abort'), Object.assign(new Error(), { path: 'a' }), context, null, {}])
        await close(value)
    }
    expect(await complaintOf(useAsCallbacks)).to.equal('none')
  })

  it('causes one warning if it is doubtful, and the call works', () =>
    withWarnings(ignoredArgumentCode, async (warnings) => {
      const store = await openMemory()
      expect(await Readable.from(['a', 'b']).map(loose(store, 'lock')).toArray()).to.have.length(2)
      await store.kv.put('a', 'b').then(loose(store, 'close'))
      expect(await failureOf(() => store.kv.get('a'))).to.include({ code: 'CLOSED' })
      await afterTick()
      expect(warnings).to.have.length(2)
    }))
})
