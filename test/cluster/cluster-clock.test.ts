/** Tests the store's time on whole members with default options, in simulated time, with clocks that the test sets. */
import { expect } from 'chai'
import type { SideMachine } from '../../sim/nodes/side-machine.js'
import { SimulatedProcess } from '../../sim/nodes/world.js'
import { Queue } from '../../src/queue/index.js'
import { Messenger } from '../../src/transport/rpc/messenger.js'
import { failureOf } from '../support/conditions.js'
import { type IdentityLab, scenario } from './identity/identity-lab.js'

const hourMs = 3_600_000

/** Members with the ids of `errorsMs`, whose clocks are ahead of the true time by these amounts. */
class Members {
  readonly machines: Record<string, SideMachine> = {}

  constructor(
    readonly lab: IdentityLab,
    readonly errorsMs: Record<string, number>,
  ) {
    for (const id of Object.keys(errorsMs)) this.machines[id] = lab.machine(id)
    const clockOf = (process: SimulatedProcess) => {
      const machine = Object.values(this.machines).find((each) => each.process === process)
      return this.trueMs + (errorsMs[machine?.id ?? ''] ?? 0)
    }
    lab.seams.replace(SimulatedProcess, 'wallClockMs', () => {
      return function () {
        return clockOf(this)
      }
    })
  }

  get trueMs(): number {
    return Math.floor(1.7e12 + this.lab.world.nowUs / 1000)
  }

  node(id: string) {
    return this.machines[id]!.node!
  }

  async open(...ids: string[]): Promise<void> {
    const nodes = Object.keys(this.machines).map((id) => ({ id, address: id }))
    for (const id of ids) this.machines[id]!.start({ bootstrap: { nodes, groups: 1, shards: 4 } })
    await this.lab.until(() => ids.every((id) => this.node(id) !== null))
  }

  async start(...ids: string[]): Promise<void> {
    await this.open(...ids)
    await this.lab.call(Promise.all(ids.map((id) => this.node(id).ready())))
  }

  stop(...ids: string[]): void {
    for (const id of ids) this.machines[id]!.kill()
  }

  /** Expects that each running member's `now()` is ahead of the true time by this much. */
  expectAhead(expectedMs: number | Record<string, number>): void {
    for (const { id, node } of Object.values(this.machines).filter(({ node }) => node !== null))
      expect(node!.now() - this.trueMs, id).to.be.closeTo(
        typeof expectedMs === 'number' ? expectedMs : expectedMs[id]!,
        50,
      )
  }
}

async function started(lab: IdentityLab, errorsMs: Record<string, number>): Promise<Members> {
  const members = new Members(lab, errorsMs)
  await members.start(...Object.keys(errorsMs))
  return members
}

describe("the store's time", () => {
  for (const [title, errorsMs, expectedMs] of [
    ['ignores one of three clocks that is ahead', { a: 0, b: 0, c: 9 * hourMs }, 0],
    ['ignores one of three clocks that is behind', { a: -9 * hourMs, b: 0, c: 0 }, 0],
    ['is the middle one of three different clocks', { a: 5000, b: -hourMs, c: hourMs }, 5000],
    ['is the earlier of the two middle clocks of four', { a: 0, b: 5000, c: hourMs, d: -hourMs }, 0],
    ['ignores two of five clocks', { a: hourMs, b: hourMs, c: 0, d: 0, e: 0 }, 0],
    ["is each member's own clock in a cluster of two", { a: 0, b: hourMs }, { a: 0, b: hourMs }],
    ["is a member's own clock if that nearly agrees", { a: 0, b: 0, c: 200 }, { a: 0, b: 0, c: 200 }],
  ] as const)
    scenario(title, async (lab) => {
      const members = await started(lab, errorsMs)
      members.expectAhead(expectedMs)
    })

  scenario('does not jump with a clock, which the status names until it is corrected', async (lab) => {
    const members = await started(lab, { a: 0, b: 0, c: 0 })
    const warning = "c: the clock is 3600 s behind the store's time"
    for (const errorMs of [-hourMs, 0]) {
      members.errorsMs.c = errorMs
      members.expectAhead(0)
      await lab.sleep(10_000)
      members.expectAhead(0)
      expect(members.node('c').status().clockOffsetMs).to.equal(errorMs)
      const { warnings = [] } = await lab.call(members.node('a').clusterStatus())
      expect(warnings.map((text) => text.split(',')[0])).to.deep.equal(errorMs === 0 ? [] : [warning])
    }
  })

  scenario('follows a majority of the clocks, and repeats no occurrence when it goes back', async (lab) => {
    const members = await started(lab, { a: 0, b: 0, c: 0 })
    const times: number[] = []
    const queues = ['a', 'b', 'c'].map((id) => new Queue(members.node(id).kv, 'ticks'))
    await lab.call(queues[0]!.schedule('tick', { cron: '* * * * * *', data: '', group: 'ticks', missed: 'all' }))
    for (const queue of queues) queue.work(({ occurrence }) => void times.push(occurrence!.atMs))
    for (const errorMs of [5000, -5000]) {
      Object.assign(members.errorsMs, { a: errorMs, b: errorMs })
      await lab.sleep(12_000)
      members.expectAhead(errorMs)
    }
    await lab.sleep(10_000)
    expect(times.length).to.be.within(28, 30)
    expect(times).to.deep.equal(times.map((_, at) => times[0]! + 1000 * at))
  })

  scenario('catches up after the machine was suspended, before a job gets its due time', async (lab) => {
    const members = await started(lab, { a: 0, b: 0, c: 0 })
    // For each process, an hour passes without its monotonic clock.
    Object.assign(members.errorsMs, { a: hourMs, b: hourMs, c: hourMs })
    const queue = new Queue(members.node('a').kv, 'work')
    const id = await lab.call(queue.add('', { id: 'late', delayMs: 60_000 }))
    members.expectAhead(hourMs)
    expect(await lab.call(queue.get(id))).to.include({ state: 'delayed' })
  })

  scenario('stays right while one member is down, even if the others restart in turn', async (lab) => {
    const members = await started(lab, { a: 0, b: 0, c: hourMs })
    members.stop('a')
    await lab.sleep(30_000)
    members.expectAhead(0)
    for (const id of ['c', 'b']) {
      members.stop(id)
      await members.start(id)
      members.expectAhead(0)
    }
    members.errorsMs.c = 2 * hourMs
    await lab.sleep(30_000)
    members.expectAhead(0)
  })

  scenario('is each own clock while two differing ones are all that a cluster has had', async (lab) => {
    const members = await started(lab, { a: 0, b: 0, c: hourMs })
    members.stop('a', 'b', 'c')
    await members.start('b', 'c')
    members.expectAhead({ b: 0, c: hourMs })
    await members.start('a')
    await lab.sleep(10_000)
    members.expectAhead(0)
  })

  scenario('is the median of three clocks if two of five members stay away', async (lab) => {
    const members = await started(lab, { a: 0, b: 0, c: hourMs, d: 0, e: 0 })
    members.stop('a', 'b', 'c', 'd', 'e')
    await members.start('a', 'b', 'c')
    members.expectAhead(0)
  })

  scenario('begins when a third member joins, and ends when one leaves', async (lab) => {
    const members = new Members(lab, { a: hourMs, b: 0, c: 0 })
    const { a, b, c } = members.machines
    a!.start({ bootstrap: true })
    for (const machine of [b!, c!]) machine.start({ seeds: ['a'] })
    await lab.until(() => a!.node?.status().groups.every(({ voters }) => voters.length === 3) === true)
    await lab.sleep(3000)
    members.expectAhead(0)
    await lab.call(members.node('b').cluster.remove('c'))
    members.stop('c')
    await lab.sleep(3000)
    members.expectAhead({ a: hourMs, b: 0 })
  })

  scenario('is awaited by the workers and the due times of a member that starts before the others', async (lab) => {
    const members = await started(lab, { a: 0, b: 0, c: 9 * hourMs })
    const queueOf = (id: string) => new Queue<{ name: string }>(members.node(id).kv, 'work')
    await lab.call(queueOf('a').add({ name: 'early' }, { id: 'early', delayMs: hourMs }))
    await lab.call(queueOf('a').add({ name: 'moved' }, { id: 'moved', delayMs: hourMs }))
    await lab.call(queueOf('a').schedule('daily', { cron: '0 0 * * *', data: { name: 'daily' } }))
    members.stop('a', 'b', 'c')
    await members.open('c')
    const [queue, runs, data] = [queueOf('c'), [] as string[], { name: 'added' }]
    queue.work((job) => void runs.push(job.data.name))
    expect(await lab.call(failureOf(queue.add(data, { delayMs: 1, timeoutMs: 100 })))).to.include({ code: 'TIMEOUT' })
    const calls = Promise.all([
      queue.add(data, { delayMs: 5000 }),
      queue.operations({ name: 'batched' }, { delayMs: 5000 }).then((add) => members.node('c').kv.batch(add)),
      queue.reschedule('moved', { delayMs: 5000 }),
      queue.schedule('often', { cron: '*/10 * * * * *', data: { name: 'often' } }),
    ])
    data.name = 'changed'
    // Two members serve, but their clocks differ.
    await members.open('b')
    await lab.sleep(2500)
    await members.start('a')
    await lab.call(calls)
    await lab.sleep(11_000)
    expect([...new Set(runs)]).to.have.members(['added', 'batched', 'moved', 'often'])
  })

  scenario('costs an idle member one request in three seconds', async (lab) => {
    await started(lab, { a: 0, b: 0, c: 0, d: 0, e: 0, f: 0, g: hourMs })
    await lab.sleep(10_000)
    let requests = 0
    lab.seams.replace(Messenger, 'request', (request) => {
      return function (to, method, ...rest) {
        if (method === 'clock' && this.nodeId === 'g') requests++
        return request.call(this, to, method, ...rest)
      }
    })
    await lab.sleep(42_000)
    expect(requests).to.be.within(6, 42 / 3)
  })
})
