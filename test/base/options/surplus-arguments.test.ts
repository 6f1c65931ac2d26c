/**
 * Tests that no public call silently drops an options object or a function. The calls come from the package's types.
 */
import { readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { fileURLToPath, pathToFileURL } from 'node:url'
import { expect } from 'chai'
import ts from 'typescript'
import { packageFileUrl } from '../../../src/base/package-files.js'
import { fromItems, openLocal, toArray } from '../../../src/index.js'
import { createFence } from '../../../src/lock/index.js'
import { JobHandle } from '../../../src/mapreduce/api/job-handle.js'
import { cronCoordinator } from '../../../src/plugins/cron.js'
import { openMemory, SimulatedRuntime } from '../../../src/testing/index.js'
import { tcp } from '../../../src/transport/tcp.js'
import { createProgram } from '../../support/compiler.js'
import { calls, isLevelCall, runWith } from './calls.js'
import { type Fixture, failureOf, useFixture } from './fixture.js'

const exemptions = {
  'the application implements it, or only the package calls it':
    /^(Runtime|Logger|Transport|ValueCodec|StatusSource|\w+Options|TransportFixture|Job|(Streaming)?JobDefinition|JoinDefinition|JoinSides|JobEvents)\.|^new Node$|^TcpTransport\.send$|^Simulated\w+\.(nowMs|wallClockMs|random|randomBytes|defer|schedule)$/,
  'it is an error': /^new \w+Error$/,
  "it is EventEmitter's": /^(Locks|Quorate)\.(on|once|off)$/,
  'it only reads a clock or a random number':
    /^(Quorate|Node|LocalStore|MemoryStore)\.now$|^SeededRandom\.(uint32|next)$/,
  'it is an adapter, which another package calls': /^(KeyvStore|QuorateLevel|RunCoordinator)\./,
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
  const scope = Promise.withResolvers<object>()
  await using worker = f.queue.work((_job, given) => scope.resolve(given))
  await f.queue.add('job')
  await using memory = await openMemory()
  const simulation = new SimulatedRuntime({ seed: 1 })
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
    Totals: await f.totals(),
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
    JobScope: await scope.promise,
    MemoryStore: memory,
    JobHandle: JobHandle.prototype,
    OutputReader: f.output,
    TcpTransport: tcp(),
    SeededRandom: simulation.stream('stream'),
    SimulatedProcess: simulation.process('process'),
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

const complaintOf = async (call: () => unknown) => (await failureOf(call))?.message ?? 'none'

const loose = (owner: object, name: string): ((...args: unknown[]) => unknown) => Reflect.get(owner, name).bind(owner)
const nothing = () => {}

describe('a surplus argument', () => {
  const fixture = useFixture()

  it('is refused by every public call, from the first position that has no parameter', async () => {
    const found = await publicCalls(await samplesOf(fixture()))
    expect(found.size).to.be.above(300)
    const missed: string[] = []
    for (const [name, { parameters, invoke }] of found) {
      if (Object.values(exemptions).some((pattern) => pattern.test(name))) continue
      for (const value of [nothing, {}]) {
        const complaint = await complaintOf(() => invoke(Array(parameters + 1).fill(value)))
        if (!complaint.includes(`in argument ${parameters + 1}:`)) missed.push(`${name}: ${complaint}`)
      }
    }
    expect(missed).to.deep.equal([])
  }).timeout(120_000)

  it('is refused if it is a function in place of the options', async () => {
    const missed: string[] = []
    for (const call of calls.filter((each) => each.shape !== undefined && !isLevelCall(each))) {
      const complaint = await complaintOf(() => runWith(call, fixture(), () => nothing))
      if (!/function|Expected/.test(complaint)) missed.push(`${call.name}: ${complaint}`)
    }
    expect(missed).to.deep.equal([])
  })

  it('keeps a transaction from committing a delete whose condition it would drop', async () => {
    const { kv } = fixture()
    const complaint = await complaintOf(() => kv.transaction((tx) => loose(tx, 'delete')('r1', { ifRevision: 0 })))
    expect(complaint).to.include('in argument 2')
    expect(await kv.get('r1')).to.not.equal(undefined)
  })

  it('passes silently if it comes from an iteration or an event', async () => {
    const { store, kv } = fixture()
    const [lock, close] = [loose(store, 'lock'), loose(await openMemory(), 'close')]
    const useAsCallbacks = async () => {
      expect(['a', 'b'].map(lock)).to.have.length(2)
      await kv.transaction((tx) => Promise.all(['r1', 'r2'].map(tx.get.bind(tx))))
      await close('SIGTERM', 15)
      const context = new (class TestContext {
        name = 'test'
      })()
      for (const value of [new Event('abort'), Object.assign(new Error(), { path: 'a' }), context, null])
        await close(value)
    }
    expect(await complaintOf(useAsCallbacks)).to.equal('none')
  })
})
