/**
 * Tests that a cluster of any release starts with this build after a full stop, whatever protocol version its stored
 * map has, and that one surviving directory can be recovered.
 */
import { join } from 'node:path'
import { expect } from 'chai'
import type { FixtureContent } from '../../scripts/fixtures/basic.js'
import { protocol } from '../../src/base/protocol.js'
import { type Node, openNode, recoverFromQuorumLoss } from '../../src/index.js'
import { MemoryNetwork } from '../../src/transport/memory.js'
import { until } from '../support/conditions.js'
import { withTempDirectory } from '../support/directories.js'
import {
  checkContent,
  clockOf,
  type ReleasedCommit,
  type ReleaseFixture,
  unpackRelease,
} from '../support/release-directories.js'
import { allReleases, releaseCommits } from '../support/released-build.js'

/** Unpacks a cluster, calls `run` with a function that opens its members, and closes them afterwards. */
function withMembers(
  name: ReleaseFixture,
  commit: ReleasedCommit,
  run: (content: FixtureContent, open: (id: string) => Promise<Node>, directory: string) => Promise<void>,
): Promise<void> {
  return withTempDirectory(async (directory) => {
    const content = await unpackRelease(name, directory, commit)
    const options = { thread: false, requestTimeoutMs: 60_000, ...clockOf(content) }
    const network = new MemoryNetwork()
    const opened: Promise<Node>[] = []
    const open = (id: string) => {
      const transport = network.transport(id)
      opened.push(openNode({ location: join(directory, id), transport, ...options }))
      return opened.at(-1)!
    }
    try {
      await run(content, open, directory)
    } finally {
      await Promise.allSettled(opened.map(async (node) => (await node).close()))
    }
  })
}

/** The snapshot needs a later protocol version than most releases have stored. */
async function checkUpgraded(node: Node): Promise<void> {
  await until(() => node.status().protocolVersion === protocol.latest, 'the latest protocol version', 90_000, 50)
  await node.kv.put('key 0', 'upgraded')
  await using snapshot = await node.kv.snapshot()
  expect(Buffer.from((await snapshot.get('key 0'))!.value).toString()).to.equal('upgraded')
}

for (const release of allReleases)
  describe(`a stopped cluster of ${release}`, () => {
    const commit = releaseCommits[release]

    it('starts with all three members, and reaches the latest protocol version', () =>
      withMembers('cluster-closed', commit, async (content, open) => {
        const [a] = await Promise.all(['a', 'b', 'c'].map(open))
        await checkContent(a!, content)
        await checkUpgraded(a!)
      }))

    it('serves reads and writes with one member missing, which can return later', () =>
      withMembers('cluster-killed', commit, async (content, open) => {
        const [b] = await Promise.all(['b', 'c'].map(open))
        await checkContent(b!, content)
        await b!.kv.put('written without a', 'value')
        const a = await open('a')
        await checkContent(a, content, 1)
        await checkUpgraded(a)
      }))

    it('is recovered from one surviving directory', () =>
      withMembers('cluster-closed', commit, async ({ entries, deletedKeys }, open, directory) => {
        const { missing } = await recoverFromQuorumLoss({ location: join(directory, 'b') })
        expect(missing).to.deep.equal([])
        const node = await open('b')
        const found = await node.kv.getMany([...entries.map(({ key }) => key), ...deletedKeys])
        expect(found.map((entry) => entry && [Buffer.from(entry.value).toString(), entry.version])).to.deep.equal([
          ...entries.map(({ value, version }) => [value, version]),
          ...deletedKeys.map(() => undefined),
        ])
        await checkUpgraded(node)
      }))
  })
