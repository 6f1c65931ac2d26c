/**
 * Measures mirrors beside Redis, and the cost of a full backlog of the watch history. The cluster has three processes
 * with default options. This process is the reader, and another one writes.
 *
 *     node dist/bench/watches.js [reads] [writers] [lag] [transfers]
 */
import { randomBytes } from 'node:crypto'
import { rm } from 'node:fs/promises'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { type Node, openNode } from 'quorate'
import { tcp } from 'quorate/transport/tcp'
import { type ChildHandle, freeAddresses, Workspace } from '../scripts/workspace.js'
import { asBuffer } from '../src/base/bytes.js'
import type { CellOptions, CellResult } from './load.js'
import type { LoadProcessStatus } from './load-process.js'
import { median } from './report.js'
import { forkLoad, memberNames, redisSystem, until, untilElected } from './systems.js'
import { reportNode, useProgram } from './versions.js'

const rounds = 5
const patient = { timeoutMs: 600_000 }
const figures = new Map<string, number[]>()
const record = (name: string, value: number) => figures.set(name, [...(figures.get(name) ?? []), value])

interface Cluster {
  readonly workspace: Workspace
  readonly members: Map<string, ChildHandle>
  readonly writer: ChildHandle
  readonly reader: Node
  start(id: string): Promise<unknown>
}

async function withCluster(run: (cluster: Cluster) => Promise<void>): Promise<void> {
  const workspace = new Workspace('watches')
  try {
    const seeds = await freeAddresses(memberNames.length)
    const nodes = memberNames.map((id, at) => ({ id, address: seeds[at]! }))
    const members = new Map<string, ChildHandle>()
    const start = async (id: string) =>
      members.set(
        id,
        await forkLoad(workspace, id, { system: 'quorate-node', id, location: join(workspace.directory, id), nodes }),
      )
    await Promise.all(memberNames.map(start))
    await untilElected([...members.values()])
    const writer = await forkLoad(workspace, 'writer', { system: 'quorate-client', seeds, requestTimeoutMs: 60_000 })
    await using reader = await openNode({ role: 'client', transport: tcp(), seeds })
    await run({ workspace, members, writer, reader, start })
  } finally {
    await workspace.close()
  }
}

async function elapsedMs(work: () => unknown): Promise<number> {
  const startMs = performance.now()
  await work()
  return performance.now() - startMs
}

const measure = (process: ChildHandle, cell: Partial<CellOptions>) =>
  process.call<CellResult>('measure', {
    operation: 'put',
    callers: 64,
    keys: 10_000,
    warmUpMs: 500,
    durationMs: 4000,
    ...cell,
  })

async function measureReads({ workspace, reader }: Cluster): Promise<void> {
  const redis = await redisSystem(workspace, useProgram('redis-server'))
  const peer = (await redis.start())[0]!.process
  await peer.call('preload', 10_000)
  const view = reader.kv.view<{ text: string }>('flags/')
  const keys = Array.from({ length: 10_000 }, (_, at) => `${at}`)
  await Promise.all(keys.map((key) => view.put(key, { text: 'x'.repeat(89) }, patient)))
  await using mirror = await view.mirror()
  for (let round = 0; round < rounds; round++) {
    record('Redis GET, µs', 1000 * (await measure(peer, { operation: 'get', callers: 1, durationMs: 1000 })).p50Ms)
    const readMillion = () => {
      for (let at = 0; at < 1e6; at++) if (!mirror.get(keys[(at * 7919) % keys.length]!)) throw new Error('No value')
    }
    record('mirror.get, µs', (await elapsedMs(readMillion)) / 1000)
    for (const key of keys.slice(0, 1000)) record('view.get, µs', 1000 * (await elapsedMs(() => view.get(key))))
    for (let at = 0; at < 1000; at++) record('mirror.sync, µs', 1000 * (await elapsedMs(() => mirror.sync())))
  }
  await redis.stop()
}

/** A shard goes on recording after its last watch, so the baseline needs a cluster that was never watched. */
async function measureWriters(plain: Cluster, mirrored: Cluster): Promise<void> {
  const codec = { encode: String, decode: (bytes: Uint8Array) => asBuffer(bytes).toString('latin1') }
  for (const { writer } of [plain, mirrored]) await measure(writer, { durationMs: 8000 })
  for (let round = 0; round < rounds; round++)
    for (const callers of [1, 64, 1024]) {
      const alone = await measure(plain.writer, { callers })
      record(`puts/s of ${callers} callers`, alone.opsPerSecond)
      for (const [keys, prefix] of Object.entries({ other: 'flags/', their: 'k' })) {
        await using mirror = await mirrored.reader.kv.view(prefix, codec).mirror()
        const beside = await measure(mirrored.writer, { callers })
        record(`  with a mirror of ${keys} keys, % (${callers})`, (100 * beside.opsPerSecond) / alone.opsPerSecond)
        await mirror.sync()
      }
    }
}

/** Watches the whole store at the full write rate, while the leader is killed. */
async function measureKeepingUp({ reader, writer, members }: Cluster, valueBytes: number): Promise<void> {
  const watch = reader.kv.watch()
  await watch.ready
  // These reach every shard.
  const markers = Array.from({ length: 1000 }, (_, at) => `end ${at}`)
  const consume = async () => {
    let left = markers.length
    for await (const event of watch) if (event.type === 'put' && event.value.length === 0 && --left === 0) return
  }
  const consumed = consume()
  const killed = sleep(10_000).then(async () => members.get((await reader.cluster.explain('k')).leader!)!.kill())
  const [puts] = await Promise.all([measure(writer, { callers: 256, valueBytes, durationMs: 30_000 }), killed])
  await Promise.all(markers.map((key) => reader.kv.put(key, '', patient)))
  record(`puts of ${valueBytes} bytes, MB/s`, (puts.opsPerSecond * valueBytes) / 1e6)
  record(`  lag of a watch after 30 s, ms (${valueBytes})`, await elapsedMs(() => consumed))
}

/** Overwrites one shard of 16 MiB until a watch that nothing consumes, if there is one, needs nearly all the backlog. */
async function measureTransfers({ workspace, members, reader, start }: Cluster, isBehind: boolean): Promise<void> {
  const label = isBehind ? 'with a full backlog' : 'without a watch'
  await using watch = isBehind ? reader.kv.watch({ prefix: '{s}' }) : undefined
  await watch?.ready
  const writes = 4096
  for (let at = 0; at < writes; at += 16)
    await Promise.all(
      Array.from({ length: 16 }, (_, each) => reader.kv.put(`{s}${(at + each) % 256}`, randomBytes(65_536), patient)),
    )
  const { leader, shard } = await reader.cluster.explain('{s}')
  const follower = memberNames.find((id) => id !== leader)!
  const appliedOn = async (id: string) => (await members.get(id)!.call<LoadProcessStatus>('status')).appliedIndex
  await members.get(follower)!.kill()
  await rm(join(workspace.directory, follower), { recursive: true })
  const target = await appliedOn(leader!)
  await start(follower)
  const hasCaughtUp = async () => (await appliedOn(follower)) >= target || undefined
  record(`Raft snapshot ${label}, ms`, await elapsedMs(() => until('a replica', hasCaughtUp, patient.timeoutMs)))
  await reader.cluster.checkStop(leader!, { wait: true, ...patient })
  record(`move ${label}, ms`, await elapsedMs(() => reader.cluster.moveShard(shard, 2, patient)))
  record(
    `  pause of its writes ${label}, ms`,
    (await reader.cluster.moves()).findLast((move) => move.shard === shard)!.heldMs!,
  )
  if (watch === undefined) return
  const events = watch[Symbol.asyncIterator]()
  const catchUp = async () => {
    for (let at = 0; at < writes; at++) await events.next()
  }
  record('catching up afterwards, ms', await elapsedMs(catchUp))
}

const parts: Record<string, () => Promise<void>> = {
  reads: () => withCluster(measureReads),
  writers: () => withCluster((plain) => withCluster((mirrored) => measureWriters(plain, mirrored))),
  async lag() {
    for (const bytes of [100, 100_000]) await withCluster((cluster) => measureKeepingUp(cluster, bytes))
  },
  async transfers() {
    for (const isBehind of [false, true]) await withCluster((cluster) => measureTransfers(cluster, isBehind))
  },
}
reportNode()
for (const name of process.argv.length > 2 ? process.argv.slice(2) : Object.keys(parts)) {
  if (!Object.hasOwn(parts, name)) throw new Error(`Expected one of ${Object.keys(parts).join(', ')}, got ${name}`)
  await parts[name]!()
}
for (const [name, values] of figures) console.log(`${name}: ${Number(median(values).toPrecision(3))}`)
