/**
 * Upgrades a cluster of a real build of 0.1.0 one node at a time, on real directories and sockets. A client of each
 * build runs a checked workload throughout, while snapshots, shards and backups pass between the builds.
 */
import { createWriteStream } from 'node:fs'
import { rm } from 'node:fs/promises'
import { join } from 'node:path'
import { expect } from 'chai'
import { Seams } from '../../../sim/nodes/seams.js'
import { protocol } from '../../../src/base/protocol.js'
import { LeaderColocation } from '../../../src/cluster/balance/leader-colocation.js'
import { AreaPair } from '../../../src/engine/storage/state/area-pair.js'
import type { Node } from '../../../src/index.js'
import { protocolVersionOf } from '../../../src/shard/map/cluster-map.js'
import { Router } from '../../../src/shard/router.js'
import { CheckedWorkload, SharedState } from '../../support/checked-workload.js'
import { failureOf, until } from '../../support/conditions.js'
import { agreedDigest, DigestCaller } from '../../support/digests.js'
import { freePorts, withTempDirectory } from '../../support/directories.js'
import {
  type Build,
  currentBuild,
  type ReleasedBuild,
  releaseCommits,
  releasedBuild,
} from '../../support/released-build.js'

const ids = ['a', 'b', 'c']
const groups = [1, 2]
const compactLogEntries = 20
const tuning = { compactLogEntries, flushAfterMs: 200 }
const patient = { timeoutMs: 60_000 }

/** The classes of 0.1.0 that the test observes or overrides. */
interface OldModules {
  readonly Gathering: { readonly prototype: { placeOf(): string | undefined } }
  readonly StateStore: { readonly prototype: { install(...parameters: unknown[]): Promise<boolean> } }
}

/** Three nodes, each of the build with which it was started last, and a client of each build. */
class MixedCluster {
  readonly nodes = new Map<string, Node>()
  readonly failures: unknown[] = []
  readonly clients = new Map<Build, Node>()
  readonly workloads: CheckedWorkload[] = []
  /** The highest protocol version that a node of this build has seen in the cluster map. */
  protocolVersion = 1
  /** The snapshots that each build has installed. */
  readonly #installs = new Map<Build, number>()
  readonly #shared = new SharedState()
  readonly #seams = new Seams()
  readonly #old: ReleasedBuild
  readonly #directory: string
  readonly #members: readonly { id: string; address: string }[]

  constructor(old: ReleasedBuild, directory: string, ports: readonly number[]) {
    this.#old = old
    this.#directory = directory
    this.#members = ids.map((id, at) => ({ id, address: `127.0.0.1:${ports[at]}` }))
  }

  /** Counts snapshots, and keeps leaders where the test puts them: both builds would gather them on one node. */
  async observe(): Promise<void> {
    const old = this.#old
    const { Gathering } = await old.load<OldModules>('shard/cluster/gathering.js')
    const { StateStore } = await old.load<OldModules>('engine/storage/state-store.js')
    const count = (build: Build) => this.#installs.set(build, (this.#installs.get(build) ?? 0) + 1)
    this.#seams.replace(Gathering, 'placeOf', () => () => undefined)
    this.#seams.replace(LeaderColocation, 'preferredLeader', () => () => undefined)
    this.#seams.replace(StateStore, 'install', (install) => {
      return async function (...parameters) {
        const isInstalled = await install.apply(this, parameters)
        if (isInstalled) count(old)
        return isInstalled
      }
    })
    const onMap = ({ map }: Router) => {
      this.protocolVersion = Math.max(this.protocolVersion, protocolVersionOf(map))
    }
    this.#seams.replace(Router, 'update', (update) => {
      return function (...parameters) {
        const result = update.apply(this, parameters)
        onMap(this)
        return result
      }
    })
    this.#seams.replace(AreaPair, 'swap', (swap) => {
      return function () {
        swap.call(this)
        count(currentBuild)
      }
    })
  }

  get #admin(): Node['cluster'] {
    return this.clients.get(this.#old)!.cluster
  }

  async start(id: string, build: Build): Promise<void> {
    const node = await build.openNode({
      id,
      location: join(this.#directory, id),
      tuning,
      // The replaced methods exist only in this thread.
      ...(build === currentBuild && { thread: false }),
      transport: build.tcp({ listen: this.#members[ids.indexOf(id)]!.address }),
      bootstrap: { nodes: this.#members, groups: groups.length, shards: 8 },
    })
    node.on('failure', (error) => this.failures.push(error))
    this.nodes.set(id, node)
  }

  async stop(id: string): Promise<void> {
    await this.nodes.get(id)!.close()
    this.nodes.delete(id)
  }

  async startLoad(): Promise<void> {
    const shared = this.#shared
    const seeds = this.#members.map(({ address }) => address)
    for (const build of [this.#old, currentBuild]) {
      const options = { role: 'client', seeds, transport: build.tcp(), requestTimeoutMs: patient.timeoutMs } as const
      this.clients.set(build, await build.openNode(options))
    }
    const { kv } = this.clients.get(this.#old)!
    await Promise.all(shared.fixedKeys.map((key) => kv.put(key, key)))
    for (const [build, client] of this.clients)
      this.workloads.push(await CheckedWorkload.start(build, client, `client ${this.workloads.length}`, shared))
    await this.progress()
  }

  async progress(): Promise<void> {
    await Promise.all(this.workloads.map((workload) => workload.progress()))
    expect(this.failures).to.deep.equal([])
  }

  /** Restarts a node after the others have compacted their logs, so that it needs a snapshot of each group. */
  async restartFromSnapshots(id: string, build: Build): Promise<void> {
    await this.stop(id)
    const [other] = this.nodes.values()
    const appliedOf = (group: number) => other!.status().groups.find((each) => each.group === group)!.appliedIndex
    const targets = groups.map((group) => appliedOf(group) + 4 * compactLogEntries)
    await until(() => groups.every((group, at) => appliedOf(group) > targets[at]!), 'compacted logs')
    const before = this.#installs.get(build) ?? 0
    await this.start(id, build)
    await until(() => (this.#installs.get(build) ?? 0) >= before + groups.length, `snapshots on ${id}`)
    await this.nodes.get(id)!.ready(patient)
  }

  /** Gives the groups these leaders, and has every loop of the workloads run against them. */
  async lead(...leaders: [string, string]): Promise<void> {
    for (const [at, group] of groups.entries()) await this.#admin.transfer(group, leaders[at]!, patient)
    await this.progress()
  }

  /** Moves the large shard and a small one, each to the other group. */
  async moveShards(): Promise<void> {
    const shards = await Promise.all(['{large}', '{tiny}'].map((key) => this.#admin.explain(key)))
    await Promise.all(shards.map(({ shard, group }) => this.#admin.moveShard(shard, 3 - group, patient)))
    await this.progress()
  }

  /** Takes a backup with each client, and restores it into a local store of the other build. */
  async checkBackups(): Promise<void> {
    for (const [build, client] of this.clients) {
      const written = this.workloads.map((workload) => workload.written)
      await withTempDirectory(async (directory) => {
        await client.cluster.backup(createWriteStream(join(directory, 'backup')), patient)
        const other = build === currentBuild ? this.#old : currentBuild
        const store = await other.openLocal({ location: join(directory, 'store') })
        try {
          await store.restore(join(directory, 'backup'))
          for (const [at, workload] of this.workloads.entries()) await workload.checkKeys(store.kv, written[at])
        } finally {
          await store.close()
        }
      })
    }
  }

  /** Compares replicas that have applied different parts of their logs with each build. */
  checkDigests(nodes = ids): Promise<void> {
    // Under load, a replica may fall behind these tiny logs at any time. It then has no digest until its next snapshot.
    const checked = this.#compareReplicas(nodes)
    this.#shared.resumed = Promise.allSettled([checked])
    return checked
  }

  async #compareReplicas(nodes: string[]): Promise<void> {
    const appliedOf = (id: string, group: number) =>
      this.nodes
        .get(id)!
        .status()
        .groups.find((each) => each.group === group)?.appliedIndex ?? 0
    for (const group of [0, ...groups]) {
      const highest = Math.max(...nodes.map((id) => appliedOf(id, group)))
      await until(() => nodes.every((id) => appliedOf(id, group) >= highest), `group ${group} to catch up`)
    }
    const caller = await DigestCaller.open(this.nodes.get('a')!, currentBuild.tcp())
    try {
      for (const group of [0, ...groups]) agreedDigest(await caller.collect(group, { nodes }))
    } finally {
      await caller.close()
    }
  }

  /** Writes and reads with a client of 0.1.0 that has never seen an earlier protocol version. */
  async checkLateClient(): Promise<void> {
    const seeds = this.#members.map(({ address }) => address)
    const client = await this.#old.openNode({ role: 'client', seeds, transport: this.#old.tcp() })
    try {
      await client.kv.put('late', 'value', patient)
      expect(String((await client.kv.get('late', patient))?.value)).to.equal('value')
    } finally {
      await client.close()
    }
  }

  /** A transaction is refused, and the error names the nodes that are still to be upgraded. */
  async checkTransactionRefused(outdated: string): Promise<void> {
    const { kv } = this.clients.get(currentBuild)!
    const refusal = () => failureOf(kv.transaction((tx) => tx.put('early', ''), { timeoutMs: 200 }))
    await until(
      async () => ((await refusal()) as Error).message.endsWith(`: ${outdated}`),
      `a refusal that names ${outdated}`,
    )
    expect(await refusal()).to.have.property('code', 'WRONG_PROTOCOL')
  }

  /** A client of 0.1.0 reads and writes keys that transactions keep locking, and never sees half of one. */
  async checkOldClientBesideTransactions(): Promise<void> {
    const [old, kv] = [this.clients.get(this.#old)!.kv, this.clients.get(currentBuild)!.kv]
    const keys = Array.from({ length: 6 }, (_, at) => `counter ${at}`)
    const rounds = 20
    const transact = async () => {
      for (let round = 0; round < rounds; round++) await kv.transaction((tx) => keys.map((key) => tx.increment(key)))
    }
    const read = async () => {
      for (let round = 0, seen = 0; round < rounds * keys.length; round++) {
        const value = Number(String((await old.get(keys[round % keys.length]!))?.value ?? 0))
        expect(value).to.be.at.least(seen)
        seen = value
      }
    }
    const write = async () => {
      for (let round = 0; round < rounds; round++) await Promise.all(keys.map((key) => old.increment(key, 0)))
    }
    await Promise.all([transact(), read(), write()])
    expect((await old.getMany(keys)).map((entry) => `${entry!.value} ${entry!.version}`)).to.deep.equal(
      keys.map(() => `${rounds} ${2 * rounds}`),
    )
  }

  async close(): Promise<void> {
    await Promise.allSettled(this.workloads.map((workload) => workload.close()))
    await Promise.allSettled([...this.clients.values()].map((client) => client.close()))
    await Promise.allSettled([...this.nodes.values()].map((node) => node.close()))
    this.#seams.remove()
  }
}

describe('a cluster of a real build of 0.1.0', () => {
  it('is upgraded one node at a time under load, and a node goes back only with an empty directory', async function () {
    // All nodes and clients share one event loop, so the duration depends on the load of the machine.
    this.timeout(600_000)
    const old = await releasedBuild(this, releaseCommits['0.1.0'])
    await withTempDirectory(async (directory) => {
      const cluster = new MixedCluster(old, directory, await freePorts(ids.length))
      try {
        await cluster.observe()
        await Promise.all(ids.map((id) => cluster.start(id, old)))
        await cluster.startLoad()

        // Only old nodes can send these snapshots.
        await cluster.restartFromSnapshots('a', currentBuild)
        await cluster.lead('a', 'b')
        await cluster.moveShards()
        await cluster.moveShards()
        await cluster.checkBackups()

        await cluster.stop('b')
        await cluster.start('b', currentBuild)
        await cluster.nodes.get('b')!.ready(patient)
        await cluster.lead('b', 'b')
        await cluster.checkDigests(['a', 'b'])

        // Only new nodes can send these snapshots.
        await cluster.restartFromSnapshots('c', old)
        await cluster.lead('c', 'c')

        await cluster.stop('a')
        const refusal = await failureOf(cluster.start('a', old))
        expect(refusal).to.be.instanceOf(old.QuorateError)
        expect((refusal as Error).message).to.match(/another version/)
        await rm(join(directory, 'a'), { recursive: true })
        await cluster.start('a', old)
        await cluster.nodes.get('a')!.ready(patient)
        await until(
          () =>
            cluster.nodes
              .get('a')!
              .status()
              .groups.filter(({ voters }) => voters.includes('a')).length > groups.length,
        )
        await cluster.lead('a', 'a')

        for (const id of ['c', 'a']) {
          expect(cluster.protocolVersion, `before the upgrade of ${id}`).to.equal(1)
          if (id === 'c') await cluster.checkTransactionRefused('a, c')
          await cluster.stop(id)
          await cluster.start(id, currentBuild)
          await cluster.nodes.get(id)!.ready(patient)
        }
        await until(() => cluster.protocolVersion === protocol.latest, 'the new protocol version')
        await cluster.checkDigests()
        await cluster.checkLateClient()
        await cluster.checkOldClientBesideTransactions()
        await cluster.lead('a', 'c')
        await cluster.moveShards()
        await cluster.checkBackups()
        await Promise.all(cluster.workloads.map((workload) => workload.stop()))
        expect(cluster.failures).to.deep.equal([])

        // At the new protocol version, not even an empty directory lets a node go back.
        await cluster.stop('a')
        await rm(join(directory, 'a'), { recursive: true })
        await cluster.start('a', old)
        await until(() => cluster.nodes.get('a')!.status().failure !== null, 'the refusal')
        expect(cluster.nodes.get('a')!.status().failure).to.have.property('code', 'WRONG_PROTOCOL')
      } finally {
        await cluster.close()
      }
    })
  })
})
