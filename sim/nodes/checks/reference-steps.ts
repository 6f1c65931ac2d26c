/**
 * The reference machine's side of two-phase commit: the prepared parts, commit records and generations of one group's
 * shards. There is no lock table: each question about a lock is answered by a search of all parts.
 *
 * Invariants:
 * 1. Every state of a shard is kept with its log index, so that a backup can be compared with it later.
 * 2. The limits on the number of parts and records are not modelled, because no plan reaches them. Nor
 *    does any plan have a sum that is refused.
 */
import { createHash } from 'node:crypto'
import { fromLatin1, toLatin1 } from '../../../src/base/bytes.js'
import { CommandStatus } from '../../../src/protocol/entries/command.js'
import {
  type CommitStep,
  type PrepareStep,
  readStep,
  StepAction,
  StepMark,
  StepOutcome,
} from '../../../src/protocol/entries/commit-step.js'
import {
  type Access,
  type Footprint,
  type KeyRead,
  type KeyWrite,
  keepExpiry,
} from '../../../src/protocol/keys/footprint.js'
import type { CommitOrder } from './commit-order.js'
import type { Effect, KnownResponse } from './effects.js'
import type { ReferenceGuards } from './reference-guards.js'

/** Stands for the body of a conflict, which may name any of the contended keys. */
export const contendedKey = 'a key'

/** Whether a key is as a read saw it. This decodes a fingerprint, where the product encodes the key. */
function matches({ revision, fingerprint }: KeyRead, stored: StoredKey | undefined): boolean {
  if (fingerprint === undefined) return (stored?.revision ?? 0) === revision
  const [, version, form, content] = /^(\d+)(.)(.*)$/s.exec(fingerprint)!
  if (stored?.version !== Number(version)) return false
  return (
    content === (form === '=' ? stored.value : createHash('sha256').update(stored.value, 'latin1').digest('binary'))
  )
}

interface StoredKey {
  readonly version: number
  readonly revision: number
  readonly value: string
}

export interface UnfinishedState {
  readonly generation: number
  /** In the order in which they were prepared. */
  readonly parts: readonly (Footprint & { readonly id: string })[]
  readonly commits: readonly string[]
}

/** What the steps need from the rest of the reference machine. */
export interface StepsHost {
  readonly group: number
  readonly commitOrder: CommitOrder
  readonly guards: ReferenceGuards
  serves(shard: number): boolean
  revisionOfShard(shard: number): number
  read(key: string): StoredKey | undefined
  reach(state: string): void
  hasLease(shard: number, id: string): boolean
  write(index: number, shard: number, writes: readonly KeyWrite[]): Effect[]
}

interface Applied {
  readonly response: KnownResponse
  readonly effects: readonly Effect[]
}

function applied(outcome: StepOutcome, revision = 0, effects: readonly Effect[] = [], bodyText?: string): Applied {
  return { response: { status: CommandStatus.ok, version: outcome, revision, bodyText }, effects }
}

function touches({ reads, writes, ranges }: Access, key: string): boolean {
  return (
    [...reads, ...writes].some(({ name }) => name === key) ||
    ranges.some(({ gte, lt }) => gte <= key && (lt === null || key < lt))
  )
}

export class ReferenceSteps {
  readonly #host: StepsHost
  readonly #states = new Map<number, { readonly index: number; readonly state: UnfinishedState }[]>()

  constructor(host: StepsHost) {
    this.#host = host
  }

  /** Returns a shard's state at a log index, by default the latest. */
  at(shard: number, index = Number.POSITIVE_INFINITY): UnfinishedState {
    const found = this.#states.get(shard)?.findLast((each) => each.index <= index)
    return found?.state ?? { generation: 0, parts: [], commits: [] }
  }

  set(index: number, shard: number, change: Partial<UnfinishedState>): void {
    const state = { ...this.at(shard), ...change }
    this.#states.set(shard, [...(this.#states.get(shard) ?? []), { index, state }])
  }

  /** Whether a part other than those of the attempt `ownId` conflicts with the access. */
  isLocked(shard: number, access: Access, ownId?: string): boolean {
    const overwrites = (writer: Access, other: Access) => writer.writes.some(({ name }) => touches(other, name))
    return this.at(shard).parts.some(
      (part) => part.id !== ownId && (overwrites(part, access) || overwrites(access, part)),
    )
  }

  /** Whether a prepared write will attach a key to the lease. */
  needsLease(shard: number, id: string): boolean {
    return this.at(shard).parts.some(({ writes }) =>
      writes.some(({ expiry }) => typeof expiry === 'object' && toLatin1(expiry) === id),
    )
  }

  apply(index: number, shard: number, encoded: Uint8Array): Applied {
    if (encoded[0] === StepMark.foreign) return applied(StepOutcome.moved)
    if (encoded[0] === StepMark.conflict) return applied(StepOutcome.conflict)
    // The parts outlive the entry's buffer.
    const step = readStep(Uint8Array.from(encoded))
    const { generation, commits } = this.at(shard)
    switch (step.action) {
      case StepAction.prepare:
        return this.#prepare(index, shard, { ...step, footprint: this.#withPuts(step.footprint, 'sum-in-prepare') })
      case StepAction.commit: {
        const parts = step.parts.map((part) => ({
          ...part,
          footprint: this.#withPuts(part.footprint, 'sum-in-commit'),
        }))
        return this.#commit(index, shard, { ...step, parts })
      }
      case StepAction.resolve:
        return applied(StepOutcome.done, 0, this.#resolve(index, shard, step.id, step.isCommitted))
      case StepAction.inquire:
        if (commits.includes(step.id)) return applied(StepOutcome.done)
        if (generation === step.generation) this.set(index, shard, { generation: generation + 1 })
        return applied(StepOutcome.aborted)
      case StepAction.forget:
        this.set(index, shard, { commits: commits.filter((id) => !step.ids.includes(id)) })
        return applied(StepOutcome.done)
      default:
        return step satisfies never
    }
  }

  /** Replaces each sum with a put of what the key would then hold. */
  #withPuts(footprint: Footprint, situation: string): Footprint {
    const writes = footprint.writes.map(({ isSum, ...write }): KeyWrite => {
      if (!isSum) return write
      this.#host.reach(situation)
      const stored = this.#host.read(write.name)
      if (stored === undefined) return write
      const value = fromLatin1(`${BigInt(stored.value) + BigInt(toLatin1(write.value!))}`)
      return { ...write, value, expiry: keepExpiry }
    })
    return { ...footprint, writes }
  }

  #prepare(index: number, shard: number, { id, footprint }: PrepareStep): Applied {
    const { parts } = this.at(shard)
    if (parts.some((part) => part.id === id)) return applied(StepOutcome.conflict)
    const refusal = this.#refusal(shard, footprint, id)
    if (refusal !== null) return refusal
    this.set(index, shard, { parts: [...parts, { ...footprint, id }] })
    this.#host.commitOrder.onPrepared(id, footprint.writes)
    return applied(StepOutcome.done)
  }

  #commit(index: number, home: number, { prepared, parts, scanned }: CommitStep): Applied {
    const host = this.#host
    const { generation, commits } = this.at(home)
    if (!parts.every(({ shard }) => host.serves(shard))) return applied(StepOutcome.moved)
    if (prepared !== null && prepared.generation !== generation) return applied(StepOutcome.aborted, generation)
    for (const { shard, footprint } of parts) {
      const refusal = this.#refusal(shard, footprint, prepared?.id)
      if (refusal !== null) return refusal
    }
    if (prepared !== null && prepared.shards.length > 0) this.set(index, home, { commits: [...commits, prepared.id] })
    const predicted = parts.flatMap(({ footprint }) => footprint.reads.filter(({ fingerprint }) => fingerprint))
    const revisions = predicted.map(({ name }) => host.read(name)!.revision).join() || undefined
    if (revisions !== undefined) host.reach('commit-of-prediction')
    if (scanned !== undefined) {
      const access = { reads: [], writes: [], ranges: scanned.ranges }
      const shards = [...this.#states.keys()].filter((shard) => host.serves(shard))
      host.commitOrder.onRangesCommitted(shards.some((shard) => this.isLocked(shard, access)))
    }
    const effects = parts.flatMap(({ shard, footprint }) => host.write(index, shard, footprint.writes))
    const writes = parts.flatMap(({ footprint }) => footprint.writes)
    host.commitOrder.onCommitted({ group: host.group, index }, prepared?.id, writes, effects)
    return applied(StepOutcome.done, host.revisionOfShard(home), effects, revisions)
  }

  #resolve(index: number, shard: number, id: string, isCommitted: boolean): Effect[] {
    const { parts } = this.at(shard)
    const part = parts.find((each) => each.id === id)
    if (part === undefined) return []
    this.set(index, shard, { parts: parts.filter((each) => each !== part) })
    const effects = isCommitted ? this.#host.write(index, shard, part.writes) : []
    this.#host.commitOrder.onResolved(id, part.writes, isCommitted, effects)
    return effects
  }

  #refusal(shard: number, footprint: Footprint, ownId: string | undefined): Applied | null {
    const host = this.#host
    const hasChanged = footprint.reads.some((read) => !matches(read, host.read(read.name)))
    if (hasChanged || this.isLocked(shard, footprint, ownId)) return applied(StepOutcome.conflict, 0, [], contendedKey)
    const response = host.guards.refusal(footprint.writes)
    if (response !== null) return { response, effects: [] }
    const isLost = ({ expiry }: KeyWrite) => typeof expiry === 'object' && !host.hasLease(shard, toLatin1(expiry))
    return footprint.writes.some(isLost) ? applied(StepOutcome.leaseLost) : null
  }
}
