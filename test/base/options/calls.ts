/** Lists every public call that takes options, with its option shape and a function that invokes it. */
import { isBytes } from '../../../src/base/bytes.js'
import type { Kind, Shape } from '../../../src/base/options/option-kinds.js'
import { optionTable, partTable } from '../../../src/base/options/options.js'
import { Administration, type AdministrationOptions } from '../../../src/cluster/administration.js'
import {
  createLocks,
  defineJob,
  defineJoin,
  fromKv,
  inspectFolder,
  type LocalStore,
  openLocal,
  openNode,
  openOutput,
  recoverFromQuorumLoss,
  toArray,
  toFolder,
  toKv,
} from '../../../src/index.js'
import { type StatusSource, statusHandler } from '../../../src/status/index.js'
import { MemoryNetwork } from '../../../src/transport/memory.js'
import { tcp } from '../../../src/transport/tcp.js'

export interface Call {
  readonly name: string
  readonly shape: Shape
  /** Throws or rejects if the options are invalid. With valid options, it may still fail for another reason. */
  readonly run: (options: never, store: LocalStore) => unknown
  /** Values for the required options. */
  readonly required?: object
}

async function firstOf(entries: AsyncIterable<unknown>): Promise<void> {
  for await (const _ of entries) return
}

const network = new MemoryNetwork()
const cluster = new Administration({ requestTimeoutMs: 1 } as AdministrationOptions)
const update = () => undefined
const join = { name: 'join', left: () => 'a', right: () => 'a', join: () => 1 }
const definition = { name: 'job', map: () => {}, reduce: () => {} }

export const calls: readonly Call[] = [
  { name: 'kv.get', shape: optionTable.read, run: (options, { kv }) => kv.get('key', options) },
  { name: 'kv.getMany', shape: optionTable.read, run: (options, { kv }) => kv.getMany(['key'], options) },
  { name: 'kv.ttlMs', shape: optionTable.read, run: (options, { kv }) => kv.ttlMs('key', options) },
  { name: 'kv.put', shape: optionTable.put, run: (options, { kv }) => kv.put('key', 'value', options) },
  { name: 'kv.delete', shape: optionTable.write, run: (options, { kv }) => kv.delete('key', options) },
  { name: 'kv.increment', shape: optionTable.write, run: (options, { kv }) => kv.increment('number', 1, options) },
  {
    name: 'kv.txn',
    shape: optionTable.transaction,
    run: (options, { kv }) => kv.txn({ then: [{ get: 'key' }] }, options),
  },
  {
    name: 'a transaction',
    shape: partTable.request,
    run: (request, { kv }) => kv.txn(request),
    required: { then: [{ get: 'key' }] },
  },
  {
    name: 'kv.batch',
    shape: optionTable.transaction,
    run: (options, { kv }) => kv.batch([{ delete: 'key' }], options),
  },
  { name: 'kv.getOrPut', shape: optionTable.change, run: (options, { kv }) => kv.getOrPut('key', 'value', options) },
  { name: 'kv.update', shape: optionTable.change, run: (options, { kv }) => kv.update('key', update, options) },
  {
    name: 'kv.updateMany',
    shape: optionTable.change,
    run: (options, { kv }) => kv.updateMany(['key'], () => [undefined], options),
  },
  { name: 'kv.touch', shape: optionTable.change, run: (options, { kv }) => kv.touch('key', options) },
  {
    name: 'kv.clear',
    shape: optionTable.clear,
    run: (options, { kv }) => kv.clear(options),
    required: { prefix: 'nothing has this' },
  },
  { name: 'kv.scan', shape: optionTable.scan, run: (options, { kv }) => firstOf(kv.scan(options)) },
  { name: 'kv.keys', shape: optionTable.scan, run: (options, { kv }) => firstOf(kv.keys(options)) },
  { name: 'kv.values', shape: optionTable.scan, run: (options, { kv }) => firstOf(kv.values(options)) },
  { name: 'kv.count', shape: optionTable.scan, run: (options, { kv }) => kv.count(options) },
  { name: 'kv.watch', shape: optionTable.watch, run: (options, { kv }) => kv.watch(options).close() },
  {
    name: 'kv.lease',
    shape: optionTable.lease,
    run: (options, { kv }) => kv.lease(options).revoke(),
    required: { ttlMs: 1000 },
  },
  {
    name: 'lease.revoke',
    shape: optionTable.wait,
    run: (options, { kv }) => kv.lease({ ttlMs: 1000 }).revoke(options),
  },

  {
    name: 'openNode',
    shape: optionTable.member,
    run: (options) => openNode(options),
    required: { transport: network.transport('a'), location: '' },
  },
  {
    name: 'openNode as a client',
    shape: optionTable.client,
    run: (options) => openNode(options),
    required: { role: 'client', seeds: [], transport: network.transport('a') },
  },
  { name: 'openLocal', shape: optionTable.local, run: (options) => openLocal(options), required: { location: '' } },
  {
    name: 'inspectFolder',
    shape: optionTable.directory,
    run: (options) => inspectFolder(options),
    required: { location: '' },
  },
  {
    name: 'recoverFromQuorumLoss',
    shape: optionTable.recovery,
    run: (options) => recoverFromQuorumLoss(options),
    required: { location: '' },
  },
  { name: 'cluster.remove', shape: optionTable.wait, run: (options) => cluster.remove('a', options) },
  { name: 'cluster.replace', shape: optionTable.wait, run: (options) => cluster.replace('a', 'b', options) },
  { name: 'cluster.moveShard', shape: optionTable.wait, run: (options) => cluster.moveShard(1, 1, options) },
  { name: 'cluster.addGroup', shape: optionTable.addGroup, run: (options) => cluster.addGroup(options) },
  { name: 'cluster.removeGroup', shape: optionTable.wait, run: (options) => cluster.removeGroup(1, options) },
  { name: 'cluster.drain', shape: optionTable.wait, run: (options) => cluster.drain('a', options) },
  { name: 'cluster.undrain', shape: optionTable.wait, run: (options) => cluster.undrain('a', options) },
  { name: 'cluster.explain', shape: optionTable.wait, run: (options) => cluster.explain('key', options) },
  { name: 'cluster.moves', shape: optionTable.wait, run: (options) => cluster.moves(options) },
  { name: 'cluster.transfer', shape: optionTable.wait, run: (options) => cluster.transfer(1, 'a', options) },

  { name: 'tcp', shape: optionTable.tcp, run: (options) => tcp(options) },
  { name: 'tcp().secure', shape: optionTable.tcpSecurity, run: (options) => tcp().secure(options) },
  {
    name: 'a client of tcp',
    shape: partTable.tcpClient,
    run: (client) => tcp({ secret: 'x'.repeat(32), clients: [client] }),
    required: { secret: 'y'.repeat(32) },
  },
  { name: 'MemoryNetwork', shape: optionTable.network, run: (options) => new MemoryNetwork(options) },
  { name: 'network.transport', shape: optionTable.networkEndpoint, run: (options) => network.transport('a', options) },
  { name: 'network.crash', shape: optionTable.crash, run: (options) => network.crash('a', options) },
  { name: 'network.cut', shape: optionTable.cut, run: (options) => network.cut('a', 'b', options) },
  { name: 'network.setFaults', shape: partTable.faults, run: (faults) => new MemoryNetwork().setFaults(faults) },

  {
    name: 'statusHandler',
    shape: optionTable.statusHandler,
    run: (options) => statusHandler({} as StatusSource, options),
  },

  { name: 'createLocks', shape: optionTable.locks, run: (options, { kv }) => createLocks(kv, options).close() },
  {
    name: 'locks.acquire',
    shape: optionTable.acquire,
    run: async (options, { locks }) => (await locks.acquire('lock', options)).release(),
  },
  {
    name: 'locks.tryAcquire',
    shape: optionTable.acquire,
    run: async (options, { locks }) => (await locks.tryAcquire('lock', options))?.release(),
  },
  {
    name: 'locks.withLock',
    shape: optionTable.run,
    run: (options, { locks }) => locks.withLock('lock', options, update),
  },
  { name: 'lock.run', shape: optionTable.run, run: (options, { locks }) => locks.lock('lock').run(update, options) },
  { name: 'locks.inspect', shape: optionTable.wait, run: (options, { locks }) => locks.inspect('lock', options) },
  { name: 'locks.close', shape: optionTable.closeLocks, run: (options, { kv }) => createLocks(kv).close(options) },

  {
    name: 'mapReduce',
    shape: optionTable.job,
    run: (options, store) => store.mapReduce(options).cancel(),
    required: { job: 'job', input: fromKv({ prefix: 'a' }), output: toArray() },
  },
  { name: 'defineJob', shape: partTable.definition, run: (input) => defineJob(input), required: definition },
  { name: 'defineJoin', shape: partTable.join, run: (input) => defineJoin(input), required: join },
  { name: 'fromKv', shape: optionTable.fromKv, run: (options) => fromKv(options), required: { prefix: 'a' } },
  { name: 'toFolder', shape: optionTable.toFolder, run: (options) => toFolder('folder', options) },
  { name: 'toKv', shape: optionTable.toKv, run: (options) => toKv(options), required: { prefix: 'a' } },
  { name: 'toArray', shape: optionTable.toArray, run: (options) => toArray(options) },
  { name: 'openOutput', shape: optionTable.wait, run: (options, { kv }) => openOutput(kv, 'absent', options) },
]

const samples: readonly unknown[] = [
  1000,
  'text',
  true,
  update,
  [],
  {},
  new AbortController().signal,
  network.transport('sample'),
  network.runtime,
]

/** One valid and one invalid value for a kind. Either is undefined if no such value exists. */
export function valuesOf(kind: Kind): { readonly valid: unknown; readonly invalid: unknown } {
  const isValid = (value: unknown) => typeof value === kind.type || kind.accepts(value)
  return { valid: samples.find(isValid), invalid: [null, 7n, isBytes].find((value) => !isValid(value)) }
}
