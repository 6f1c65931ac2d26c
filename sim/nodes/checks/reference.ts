/**
 * ReferenceMachine: what a group's log means, written down a second time in the plainest way: a Map of keys, and every
 * request with its answer and its effects, for ever.
 *
 * The replicas' answers at each index are compared with this one's, so a state that lost or repeated anything shows at
 * the next write that touches it. What clients were told is compared with it too (`requests.ts`): it knows the truth of
 * each unknown outcome.
 *
 * It forgets sessions as the log says, but not their answers: a request that has an effect twice shows as one, whenever
 * that is.
 *
 * Invariants:
 * 1. It is fed with each committed entry once, in order.
 * 2. A request (session, sequence) has an effect once (K3).
 * 3. Each write raises the version of its key by one, beginning at 1 (K2).
 * 4. All writes of one command have one revision, and are seen together or not at all (K6).
 * 5. A shard that another group installs is what it was in the group that froze it, as a whole and at once: how it got
 *    there is not looked at.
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
  /** One unit a byte. */
  readonly value: string
  readonly shard: number
  readonly lifetime: ReferenceLifetime
}

/**
 * What a key lasts with: for ever, until a log time, or as long as a lease. `sinceUs`: when, in truth, its write was
 * proposed first.
 */
export type ReferenceLifetime =
  | { readonly endsMs: number; readonly ttlMs: number; readonly sinceUs: number }
  | { readonly lease: string }
  | undefined

/** The place of an entry. */
export interface LogPlace {
  readonly group: number
  readonly index: number
}

/** What a request did to one key. */
export interface Effect extends KnownWrite {
  readonly key: string
  /** Where it was done. Its `index` is that from which the group has it, which may have got it with its shard. */
  readonly doneAt: LogPlace
  /** How long the key lasts from then on. */
  readonly lifetime: ReferenceLifetime
}

export interface KnownAnswer {
  readonly status: CommandStatus
  readonly version: number
  readonly revision: number
  /** What its body says, in a form that can be compared; undefined for none. */
  readonly told: string | undefined
}

export interface KnownRequest {
  readonly doneAt: LogPlace
  readonly answer: KnownAnswer
  readonly effects: readonly Effect[]
}

/** The name of a request. It ends with its shard. */
export function requestName(session: Uint8Array, shard: number, sequence: number): string {
  return `${toLatin1(session)}/${sequence}/${shard}`
}

/** What the body of an answer says, in a form that can be compared. */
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
  /** The request had come before. */
  readonly isRepeat: boolean
}

/** When, in truth, an entry was proposed: first, and last. */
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
  /** What its time is ahead of the group's, from which index on. */
  offsets: readonly { readonly index: number; readonly offsetMs: number }[]
  /** Whether the group serves it, from which index on. */
  stays: readonly { readonly index: number; readonly isServed: boolean }[]
  /** Whom the group names in its stead; null while it serves it, or knows nothing of it. */
  owner: ShardOwner | null
  /** The move by which it arrives, or 0. */
  arriving: number
}

export interface ReferenceOptions {
  readonly group: number
  readonly shards: number
  /** Whether the group was given a shard at first. */
  readonly isFirst: (shard: number) => boolean
  /** Told of everything that expires: for how long it has lived in truth, and was to live. */
  readonly onExpired: (what: string, livedUs: number, ttlMs: number) => void
  /**
   * The group that has frozen a shard for this one, by a move. It must be found, and nobody else may serve the shard.
   */
  readonly sourceOf: (shard: number, epoch: number, group: number) => ReferenceMachine
  /** The group is about to serve a shard again that it has kept. */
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
  /** By key, as text. */
  readonly values = new Map<string, ReferenceValue>()
  /** By key: all its writes, in order. */
  readonly writes = new Map<string, Effect[]>()
  /** By name: every request that was ever applied. */
  readonly requests = new Map<string, KnownRequest>()
  readonly #shards = new Map<number, ReferenceShard>()
  /** By session and shard. */
  readonly #sessions = new Map<string, ReferenceSession>()
  readonly #options: ReferenceOptions
  /** By index: what the first replica said of the step of a move. */
  readonly #steps = new Map<number, string>()
  /** By shard and id. */
  readonly #leases = new Map<string, ReferenceLease>()
  /** By shard and id: when each lease was to end, from which index on. */
  readonly #leaseEnds = new Map<string, { readonly index: number; readonly endsMs: number }[]>()
  /** By index. */
  readonly #times: number[] = [0]
  /** Keys that were deleted because their time was over, or their lease. */
  readonly ended = new Set<string>()
  /** When the entry that is being applied was proposed first. */
  #proposedUs = 0
  #timeMs = 0
  /** Sessions that were forgotten for their silence, and requests that came too late for theirs. */
  forgotten = 0
  refusals = 0
  /** Commands that repeated an earlier request. */
  repeats = 0
  /** The expected answers at each index. */
  readonly #expected: (readonly Expected[])[] = []
  #applied = 0

  constructor(options: ReferenceOptions) {
    this.#options = options
  }

  /** Whether the group serves a shard at this index of its log. Default: now. */
  serves(shard: number, index = Number.POSITIVE_INFINITY): boolean {
    return this.#shard(shard).stays.findLast((stay) => stay.index <= index)!.isServed
  }

  /** By which move, and to which group, the shard was frozen here last; null when it was not. */
  frozenFor(shard: number): ShardOwner | null {
    return this.#shard(shard).owner
  }

  #shardOf(key: string): number {
    return shardOf(Buffer.from(key, 'utf8'), this.#options.shards)
  }

  /** A shard's time is ahead of the group's. */
  #offsetMs(shard: number, index = Number.POSITIVE_INFINITY): number {
    return this.#shard(shard).offsets.findLast((offset) => offset.index <= index)!.offsetMs
  }

  #timeIn(shard: number): number {
    return this.#timeMs + this.#offsetMs(shard)
  }

  /** A step of a move: what it comes to the first replica says, and all others must say the same. */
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

  /** Has a shard from this index on, as it was in another group. */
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

  /** Whether nothing is left that ends by itself. */
  get isLasting(): boolean {
    return this.#leases.size === 0 && [...this.values.values()].every(({ lifetime }) => lifetime === undefined)
  }

  get appliedIndex(): number {
    return this.#applied
  }

  /** The answers that the entry at this index must get; its bytes are needed when it is the next one. */
  expect(index: number, data: Uint8Array, proposed: Proposed): readonly Expected[] {
    if (index > this.#applied) {
      this.#applied = index
      this.#expected[index] = this.#apply(index, data, proposed)
      this.#times[index] = this.#timeMs
    }
    return this.#expected[index] ?? []
  }

  /**
   * For how long a key was to last at this index, by the log time there: Infinity for ever, undefined when it is
   * absent.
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
    // Entries of the core's own are not applied, and have no time.
    let timeMs: number | undefined
    for (let at = index; timeMs === undefined; at--) timeMs = this.#times[at]
    return endsMs - timeMs - this.#offsetMs(this.#shardOf(key), index)
  }

  /** The invariant that a replica's answers break; null when they are right. */
  problemOf(
    index: number,
    data: Uint8Array,
    results: readonly CommandResult[],
    proposed: Proposed,
  ): 'K2' | 'K3' | 'K4' | 'R14' | null {
    if (isMoveEntry(data)) return this.#isStepRight(index, data, results[0]) ? null : 'R14'
    const expected = this.expect(index, data, proposed)
    // What it is good for shows in the backups (backups.ts).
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
      // The client has given this request up: whether it came before or not, it has no effect from now on.
      if (command.sequence < record.lowWater)
        return { answer: { status: CommandStatus.stale, version: 0, revision: 0, told: undefined }, isRepeat }
      if (first !== undefined) {
        // What had no effect is not kept with all that it told.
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

  /** Makes the changes (null deletes), which share a revision. */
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

  /** What a write asks for; null when its lease is gone. */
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
        throw new Error('a lease is no write')
      default:
        return type satisfies never
    }
  }

  /** Null when a lease is gone that a key was to last with. */
  #transact(
    shard: number,
    { wantsResults, compares, branches }: Transaction,
    raised: number,
  ): { told: string | undefined; changes: Map<string, Held | null> } | null {
    /** By key: what was asked for last; only what is left in the end counts. */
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
