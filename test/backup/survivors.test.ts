/** Crashes a simulated cluster during transactions and shard moves, and recovers it from the disks that survive. */
import { expect } from 'chai'
import { DataDirectory } from '../../src/engine/directory/data-directory.js'
import { LogStore } from '../../src/engine/storage/log/log-store.js'
import type { Store } from '../../src/index.js'
import { MoveAction } from '../../src/protocol/entries/move-entry.js'
import { inProcess } from '../labs/support/cluster-lab.js'
import { text } from '../labs/support/kv-helpers.js'
import { keys, labShards, shardOfKey } from '../labs/support/shard-lab.js'
import { failureOf } from '../support/conditions.js'
import { firstSeed } from '../support/seed.js'
import { sized } from '../support/thorough.js'
import { type RecoveryLab, withRecoveryLab } from './support/recovery-lab.js'

const seeds = Array.from({ length: sized(1, 3) }, (_, offset) => firstSeed + offset)
const ignore = () => {}

/** Starts transactions that each create three keys of their own, and optionally moves. They end with the lab. */
async function startLoad(lab: RecoveryLab, movesShards: boolean) {
  const kv = (await lab.createClient()) as Store
  const cluster = await lab.controller()
  const transactions: { readonly names: string[]; acknowledgedMs: number }[] = []
  const write = async () => {
    for (;;) {
      const names = ['x', 'yy', 'zzz'].map((name) => `${name}/${transactions.length}/${lab.random.bytes(1)[0]}`)
      const transaction = { names, acknowledgedMs: Number.POSITIVE_INFINITY }
      transactions.push(transaction)
      await kv.transaction(async (tx) => {
        for (const name of names) tx.put(name, 'value')
      })
      transaction.acknowledgedMs = lab.runtime.nowMs()
    }
  }
  const move = async () => {
    for (let count = 0; ; count++) await cluster.moveShard(count % labShards, 1 + (lab.random.bytes(1)[0]! % 2))
  }
  for (let writer = 0; writer < 8; writer++) write().catch(ignore)
  if (movesShards) move().catch(ignore)
  await lab.sleep(400 + lab.random.bytes(1)[0]!)
  return transactions
}

type Load = Awaited<ReturnType<typeof startLoad>>
type Merged = Awaited<ReturnType<RecoveryLab['merge']>>

/** Checks that earlier transactions are complete, and that each halved one is listed. Returns how many are halved. */
function check(load: Load, merged: Merged, beforeMs: number): number {
  const { values, inDoubt, lostShards } = merged
  const listed = inDoubt.filter(({ outcome }) => outcome === 'partial').flatMap((each) => each.keys.map(text))
  let halved = 0
  expect(load.filter(({ acknowledgedMs }) => acknowledgedMs <= beforeMs).length).to.be.above(20)
  for (const { names, acknowledgedMs } of load) {
    const expected = names.filter((name) => !lostShards.includes(shardOfKey(name)))
    const found = names.filter((name) => values.has(name))
    if (acknowledgedMs <= beforeMs) expect(found).to.deep.equal(expected)
    if (found.length === 0 || found.length === expected.length) continue
    expect(listed, `the keys in doubt, of ${names}`).to.include.members(found)
    expect(merged.mayHavePartialTransactions).to.equal(true)
    halved++
  }
  return halved
}

/** Fills the cluster, and moves a shard from group 1 to group 2. One follower crashes when it applies `action`. */
async function crashDuringMove(lab: RecoveryLab, action: MoveAction) {
  const values = await lab.putAll(await lab.createClient())
  const groups = await Promise.all(keys.map((key) => lab.groupOf(key)))
  const shard = shardOfKey(keys[groups.indexOf(1)]!)
  const survivors = [lab.holders(1)[0]!, lab.holders(2)[0]!]
  let crashed = -1
  lab.onStep = (step, server) => {
    if (step.action !== action || crashed >= 0 || !survivors.includes(server)) return
    crashed = server
    lab.runtime.schedule(0, () => lab.crash(server))
  }
  await (await lab.controller()).moveShard(shard, 2)
  await lab.sleep(300)
  expect(crashed).to.be.oneOf(survivors)
  return { values, groups, shard, survivors, crashed }
}

/** Recovers a server in place, and checks that every shard serves, has a raised revision, and can move. */
async function checkServes(lab: RecoveryLab, server: number, shard: number, kept: ReadonlyMap<string, string>) {
  await lab.recover(server)
  const { kv, cluster } = await lab.reopen(server)
  await lab.checkAll(kv, kept)
  for (const key of keys) expect((await kv.put(key, 'new', { timeoutMs: 5000 })).revision).to.be.above(2 ** 50)
  for (const group of [1, 2, 1]) await cluster.moveShard(shard, group, { timeoutMs: 10_000 })
  await lab.checkAll(kv, new Map(keys.map((key) => [key, 'new'])))
  expect(await (kv as Store).count({})).to.equal(keys.length)
}

/** Writes "old" to one key of each group, and returns the keys and a transaction that replaces both values. */
async function writePair(lab: RecoveryLab, kv: Store) {
  const groups = await Promise.all(keys.map((key) => lab.groupOf(key)))
  const pair = [1, 2].map((group) => keys[groups.indexOf(group)]!)
  for (const key of pair) await kv.put(key, 'old')
  const replace = (through: Store) =>
    through.transaction(async (tx) => {
      for (const key of pair) tx.put(key, 'new')
    })
  return { pair, replace }
}

function expectHalved({ values, inDoubt }: Merged, pair: readonly string[]): void {
  expect(pair.map((key) => values.get(key))).to.deep.equal(['new', 'old'])
  expect(inDoubt.map(({ outcome }) => outcome)).to.deep.equal(['partial'])
  expect(inDoubt[0]!.keys.map(text)).to.include(pair[0])
}

describe('recovery from the survivors of a simulated cluster', () => {
  for (const seed of seeds) {
    it(`keeps all acknowledged transactions, and halves none, if majorities survive (seed ${seed})`, () =>
      withRecoveryLab(
        seed,
        async (lab) => {
          const load = await startLoad(lab, true)
          const survivors = [1, 2].flatMap((group) => lab.holders(group).slice(0, 2))
          lab.crash(survivors[seed % 4]!)
          await lab.sleep(200)
          const merged = await lab.merge(survivors)
          expect(check(load, merged, lab.runtime.nowMs())).to.equal(0)
          expect(merged).to.deep.include({
            inDoubt: [],
            outdatedShards: [],
            skipped: [],
            mayHavePartialTransactions: false,
          })
          expect(merged.groups.map(({ hasMajority }) => hasMajority)).to.not.include(false)
        },
        { compactLogBytes: 5000, flushAfterMs: 50 },
      ))

    it(`lists every halved transaction if one replica of each group survives (seed ${seed})`, () =>
      withRecoveryLab(seed, async (lab) => {
        const load = await startLoad(lab, true)
        const survivors = [1, 2].map((group) => lab.holders(group)[0]!)
        const beforeMs = lab.runtime.nowMs() - 100
        lab.crash(survivors[seed % 2]!)
        await lab.sleep([0, 15, 200][seed % 3]!)
        const merged = await lab.merge(survivors, true)
        check(load, merged, beforeMs)
        expect(merged.groups.map(({ hasMajority }) => hasMajority)).to.not.include(true)
      }))
  }

  it('completes forgotten commits, and lists exactly the halved transactions, if compacted logs end apart', () =>
    withRecoveryLab(
      firstSeed,
      async (lab) => {
        const load = await startLoad(lab, false)
        const survivors = [1, 2].map((group) => lab.holders(group)[0]!)
        await lab.eventually('compactions', 3000, () =>
          survivors.every((server, at) => lab.isCompacted(server, at + 1)),
        )
        await lab.sleep(200)
        const beforeMs = lab.runtime.nowMs() - 100
        lab.crash(survivors[0]!)
        await lab.sleep(200)
        const merged = await lab.merge(survivors)
        const partial = merged.inDoubt.filter(({ outcome }) => outcome === 'partial')
        expect(check(load, merged, beforeMs))
          .to.equal(partial.length)
          .and.be.above(0)
      },
      { compactLogBytes: 100_000, flushAfterMs: 50 },
    ))

  it('lists a transaction that a deposed leader has logged as committed, and that the cluster has aborted', () =>
    withRecoveryLab(firstSeed, async (lab) => {
      const { process, node } = lab.servers[lab.holders(1).at(-1)!]!.node
      const kv = inProcess(process!, node!.kv)
      const { pair, replace } = await writePair(lab, kv)
      const leader = lab.muteLeader(1)
      replace(kv).catch(ignore)
      await lab.sleep(100)
      lab.crash(leader)
      await lab.sleep(20_000)
      expectHalved(await lab.merge([leader, ...lab.holders(2)]), pair)
    }))

  it('lists a transaction that a survivor has missed whose compacted log has no other transaction', () =>
    withRecoveryLab(
      firstSeed,
      async (lab) => {
        const kv = (await lab.createClient()) as Store
        const { pair, replace } = await writePair(lab, kv)
        const lagging = lab.holders(2)[0]!
        while (!lab.isCompacted(lagging, 2)) await kv.put(pair[1]!, 'x'.repeat(10_000))
        await kv.put(pair[1]!, 'old')
        await lab.sleep(200)
        lab.crash(lagging)
        await replace(kv)
        await lab.sleep(150)
        expectHalved(await lab.merge([lagging, ...lab.holders(1)]), pair)
      },
      { compactLogBytes: 100_000, flushAfterMs: 50 },
    ))

  it('reports a halved transaction that all logs have forgotten', () =>
    withRecoveryLab(
      firstSeed,
      async (lab) => {
        const kv = (await lab.createClient()) as Store
        const { pair, replace } = await writePair(lab, kv)
        const [kept, lagging] = [1, 2].map((group) => lab.holders(group)[0]!) as [number, number]
        await lab.sleep(200)
        lab.crash(lagging)
        await replace(kv)
        await lab.sleep(200)
        while (!lab.isCompacted(kept, 1)) await kv.put(`{${pair[0]}}`, 'x'.repeat(10_000))
        const merged = await lab.merge([kept, lagging])
        expect(pair.map((key) => merged.values.get(key))).to.deep.equal(['new', 'old'])
        expect(merged).to.deep.include({ inDoubt: [], mayHavePartialTransactions: true })
      },
      { compactLogBytes: 100_000, flushAfterMs: 50 },
    ))

  it('reports a transaction of one group that a later move has halved', () =>
    withRecoveryLab(firstSeed, async (lab) => {
      const kv = (await lab.createClient()) as Store
      const groups = await Promise.all(keys.map((key) => lab.groupOf(key)))
      const [moved, ...rest] = keys.filter((_, at) => groups[at] === 1) as [string, ...string[]]
      const pair = [moved, rest.find((key) => shardOfKey(key) !== shardOfKey(moved))!]
      const lagging = lab.holders(1)[0]!
      lab.crash(lagging)
      await kv.transaction(async (tx) => {
        for (const key of pair) tx.put(key, 'new')
      })
      await (await lab.controller()).moveShard(shardOfKey(moved), 2)
      const merged = await lab.merge([lagging, ...lab.holders(2)])
      expect(pair.map((key) => merged.values.get(key))).to.deep.equal(['new', undefined])
      expect(merged).to.deep.include({ inDoubt: [], mayHavePartialTransactions: true })
    }))

  it('refuses to omit a group, and otherwise lists the prepared writes that it would have decided', () =>
    withRecoveryLab(firstSeed, async (lab) => {
      const groups = await Promise.all(keys.map((key) => lab.groupOf(key)))
      const [home, prepared] = [2, 1].map((group) => keys[groups.indexOf(group)]!)
      const kv = (await lab.createClient()) as Store
      await kv.getMany(keys)
      lab.shutDown(2)
      kv.transaction(async (tx) => {
        for (const key of [home!, prepared!]) tx.put(key, 'value')
      }).catch(ignore)
      await lab.sleep(200)
      const survivors = lab.holders(1)
      expect(await failureOf(lab.merge(survivors))).to.include({ code: 'GROUPS_LOST' })
      const { lostShards, inDoubt, values } = await lab.merge(survivors, true)
      expect(lostShards).to.have.length(labShards / 2)
      expect(inDoubt.map((each) => [each.outcome, ...each.keys.map(text)])).to.deep.include(['discarded', prepared])
      expect(values.has(prepared!)).to.equal(false)
    }))

  it('uses the replica of a removed member only as a last resort, and then reports it', () =>
    withRecoveryLab(firstSeed, async (lab) => {
      const kv = await lab.createClient()
      await lab.putAll(kv)
      const removed = lab.holders(2)[0]!
      lab.crash(removed)
      await (await lab.controller()).remove(lab.servers[removed]!.node.name)
      await lab.waitForAllMembers()
      const values = await lab.putAll(kv)
      await lab.sleep(1000)
      const second = lab.holders(2)
      const first = lab.holders(1).find((server) => !second.includes(server))!
      expect(await lab.merge([removed, first, second[0]!])).to.deep.include({ values, outdatedShards: [] })
      expect((await lab.merge([removed, first])).outdatedShards).to.have.length(labShards / 2)
    }))

  for (const action of ['offer', 'arrive', 'freeze', 'install', 'release', 'purged'] as const) {
    it(`merges every key once, and serves every shard after a recovery in place, at the step "${action}" of a move`, () =>
      withRecoveryLab(firstSeed, async (lab) => {
        const { values, groups, shard, survivors, crashed } = await crashDuringMove(lab, MoveAction[action])
        expect((await lab.merge(survivors)).values).to.deep.equal(values)
        const isKept = (key: string, at: number) =>
          shardOfKey(key) === shard ? action !== 'arrive' : groups[at] === survivors.indexOf(crashed) + 1
        await checkServes(lab, crashed, shard, new Map([...values].filter(([key], at) => isKept(key, at))))
      }))
  }

  it('prefers the copy of a moved shard that has the later writes', () =>
    withRecoveryLab(firstSeed, async (lab) => {
      const { shard, survivors } = await crashDuringMove(lab, MoveAction.freeze)
      const key = keys.find((each) => shardOfKey(each) === shard)!
      await (await lab.createClient()).put(key, 'later')
      await lab.sleep(100)
      expect((await lab.merge(survivors)).values.get(key)).to.equal('later')
      expect((await lab.merge([survivors[0]!], true)).outdatedShards).to.deep.equal([shard])
    }))

  it('reports a shard that its source has purged and its destination has not installed', () =>
    withRecoveryLab(firstSeed, async (lab) => {
      const { shard, survivors } = await crashDuringMove(lab, MoveAction.arrive)
      await lab.flush()
      expect(await failureOf(lab.merge(survivors))).to.include({ code: 'GROUPS_LOST' })
      expect((await lab.merge(survivors, true)).lostShards).to.deep.equal([shard])
    }))

  it('repeats a recovery in place that was interrupted before any of its writes to the log or the identity', () =>
    withRecoveryLab(firstSeed, async (lab) => {
      const { values, groups, shard, crashed } = await crashDuringMove(lab, MoveAction.freeze)
      lab.crashAll()
      let writesLeft = 0
      const interrupted = <Args extends unknown[]>(write: (...args: Args) => Promise<void>) =>
        function (this: unknown, ...args: Args) {
          return writesLeft-- === 0 ? Promise.reject(new Error('interrupted')) : write.apply(this, args)
        }
      lab.seams.replace(LogStore, 'write', interrupted)
      lab.seams.replace(DataDirectory, 'assign', interrupted)
      for (const writes of [0, 1, 2, 1, 2, 3]) {
        writesLeft = writes
        expect(await failureOf(lab.recover(crashed))).to.include({ message: 'interrupted' })
      }
      await checkServes(lab, crashed, shard, new Map([...values].filter((_, at) => groups[at] === 1)))
    }))
})
