import { join } from 'node:path'
import { PassThrough, Readable } from 'node:stream'
import { buffer } from 'node:stream/consumers'
import { expect } from 'chai'
import { Seams } from '../../../sim/nodes/seams.js'
import { PinPoint } from '../../../src/engine/machine/pins/pin.js'
import { KeyLocks } from '../../../src/engine/machine/transactions/key-locks.js'
import { Contention } from '../../../src/engine/service/contention.js'
import { type Node, openLocal, type Store, type Transaction } from '../../../src/index.js'
import { StepAction, StepOutcome } from '../../../src/protocol/entries/commit-step.js'
import { TransactionRequests } from '../../../src/shard/client/transactions/requests.js'
import { Resolver } from '../../../src/shard/client/transactions/resolver.js'
import { exitOf, forkChild } from '../../support/child.js'
import { TestCluster } from '../../support/cluster.js'
import { until } from '../../support/conditions.js'
import { withTempDirectory } from '../../support/directories.js'
import { quickTimers } from '../../support/timers.js'
import { collect, failureOf, gate, text } from './support.js'

const shards = 6
/** The replaced methods exist only in this thread. */
const node = { tuning: { ...quickTimers, compactLogEntries: 20, flushAfterMs: 20 }, thread: false }

describe('an interrupted transaction', () => {
  const seams = new Seams()
  /** The lock tables of the replicas that have applied an entry since this was last cleared. */
  const replicas = new Set<KeyLocks>()
  let cluster: TestCluster
  let client: Node
  let kv: Store
  /** Keys of this test. `home` is in group 1. `remote` and `neighbor` share a shard of group 2. */
  let [prefix, home, remote, neighbor] = ['', '', '', '']
  let tests = 0
  let isRecoveryHeld = false
  let lockWaits = 0
  let stall: { action: number; reached: () => void; resumed: Promise<void> } | null = null

  before(async () => {
    seams.replace(
      KeyLocks,
      'wake',
      (wake) =>
        function () {
          replicas.add(this)
          wake.call(this)
        },
    )
    seams.replace(
      KeyLocks,
      'whenUnlocked',
      (wait) =>
        function (...parameters) {
          lockWaits++
          return wait.apply(this, parameters)
        },
    )
    for (const method of ['recoverPart', 'recoverCommit'] as const)
      seams.replace(
        Resolver,
        method,
        (recover) =>
          function (this: Resolver, ...parameters: unknown[]) {
            if (!isRecoveryHeld) Reflect.apply(recover, this, parameters)
          },
      )
    seams.replace(
      TransactionRequests,
      'step',
      (send) =>
        async function (shard, step, options) {
          const current = stall
          if (step.action === current?.action) {
            stall = null
            current.reached()
            await current.resumed
          }
          return send.call(this, shard, step, options)
        },
    )
    cluster = await TestCluster.open(3, { bootstrap: { groups: 2, shards }, node })
    client = await cluster.openClient()
    kv = client.kv
  })

  after(async () => {
    await client.close()
    await cluster.close()
    seams.remove()
  })

  async function keyIn(group: number, name: string) {
    for (let tag = 0; ; tag++) {
      const key = `${prefix}${name}{${tag}}`
      if ((await client.cluster.explain(key)).group === group) return key
    }
  }

  beforeEach(async () => {
    prefix = `test ${tests++}/`
    home = await keyIn(1, 'a')
    remote = await keyIn(2, 'b')
    neighbor = `${remote} neighbor`
    isRecoveryHeld = true
    await Promise.all([home, remote, neighbor].map((key) => kv.put(key, 'old')))
  })

  afterEach(async () => {
    isRecoveryHeld = false
    replicas.clear()
    await Promise.all([home, remote].map((key) => kv.put(key, 'closing')))
    await until(() => unfinished() === 0, 'no prepared part or commit record is left')
  })

  function unfinished() {
    const records = [...replicas].flatMap((locks) =>
      Array.from({ length: shards }, (_, shard) => locks.recordOf(shard)),
    )
    return records.reduce((sum, record) => sum + (record ? record.parts.size + record.commits.size : 0), 0)
  }

  const writeBoth = (tx: Transaction) => [tx.put(home, 'new'), tx.put(remote, 'new')]
  const valuesIn = async (store: Store) =>
    (await store.getMany([home, remote])).map((entry) => entry && text(entry.value))

  /** Starts a transaction, and resolves when it is about to send this step. */
  async function stallBefore(action: 'commit' | 'resolve', run: (tx: Transaction) => unknown = writeBoth) {
    const [reached, resumed] = [gate(), gate()]
    stall = { action: StepAction[action], reached: reached.open, resumed: resumed.opened }
    const done = kv.transaction(run)
    await reached.opened
    return {
      finish: () => {
        resumed.open()
        return done
      },
    }
  }

  for (const [scope, range] of [
    ['the store', () => prefix],
    ['the group without its home', () => remote],
  ] as const) {
    it(`is not in a snapshot of ${scope} before its commit, and does not delay that snapshot`, async () => {
      const transaction = await stallBefore('commit')
      await using snapshot = await kv.snapshot({ prefix: range(), withCursor: true })
      expect(text((await snapshot.get(remote))!.value)).to.equal('old')
      await transaction.finish()
      expect(new Set((await collect(snapshot.values())).map(text))).to.deep.equal(new Set(['old']))
      await using watch = kv.watch({ key: remote, cursor: snapshot.cursor })
      expect((await watch[Symbol.asyncIterator]().next()).value).to.include({ version: 2 })
    })

    it(`is in a snapshot of ${scope} after its commit, and not again in a watch from there`, async () => {
      const transaction = await stallBefore('resolve')
      const decided = gate()
      seams.replace(PinPoint, 'decide', (decide) => {
        return function (committed) {
          decided.open()
          decide.call(this, committed)
        }
      })
      const taking = kv.snapshot({ prefix: range(), withCursor: true })
      await decided.opened
      await kv.put(neighbor, 'before the resolve')
      await transaction.finish()
      await using snapshot = await taking
      expect(await snapshot.get(remote)).to.deep.equal(await kv.get(remote))
      expect((await collect(snapshot.values({ prefix: remote }))).map(text)).to.deep.equal(['new', 'old'])
      await kv.put(remote, 'after the resolve')
      let { cursor } = snapshot
      for (const expected of ['before the resolve', 'after the resolve']) {
        await using watch = kv.view(remote, 'text').watch({ cursor })
        expect((await watch[Symbol.asyncIterator]().next()).value).to.include({ value: expected })
        cursor = watch.cursor
      }
    })
  }

  /** Starts a call, and resolves to it once it waits at a leader. */
  async function blocked<Result>(call: () => Promise<Result>) {
    const before = lockWaits
    let isSettled = false
    const result = call().finally(() => {
      isSettled = true
    })
    await until(() => lockWaits > before || isSettled)
    expect(isSettled, 'the call has not waited').to.equal(false)
    return { result }
  }

  for (const [action, expected] of [
    ['commit', 'old'],
    ['resolve', 'new'],
  ] as const) {
    it(`is ${expected === 'old' ? 'aborted' : 'completed'} if its process is killed before the ${action}`, async () => {
      isRecoveryHeld = false
      const job = { seeds: cluster.addresses, keys: [home, remote], action: StepAction[action] }
      const child = forkChild(new URL('./dying-client.js', import.meta.url), [JSON.stringify(job)])
      expect(await exitOf(child)).to.equal('SIGKILL')
      expect(await valuesIn(kv)).to.deep.equal([expected, expected])
    })

    it(`is ${expected === 'old' ? 'absent from' : 'complete in'} a backup that is taken before the ${action}`, async () => {
      const stalled = await stallBefore(action)
      const pipe = new PassThrough()
      const [backup] = await Promise.all([buffer(pipe), client.cluster.backup(pipe)])
      await stalled.finish()
      await withTempDirectory(async (location) => {
        await using store = await openLocal({ location })
        await store.restore(Readable.from([backup]))
        expect(await valuesIn(store.kv)).to.deep.equal([expected, expected])
      })
    })
  }

  it('commits once, without rerunning its function, if it continues after it was aborted', async () => {
    let runs = 0
    const stalled = await stallBefore('commit', (tx) => [runs++, writeBoth(tx)])
    isRecoveryHeld = false
    expect(await valuesIn(kv)).to.deep.equal(['old', 'old'])
    await stalled.finish()
    const entries = await kv.getMany([home, remote])
    expect([runs, ...entries.map((entry) => `${text(entry!.value)} ${entry!.version}`)]).to.deep.equal([
      1,
      'new 2',
      'new 2',
    ])
  })

  it('makes every call on a locked key wait, except a stale read, and no call on another key', async () => {
    const stalled = await stallBefore('resolve', (tx) => [tx.put(home, 'new'), tx.put(remote, '5', { ttlMs: 900_000 })])
    const reads = await blocked(() =>
      Promise.all([
        kv.get(remote),
        kv.ttlMs(remote),
        collect(kv.values({ prefix })),
        collect(kv.values({ prefix, reverse: true })),
      ]),
    )
    // Each of these shares its request with a call that has to wait.
    const [sum, read] = [kv.increment(remote, 0), kv.get(remote)]
    await Promise.all([kv.put(neighbor, 'old'), kv.get(neighbor)])
    await until(async () => String((await kv.get(remote, { consistency: 'stale' }))?.value) === 'old')
    expect((await failureOf(kv.get(remote, { timeoutMs: 600 }))).code).to.equal('TIMEOUT')
    await stalled.finish()
    const [entry, ttlMs, forward, backward] = await reads.result
    expect([text(entry!.value), text((await read)!.value), (await sum).value]).to.deep.equal(['5', '5', 5n])
    expect(ttlMs).to.be.at.most(900_000)
    expect([forward.map(text), backward.map(text)]).to.deep.equal([
      ['new', '5', 'old'],
      ['old', '5', 'new'],
    ])
  })

  it('lets others read, but not write, the keys and ranges that it has only read', async () => {
    const range = `${prefix}range/`
    const stalled = await stallBefore('commit', async (tx) => [
      tx.put(home, 'new'),
      await tx.get(remote),
      await tx.count({ prefix: range }),
    ])
    await Promise.all([kv.get(remote), kv.count({ prefix }), kv.transaction((tx) => tx.getMany([remote, neighbor]))])
    const overwrite = await blocked(() => kv.delete(remote))
    const insert = await blocked(() => kv.put(`${range}new`, ''))
    await stalled.finish()
    await Promise.all([overwrite.result, insert.result])
    expect(await valuesIn(kv)).to.deep.equal(['new', undefined])
  })

  it('does not let later readers keep a plain write waiting', async () => {
    const read = async (tx: Transaction) => [tx.put(home, 'new'), (await tx.get(remote))!.version][1]
    const first = await stallBefore('resolve', read)
    const write = await blocked(() => kv.put(remote, 'plain'))
    const reserved = gate()
    const own = new Seams()
    own.replace(
      Contention,
      'reserve',
      (reserve) =>
        function (...parameters) {
          reserved.open()
          reserve.apply(this, parameters)
        },
    )
    // A read that slips through between two waits of the write simply commits, and the next one is held back.
    let isReserved = false
    const second = (async () => {
      while (!isReserved) await kv.transaction(read)
    })()
    await reserved.opened.finally(() => own.remove())
    isReserved = true
    await Promise.all([first.finish(), write.result, second])
  })

  it('postpones the expiry of a locked key and the end of its lease until it is resolved', async () => {
    const lease = kv.lease({ ttlMs: 600_000 })
    const [unlocked, other] = [`${remote} unlocked`, `${remote} of the lease`]
    await Promise.all([neighbor, other].map((key) => kv.put(key, '1', { lease })))
    const stalled = await stallBefore('resolve', async (tx) => {
      await Promise.all([remote, unlocked].map((key) => kv.put(key, '1', { ttlMs: 2000 })))
      return [tx.put(home, 'new'), await tx.get(remote), await tx.increment(neighbor)]
    })
    const revocation = await blocked(() => lease.revoke())
    await until(async () => (await kv.get(unlocked)) === undefined, 'the unlocked key has expired')
    expect((await kv.getMany([remote, other])).map((entry) => entry?.version)).to.not.include(undefined)
    await Promise.all([stalled.finish(), revocation.result])
    await until(async () => (await kv.count({ prefix: remote })) === 0, 'the other keys have expired')
  })

  it('keeps its locks and its decision when both of its shards move', async () => {
    const stalled = await stallBefore('resolve')
    const read = await blocked(() => valuesIn(kv))
    const places = await Promise.all([home, remote].map((key) => client.cluster.explain(key)))
    for (const { shard, group } of places) await client.cluster.moveShard(shard, 3 - group)
    const later = await blocked(() => kv.get(remote))
    isRecoveryHeld = false
    expect([await read.result, text((await later.result)!.value)]).to.deep.equal([['new', 'new'], 'new'])
    await stalled.finish()
    // The first group must not remember the lock, which was released in the other.
    for (const { shard, group } of places) await client.cluster.moveShard(shard, group)
    expect(await valuesIn(kv)).to.deep.equal(['new', 'new'])
  })

  it('commits although a shard of its commit has moved to another group', async () => {
    const { shard: homeShard } = await client.cluster.explain(home)
    let sibling = home
    for (let tag = 0; sibling === home; tag++) {
      const { shard, group } = await client.cluster.explain(`${prefix}{${tag}}`)
      if (group === 1 && shard !== homeShard) sibling = `${prefix}{${tag}}`
    }
    let runs = 0
    const stalled = await stallBefore('commit', (tx) => [runs++, tx.put(home, 'new'), tx.put(sibling, 'new')])
    const { shard } = await client.cluster.explain(sibling)
    await client.cluster.moveShard(shard, 2)
    await stalled.finish()
    expect([runs, (await kv.get(sibling))?.version, (await kv.get(home))?.version]).to.deep.equal([1, 1, 2])
    await client.cluster.moveShard(shard, 1)
  })

  it('keeps its locks and its decision through a snapshot and a restart of all nodes', async () => {
    await cluster.stop('n3')
    const stalled = await stallBefore('resolve')
    const indexOn = (id: string) =>
      Math.min(
        ...cluster.nodes
          .get(id)!
          .status()
          .groups.slice(1)
          .map(({ appliedIndex }) => appliedIndex),
      )
    for (let round = 0; round < 100; round++) await Promise.all([kv.put(`${home} filler`, ''), kv.put(neighbor, '')])
    const target = indexOn('n1')
    await cluster.start('n3', node)
    await until(() => indexOn('n3') >= target)
    for (const group of [1, 2]) await client.cluster.transfer(group, 'n3')
    const afterSnapshot = await blocked(() => valuesIn(kv))
    const ids = [...cluster.nodes.keys()]
    await Promise.all(ids.map((id) => cluster.stop(id)))
    await Promise.all(ids.map((id) => cluster.start(id, node)))
    const afterRestart = await blocked(() => valuesIn(kv))
    isRecoveryHeld = false
    expect([await afterSnapshot.result, await afterRestart.result].flat()).to.deep.equal(['new', 'new', 'new', 'new'])
    await stalled.finish()
  })

  it('releases the range that it had locked when a local store is opened again', async () => {
    await withTempDirectory(async (directory) => {
      const location = join(directory, 'store')
      const reached = gate()
      stall = { action: StepAction.commit, reached: reached.open, resumed: new Promise(() => {}) }
      const first = await openLocal({ location })
      // Only a local store of 0.2.0 locked its ranges. This one does if a shard seems to have moved.
      const earlier = new Seams()
      earlier.replace(TransactionRequests, 'step', (send) => {
        return async function (shard, step, options) {
          const isOneStep = step.action === StepAction.commit && step.prepared === null
          return isOneStep
            ? { outcome: StepOutcome.moved, revision: 0, body: undefined }
            : send.call(this, shard, step, options)
        }
      })
      void first.kv.transaction(async (tx) => tx.put('count', `${await tx.count()}`))
      await reached.opened.finally(() => earlier.remove())
      await first.close()
      await using second = await openLocal({ location })
      const write = await blocked(() => second.kv.put('key', ''))
      isRecoveryHeld = false
      await write.result
      expect(await second.kv.count()).to.equal(1)
    })
  })
})
