/**
 * Generates data directories with a given release, along with their expected content, for tests that open them with a
 * later release:
 *
 *     node dist/scripts/make-folder-fixture.js PATH_TO_A_BUILD_OF_THE_RELEASE test/fixtures/folders/NAME
 *
 * Each kind of store gets two fixtures: one closed cleanly, and one killed with SIGKILL right after the last write. The
 * release's own build does all the writing, in a child process. A release that has queues, shard moves and backups
 * also leaves queued jobs, unfinished moves and the file `cluster.backup`.
 */
import { fork } from 'node:child_process'
import { once } from 'node:events'
import { createWriteStream, existsSync } from 'node:fs'
import { mkdir, mkdtemp, readdir, rm, writeFile } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join, resolve } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { fileURLToPath, pathToFileURL } from 'node:url'
import type { KV, LocalStore, Node } from '../src/index.js'
import { until } from '../test/support/conditions.js'
import { packDirectory } from '../test/support/directory-archive.js'

/** The expected content of a fixture. It is saved as JSON, so the property names are fixed. */
export interface FixtureContent {
  /** Every key without an expiry, except the lock's record. */
  readonly entries: readonly {
    readonly key: string
    readonly value: string
    readonly version: number
    readonly revision: number
  }[]
  readonly deletedKeys: readonly string[]
  /**
   * The expiring keys: one with a TTL and one attached to a lease. Both last 30 days of store time, which does not
   * advance while a fixture is closed.
   */
  readonly endingKeys: readonly string[]
  /** A watch cursor, and the `events` that resuming from it must deliver. */
  readonly cursor: string
  readonly events: readonly string[]
  /** The fencing token of the last lock grant. Any later token must be higher. */
  readonly lockToken: string
  /** The data of the jobs in the queue `mail` that are due. One more job is delayed by a century. */
  readonly jobs?: readonly string[]
  /** A key whose shard has moved but is not purged from its source, and one whose shard is copied but not frozen. */
  readonly moves?: { readonly unpurged: string; readonly arriving: string }
}

const kinds = ['cluster', 'single', 'local'] as const
const monthMs = 30 * 86_400_000
/** Short logs and frequent flushes, so that some data ends up in the state store and some only in the log. */
const tuning = { flushAfterMs: 100, compactLogEntries: 40 }
type Release = typeof import('../src/index.js')
type Store = Node | LocalStore

const [build = '', target = '', kind, shutdown, workDirectory] = process.argv.slice(2)
if (build === '' || target === '')
  throw new Error('Expected two arguments: the path to a build, and the directory for the fixtures')
const load = (path: string) => import(pathToFileURL(resolve(build, 'dist/src', path)).href)
/** Queues, shard moves and backups came with the same release. */
const hasQueues = existsSync(resolve(build, 'dist/src/queue'))
if (kind === undefined) await makeAll()
else await write(workDirectory!, kind, shutdown === 'killed')

async function makeAll(): Promise<void> {
  await mkdir(target, { recursive: true })
  for (const kind of kinds) {
    for (const shutdown of ['closed', 'killed']) {
      const directory = await mkdtemp(join(tmpdir(), 'quorate-fixture-'))
      try {
        const child = fork(fileURLToPath(import.meta.url), [build, target, kind, shutdown, directory])
        const ended = once(child, 'exit')
        const [content] = (await once(child, 'message')) as [FixtureContent]
        if (shutdown === 'killed') child.kill('SIGKILL')
        await ended
        for (const name of await readdir(directory, { recursive: true }))
          if (name.endsWith('LOG') || name.endsWith('LOG.old') || name.endsWith('quorate-ballast'))
            await rm(join(directory, name))
        await writeFile(join(target, `${kind}-${shutdown}.folder`), await packDirectory(directory))
        await writeFile(join(target, `${kind}-${shutdown}.json`), `${JSON.stringify(content, null, 1)}\n`)
      } finally {
        await rm(directory, { recursive: true, force: true })
      }
    }
  }
}

async function write(directory: string, kind: string, isKilled: boolean): Promise<void> {
  const { openLocal, openNode } = (await load('index.js')) as Release
  let content: FixtureContent
  let stores: Store[]
  if (kind === 'local') {
    const store = await openLocal({ location: directory, shards: 8 })
    stores = [store]
    await fill(store.kv, 'early')
    content = await fillLast(store, isKilled)
  } else {
    const { MemoryNetwork } = (await load('transport/memory.js')) as typeof import('../src/transport/memory.js')
    const network = new MemoryNetwork()
    const nodes = (kind === 'single' ? ['a'] : ['a', 'b', 'c']).map((id) => ({ id, address: id }))
    const open = (id: string) =>
      openNode({
        id,
        location: join(directory, id),
        transport: network.transport(id),
        tuning,
        bootstrap: { nodes, groups: 2, shards: 8 },
      })
    const [a, b, c] = await Promise.all(nodes.map(({ id }) => open(id)))
    await fill(a!.kv, 'early')
    stores = [a!]
    if (b !== undefined && c !== undefined) {
      // While this node is down, the others compact the entries that it needs, so it catches up from a snapshot.
      await c.close()
      for (let round = 0; round < 200; round++) await b.kv.put(`missed ${round % 10}`, `round ${round}`)
      const back = await open('c')
      stores.push(b, back)
      await until(
        () =>
          new Set(
            stores.map((node) =>
              (node as Node)
                .status()
                .groups.map(({ appliedIndex }) => appliedIndex)
                .join(),
            ),
          ).size === 1,
      )
    }
    const moves = hasQueues ? await interruptMoves(a!) : undefined
    content = { ...(await fillLast(a!, isKilled)), ...(moves && { moves }) }
    if (hasQueues && kind === 'cluster' && !isKilled)
      await a!.cluster.backup(createWriteStream(join(target, 'cluster.backup')))
  }
  process.send!(content)
  if (isKilled) return
  await Promise.all(stores.map((store) => store.close()))
  process.disconnect()
}

/**
 * Completes one move, and leaves two unfinished. The leaders stop at a chosen step, as if they hung there: their
 * proposals of that step and of the later ones are dropped. The file paths are those of 0.1.0 to 0.3.0.
 */
async function interruptMoves({ kv, cluster }: Node): Promise<FixtureContent['moves']> {
  const { Replica } = await load('engine/replica.js')
  const { isMoveEntry, MoveAction, readMoveEntry } = await load('kv/move-entry.js')
    .catch(() => load('engine/kv/codec/move-entry.js'))
    .catch(() => load('kv/codec/move-entry.js'))
  const lastActions = new Map<number, number>()
  const stopped = new Set<number>()
  const { propose } = Replica.prototype
  Replica.prototype.propose = function (data: Uint8Array, reply: unknown) {
    const { shard, action } = isMoveEntry(data) ? readMoveEntry(data) : { shard: -1, action: 0 }
    if (lastActions.get(shard) === action) stopped.add(shard)
    if (!stopped.has(shard)) propose.call(this, data, reply)
  }
  const places = new Map<number, { key: string; other: number }>()
  // The later writes overwrite or delete these keys, so the copies that the moves leave behind are out of date.
  for (const key of ['key 5', 'key 6', 'key 7', 'key 8', 'key 9']) {
    const { shard, group } = await cluster.explain(key)
    if (!places.has(shard)) places.set(shard, { key, other: 3 - group })
  }
  const [unpurged, arriving, complete] = places
  await cluster.moveShard(complete![0], complete![1].other)
  for (const [[shard, { other }], action] of [
    [unpurged!, MoveAction.purge],
    [arriving!, MoveAction.freeze],
  ] as const) {
    lastActions.set(shard, action)
    const moving = cluster.moveShard(shard, other).catch(() => {})
    await until(() => stopped.has(shard))
    if (action === MoveAction.purge) await moving
  }
  // The leftovers must reach the state database, and the release does not report its flushes.
  await kv.increment('counter')
  await sleep(5 * tuning.flushAfterMs)
  return { unpurged: unpurged![1].key, arriving: arriving![1].key }
}

async function addJobs({ kv }: Store): Promise<string[]> {
  const { Queue } = (await load('queue/index.js')) as typeof import('../src/queue/index.js')
  const queue = new Queue<string>(kv, 'mail')
  const jobs = ['first', 'second', 'third']
  for (const job of jobs) await queue.add(job)
  await queue.add('delayed', { delayMs: 1200 * monthMs })
  return jobs
}

async function fill(kv: KV, text: string): Promise<void> {
  for (let at = 0; at < 30; at++) {
    await kv.put(`key ${at}`, `${text} ${at} ${'.'.repeat(at * 10)}`)
    if (at % 3 === 0) await kv.put(`key ${at}`, `${text} again ${at}`)
  }
  await kv.increment('counter', 5)
  await kv.txn({
    then: [{ put: '{tag} one', value: text }, { put: '{tag} two', value: text }, { delete: '{tag} three' }],
  })
}

/** Writes every kind of data that a store can hold, and returns the resulting content. */
async function fillLast(store: Store, isKilled: boolean): Promise<FixtureContent> {
  const { kv } = store
  const text = (bytes: Uint8Array) => Buffer.from(bytes).toString()
  const watch = kv.watch({ prefix: 'watched' })
  await watch.ready
  const { cursor } = watch
  await kv.put('watched 1', 'first')
  await kv.put('watched 2', 'second')
  await kv.put('watched 1', 'third')
  await kv.delete('watched 2')
  await watch.close()
  await fill(kv, 'late')
  for (const key of ['key 5', 'key 6']) await kv.delete(key)
  await kv.put('ends by itself', 'in a month', { ttlMs: monthMs })
  await kv.put('ends with its lease', 'in a month', { lease: kv.lease({ ttlMs: monthMs }) })
  const jobs = hasQueues ? await addJobs(store) : undefined
  const lock = await store.lock('report').acquire()
  // A store that is going to be killed keeps the lock.
  if (!isKilled) await lock.release()
  const entries: FixtureContent['entries'][number][] = []
  for await (const { key, value, version, revision } of kv.scan())
    entries.push({ key: text(key), value: text(value), version, revision })
  const endingKeys = ['ends by itself', 'ends with its lease']
  return {
    entries: entries.filter(({ key }) => !endingKeys.includes(key) && !key.includes('report')),
    deletedKeys: ['key 5', 'key 6', 'watched 2', '{tag} three'],
    endingKeys,
    cursor,
    events: ['put watched 1 first', 'put watched 1 third', 'put watched 2 second', 'delete watched 2'],
    lockToken: String(lock.token),
    ...(jobs && { jobs }),
  }
}
