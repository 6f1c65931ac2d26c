/** Tests mirrors and watches on whole nodes with the default timers, under faults in simulated time. */
import { expect } from 'chai'
import { WatchPolls } from '../../src/engine/machine/watch/watch-polls.js'
import type { Store } from '../../src/index.js'
import { StepAction } from '../../src/protocol/entries/commit-step.js'
import { TransactionRequests } from '../../src/shard/client/transactions/requests.js'
import { inProcess } from '../labs/support/cluster-lab.js'
import { keys } from '../labs/support/shard-lab.js'
import { keyOf, type SlowLab, slowScenario as scenario } from '../labs/support/slow-lab.js'

const stale = /was last confirmed/

function mirrorOn(lab: SlowLab, server: number, options = {}) {
  const { process, node } = lab.servers[server]!.node
  return inProcess(process!, node!.kv.view('', 'text')).mirror(options)
}

describe('a mirror under faults', () => {
  scenario('answers throughout a failover and a move', async (lab) => {
    const kv = (await lab.createClient()) as Store
    const mirror = await (await kv.view('', 'text')).mirror()
    let isDone = false
    const reading = lab.until(() => mirror.size >= 0 && isDone, 200_000)
    await lab.join()
    lab.crash(await lab.leader([0, 1, 2]))
    const values = await lab.putAll(kv)
    await mirror.sync()
    expect(new Map(mirror)).to.deep.equal(values)
    isDone = true
    await reading
  })

  scenario('is not confirmed by a leader without a majority', async (lab) => {
    const leader = await lab.leader()
    const mirror = await mirrorOn(lab, leader, { maxStaleMs: 300 })
    lab.disconnect(leader)
    await lab.sleep(301)
    expect(lab.servers[leader]!.replica!.isLeader).to.equal(true)
    expect(() => mirror.get('key')).to.throw(stale)
    lab.connect(leader)
    await mirror.sync()
    expect(mirror.size).to.equal(0)
  })

  scenario('counts a pause of its process, even if a confirmation arrives right afterwards', async (lab) => {
    const follower = ((await lab.leader()) + 1) % 3
    const process = lab.servers[follower]!.node.process!
    const mirror = await mirrorOn(lab, follower)
    let syncs = 0
    lab.seams.replace(WatchPolls, 'serve', (serve) => {
      return function (request, ...rest) {
        if (request.isSync && syncs++ === 0) process.pause()
        serve.call(this, request, ...rest)
      }
    })
    await lab.sleep(8000)
    expect(() => mirror.get('key')).to.throw(stale)
    lab.disconnect(follower)
    process.resume()
    await lab.sleep(100)
    expect(() => mirror.get('key')).to.throw(stale)
  })

  scenario('counts a suspension that only the wall clock shows', async (lab) => {
    const mirror = await mirrorOn(lab, 0)
    const process = lab.servers[0]!.node.process!
    const wallClockMs = process.wallClockMs.bind(process)
    process.wallClockMs = () => wallClockMs() + 6000
    expect(() => mirror.get('key')).to.throw(stale)
    await lab.sleep(100)
    expect(mirror.size).to.equal(0)
  })

  scenario(
    'switches from the old copy to a reloaded one in a single step',
    async (lab) => {
      const kv = await lab.createClient()
      await Promise.all(Array.from({ length: 2000 }, (_, at) => kv.put(`old ${at}`, '')))
      const follower = ((await lab.leader()) + 1) % 3
      const mirror = await mirrorOn(lab, follower, { maxStaleMs: Infinity })
      lab.disconnect(follower)
      await Promise.all([kv.put('a', ''), kv.put('z', ''), kv.delete('old 5')])
      await lab.sleep(16_000)
      const calls: string[][] = []
      mirror.onChange((changed) => calls.push([...changed].sort()))
      lab.connect(follower)
      const states = new Set<string>()
      for (; calls.length === 0; await lab.sleep(1))
        states.add(`${mirror.size} ${mirror.has('a')} ${mirror.has('old 5')}`)
      expect([...states, mirror.size, ...calls]).to.deep.equal(['2000 false true', 2001, ['a', 'old 5', 'z']])
    },
    { historyBytes: 0 },
  )

  scenario('has all of an acknowledged transaction after a sync, although a part was left unresolved', async (lab) => {
    await lab.join()
    const kv = (await lab.createClient()) as Store
    const mirror = await mirrorOn(lab, 0)
    let isFailing = true
    lab.seams.replace(TransactionRequests, 'step', (send) => {
      return async function (shard, step, options) {
        if (isFailing && step.action === StepAction.resolve) throw new Error('The resolve was lost')
        return send.call(this, shard, step, options)
      }
    })
    await kv.transaction(async (tx) => void keys.map((key) => tx.put(key, '')))
    await lab.sleep(100)
    expect(mirror.size).to.be.within(1, keys.length - 1)
    isFailing = false
    await mirror.sync({ timeoutMs: 30_000 })
    expect(mirror.size).to.equal(keys.length)
  })

  scenario('shares its confirmations with a hundred others', async (lab) => {
    const mirrors = []
    for (let at = 0; at < 100; at++) mirrors.push(await mirrorOn(lab, 0, { prefix: `${at}/`, maxStaleMs: 3000 + at }))
    let syncs = 0
    lab.seams.replace(WatchPolls, 'serve', (serve) => {
      return function (request, ...rest) {
        if (request.isSync) syncs++
        serve.call(this, request, ...rest)
      }
    })
    await lab.sleep(10_000)
    expect(syncs).to.be.within(9, 11)
    for (const mirror of mirrors) expect(mirror.ageMs).to.be.below(1100)
    for (const mirror of mirrors) await mirror.close()
    await lab.sleep(10_000)
    expect(syncs).to.be.at.most(11)
  })

  scenario('syncs without waiting for a long poll, while other keys of its shards are written', async (lab) => {
    const kv = await lab.createClient()
    const mirror = await mirrorOn(lab, ((await lab.leader()) + 1) % 3, { prefix: 'quiet/' })
    // A poll that a sync has overtaken is not ended by it.
    lab.seams.replace(WatchPolls, 'serve', (serve) => {
      return function (request, ...rest) {
        const isLong = request.waitMs > 0 && !request.isSync
        if (isLong) void lab.pauseCaller(100).then(() => serve.call(this, request, ...rest))
        else serve.call(this, request, ...rest)
      }
    })
    for (const key of keys.slice(0, 20)) {
      await kv.put(key, '')
      const startMs = lab.runtime.nowMs()
      await mirror.sync()
      expect(lab.runtime.nowMs() - startMs).to.be.below(80)
    }
  })
})

describe('the requests of a mirror', () => {
  async function requestsDuring(lab: SlowLab, work: () => Promise<unknown>) {
    let requests = 0
    lab.seams.replace(WatchPolls, 'serve', (serve) => {
      return function (...parameters) {
        requests++
        serve.apply(this, parameters)
      }
    })
    const startMs = lab.runtime.nowMs()
    for (let at = 0; at < 100; at++) await work()
    return { requests, elapsedMs: lab.runtime.nowMs() - startMs }
  }

  scenario('are one for each sync while nothing is written', async (lab) => {
    const mirror = await mirrorOn(lab, 0)
    expect((await requestsDuring(lab, () => mirror.sync())).requests).to.be.within(100, 110)
  })

  scenario('collect the writes of 50 ms, unless a sync or a watch waits for them', async (lab) => {
    const kv = (await lab.createClient()) as Store
    const mirror = await (await kv.view('', 'text')).mirror()
    const put = () => kv.put('key', '')
    const { requests, elapsedMs } = await requestsDuring(lab, put)
    expect(requests).to.be.below(elapsedMs / 50 + 5)
    expect((await requestsDuring(lab, () => put().then(() => mirror.sync()))).elapsedMs).to.be.below(2500)
    const watch = kv.watch()
    await watch.ready
    const events = watch[Symbol.asyncIterator]()
    expect((await requestsDuring(lab, () => put().then(() => events.next()))).elapsedMs).to.be.below(2500)
  })
})

describe('an idle watch', () => {
  scenario('recovers within 1.5 s from the loss of a reply that no probe has noticed', async (lab) => {
    const kv = await lab.createClient()
    const watch = kv.watch({ key: keyOf(0) })
    await lab.sleep(10_000)
    let lostAtMs: number | undefined
    lab.seams.replace(WatchPolls, 'serve', (serve) => {
      return function (...parameters) {
        if (lostAtMs === undefined) lostAtMs = lab.runtime.nowMs()
        else serve.apply(this, parameters)
      }
    })
    await lab.eventually('a poll', 5000, () => lostAtMs !== undefined)
    await kv.put(keyOf(0), '')
    await watch[Symbol.asyncIterator]().next()
    expect(lab.runtime.nowMs() - lostAtMs!).to.be.below(1500)
  })
})
