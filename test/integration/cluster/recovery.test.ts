/** Tests recovery from one survivor after a majority is permanently lost, with real directories and sockets. */

import { readdir, rm } from 'node:fs/promises'
import { join } from 'node:path'
import { expect } from 'chai'
import { DataDirectory } from '../../../src/engine/directory/data-directory.js'
import { deleteState } from '../../../src/engine/storage/state/state-area.js'
import {
  inspectFolder,
  type MemberOptions,
  type Node,
  openNode,
  RefusedError,
  recoverFromQuorumLoss,
  UnavailableError,
} from '../../../src/index.js'
import { tcp } from '../../../src/transport/tcp.js'
import { failureOf, until } from '../../support/conditions.js'
import { freePorts, withTempDirectory } from '../../support/directories.js'
import { withSite } from '../../support/site.js'
import { usualThreadMode } from '../../support/thread-mode.js'

describe('recovery from a lost quorum', () => {
  it('turns one survivor of three into a cluster that keeps its data, refuses the old members, and grows', () =>
    withTempDirectory(async (directory) => {
      const ids = ['a', 'b', 'c']
      const ports = await freePorts(3)
      const address = (id: string) => `127.0.0.1:${ports[ids.indexOf(id)]}`
      const bootstrap = { nodes: ids.map((id) => ({ id, address: address(id) })), groups: 2 }
      const nodes = new Map<string, Node>()
      const open = async (id: string, options: Partial<MemberOptions> = {}) => {
        const node = await openNode({
          id,
          location: join(directory, id),
          transport: tcp({ listen: address(id) }),
          ...usualThreadMode,
          ...options,
        })
        nodes.set(id, node)
        return node
      }
      const close = async (id: string) => {
        await nodes.get(id)?.close()
        nodes.delete(id)
      }
      try {
        await Promise.all(ids.map((id) => open(id, { bootstrap })))
        const keys = Array.from({ length: 50 }, (_, at) => `key-${at}`)
        await Promise.all(keys.map((key) => nodes.get('a')!.kv.put(key, 'kept')))
        // Everything has reached everybody.
        await until(() => {
          const indexes = [...nodes.values()].map((node) =>
            node
              .status()
              .groups.map(({ group, appliedIndex }) => `${group}:${appliedIndex}`)
              .join(),
          )
          return new Set(indexes).size === 1
        })
        expect(await failureOf(inspectFolder({ location: join(directory, 'a') })))
          .to.be.instanceOf(RefusedError)
          .and.include({ code: 'FOLDER_IN_USE' })
        for (const id of ids) await close(id)
        await rm(join(directory, 'c'), { recursive: true })
        const before = await inspectFolder({ location: join(directory, 'a') })
        expect(before).to.include({ nodeId: 'a' })
        expect(before.groups.map(({ group, voters }) => [group, voters.length])).to.deep.equal([
          [0, 3],
          [1, 3],
          [2, 3],
        ])
        // Alone it does not serve: nothing happens by itself.
        const alone = await open('a')
        expect(await failureOf(alone.kv.get(keys[0]!, { timeoutMs: 1500 }))).to.be.instanceOf(UnavailableError)
        await close('a')
        const { newClusterId, clusterId } = await recoverFromQuorumLoss({ location: join(directory, 'a') })
        expect(newClusterId).to.not.equal(clusterId)
        const refused: unknown[] = []
        const a = await open('a')
        a.on('refused', (refusal) => refused.push(refusal))
        expect(a.status().clusterId).to.equal(newClusterId)
        for (const key of keys) expect(Buffer.from((await a.kv.get(key))!.value).toString()).to.equal('kept')
        await a.kv.put('after', '1')
        // The other survivor comes back as what it was: it is no part of this cluster.
        await open('b')
        await until(() => refused.length > 0)
        expect(await failureOf(nodes.get('b')!.kv.put('after', '2', { timeoutMs: 1000 }))).to.not.equal(undefined)
        expect((await a.kv.get('after'))?.version).to.equal(1)
        await close('b')
        await rm(join(directory, 'b'), { recursive: true })
        for (const id of ['b', 'c']) await open(id, { seeds: [address('a')] })
        await until(() => {
          const led = [...nodes.values()]
            .flatMap((node) => node.status().groups)
            .filter(({ role }) => role === 'leader')
          return (
            new Set(led.map(({ group }) => group)).size === 3 &&
            led.every(({ voters, learners, live }) => voters.length === 3 && learners.length === 0 && live === 3)
          )
        })
        await close('a')
        expect((await nodes.get('b')!.kv.put('after', '3')).version).to.equal(2)
        for (const key of keys) expect((await nodes.get('c')!.kv.get(key))?.version).to.equal(1)
      } finally {
        for (const id of ids) await close(id)
      }
    }))

  it('refuses an empty directory, and one that lacks groups unless their loss is accepted', () =>
    withTempDirectory(async (directory) => {
      expect(await failureOf(recoverFromQuorumLoss({ location: join(directory, 'nothing') }))).to.include({
        code: 'NO_DATA',
      })
      const ids = ['a', 'b']
      const ports = await freePorts(2)
      const list = ids.map((id, at) => ({ id, address: `127.0.0.1:${ports[at]}` }))
      const bootstrap = { nodes: list, groups: 2, replicas: 1 }
      const nodes = await Promise.all(
        list.map(({ id, address }) =>
          openNode({
            id,
            location: join(directory, id),
            transport: tcp({ listen: address }),
            bootstrap,
            ...usualThreadMode,
          }),
        ),
      )
      const keys = Array.from({ length: 20 }, (_, at) => `key-${at}`)
      await Promise.all(keys.map((key) => nodes[0]!.kv.put(key, 'v')))
      await Promise.all(nodes.map((node) => node.close()))
      const location = join(directory, 'a')
      const { missing } = await inspectFolder({ location })
      expect(missing).to.have.length.greaterThan(0)
      expect(await failureOf(recoverFromQuorumLoss({ location })))
        .to.be.instanceOf(RefusedError)
        .and.include({ code: 'GROUPS_LOST' })
      await recoverFromQuorumLoss({ location, acceptLostGroups: true })
      const node = await openNode({
        id: 'a',
        location,
        transport: tcp({ listen: list[0]!.address }),
        ...usualThreadMode,
      })
      try {
        const found = await node.kv.getMany(keys)
        const kept = found.filter((entry) => entry !== undefined).length
        expect(kept).to.be.within(1, keys.length - 1)
        await Promise.all(keys.map((key) => node.kv.put(key, 'w')))
      } finally {
        await node.close()
      }
    }))

  it('creates no databases in a directory that has none', () =>
    withTempDirectory(async (directory) => {
      for (const location of [directory, join(directory, 'misspelled')])
        expect(await failureOf(inspectFolder({ location }))).to.include({ code: 'NO_DATA' })
      expect(await readdir(directory)).to.deep.equal(['owner'])
    }))

  const losses: Record<string, (directory: DataDirectory) => Promise<void>> = {
    'is corrupt': (directory) => directory.raftLog.markCorrupt(2, 'a record is missing'),
    'was added but never received data': async (directory) => {
      await directory.raftLog.remove(2)
      await deleteState(directory.state, 2, async () => true)
      await directory.storeReplica({ group: 2, incarnation: 7, initialMembers: [], isPendingDeletion: false })
    },
  }
  for (const [name, lose] of Object.entries(losses))
    it(`a group whose replica ${name} restarts empty, with the shards that it last owned`, () =>
      withSite(async (site) => {
        await site.assignAddresses('a')
        const before = await site.open('a', { bootstrap: { groups: 2, shards: 4 } })
        // One in each shard: the first and the third begin in group 1.
        const keys = ['a', 'b', 'c', 'd']
        await Promise.all(keys.map((key) => before.kv.put(key, 'old')))
        await Promise.all([before.cluster.moveShard(0, 2), before.cluster.moveShard(1, 1)])
        await site.close('a')
        const location = site.location('a')
        const directory = await DataDirectory.open(location, undefined, 1024 * 1024)
        await lose(directory).finally(() => directory.close())
        expect((await recoverFromQuorumLoss({ location, acceptLostGroups: true })).missing).to.deep.equal([2])
        const { kv, cluster } = await site.open('a')
        const write = () => Promise.all(keys.map(async (key) => (await kv.put(key, 'new')).version))
        expect(await write()).to.deep.equal([1, 2, 2, 1])
        await Promise.all([cluster.moveShard(0, 1), cluster.moveShard(1, 2)])
        expect(await write()).to.deep.equal([2, 3, 3, 2])
        expect(site.failures).to.deep.equal([])
      }))
})
