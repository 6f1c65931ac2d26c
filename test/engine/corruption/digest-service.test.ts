/** Tests the digests of whole nodes in simulated time: their common index, failures, limits and rate. */
import { expect } from 'chai'
import { Seams } from '../../../sim/nodes/seams.js'
import { CorruptionError } from '../../../src/base/errors.js'
import type { GroupDigests } from '../../../src/cluster/check/replica-digests.js'
import {
  type DigestResponse,
  DigestStep,
  decodeDigestResponse,
  digestMethod,
  encodeDigestRequest,
} from '../../../src/engine/corruption/digest-messages.js'
import { backgroundBytesPerSecond, jobIdleMs } from '../../../src/engine/corruption/digest-service.js'
import { type MemberOptions, type Node, openNode } from '../../../src/index.js'
import { JobRunner } from '../../../src/mapreduce/runner.js'
import { SimulatedRuntime } from '../../../src/testing/simulated-runtime.js'
import { MemoryNetwork } from '../../../src/transport/memory.js'
import { failureOf } from '../../support/conditions.js'
import { agreedDigest, DigestCaller } from '../../support/digests.js'
import { memoryDatabases } from '../../support/memory-database.js'
import { newSeed } from '../../support/seed.js'

const ids = ['a', 'b', 'c']
/** An unused checkpoint is removed within this time. */
const lingerMs = 6000

class SimulatedCluster {
  readonly runtime = new SimulatedRuntime({ seed: newSeed() })
  readonly network = new MemoryNetwork({ runtime: this.runtime })
  readonly nodes = new Map<string, Node>()
  readonly failures: unknown[] = []
  readonly fullDisks = new Set<string>()
  /** The free space of each node's disk of 100 GB. */
  readonly freeBytes = new Map(ids.map((id) => [id, 3e9]))
  /** The checkpoints that exist on all nodes together. */
  checkpoints = 0
  caller!: DigestCaller
  readonly #databases = memoryDatabases(this.runtime)
  readonly #groups: number

  constructor(groups: number) {
    this.#groups = groups
  }

  get kv(): Node['kv'] {
    return this.nodes.get('a')!.kv
  }

  async start(id: string): Promise<void> {
    const openDatabase: MemberOptions['openDatabase'] = async (location, options) => {
      const database = await this.#databases(location, options)
      const copy = async (to: string) => {
        if (this.fullDisks.has(id)) throw new Error('ENOSPC: no space left on device')
        const checkpoint = await database.copy!(to)
        this.checkpoints++
        const diskSpace = async () => ({ freeBytes: this.freeBytes.get(id)!, totalBytes: 100e9 })
        return { ...checkpoint, diskSpace, close: async () => void this.checkpoints-- }
      }
      return { ...database, copy }
    }
    const node = await openNode({
      id,
      location: `/simulated/${id}`,
      openDatabase,
      runtime: this.runtime,
      workers: 0,
      transport: this.network.transport(id),
      bootstrap: { nodes: ids.map((each) => ({ id: each, address: each })), groups: this.#groups, shards: 8 },
      tuning: { flushAfterMs: [30, 700, 15_000][ids.indexOf(id)]!, compactLogEntries: 100 },
      requestTimeoutMs: 60_000,
    })
    node.on('failure', (error) => this.failures.push(error))
    this.nodes.set(id, node)
  }

  async stop(id: string): Promise<void> {
    await this.nodes.get(id)!.close()
    this.nodes.delete(id)
  }

  /** Writes one log entry for each key. */
  async fill(count: number, bytes = 10): Promise<void> {
    for (let at = 0; at < count; at++) await this.kv.put(`key ${at}`, new Uint8Array(bytes))
  }

  /** Requests one step of a digest of group 1 until it has ended. */
  async step(node: string, id: string, step: DigestStep, index = 0): Promise<DigestResponse> {
    const request = encodeDigestRequest({ node, step, group: 1, index, isUrgent: true, id, checkId: id })
    for (;;) {
      const response = decodeDigestResponse(await this.caller.messenger.request(node, digestMethod, request))
      if (response.outcome !== 'working') return response
    }
  }

  /** Takes a digest as far as its checkpoint, and returns the index of that. */
  async hold(node: string, id: string): Promise<number> {
    const index = indexOf(await this.step(node, id, DigestStep.verify))
    return indexOf(await this.step(node, id, DigestStep.hold, index))
  }
}

function indexOf(response: DigestResponse): number {
  return response.outcome === 'ready' ? response.index : expect.fail(JSON.stringify(response))
}

function reasonOf(response: DigestResponse): string {
  return response.outcome === 'none' ? response.reason : expect.fail(JSON.stringify(response))
}

/** Asserts that a and b agree, and returns why c has no digest. */
function reasonOfThird({ index, replicas }: GroupDigests): string {
  agreedDigest({ index, replicas: replicas.slice(0, 2) })
  return reasonOf(replicas[2]!)
}

/** Runs a test on three nodes, and asserts that no node has failed and no checkpoint is left. */
async function withCluster(run: (cluster: SimulatedCluster) => Promise<void>, groups = 1): Promise<void> {
  const cluster = new SimulatedCluster(groups)
  const { runtime, network, nodes } = cluster
  const seams = new Seams()
  // Closing a job runner would remove a directory on the real file system.
  seams.replace(JobRunner, 'close', () => async () => {})
  try {
    await runtime.settle(async () => {
      await Promise.all(ids.map((id) => cluster.start(id)))
      await Promise.all([...nodes.values()].map((node) => node.ready()))
      cluster.caller = await DigestCaller.open(nodes.get('a')!, network.transport('caller'), runtime)
      await run(cluster)
      await cluster.caller.close()
      await Promise.all([...nodes.keys()].map((id) => cluster.stop(id)))
    })
  } finally {
    seams.remove()
  }
  expect(cluster.failures).to.deep.equal([])
  expect(cluster.checkpoints).to.equal(0)
}

describe('digests of simulated nodes', () => {
  it('agree under writes, moves, restarts and snapshots, on a network that loses and repeats messages', () =>
    withCluster(async (cluster) => {
      const { runtime, caller, kv } = cluster
      cluster.network.setFaults({ minDelayMs: 1, maxDelayMs: 20, dropProbability: 0.01, repeatProbability: 0.1 })
      let isRunning = true
      const repeat = async (task: (round: number) => Promise<unknown>) => {
        for (let round = 0; isRunning; round++) await task(round)
      }
      const load = [
        repeat((round) => kv.put(`key ${round % 50}`, `${round}`, round % 2 === 0 ? { ttlMs: 500 } : {})),
        repeat((round) => kv.increment(`count ${round % 9}`)),
        repeat((round) => cluster.nodes.get('b')!.cluster.moveShard(round % 3, 1 + (round % 2), { timeoutMs: 60_000 })),
      ]
      let compared = 0
      for (let round = 0; round < 12; round++) {
        if (round === 4) await cluster.stop('c')
        if (round === 5) await cluster.start('c')
        const { index, replicas } = await caller.collect(round % 3)
        const digests = replicas.filter(({ outcome }) => outcome !== 'none')
        agreedDigest({ index, replicas: digests })
        compared += digests.length
        await runtime.sleep(200)
      }
      isRunning = false
      await Promise.all(load)
      expect(compared).to.be.at.least(30)
    }, 2))

  it('belong to the requested index, however much has been written since the checkpoint', () =>
    withCluster(async (cluster) => {
      await cluster.fill(5)
      const early = await cluster.hold('a', 'one')
      await cluster.fill(150)
      await cluster.runtime.sleep(1000)
      const index = await cluster.hold('b', 'one')
      await cluster.fill(160)
      expect(index).to.be.above(early + 140)
      const [one, other] = await Promise.all(['a', 'b'].map((id) => cluster.step(id, 'one', DigestStep.compute, index)))
      expect(one).to.deep.equal(other).and.to.include({ outcome: 'digest', keys: 150 })

      await cluster.hold('a', 'two')
      expect(reasonOf(await cluster.step('a', 'two', DigestStep.compute, index))).to.match(/later than index/)
    }))

  it('need no leader and write nothing to the log', () =>
    withCluster(async (cluster) => {
      await cluster.fill(5)
      const { index } = await cluster.caller.collect(1)
      cluster.network.partition(['a', 'caller'], ['b'], ['c'])
      for (const id of ids) cluster.network.heal('caller', id)
      const again = await cluster.caller.collect(1)
      expect(agreedDigest(again).keys).to.equal(5)
      expect(again.index).to.equal(index)
      cluster.network.heal()
    }))

  it('omit a replica that is down, behind, or without capacity for a checkpoint', () =>
    withCluster(async (cluster) => {
      const { caller, network } = cluster
      cluster.fullDisks.add('c')
      expect(reasonOfThird(await caller.collect(1))).to.match(/could not make a checkpoint: ENOSPC/)
      cluster.fullDisks.clear()
      for (const id of ['a', 'b']) network.cut(id, 'c')
      await cluster.fill(1)
      expect(reasonOfThird(await caller.collect(1))).to.match(/is behind/)
      network.heal()
      await cluster.stop('c')
      reasonOfThird(await caller.collect(1))
      const { replicas } = await caller.collect(7, { nodes: ['a', 'unknown'] })
      expect(replicas.map(reasonOf).join()).to.match(/no running replica of group 7,.*not in the cluster map/)
    }))

  it('are not returned by a replica that restarted, or skipped the index with a snapshot', () =>
    withCluster(async (cluster) => {
      const { network, runtime } = cluster
      const index = await cluster.hold('c', 'one')
      await cluster.stop('c')
      await cluster.start('c')
      expect(reasonOf(await cluster.step('c', 'one', DigestStep.compute, index))).to.match(/has restarted/)
      expect(cluster.checkpoints).to.equal(0)

      await cluster.hold('c', 'two')
      for (const id of ['a', 'b']) network.cut(id, 'c')
      await runtime.sleep(5000)
      await cluster.fill(400)
      await cluster.step('c', 'two', DigestStep.hold)
      network.heal()
      const skipped = await cluster.step('c', 'two', DigestStep.compute, index + 50)
      expect(reasonOf(skipped)).to.match(/no longer has the entries/)
      agreedDigest(await cluster.caller.collect(1))
    }))

  it('release their checkpoints when they end, are aborted, or their caller goes silent', () =>
    withCluster(async (cluster) => {
      const { runtime, caller } = cluster
      await cluster.fill(20, 500_000)
      await caller.collect(1)
      await runtime.sleep(lingerMs)
      expect(cluster.checkpoints).to.equal(0)

      const controller = new AbortController()
      const onProgress = () => cluster.checkpoints === ids.length && controller.abort('enough')
      const collecting = caller.collect(1, { isUrgent: () => false, signal: controller.signal, onProgress })
      expect(await failureOf(collecting)).to.equal('enough')
      await runtime.sleep(lingerMs)
      expect(cluster.checkpoints).to.equal(0)

      await cluster.hold('a', 'one')
      await runtime.sleep(jobIdleMs - 1000)
      expect(cluster.checkpoints).to.equal(1)
      await runtime.sleep(1000 + lingerMs)
      expect(cluster.checkpoints).to.equal(0)
    }))

  it('do not delay the closing of a node', () =>
    withCluster(async (cluster) => {
      await cluster.fill(20, 500_000)
      let closing: Promise<number> | undefined
      const onProgress = ({ fraction }: { fraction: number }) => {
        const startMs = cluster.runtime.nowMs()
        if (fraction > 0) closing ??= cluster.stop('c').then(() => cluster.runtime.nowMs() - startMs)
      }
      reasonOfThird(await cluster.caller.collect(1, { isUrgent: () => false, onProgress }))
      expect(await closing).to.be.below(1000)
    }))

  it('are limited in number, and leave a checkpoint for snapshots', () =>
    withCluster(async (cluster) => {
      await cluster.hold('a', 'one')
      await cluster.hold('a', 'two')
      await cluster.step('a', 'three', DigestStep.verify)
      expect(reasonOf(await cluster.step('a', 'three', DigestStep.hold))).to.match(/already computing 2 digests/)
      expect(cluster.checkpoints).to.equal(2)
      const opened = await Promise.allSettled(
        Array.from({ length: 14 }, (_, at) => cluster.step('a', `more ${at}`, DigestStep.verify)),
      )
      expect(opened.filter(({ status }) => status === 'rejected')).to.have.length(1)
      await cluster.step('a', 'one', DigestStep.close)
      await cluster.hold('a', 'four')
    }))

  it('end on a node whose disk is filling up, but not on one whose disk was full already', () =>
    withCluster(async (cluster) => {
      await cluster.fill(20, 500_000)
      cluster.freeBytes.set('b', 1e6).set('c', 1.5e9)
      const collecting = cluster.caller.collect(1, { isUrgent: () => false })
      while (cluster.checkpoints < 3) await cluster.runtime.sleep(10)
      await cluster.runtime.sleep(500)
      cluster.freeBytes.set('c', 1e9)
      const digests = await collecting
      expect(reasonOfThird(digests)).to.match(/only 1000000000 bytes of free disk space/)
    }))

  it('run at the background rate with rising progress, until they become urgent', () =>
    withCluster(async (cluster) => {
      const { runtime, caller } = cluster
      await cluster.fill(40, 500_000)
      const timed = async (isUrgent: (elapsedMs: number) => boolean) => {
        const startMs = runtime.nowMs()
        const fractions: number[] = []
        const onProgress = ({ fraction }: { fraction: number }) => fractions.push(fraction)
        agreedDigest(await caller.collect(1, { isUrgent: () => isUrgent(runtime.nowMs() - startMs), onProgress }))
        return { elapsedMs: runtime.nowMs() - startMs, fractions }
      }
      const { elapsedMs, fractions } = await timed(() => false)
      // The log holds the same 20 MB as the state, and is verified too.
      expect((elapsedMs / 1000) * backgroundBytesPerSecond).to.be.within(20e6, 45e6)
      expect(new Set(fractions).size).to.be.above(5)
      expect(fractions).to.deep.equal([...fractions].sort((one, other) => one - other))
      expect((await timed((sinceMs) => sinceMs > 1000)).elapsedMs).to.be.within(1000, 2000)
    }))

  it('refuse malformed requests, requests for another node, and steps out of order', () =>
    withCluster(async (cluster) => {
      const request = {
        node: 'a',
        step: DigestStep.verify,
        group: 1,
        index: 0,
        isUrgent: true,
        id: 'one',
        checkId: 'one',
      }
      const malformed = [
        new Uint8Array(0),
        encodeDigestRequest({ ...request, step: 9 as DigestStep }),
        encodeDigestRequest({ ...request, id: 'x'.repeat(1000) }),
      ]
      for (const payload of malformed)
        expect(await failureOf(cluster.caller.messenger.request('a', digestMethod, payload))).to.be.instanceOf(
          CorruptionError,
        )
      const misdirected = await cluster.caller.messenger.request('b', digestMethod, encodeDigestRequest(request))
      expect(reasonOf(decodeDigestResponse(misdirected))).to.match(/address of node a now belongs to node b/)
      await cluster.step('a', 'one', DigestStep.verify)
      expect(reasonOf(await cluster.step('a', 'one', DigestStep.compute))).to.match(/out of order/)
    }))
})
