/**
 * Rehearses a bad year of examples/shop: six members in three zones, with an archive, under load. Each step follows the
 * page of the manual that it names, with default options and public interfaces only.
 *
 * After each step, the store has exactly the acknowledged orders, all are shipped, the books balance, and every fencing
 * token was higher than the one before. The totals equal a count from scratch, and each customer's grouped jobs have
 * taken effect once and in order. Only the loss of all machines may lose orders: those of the archive's window.
 */
import { cp, mkdtemp, rm } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { expect } from 'chai'
import { type ClusterStatus, type Node, openNode, type Page, restoreKeys } from 'quorate'
import { tcp } from 'quorate/transport/tcp'
import { openShop } from '../../examples/shop/shop.js'
import { type Order, ordersView } from '../../examples/shop/views.js'
import { protocol } from '../../src/base/protocol.js'
import { main } from '../command/support.js'
import { collect } from '../integration/transactions/support.js'
import { endOf, spawnChild } from '../support/child.js'
import { until } from '../support/conditions.js'
import { notRun } from '../support/not-run.js'
import { Reaper } from '../support/reaper.js'
import { lastRelease } from '../support/released-build.js'
import { checkBooks, checkInvoices, prices, salesOf, startingBalance, startingStock, users } from './support/books.js'
import { Customer, takeLock } from './support/shop-load.js'
import { releasedPrograms, ShopMachine, volumeBytes } from './support/shop-machine.js'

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
  let released: { command: string; shop: string }
  /** The configuration that all members share. */
  let variables: NodeJS.ProcessEnv
  let client: Node
  /** The customer whose job group is paused, and the number of invoices that the customer had by then. */
  let paused: { at: number; invoices: number } | undefined
  let disconnect = async () => {}

  const archive = () => join(directory, 'archive')
  const seeds = () => machines.map(({ address }) => address)
  const members = () => machines.map(({ id, address }) => `${id}=${address}`).join()
  const onAll = (work: (machine: ShopMachine) => Promise<unknown>) => Promise.all(machines.map(work))
  const eventually = (condition: () => Promise<boolean>, what: string | (() => unknown)) =>
    until(condition, what, 240_000, 500)

  async function runCommand(command: string, ...words: string[]): Promise<string> {
    const options = { cwd: directory, env: { ...process.env, TMPDIR: directory } }
    const { code, out, error } = await endOf(spawnChild(process.execPath, [command, ...words], options))
    expect(code, `quorate ${words.join(' ')}: ${out}${error}`).to.equal(0)
    return out
  }

  const quorate = (...words: string[]) => runCommand(main, ...words)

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

  /** Stops the orders, and waits until none of them will change any more. */
  async function pauseOrders(): Promise<void> {
    await Promise.all(customers.map((customer) => customer.pause()))
    const { shipments } = openShop(client.kv)
    await eventually(async () => (await shipments.count()) === 0, 'all shipments')
  }

  /** totals.md. Each process has its own reader, so all are asked. */
  async function auditTotals(orders: Order[]): Promise<void> {
    for (const machine of machines.filter(({ isRunning }) => isRunning)) {
      const { text } = await machine.firstResponse('/sales')
      expect(JSON.parse(text), `the totals on ${machine.id}`).to.deep.equal(salesOf(orders))
    }
  }

  /**
   * job-groups.md. Workers that keep up have no jobs to reorder, so the groups take turns at being paused from one audit
   * to the next. Each step thus meets both running jobs and a backlog.
   */
  async function auditInvoices(orders: Order[]): Promise<void> {
    const { billing, invoices } = openShop(client.kv)
    const countInvoices = (at: number) => invoices.count({ prefix: [users[at]!] })
    if (paused !== undefined) {
      expect(await countInvoices(paused.at), 'the invoices of the paused group').to.equal(paused.invoices)
      await billing.configure({ group: users[paused.at]!, paused: false })
    }
    await eventually(
      async () => (await billing.count()) === 0,
      () => billing.counts(),
    )
    const byId = new Map(orders.map((order) => [order.id, order]))
    for (const { user, acknowledged } of customers)
      await checkInvoices(
        client.kv,
        user,
        [...acknowledged.keys()].map((id) => byId.get(id)!),
      )
    const at = ((paused?.at ?? 0) + 1) % users.length
    await billing.configure({ group: users[at]!, paused: true })
    paused = { at, invoices: await countInvoices(at) }
  }

  async function audit(): Promise<void> {
    await expectService()
    await pauseOrders()
    const orders = await checkBooks(client.kv)
    const acknowledged = customers.flatMap((customer) => [...customer.acknowledged.keys()])
    expect(orders.map(({ id }) => id).sort()).to.deep.equal(acknowledged.sort())
    expect(orders.filter(({ status }) => status !== 'shipped')).to.deep.equal([])
    expect(
      tokens.filter((token, at) => at > 0 && token <= tokens[at - 1]!),
      'tokens that did not rise',
    ).to.deep.equal([])
    await auditTotals(orders)
    await auditInvoices(orders)
    for (const customer of customers) customer.isOrdering = true
    await expectService()
  }

  async function openTheOldShop(): Promise<void> {
    await onAll((machine) => machine.start({ QUORATE_BOOTSTRAP: members(), QUORATE_ARCHIVE: archive() }, released.shop))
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

  /** upgrading.md. */
  async function upgrade(): Promise<void> {
    const ids = machines.map(({ id }) => id).join(', ')
    expect(await quorate('status', '--seeds', seeds().join())).to.include(`release ${lastRelease}: ${ids}\n`)
    expect(await runCommand(released.command, 'status', '--seeds', seeds().join())).to.include(
      `protocol version ${protocol.oldest}\n`,
    )
    await runCommand(released.command, 'backup', 'before-upgrade', '--seeds', seeds().join())
    variables = { QUORATE_BOOTSTRAP: members(), QUORATE_ARCHIVE: archive() }
    for (const machine of machines) {
      await quorate('safe-to-stop', machine.id, '--wait', '--seeds', seeds().join())
      expect(await machine.stop('SIGTERM')).to.equal(0)
      await machine.start(variables)
      await expectService()
      if (machine !== machines[2]) continue
      await audit()
      expect(await openShop(client.kv).invoices.count(), 'invoices while both releases run').to.be.above(0)
    }
    await waitForStatus(({ protocolVersion }) => protocolVersion === protocol.latest)
    await waitUntilHealthy()
  }

  /**
   * identity.md. The first initial member is the one that decides on a new cluster, and no `clusterId` forbids that yet.
   * It must join again instead, and its very first response must have the data.
   */
  async function bootWithoutAVolume(): Promise<void> {
    const first = machines[0]!
    const { user, acknowledged } = customers[0]!
    await first.unmount()
    const known = [...acknowledged.keys()]
    first.boot()
    const { status, text } = await first.firstResponse(`/orders?user=${user}&limit=1000`)
    expect(status, text).to.equal(200)
    const { entries } = JSON.parse(text) as Page<{ value: Order }>
    expect(entries.map(({ value }) => value.id)).to.include.members(known)
    await waitUntilHealthy()
    await audit()

    // The volume is mounted late. Its directory has been replaced, so the member has to join once more.
    await first.remount()
    first.boot()
    await first.refusal(/code: 'REMOVED'/)
    await first.lose()
    await first.start(variables)
    await waitUntilHealthy()
  }

  /**
   * identity.md. No member is left that knows the cluster, and no `clusterId` is set, so only the archive shows that
   * this is not a first start. With their volumes, the members then go on where they were killed.
   */
  async function bootWithoutAnyVolume(): Promise<void> {
    const { clusterId } = client.status()
    await onAll((machine) => machine.unmount())
    for (const machine of machines) machine.boot()
    await onAll((machine) => machine.refusal(/holds no data, but its archive .* has the data of another store/))

    await onAll((machine) => machine.remount())
    await onAll((machine) => machine.start(variables))
    await waitUntilHealthy()
    variables['QUORATE_CLUSTER_ID'] = clusterId!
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
    // The restore undoes the clear, so totals that missed both would be right again afterwards.
    await pauseOrders()
    await auditTotals(await collect(orders.values()))
    for (const customer of customers.slice(1)) customer.isOrdering = true
    await nextRestorePoint()

    await restoreKeys(orders, { from: archive(), at }, range)
  }

  /** backup-and-recovery.md. The supervisors are faster than the operator, and first start the members as they were. */
  async function loseEveryMachine(): Promise<void> {
    // The window is to have only orders: neither the tenant's repair, nor the last audit's pause of a job group.
    await nextRestorePoint()
    await expectService()
    const lostAtMs = Date.now()
    await onAll((machine) => machine.lose())
    for (const machine of machines) machine.boot()
    await onAll((machine) => machine.refusal(/code: 'TIMEOUT'/))
    await onAll((machine) => machine.stop('SIGKILL'))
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
    released = await releasedPrograms(this)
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

  it('accounts for every acknowledged order in books, totals and invoices, and issues only rising fencing tokens', async () => {
    const steps = [
      openTheOldShop,
      upgrade,
      bootWithoutAVolume,
      bootWithoutAnyVolume,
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
