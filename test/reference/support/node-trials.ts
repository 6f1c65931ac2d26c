/**
 * The trials of the options that open and administer nodes and stores. Timers and replication are tried on whole nodes
 * in simulated time, in which a long timer costs nothing and a short one does not race with the machine.
 */

import { once } from 'node:events'
import { createWriteStream } from 'node:fs'
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import { expect } from 'chai'
import {
  checkLocal,
  fromFiles,
  inspectFolder,
  type Node,
  open as openConfigured,
  openLocal,
  openNode,
  recoverFromQuorumLoss,
  recoverToBackup,
  restoreKeys,
  type Store,
  salvageLocal,
  toArray,
  verifyArchive,
  verifyBackup,
} from '../../../src/index.js'
import { Queue } from '../../../src/queue/index.js'
import { statusHandler } from '../../../src/status/index.js'
import { openMemory, SimulatedRuntime } from '../../../src/testing/index.js'
import { MemoryNetwork } from '../../../src/transport/memory.js'
import { tcp } from '../../../src/transport/tcp.js'
import { collect, type Fixture } from '../../base/options/fixture.js'
import { memoryDatabases } from '../../support/memory-database.js'
import { credentials } from '../../support/s3-server.js'
import { withWarnings } from '../../support/warnings.js'
import { ownJobs, runJob } from './job-trials.js'
import { each, minuteMs, newName, newPath, nothing, type Options, type Trial, type Trials } from './trial.js'

/** Writes, reads, scans and watches a key. */
async function useStore({ kv }: { readonly kv: Store }): Promise<void> {
  await using watch = kv.watch({ key: 'r' })
  await watch.ready
  await kv.put('r', 'v')
  expect(await kv.get('r')).to.not.equal(undefined)
  expect(await collect(kv.scan({ gte: 'r', lte: 'r' }))).to.have.length(1)
  expect((await watch[Symbol.asyncIterator]().next()).value).to.include({ type: 'put' })
}

const periodMs = 2000

type Open = (id: string, options?: Options) => Promise<Node>

/** Runs `use` in simulated time. Node `a` creates the cluster, and `open` adds a node to it. */
async function simulate(options: Options, use: (a: Node, open: Open, runtime: SimulatedRuntime) => Promise<unknown>) {
  const runtime = new SimulatedRuntime({ seed: 1 })
  const network = new MemoryNetwork({ runtime, faults: { minDelayMs: 2, maxDelayMs: 2 } })
  const nodes: Node[] = []
  const open: Open = async (id, entry = { seeds: ['a'] }) => {
    const data = entry.role ? {} : { id, location: id, openDatabase: memoryDatabases(runtime), workers: 0 }
    const node = await openNode({ transport: network.transport(id), runtime, ...data, ...entry, ...options })
    nodes.push(node)
    await node.ready()
    return node
  }
  const limit = { maxEvents: 100_000 }
  try {
    await runtime.settle(
      async () => use(await open('a', { bootstrap: { groups: 1, shards: 2 } }), open, runtime),
      limit,
    )
  } finally {
    await runtime.settle(Promise.all(nodes.map((node) => node.close())), limit)
  }
}

/** Adds a second node, which copies the data and is then needed for every write. */
async function grow(a: Node, open: Open, runtime: SimulatedRuntime): Promise<Node> {
  const b = await open('b')
  while (a.status().groups.some(({ voters }) => voters.length < 2)) await runtime.sleep(20)
  return b
}

const replicate = (options: Options) =>
  simulate(options, async (a, open, runtime) => {
    await useStore(a)
    // At one byte per second, a second node would rightly take hours to join.
    const last = options.tuning?.snapshotBytesPerSecond === 1 ? a : await grow(a, open, runtime)
    // The periods of the samples end meanwhile.
    if (isTimer(options.tuning ?? options)) await runtime.sleep(3 * periodMs)
    await useStore(last)
    expect(a.status().failure).to.not.exist
  })

const useLocks = (locks: Options) => simulate({ locks }, (node) => node.locks.lock('lock').run(nothing))

async function backUp(f: Fixture, options?: Options): Promise<string> {
  const path = newPath(f)
  await f.node.cluster.backup(createWriteStream(path), options)
  return path
}

/** The samples must select `key`. */
function rangeTrial(viewOf: (view: Options) => Options, key: unknown, samples: Record<string, unknown[]>): Trial {
  return {
    samples: () => ({ ...samples, ...keySamples }),
    async run(options, f) {
      const view = viewOf(f.node.kv.view(`${newName()}/`))
      await view.put(key, 1)
      await restoreKeys(view, await backUpFor(f, options), options)
    },
  }
}

const withBackup = async (options: Options, f: Fixture) =>
  options.restoreFrom ? { restoreFrom: await backUp(f) } : options

/** Opens a store on disk, uses it, and returns its directory. */
async function useDisk(open: typeof openLocal | typeof openMember, options: Options, f: Fixture): Promise<string> {
  const location = newPath(f)
  await using store = await open({ location, workers: 1, requestTimeoutMs: minuteMs, ...options })
  await useStore(store)
  if (/jobs|workers|temporary|task/.test(Object.keys(options).join()) && options.workers !== 0) await runJob(store, {})
  return location
}

function openMember(options: Options): Promise<Node> {
  const transport = options.thread ? tcp({ listen: '127.0.0.1:0' }) : new MemoryNetwork().transport('a')
  return openNode({ transport, id: 'a', bootstrap: { groups: 1, shards: 1 }, ...options })
}

const openSamples = (f: Fixture) => ({
  ...each('requestTimeoutMs attemptTimeoutMs openTimeoutMs directoryTimeoutMs', minuteMs),
  ...each('limits tuning locks', {}),
  ...each('taskMemoryBytes', 2 ** 20),
  ...each('location temporaryFolder', newPath(f)),
  ...each('workers shards', 1),
  transport: [f.network.transport(newName())],
  logger: [{ info: nothing, warn: nothing, error: nothing }],
  bootstrap: [true],
  diskReserve: [true, false, {}],
  longDowntime: ['count', 'ignore'],
  seeds: [['a']],
  clusterId: [f.node.status().clusterId],
  jobs: [ownJobs],
  restoreFrom: ['a new backup'],
  archive: [{ to: newPath(f) }],
})

/** Writes an archive, and returns the options with its location and its cluster in place of their samples. */
async function withArchive({ from: _, ...options }: Options, f: Fixture): Promise<Options> {
  const [from, { encryptionKey }] = [newPath(f), options]
  const access = encryptionKey === undefined ? {} : { encryptionKey }
  await useDisk(openLocal, { archive: { to: from, ...access } }, f)
  const { clusterId } = (await verifyArchive(from, access))[0]!
  return { ...options, from, ...(options.cluster && { cluster: clusterId }), ...(options.at && { at: new Date() }) }
}

/** Uses an `s3://` URL whose server refuses all requests. */
async function useS3(options: Options, use: (from: string, s3: Options) => Promise<unknown>): Promise<void> {
  const server = createServer((_request, response) => response.writeHead(403, { connection: 'close' }).end())
  await once(server.listen(0, '127.0.0.1'), 'listening')
  const endpoint = `http://127.0.0.1:${(server.address() as AddressInfo).port}`
  const s3 = { ...options, endpoint, credentials: options.credentials ?? credentials }
  const outcome = await use('s3://backups/shop', s3)
    .catch(String)
    .finally(() => server.close())
  expect(outcome, String(outcome)).to.match(/HTTP 403/)
}

const keySamples = { encryptionKey: ['ab'.repeat(32), false] }
const accessSamples = { ...keySamples, s3: [{}] }
const backUpFor = (f: Fixture, { encryptionKey = false }: Options) => backUp(f, { encryptionKey })
const startFrom = (restoreFrom: Options, f: Fixture) => useDisk(openMember, { bootstrap: { restoreFrom } }, f)

const sourceTrial = (use: (source: Options, f: Fixture) => Promise<unknown>): Trials[string] => ({
  samples: () => ({ ...each('from at cluster', 'of a new archive'), ...accessSamples }),
  run: async (options, f) =>
    options.s3 ? useS3({}, (from, s3) => use({ from, s3 }, f)) : use(await withArchive(options, f), f),
})

/** Resolves to the archiver's error. */
async function archiveOnce(archive: Options, f: Fixture): Promise<string | null> {
  const store = await openLocal({ location: newPath(f), archive })
  await withWarnings('QUORATE_ARCHIVE', () => store.close())
  return store.archive!.error
}

const isTimer = (options: Options) => Object.keys(options).some((name) => name.endsWith('Ms'))
const expired = { requestTimeoutMs: /TIMEOUT|within 0 ms/, openTimeoutMs: /within 0 ms/ }

/** Writes and reads as much as a limit allows. */
async function fillLimit(kv: Store, limits: Options): Promise<void> {
  const { maxKeyBytes, maxValueBytes = 0, maxBatchOperations = 1, maxBatchBytes, maxPageEntries } = limits
  const count = maxBatchBytes ? Math.ceil(maxBatchBytes / 2 ** 20) : maxBatchOperations
  const operations = Array.from({ length: count }, (_, index) => {
    const put = count > 1 ? `{k}${index}` : 'k'.repeat(maxKeyBytes ?? 1)
    return { put, value: Buffer.alloc(maxBatchBytes ? maxBatchBytes / count - put.length : maxValueBytes) }
  })
  await kv.batch(operations)
  expect(await collect(kv.scan({ pageEntries: maxPageEntries }))).to.have.length(count)
}

export const nodeTrials: Trials = {
  'openNode for a member': {
    samples: openSamples,
    effects: expired,
    run: (options, f) => {
      // The sample stands for the id of the cluster that the node joins.
      if (options.clusterId === f.node.status().clusterId)
        return simulate({}, async (a, open) =>
          useStore(await open('b', { seeds: ['a'], clusterId: a.status().clusterId })),
        )
      return options.seeds ? replicate({}) : isTimer(options) ? replicate(options) : useDisk(openMember, options, f)
    },
  },
  'Options in limits': {
    run: (limits) =>
      simulate({ limits }, async (a, open, runtime) => {
        const { kv } = await grow(a, open, runtime)
        await fillLimit(kv, limits)
        if (!(limits.maxPageEntries || limits.maxPageBytes)) return
        // Small pages must not stop a layer that chooses its own page size.
        const queue = new Queue(kv, 'queue', { runtime })
        const id = await queue.add('data', { id: 'id' })
        await using _worker = queue.work(nothing)
        await queue.result(id, { timeoutMs: minuteMs })
      }),
  },
  'Options in tuning': {
    samples: () => ({
      ...each('maxInflightBytes maxAppendBytes maxTailBytes maxUncommittedBytes recordCacheBytes flushBytes', 4096),
      ...each(
        'cacheBytes historyBytes oldVersionBytes compactLogBytes compactLogEntries snapshotChunkBytes snapshotBytesPerSecond',
        4096,
      ),
      ...each('flushAfterMs historyKeepMs sessionTtlMs', periodMs),
      ...each('electionTimeoutMs heartbeatIntervalMs', 200),
    }),
    run: (tuning, f) =>
      'cacheBytes' in tuning
        ? useDisk(openMember, { tuning }, f)
        : replicate({ tuning: { compactLogEntries: 2, ...tuning } }),
  },
  'Options in locks': {
    samples: () => ({ session: [{}] }),
    run: useLocks,
  },
  'Options in locks.session': {
    samples: () => each('lockDelayMs', 100),
    run: (session) => useLocks({ session }),
  },
  'Options in diskReserve': {
    samples: () => ({ fraction: [0.1, 0.5], maxBytes: [4096] }),
    // The other limit is tiny, so that the result does not depend on how full this machine's disk is.
    run: (limits, f) => useDisk(openLocal, { diskReserve: { fraction: 1e-6, maxBytes: 4096, ...limits } }, f),
  },
  'Options in bootstrap': {
    samples: () => ({ nodes: [[{ id: 'a', address: 'a' }]], name: ['name'], restoreFrom: ['a new backup'] }),
    async run(options, f) {
      const bootstrap = { groups: 1, shards: 1024, ...(await withBackup(options, f)) }
      await (options.groups ? simulate({ bootstrap }, useStore) : useDisk(openMember, { bootstrap }, f))
    },
  },
  'Options in bootstrap.restoreFrom': sourceTrial(startFrom),
  'The source of restore and verifyBackup': sourceTrial((source) => verifyBackup(source)),
  verifyArchive: sourceTrial(({ from, ...options }) => verifyArchive(from, options)),
  'Options in bootstrap.restoreFrom.s3': {
    samples: () => ({ endpoint: ['a new server'], region: ['auto'], credentials: [credentials, () => credentials] }),
    run: (options, f) => useS3(options, (from, s3) => startFrom({ from, s3 }, f)),
  },
  'Options in jobStorage': {
    samples: () => ({
      endpoint: ['of the server'],
      region: ['eu-west-1'],
      credentials: [credentials, () => credentials],
      allow: [['s3://backups']],
    }),
    run: (options, f) =>
      useS3(options, async (from, jobStorage) => {
        await using store = await openLocal({ location: newPath(f), jobStorage })
        await store.mapReduce({ job: 'sort', input: fromFiles(from), output: toArray(), engine: 'inline' }).result()
      }),
  },
  'Options in archive': {
    samples: (f) => ({ to: [newPath(f)], retentionMs: [minuteMs], intervalMs: [1000], ...accessSamples }),
    async run(options, f) {
      if (options.s3) await useS3({}, (to, s3) => archiveOnce({ to, s3 }, f))
      else expect(await archiveOnce({ to: newPath(f), ...options }, f)).to.equal(null)
    },
  },
  'openNode for a client': {
    samples: openSamples,
    effects: expired,
    async run(options, f) {
      const client = { role: 'client', seeds: ['a'], ...options }
      if (isTimer(options)) return simulate({}, async (_, open) => useStore(await open('client', client)))
      await using node = await openNode({ transport: f.network.transport(newName()), ...client })
      await useStore(node)
    },
  },
  openLocal: {
    samples: openSamples,
    effects: expired,
    run: async (options, f) => useDisk(openLocal, await withBackup(options, f), f),
  },
  open: {
    samples: (f) => ({ ...openSamples(f), env: [{}] }),
    effects: expired,
    run: (options, f) =>
      useDisk(openConfigured as typeof openLocal, { env: { QUORATE_DATA: newPath(f) }, ...options }, f),
  },
  shutdown: {
    samples: () => ({ server: [createServer()], drainMs: [1] }),
    async run(options, f) {
      const store = await openLocal({ location: newPath(f) })
      await Promise.all([store.shutdown(options), options.drainMs > 2 && store.close()])
    },
  },
  openMemory: {
    samples: openSamples,
    effects: expired,
    async run(options) {
      await using store = await openMemory(options)
      await useStore(store)
    },
  },
  statusHandler: {
    samples: () => ({ path: ['/quorate'], authorize: [() => true] }),
    async run(options, f) {
      await using server = createServer(statusHandler(f.node, { path: '/quorate', ...options })).listen(0, '127.0.0.1')
      await once(server, 'listening')
      const { port } = server.address() as AddressInfo
      expect((await fetch(`http://127.0.0.1:${port}/quorate/live`)).status).to.equal(200)
    },
  },
  'kv.lease': {
    samples: () => ({ marginMs: [100, minuteMs - 100] }),
    run: (options) =>
      simulate({}, async ({ kv }) => kv.put('key', '', { lease: await kv.lease({ ttlMs: minuteMs, ...options }) })),
  },

  'cluster.remove, replace and drain': {
    run: (options) =>
      simulate({}, async (a, open, runtime) => {
        await grow(a, open, runtime)
        await open('c')
        await a.cluster.replace('b', 'c', options)
        await a.cluster.drain('c', options)
        await a.cluster.remove('c', options)
        await runtime.sleep(periodMs)
      }),
  },
  'cluster.checkStop': {
    run: (options) =>
      simulate({}, async (a, open, runtime) => {
        await grow(a, open, runtime)
        await open('c')
        await runtime.sleep(periodMs)
        await a.cluster.checkStop('a', options)
      }),
  },
  'cluster.addGroup': { run: (options) => simulate({}, ({ cluster }) => cluster.addGroup(options)) },
  'cluster.moveShard, removeGroup, undrain and transfer': {
    run: (options) =>
      simulate({}, async (a, open, runtime) => {
        const { cluster } = await grow(a, open, runtime)
        await cluster.transfer(1, 'b', options)
        await cluster.undrain('b', options)
        await cluster.addGroup()
        await runtime.sleep(periodMs)
        await cluster.moveShard(0, 2, options)
        await cluster.removeGroup(2, options)
      }),
  },
  backup: { samples: () => keySamples, run: (options, f) => backUp(f, options) },
  verifyBackup: {
    samples: () => keySamples,
    run: async (options, f) => verifyBackup(await backUpFor(f, options), options),
  },
  restore: {
    samples: () => keySamples,
    async run(options, f) {
      await using store = await openLocal({ location: newPath(f) })
      await store.restore(await backUpFor(f, options), options)
    },
  },
  restoreKeys: rangeTrial((view) => view, 'b/', { prefix: ['b/'], ...each('gt gte', 'a'), ...each('lt lte', 'c') }),
  'restoreKeys with keys of several parts': rangeTrial((view) => view.withKeyParts(), ['b'], {
    prefix: [['b']],
    ...each('gt gte', ['a']),
    ...each('lt lte', ['c']),
  }),
  'cluster.check': {
    samples: () => ({ groups: [[0, 1]] }),
    run: (options) => simulate({}, ({ cluster }) => cluster.check(options)),
  },
  salvageLocal: {
    samples: () => ({ onFinding: [nothing], ...keySamples }),
    run: async (options, f) => salvageLocal(await useDisk(openLocal, {}, f), createWriteStream(newPath(f)), options),
  },
  checkLocal: {
    samples: () => ({ onFinding: [nothing] }),
    run: async (options, f) => checkLocal(await useDisk(openLocal, {}, f), options),
  },
  inspectFolder: {
    samples: openSamples,
    run: async (options, f) => inspectFolder({ ...options, location: await useDisk(openMember, {}, f) }),
  },
  recoverToBackup: {
    samples: (f) => ({ temporaryFolder: [newPath(f)], ...keySamples }),
    run: async (options, f) =>
      recoverToBackup([await useDisk(openMember, {}, f)], createWriteStream(newPath(f)), options),
  },
  recoverFromQuorumLoss: {
    samples: openSamples,
    run: async (options, f) => recoverFromQuorumLoss({ ...options, location: await useDisk(openMember, {}, f) }),
  },
}
