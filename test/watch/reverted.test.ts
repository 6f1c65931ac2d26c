/** Tests that mirrors, watches and cursors notice a store that is reverted to a copy of its real directories. */
import { cp, rm } from 'node:fs/promises'
import { join } from 'node:path'
import { expect } from 'chai'
import { CompactedError, openLocal, type Store } from '../../src/index.js'
import { shardOf } from '../../src/protocol/keys/sharding.js'
import { MemoryNetwork } from '../../src/transport/memory.js'
import { TestCluster } from '../support/cluster.js'
import { withTempDirectory } from '../support/directories.js'
import { quickTimers } from '../support/timers.js'
import { withWarnings } from '../support/warnings.js'

const replaced = 'reverted to an older copy'
const flagsOf = ({ kv }: { readonly kv: Store }) => kv.view('{flags}/', 'text')
type Flags = ReturnType<typeof flagsOf>

async function cursorNow(flags: Flags): Promise<string> {
  await using watch = flags.watch()
  await watch.ready
  return watch.cursor
}

async function snapshotCursor({ kv }: { readonly kv: Store }): Promise<string> {
  await using snapshot = await kv.snapshot({ prefix: '{flags}/', withCursor: true })
  return snapshot.cursor
}

/** Returns the values of the first events, or the error that comes instead. */
async function take(events: ReturnType<Flags['watch' | 'follow']>, count: number): Promise<unknown> {
  const values: string[] = []
  try {
    for await (const event of events) if (values.push(event.type === 'put' ? event.value : event.type) === count) break
    return values
  } catch (error) {
    return error
  }
}

function expectReplaced(error: unknown): asserts error is CompactedError {
  expect(error).to.be.instanceOf(CompactedError).with.property('message').that.includes(replaced)
}

async function replaceDirectory(from: string, to: string): Promise<void> {
  await rm(to, { recursive: true, force: true })
  await cp(from, to, { recursive: true })
}

describe('a local store whose directory is replaced by an older copy', () => {
  for (const wasWatched of [true, false])
    for (const rewrites of [0, 2, 3])
      it(`refuses later cursors after ${rewrites} new writes (watched at the copy: ${wasWatched})`, () =>
        withTempDirectory(async (directory) => {
          const [location, copy] = [join(directory, 'store'), join(directory, 'copy')]
          let store = await openLocal({ location })
          try {
            await flagsOf(store).put('a', 'kept')
            const shared = wasWatched ? await cursorNow(flagsOf(store)) : undefined
            // The copy is of a running store, so the lost writes belong to a run that the copy knows.
            await replaceDirectory(location, copy)
            for (const key of ['a', 'b']) await flagsOf(store).put(key, 'lost')
            const cursors = [await cursorNow(flagsOf(store)), await snapshotCursor(store)]
            await store.close()
            await replaceDirectory(copy, location)
            store = await openLocal({ location })
            const flags = flagsOf(store)
            for (let left = rewrites; left > 0; left--) await flags.put('c', 'new')
            for (const cursor of cursors) {
              const watching = take(flags.watch({ cursor }), 1)
              const following = take(flags.follow({ cursor }), 2)
              const error = await watching
              expect(error).to.be.instanceOf(CompactedError)
              if (wasWatched) expectReplaced(error)
              expect(await following).to.deep.equal(['reset', 'kept'])
              await flags.put('c', 'new')
              const resumed = flags.watch({ cursor: (error as CompactedError).oldest })
              expect(await take(resumed, 1)).to.deep.equal(['new'])
            }
            if (shared !== undefined) expect(await take(flags.watch({ cursor: shared }), 1)).to.deep.equal(['new'])
          } finally {
            await store.close()
          }
        }))
})

describe('a local store that is only reopened', () => {
  it('accepts the cursors of all its earlier runs', () =>
    withTempDirectory(async (location) => {
      const cursors: string[] = []
      for (const value of ['0', '1', '2']) {
        await using store = await openLocal({ location })
        cursors.push(await cursorNow(flagsOf(store)))
        await flagsOf(store).put('a', value)
      }
      await using store = await openLocal({ location })
      for (const [at, cursor] of cursors.entries())
        expect(await take(flagsOf(store).watch({ cursor }), 1)).to.deep.equal([`${at}`])
    }))
})

describe('a cluster', () => {
  const node = { tuning: quickTimers }
  let cluster: TestCluster
  afterEach(() => cluster.close())

  const ids = () => cluster.members.map(({ id }) => id)
  async function restart(meanwhile?: (directory: string) => Promise<void>): Promise<void> {
    await Promise.all(ids().map((id) => cluster.stop(id)))
    for (const id of ids()) await meanwhile?.(join(cluster.directory, id))
    await Promise.all(ids().map((id) => cluster.start(id, node)))
  }

  // A sole member reaches the same term again.
  for (const size of [1, 3])
    it(`of ${size} that is reverted makes a running mirror and follower reload, and its watch and cursor fail`, async () => {
      const network = new MemoryNetwork()
      cluster = await TestCluster.open(size, { network, node })
      await using client = await cluster.openClient()
      const flags = flagsOf(client)
      await flags.put('checkout', 'old')
      const mirror = await flags.mirror({ maxStaleMs: Number.POSITIVE_INFINITY })
      await restart((directory) => replaceDirectory(directory, `${directory}.copy`))
      const watch = flags.watch()
      await watch.ready
      await flags.put('checkout', 'lost')
      await flags.put('search', 'lost')
      await mirror.sync()
      const cursor = await cursorNow(flags)
      const watching = take(watch, 3)
      const follower = flags.follow()[Symbol.asyncIterator]()
      while ((await follower.next()).value!.type !== 'loaded');
      const changed: string[] = []
      mirror.onChange((keys) => changed.push(...keys))

      network.isolate('client-1')
      await restart((directory) => replaceDirectory(`${directory}.copy`, directory))
      // The first write has the revision that the mirror knows for this key.
      const written = new Map([
        ['checkout', 'anew'],
        ['banner', 'on'],
        ['maintenance', 'on'],
      ])
      for (const [key, value] of written) await flagsOf(cluster.nodes.get('n1')!).put(key, value)
      network.heal()

      await mirror.sync()
      expect(new Map(mirror)).to.deep.equal(written)
      expect(changed).to.have.members([...written.keys(), 'search'])
      expect((await follower.next()).value).to.deep.equal({ type: 'reset' })
      expectReplaced(await watching)
      expectReplaced(await take(flags.watch({ cursor }), 1))
    })

  it('that is reverted twice does not make a mirror warn that it is too slow', () =>
    withWarnings('QUORATE_FALLING_BEHIND', async (warnings) => {
      cluster = await TestCluster.open(1, { network: new MemoryNetwork(), node })
      await using client = await cluster.openClient()
      const flags = flagsOf(client)
      const mirror = await flags.mirror({ maxStaleMs: Number.POSITIVE_INFINITY })
      for (const value of ['first', 'second']) {
        await restart((directory) => replaceDirectory(directory, `${directory}.copy`))
        await flags.put('checkout', value)
        await mirror.sync()
        await restart((directory) => replaceDirectory(`${directory}.copy`, directory))
        await mirror.sync()
        expect(mirror.size).to.equal(0)
      }
      expect(warnings).to.deep.equal([])
    }))

  it("that is reverted shows an election's observer the new holder of a token that it has issued before", async () => {
    const network = new MemoryNetwork()
    cluster = await TestCluster.open(1, { network, node })
    await using client = await cluster.openClient()
    const campaign = (label: string) => cluster.nodes.get('n1')!.locks.election('chief').campaign({ label })
    const leaders = client.locks.election('chief').observe()[Symbol.asyncIterator]()
    expect((await leaders.next()).value).to.equal(null)
    await restart((directory) => replaceDirectory(directory, `${directory}.copy`))
    const { token } = await campaign('lost')
    expect((await leaders.next()).value).to.deep.equal({ leader: 'lost', token })

    network.isolate('client-1')
    await restart((directory) => replaceDirectory(`${directory}.copy`, directory))
    await campaign('new')
    network.heal()
    expect((await leaders.next()).value).to.deep.equal({ leader: 'new', token })
  })

  it('keeps watches and cursors valid across restarts, elections and moves', async () => {
    cluster = await TestCluster.open(3, { network: new MemoryNetwork(), node })
    await using client = await cluster.openClient()
    const flags = flagsOf(client)
    const shard = shardOf(Buffer.from('{flags}/'), 64)
    const move = (group: number) => client.cluster.moveShard(shard, group)
    const elect = (id: string) => Promise.all([1, 2].map((group) => client.cluster.transfer(group, id)))
    const steps = [() => move(1), () => move(2), () => move(1), () => elect('n1'), () => elect('n2'), () => restart()]
    const watch = flags.watch()
    await watch.ready
    const cursors: string[] = []
    for (const [at, step] of steps.entries()) {
      cursors.push(await (at % 2 === 0 ? cursorNow(flags) : snapshotCursor(client)))
      await step()
      await flags.put('step', `${at}`)
    }
    expect(await take(watch, steps.length)).to.deep.equal(steps.map((_, at) => `${at}`))
    for (const [at, cursor] of cursors.entries())
      expect(await take(flags.watch({ cursor }), 1)).to.deep.equal([`${at}`])
  })
})
