/**
 * Records the damage that was done to the states of replicas, and judges what the nodes do about it.
 *
 * - C1: Only a replica that was damaged is ever reported as different from the others, or rebuilt for that reason.
 * - C2: At most one replica of a group at a time is being rebuilt because of a comparison.
 * - C3: A replica that was durably marked as corrupt stays marked, across restarts, until its damage is gone.
 * - C4: After a check without faults, no damage remains (healing.ts).
 * - C5: Only a state that was damaged ever fails its node's own integrity checks.
 *
 * Invariant: in each group, all damage of a run goes to the same minority of the nodes.
 */
import { toLatin1 } from '../../../src/base/bytes.js'
import { type MemberId, nodeOf } from '../../../src/base/node-id.js'
import { CheckRun } from '../../../src/cluster/check/check-run.js'
import type { GroupCheck } from '../../../src/cluster/check/report.js'
import { Damage, readMark } from '../../../src/engine/corruption/corruption-marks.js'
import { Repairs } from '../../../src/engine/corruption/repairs.js'
import type { Replica } from '../../../src/engine/replica.js'
import type { Database } from '../../../src/engine/storage/leveldb/database.js'
import { pointerKey } from '../../../src/engine/storage/state/state-area.js'
import type { ViolationCode } from '../../violation.js'
import type { BatchOperation } from '../disk/sorted-records.js'
import { currentPrefix } from '../disk/stored-state.js'
import type { Seams } from '../seams.js'
import type { SimulatedNode } from '../simulated-node.js'
import type { World } from '../world.js'
import type { NodeInvariants } from './checker.js'

export interface StateDamageEnvironment {
  readonly world: World
  readonly checker: NodeInvariants
  readonly members: readonly SimulatedNode[]
  violation(invariant: ViolationCode, message: string): void
}

interface DamagedRecord extends BatchOperation {
  readonly node: SimulatedNode
  readonly group: number
  readonly member: MemberId
}

export class StateDamage {
  readonly #environment: StateDamageEnvironment
  readonly #records: DamagedRecord[] = []

  constructor(environment: StateDamageEnvironment, seams: Seams) {
    this.#environment = environment
    const self = this
    seams.replace(Repairs, 'report', (report) => {
      return function (replica, error) {
        if (!replica.stopped) self.#onDeclared('C5', replica.group, error.message)
        report.call(this, replica, error)
      }
    })
    seams.replace(Repairs, 'declareLost', (declareLost) => {
      return function (group, error) {
        self.#onDeclared('C5', group, error.message)
        declareLost.call(this, group, error)
      }
    })
    seams.replace(Repairs, 'declareDivergent', (declareDivergent) => {
      return function (group, incarnation, reason, sources) {
        self.#onDeclared('C1', group, reason)
        self.#checkAlone(group)
        return declareDivergent.call(this, group, incarnation, reason, sources)
      }
    })
    seams.replace(CheckRun, 'check', (check) => {
      return async function (...parameters) {
        const result = await check.apply(this, parameters)
        if (result !== null && self.#current !== undefined) self.#onCompared(result.check)
        return result
      }
    })
  }

  /** The member whose code is running, or undefined for a client or a dead process. */
  get #current(): SimulatedNode | undefined {
    const { world, members } = this.#environment
    return members.find(({ process }) => process !== null && process === world.current)
  }

  /** Returns whether the replica is a voter whose group would still have a majority that was never damaged. */
  canDamage({ name }: SimulatedNode, group: number): boolean {
    const voters = this.#environment.checker.group(group).configuration?.voters.map(nodeOf) ?? []
    const damaged = this.#records.flatMap((record) => (record.group === group ? [record.node.name] : []))
    return voters.includes(name) && 2 * new Set([...damaged, name]).size < voters.length
  }

  /** Returns whether the committed entries of some group exist only on this node and on replicas that were damaged. */
  holdsLastGoodCopy({ name }: SimulatedNode): boolean {
    const { checker } = this.#environment
    return this.#records.some(({ group }) => {
      const { configuration, committed } = checker.group(group)
      const goodCopies = (configuration?.voters.map(nodeOf) ?? []).filter(
        (node) => !this.wasDamaged(node, group) && checker.stored(node, group).shape.lastIndex >= committed.lastIndex,
      )
      return goodCopies.length === 1 && goodCopies[0] === name
    })
  }

  /** Writes to a node's state database behind its back. The first write is the one that must be repaired. */
  inflict(node: SimulatedNode, group: number, operations: readonly BatchOperation[]): void {
    const member = this.#environment.checker.stored(node.name, group).member!
    node.stateDatabase.overwrite(operations)
    this.#records.push({ ...operations[0]!, node, group, member })
  }

  /** Returns whether a state was ever damaged. The node and the group default to any. */
  wasDamaged(name?: string, group?: number): boolean {
    return this.#records.some(
      (each) => each.node.name === (name ?? each.node.name) && each.group === (group ?? each.group),
    )
  }

  /** Describes the damage that is still part of a replica's state, or returns null if there is none. */
  get remaining(): string | null {
    const record = this.#records.find((each) => this.#isPresent(each) || markOf(each.node, each.group) !== undefined)
    if (record === undefined) return null
    const problem = this.#isPresent(record) ? `the damaged record ${JSON.stringify(record.key)}` : 'a corruption mark'
    return `${record.member} has ${problem} in group ${record.group}`
  }

  #isPresent({ node, group, member, key, value }: DamagedRecord): boolean {
    const database = node.stateDatabase
    const { checker } = this.#environment
    const isCurrent = key === pointerKey(group) || key.startsWith(currentPrefix(database, group))
    const isVoter = checker.group(group).configuration?.voters.includes(member) ?? false
    return isVoter && checker.isIntact(member, group) && isCurrent && (database.get(key) ?? null) === value
  }

  /** Called when a node starts a replica. */
  onReplica(node: SimulatedNode, { group, member, corruption }: Replica): void {
    if (corruption === null && markOf(node, group) !== undefined)
      this.#environment.violation('C3', `${member} starts group ${group} as sound, although it is marked as corrupt`)
  }

  #onDeclared(invariant: 'C1' | 'C5', group: number, reason: string): void {
    const node = this.#current
    if (node === undefined) return
    this.#environment.checker.reach('state-declared-corrupt')
    if (!this.wasDamaged(node.name, group))
      this.#environment.violation(
        invariant,
        `The undamaged state of group ${group} on ${node.name} is declared corrupt: ${reason}`,
      )
  }

  #checkAlone(group: number): void {
    const { members, checker, violation } = this.#environment
    const node = this.#current
    if (node === undefined) return
    checker.reach('state-declared-divergent')
    const voters = checker.group(group).configuration?.voters.map(nodeOf) ?? []
    for (const other of members)
      if (other !== node && voters.includes(other.name) && markOf(other, group)?.damage === Damage.divergent)
        violation('C2', `${node.name} and ${other.name} are both being rebuilt in group ${group}`)
  }

  #onCompared(check: GroupCheck): void {
    const { checker, violation } = this.#environment
    const { group, outcome, replicas } = check
    checker.reach(`group-${outcome}`)
    for (const { node, state, isRebuilt } of replicas) {
      if ((state === 'equal' || state === 'unavailable') && !isRebuilt) continue
      // Without a majority, the sound replicas are undecided too.
      const isExcused = this.wasDamaged(state === 'undecided' ? undefined : node, group)
      if (!isExcused && !(state === 'corrupt' && checker.hadCorruptLog(node, group)))
        violation(
          state === 'corrupt' ? 'C5' : 'C1',
          `A check raises a false alarm about ${node}: ${JSON.stringify(check)}`,
        )
    }
  }
}

function markOf({ disk, logLocation }: SimulatedNode, group: number): ReturnType<typeof readMark> {
  const log: Pick<Database, 'getSync'> = { getSync: (key) => disk.file(logLocation).get(toLatin1(key)) }
  return readMark(log as Database, group)
}
