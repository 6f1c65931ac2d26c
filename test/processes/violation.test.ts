/** Tests what an application observes when an invariant is violated in a flush to a real LevelDB. */
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'
import { expect } from 'chai'
import { Seams } from '../../sim/nodes/seams.js'
import { LocalReplica } from '../../src/engine/local/local-replica.js'
import { KeyWriter } from '../../src/engine/machine/key-writer.js'
import { ShardStates } from '../../src/engine/machine/shard-states.js'
import { StateStore } from '../../src/engine/storage/state/state-store.js'
import { openLocal } from '../../src/index.js'
import { endOf, killChild, spawnChild } from '../support/child.js'
import { withCluster } from '../support/cluster.js'
import { failureOf, until } from '../support/conditions.js'
import { withTempDirectory } from '../support/directories.js'

const program = fileURLToPath(new URL('./support/violation-program.js', import.meta.url))

describe('a violated invariant in a member', () => {
  for (const thread of [true, false])
    it(`leaves the application and the cluster running, and ends with a restart (thread: ${thread})`, () =>
      withCluster(3, async (cluster) => {
        const { id, address } = cluster.members[2]!
        await cluster.stop(id)
        const options = { location: join(cluster.directory, id), listen: address, thread }
        const child = spawnChild(process.execPath, [program, JSON.stringify(options)])
        try {
          const { code, out, error } = await endOf(child)
          expect(code, error).to.equal(0)
          const { message, ...observed } = JSON.parse(out)
          expect(observed).to.deep.equal({ code: 'INVARIANT_VIOLATED', isInStatus: true, thread })
          expect(message).to.match(/^The replica of group \d stopped .* must not fall from 1 to 0\. Keep a copy/)
        } finally {
          await killChild(child)
        }

        const node = await cluster.start(id)
        await node.ready()
        const readOwn = () => node.kv.get('{tag}later', { consistency: 'stale' })
        await until(async () => (await readOwn()) !== undefined, 'the replica has caught up')
        expect(await readOwn()).to.include({ revision: 2 })
        expect(node.status().failure).to.equal(null)
      }))
})

describe('a violated invariant in a local store', () => {
  const seams = new Seams()
  afterEach(() => seams.remove())

  const bugs = [
    {
      message: 'The revision of shard 0 must not fall from 2 to 0',
      isWritten: false,
      inject: () =>
        seams.replace(ShardStates, 'save', (save) => {
          return function () {
            this.get(0).revision = 0
            save.call(this)
          }
        }),
    },
    {
      message: 'Acknowledging a write needs a state that is flushed',
      isWritten: true,
      inject: () => seams.replaceGetter(LocalReplica, 'appliedIndex', (_, index) => index + 1),
    },
    {
      message: 'A write must carry the current revision of its shard',
      isWritten: false,
      inject: () =>
        seams.replace(KeyWriter, 'write', (write) => {
          return function (shard, slot, record) {
            write.call(this, shard, slot, record, 0)
          }
        }),
    },
    {
      message: 'Starting a round needs a state that is flushed',
      isWritten: false,
      inject: () => seams.replaceGetter(StateStore, 'appliedIndex', (_, index) => index + 1),
    },
    {
      message: 'The applied index must not fall',
      isWritten: false,
      inject: () =>
        seams.replace(StateStore, 'advance', (advance) => {
          return function (index) {
            advance.call(this, index)
            advance.call(this, 0)
          }
        }),
    },
  ]

  for (const { message, isWritten, inject } of bugs)
    it(`stops the store, which opens again with its data: ${message}`, () =>
      withTempDirectory(async (location) => {
        let store = await openLocal({ location, shards: 1 })
        try {
          await store.kv.put('key', 'first')
          inject()
          const error = await failureOf(store.kv.put('key', 'second'))
          expect(error).to.include({ code: 'OUTCOME_UNKNOWN', cause: store.failure })
          expect(store.failure).to.include({ code: 'INVARIANT_VIOLATED' })
          expect(String(store.failure)).to.include('The store in ').and.include(message)
          seams.remove()
          await store.close()

          store = await openLocal({ location })
          const writes = isWritten ? 3 : 2
          expect(await store.kv.put('key', 'third')).to.include({ version: writes, revision: writes })
        } finally {
          await store.close()
        }
      }))

  it('stops the store instead of serving a read from a state that is not durable', () =>
    withTempDirectory(async (location) => {
      await using store = await openLocal({ location, shards: 1 })
      await store.kv.put('key', 'first')
      seams.replaceGetter(StateStore, 'appliedIndex', (_, index) => index + 1)
      await failureOf(store.kv.get('key'))
      expect(store.failure).to.include({ code: 'INVARIANT_VIOLATED' })
      expect(String(store.failure)).to.include('A read needs a state that is flushed')
    }))
})
