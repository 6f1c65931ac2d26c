/**
 * Rehearses a bad year of examples/shop: six members in three zones, with an archive, under load. Each step follows the
 * page of the manual that it names, with default options and public interfaces only.
 *
 * After each step, the store has exactly the acknowledged orders, all are shipped, the books balance, and every fencing
 * token was higher than the one before. Only the loss of all machines may lose orders: those of the archive's window.
 */
import { cp, mkdtemp, rm } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { expect } from 'chai'
import { type ClusterStatus, type Node, openNode, restoreKeys } from 'quorate'
import { tcp } from 'quorate/transport/tcp'
import { openShop } from '../../examples/shop/shop.js'
import { ordersView } from '../../examples/shop/views.js'
import { protocol } from '../../src/base/protocol.js'
import { start } from '../command/support.js'
import { collect } from '../integration/transactions/support.js'
import { endOf } from '../support/child.js'
import { until } from '../support/conditions.js'
import { notRun } from '../support/not-run.js'
import { Reaper } from '../support/reaper.js'
import { checkBooks, prices, startingBalance, startingStock, users } from './support/books.js'
import { Customer, takeLock } from './support/shop-load.js'
import { releasedShop, ShopMachine, volumeBytes } from './support/shop-machine.js'

/** The longest time whose writes an archive may lack, according to continuous-backup.md. */
const archiveWindowMs = 10_000

describe('a bad year of the example shop', function () {
  this.timeout(30 * 60_000)
  const customers = users.map((user) => new Customer(user))
  const tokens: bigint[] = []
  const endOfYear = new AbortController()
  /** The members, and the machines that are not in use. */
  const machines: ShopMachine[] = []
  const spares: ShopMachine[] = []
  let directory: string
  let reaper: Reaper
  let oldShop: string
  /** The configuration that all members share. */
  let variables: NodeJS.ProcessEnv
  let client: Node
  let disconnect = async () => {}

  const archive = () => join(directory, 'archive')
  const seeds = () => machines.map(({ address }) => address)
  const members = () => machines.map(({ id, address }) => `${id}=${address}`).join()
  const onAll = (work: (machine: ShopMachine) => Promise<unknown>) => Promise.all(machines.map(work))
  const eventually = (condition: () => Promise<boolean>, what: string | (() => unknown)) =>
    until(condition, what, 240_000, 500)

  async function quorate(...words: string[]): Promise<void> {
    const { code, out, error } = await endOf(start(directory, ...words))
    expect(code, `quorate ${words.join(' ')}: ${out}${error}`).to.equal(0)
  }

  async function connect(): Promise<void> {
    const clients = await Promise.all([1, 2].map(() => openNode({ role: 'client', seeds: seeds(), transport: tcp() })))
    const end = new AbortController()
    const holders = clients.map((each) => takeLock(each, tokens, end.signal))
    client = clients[0]!
    disconnect = async () => {
      end.abort()
      await Promise.all([...holders, ...clients.map((each) => each.close())])
    }
  }

  const waitForStatus = (condition: (status: ClusterStatus) => boolean) =>
    eventually(
      async () => condition(await client.clusterStatus()),
      async () => {
        const { problems, warnings, groups, zones, moves, archive } = await client.clusterStatus()
        return { problems, warnings, groups, zones, moves, archive }
      },
    )

  /** The conditions of zones.md for surviving any zone, and of clusters.md for a completed change. */
  const waitUntilHealthy = () =>
    waitForStatus(
      ({ problems, zones, moves, groups }) =>
        problems.length + moves.length === 0 &&
        zones?.length === 3 &&
        zones.every(({ criticalFor }) => criticalFor.length === 0) &&
        groups.every(({ members, responding }) => responding?.toSorted().join() === members.toSorted().join()),
    )

  function waitForGrants(): Promise<void> {
    const goal = tokens.length + 4
    return until(() => tokens.length >= goal, 'grants of the lock')
  }

  const expectService = () =>
    Promise.all([waitForGrants(), ...customers.filter((each) => each.isOrdering).map((each) => each.progress())])

  async function audit(): Promise<void> {
    await expectService()
    await Promise.all(customers.map((customer) => customer.pause()))
    const { shipments } = openShop(client.kv)
    await eventually(async () => (await shipments.count()) === 0, 'all shipments')
    const orders = await checkBooks(client.kv)
    const acknowledged = customers.flatMap((customer) => [...customer.acknowledged.keys()])
    expect(orders.map(({ id }) => id).sort()).to.deep.equal(acknowledged.sort())
    expect(orders.filter(({ status }) => status !== 'shipped')).to.deep.equal([])
    expect(
      tokens.filter((token, at) => at > 0 && token <= tokens[at - 1]!),
      'tokens that did not rise',
    ).to.deep.equal([])
    for (const customer of customers) customer.isOrdering = true
    await expectService()
  }

  async function openTheOldShop(): Promise<void> {
    await onAll((machine) => machine.start({ QUORATE_BOOTSTRAP: members(), QUORATE_ARCHIVE: archive() }, oldShop))
    await onAll((machine) => machine.waitFor(() => machine.send('/spending'), 200))
    const post = async (path: string, body: object) =>
      expect(await machines[0]!.send(path, body)).to.include({ status: 200 })
    for (const [id, price] of Object.entries(prices)) await post('/products', { id, price, quantity: startingStock })
    for (const id of users) await post('/users', { id, name: id, email: `${id}@example.org`, balance: startingBalance })
    await connect()
    for (const customer of customers) {
      customer.isOrdering = true
      void customer.run(machines, endOfYear.signal)
    }
  }

  /** upgrading.md */
  async function upgrade(): Promise<void> {
    await quorate('backup', 'before-upgrade', '--seeds', seeds().join())
    variables = { QUORATE_BOOTSTRAP: members(), QUORATE_ARCHIVE: archive() }
    for (const machine of machines) {
      await quorate('safe-to-stop', machine.id, '--wait', '--seeds', seeds().join())
      expect(await machine.stop('SIGTERM')).to.equal(0)
      await machine.start(variables)
      await expectService()
    }
    await waitForStatus(({ protocolVersion }) => protocolVersion === protocol.latest)
    variables['QUORATE_CLUSTER_ID'] = client.status().clusterId!
    await waitUntilHealthy()
  }

  /** clusters.md. Each disk goes as soon as the previous machine is ready. */
  async function replaceEveryDisk(): Promise<void> {
    for (const machine of machines) {
      await machine.lose()
      await machine.start(variables)
    }
    await waitUntilHealthy()
  }

  /** zones.md. Machines in another zone take over. */
  async function loseAZone(): Promise<void> {
    const lost = machines.slice(4)
    await Promise.all(lost.map((machine) => machine.lose()))
    await audit()
    const successors = spares.splice(0, 2, ...lost)
    machines.splice(4, 2, ...successors)
    variables = { ...variables, QUORATE_BOOTSTRAP: undefined, QUORATE_SEEDS: seeds().join() }
    await Promise.all(successors.map((machine) => machine.start(variables)))
    for (const { id } of lost) await quorate('remove-node', id, '--seeds', seeds().join())
    await waitUntilHealthy()
  }

  /** disk-space.md. The disks first fall below the reserve, and then fill up completely. */
  async function fillTheDisks(): Promise<void> {
    await onAll((machine) => machine.fillDisk(0.25 * volumeBytes))
    await until(
      () => customers.every(({ lastFailure }) => /disk space/.test(lastFailure)),
      () => customers,
    )
    await waitForGrants()
    await onAll(async (machine) => expect(await machine.send('/orders?user=ada')).to.include({ status: 200 }))
    // The other program also takes the space that the members release.
    await eventually(async () => {
      await onAll((machine) => machine.fillDisk(0))
      const probes = await Promise.all(machines.map((machine) => machine.probe('/ready')))
      return probes.filter(({ text }) => text.includes('the disk is full')).length >= 3
    }, 'members that have stopped writing')
    await onAll((machine) => machine.freeDisk())
    await waitUntilHealthy()
  }

  /** Waits until the archive has every write that was acknowledged so far, and returns a time to restore them. */
  async function nextRestorePoint(): Promise<number> {
    const nowMs = Date.now()
    await waitForStatus(({ archive }) => (archive?.lastPointAtMs ?? 0) > nowMs + 1000)
    return Date.now()
  }

  /** old-copies.md */
  async function revertAMember(): Promise<void> {
    const { groups } = await client.clusterStatus()
    const machine = machines.find(({ id }) => id === groups[1]!.members[0])!
    const copy = join(directory, 'copy')
    await machine.copyDisk(copy)
    await audit()
    await machine.lose()
    await cp(copy, machine.location, { recursive: true })
    await machine.start(variables)
    expect((await machine.probe('/metrics')).text).to.match(/^quorate_replicas_rebuilt_total\S* [1-9]/m)
    await waitUntilHealthy()
  }

  /** continuous-backup.md. The customers are tenants that share a view, and the others go on ordering. */
  async function clearATenant(): Promise<void> {
    const tenant = customers[0]!
    const range = { prefix: [tenant.user] as [string] }
    const orders = ordersView(client.kv)
    await tenant.pause()
    await eventually(
      async () => (await collect(orders.values(range))).every(({ status }) => status === 'shipped'),
      'shipments',
    )
    const at = await nextRestorePoint()
    expect(await orders.clear(range)).to.equal(tenant.acknowledged.size)
    await nextRestorePoint()

    await restoreKeys(orders, { from: archive(), at }, range)
    // These orders are old, but their repair is new. Losing every machine within the archive's window would undo it.
    await nextRestorePoint()
  }

  /** backup-and-recovery.md */
  async function loseEveryMachine(): Promise<void> {
    const lostAtMs = Date.now()
    await onAll((machine) => machine.lose())
    await disconnect()
    await quorate('verify', archive())
    variables = { QUORATE_BOOTSTRAP: members(), QUORATE_ARCHIVE: archive() }
    const recent = customers.flatMap(({ acknowledged }) =>
      [...acknowledged].filter(([, atMs]) => atMs > lostAtMs - archiveWindowMs).map(([id]) => ({ acknowledged, id })),
    )
    await onAll((machine) =>
      machine.start(machine === machines[0] ? { ...variables, QUORATE_RESTORE: archive() } : variables),
    )
    await connect()
    const { indexes } = ordersView(client.kv)
    for (const { acknowledged, id } of recent) if ((await indexes.id.get(id)) === undefined) acknowledged.delete(id)
    await waitUntilHealthy()
    await nextRestorePoint()
  }

  before(async function () {
    reaper = new Reaper()
    directory = await mkdtemp(join(tmpdir(), 'quorate-bad-year-'))
    oldShop = await releasedShop(this)
    for (const id of ['a1', 'a2', 'b1', 'b2', 'c1', 'c2', 'd1', 'd2'])
      spares.push((await ShopMachine.create(id, directory, reaper)) ?? notRun(this, 'this process may not mount'))
    machines.push(...spares.splice(0, 6))
  })

  after(async () => {
    endOfYear.abort()
    await disconnect()
    await Promise.all([...machines, ...spares].map((machine) => machine.close()))
    await reaper.end()
    await rm(directory, { recursive: true })
  })

  it('accounts for every acknowledged order, and issues only rising fencing tokens', async () => {
    const steps = [
      openTheOldShop,
      upgrade,
      replaceEveryDisk,
      loseAZone,
      fillTheDisks,
      revertAMember,
      clearATenant,
      loseEveryMachine,
    ]
    for (const step of steps)
      try {
        await step()
        await audit()
      } catch (cause) {
        const logs = machines.map(({ id, log }) => `${id}: ${log.slice(-1500)}`)
        throw new Error([`${step.name} failed: ${cause}`, ...logs].join('\n'), { cause })
      }
  })
})
