/** IdentityLab starts members with default options in simulated time, on any disk and at any address. */
import { expect } from 'chai'
import { healthyNetwork, SimulatedNetwork } from '../../../sim/nodes/network.js'
import { generateNodePlan } from '../../../sim/nodes/plan.js'
import { Seams } from '../../../sim/nodes/seams.js'
import { SideMachine } from '../../../sim/nodes/side-machine.js'
import { SimulatedProcess, World } from '../../../sim/nodes/world.js'
import { recoverFromQuorumLoss } from '../../../src/cluster/recovery.js'
import { JobRunner } from '../../../src/mapreduce/runner.js'
import { loadForSimulation } from '../../../src/node/open-node.js'
import { notReadyReasons } from '../../../src/status/findings.js'
import { firstSeed } from '../../support/seed.js'

/** Like TCP on one host: a dial to a dead process is refused. */
const links = { ...healthyNetwork(generateNodePlan(1).network), inOrder: true, peerStates: true, crossesLives: false }

export class IdentityLab {
  readonly world = new World(firstSeed)
  readonly network = new SimulatedNetwork(this.world, links, () => {})
  readonly seams = new Seams()
  #machines = 0

  machine(id: string, address = id): SideMachine {
    return new SideMachine(this.network, `machine ${++this.#machines}`, id, address)
  }

  copyOf({ id, disk }: SideMachine, address = 'copy'): SideMachine {
    return this.machine(id, address).copy(disk)
  }

  /** Lets `b` and `c` join `a`, and stores the key `order`. */
  async grow(a = this.machine('a').start({ bootstrap: true })): Promise<[SideMachine, SideMachine, SideMachine]> {
    const join = (id: string) => this.machine(id).start({ seeds: ['a'] })
    const [b, c] = [join('b'), join('c')]
    await this.until(() => a.node?.status().groups.every(({ voters }) => voters.length === 3) === true)
    await this.call(a.node!.kv.put('order', 'paid'))
    await this.sleep(3000)
    return [a, b, c]
  }

  async recover(machine: SideMachine): Promise<void> {
    const runtime = new SimulatedProcess(this.world, 'operator', 1, 1)
    const openDatabase = machine.kill().disk.opener(runtime)
    await this.call(recoverFromQuorumLoss({ location: `/simulated/${machine.id}`, runtime, openDatabase }))
  }

  call<Result>(work: Promise<Result>): Promise<Result> {
    return this.world.settle(work, 60_000_000, 'a call')
  }

  sleep(durationMs: number): Promise<unknown> {
    return this.world.runFor(durationMs * 1000)
  }

  async until(condition: () => boolean, limitMs = 30_000): Promise<void> {
    for (let waitedMs = 0; !condition(); waitedMs += 10) {
      expect(waitedMs, `the wait for ${condition}`).to.be.below(limitMs)
      await this.sleep(10)
    }
  }

  /** Waits until the machines are ready at their current addresses, and have the key `order`. */
  async expectServing(machines: readonly SideMachine[], limitMs?: number): Promise<void> {
    const isServing = ({ node, error, id, address }: SideMachine) => {
      if (error !== null) throw error
      const listed = node?.cluster.nodes().find((each) => each.id === id)
      return listed?.address === address && notReadyReasons(node!.status()).length === 0
    }
    await this.until(() => machines.every(isServing), limitMs)
    for (const { node } of machines) expect(await this.call(node!.kv.get('order'))).to.not.equal(undefined)
  }

  async expectError(machine: SideMachine, code: string, limitMs?: number): Promise<void> {
    await this.until(() => machine.error !== null, limitMs)
    expect(machine.error!.code, machine.error!.message).to.equal(code)
  }

  /** Drops the frames between an address and others, until the returned function is called. */
  cut(address: string, ...others: string[]): () => void {
    for (const other of others) {
      this.network.silence(address, other)
      this.network.silence(other, address)
    }
    return () => this.network.heal()
  }
}

export function scenario(title: string, run: (lab: IdentityLab) => Promise<void>): void {
  it(title, async () => {
    await loadForSimulation()
    const lab = new IdentityLab()
    // Closing a job runner would use the real file system.
    lab.seams.replace(JobRunner, 'close', () => async () => {})
    // The simulator's wall clocks jump by years at a restart.
    lab.seams.replace(SimulatedProcess, 'wallClockMs', () => () => 1.7e12 + lab.world.nowUs / 1000)
    await run(lab).finally(() => lab.seams.remove())
  })
}
