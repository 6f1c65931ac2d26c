/** Tests that the time for which a local store or a sole member is closed counts against TTLs, and nothing else. */
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'
import { expect } from 'chai'
import { type LocalOptions, open, openLocal, openNode, RefusedError } from '../../../src/index.js'
import { QueueRecords } from '../../../src/queue/records.js'
import { tcp } from '../../../src/transport/tcp.js'
import { inProcess } from '../../command/in-process.js'
import { exitOf, forkChild } from '../../support/child.js'
import { failureOf, until } from '../../support/conditions.js'
import { withTempDirectory } from '../../support/directories.js'
import { clock, dayMs, expectCounted, expectTtl, fill, hourMs, minuteMs, tokens } from './support.js'

type Options = Pick<LocalOptions, 'runtime' | 'longDowntime'>

const openSole = (location: string, options: Options = {}) =>
  openNode({ id: 'a', location, transport: tcp({ listen: '127.0.0.1:0' }), bootstrap: { groups: 2 }, ...options })

const kinds = {
  'a local store': (location: string, options: Options = {}) => openLocal({ location, ...options }),
  'a sole member': openSole,
}

for (const [kind, openStore] of Object.entries(kinds))
  describe(`the downtime of ${kind}`, () => {
    type Store = Awaited<ReturnType<typeof openStore>>
    /** Opens the store with a clock that is ahead by `aheadMs`, runs a function, and closes the store. */
    type At = <Result>(aheadMs: number, run: (kv: Store['kv']) => Promise<Result>, options?: Options) => Promise<Result>
    const scenario = (title: string, run: (at: At) => Promise<void>) =>
      it(title, () =>
        withTempDirectory((location) =>
          run(async (aheadMs, use, options) => {
            await using store = await openStore(location, { runtime: clock(aheadMs), ...options })
            return await use(store.kv)
          }),
        ),
      )

    scenario('counts once, before the first read, and not against later writes', async (at) => {
      await at(0, fill)
      await at(hourMs, async (kv) => {
        expect(await kv.count({ prefix: 'token/', consistency: 'stale' })).to.equal(0)
        await expectCounted(kv, hourMs)
        await kv.put('put', '', { ttlMs: hourMs })
        await kv.increment('counter', 1, { ttlMs: hourMs })
        await kv.batch([{ put: 'batch', value: '', ttlMs: hourMs }])
        await kv.transaction((tx) => tx.put('transaction', '', { ttlMs: hourMs }))
        await kv.put('brief', '', { ttlMs: 1 })
        await until(async () => (await kv.get('brief')) === undefined)
      })
      await at(hourMs + 10 * minuteMs, async (kv) => {
        await expectCounted(kv, hourMs + 10 * minuteMs)
        for (const key of ['put', 'counter', 'batch', 'transaction']) await expectTtl(kv, key, 50 * minuteMs)
        await using snapshot = await kv.snapshot()
        expect(await snapshot.ttlMs('put')).to.be.within(49 * minuteMs, 51 * minuteMs)
      })
    })

    scenario('does not count a clock that went back, or that was set while the store ran', async (at) => {
      await at(0, fill)
      const runtime = clock(-dayMs)
      const setClock = async (kv: Store['kv']) => {
        await expectCounted(kv, 0)
        runtime.aheadMs = dayMs
        // This takes longer than the interval at which the store looks at its clock.
        await kv.put('brief', '', { ttlMs: 1000 })
        await until(async () => (await kv.get('brief')) === undefined)
      }
      await at(0, setClock, { runtime })
      await at(dayMs + 5 * minuteMs, (kv) => expectCounted(kv, 5 * minuteMs))
    })

    scenario('leaves leases, queue claims and watch cursors as they were', async (at) => {
      const { claim, cursor } = await at(0, async (kv) => {
        const watch = kv.watch({ prefix: 'token/' })
        await watch.ready
        await fill(kv)
        const claim = `${new QueueRecords(kv, 'mails').ungrouped.claims}{a}`
        await kv.put(claim, 'worker', { ttlMs: 10 * minuteMs })
        await kv.put('presence', '', { lease: kv.lease({ ttlMs: 10 * minuteMs }) })
        let count = 0
        for await (const _ of watch) if (++count === tokens.length) break
        return { claim, cursor: watch.cursor }
      })
      await at(7 * dayMs, async (kv) => {
        const deleted: string[] = []
        for await (const event of kv.view('token/').watch({ cursor }))
          if (deleted.push(event.type) === tokens.length) break
        expect(deleted).to.deep.equal(tokens.map(() => 'delete'))
        // The expiry of a key in the claim's shard shows that the leader has scanned past the claim.
        await kv.put('{a}brief', '', { ttlMs: 1 })
        await kv.put('{presence}brief', '', { lease: kv.lease({ ttlMs: 10 * minuteMs }) })
        await kv.put(`${claim}brief`, '', { ttlMs: 1 })
        await until(async () => (await kv.getMany(['{a}brief', `${claim}brief`])).every((entry) => !entry))
        for (const key of [claim, 'presence', '{presence}brief']) await expectTtl(kv, key, 10 * minuteMs)
      })
    })

    scenario('refuses more than 30 days that would expire a key, until it is told what to do', async (at) => {
      await at(0, async (kv) => {
        await fill(kv)
        // Only one of a member's two groups has a reason to refuse.
        for (const key of tokens.slice(1)) await kv.delete(key)
      })
      const error = await failureOf(at(31 * dayMs, async () => {}))
      expect(error).to.be.instanceOf(RefusedError).with.property('code', 'LONG_DOWNTIME')
      expect((error as Error).message).to.match(/in these 31 days: correct the clock .* `longDowntime`/)
      const restoreTokens = async (kv: Store['kv']) => {
        await expectTtl(kv, tokens[0]!, 15 * minuteMs)
        for (const key of tokens) await kv.put(key, '', { ttlMs: 15 * minuteMs })
        await expectCounted(kv, 0)
      }
      await at(0, restoreTokens)
      await at(31 * dayMs, (kv) => expectCounted(kv, 0), { longDowntime: 'ignore' })
      await at(31 * dayMs + 5 * minuteMs, (kv) => expectCounted(kv, 5 * minuteMs), { longDowntime: 'ignore' })
      await at(62 * dayMs + 5 * minuteMs, (kv) => expectCounted(kv, 31 * dayMs + 5 * minuteMs), {
        longDowntime: 'count',
      })
      // No key expires in this downtime, so there is nothing to ask.
      await at(93 * dayMs + 5 * minuteMs, (kv) => expectCounted(kv, 62 * dayMs + 5 * minuteMs))
    })
  })

describe('the downtime of a local store', () => {
  it('counts after SIGKILL', () =>
    withTempDirectory(async (location) => {
      const child = forkChild(fileURLToPath(new URL('./killed-program.js', import.meta.url)), [location])
      expect(await exitOf(child)).to.equal('SIGKILL')
      await using store = await openLocal({ location, runtime: clock(hourMs) })
      await expectCounted(store.kv, hourMs)
    }))

  it('deletes more keys than one entry holds before the first read, and keeps the indexes right', () =>
    withTempDirectory(async (location) => {
      const userOf = ({ user }: { user: string }) => user
      {
        await using store = await openLocal({ location, shards: 1 })
        const view = store.kv.view<{ user: string }>('sessions/').withIndex('user', userOf)
        await view.buildIndexes()
        await view.put('short', { user: 'ada' }, { ttlMs: minuteMs })
        await view.put('long', { user: 'ada' }, { ttlMs: dayMs })
        await store.kv.batch(Array.from({ length: 600 }, (_, at) => ({ put: `token/${at}`, value: '', ttlMs: hourMs })))
      }
      await using store = await openLocal({ location, runtime: clock(2 * hourMs) })
      expect(await store.kv.count({ prefix: 'token/' })).to.equal(0)
      const keys: string[] = []
      const view = store.kv.view<{ user: string }>('sessions/').withIndex('user', userOf)
      for await (const { key } of view.indexes.user.scan()) keys.push(key)
      expect(keys).to.deep.equal(['long'])
    }))

  it('is decided by QUORATE_LONG_DOWNTIME on the command line', () =>
    withTempDirectory(async (directory) => {
      const location = join(directory, 'data')
      {
        await using store = await openLocal({ location, runtime: clock(-40 * dayMs) })
        await fill(store.kv)
      }
      const get = ['get', tokens[0]!, '--local', location]
      const refused = await inProcess(directory, get)
      expect(refused.error).to.match(/set `longDowntime` to "count".* QUORATE_LONG_DOWNTIME\] \(LONG_DOWNTIME/)
      expect((await inProcess(directory, get, { QUORATE_LONG_DOWNTIME: 'yes' })).error).to.match(/"count" or "ignore"/)
      const scan = ['scan', 'token/', '--keys', '--local', location]
      expect(await inProcess(directory, scan, { QUORATE_LONG_DOWNTIME: 'ignore' })).to.include({
        code: 0,
        out: tokens.map((key) => `${key}\n`).join(''),
      })
    }))
})

describe('the downtime of a sole member on its own thread', () => {
  it('is decided by QUORATE_LONG_DOWNTIME for a local store', () =>
    withTempDirectory(async (location) => {
      {
        await using store = await openLocal({ location, runtime: clock(-40 * dayMs) })
        await fill(store.kv)
      }
      await using store = await open({ location, env: { QUORATE_LONG_DOWNTIME: 'ignore' } })
      await expectCounted(store.kv, 0)
    }))

  it('is refused by `open`, and decided by QUORATE_LONG_DOWNTIME', () =>
    withTempDirectory(async (location) => {
      {
        await using node = await openSole(location, { runtime: clock(-40 * dayMs) })
        await fill(node.kv)
      }
      const env = { QUORATE_BOOTSTRAP: 'a', QUORATE_LISTEN: '127.0.0.1:0' }
      const error = await failureOf(open({ location, env }))
      expect(error).to.be.instanceOf(RefusedError).with.property('code', 'LONG_DOWNTIME')
      await using store = await open({ location, env: { ...env, QUORATE_LONG_DOWNTIME: 'count' } })
      await expectCounted(store.kv, 40 * dayMs)
    }))
})
