/**
 * Injects the faults of a plan. Each fault starts at its planned time and is undone after its duration. Faults can
 * overlap.
 *
 * Invariants:
 * 1. When a fault ends, it undoes only its own effects.
 * 2. No fault starts or ends after `stop`. The healing phase undoes those that are still active.
 * 3. No fault starts or ends between `freeze` and `thaw`, except that a clogged link clears.
 */
import { RefusedError } from '../../src/base/errors.js'
import type { Replica } from '../../src/engine/replica.js'
import { metaGroup } from '../../src/protocol/entries/command.js'
import { shardOf } from '../../src/protocol/keys/sharding.js'
import type { ClusterMap } from '../../src/shard/map/cluster-map.js'
import type { NodeInvariants } from './checks/checker.js'
import type { StateDamage } from './checks/state-damage.js'
import { damageLog, downgradeLog } from './disk/stored-log.js'
import { alteredRecords, flippedRecord, isMigrated } from './disk/stored-state.js'
import { LinkFaults, type LinkFaultTargets } from './link-faults.js'
import { toOldState, withStaleCopies } from './old-state.js'
import { isLinkFault, type PlannedFault } from './planned-events.js'
import type { SimulatedNode } from './simulated-node.js'
import type { World } from './world.js'

export interface FaultTargets extends LinkFaultTargets {
  readonly world: World
  readonly checker: NodeInvariants
  readonly damage: StateDamage
  /** Returns the latest committed cluster map. */
  map(): ClusterMap
  /** Returns the replicas of a node's current incarnation. */
  replicas(node: SimulatedNode): readonly Replica[]
}

const membershipChangeTimeoutUs = 5_000_000
/** How often a fault polls for the flush of the key that it will alter. */
const flushPollUs = 50_000
/** This is longer than any freeze. */
const frozenHangUs = 3_600_000_000

export class NodeFaults {
  readonly #targets: FaultTargets
  readonly #links: LinkFaults
  /** The state that each disk had at its last downgrade. */
  readonly #downgradedStates = new Map<SimulatedNode['disk'], ReadonlyMap<string, Uint8Array>>()
  #stopped = false
  /** The tasks that have become due since `freeze`, or null if the faults are not frozen. */
  #postponed: (() => void)[] | null = null
  /** Until this time, a membership change may be in progress that is not visible yet. */
  #quietUntilUs = 0

  constructor(targets: FaultTargets, faults: readonly PlannedFault[]) {
    this.#targets = targets
    this.#links = new LinkFaults(targets, (delayUs, task) => this.#after(delayUs, task))
    const { world } = targets
    for (const fault of faults) world.schedule(fault.atUs, () => this.inflict(fault))
  }

  stop(): void {
    this.#stopped = true
  }

  /** Keeps the active faults as they are, and cancels those that wait for a node's next operations. */
  freeze(): void {
    const { nodes, world } = this.#targets
    this.#postponed = []
    for (const node of nodes) {
      node.operationsLeft = Number.POSITIVE_INFINITY
      node.disk.failNext = null
      if (node.disk.hangUntilUs > world.nowUs) node.disk.hangUntilUs = world.nowUs + frozenHangUs
    }
  }

  /** Ends the faults of the disks, and the others whose time has passed. */
  thaw(): void {
    const tasks = this.#postponed ?? []
    this.#postponed = null
    for (const { disk } of this.#targets.nodes) disk.clearFaults()
    for (const task of tasks) task()
  }

  #after(delayUs: number, task: () => void): void {
    this.#targets.world.schedule(delayUs, () => {
      if (this.#postponed !== null) this.#postponed.push(task)
      else if (!this.#stopped) task()
    })
  }

  #restartAfter(node: SimulatedNode, delayUs: number): void {
    this.#after(delayUs, () => node.start())
  }

  /** Returns the node that a fault names, or else the current leader of the fault's group. */
  targetOf({ node, group }: Pick<PlannedFault, 'node' | 'group'>): SimulatedNode {
    const { members } = this.#targets
    if (node >= 0) return members[node % members.length]!
    let found: SimulatedNode | undefined
    let highestTerm = -1
    for (const member of members) {
      for (const status of member.node?.status().groups ?? []) {
        if (status.group !== group || status.role !== 'leader' || status.term <= highestTerm) continue
        highestTerm = status.term
        found = member
      }
    }
    return found ?? members[group % members.length]!
  }

  /** Temporarily disconnects every link that matches the predicate. */
  #disconnectWhere(durationUs: number, predicate: (from: SimulatedNode, to: SimulatedNode) => boolean): void {
    const { nodes, network } = this.#targets
    const heals: (() => void)[] = []
    for (const from of nodes)
      for (const to of nodes)
        if (from !== to && predicate(from, to)) heals.push(network.disconnect(from.address, to.address))
    this.#after(durationUs, () => {
      for (const heal of heals) heal()
    })
  }

  /** Starts a fault now. `victim` overrides the node that the fault names. */
  inflict(fault: PlannedFault, victim?: SimulatedNode): void {
    if (this.#stopped || this.#postponed !== null) return
    const { kind, durationUs, amount } = fault
    const { members, network, nodes, count, trace } = this.#targets
    const target = victim ?? this.targetOf(fault)
    const sideOf = (node: SimulatedNode): boolean => ((amount >>> (node.number % 31)) & 1) === 1
    count(kind)
    trace('-', 'fault', `${kind} ${target.name} for ${(durationUs / 1e6).toFixed(3)} s`)
    // Restart a node that stops by itself because its disk failed.
    target.onEnded = () => this.#after(durationUs, () => this.#restart(target))
    if (isLinkFault(kind)) return this.#links.inflict(kind, target, fault)
    switch (kind) {
      case 'kill':
      case 'power-loss':
        target.crash(kind === 'power-loss')
        this.#restartAfter(target, durationUs)
        return
      case 'power-loss-all':
        for (const member of members) {
          member.crash(true)
          this.#restartAfter(member, durationUs)
        }
        return
      case 'crash-at-operation':
        target.operationsLeft = amount
        target.crashLosesPower = amount % 2 === 0
        return
      case 'crash-in-recovery':
        target.crash(true)
        // Half of these recoveries include a migration.
        if (amount % 2 === 0) this.#downgrade(target)
        this.#crashInRecovery(target, durationUs, amount)
        return
      case 'close':
        target.close()
        this.#after(durationUs, () => {
          // An operator would kill a node that hangs while closing.
          if (target.state === 'closing') target.crash(false)
          target.start()
        })
        return
      case 'wipe':
        this.#loseData(target, durationUs, () => {
          target.disk.wipe()
          target.isRetired = false
          this.#targets.checker.onWiped(target.name)
        })
        return
      case 'damage-log':
        this.#loseData(target, durationUs, () => this.#corruptLog(target, fault.group))
        return
      case 'flip-state':
        this.#flipState(target, amount % 5 === 0 ? metaGroup : fault.group)
        return
      case 'alter-state':
        this.#alterState(target, fault)
        return
      case 'join':
        // Only a spare node that has never been started can join.
        for (const spare of members) if (spare.isSpare && spare.incarnation === 0 && sideOf(spare)) spare.start()
        return
      case 'remove':
      case 'replace':
      case 'drain':
        this.#changeMembers(target, fault)
        return
      case 'transfer':
        this.#transfer(this.targetOf({ ...fault, node: -1 }), fault)
        return
      case 'demote':
        this.#demote(target, fault)
        return
      case 'pause': {
        const { process } = target
        if (process === null || process.paused) return
        process.pause()
        this.#after(durationUs, () => process.resume())
        return
      }
      case 'slow-node': {
        const { process } = target
        process?.slow(amount)
        this.#after(durationUs, () => process?.slow(0))
        return
      }
      case 'slow-disk':
        target.disk.slowFactor = amount
        this.#after(durationUs, () => {
          target.disk.slowFactor = 1
        })
        return
      case 'hung-disk':
        target.disk.hangUntilUs = Math.max(target.disk.hangUntilUs, this.#targets.world.nowUs + durationUs)
        return
      case 'failing-disk':
      case 'full-disk':
        target.disk.failNext = kind === 'full-disk' ? 'disk-full' : 'io-error'
        return
      case 'partition':
        this.#disconnectWhere(durationUs, (from, to) => sideOf(from) !== sideOf(to))
        return
      case 'isolate':
        this.#disconnectWhere(durationUs, (from, to) => from === target || to === target)
        return
      case 'one-way':
        this.#disconnectWhere(durationUs, (from, to) => (amount % 2 === 0 ? from === target : to === target))
        return
      case 'bridge':
        this.#disconnectWhere(durationUs, (from, to) => from !== target && to !== target && sideOf(from) !== sideOf(to))
        return
      case 'clog':
        for (const node of nodes) {
          if (node === target) continue
          if (amount % 3 !== 0) network.clog(target.address, node.address, durationUs)
          if (amount % 3 !== 1) network.clog(node.address, target.address, durationUs)
        }
        return
      default:
        kind satisfies never
    }
  }

  /**
   * Requests a leadership transfer, either to the best candidate or to a random node, which may be down or not a
   * member.
   */
  #transfer(leader: SimulatedNode, { group, amount, peer }: PlannedFault): void {
    const { members } = this.#targets
    const replica = this.#targets.replicas(leader).find((each) => each.group === group)
    if (replica === undefined) return
    const to = peer === undefined && amount % 3 === 0 ? null : members[(peer ?? amount) % members.length]!.name
    leader.process?.complete(0, () => void replica.transfer(to))
  }

  #demote(leader: SimulatedNode, { group, amount, peer = amount }: PlannedFault): void {
    const { members, replicas } = this.#targets
    const replicasOf = (node: SimulatedNode) => replicas(node).filter((each) => each.group === group)
    const idsOf = (node: SimulatedNode) => replicasOf(node).map(({ member }) => member)
    const demoted = members[peer % members.length]!
    const voters = members.filter((member) => member !== demoted).flatMap(idsOf)
    leader.process?.complete(0, () => void replicasOf(leader)[0]?.configure(voters, idsOf(demoted)))
  }

  /** Destroys data on a node's disk, but only if all groups can tolerate the loss, because no more is guaranteed. */
  #loseData(node: SimulatedNode, durationUs: number, lose: () => void): void {
    const { count, damage } = this.#targets
    if (node.incarnation === 0 || !this.#canLose(node) || damage.holdsLastGoodCopy(node)) return
    node.crash(true)
    lose()
    count('data-lost')
    this.#restartAfter(node, durationUs)
  }

  #canLose(node: SimulatedNode): boolean {
    const { checker, world, map } = this.#targets
    const { groups } = map()
    return (
      world.nowUs >= this.#quietUntilUs &&
      checker.canLose(node.name, (group) => groups.find(({ id }) => id === group)?.members ?? [])
    )
  }

  /** Turns the data directory of a node that has lost power into one of version 3. */
  #downgrade({ name, disk, stateDatabase, logLocation }: SimulatedNode): void {
    // The earlier layout has no checksums, so the migration would give a damaged record a valid one.
    if (this.#targets.damage.wasDamaged(name) || !downgradeLog(disk, logLocation)) return
    stateDatabase.rewrite((records) => {
      const earlier = this.#downgradedStates.get(disk) ?? new Map()
      this.#downgradedStates.set(disk, records)
      return withStaleCopies(toOldState(records), earlier)
    })
    this.#targets.count('downgraded')
  }

  /** Damages the log where it holds a record of the group. No replica that lost data may ever be trusted again. */
  #corruptLog(node: SimulatedNode, group: number): void {
    for (const affected of damageLog(node.disk, node.logLocation, group))
      this.#targets.checker.onCorrupted(node.name, affected)
  }

  #canDamage(node: SimulatedNode, group: number): boolean {
    const { damage } = this.#targets
    // A directory that waits for its migration has no checksums.
    return this.#canLose(node) && damage.canDamage(node, group) && isMigrated(node.stateDatabase)
  }

  /** Flips a bit in a record of the group's state. The node keeps running. */
  #flipState(node: SimulatedNode, group: number): void {
    const flipped = this.#canDamage(node, group) && flippedRecord(node.stateDatabase, group, node.disk.random)
    if (!flipped) return
    this.#targets.damage.inflict(node, group, [flipped])
    this.#targets.count('state-flipped')
    this.#targets.trace(node.name, 'flipped', Buffer.from(flipped.key, 'latin1').toString('hex'))
  }

  /**
   * Writes a key, waits until the node has flushed it, and alters it there without breaking a checksum. Reads cannot
   * detect that, so the key is one that sorts before all those that clients use.
   */
  #alterState(node: SimulatedNode, { atUs }: PlannedFault): void {
    const { damage, map, count, trace } = this.#targets
    const key = `a-altered-{${atUs}}`
    const shard = shardOf(Buffer.from(key), map().shards)
    const kv = node.node?.kv
    if (kv === undefined) return
    node.process?.complete(0, () => void kv.put(key, 'original').catch(() => {}))
    const poll = (): void => {
      for (const { id: group } of map().groups) {
        const target = { group, shard, key, deleted: `${key}-deleted` }
        const altered = this.#canDamage(node, group) && alteredRecords(node.stateDatabase, target, node.disk.random)
        if (!altered) continue
        damage.inflict(node, group, altered.operations)
        count(`record-${altered.kind}`)
        return trace(node.name, 'altered', `${key} in group ${group} is ${altered.kind}`)
      }
      this.#after(flushPollUs, poll)
    }
    poll()
  }

  /**
   * Requests that a node be removed, replaced or drained, with `force` in half of the cases. The node may keep running
   * without learning of the change. A drain is undone after the fault's duration.
   */
  #changeMembers(target: SimulatedNode, { kind, amount, durationUs }: PlannedFault): void {
    const { members, world, count } = this.#targets
    const requester = members[amount % members.length]!
    const { node, process } = requester
    if (node === null || process === null || target.incarnation === 0 || !this.#canLose(target)) return
    // The damaged replica could become the only one.
    if (this.#targets.damage.remaining !== null) return
    // The change takes time, and can still complete after the node that requested it has died.
    this.#quietUntilUs = world.nowUs + membershipChangeTimeoutUs
    const other = members[(amount >>> 8) % members.length]!
    if (kind === 'drain') this.#after(durationUs, () => this.#undrain(target, requester))
    process.complete(0, () => {
      const { cluster } = node
      const force = (amount >>> 30) % 2 === 1
      const change =
        kind === 'replace'
          ? cluster.replace(target.name, other.name, { force })
          : cluster[kind === 'drain' ? kind : 'remove'](target.name, { force })
      // The request may be refused or time out.
      change.then(
        () => count(`node-${kind === 'drain' ? 'drained' : 'removed'}${force ? '-by-force' : ''}`),
        (error: unknown) => {
          if (error instanceof RefusedError && error.code === 'QUORUM_AT_RISK') count('removal-refused')
        },
      )
    })
  }

  #undrain({ name }: SimulatedNode, { node, process }: SimulatedNode): void {
    this.#quietUntilUs = this.#targets.world.nowUs + membershipChangeTimeoutUs
    // If the request fails, the node stays drained.
    process?.complete(0, () => void node?.cluster.undrain(name).catch(() => {}))
  }

  #restart(node: SimulatedNode): void {
    node.crash(false)
    node.start()
  }

  #crashInRecovery(node: SimulatedNode, durationUs: number, operations: number): void {
    this.#after(durationUs, () => {
      node.start()
      node.operationsLeft = operations
      node.crashLosesPower = true
    })
  }
}
