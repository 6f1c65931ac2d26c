/** Tests that reads go on while writes have no space, and that btrfs and quotas are understood, on real file systems. */
import { randomBytes } from 'node:crypto'
import { appendFileSync, mkdtempSync, rmSync, statSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { expect } from 'chai'
import { type LocalOptions, type Node, openLocal, openNode } from 'quorate'
import { tcp } from 'quorate/transport/tcp'
import { freeAddresses } from '../../scripts/workspace.js'
import { failureOf, until } from '../support/conditions.js'
import { requireOwnBuild } from '../support/leveldb-build.js'
import { notRun } from '../support/not-run.js'
import { Reaper } from '../support/reaper.js'
import { mountBtrfs } from './support/btrfs-disk.js'
import { SmallDisk } from './support/small-disk.js'

const mebibyte = 1024 * 1024
const requestTimeoutMs = 60_000
const soon = { timeoutMs: 15_000 }
const ballastOf = (disk: string, database: string) => join(disk, 'data', database, 'quorate-ballast')
const untilBallast = (path: string) =>
  until(() => (statSync(path, { throwIfNoEntry: false })?.size ?? 0) >= mebibyte, 'the ballast has grown')
const keysOf = (kv: Pick<Node['kv'], 'scan'>, prefix: string) =>
  Array.fromAsync(kv.scan({ prefix }), ({ key }) => `${Buffer.from(key)}`)

/** Takes all free space, as another program would. */
function fill(disk: string): void {
  for (const bytes of [mebibyte, 4096])
    expect(() => {
      for (const chunk = randomBytes(bytes); ;) appendFileSync(join(disk, 'filler'), chunk)
    }).to.throw('ENOSPC')
}

describe('a disk without space', function () {
  this.timeout(180_000)
  let reaper: Reaper
  let directory: string
  let stores: { close(): Promise<void> }[]

  beforeEach(function () {
    directory = mkdtempSync(join(tmpdir(), 'quorate-test-'))
    reaper = new Reaper()
    reaper.add('folder', directory)
    stores = []
    requireOwnBuild(this)
  })

  afterEach(async () => {
    await Promise.all(stores.map((store) => store.close())).finally(() => reaper.end())
  })

  async function mount(context: Mocha.Context): Promise<SmallDisk> {
    const disk = await SmallDisk.mount(mkdtempSync(join(directory, 'disk-')), 64 * mebibyte, reaper)
    return disk ?? notRun(context, 'this process may not mount a file system')
  }

  const btrfs = async (context: Mocha.Context, bytes: number) =>
    (await mountBtrfs(directory, bytes, reaper)) ??
    notRun(context, 'it needs btrfs-progs, and permission to mount btrfs')

  async function local(disk: string, options: Partial<LocalOptions> = {}) {
    const store = await openLocal({ location: join(disk, 'data'), requestTimeoutMs, ...options })
    stores.push(store)
    return store
  }

  async function cluster(disks: readonly string[]): Promise<Node[]> {
    const nodes = (await freeAddresses(disks.length)).map((address, at) => ({ id: `n${at}`, address }))
    const open = async ({ id, address }: (typeof nodes)[number], at: number) => {
      const [location, transport] = [join(disks[at]!, 'data'), tcp({ listen: address })]
      const bootstrap = { nodes, groups: 3 }
      const node = await openNode({ id, location, transport, bootstrap, requestTimeoutMs, thread: false })
      stores.push(node)
      return node
    }
    const members = await Promise.all(nodes.map(open))
    // A majority accepts writes before the last member has joined, and that one cannot join on a full disk.
    await Promise.all(members.map((member) => member.ready()))
    return members
  }

  for (const diskReserve of [true, false])
    it(`lets a local store read what is durable, and write later, with diskReserve: ${diskReserve}`, async function () {
      const disk = await mount(this)
      const store = await local(disk.location, { diskReserve })
      const { kv } = store
      const keys = Array.from({ length: 400 }, (_, at) => `{cache}/${`${at}`.padStart(200, '0')}`)
      await kv.batch(keys.map((put) => ({ put, value: 'old' })))
      await kv.put('count', '1')
      await using snapshot = await kv.snapshot()
      await kv.put('count', '2')
      await using watch = kv.watch({ prefix: 'count' })
      await watch.ready
      await untilBallast(ballastOf(disk.location, 'local'))
      rmSync(ballastOf(disk.location, 'local'))
      await disk.fill(0)

      const writes = Promise.all([kv.batch(keys.map((key) => ({ delete: key }))), kv.delete('count')])
      // Reads of every tick meet the writes while they are applied, undone and repeated.
      for (const untilMs = performance.now() + 1500; performance.now() < untilMs;) {
        const reads = [kv.get(keys[0]!, soon), kv.get('count', soon), snapshot.get('count')]
        const scans = [keysOf(kv, '{cache}/'), keysOf(kv, keys[7]!)]
        await new Promise(setImmediate)
        reads.push(kv.get(keys[1]!, soon))
        scans.push(keysOf(kv, keys[8]!))
        expect((await Promise.all(reads)).map((entry) => entry?.version)).to.deep.equal([1, 2, 1, 1])
        expect(await Promise.all(scans)).to.deep.equal([keys, [keys[7]], [keys[8]]])
      }

      await disk.free()
      await writes
      expect((await watch[Symbol.asyncIterator]().next()).value).to.include({ type: 'delete' })
      expect([await keysOf(kv, ''), (await snapshot.get('count'))?.version]).to.deep.equal([[], 1])
      await store.close()
      expect(await keysOf((await local(disk.location)).kv, '')).to.deep.equal([])
    })

  it('lets a local store close without the write that waits', async function () {
    const disk = await mount(this)
    const store = await local(disk.location)
    await store.kv.put('order', 'paid')
    await untilBallast(ballastOf(disk.location, 'local'))
    rmSync(ballastOf(disk.location, 'local'))
    await disk.fill(0)
    await until(() => store.diskSpace?.state === 'full')
    expect(await failureOf(store.kv.delete('order', { timeoutMs: 500 }))).to.include({ code: 'OUTCOME_UNKNOWN' })
    await store.close()
    await disk.free()
    expect([store.failure, await keysOf((await local(disk.location)).kv, '')]).to.deep.equal([null, ['order']])
  })

  for (const leftKibibytes of [[0], [0, 0, 0], [400, 400, 400], [0, 400, 400], [600, 700, 700]])
    it(`lets members with ${leftKibibytes} KiB left read while their deletes wait`, async function () {
      const disks: SmallDisk[] = []
      for (const _ of leftKibibytes) disks.push(await mount(this))
      const members = await cluster(disks.map(({ location }) => location))
      const { kv } = members[0]!
      const orders = Array.from({ length: 30 }, (_, at) => `orders/${10 + at}`)
      await Promise.all(orders.map((key) => kv.put(key, 'paid')))
      for (const [at, disk] of disks.entries()) {
        await untilBallast(ballastOf(disk.location, 'state'))
        rmSync(ballastOf(disk.location, 'state'))
        await disk.fill(leftKibibytes[at]! * 1024)
      }
      const deleteSome = () =>
        Promise.all(Array.from({ length: 40 }, () => kv.delete(randomBytes(250).toString('hex'), { timeoutMs: 4000 })))
      // The deletes wait for longer than a leader with a stalled disk stays in office.
      await until(async () => {
        const isStuck = await deleteSome().then(
          () => false,
          () => true,
        )
        return isStuck && members.some((member) => member.status().diskFault === 'full')
      }, 'the deletes have used up the space')
      for (const member of members) {
        for (const key of orders) expect(await member.kv.get(key, soon)).to.include({ version: 1 })
        expect(await keysOf(member.kv, 'orders/')).to.deep.equal(orders)
      }
      for (const disk of disks) await disk.free()
      expect(await kv.clear({ prefix: 'orders/' })).to.equal(orders.length)
    })

  it('gets the space of the ballast at once on btrfs', async function () {
    const disk = await btrfs(this, 300 * mebibyte)
    const store = await local(disk.location)
    const { kv } = store
    await kv.put('order', 'paid')
    await untilBallast(ballastOf(disk.location, 'local'))
    // btrfs can fail a write for good before the store has measured it, so less is left than the store keeps back.
    appendFileSync(join(disk.location, 'spare'), randomBytes(192 * 1024))
    // This blocks the store, whose background writes would otherwise release the ballast to the filler.
    for (let round = 0; round < 3; round++) {
      fill(disk.location)
      disk.commitSync()
    }
    rmSync(join(disk.location, 'spare'))
    disk.commitSync()
    await until(() => store.diskSpace?.state === 'full')
    await kv.delete('order', soon)
    expect(await kv.get('order', soon)).to.equal(undefined)
  })

  // The size decides whether the ballast or a frame of the log is the first to be refused.
  for (const [kind, quotaMebibytes] of [
    ['local store', 24],
    ['member', 16],
    ['member', 24],
    ['member', 26],
  ] as const)
    it(`is what a ${kind} sees in an exceeded quota of ${quotaMebibytes} MiB`, async function () {
      const disk = await btrfs(this, 2048 * mebibyte)
      await disk.setQuota(quotaMebibytes * mebibyte)
      const store = kind === 'member' ? (await cluster([disk.location]))[0]! : await local(disk.location)
      const failures: unknown[] = []
      ;(store as Node).on('failure', (error) => failures.push(error))
      const { kv } = store
      let count = 0
      const putUntilRefused = async () => {
        for (; count < 1000; count++) await kv.put(`data/${count}`, randomBytes(100_000), soon)
      }
      expect(await failureOf(putUntilRefused()))
        .to.include({ code: 'NO_SPACE' })
        .and.to.have.property('message')
        .that.includes('quota')
      expect(await keysOf(kv, 'data/')).to.have.length(count)
      await kv.delete('data/0', soon)
      await disk.setQuota('none')
      await until(() => kv.put('order', 'paid').then(Boolean, () => false), 'puts resume', undefined, 100)
      expect(failures).to.deep.equal([])
    })
})
