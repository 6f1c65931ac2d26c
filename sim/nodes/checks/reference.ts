/**
 * The reference machine: an independent, deliberately simple implementation of a group's state machine. It keeps a Map
 * of keys, and retains every request with its response and effects for the whole run.
 *
 * Each replica's results at each index are compared with those of the reference machine, so a lost or repeated write is
 * detected at the next write to the same key. The outcomes that clients received are compared with it too
 * (`requests.ts`), because it knows the true result of every request whose outcome was unknown.
 *
 * It expires sessions as the log dictates, but keeps their responses, so a request that takes effect twice is detected
 * however late the second time is.
 *
 * Invariants:
 * 1. It applies each committed entry once, in order.
 * 2. A request (session, sequence) takes effect at most once (K3).
 * 3. Each write increases the version of its key by one, starting at 1 (K2).
 * 4. All writes of one command share a revision, and become visible together or not at all (K6).
 * 5. When a group installs a shard, it atomically receives the state that the shard had in the group that froze it. The
 *    transfer itself is not modelled.
 */

import { toLatin1 } from '../../../src/base/bytes.js'
import { isCutEntry, readCutEntry } from '../../../src/engine/kv/codec/barrier-entry.js'
import {
  type Command,
  type CommandResult,
  CommandStatus,
  CommandType,
  LeaseAction,
  readBatch,
  readLeaseAction,
  shardOf,
} from '../../../src/engine/kv/codec/command.js'
import type { WantedLifetime } from '../../../src/engine/kv/codec/expiry.js'
import { ExpiryKind, isExpiryEntry, readExpiryEntry } from '../../../src/engine/kv/codec/expiry-entry.js'
import { decodeInteger } from '../../../src/engine/kv/codec/integer.js'
import type { ShardOwner } from '../../../src/engine/kv/codec/kv-protocol.js'
import { isMoveEntry, MoveAction, type MoveEntry, readMoveEntry } from '../../../src/engine/kv/codec/move-entry.js'
import { isKeepEntry, readKeepEntry } from '../../../src/engine/kv/codec/retention-entry.js'
import {
  type KeyCondition,
  readStepResults,
  readTransaction,
  StepKind,
  type Transaction,
} from '../../../src/engine/kv/codec/transaction.js'
import { MoveRefusal } from '../../../src/engine/machine/moves.js'
import { type KnownWrite, stateAt } from './known-order.js'

export interface ReferenceValue {
  readonly version: number
  readonly revision: number
  /** The value as a latin1 string. */
  readonly value: string
  readonly shard: number
  readonly lifetime: ReferenceLifetime
}

/**
 * The expiry of a key: a log time, a lease, or undefined if the key does not expire. `sinceUs` is the true time at
 * which the write was first proposed.
 */
export type ReferenceLifetime =
  | { readonly endsMs: number; readonly ttlMs: number; readonly sinceUs: number }
  | { readonly lease: string }
  | undefined

/** The position of an entry: its group and log index. */
export interface LogPlace {
  readonly group: number
  readonly index: number
}

/** The effect of a request on one key. */
export interface Effect extends KnownWrite {
  readonly key: string
  /**
   * The entry that made the write. In contrast, `index` is the index at which this group obtained the write, possibly
   * by installing the shard.
   */
  readonly doneAt: LogPlace
  /** The key's expiry after the write. */
  readonly lifetime: ReferenceLifetime
}

export interface KnownAnswer {
  readonly status: CommandStatus
  readonly version: number
  readonly revision: number
  /** The response body in comparable form, or undefined if there is no body. */
  readonly told: string | undefined
}

export interface KnownRequest {
  readonly doneAt: LogPlace
  readonly answer: KnownAnswer
  readonly effects: readonly Effect[]
}

/** Returns the unique name of a request. The name ends with the shard number. */
export function requestName(session: Uint8Array, shard: number, sequence: number): string {
  return `${toLatin1(session)}/${sequence}/${shard}`
}

/** Converts the body of a response to a string that can be compared. */
export function toldBy(
  { type, value }: Pick<Command, 'type' | 'value'>,
  body: Uint8Array | undefined,
): string | undefined {
  if (body === undefined) return undefined
  if (type !== CommandType.transaction) return toLatin1(body)
  const { succeeded, results } = readStepResults(body, readTransaction(value!))
  const steps = results.map((result) => {
    if (result.kind !== StepKind.get) return result.kind === StepKind.put ? result.version : result.deleted
    return result.found && { ...result.found, value: toLatin1(result.found.value) }
  })
  return describeSteps(succeeded, steps)
}

function describeSteps(succeeded: boolean, steps: readonly unknown[]): string {
  return JSON.stringify([succeeded, ...steps.map((step) => step ?? null)])
}

interface Expected {
  readonly answer: KnownAnswer
  /** True if the request is a duplicate of an earlier one. */
  readonly isRepeat: boolean
}

/** The true times at which an entry was first and last proposed. */
export interface Proposed {
  readonly firstUs: number
  readonly lastUs: number
}

interface ReferenceSession {
  readonly floor: number
  birth: number
  touchedMs: number
  touchedUs: number
  lowWater: number
}

interface ReferenceShard {
  revision: number
  horizon: number
  forgottenMs: number
  /** The offset of the shard's time from the group's time, with the index from which each offset applies. */
  offsets: readonly { readonly index: number; readonly offsetMs: number }[]
  /** Whether the group serves the shard, with the index from which each value applies. */
  stays: readonly { readonly index: number; readonly isServed: boolean }[]
  /**
   * The owner to which the group redirects requests. Null while the group serves the shard, or if it knows no owner.
   */
  owner: ShardOwner | null
  /** The epoch of the move that is bringing the shard to this group, or 0. */
  arriving: number
}

export interface ReferenceOptions {
  readonly group: number
  readonly shards: number
  /** Returns whether the shard was assigned to this group at bootstrap. */
  readonly isFirst: (shard: number) => boolean
  /** Called for every expiry, with the true elapsed time and the TTL. */
  readonly onExpired: (what: string, livedUs: number, ttlMs: number) => void
  /**
   * Returns the machine of the group that froze a shard for this group in the given move. That group must exist, and no
   * other group may serve the shard.
   */
  readonly sourceOf: (shard: number, epoch: number, group: number) => ReferenceMachine
  /** Called before the group resumes serving a shard whose move was cancelled. */
  readonly onKept: (shard: number, group: number) => void
}

interface Held {
  readonly version: number
  readonly value: string
  readonly lifetime: ReferenceLifetime
}

interface ReferenceLease {
  readonly shard: number
  readonly ttlMs: number
  sinceMs: number
  sinceUs: number
}

const least = -(2n ** 63n)
const greatest = 2n ** 63n - 1n
const number = /^(0|-?[1-9][0-9]{0,18})$/

const keyText = (key: Uint8Array): string => Buffer.from(key).toString('utf8')

export class ReferenceMachine {
  /** The current values, by key. */
  readonly values = new Map<string, ReferenceValue>()
  /** All writes of each key, in order. */
  readonly writes = new Map<string, Effect[]>()
  /** Every request that was ever applied, by request name. */
  readonly requests = new Map<string, KnownRequest>()
  readonly #shards = new Map<number, ReferenceShard>()
  /** The sessions, by session id and shard. */
  readonly #sessions = new Map<string, ReferenceSession>()
  readonly #options: ReferenceOptions
  /** For each index that holds a move step, the result from the first replica that applied it. */
  readonly #steps = new Map<number, string>()
  /** The leases, by shard and id. */
  readonly #leases = new Map<string, ReferenceLease>()
  /** The expiry times of each lease (by shard and id), with the index from which each time applies. */
  readonly #leaseEnds = new Map<string, { readonly index: number; readonly endsMs: number }[]>()
  /** The log time at each index. */
  readonly #times: number[] = [0]
  /** The keys that were deleted because their TTL passed or their lease ended. */
  readonly ended = new Set<string>()
  /** The true time at which the entry being applied was first proposed. */
  #proposedUs = 0
  #timeMs = 0
  /** The number of idle sessions that expired, and of requests that were refused because their session had expired. */
  forgotten = 0
  refusals = 0
  /** The number of commands that duplicated an earlier request. */
  repeats = 0
  /** The expected responses at each index. */
  readonly #expected: (readonly Expected[])[] = []
  #applied = 0

  constructor(options: ReferenceOptions) {
    this.#options = options
  }

  /** Returns whether the group serves a shard at a log index, by default the latest. */
  serves(shard: number, index = Number.POSITIVE_INFINITY): boolean {
    return this.#shard(shard).stays.findLast((stay) => stay.index <= index)!.isServed
  }

  /** Returns the target group and epoch of the move for which the shard was last frozen here, or null. */
  frozenFor(shard: number): ShardOwner | null {
    return this.#shard(shard).owner
  }

  #shardOf(key: string): number {
    return shardOf(Buffer.from(key, 'utf8'), this.#options.shards)
  }

  /** Returns the offset of a shard's time from the group's time. */
  #offsetMs(shard: number, index = Number.POSITIVE_INFINITY): number {
    return this.#shard(shard).offsets.findLast((offset) => offset.index <= index)!.offsetMs
  }

  #timeIn(shard: number): number {
    return this.#timeMs + this.#offsetMs(shard)
  }

  /** Checks a step of a move. The first replica to apply the step defines its result, and all others must agree. */
  #isStepRight(index: number, data: Uint8Array, result: CommandResult | undefined): boolean {
    const told = JSON.stringify(result)
    const first = this.#steps.get(index)
    if (first !== undefined) return first === told
    this.#steps.set(index, told)
    const entry = readMoveEntry(data)
    this.#applied = index
    this.#timeMs = Math.max(this.#timeMs, entry.stampMs)
    this.#times[index] = this.#timeMs
    this.#expected[index] = []
    if (result !== undefined) this.#move(index, entry, result)
    return result !== undefined
  }

  #move(index: number, entry: MoveEntry, { status, revision: why }: CommandResult): void {
    const { shard: number, epoch } = entry
    const shard = this.#shard(number)
    const isDone = status === CommandStatus.ok
    const isServed = this.serves(number)
    const stay = (serves: boolean) => {
      shard.stays = [...shard.stays, { index, isServed: serves }]
    }
    if (entry.action === MoveAction.freeze && isDone && isServed) {
      shard.owner = { group: entry.group, epoch }
      stay(false)
    } else if (entry.action === MoveAction.resume && !isServed && shard.owner?.epoch === epoch) {
      this.#options.onKept(number, this.#options.group)
      shard.owner = null
      stay(true)
    } else if (entry.action === MoveAction.arrive && isDone && shard.arriving !== epoch) {
      shard.owner = { group: entry.group, epoch: epoch - 1 }
      shard.arriving = epoch
    } else if (entry.action === MoveAction.arrive && why === MoveRefusal.unclean && shard.arriving > 0) {
      shard.owner = { group: shard.owner!.group, epoch: shard.arriving + 1 }
      shard.arriving = 0
    } else if (entry.action === MoveAction.refuse && isDone) {
      shard.owner = { group: entry.group, epoch: epoch + 1 }
      shard.arriving = 0
    } else if (entry.action === MoveAction.install && isDone && shard.arriving === epoch) {
      this.#take(index, number, this.#options.sourceOf(number, epoch, this.#options.group), entry.state.timeMs)
      stay(true)
    }
  }

  /** Takes over a shard's state from another group, effective from this index. */
  #take(index: number, number: number, source: ReferenceMachine, timeMs: number): void {
    const { revision, horizon, forgottenMs } = source.#shard(number)
    const shard = this.#shard(number)
    const offsets = [...shard.offsets, { index, offsetMs: timeMs - this.#timeMs }]
    Object.assign(shard, { revision, horizon, forgottenMs, offsets, owner: null, arriving: 0 })
    for (const [key, value] of source.values) {
      if (value.shard !== number) continue
      this.values.set(key, value)
      source.values.delete(key)
    }
    for (const [key, writes] of source.writes) {
      if (source.#shardOf(key) !== number) continue
      const known = this.writes.get(key) ?? []
      this.writes.set(key, [...known, ...writes.slice(known.length).map((write) => ({ ...write, index }))])
    }
    for (const [name, request] of source.requests) if (name.endsWith(`/${number}`)) this.requests.set(name, request)
    for (const [place, session] of source.#sessions) {
      if (!place.endsWith(`/${number}`)) continue
      this.#sessions.set(place, session)
      source.#sessions.delete(place)
    }
    for (const [name, lease] of source.#leases) {
      if (lease.shard !== number) continue
      this.#leases.set(name, lease)
      source.#leases.delete(name)
      const { endsMs } = source.#leaseEnds.get(name)!.at(-1)!
      this.#leaseEnds.set(name, [...(this.#leaseEnds.get(name) ?? []), { index, endsMs }])
    }
  }

  /** True if no lease and no expiring key remains. */
  get isLasting(): boolean {
    return this.#leases.size === 0 && [...this.values.values()].every(({ lifetime }) => lifetime === undefined)
  }

  get appliedIndex(): number {
    return this.#applied
  }

  /** Returns the expected responses for the entry at this index. If the entry is new, it is applied first. */
  expect(index: number, data: Uint8Array, proposed: Proposed): readonly Expected[] {
    if (index > this.#applied) {
      this.#applied = index
      this.#expected[index] = this.#apply(index, data, proposed)
      this.#times[index] = this.#timeMs
    }
    return this.#expected[index] ?? []
  }

  /**
   * Returns a key's remaining TTL at this index, measured in log time. Returns Infinity if the key does not expire, and
   * undefined if it does not exist.
   */
  timeLeftMs(key: string, index: number): number | undefined {
    const state = stateAt(this.writes.get(key) ?? [], index)
    if (state === undefined) return undefined
    const { lifetime } = state
    if (lifetime === undefined) return Number.POSITIVE_INFINITY
    const endsMs =
      'endsMs' in lifetime
        ? lifetime.endsMs
        : this.#leaseEnds.get(lifetime.lease)!.findLast((end) => end.index <= index)!.endsMs
    // The core's internal entries are not applied and have no timestamp.
    let timeMs: number | undefined
    for (let at = index; timeMs === undefined; at--) timeMs = this.#times[at]
    return endsMs - timeMs - this.#offsetMs(this.#shardOf(key), index)
  }

  /** Returns the invariant that a replica's results violate, or null if the results are correct. */
  problemOf(
    index: number,
    data: Uint8Array,
    results: readonly CommandResult[],
    proposed: Proposed,
  ): 'K2' | 'K3' | 'K4' | 'R14' | null {
    if (isMoveEntry(data)) return this.#isStepRight(index, data, results[0]) ? null : 'R14'
    const expected = this.expect(index, data, proposed)
    // Barrier entries are checked through the backups that they produce (backups.ts).
    if (isCutEntry(data)) return null
    const commands = isExpiryEntry(data) || isKeepEntry(data) ? [] : readBatch(data).commands
    if (expected.length !== results.length) return 'R14'
    for (const [position, { answer, isRepeat }] of expected.entries()) {
      const { status, version, revision, body } = results[position]!
      const isSame = status === answer.status && version === answer.version && revision === answer.revision
      if (isSame && toldBy(commands[position]!, body) === answer.told) continue
      if (isRepeat) return 'K3'
      if (status !== answer.status) return 'K4'
      return version === answer.version ? 'R14' : 'K2'
    }
    return null
  }

  #apply(index: number, data: Uint8Array, proposed: Proposed): Expected[] {
    this.#proposedUs = proposed.firstUs
    if (isExpiryEntry(data)) {
      this.#expire(index, data, proposed)
      return []
    }
    if (isCutEntry(data)) {
      this.#timeMs = Math.max(this.#timeMs, readCutEntry(data).stampMs)
      return []
    }
    if (isKeepEntry(data)) {
      this.#timeMs = Math.max(this.#timeMs, readKeepEntry(data).stampMs)
      return []
    }
    const { stampMs, session, birth, lowWater, commands } = readBatch(data)
    this.#timeMs = Math.max(this.#timeMs, stampMs)
    return commands.map((command) => {
      const place = `${toLatin1(session)}/${command.shard}`
      const shard = this.#shard(command.shard)
      if (!this.serves(command.shard)) {
        const { group, epoch } = shard.owner ?? { group: -1, epoch: -1 }
        const answer = { status: CommandStatus.moved, version: epoch, revision: group, told: undefined }
        return { answer, isRepeat: false }
      }
      const record = this.#sessions.get(place) ?? {
        floor: shard.horizon,
        birth: 0,
        touchedMs: 0,
        touchedUs: 0,
        lowWater: 0,
      }
      if (birth <= record.floor) {
        this.refusals++
        return {
          answer: {
            status: CommandStatus.expired,
            version: shard.forgottenMs && Math.max(shard.forgottenMs - this.#offsetMs(command.shard), 0),
            revision: shard.horizon,
            told: undefined,
          },
          isRepeat: false,
        }
      }
      const name = requestName(session, command.shard, command.sequence)
      const first = this.requests.get(name)
      const isRepeat = first !== undefined
      if (isRepeat) this.repeats++
      // The client has abandoned this request. It has no effect from now on, whether or not it was applied earlier.
      if (command.sequence < record.lowWater)
        return { answer: { status: CommandStatus.stale, version: 0, revision: 0, told: undefined }, isRepeat }
      if (first !== undefined) {
        // The response body of a request that had no effect is not retained.
        const isKept = first.answer.told === undefined || first.effects.length > 0
        return {
          answer: isKept ? first.answer : { status: CommandStatus.again, version: 0, revision: 0, told: undefined },
          isRepeat,
        }
      }
      record.lowWater = Math.max(record.lowWater, lowWater)
      record.birth = Math.max(record.birth, birth)
      record.touchedMs = this.#timeIn(command.shard)
      record.touchedUs = proposed.firstUs
      this.#sessions.set(place, record)
      const done = command.type === CommandType.lease ? this.#doLease(index, command) : this.#write(index, command)
      this.requests.set(name, { doneAt: { group: this.#options.group, index }, ...done })
      return { answer: done.answer, isRepeat }
    })
  }

  #write(index: number, command: Command): { answer: KnownAnswer; effects: readonly Effect[] } {
    const { answer, changes } = this.#execute(command)
    return { answer, effects: this.#change(index, command.shard, changes) }
  }

  /** Applies the changes under one revision. A null value deletes the key. */
  #change(index: number, shard: number, changes: ReadonlyMap<string, Held | null>): Effect[] {
    if (changes.size === 0) return []
    const revision = ++this.#shard(shard).revision
    return [...changes].map(([key, held]) => {
      const effect: Effect = {
        key,
        index,
        doneAt: { group: this.#options.group, index },
        revision,
        version: held?.version ?? 0,
        value: held?.value ?? null,
        lifetime: held?.lifetime,
      }
      if (held === null) this.values.delete(key)
      else this.values.set(key, { ...held, revision, shard })
      const writes = this.writes.get(key)
      if (writes === undefined) this.writes.set(key, [effect])
      else writes.push(effect)
      return effect
    })
  }

  #shard(shard: number): ReferenceShard {
    let state = this.#shards.get(shard)
    if (state === undefined) {
      state = {
        revision: 0,
        horizon: 0,
        forgottenMs: 0,
        offsets: [{ index: 0, offsetMs: 0 }],
        stays: [{ index: 0, isServed: this.#options.isFirst(shard) }],
        owner: null,
        arriving: 0,
      }
      this.#shards.set(shard, state)
    }
    return state
  }

  #expire(index: number, data: Uint8Array, { lastUs }: Proposed): void {
    const { stampMs, items } = readExpiryEntry(data)
    this.#timeMs = Math.max(this.#timeMs, stampMs)
    for (const { kind, shard, sinceMs, ttlMs, id } of items) {
      if (!this.serves(shard) || this.#timeIn(shard) <= sinceMs + ttlMs) continue
      if (kind === ExpiryKind.key) {
        const key = keyText(id)
        const lifetime = this.values.get(key)?.lifetime
        if (lifetime === undefined || !('endsMs' in lifetime) || lifetime.endsMs !== sinceMs) continue
        this.#options.onExpired(`key ${key}`, lastUs - lifetime.sinceUs, lifetime.ttlMs)
        this.#endKeys(index, shard, [key])
        continue
      }
      if (kind === ExpiryKind.lease) {
        const name = `${shard}/${toLatin1(id)}`
        const lease = this.#leases.get(name)
        if (lease?.sinceMs !== sinceMs || lease.ttlMs !== ttlMs) continue
        this.#options.onExpired(`a lease of shard ${shard}`, lastUs - lease.sinceUs, ttlMs)
        this.#endLease(index, name)
        continue
      }
      const place = `${toLatin1(id)}/${shard}`
      const record = this.#sessions.get(place)
      if (record === undefined || record.touchedMs !== sinceMs) continue
      this.#options.onExpired(`a session of shard ${shard}`, lastUs - record.touchedUs, ttlMs)
      const state = this.#shard(shard)
      state.horizon = Math.max(state.horizon, record.birth)
      state.forgottenMs = Math.max(state.forgottenMs, sinceMs + 1)
      this.#sessions.delete(place)
      this.forgotten++
    }
  }

  #endKeys(index: number, shard: number, keys: readonly string[]): Effect[] {
    for (const key of keys) this.ended.add(key)
    return this.#change(index, shard, new Map(keys.map((key) => [key, null])))
  }

  #endLease(index: number, name: string): Effect[] {
    const { shard } = this.#leases.get(name)!
    this.#leases.delete(name)
    const keys = [...this.values].filter(
      ([, { lifetime }]) => lifetime !== undefined && 'lease' in lifetime && lifetime.lease === name,
    )
    return this.#endKeys(
      index,
      shard,
      keys.map(([key]) => key),
    )
  }

  /** Resolves the expiry that a write requests. Returns null if its lease no longer exists. */
  #lifetimeOf(shard: number, wanted: WantedLifetime): ReferenceLifetime | null {
    if (wanted === undefined) return undefined
    if (typeof wanted === 'number')
      return { endsMs: this.#timeIn(shard) + wanted, ttlMs: wanted, sinceUs: this.#proposedUs }
    const lease = `${shard}/${toLatin1(wanted)}`
    return this.#leases.has(lease) ? { lease } : null
  }

  #doLease(index: number, { shard, key, value }: Command): { answer: KnownAnswer; effects: readonly Effect[] } {
    const name = `${shard}/${toLatin1(key)}`
    const { action, ttlMs } = readLeaseAction(value!)
    const lease = this.#leases.get(name)
    let status: CommandStatus = CommandStatus.ok
    let effects: readonly Effect[] = []
    if (action === LeaseAction.revoke && lease !== undefined) effects = this.#endLease(index, name)
    else if (lease !== undefined) Object.assign(lease, { sinceMs: this.#timeIn(shard), sinceUs: this.#proposedUs })
    else if (action === LeaseAction.grant)
      this.#leases.set(name, { shard, ttlMs, sinceMs: this.#timeIn(shard), sinceUs: this.#proposedUs })
    else status = CommandStatus.leaseLost
    const granted = this.#leases.get(name)
    if (granted !== undefined) {
      const end = { index, endsMs: granted.sinceMs + granted.ttlMs }
      const ends = this.#leaseEnds.get(name)
      if (ends === undefined) this.#leaseEnds.set(name, [end])
      else ends.push(end)
    }
    return { answer: { status, version: 0, revision: this.#shard(shard).revision, told: undefined }, effects }
  }

  #execute(command: Command): { answer: KnownAnswer; changes: ReadonlyMap<string, Held | null> } {
    const { type, shard, fence } = command
    const without = (status: CommandStatus, version: number, revision: number, told?: string) => ({
      answer: { status, version, revision, told },
      changes: new Map<string, Held | null>(),
    })
    if (fence !== undefined) {
      const guard = this.values.get(keyText(fence.key))
      if ((guard?.revision ?? 0) !== fence.revision)
        return without(CommandStatus.fenced, guard?.version ?? 0, guard?.revision ?? 0)
    }
    const raised = this.#shard(shard).revision + 1
    if (type === CommandType.transaction) {
      const transacted = this.#transact(shard, readTransaction(command.value!), raised)
      if (transacted === null) return without(CommandStatus.leaseLost, 0, raised - 1)
      const { told, changes } = transacted
      const revision = changes.size === 0 ? raised - 1 : raised
      return { answer: { status: CommandStatus.ok, version: 0, revision, told }, changes }
    }
    const key = keyText(command.key)
    const before = this.values.get(key)
    const version = before?.version ?? 0
    const revision = before?.revision ?? 0
    if ((command.ifVersion ?? version) !== version || (command.ifRevision ?? revision) !== revision) {
      return without(CommandStatus.conditionFailed, version, revision)
    }
    switch (type) {
      case CommandType.put: {
        const lifetime = this.#lifetimeOf(shard, command.lifetime)
        if (lifetime === null) return without(CommandStatus.leaseLost, 0, raised - 1)
        const held = { version: version + 1, value: toLatin1(command.value!), lifetime }
        return {
          answer: { status: CommandStatus.ok, version: version + 1, revision: raised, told: undefined },
          changes: new Map([[key, held]]),
        }
      }
      case CommandType.delete:
        if (before === undefined) return without(CommandStatus.absent, 0, raised - 1)
        return {
          answer: { status: CommandStatus.ok, version: 0, revision: raised, told: undefined },
          changes: new Map([[key, null]]),
        }
      case CommandType.increment: {
        const text = before?.value ?? '0'
        const isNumber = number.test(text) && BigInt(text) >= least && BigInt(text) <= greatest
        if (!isNumber) return without(CommandStatus.notANumber, version, revision)
        const sum = BigInt(text) + decodeInteger(command.value!)
        if (sum < least || sum > greatest) return without(CommandStatus.outOfRange, version, revision)
        const held = { version: version + 1, value: sum.toString(), lifetime: before?.lifetime }
        return {
          answer: { status: CommandStatus.ok, version: version + 1, revision: raised, told: held.value },
          changes: new Map([[key, held]]),
        }
      }
      case CommandType.lease:
        throw new Error('A lease command cannot be executed as a write')
      default:
        return type satisfies never
    }
  }

  /** Evaluates a transaction. Returns null if it attaches a key to a lease that no longer exists. */
  #transact(
    shard: number,
    { wantsResults, compares, branches }: Transaction,
    raised: number,
  ): { told: string | undefined; changes: Map<string, Held | null> } | null {
    /** The keys whose last step attaches them to a missing lease. Only the last write of each key counts. */
    const lost = new Set<string>()
    const succeeded = compares.every((compare) => this.#holds(compare))
    const changes = new Map<string, Held | null>()
    const steps = branches[succeeded ? 0 : 1].map(({ kind, key: bytes, value, lifetime: wanted }) => {
      const key = keyText(bytes)
      const change = changes.get(key)
      const stored = this.values.get(key)
      const now = change === undefined ? stored && { ...stored } : change && { ...change, revision: raised }
      switch (kind) {
        case StepKind.put: {
          const version = (now?.version ?? 0) + 1
          const lifetime = this.#lifetimeOf(shard, wanted)
          if (lifetime === null) lost.add(key)
          else lost.delete(key)
          changes.set(key, { version, value: toLatin1(value!), lifetime: lifetime ?? undefined })
          return version
        }
        case StepKind.delete:
          lost.delete(key)
          if (stored === undefined) changes.delete(key)
          else changes.set(key, null)
          return now !== undefined && now !== null
        case StepKind.get:
          return now && { version: now.version, revision: now.revision, value: now.value }
        default:
          return kind satisfies never
      }
    })
    if (lost.size > 0) return null
    return { told: wantsResults ? describeSteps(succeeded, steps) : undefined, changes }
  }

  #holds({ key, version, revision, value, isAbsent }: KeyCondition): boolean {
    const stored = this.values.get(keyText(key))
    return (
      (version ?? stored?.version ?? 0) === (stored?.version ?? 0) &&
      (revision ?? stored?.revision ?? 0) === (stored?.revision ?? 0) &&
      (value === undefined || toLatin1(value) === stored?.value) &&
      (isAbsent ?? stored === undefined) === (stored === undefined)
    )
  }
}
