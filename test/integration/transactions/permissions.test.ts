/** A transaction gives a restricted client nothing that its permissions deny. */
import { expect } from 'chai'
import { Writer } from '../../../src/base/codec.js'
import type { Node, Store } from '../../../src/index.js'
import { CommandType, writeBatchHeader, writeCommand } from '../../../src/protocol/entries/command.js'
import { encodeStep, type Step, StepAction } from '../../../src/protocol/entries/commit-step.js'
import type { Footprint } from '../../../src/protocol/keys/footprint.js'
import { refusedParts } from '../../../src/protocol/messages/access.js'
import { RequestKind } from '../../../src/protocol/messages/kv-protocol.js'
import { encodeReservation, encodeValidation } from '../../../src/protocol/messages/transaction-protocol.js'
import { tcp } from '../../../src/transport/tcp.js'
import { TestCluster } from '../../support/cluster.js'
import { failureOf } from './support.js'

const [secret, readerSecret, tenantSecret] = ['nodes', 'reader', 'tenant'].map((name) => name.padEnd(32, '.')) as [
  string,
  string,
  string,
]
const keys = Array.from({ length: 8 }, (_, at) => `tenant/${at}`)

describe('the transactions of a restricted client', () => {
  let cluster: TestCluster
  let clients: Node[]
  let [kv, reader, tenant] = [] as unknown as [Store, Store, Store]

  before(async () => {
    const rules = [
      { secret: readerSecret, readOnly: true },
      { secret: tenantSecret, prefix: 'tenant/' },
    ]
    const transport = (listen: string) => tcp({ listen, secret, clients: rules })
    cluster = await TestCluster.open(1, { bootstrap: { groups: 2 }, transport })
    clients = await Promise.all(rules.map((rule) => cluster.openClient({ transport: tcp({ secret: rule.secret }) })))
    kv = cluster.nodes.get('n1')!.kv
    reader = clients[0]!.kv
    tenant = clients[1]!.kv
  })

  after(async () => {
    await Promise.all(clients.map((client) => client.close()))
    await cluster.close()
  })

  it('work within its prefix, also under contention', async () => {
    const add = () =>
      tenant.transaction(async (tx) => [await tx.count({ prefix: 'tenant/' }), keys.map((key) => tx.increment(key))])
    await Promise.all([add(), add(), add()])
    expect((await kv.getMany(keys)).map((entry) => String(entry?.value))).to.deep.equal(keys.map(() => '3'))
  })

  it('add to its counters, and wait for the locks of other sums', async () => {
    let runs = 0
    const add = () => tenant.transaction((tx) => [runs++, keys.map((key) => tx.sum(key, 2))])
    await Promise.all([add(), add(), add()])
    expect([runs, ...(await kv.getMany(keys)).map((entry) => Number(entry!.value))]).to.deep.equal([
      3,
      ...keys.map(() => 9),
    ])
  })

  it('maintain, build, read and drop the indexes of its views', async () => {
    const viewOf = (store: Store) => store.view<number>('tenant/view/').withUniqueIndex('value', (value) => value)
    await viewOf(tenant).put('a', 1)
    await viewOf(tenant).buildIndexes({ repair: true })
    for (const { indexes } of [tenant, reader].map(viewOf))
      expect([(await indexes.value.get(1))?.key, await indexes.value.count()]).to.deep.equal(['a', 1])
    expect(await viewOf(tenant).dropIndex('value')).to.equal(true)
    expect(await viewOf(tenant).clear()).to.equal(1)
  })

  it('check a function without the right to record that', async () => {
    const viewOf = (store: Store, keyOf: (value: number) => number) =>
      store.view<number>('tenant/checked/').withIndex('value', keyOf)
    await viewOf(tenant, (value) => value).put('a', 1)
    await viewOf(reader, (number) => number).buildIndexes()
    expect(await failureOf(viewOf(reader, (value) => -value).buildIndexes())).to.include({ code: 'INDEX_MISMATCH' })
    await tenant.view('tenant/checked/').destroy()
  })

  it('can neither bypass the index of a wider view, nor lift its guard', async () => {
    const wider = kv.view('ten').withIndex('none', () => undefined)
    await wider.buildIndexes()
    const lift = tenant.backend.changeGuard({ prefix: 'ten', revision: Number.MAX_SAFE_INTEGER }, false, {})
    expect(await failureOf(lift)).to.include({ code: 'NOT_ALLOWED' })
    expect(await failureOf(tenant.put('tenant/plain', '1'))).to.include({ code: 'INDEX_MISMATCH' })
    await wider.dropIndex('none')
  })

  it('are refused as a whole if they touch any other key', async () => {
    const before = await kv.getMany(keys)
    const fence = { key: 'other', revision: 0 }
    for (const call of [
      () => tenant.transaction((tx) => [...keys, 'other'].map((key) => tx.put(key, 'changed'))),
      () => tenant.transaction((tx) => ['other', ...keys].map((key) => tx.delete(key))),
      () => tenant.transaction((tx) => [...keys, 'other'].map((key) => tx.sum(key, 1))),
      () => reader.transaction((tx) => tx.sum(keys[0]!, 1)),
      () => tenant.transaction((tx) => tx.get('other')),
      () => tenant.transaction((tx) => tx.count({ prefix: 'tenant' })),
      () => tenant.transaction((tx) => tx.put(keys[0]!, 'changed'), { fence }),
      () => reader.transaction((tx) => tx.put(keys[0]!, 'changed')),
    ])
      expect((await failureOf(call())).code, `${call}`).to.equal('NOT_ALLOWED')
    expect(await kv.getMany([...keys, 'other'])).to.deep.equal([...before, undefined])
  })

  it('may read, and run again after a conflict, if it is read-only', async () => {
    let runs = 0
    await reader.transaction(async (tx) => [await tx.getMany(keys), ++runs === 1 && (await kv.increment(keys[0]!))])
    expect(runs).to.equal(2)
  })

  it('are checked in every request, not only in their reads', () => {
    const id = 'x'.repeat(16)
    const ticket = { number: 1, owner: id }
    const batchOf = (step: Step) => {
      const writer = new Writer()
      const command = { type: CommandType.step, sequence: 1, shard: 0, key: new Uint8Array(0), value: encodeStep(step) }
      writeBatchHeader(writer, { session: new Uint8Array(8), sessionStart: 1, lowWater: 1 }, 1)
      writeCommand(
        writer,
        { ...command, ifVersion: undefined, ifRevision: undefined, fence: undefined, lifetime: undefined },
        1,
      )
      return writer.finish()
    }
    const refusals = (changes: Partial<Footprint>, prefix = 'a/', readOnly = false) => {
      const footprint = { reads: [], writes: [], ranges: [], ...changes }
      const at = <Read>(reads: readonly Read[]) => reads.map((read) => ({ ...read, index: 0 }))
      const requests: Record<string, [RequestKind, Uint8Array]> = {
        prepare: [
          RequestKind.write,
          batchOf({ action: StepAction.prepare, id, ticket, home: 0, generation: 0, recoveryDelayMs: 0, footprint }),
        ],
        commit: [
          RequestKind.write,
          batchOf({ action: StepAction.commit, ticket, prepared: null, parts: [{ shard: 0, footprint }] }),
        ],
        inquire: [RequestKind.write, batchOf({ action: StepAction.inquire, id, generation: 0 })],
        reserve: [RequestKind.reserve, encodeReservation({ ...footprint, shards: [0], ticket, version: 1, holdMs: 1 })],
        validate: [
          RequestKind.validate,
          encodeValidation({ shards: [0], id, reads: at(footprint.reads), ranges: at(footprint.ranges) }),
        ],
      }
      const rights = { readOnly, prefix: Buffer.from(prefix) }
      return Object.keys(requests)
        .filter((name) => refusedParts(rights, ...requests[name]!).length > 0)
        .join(' ')
    }
    const read = (name: string) => ({ reads: [{ name, revision: 0 }] })
    const write = (name: string) => ({ writes: [{ name, value: null, expiry: undefined }] })
    expect(refusals({ ...read('a/1'), ...write('quorate/index/a/1'), ranges: [{ gte: 'a/', lt: 'a0' }] })).to.equal(
      'inquire',
    )
    for (const outside of [
      read('b/1'),
      read('quorate/index/b/'),
      { ranges: [{ gte: 'a/', lt: 'b' }] },
      { ranges: [{ gte: 'a/', lt: null }] },
    ])
      expect(refusals(outside)).to.equal('prepare commit inquire reserve validate')
    const scanning = (lt: string) => {
      const scanned = { group: 1, ranges: [{ gte: 'a/', lt, index: 0 }] }
      const commit = batchOf({ action: StepAction.commit, ticket, prepared: null, parts: [], scanned })
      return refusedParts({ readOnly: false, prefix: Buffer.from('a/') }, RequestKind.write, commit)
    }
    expect([scanning('a0'), scanning('b')]).to.deep.equal([[], [0]])
    expect(refusals(write('b/1'))).to.equal('prepare commit inquire reserve')
    expect(refusals(write('quorate/job/1'), '')).to.equal('prepare commit inquire reserve')
    expect(refusals(read('a/1'), '', true)).to.equal('prepare commit inquire reserve')
  })
})
