/** Tests the digests of replicas with real LevelDB directories and sockets. */
import { closeSync, openSync, readdirSync, readFileSync, writeSync } from 'node:fs'
import { join } from 'node:path'
import { expect } from 'chai'
import type { GroupDigests } from '../../../src/cluster/check/replica-digests.js'
import type { ReplicaDigest } from '../../../src/engine/corruption/digest-messages.js'
import { openLevel } from '../../../src/engine/storage/leveldb/open-level.js'
import { areaPrefix } from '../../../src/engine/storage/state/state-area.js'
import { valuePrefix } from '../../../src/engine/storage/state/state-layout.js'
import { tcp } from '../../../src/transport/tcp.js'
import { TestCluster } from '../../support/cluster.js'
import { until } from '../../support/conditions.js'
import { agreedDigest, DigestCaller } from '../../support/digests.js'

async function withCaller(run: (cluster: TestCluster, caller: DigestCaller) => Promise<void>): Promise<void> {
  const cluster = await TestCluster.open(3, { bootstrap: { groups: 2, shards: 8 } })
  const caller = await DigestCaller.open(cluster.nodes.get('n1')!, tcp())
  try {
    await run(cluster, caller)
  } finally {
    await caller.close()
    await cluster.close()
  }
}

/** It does not compress, so it can be found in a table. */
const marker = 'q7Xz-41kP0w.Lm9_bT3v'

/** Flips a bit of the marker in each file of a directory that has it and whose name matches, and returns their names. */
function flipMarker(directory: string, pattern: RegExp): string[] {
  return readdirSync(directory).filter((name) => {
    const at = pattern.test(name) ? readFileSync(join(directory, name)).indexOf(marker) : -1
    if (at < 0) return false
    const descriptor = openSync(join(directory, name), 'r+')
    writeSync(descriptor, Uint8Array.of(marker.charCodeAt(0) ^ 1), 0, 1, at)
    closeSync(descriptor)
    return true
  })
}

/** Writes the marker, waits until all nodes have flushed it, and returns its group. */
async function writeMarker(cluster: TestCluster, caller: DigestCaller): Promise<number> {
  const node = cluster.nodes.get('n1')!
  await node.kv.put('marked', marker)
  const { group } = await node.cluster.explain('marked')
  agreedDigest(await caller.collect(group))
  return group
}

/** Asserts that n1 and n2 agree, and returns the outcome of n3. */
function third({ index, replicas }: GroupDigests): ReplicaDigest {
  agreedDigest({ index, replicas: replicas.slice(0, 2) })
  return replicas[2]!
}

async function untilRebuilt(caller: DigestCaller, group: number): Promise<void> {
  await until(async () => (await caller.collect(group)).replicas.every(({ outcome }) => outcome === 'digest'))
  expect(agreedDigest(await caller.collect(group)).keys).to.equal(1)
}

describe('digests of real replicas', () => {
  it('are equal in every group during writes, and cover all earlier writes', () =>
    withCaller(async (cluster, caller) => {
      const { kv } = cluster.nodes.get('n1')!
      await Promise.all(Array.from({ length: 1000 }, (_, at) => kv.put(`key ${at}`, `value ${at}`)))
      let isWriting = true
      const writing = Array.from({ length: 8 }, async (_, at) => {
        while (isWriting) await kv.put(`key ${at}`, `at ${performance.now()}`)
      })
      try {
        expect(agreedDigest(await caller.collect(0)).keys).to.be.above(0)
        const [one, two] = [agreedDigest(await caller.collect(1)), agreedDigest(await caller.collect(2))]
        expect(one.keys + two.keys).to.equal(1000)
      } finally {
        isWriting = false
        await Promise.all(writing)
      }
    }))

  it('find a flipped bit in a table behind the cache, report it once per check, and the replica is rebuilt', () =>
    withCaller(async (cluster, caller) => {
      const group = await writeMarker(cluster, caller)
      // Opening turns LevelDB's write-ahead log into a table.
      await cluster.stop('n3')
      const node = await cluster.start('n3')
      await node.ready()
      expect(String((await node.kv.get('marked', { consistency: 'stale' }))?.value)).to.equal(marker)
      const [table] = flipMarker(join(cluster.directory, 'n3', 'state'), /\.ldb$/)

      // The finding outlasts the repair, which the digest of another group has started.
      await caller.collect(0, { checkId: 'after' })
      await untilRebuilt(caller, group)
      const found = third(await caller.collect(group, { checkId: 'after' }))
      expect(found).to.include({ outcome: 'corrupt' }).and.to.have.property('reason').that.includes(table)
      agreedDigest(await caller.collect(group, { checkId: 'after' }))
    }))

  it('find a value that is lost without any wrong checksum, and the replica is rebuilt', () =>
    withCaller(async (cluster, caller) => {
      const group = await writeMarker(cluster, caller)
      await cluster.stop('n3')
      const options = { cacheBytes: 1024 * 1024, writeBufferBytes: 1024 * 1024 }
      const database = await openLevel(join(cluster.directory, 'n3', 'state'), options)
      const batch = database.batch()
      batch.del(Buffer.from(`${areaPrefix(group, 0)}${valuePrefix}marked`, 'latin1'))
      await batch.write({ sync: true })
      await database.close()
      await cluster.start('n3')
      expect(third(await caller.collect(group)))
        .to.include({ outcome: 'corrupt' })
        .and.to.have.property('reason')
        .that.matches(/has 0 values, but its index lists 1/)
      await untilRebuilt(caller, group)
    }))

  it('repair a corrupt entry of the Raft log on all nodes at once, without losing a replica', () =>
    withCaller(async (cluster, caller) => {
      const group = await writeMarker(cluster, caller)
      const ids = [...cluster.nodes.keys()]
      const files = ids.map((id) => flipMarker(join(cluster.directory, id, 'log'), /^segment-/))
      const digests = await caller.collect(group)
      agreedDigest(digests)
      expect(digests.replicas.map((replica) => replica.outcome === 'digest' && replica.warnings)).to.deep.equal(
        files.map(([file]) => [`the file ${file} of the Raft log was corrupt, and has been replaced`]),
      )
      await Promise.all(ids.map((id) => cluster.stop(id)))
      for (const node of await Promise.all(ids.map((id) => cluster.start(id)))) await node.ready()
      expect(agreedDigest(await caller.collect(group)).keys).to.equal(1)
      for (const node of cluster.nodes.values()) expect(node.status().failure).to.equal(null)
    }))
})
