/**
 * Compares the replicas' states with the logs, wherever a state changes without a result that would show it.
 *
 * - D10: A flush covers only entries that are in the node's own durable log.
 * - D11: A log is compacted only as far as the node's state would survive a power failure.
 * - D12: A replica starts with the values that the log gives for its applied index.
 * - R13: A Raft snapshot that becomes the state has the values that the log gives for its index.
 * - S3: A shard arrives in its new group with the values that it had in the old one.
 * - L4: An expiry deletes exactly those of its keys that are due and not locked.
 *
 * Invariants:
 * 1. Except for S3 and L4, the checks read the disks directly, without the product's bookkeeping or caches.
 * 2. A group in which a fault has damaged a state is left to state-damage.ts.
 */
import { toLatin1 } from '../../../src/base/bytes.js'
import { KvMachine } from '../../../src/engine/machine/kv-machine.js'
import type { Replica } from '../../../src/engine/replica.js'
import { LogStore } from '../../../src/engine/storage/log/log-store.js'
import { pointerKey } from '../../../src/engine/storage/state/state-area.js'
import { ExpiryKind, isExpiryEntry, readExpiryEntry } from '../../../src/protocol/entries/expiry-entry.js'
import { isMoveEntry, MoveAction, readMoveEntry } from '../../../src/protocol/entries/move-entry.js'
import type { Invariant } from '../../violation.js'
import { DatabaseFile, type StoredBatch } from '../disk/disk.js'
import { appliedIndexIn, isMigrated, type StoredRecords, storedValue } from '../disk/stored-state.js'
import type { Seams } from '../seams.js'
import type { SimulatedNode } from '../simulated-node.js'
import { stateAt } from './known-order.js'
import type { StateDamage, StateDamageEnvironment } from './state-damage.js'

export interface StoredStatesEnvironment extends StateDamageEnvironment {
  readonly damage: StateDamage
}

export class StoredStates {
  readonly #environment: StoredStatesEnvironment
  readonly #replicas = new WeakMap<KvMachine, Replica>()

  constructor(environment: StoredStatesEnvironment, seams: Seams) {
    this.#environment = environment
    const { world, members } = environment
    const current = () => members.find(({ process }) => process !== null && process === world.current)
    const self = this
    // Writes are checked when they start, because a crash may keep a write that is in flight.
    seams.replace(DatabaseFile, 'write', (write) => {
      return function (batch, process) {
        const node = current()
        if (node !== undefined && this.location.endsWith('/state') && isMigrated(this)) self.#onStateWrite(node, batch)
        return write.call(this, batch, process)
      }
    })
    seams.replace(LogStore, 'write', (write) => {
      return function (works) {
        const node = current()
        for (const { group, compactTo } of works)
          if (node !== undefined && compactTo !== undefined) self.#checkCompaction(node, group, compactTo.index)
        return write.call(this, works)
      }
    })
    seams.replace(KvMachine, 'apply', (apply) => {
      return function (data) {
        const results = apply.call(this, data)
        const replica = self.#replicas.get(this)
        if (replica === undefined || current() === undefined || !self.#isSound(replica.group)) return results
        if (isMoveEntry(data)) self.#checkMoveStep(replica, data)
        else if (isExpiryEntry(data)) self.#checkExpiry(replica, data)
        return results
      }
    })
  }

  /** Called when a node starts a replica. */
  onReplica(node: SimulatedNode, replica: Replica): void {
    const { group, appliedIndex, machine } = replica
    this.#replicas.set(machine, replica)
    if (this.#isSound(group)) this.#checkValues('D12', `${node.name} starts`, node.stateDatabase, group, appliedIndex)
  }

  #isSound(group: number): boolean {
    return !this.#environment.damage.wasDamaged(undefined, group)
  }

  #onStateWrite({ name, stateDatabase: before }: SimulatedNode, { operations }: StoredBatch): void {
    const written = new Map(operations.map(({ key, value }) => [key, value ?? undefined]))
    const after: StoredRecords = { get: (key) => (written.has(key) ? written.get(key) : before.get(key)) }
    for (const [group] of this.#environment.checker.groups) {
      if (!this.#isSound(group)) continue
      const index = appliedIndexIn(after, group)
      const isInstall = written.get(pointerKey(group)) !== undefined
      if (isInstall) this.#checkValues('R13', `${name} installs a Raft snapshot of`, after, group, index)
      else if (index > appliedIndexIn(before, group)) this.#checkFlush(name, group, index)
    }
  }

  #checkMoveStep({ member, group, machine, appliedIndex }: Replica, data: Uint8Array): void {
    const { checker, violation } = this.#environment
    const { action, shard } = readMoveEntry(data)
    if (action !== MoveAction.install) return
    const difference = checker.group(group).reference.differenceAt(appliedIndex + 1, (key) => machine.read(key), shard)
    if (difference !== null) violation('S3', `${member} installs shard ${shard} in group ${group} with ${difference}`)
  }

  #checkExpiry({ member, group, machine, appliedIndex }: Replica, data: Uint8Array): void {
    const { checker, violation } = this.#environment
    const { reference } = checker.group(group)
    const index = appliedIndex + 1
    for (const { kind, shard, id } of readExpiryEntry(data).items) {
      if (kind !== ExpiryKind.key || !reference.serves(shard, index)) continue
      const key = Buffer.from(id).toString('latin1')
      const mustRemain = stateAt(reference.writes.get(key) ?? [], index) !== undefined
      if (mustRemain !== (machine.read(id) !== undefined))
        violation(
          'L4',
          `${member} wrongly ${mustRemain ? 'expires' : 'keeps'} ${key} at index ${index} of group ${group}`,
        )
    }
  }

  #checkFlush(node: string, group: number, index: number): void {
    const { checker, violation } = this.#environment
    const { shape } = checker.stored(node, group)
    if (index > shape.lastIndex || shape.hashAt(index) !== checker.group(group).committed.hashAt(index))
      violation('D10', `${node} flushes group ${group} at index ${index}, but its durable log lacks that entry`)
  }

  #checkCompaction({ name, stateDatabase }: SimulatedNode, group: number, index: number): void {
    if (!this.#isSound(group)) return
    const durableIndex = appliedIndexIn(stateDatabase.durable, group)
    if (index > durableIndex)
      this.#environment.violation(
        'D11',
        `${name} compacts its log of group ${group} up to index ${index}, but its durable state is at ${durableIndex}`,
      )
  }

  #checkValues(invariant: Invariant, action: string, records: StoredRecords, group: number, index: number): void {
    const { checker, violation } = this.#environment
    const read = (key: Uint8Array) => storedValue(records, group, toLatin1(key))
    const difference = checker.group(group).reference.differenceAt(index, read)
    if (difference !== null) violation(invariant, `${action} group ${group} at index ${index} with ${difference}`)
  }
}
