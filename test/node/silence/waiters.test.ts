/**
 * Tests how soon the features above the KV client continue when packets are dropped silently. Each activity has a
 * cluster to itself, because a busy one would find the new leader on behalf of an idle one.
 */
import { expect } from 'chai'
import { Seams } from '../../../sim/nodes/seams.js'
import type { Node } from '../../../src/index.js'
import { recoveryDelayMs, type Step, StepAction } from '../../../src/protocol/entries/commit-step.js'
import { Queue } from '../../../src/queue/index.js'
import { TransactionRequests } from '../../../src/shard/client/transactions/requests.js'
import { firstSeed } from '../../support/seed.js'
import { sized } from '../../support/thorough.js'
import { SilentCluster } from './support.js'

interface Scene {
  readonly cluster: SilentCluster
  /** The node under test. */
  readonly node: Node
  /** A client that reaches every healthy member. */
  readonly peer: Node
  /** Starts the fault. Later calls do nothing. */
  readonly fail: () => void
}

/** Starts the fault at some point, and resolves when the work that the fault has interrupted is complete. */
type Activity = (scene: Scene) => Promise<void>

interface Fault {
  readonly title: string
  readonly limitMs: number
  /** Resolves at the time from which the limit counts. */
  readonly start: (cluster: SilentCluster, address: string) => Promise<unknown>
}

const seams = new Seams()
const patient = { timeoutMs: 350_000 }
const keys = Array.from({ length: 8 }, (_, index) => `key/${index}`)

/** Waits until long polls have reached their full length, and ends at a random point of one. */
const idle = ({ runtime }: SilentCluster) => runtime.sleep(8000 + 2000 * runtime.random())

/** Calls `listener` before each commit step of a kind is sent. */
function beforeStep(action: Step['action'], listener: () => void): void {
  seams.replace(
    TransactionRequests,
    'step',
    (send) =>
      function (shard, step, options) {
        if (step.action === action) listener()
        return send.call(this, shard, step, options)
      },
  )
}

/** Appends an `x` to keys of both groups, in one transaction. */
async function appendToAll({ kv }: Node, afterReading = async () => {}): Promise<void> {
  await kv.transaction(async (tx) => {
    const found = await Promise.all(keys.map((key) => tx.get(key)))
    await afterReading()
    for (const [index, key] of keys.entries()) tx.put(key, `${found[index]?.value ?? ''}x`)
  }, patient)
}

async function expectAll({ kv }: Node, value: string | undefined): Promise<void> {
  const found = await kv.getMany(keys, patient)
  expect(found.map((entry) => entry?.value.toString())).to.deep.equal(keys.map(() => value))
}

const commitStep =
  (action: Step['action']): Activity =>
  async ({ node, fail }) => {
    beforeStep(action, fail)
    await appendToAll(node)
    await expectAll(node, 'x')
  }

const activities: Record<string, Activity> = {
  async 'an idle watch'({ cluster, node, peer, fail }) {
    const watch = node.kv.watch({ key: 'key' })
    await idle(cluster)
    fail()
    await peer.kv.put('key', 'value')
    for await (const { type } of watch) if (type === 'put') break
  },
  async 'a busy watch'({ node, peer, fail }) {
    const watch = node.kv.watch({ key: 'key' })
    await watch.ready
    for (let version = 1; version <= 6; version++) {
      if (version === 4) fail()
      await peer.kv.put('key', 'value')
    }
    const versions: number[] = []
    for await (const event of watch) if (event.type === 'put' && versions.push(event.version) === 6) break
    expect(versions).to.deep.equal([1, 2, 3, 4, 5, 6])
  },
  async 'a lock waiter'({ cluster, node, peer, fail }) {
    const held = await peer.locks.acquire('lock')
    const waiting = node.locks.acquire('lock')
    await idle(cluster)
    fail()
    await Promise.all([held.release(), waiting])
  },
  async 'a candidate'({ node, fail }) {
    fail()
    await node.locks.election('role').campaign()
  },
  async 'an observer of an election'({ cluster, node, peer, fail }) {
    const election = peer.locks.election('role')
    await election.campaign()
    for await (const current of node.locks.election('role').observe()) {
      if (!current) break
      await idle(cluster)
      fail()
      await election.resign()
    }
  },
  async 'an idle queue worker'({ cluster, node, peer, fail }) {
    const worker = new Queue(node.kv, 'jobs', { runtime: cluster.runtime }).work(() => 'done')
    await idle(cluster)
    fail()
    const queue = new Queue(peer.kv, 'jobs', { runtime: cluster.runtime })
    expect(await queue.result(await queue.add('job', { id: 'id' }), patient)).to.equal('done')
    await worker.close()
  },
  async 'a queue worker with a running job'({ cluster, node, peer, fail }) {
    const queue = new Queue(peer.kv, 'jobs', { runtime: cluster.runtime })
    const id = await queue.add('job', { id: 'id' })
    const worker = new Queue(node.kv, 'jobs', { runtime: cluster.runtime }).work(fail)
    await queue.result(id, patient)
    await worker.close()
  },
  async 'a scan'({ node, peer, fail }) {
    await appendToAll(peer)
    const found: string[] = []
    for await (const { key } of node.kv.scan({ prefix: 'key/', pageEntries: 1, ...patient }))
      if (found.push(key.toString()) === 1) fail()
    expect(found).to.deep.equal(keys)
  },
  async 'the reservation of a transaction'({ node, peer, fail }) {
    seams.replace(
      TransactionRequests,
      'reserve',
      (send) =>
        function (...parameters) {
          fail()
          return send.apply(this, parameters)
        },
    )
    let conflict: Promise<void> | undefined
    await appendToAll(node, () => (conflict ??= appendToAll(peer)))
    await expectAll(node, 'xx')
  },
  'the prepare step of a transaction': commitStep(StepAction.prepare),
  'the commit step of a transaction': commitStep(StepAction.commit),
  'the resolve step of a transaction': commitStep(StepAction.resolve),
}

/** The fault begins just before the first renewal, which is due after a third of the TTL. */
const renewal: Activity = async ({ cluster, node, peer, fail }) => {
  const lease = node.kv.lease({ ttlMs: 15_000 })
  await node.kv.put('key', 'value', { lease })
  await cluster.runtime.sleep(4950)
  fail()
  await cluster.until(async () => (await peer.kv.ttlMs('key'))! > 14_000)
  expect(lease.signal.aborted).to.equal(false)
}

/** The node misses the move of a key to the other group. */
const staleMap: Activity = async ({ node, peer, fail }) => {
  const { shard, group } = await peer.cluster.explain('key')
  fail()
  await peer.cluster.moveShard(shard, group === 1 ? 2 : 1)
  await node.kv.put('key', 'value', patient)
}

const silentLeader: Fault = {
  title: 'of the election that replaces a silent leader',
  limitMs: 300,
  start(cluster) {
    cluster.network.isolate(cluster.leader)
    return cluster.elected()
  },
}

const brokenLink: Fault = {
  title: 'when only the link to the leader fails',
  limitMs: 1500,
  start: async ({ network, leader }, address) => network.cut(address, leader),
}

const isolation = (seconds: number): Fault => ({
  title: `after an isolation of ${seconds} s`,
  limitMs: 1500,
  async start({ network, runtime }, address) {
    network.isolate(address)
    await runtime.sleep(1000 * seconds)
    network.heal()
  },
})

/** A member with replicas, a member without, and a client. */
const allKinds = ['follower', 'drained', 'client']

async function onEachKindOfNode(
  scenario: (scene: Omit<Scene, 'fail'>, address: string) => Promise<void>,
  kinds = allKinds,
) {
  for (const kind of kinds)
    await SilentCluster.run(firstSeed, async (cluster) => {
      const address = kind === 'follower' ? cluster.followers[0]! : kind
      const node = cluster.nodes.get(address) ?? (await cluster.openClient(address))
      await node.kv.getMany(keys)
      await scenario({ cluster, node, peer: await cluster.openClient('peer') }, address)
    }).finally(() => seams.remove())
}

function itContinues(activity: Activity, { title, limitMs, start }: Fault, kinds = allKinds): void {
  it(`continues within ${limitMs} ms ${title}`, () =>
    onEachKindOfNode(async (scene, address) => {
      const { runtime } = scene.cluster
      let fromMs: Promise<number> | undefined
      const fail = () => {
        fromMs ??= start(scene.cluster, address).then(() => runtime.nowMs())
      }
      await activity({ ...scene, fail })
      const endMs = runtime.nowMs()
      expect(endMs - (await fromMs!), `on ${address}`).to.be.at.most(limitMs)
    }, kinds))
}

describe('silent network faults', () => {
  const isolations = sized([16], [2, 5, 10, 16, 32, 300]).map(isolation)
  for (const [row, [name, activity]] of Object.entries(activities).entries())
    describe(name, () => {
      // The kinds rotate, so that even the small campaign has each activity and each fault on each kind of node.
      for (const [column, fault] of [silentLeader, brokenLink, ...isolations].entries())
        itContinues(activity, fault, sized([allKinds[(row + column) % allKinds.length]!], allKinds))
    })

  describe('the renewal of a lease', () => {
    for (const fault of [silentLeader, brokenLink, isolation(7)]) itContinues(renewal, fault)
  })

  describe('a write that needs a newer cluster map', () => {
    for (const fault of [brokenLink, ...isolations]) itContinues(staleMap, fault)
  })

  describe('a lock waiter whose session expires many times', () => {
    itContinues(activities['a lock waiter']!, isolation(300), sized(['client'], allKinds))
  })

  describe('the recovery of a transaction whose client is silent too', () => {
    for (const [step, value] of [
      ['commit', undefined],
      ['resolve', 'x'],
    ] as const)
      it(`unlocks the keys after the election and the recovery delay, if the ${step} step is lost`, () =>
        SilentCluster.run(firstSeed, async (cluster) => {
          const [client, peer] = [await cluster.openClient('client'), await cluster.openClient('peer')]
          await new Promise<void>((resolve) => {
            beforeStep(StepAction[step], () => resolve(cluster.network.isolate('client')))
            appendToAll(client).catch(() => {})
          })
          await silentLeader.start(cluster, 'peer')
          expect(await cluster.durationOf(expectAll(peer, value))).to.be.at.most(recoveryDelayMs + 300)
        }).finally(() => seams.remove()))
  })

  describe('a held lock', () => {
    for (const [name, fault] of Object.entries({ 'a silent leader': silentLeader, 'a broken link': brokenLink }))
      it(`survives ${name}`, () =>
        onEachKindOfNode(async ({ cluster, node, peer }, address) => {
          const lock = await node.locks.acquire('lock')
          await fault.start(cluster, address)
          await cluster.runtime.sleep(20_000)
          expect([lock.held, await peer.locks.tryAcquire('lock')]).to.deep.equal([true, null])
          expect(await cluster.durationOf(lock.release())).to.be.at.most(fault.limitMs)
        }))
  })
})
