/** Tests members and local stores on small, real file systems that they or another program fill completely. */
import { randomBytes } from 'node:crypto'
import { appendFileSync, mkdtempSync, readdirSync, rmSync, statfsSync, statSync, truncateSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { expect } from 'chai'
import { type Node, openLocal, openNode } from 'quorate'
import { tcp } from 'quorate/transport/tcp'
import { freeAddresses } from '../../scripts/workspace.js'
import { failureOf, until } from '../support/conditions.js'
import { requireOwnBuild } from '../support/leveldb-build.js'
import { NodeProcess } from '../support/node-process.js'
import { notRun } from '../support/not-run.js'
import { Reaper } from '../support/reaper.js'
import { sized, thorough } from '../support/thorough.js'
import { SmallDisk } from './support/small-disk.js'
import { mountThinDisk } from './support/thin-disk.js'

const mebibyte = 1024 * 1024
const requestTimeoutMs = 60_000
const sizeOf = (path: string) => statSync(path, { throwIfNoEntry: false })?.size ?? 0
const freeBytes = (disk: string) => statfsSync(disk).bavail * statfsSync(disk).bsize
const fillerOf = (disk: string) => join(disk, 'filler')
const ballastOf = (disk: string, database = 'state') => join(disk, 'data', database, 'quorate-ballast')

/** Takes all free space, as another program would. */
function fill(disk: string): void {
  for (const bytes of [mebibyte, 4096])
    expect(() => {
      for (;;) appendFileSync(fillerOf(disk), Buffer.alloc(bytes, 1))
    }).to.throw('ENOSPC')
}

/** Frees exactly as much as the error of a failed start asks for. */
function freeAsTold(disk: string, error: unknown): void {
  expect(error).to.include({ code: 'OPEN_FAILED' })
  expect(String(error))
    .to.match(/free \d+ MiB/)
    .and.not.include('upgrade')
  truncateSync(fillerOf(disk), sizeOf(fillerOf(disk)) - Number(/free (\d+) MiB/.exec(String(error))![1]) * mebibyte)
}

describe('a store that is out of space', function () {
  this.timeout(240_000)
  let reaper: Reaper
  let directory: string
  let closers: (() => Promise<unknown>)[]
  let acknowledged: Map<string, string>

  beforeEach(() => {
    directory = mkdtempSync(join(tmpdir(), 'quorate-test-'))
    reaper = new Reaper()
    reaper.add('folder', directory)
    closers = []
    acknowledged = new Map()
  })

  afterEach(async () => {
    for (const close of closers.reverse()) await close()
    await reaper.end()
  })

  /** Mounts a tmpfs of this many MiB, or an ext4 of 32 MiB. */
  async function mount(context: Mocha.Context, size: number | 'ext4'): Promise<string> {
    const location = mkdtempSync(join(directory, 'disk-'))
    const disk = await (size === 'ext4'
      ? mountThinDisk(location, reaper)
      : SmallDisk.mount(location, size * mebibyte, reaper))
    return disk?.location ?? notRun(context, 'this process may not mount a file system')
  }

  async function startCluster(context: Mocha.Context, sizes: (number | 'ext4')[]) {
    const disks: string[] = []
    for (const size of sizes) disks.push(await mount(context, size))
    const seeds = await freeAddresses(sizes.length)
    const nodes = seeds.map((address, at) => ({ id: `n${at}`, address }))
    const optionsOf = (at: number) => ({ id: `n${at}`, location: join(disks[at]!, 'data'), bootstrap: { nodes } })
    const members = seeds.map(
      (listen, at) => new NodeProcess({ ...optionsOf(at), listen }, { reaper, chooseThread: () => at === 0 }),
    )
    for (const member of members) closers.push(() => member.kill())
    await Promise.all(members.map((member) => member.start()))
    const client = await openNode({ role: 'client', transport: tcp(), seeds, requestTimeoutMs })
    closers.push(() => client.close())
    await write(client.kv, 'kept/', 1)
    return { disks, members, kv: client.kv, client, seeds, optionsOf }
  }

  /** Writes values that do not compress. */
  async function write(kv: Node['kv'], prefix: string, mebibytes: number): Promise<void> {
    for (let round = 0; round < 2 * mebibytes; round++) {
      const puts = Array.from({ length: 16 }, async (_, at) => {
        const value = randomBytes(24 * 1024).toString('base64')
        await kv.put(`${prefix}${round}-${at}`, value)
        acknowledged.set(`${prefix}${round}-${at}`, value)
      })
      await Promise.allSettled(puts)
      await Promise.all(puts)
    }
  }

  async function clear(kv: Node['kv'], prefix: string): Promise<void> {
    await kv.clear({ prefix })
    for (const key of acknowledged.keys()) if (key.startsWith(prefix)) acknowledged.delete(key)
  }

  async function expectAcknowledged(kv: Node['kv']): Promise<void> {
    for (const [key, value] of acknowledged)
      expect(Buffer.from((await kv.get(key))?.value ?? '').toString() === value, key).to.equal(true)
  }

  const isFull = async (member: NodeProcess) => (await member.status()).diskFault === 'full'
  const untilFull = (member: NodeProcess) =>
    until(() => isFull(member), 'the member reports its full disk', undefined, 100)

  async function untilCaughtUp(member: NodeProcess, other: NodeProcess): Promise<void> {
    const { groups: wanted } = await other.status()
    await until(
      async () => {
        const { groups, diskFault } = await member.status()
        return (
          diskFault === undefined && wanted.every(({ appliedIndex }, at) => groups[at]!.appliedIndex >= appliedIndex)
        )
      },
      async () => JSON.stringify(await member.status()),
      90_000,
      100,
    )
    expect(member.failures).to.deep.equal([])
  }

  async function transferAll(client: Node, leader: string): Promise<void> {
    for (const { group } of client.cluster.groups()) await client.cluster.transfer(group, leader)
  }

  for (const size of [60, 'ext4'] as const) {
    const title = `waits as one member of three whose disk is filled under load, and catches up: ${size}`
    it(thorough(title, size !== 'ext4'), async function () {
      requireOwnBuild(this)
      const { disks, members, kv } = await startCluster(this, [size, 1000, 1000])
      const load = write(kv, 'data/', 8)
      await until(() => acknowledged.size > 64)
      fill(disks[0]!)
      await load
      // The rest of the load may fit into the space of the ballast, so both writers go on.
      await until(async () => {
        fill(disks[0]!)
        await write(kv, 'data/', 1)
        return isFull(members[0]!)
      }, 'the member reports its full disk')
      rmSync(fillerOf(disks[0]!))
      await untilCaughtUp(members[0]!, members[1]!)
      await members[1]!.kill()
      await expectAcknowledged(kv)
      await clear(kv, 'data/')
    })

    it(`starts after SIGKILL on a filled disk, reads, deletes, and replaces its ballast: ${size}`, async function () {
      const {
        disks: [disk],
        members: [member],
        kv,
      } = await startCluster(this, [size])
      // With more, a compaction could take the smaller volume below its reserve.
      await write(kv, 'data/', size === 'ext4' ? 3 : 5)
      await member!.kill()
      fill(disk!)
      await member!.start()
      await expectAcknowledged(kv)
      await clear(kv, 'data/')
      rmSync(fillerOf(disk!))
      await until(() => sizeOf(ballastOf(disk!)) >= mebibyte, 'the ballast is back')
      expect(member!.failures).to.deep.equal([])
    })
  }

  it('catches up as a leader whose followers have stored more than its whole disk could take at once', async function () {
    requireOwnBuild(this)
    const { disks, members, kv, client } = await startCluster(this, ['ext4', 1000, 1000])
    await transferAll(client, 'n0')
    fill(disks[0]!)
    const value = randomBytes(256 * 1024)
    await Promise.all(Array.from({ length: 80 }, (_, at) => kv.put(`{burst}/${at % 4}`, value)))
    await untilFull(members[0]!)
    rmSync(fillerOf(disks[0]!))
    await untilCaughtUp(members[0]!, members[1]!)
  })

  it('says how much to free if a member has no ballast, and that is enough', async function () {
    const {
      disks: [disk],
      members: [member],
      kv,
    } = await startCluster(this, [400])
    await write(kv, 'data/', 20)
    await member!.kill()
    rmSync(ballastOf(disk!))
    fill(disk!)
    freeAsTold(disk!, await failureOf(member!.start()))
    await member!.start()
    await expectAcknowledged(kv)
    await clear(kv, 'data/')
  })

  for (const hasBallast of [true, false])
    it(`opens a local store on a filled disk, ${hasBallast ? 'with its ballast' : 'once the named space is free'}`, async function () {
      const disk = await mount(this, 400)
      const open = () => openLocal({ location: join(disk, 'data'), requestTimeoutMs })
      let store = await open()
      closers.push(() => store.close())
      await write(store.kv, 'data/', 5)
      await store.close()
      if (!hasBallast) rmSync(ballastOf(disk, 'local'))
      fill(disk)
      if (!hasBallast) freeAsTold(disk, await failureOf(open()))
      store = await open()
      await expectAcknowledged(store.kv)
      await clear(store.kv, 'data/')
    })

  for (const isWatched of [true, false]) {
    const deleted = isWatched ? 'deleted, even with the values in the watch history' : 'deleted'
    const title = `closes, restarts and serves as a member that is too small, and catches up once data is ${deleted}`
    it(thorough(title, !isWatched), async function () {
      requireOwnBuild(this)
      const { members, kv, client, optionsOf } = await startCluster(this, [30, 1000, 1000])
      const small = members[0]!
      if (isWatched) {
        // The shards keep their history for a day after a watch.
        const earlier = kv.watch({ prefix: 'watched/' })
        await earlier.ready
        await earlier.close()
      }
      await write(kv, 'data/', 50)
      await untilFull(small)
      expect([await small.close(), small.failures]).to.deep.equal([0, []])
      const node = await openNode({
        ...optionsOf(0),
        transport: tcp({ listen: small.options.listen }),
        requestTimeoutMs,
      })
      closers.push(() => node.close())
      await write(node.kv, 'through/', 1)
      await expectAcknowledged(node.kv)
      await node.close()
      await small.start()
      // What remains must fit beside the member's old state.
      for (const prefix of ['kept/', 'through/', 'data/']) await clear(kv, prefix)
      await untilCaughtUp(small, members[1]!)
      await transferAll(client, 'n0')
      const watch = kv.watch({ prefix: 'watched/' })
      await watch.ready
      await kv.put('watched/key', 'value')
      expect((await watch[Symbol.asyncIterator]().next()).value).to.include({ type: 'put' })
    })
  }

  it('is replaced on the same volume if the remaining data does not fit beside its old state', async function () {
    requireOwnBuild(this)
    const { members, kv, client, seeds, optionsOf } = await startCluster(this, [30, 1000, 1000])
    await write(kv, 'remaining/', 5)
    await write(kv, 'data/', 45)
    await untilFull(members[0]!)
    await clear(kv, 'data/')
    await client.cluster.remove('n0')
    await members[0]!.kill()
    const { location } = optionsOf(0)
    rmSync(location, { recursive: true })
    const successor = new NodeProcess({ id: 'n3', location, listen: seeds[0]!, seeds: seeds.slice(1) }, { reaper })
    closers.push(() => successor.kill())
    await successor.start()
    // The status lists a voter as soon as it is proposed. Until that is committed, a group needs both of the others.
    await client.cluster.checkStop('n1', { wait: true, timeoutMs: 90_000 })
    await members[1]!.kill()
    await expectAcknowledged(kv)
  })

  it('gives up a Raft snapshot that does not fit, and fetches it when there is space', async function () {
    requireOwnBuild(this)
    const { disks, members, kv } = await startCluster(this, [100, 100, 100])
    await members[0]!.close()
    await write(kv, 'data/', 25)
    appendFileSync(fillerOf(disks[0]!), Buffer.alloc(freeBytes(disks[0]!) - 5 * mebibyte))
    await members[0]!.start()
    await untilFull(members[0]!)
    const hasGivenUp = async () => (await members[0]!.status()).groups.every(({ receiving }) => receiving === null)
    await until(hasGivenUp, 'the member receives no snapshot', undefined, 25)
    rmSync(fillerOf(disks[0]!))
    await untilCaughtUp(members[0]!, members[1]!)
  })

  it('reads, deletes and frees space when the disks of all members are filled', async function () {
    requireOwnBuild(this)
    const { disks, members, kv } = await startCluster(this, [60, 60, 60])
    // How much fits depends on when the members compact, so the store is written until it refuses.
    expect(await failureOf(write(kv, 'data/', 60))).to.include({ code: 'NO_SPACE' })
    for (const disk of disks) fill(disk)
    await expectAcknowledged(kv)
    await clear(kv, 'data/')
    await until(
      () => disks.every((disk) => freeBytes(disk) > 15 * mebibyte),
      () => disks.map(freeBytes),
      undefined,
      50,
    )
    await expectAcknowledged(kv)
    expect(members.flatMap(({ failures }) => failures)).to.deep.equal([])
  })

  it('overwrites much more than the size of its volume without a refusal', async function () {
    const { kv } = await startCluster(this, [60])
    for (let round = 0; round < sized(24, 40); round++) await write(kv, 'data/', 4)
    await expectAcknowledged(kv)
  })

  it('shrinks the Raft log after most data is deleted, without further writes', async function () {
    const { disks, kv } = await startCluster(this, [8000])
    const log = join(disks[0]!, 'data', 'log')
    const logBytes = () => readdirSync(log).reduce((sum, name) => sum + sizeOf(join(log, name)), 0)
    const mebibytes = sized(40, 60)
    await write(kv, 'data/', mebibytes)
    expect(logBytes()).to.be.above(mebibytes * mebibyte)
    await clear(kv, 'data/')
    await until(() => logBytes() < 20 * mebibyte, logBytes, undefined, 50)
  })
})
