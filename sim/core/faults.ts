/**
 * The fault injector of the core simulator. It starts faults of the kinds listed in the plan at random times, and ends
 * each after a random duration. Faults can overlap.
 *
 * Invariants:
 * 1. When a fault ends, it undoes only its own effects.
 * 2. The injector does nothing after `stop`.
 */
import type { MemberId } from '../../src/base/node-id.js'
import type { Message } from '../../src/raft/types.js'
import type { SeededRandom } from '../../src/testing/seeded-random.js'
import type { EventQueue } from './event-queue.js'
import type { SimulatedNetwork } from './network.js'
import type { FaultKind, SimulationPlan } from './plan.js'
import type { SimulatedReplica } from './replica.js'

export interface FaultEnvironment {
  readonly queue: EventQueue
  readonly plan: SimulationPlan
  readonly replicas: readonly SimulatedReplica[]
  readonly network: SimulatedNetwork
  stream(name: string): SeededRandom
  count(fault: string): void
  trace(id: MemberId, event: string, a: number, b: number, detail: () => string): void
}

const messageTypes: readonly Message['type'][] = [
  'pre-vote-request',
  'pre-vote-reply',
  'vote-request',
  'vote-reply',
  'append-request',
  'append-reply',
  'heartbeat',
  'heartbeat-reply',
  'snapshot-offer',
  'timeout-now',
]

export class FaultInjector {
  readonly #environment: FaultEnvironment
  readonly #random: SeededRandom
  readonly #hints: SeededRandom
  #stopped = false

  constructor(environment: FaultEnvironment) {
    this.#environment = environment
    this.#random = environment.stream('faults')
    this.#hints = environment.stream('hints')
    for (const replica of environment.replicas) {
      replica.onCrashedItself = () => this.#restartLater(replica)
    }
    if (environment.plan.faults.length > 0) this.#next()
  }

  /** Stops starting and ending faults. The healing phase undoes those that are still active. */
  stop(): void {
    this.#stopped = true
  }

  #next(): void {
    const { plan, queue } = this.#environment
    if (plan.faultEveryUs === Number.POSITIVE_INFINITY) return
    queue.schedule(1 + this.#random.exponential(plan.faultEveryUs), () => {
      if (this.#stopped) return
      this.#inject(this.#random.pick(plan.faults))
      this.#next()
    })
  }

  #randomDurationUs(): number {
    return 1 + this.#random.exponential(this.#environment.plan.faultLastsUs)
  }

  #after(delayUs: number, task: () => void): void {
    this.#environment.queue.schedule(delayUs, () => {
      if (!this.#stopped) task()
    })
  }

  #randomReplica(): SimulatedReplica {
    return this.#random.pick(this.#environment.replicas)
  }

  /** Returns the replica that claims to lead the highest term, or a random replica if there is none. */
  #leader(): SimulatedReplica {
    let found: SimulatedReplica | undefined
    for (const replica of this.#environment.replicas) {
      if (replica.core?.role === 'leader' && (found?.core == null || replica.core.term > found.core.term))
        found = replica
    }
    return found ?? this.#randomReplica()
  }

  #crash(replica: SimulatedReplica, crashInRecovery: boolean): void {
    if (!replica.up) return
    replica.crash()
    if (this.#hints.chance(0.5)) this.#reportDown(replica)
    this.#restartLater(replica, crashInRecovery)
  }

  #restartLater(replica: SimulatedReplica, crashInRecovery = false): void {
    if (this.#stopped) {
      // The disk's failure was injected before `stop`, but took effect only now.
      replica.start()
      return
    }
    this.#after(this.#randomDurationUs(), () => {
      if (replica.up) return
      replica.start()
      if (!crashInRecovery) return
      this.#after(this.#random.integer(0, 19_999), () => {
        if (replica.up) this.#environment.count('crash-in-recovery')
        this.#crash(replica, this.#random.chance(0.7))
      })
    })
  }

  #pause(replica: SimulatedReplica): void {
    if (!replica.up || replica.paused) return
    replica.pause()
    const { incarnation } = replica
    const stale = this.#random.chance(0.5)
    this.#after(this.#randomDurationUs(), () => {
      if (replica.incarnation === incarnation && replica.paused) replica.resume(stale)
    })
  }

  /** Temporarily disconnects every link that matches the predicate. */
  #disconnectWhere(predicate: (from: number, to: number) => boolean, durationUs = this.#randomDurationUs()): void {
    const { replicas, network } = this.#environment
    const heals: (() => void)[] = []
    replicas.forEach((from, fromPosition) => {
      replicas.forEach((to, toPosition) => {
        if (from !== to && predicate(fromPosition, toPosition)) heals.push(network.disconnect(from.id, to.id))
      })
    })
    if (this.#random.chance(0.3)) this.#sendUnreachableHints()
    this.#after(durationUs, () => {
      for (const heal of heals) heal()
    })
  }

  #slowClock(replica: SimulatedReplica, durationUs: number): void {
    const rate = replica.clockRate
    if (rate < 0.25) return
    replica.clockRate = rate * this.#random.pick([0.001, 0.1, 0.3])
    this.#after(durationUs, () => {
      replica.clockRate = rate
    })
  }

  #sendUnreachableHints(): void {
    const replica = this.#randomReplica()
    for (const peer of this.#environment.replicas) {
      if (peer !== replica && !replica.paused && this.#random.chance(0.5))
        replica.unreachable(peer.id, this.#hints.chance(0.5))
    }
  }

  /** Tells most other replicas, each at its own time, that this one's process is down. It need not be true. */
  #reportDown(peer: SimulatedReplica): void {
    const { replicas, plan } = this.#environment
    for (const replica of replicas) {
      if (replica === peer || this.#hints.chance(0.1)) continue
      this.#after(1 + this.#hints.exponential(plan.network.delayMinUs + 2 * plan.network.delayMeanUs), () => {
        if (!replica.paused) replica.unreachable(peer.id, true)
      })
    }
  }

  #inject(kind: FaultKind): void {
    const environment = this.#environment
    const { replicas, network, queue, plan } = environment
    const random = this.#random
    const size = replicas.length
    environment.count(kind)
    environment.trace('-', 'fault', 0, 0, () => kind)
    switch (kind) {
      case 'crash':
        this.#crash(this.#randomReplica(), false)
        return
      case 'crash-leader':
        this.#crash(this.#leader(), false)
        return
      case 'crash-many':
        for (const replica of random.shuffle(replicas).slice(0, random.integer(1, size))) this.#crash(replica, false)
        return
      case 'crash-all':
        for (const replica of replicas) this.#crash(replica, false)
        return
      case 'crash-in-recovery':
        this.#crash(this.#randomReplica(), true)
        return
      case 'pause':
        this.#pause(this.#randomReplica())
        return
      case 'pause-leader':
        this.#pause(this.#leader())
        return
      case 'split': {
        const side = replicas.map(() => random.chance(0.5))
        this.#disconnectWhere((from, to) => side[from] !== side[to])
        return
      }
      case 'isolate':
      case 'isolate-leader': {
        const isolated = replicas.indexOf(kind === 'isolate' ? this.#randomReplica() : this.#leader())
        this.#disconnectWhere((from, to) => from === isolated || to === isolated)
        return
      }
      case 'one-way': {
        const disconnected = replicas.map(() => replicas.map(() => random.chance(0.3)))
        this.#disconnectWhere((from, to) => disconnected[from]?.[to] === true)
        return
      }
      case 'leader-deaf': {
        const deaf = replicas.indexOf(this.#leader())
        this.#disconnectWhere((_from, to) => to === deaf)
        return
      }
      case 'leader-mute': {
        const mute = replicas.indexOf(this.#leader())
        this.#disconnectWhere((from) => from === mute)
        return
      }
      case 'bridge': {
        // The cluster splits into two halves, and only one replica can reach both.
        const bridge = replicas.indexOf(this.#randomReplica())
        const side = replicas.map(() => random.chance(0.5))
        this.#disconnectWhere((from, to) => from !== bridge && to !== bridge && side[from] !== side[to])
        return
      }
      case 'ring': {
        // Every replica can reach a majority, but no two replicas reach the same one.
        const order = random.shuffle(replicas.map((_, position) => position))
        const reach = Math.ceil((Math.floor(size / 2) + 1 - 1) / 2)
        this.#disconnectWhere((from, to) => {
          const distance = Math.abs((order[from] as number) - (order[to] as number))
          return Math.min(distance, size - distance) > reach
        })
        return
      }
      case 'flapping': {
        if (size === 1) return
        const from = this.#randomReplica()
        const to = random.pick(replicas.filter((replica) => replica !== from))
        this.#flap(from.id, to.id, random.integer(3, 20), random.chance(0.5))
        return
      }
      case 'hold': {
        const untilUs = queue.nowUs + this.#randomDurationUs()
        for (const from of replicas)
          for (const to of replicas) if (from !== to && random.chance(0.3)) network.hold(from.id, to.id, untilUs)
        return
      }
      case 'filter': {
        const type = random.pick(messageTypes)
        const heals: (() => void)[] = []
        for (const from of replicas)
          for (const to of replicas)
            if (from !== to && random.chance(0.7)) heals.push(network.filter(from.id, to.id, type))
        this.#after(this.#randomDurationUs(), () => {
          for (const heal of heals) heal()
        })
        return
      }
      case 'slow-disk': {
        const { disk } = this.#randomReplica()
        disk.slowFactor = random.pick([10, 100])
        this.#after(this.#randomDurationUs(), () => {
          disk.slowFactor = 1
        })
        return
      }
      case 'hung-disk': {
        const { disk } = random.chance(0.5) ? this.#leader() : this.#randomReplica()
        disk.hangUntilUs = queue.nowUs + this.#randomDurationUs() * 2
        return
      }
      case 'failing-disk':
        this.#randomReplica().disk.failNext = true
        return
      case 'slow-clock':
        this.#slowClock(this.#randomReplica(), this.#randomDurationUs())
        return
      case 'leader-left-behind': {
        // The leader's clock almost stops, so it stays leader while the others elect a successor. This is the only way
        // to have two leaders for a long time.
        const leader = this.#leader()
        const position = replicas.indexOf(leader)
        const durationUs = plan.host.limits.electionTimeoutMs * 3000 + this.#randomDurationUs()
        const blocksInbound = random.chance(0.7)
        this.#slowClock(leader, durationUs)
        this.#disconnectWhere((from, to) => from === position || (to === position && blocksInbound), durationUs)
        return
      }
      case 'late-answers': {
        // The leader keeps receiving replies to messages that it sent before the partition. It must date them by the
        // time at which it sent those messages.
        const leader = this.#leader()
        const position = replicas.indexOf(leader)
        const electionTimeoutUs = plan.host.limits.electionTimeoutMs * 1000
        for (const peer of replicas) {
          if (peer === leader) continue
          const untilUs = queue.nowUs + Math.floor(electionTimeoutUs * (0.7 + random.next()))
          for (const type of ['heartbeat-reply', 'append-reply'] as const)
            network.delay(peer.id, leader.id, type, untilUs)
        }
        const durationUs = Math.floor(electionTimeoutUs * (2 + random.next()))
        this.#after(random.integer(0, Math.floor(electionTimeoutUs / 3)), () =>
          this.#disconnectWhere((from) => from === position, durationUs),
        )
        return
      }
      case 'restart-voters': {
        // Followers that have just replied to the leader restart, and then receive a vote request from a replica that
        // is partitioned from the leader.
        const leader = this.#leader()
        const position = replicas.indexOf(leader)
        const others = random.shuffle(replicas.filter((replica) => replica !== leader))
        const deaf = others.pop()
        if (deaf === undefined) return
        const electionTimeoutUs = plan.host.limits.electionTimeoutMs * 1000
        const deafPosition = replicas.indexOf(deaf)
        const firstUs = Math.floor(electionTimeoutUs * (1 + random.next()))
        this.#disconnectWhere(
          (from, to) => (from === position && to === deafPosition) || (from === deafPosition && to === position),
          firstUs * 3,
        )
        this.#after(firstUs, () => {
          for (const replica of others) {
            if (!replica.up) continue
            replica.crash()
            replica.start()
          }
          this.#disconnectWhere((from, to) => from === position || to === position, electionTimeoutUs)
        })
        return
      }
      case 'unasked-snapshot':
        // Models a requested snapshot that arrives late, when the log may already cover its index and more.
        this.#randomReplica().fetchSnapshotFrom(this.#randomReplica(), 0)
        return
      case 'false-death': {
        // The leader goes on serving reads under its lease, while the others are told that it has died.
        const leader = this.#leader()
        const position = replicas.indexOf(leader)
        this.#disconnectWhere((from, to) => from === position || to === position)
        this.#reportDown(leader)
        return
      }
      case 'hint':
        this.#sendUnreachableHints()
        return
      default: {
        const never: never = kind
        throw new Error(`Unknown fault ${String(never)}`)
      }
    }
  }

  #flap(from: MemberId, to: MemberId, times: number, bothWays: boolean): void {
    const { network, plan } = this.#environment
    const heals = [network.disconnect(from, to)]
    if (bothWays) heals.push(network.disconnect(to, from))
    const pauseUs = 1 + this.#random.exponential(plan.host.limits.electionTimeoutMs * 300)
    this.#after(pauseUs, () => {
      for (const heal of heals) heal()
      if (times > 0) this.#after(pauseUs, () => this.#flap(from, to, times - 1, bothWays))
    })
  }
}
