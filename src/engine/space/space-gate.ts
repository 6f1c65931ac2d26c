/**
 * SpaceGate keeps a leader's proposals within the disk space of its group. It slows them down as the space runs out,
 * and then selects the commands to refuse (docs/internals/disk-space.md).
 *
 * Invariants:
 * 1. The bytes in flight are a fraction of the headroom, because no measurement includes them yet. A group may always
 *    have one batch in flight, and its waiting batches keep their order. KvService limits how many bytes wait.
 * 2. While a group is full, its data grows by no more than `allowanceBytes`. Half of that is kept for holds and
 *    claims. What the accepted writes take on the disk is limited too (reserve-budget.ts).
 */
import { NoSpaceError } from '../../base/errors.js'
import type { Runtime } from '../../base/runtime.js'
import type { CommandInBatch } from '../../protocol/entries/command.js'
import type { Ownership } from '../../protocol/messages/ownership.js'
import { servedShards } from '../machine/records/shard-ownership.js'
import type { ServedReplica } from '../served-replica.js'
import { readOrReport } from '../served-replica.js'
import { ReserveBudget } from './reserve-budget.js'
import type { Headroom } from './space-monitor.js'
import { type Growth, growthOf } from './write-growth.js'

/** The disk space of the groups, as this node knows it. */
export interface GroupSpace {
  headroomOf(group: number): Headroom
  /** Returns the message of the error for a write that a full group refuses. */
  explain(group: number): string
}

/** The commands of a batch for which there is no space, and the message for their callers. */
export interface SpaceRefusal {
  readonly refused: ReadonlySet<CommandInBatch>
  readonly message: string
}

interface Batch {
  readonly commands: readonly CommandInBatch[]
  readonly bytes: number
  /** Proposes the batch, and calls `end` when it has an outcome. */
  readonly propose: (refusal: SpaceRefusal | null, end: () => void) => void
}

interface GroupState {
  readonly waiting: Batch[]
  batchesInFlight: number
  /** The growth that the batches in flight were granted. */
  growthInFlight: number
  /** The used part of the allowance, without the batches in flight. */
  usedBytes: number
  /** The size of the group's data when `usedBytes` was last updated, and the granted growth that it lacked. */
  sizeBytes: number
  grantedBytes: number
  /** Exists while the group is full. */
  budget?: ReserveBudget | undefined
}

/** A write takes space in the log, the write-ahead log and a table, and other nodes lead groups on the same volumes. */
const headroomPerByteInFlight = 8
const minWindowBytes = 256 * 1024
const allowanceBytes = 1024 * 1024

export class SpaceGate {
  readonly #runtime: Runtime
  readonly #ownership: Ownership
  readonly #space: GroupSpace
  readonly #groups = new WeakMap<ServedReplica, GroupState>()
  #bytesInFlight = 0

  constructor(runtime: Runtime, ownership: Ownership, space: GroupSpace) {
    this.#runtime = runtime
    this.#ownership = ownership
    this.#space = space
  }

  /** Calls the batch's `propose`, at once if there is enough space. */
  admit(replica: ServedReplica, batch: Batch): void {
    let state = this.#groups.get(replica)
    if (state === undefined) {
      state = { waiting: [], batchesInFlight: 0, growthInFlight: 0, usedBytes: 0, sizeBytes: 0, grantedBytes: 0 }
      this.#groups.set(replica, state)
    }
    state.waiting.push(batch)
    this.#advance(replica, state)
  }

  #advance(replica: ServedReplica, state: GroupState): void {
    while (state.waiting.length > 0) {
      const headroom = this.#space.headroomOf(replica.group)
      const windowBytes = Math.max(headroom.bytes / headroomPerByteInFlight, minWindowBytes)
      if (state.batchesInFlight > 0 && this.#bytesInFlight + state.waiting[0]!.bytes > windowBytes) return
      this.#propose(replica, state, state.waiting.shift()!, headroom)
    }
  }

  #propose(replica: ServedReplica, state: GroupState, { commands, bytes, propose }: Batch, headroom: Headroom): void {
    const isFull = headroom.bytes === 0
    if (!isFull) {
      state.usedBytes = 0
      state.budget = undefined
    }
    const verdict =
      isFull && !replica.stopped ? readOrReport(replica, () => this.#judge(replica, state, commands, headroom)) : null
    const count = (sign: 1 | -1) => {
      state.batchesInFlight += sign
      state.growthInFlight += sign * (verdict?.growthBytes ?? 0)
      this.#bytesInFlight += sign * (bytes - (verdict?.refusedBytes ?? 0))
    }
    count(1)
    const refusal = verdict?.refused.size ? { ...verdict, message: this.#space.explain(replica.group) } : null
    propose(refusal, () => {
      count(-1)
      state.grantedBytes += verdict?.growthBytes ?? 0
      // The replica is in the middle of applying entries.
      if (state.waiting.length > 0) this.#runtime.defer(() => this.#advance(replica, state))
    })
  }

  #judge(replica: ServedReplica, state: GroupState, commands: readonly CommandInBatch[], headroom: Headroom) {
    state.budget ??= new ReserveBudget()
    state.budget.observe(headroom.freeBytes)
    const usedBytes = this.#usedAllowance(replica, state) + state.growthInFlight
    const verdict = { refused: new Set<CommandInBatch>(), refusedBytes: 0, growthBytes: 0 }
    for (const command of commands) {
      const growth = growthOf(replica.machine, command)
      if (mayPass(growth, usedBytes + verdict.growthBytes, headroom.isCritical) && state.budget.take(growth))
        verdict.growthBytes += Math.max(growth.bytes, 0)
      else {
        verdict.refused.add(command)
        verdict.refusedBytes += command.valueBytes
      }
    }
    return verdict
  }

  /**
   * Whatever shrinks the data returns allowance, such as the release or expiry of a lock. Growth counts only if it was
   * granted here: a shard may arrive, and earlier writes may still be applied.
   */
  #usedAllowance({ group, machine }: ServedReplica, state: GroupState): number {
    const shards = servedShards(machine, this.#ownership.shardsOf(group))
    const sizeBytes = shards.reduce((sum, shard) => sum + machine.loadOf(shard).bytes, 0)
    const grownBytes = Math.min(sizeBytes - state.sizeBytes, state.grantedBytes)
    state.usedBytes = Math.max(state.usedBytes + grownBytes, 0)
    state.sizeBytes = sizeBytes
    // A prepared write takes effect later, so a grant stays open until the growth shows.
    state.grantedBytes = Math.min(state.grantedBytes - Math.max(grownBytes, 0), allowanceBytes / 4)
    return state.usedBytes
  }
}

/** Throws NoSpaceError if the group is full. It is for data that is not written by commands. */
export function checkSpace(space: GroupSpace | undefined, group: number): void {
  if (space?.headroomOf(group).bytes === 0) throw new NoSpaceError(space.explain(group))
}

/** The rule for a full group. `usedBytes` is the part of the allowance that is used up. */
function mayPass({ kind, bytes }: Growth, usedBytes: number, isCritical: boolean): boolean {
  // An overwritten value stays on the disk until LevelDB compacts it.
  if (kind === 'addition' || (kind === 'overwrite' && isCritical)) return false
  return bytes <= 0 || usedBytes + bytes <= (kind === 'hold' || kind === 'claim' ? allowanceBytes : allowanceBytes / 2)
}
