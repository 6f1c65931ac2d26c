/** Lists every public call with valid arguments, and with the shape of its options if it has any. */

import { join } from 'node:path'
import { Writable } from 'node:stream'
import session from 'express-session'
import { optionTable as table } from '../../../scripts/reference/option-table.js'
import { isOfKind, type Kind, type Shape } from '../../../src/base/options/option-kinds.js'
import * as quorate from '../../../src/index.js'
import { QuorateLevel } from '../../../src/level/index.js'
import { createFence } from '../../../src/lock/index.js'
import { enableTracing } from '../../../src/opentelemetry/index.js'
import { cronCoordinator } from '../../../src/plugins/cron.js'
import { KeyvStore } from '../../../src/plugins/keyv.js'
import { sessionStore } from '../../../src/plugins/session.js'
import { Queue } from '../../../src/queue/index.js'
import { statusHandler } from '../../../src/status/index.js'
import { openMemory } from '../../../src/testing/index.js'
import { MemoryNetwork } from '../../../src/transport/memory.js'
import { tcp } from '../../../src/transport/tcp.js'
import { collect, countValues, type Fixture } from './fixture.js'

export interface Call {
  readonly name: string
  /** The shape of the options, which are the last argument that is not a function. */
  readonly shape: Shape | undefined
  /** Returns fresh valid arguments. With these, the call may still fail for a reason other than its arguments. */
  readonly argumentsOf: (fixture: Fixture) => unknown[]
  /** Makes the call, releases what it returns, and resolves to its result if that is plain data. */
  readonly run: (fixture: Fixture, values: readonly unknown[]) => Promise<unknown>
}

type Arguments = unknown[] | Call['argumentsOf']

/** A call of the method that `name` ends with. */
function method(
  name: string,
  ownerOf: (fixture: Fixture) => object,
  shape: Shape | undefined,
  values: Arguments,
): Call {
  const run: Call['run'] = async (fixture, given) => {
    const owner = (await ownerOf(fixture)) as Record<string, (...all: unknown[]) => unknown>
    return finish(await owner[name.split('.').at(-1)!]!(...given))
  }
  return { name, shape, argumentsOf: typeof values === 'function' ? values : () => [...values], run }
}

/** A call of a function, or of a constructor if `name` starts with `new`. */
function plain(name: string, target: object, shape: Shape | undefined, values: Arguments): Call {
  const invoke = (...all: unknown[]) =>
    name.startsWith('new ')
      ? Reflect.construct(target as () => void, all)
      : Reflect.apply(target as () => void, null, all)
  return method(name, () => ({ [name.split('.').at(-1)!]: invoke }), shape, values)
}

async function finish(result: unknown): Promise<unknown> {
  // biome-ignore lint/suspicious/noExplicitAny: any result of any call
  const found: any = Object(result)
  if (found instanceof QuorateLevel) await found.open()
  if (typeof found.all === 'function' && typeof found.nextv === 'function') return found.all()
  for (const name of ['release', 'revoke', 'cancel', 'close'])
    if (typeof found[name] === 'function') return void (await found[name]())
  if (Symbol.asyncIterator in found) return collect(found)
  return result
}

const firstOf =
  (start: (...all: never[]) => AsyncIterable<unknown>) =>
  async (...all: never[]) => {
    for await (const _ of start(...all)) return
  }

const syncOnce =
  (f: Fixture) =>
  async (...all: never[]) => {
    await using mirror = await f.view.mirror()
    await mirror.sync(...all)
  }

let spare: Promise<quorate.LocalStore> | undefined

/** A store that has been shut down, which still checks the options of another shutdown. */
function spareStore({ root }: Fixture): Promise<quorate.LocalStore> {
  spare ??= quorate.openLocal({ location: `${root}/spare` }).then((store) => store.shutdown().then(() => store))
  return spare
}

const nothing = () => undefined
const endpoint = () => new MemoryNetwork().transport('a')
const discard = () => new Writable({ write: (_chunk, _encoding, done) => done() })
const secret = 'x'.repeat(32)

/** The calls that the store and a view have in common. The keys `r1` to `r3` exist, and are only read. */
function storeCalls(name: 'kv' | 'view' | 'indexed', scan: Shape): Call[] {
  const call = (of: string, shape: Shape, values: Arguments) => method(`${name}.${of}`, (f) => f[name], shape, values)
  return [
    call('get', table.read, ['r1', {}]),
    call('getMany', table.read, [['r1', 'r2'], {}]),
    call('ttlMs', table.read, ['r1', {}]),
    call('put', table.put, ['put', 'put', {}]),
    call('delete', table.write, ['absent', {}]),
    call('increment', table.increment, ['counter', 0, {}]),
    call('batch', table.transaction, [[{ put: '{b}1', value: '1' }, { delete: '{b}2' }], {}]),
    call('getOrPut', table.getOrPut, ['r1', 'value', {}]),
    call('update', table.update, ['updated', () => 'value', {}]),
    call('updateMany', table.update, [['{m}1', '{m}2'], () => ['1', '2'], {}]),
    call('touch', table.change, ['absent', { ttlMs: 1000 }]),
    call('clear', table.clear, [{ prefix: 'nothing', lt: 'nothing else', gt: 'nothing' }]),
    ...['keys', 'count'].map((of) => call(of, scan, [{ prefix: 'r' }])),
    ...['scan', 'values'].map((of) => call(of, name === 'kv' ? scan : table.valueScan, [{ prefix: 'r' }])),
    call('watch', name === 'kv' ? table.watch : table.viewWatch, [{}]),
  ]
}

/** A call on the transaction, or on something within it. `name` ends with the method. */
function inTransaction(
  name: string,
  ownerOf: (tx: quorate.Transaction, f: Fixture) => object,
  shape: Shape,
  values: unknown[],
): Call {
  const run: Call['run'] = (f, given) =>
    f.kv.transaction((tx) => method(name, () => ownerOf(tx, f), shape, values).run(f, given))
  return { name, shape, argumentsOf: () => [...values], run }
}

const kv = (f: Fixture) => f.kv
const view = (f: Fixture) => f.view
const parts = (f: Fixture) => f.parts
const indexed = (f: Fixture) => f.indexed
const index = (f: Fixture) => f.indexed.indexes.value
const totals = (f: Fixture) => f.totals()
const locks = (f: Fixture) => f.locks
const cluster = (f: Fixture) => f.node.cluster
const queue = (f: Fixture) => f.queue
const db = (f: Fixture) => f.db
const network = () => new MemoryNetwork()
const keyv = (f: Fixture) => new KeyvStore(f.kv)
async function closedDatabase(f: Fixture): Promise<object> {
  const closed = new QuorateLevel(f.kv)
  await closed.close()
  return closed
}
const withKv =
  (...rest: unknown[]) =>
  (f: Fixture) => [f.kv, ...rest]
const inScratch = (options: object) => (f: Fixture) => [{ location: join(f.scratch, 'new'), ...options }]
const input = quorate.fromKv({ prefix: 'r' })
const noBackup = (f: Fixture) => join(f.root, 'no backup')

export const calls: readonly Call[] = [
  ...storeCalls('kv', table.scan),
  ...storeCalls('view', table.viewScan),
  method('kv.txn', kv, table.transaction, [{ if: [{ key: 'r1', version: 1 }], then: [{ get: 'r1' }] }, {}]),
  method('kv.transaction', kv, table.runTransaction, [() => 1, {}]),
  method('kv.snapshot', kv, table.snapshot, [{}]),
  method('view.follow', (f) => ({ follow: firstOf(f.view.follow.bind(f.view)) }), table.follow, [{}]),
  method('view.mirror', (f) => f.view, table.mirror, [{}]),
  method('mirror.sync', (f) => ({ sync: syncOnce(f) }), table.sync, [{}]),
  method('kv.view', kv, undefined, ['prefix', 'json']),
  method('kv.lease', kv, table.lease, [{ ttlMs: 1000 }]),
  method('lease.revoke', (f) => f.kv.lease({ ttlMs: 1000 }), table.wait, [{}]),
  ...storeCalls('indexed', table.viewScan).filter(({ shape }) => 'fence' in shape!),
  method('view.page', view, table.page, [{ prefix: 'r' }]),
  method('view.transaction', view, table.runTransaction, [() => 1, {}]),
  method('view.withIndex', view, undefined, ['name', nothing]),
  method('view.withUniqueIndex', view, undefined, ['name', nothing]),
  method('view.withMultiIndex', view, undefined, ['name', nothing]),
  method('view.withUniqueMultiIndex', view, undefined, ['name', nothing]),
  method('view.withSchema', view, table.withSchema, [{ '~standard': { version: 1, validate: nothing } }, {}]),
  method('view.destroy', (f) => f.kv.view('nothing/'), table.dropIndex, [{}]),
  method('view.buildIndexes', indexed, table.buildIndexes, [{}]),
  method('view.dropIndex', indexed, table.dropIndex, ['absent', {}]),
  method('view.parts.get', parts, table.read, [['r1'], {}]),
  method('view.parts.keys', parts, table.partsScan, [{ prefix: ['r1'] }]),
  method('view.parts.scan', parts, table.partsValueScan, [{ prefix: ['r1'] }]),
  method('view.parts.clear', parts, table.partsClear, [{ prefix: ['nothing'] }]),
  method('parts.view.watch', parts, table.partsWatch, [{}]),
  method('view.index.get', index, table.indexGet, ['"r1"', {}]),
  ...['scan', 'count'].map((of) => method(`view.index.${of}`, index, table.partsValueScan, [{ prefix: '"r1"' }])),
  method('view.index.page', index, table.page, [{ prefix: '"r1"' }]),
  method(
    'store.totals',
    (f) => f.store,
    table.totals,
    (f) => [f.parts, 'values', countValues, {}],
  ),
  method('totals.get', totals, table.totalsRead, ['r1', {}]),
  method('totals.scan', totals, table.totalsScan, [{ prefix: 'r1' }]),
  method('totals.page', totals, table.totalsPage, [{ prefix: 'r1' }]),
  method('totals.status', totals, table.totals, [{}]),
  method('view.dropTotals', view, table.totals, ['absent', {}]),
  inTransaction('kv.tx.scan', (tx) => tx, table.transactionScan, [{ prefix: 'r' }]),
  inTransaction('view.tx.put', (tx, f) => tx.view(f.view), table.transactionPut, ['put', 'value', {}]),
  inTransaction('view.tx.scan', (tx, f) => tx.view(f.view), table.transactionValueScan, [{ prefix: 'r' }]),
  inTransaction('view.tx.keys', (tx, f) => tx.view(f.view), table.transactionViewScan, [{ prefix: 'r' }]),
  inTransaction('view.tx.page', (tx, f) => tx.view(f.view), table.transactionPage, [{ prefix: 'r' }]),
  inTransaction('view.tx.index.scan', (tx, f) => tx.view(f.indexed).indexes.value, table.transactionValueScan, [
    { prefix: '"r1"' },
  ]),
  method('view.keyOf', view, undefined, ['key']),
  method('view.encode', view, undefined, ['value']),
  method('view.decode', view, undefined, [{ key: Buffer.from('key'), value: Buffer.from('1') }]),

  plain('openNode', quorate.openNode, table.member, (f) =>
    inScratch({ transport: endpoint(), id: 'a', bootstrap: { nodes: [{ id: 'a', address: 'a' }] } })(f),
  ),
  plain('openNode as a client', quorate.openNode, table.client, (f) => [
    { role: 'client', seeds: ['a'], transport: f.network.transport('client'), openTimeoutMs: 2000 },
  ]),
  plain('openLocal', quorate.openLocal, table.local, inScratch({})),
  plain('open', quorate.open, table.open, inScratch({ env: {} })),
  method('store.shutdown', spareStore, table.shutdown, [{}]),
  plain('openMemory', openMemory, table.memory, [{}]),
  plain('inspectFolder', quorate.inspectFolder, table.directory, inScratch({})),
  plain('recoverFromQuorumLoss', quorate.recoverFromQuorumLoss, table.recovery, inScratch({})),
  plain('recoverToBackup', quorate.recoverToBackup, table.survivors, (f) => [[noBackup(f)], discard(), {}]),
  plain('salvageLocal', quorate.salvageLocal, table.salvage, (f) => [noBackup(f), discard(), {}]),
  plain('checkLocal', quorate.checkLocal, table.checkLocal, (f) => [noBackup(f), {}]),
  plain('verifyBackup', quorate.verifyBackup, table.verifyBackup, (f) => [noBackup(f), {}]),
  plain('restoreKeys', quorate.restoreKeys, table.restoreKeys, (f) => [f.store.kv, noBackup(f), { prefix: 'a/' }]),
  plain('parts.restoreKeys', quorate.restoreKeys, table.restoreParts, (f) => [f.parts, noBackup(f), {}]),
  plain('verifyArchive', quorate.verifyArchive, table.verifyArchive, (f) => [noBackup(f), {}]),
  method(
    'store.backup',
    (f) => f.store,
    table.backup,
    () => [discard(), {}],
  ),
  method(
    'store.restore',
    (f) => f.store,
    table.restore,
    (f) => [noBackup(f), {}],
  ),
  method('node.ready', (f) => f.node, table.wait, [{}]),
  method('node.clusterStatus', (f) => f.node, table.wait, [{}]),
  method('cluster.remove', cluster, table.removeNode, ['a', {}]),
  method('cluster.replace', cluster, table.removeNode, ['a', 'b', {}]),
  method('cluster.drain', cluster, table.removeNode, ['a', {}]),
  method('cluster.checkStop', cluster, table.checkStop, ['a', { timeoutMs: 0 }]),
  method('cluster.undrain', cluster, table.administer, ['a', {}]),
  method('cluster.moveShard', cluster, table.administer, [1, 1, {}]),
  method('cluster.removeGroup', cluster, table.administer, [1, {}]),
  method('cluster.transfer', cluster, table.administer, [1, 'a', {}]),
  method('cluster.addGroup', cluster, table.addGroup, [{ requestId: '', timeoutMs: 0 }]),
  method('cluster.explain', cluster, table.wait, ['key', {}]),
  method('cluster.moves', cluster, table.wait, [{}]),
  method('cluster.shards', cluster, table.wait, [{}]),
  method('cluster.membersOf', cluster, undefined, [1]),
  method('cluster.check', cluster, table.check, [{ timeoutMs: 0 }]),
  method('cluster.backup', cluster, table.backup, () => [discard(), {}]),
  method('cluster.restore', cluster, table.restore, (f) => [noBackup(f), {}]),
  plain('statusHandler', statusHandler, table.statusHandler, (f) => [f.node, {}]),

  plain('tcp', tcp, table.tcp, [{}]),
  method('tcp.secure', () => tcp(), table.tcpSecurity, [{}]),
  plain('a client of tcp', (client: never) => tcp({ secret, clients: [client] }), table.tcpClient, [
    { secret: 'y'.repeat(32) },
  ]),
  plain('new MemoryNetwork', MemoryNetwork, table.network, [{}]),
  method('network.transport', network, table.networkEndpoint, ['a', {}]),
  method('network.crash', network, table.crash, ['a', {}]),
  method('network.cut', network, table.cut, ['a', 'b', {}]),
  method('network.setFaults', network, table.faults, [{}]),
  method('network.setLink', network, table.faults, ['a', 'b', {}]),
  method('network.isolate', network, undefined, ['a']),
  method('network.partition', network, undefined, [['a'], ['b']]),
  method('network.heal', network, undefined, ['a', 'b']),

  plain('createLocks', quorate.createLocks, table.locks, withKv({})),
  method('locks.acquire', locks, table.acquire, ['lock', {}]),
  method('locks.tryAcquire', locks, table.acquire, ['lock', {}]),
  method('locks.acquireAll', locks, table.acquire, [['lock'], {}]),
  method('lock.run', (f) => f.locks.lock('lock'), table.run, [nothing, {}]),
  method('semaphore.acquire', (f) => f.locks.semaphore('semaphore', 2), table.acquire, [{}]),
  method('election.campaign', (f) => f.locks.election('election'), table.acquire, [{}]),
  method('election.observe', (f) => ({ observe: firstOf((o) => f.locks.election('e').observe(o)) }), table.watchLock, [
    {},
  ]),
  method('locks.watch', (f) => ({ watch: firstOf(f.locks.watch.bind(f.locks)) }), table.watchLock, ['lock', {}]),
  method('locks.inspect', locks, table.wait, ['free', {}]),
  method('locks.list', locks, table.listLocks, [{ prefix: 'free' }]),
  method('locks.forceRelease', locks, table.wait, ['free', 1n, {}]),
  method('locks.close', (f) => quorate.createLocks(f.kv), table.closeLocks, [{}]),
  method('locks.lock', locks, undefined, ['lock']),
  method('locks.semaphore', locks, undefined, ['lock', 2]),
  method('locks.election', locks, undefined, ['lock']),
  method('handle.put', (f) => f.handle, table.guardedPut, ['{held}/key', 'value', {}]),
  method('handle.delete', (f) => f.handle, table.guardedDelete, ['{held}/absent', {}]),
  method('handle.release', (f) => f.locks.acquire('released', { mode: 'shared' }), table.wait, [{}]),
  method('group.release', (f) => f.locks.acquireAll(['released'], { mode: 'shared' }), table.wait, [{}]),
  method('election.resign', (f) => f.locks.election('election'), table.wait, [{}]),
  plain('createFence', createFence, undefined, withKv('resource')),
  method('fence.check', (f) => createFence(f.kv, 'resource'), table.wait, [7n, {}]),

  method('store.mapReduce', (f) => f.store, table.job, [
    { job: 'word-count', engine: 'inline', input, output: quorate.toArray() },
  ]),
  method('store.job', (f) => f.store, undefined, ['no id']),
  method('job.result', (f) => f.finishedJob, table.wait, [{}]),
  method('job.cancel', (f) => f.finishedJob, table.wait, ['reason', {}]),
  method('store.jobs', (f) => f.store, table.jobs, [{}]),
  plain('defineJob', quorate.defineJob, table.definition, [{ name: 'job', map: nothing, reduce: nothing }]),
  plain('defineJoin', quorate.defineJoin, table.join, [{ name: 'j', left: nothing, right: nothing, join: nothing }]),
  plain('fromFiles', quorate.fromFiles, table.fromFiles, [['file'], {}]),
  plain('fromItems', quorate.fromItems, undefined, [['item']]),
  plain('fromJob', quorate.fromJob, table.fromJob, [{ job: 'job', input }]),
  plain('fromKv', quorate.fromKv, table.fromKv, [{ prefix: 'a' }]),
  plain('fromKv(view)', quorate.fromKv, table.fromView, (f) => [f.kv.view('a/'), {}]),
  plain('fromKv(inputs)', quorate.fromKv, table.fromSeveral, [{ input }, {}]),
  plain('toKv(view)', quorate.toKv, table.toView, (f) => [f.kv.view('a/'), { mode: 'merge' }]),
  plain('toFolder', quorate.toFolder, table.toFolder, ['folder', {}]),
  plain('toKv', quorate.toKv, table.toKv, [{ prefix: 'a' }]),
  plain('toArray', quorate.toArray, table.toArray, [{}]),
  plain('openOutput', quorate.openOutput, table.openOutput, withKv('counts/', {})),
  method('output.get', (f) => f.output, table.openOutput, ['b', {}]),
  method('output.scan', (f) => f.output, table.output, [{}]),

  plain('new Queue', Queue, table.queue, withKv('name', {})),
  method('queue.add', queue, table.addJob, [{ to: 'ada' }, {}]),
  method('queue.operations', queue, table.jobOperations, [{ to: 'ada' }, {}]),
  method('queue.count', (f) => new Queue(f.kv, 'empty'), table.inspectQueue, [{}]),
  method('queue.counts', (f) => new Queue(f.kv, 'empty'), table.inspectQueue, [{}]),
  method('queue.get', queue, table.inspectQueue, ['id', {}]),
  method('queue.cancel', queue, table.cancelJob, ['id', {}]),
  method('queue.reschedule', queue, table.rescheduleJob, ['id', { delayMs: 0 }]),
  method('queue.tryAdd', queue, table.tryAddJob, [{ to: 'ada' }, { id: 'tried' }]),
  method('queue.list', queue, table.listJobs, [{}]),
  method('queue.page', queue, table.pageJobs, [{}]),
  method('queue.configure', (f) => new Queue(f.kv, 'configured'), table.configure, [{}]),
  method('queue.configuration', queue, table.configuration, [{}]),
  method('queue.schedule', (f) => new Queue(f.kv, 'scheduled'), table.schedule, ['id', { cron: '@daily', data: 1 }]),
  method('queue.unschedule', queue, table.inspectQueue, ['id', {}]),
  method('queue.schedules', queue, table.inspectQueue, [{}]),
  method('queue.failed', queue, table.inspectQueue, [{}]),
  method('queue.retry', queue, table.retryJob, ['id', {}]),
  method('queue.forget', queue, table.write, ['id', {}]),
  method('queue.work', (f) => new Queue(f.kv, 'empty'), table.work, [nothing, {}]),
  method('worker.close', (f) => new Queue(f.kv, 'empty').work(nothing), table.wait, [{}]),

  plain('new QuorateLevel', QuorateLevel, table.level, withKv({})),
  method('db.open', closedDatabase, table.levelOpen, [{}]),
  method('db.sublevel', db, table.sublevel, ['name', {}]),
  ...['get', 'has'].map((name) => method(`db.${name}`, db, table.levelRead, ['r1', {}])),
  ...['getMany', 'hasMany'].map((name) => method(`db.${name}`, db, table.levelRead, [['r1'], {}])),
  method('db.put', db, table.levelPut, ['put', 'value', {}]),
  method('db.del', db, table.levelDelete, ['absent', {}]),
  method('db.batch', db, table.levelBatch, [[{ type: 'put', key: 'put', value: 'value' }], {}]),
  ...['iterator', 'keys', 'values'].map((name) =>
    method(`db.${name}`, db, table.levelIterator, [{ gte: 'r', lt: 's' }]),
  ),
  method('db.clear', db, table.levelClear, [{ gt: 'zz', lt: 'a' }]),

  plain('new KeyvStore', KeyvStore, undefined, withKv('keyv/')),
  ...['get', 'has', 'delete'].map((name) => method(`keyv.${name}`, keyv, undefined, ['key'])),
  ...['getMany', 'deleteMany'].map((name) => method(`keyv.${name}`, keyv, undefined, [['key']])),
  method('keyv.set', keyv, undefined, ['key', 'value', 1000]),
  method('keyv.setMany', keyv, undefined, [[{ key: 'key', value: 'value', ttl: 1000 }]]),
  plain('sessionStore', sessionStore, undefined, (f) => [session, f.kv, 'sessions/']),
  plain('enableTracing', (options: object) => enableTracing(options)(), table.tracing, [{}]),
  plain('cronCoordinator', cronCoordinator, undefined, withKv('cron/')),
  method('cron.shouldRun', (f) => cronCoordinator(f.kv), undefined, ['key', 1000]),
]

/** Whether a call belongs to the abstract-level interface, which has its own conventions for options and errors. */
export function isLevelCall({ name }: Call): boolean {
  return /^db\.|QuorateLevel/.test(name)
}

/** Whether valid arguments make a call create a data directory, which takes too long to repeat thousands of times. */
export function opensDirectory({ name }: Call): boolean {
  return ['open', 'openNode', 'openLocal'].includes(name)
}

/** Runs a call with its options changed. For a call that opens a directory, it stops after the options are checked. */
export function runWith(call: Call, fixture: Fixture, change: (options: object) => unknown): Promise<unknown> {
  const values = call.argumentsOf(fixture)
  const position = values.findLastIndex((value) => typeof value !== 'function')
  values[position] = change({ ...(values[position] as object), ...(opensDirectory(call) && { location: '' }) })
  return call.run(fixture, values)
}

const samples: readonly unknown[] = [
  ...[1000, 'text', true, nothing, ['text'], [], {}, new AbortController().signal],
  ...[endpoint(), new MemoryNetwork().runtime, console],
]

/** One valid and one invalid value for a kind. Either is undefined if there is no sample of it. */
export function valuesOf(kind: Kind): { readonly valid: unknown; readonly invalid: unknown } {
  return {
    valid: samples.find((value) => isOfKind(value, kind)),
    invalid: [null, 7n].find((value) => !isOfKind(value, kind)),
  }
}
