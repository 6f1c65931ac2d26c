/** Fills small real file systems at full speed and empties them again, with default options and a checked history. */
import { randomBytes } from 'node:crypto'
import { mkdtempSync, statfsSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { Writable } from 'node:stream'
import { setTimeout as sleep } from 'node:timers/promises'
import { expect } from 'chai'
import { type LocalStore, type Node, NoSpaceError, openLocal, openNode } from '../../src/index.js'
import { Queue } from '../../src/queue/index.js'
import { History, recordHistory } from '../../src/testing/history.js'
import { tcp } from '../../src/transport/tcp.js'
import { until } from '../support/conditions.js'
import { freePorts } from '../support/directories.js'
import { NodeProcess } from '../support/node-process.js'
import { notRun } from '../support/not-run.js'
import { Reaper } from '../support/reaper.js'
import { checkRecorded } from '../support/recorded.js'
import { sized, thorough } from '../support/thorough.js'
import { SmallDisk } from './support/small-disk.js'

const megabyte = 1_000_000
/** A call may queue behind 64 MB of writes, which a starved machine stores at 1 MB/s. `maxStallMs` detects a stall. */
const requestTimeoutMs = 160_000
const maxStallMs = 40_000
/** The callers beside the writers only observe, and need not compete with them. */
const observerPauseMs = sized(200, 0)
const allValueBytes = [50_000, 1000, megabyte]
const times = (count: number, call: (at: number) => Promise<unknown>) =>
  Promise.all(Array.from({ length: count }, (_, at) => call(at)))
const discard = () => new Writable({ write: (_chunk, _encoding, done) => done() })

/** Resolves to false if the write fails with `NO_SPACE`. No other error is acceptable. */
const isAccepted = (write: Promise<unknown>): Promise<boolean> =>
  write.then(
    () => true,
    (error: unknown) => (error instanceof NoSpaceError ? false : Promise.reject(error)),
  )

/** Runs `work` while other callers write, read, delete and lock, and checks their history. */
async function underLoad(store: Node | LocalStore, work: () => Promise<void>): Promise<void> {
  const history = new History()
  let isDone = false
  const load = times(3, async (caller) => {
    const kv = recordHistory(store.kv, history, `caller ${caller}`)
    for (let round = 0; !isDone; round++) {
      const key = `checked/${round % 4}`
      await isAccepted(kv.put(key, `${caller} ${round}`))
      await store.lock('shared').run(() => kv.get(key))
      await kv.delete(key)
      await sleep(observerPauseMs)
    }
  })
  await Promise.all([load, work().finally(() => (isDone = true))])
  checkRecorded(history)
}

/** Writes until each of 64 callers is refused, or `maxBytes` are stored. Resolves to the number of accepted writes. */
async function fill({ kv }: Node | LocalStore, valueBytes: number, maxBytes = Infinity): Promise<number> {
  let accepted = 0
  let answeredMs = performance.now()
  const put = async () => {
    const isStored = await isAccepted(kv.put(`data/${randomBytes(8).toString('hex')}`, randomBytes(valueBytes)))
    expect(performance.now() - answeredMs, 'the time without any answer').to.be.below(maxStallMs)
    answeredMs = performance.now()
    return isStored
  }
  await times(64, async () => {
    while (accepted * valueBytes < maxBytes && (await put())) accepted++
  })
  return accepted
}

describe('disks that fill up', function () {
  this.timeout(900_000)
  let reaper: Reaper
  let directory: string
  let disks: SmallDisk[]
  let nodes: NodeProcess[]
  let opened: Node | LocalStore | undefined

  beforeEach(() => {
    directory = mkdtempSync(join(tmpdir(), 'quorate-test-'))
    reaper = new Reaper()
    reaper.add('folder', directory)
    disks = []
    nodes = []
  })

  afterEach(async () => {
    try {
      await opened?.close()
    } finally {
      await Promise.all(nodes.map((node) => node.kill()))
      await reaper.end()
    }
  })

  const freeMegabytes = () =>
    disks
      .map(({ location }) => statfsSync(location))
      .map(({ bavail, bsize }) => Math.round((bavail * bsize) / megabyte))

  async function mount(context: Mocha.Context, megabytes: number): Promise<string> {
    const disk = await SmallDisk.mount(join(directory, `${disks.length}`), megabytes * megabyte, reaper)
    disks.push(disk ?? notRun(context, 'a tmpfs cannot be mounted here'))
    return join(disk!.location, 'data')
  }

  /** Starts the members a, b and c, and resolves to a client. */
  async function start(context: Mocha.Context, megabytes: readonly number[], leader = 'a'): Promise<Node> {
    const members = (await freePorts(3)).map((port, at) => ({ id: 'abc'[at]!, address: `127.0.0.1:${port}` }))
    for (const [at, { id, address }] of members.entries()) {
      const location = await mount(context, megabytes[at]!)
      nodes.push(new NodeProcess({ id, location, listen: address, bootstrap: { nodes: members } }, { reaper }))
    }
    await Promise.all(nodes.map((node) => node.start()))
    const seeds = members.map(({ address }) => address)
    const client = await openNode({
      role: 'client',
      seeds,
      transport: tcp(),
      requestTimeoutMs,
      openTimeoutMs: requestTimeoutMs,
    })
    opened = client
    await untilHealthy(client)
    for (const { group } of client.cluster.groups()) await client.cluster.transfer(group, leader)
    return client
  }

  async function untilHealthy(client: Node): Promise<void> {
    const problems = async () => (await client.clusterStatus()).problems
    await until(
      async () => (await problems()).length === 0,
      async () => [await problems(), freeMegabytes()],
      90_000,
      250,
    )
    expect(nodes.flatMap(({ failures }) => failures)).to.deep.equal([])
  }

  /** Fills and empties a store once for each size of value. */
  function cycle(store: Node | LocalStore, megabytes: number, valueSizes: readonly number[]): Promise<void> {
    const queue = new Queue<number>(store.kv, 'jobs')
    return underLoad(store, async () => {
      for (const valueBytes of valueSizes) {
        await times(20, (at) => queue.add(at))
        let accepted = 0
        // The first refusal may come during a compaction, and callers do not stop when they are refused.
        for (let offered = 0; offered < 10 * megabyte; offered += 64 * valueBytes)
          accepted += await fill(store, valueBytes)
        expect(accepted * valueBytes).to.be.above((megabytes * megabyte) / 10)
        const done = new Set<number>()
        const worker = queue.work(({ data }) => void done.add(data))
        await until(() => done.size === 20, 'the queue is empty').finally(() => worker.close())
        await ('cluster' in store ? store.cluster : store).backup(discard())
        expect(await store.kv.clear({ prefix: 'data/' })).to.equal(accepted)
        await until(() => freeMegabytes().every((free) => free > megabytes * 0.6), freeMegabytes, undefined, 50)
        if ('cluster' in store) await untilHealthy(store)
        else await until(() => store.diskSpace!.state !== 'full')
      }
    })
  }

  for (const { megabytes, valueSizes } of [
    { megabytes: [60, 60, 60], valueSizes: sized([50_000, megabyte], allValueBytes) },
    { megabytes: [200, 200, 200], valueSizes: allValueBytes },
    { megabytes: [1000, 60, 60], valueSizes: sized([50_000], allValueBytes) },
  ]) {
    const title = `a cluster on ${megabytes.join(', ')} MB refuses writes in time, and resumes them`
    it(thorough(title, megabytes.includes(200)), async function () {
      await cycle(await start(this, megabytes), Math.min(...megabytes), valueSizes)
    })
  }

  it('a local store on 60 MB does the same', async function () {
    opened = await openLocal({ location: await mount(this, 60), requestTimeoutMs })
    await cycle(opened, 60, allValueBytes)
  })

  for (const [role, leader] of Object.entries({ leader: 'a', follower: 'b' })) {
    const title = `one full ${role} of three stops nobody, and catches up when its volume is enlarged`
    it(thorough(title, role === 'follower'), async function () {
      const client = await start(this, [60, 1000, 1000], leader)
      await underLoad(client, async () => {
        const bytes = sized(65, 100) * megabyte
        const accepted = await fill(client, 50_000, bytes)
        expect(accepted * 50_000).to.be.at.least(bytes)
        await disks[0]!.fill(1000 * megabyte)
        await untilHealthy(client)
        // The status tolerates a lag of five seconds, but such a member cannot yet be half of a majority.
        await client.cluster.checkStop('b', { wait: true, timeoutMs: 90_000 })
        await nodes[1]!.kill()
        expect(await client.kv.clear({ prefix: 'data/' })).to.equal(accepted)
      })
    })
  }
})
