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
 * 6. No command and no expiry changes a key that a prepared part has locked (reference-steps.ts).
 * 7. No put that respects guards passes one (reference-guards.ts).
 */

import { fromLatin1, toLatin1 } from '../../../src/base/bytes.js'
import { Reader } from '../../../src/base/codec.js'
import { MoveRefusal } from '../../../src/engine/machine/moves.js'
import type { ValueRecord } from '../../../src/engine/machine/records/value-record.js'
import { isBarrierEntry, readBarrierEntry } from '../../../src/protocol/entries/barrier-entry.js'
import {
  type Command,
  type CommandResult,
  CommandStatus,
  CommandType,
  lockedVersion,
  metaGroup,
  metaShard,
  readBatch,
  readLeaseAction,
} from '../../../src/protocol/entries/command.js'
import { readNumbers, StepOutcome } from '../../../src/protocol/entries/commit-step.js'
import { isDowntimeEntry, readDowntimeEntry } from '../../../src/protocol/entries/downtime-entry.js'
import type { WantedLifetime } from '../../../src/protocol/entries/expiry.js'
import { LeaseAction } from '../../../src/protocol/entries/expiry.js'
import { ExpiryKind, isExpiryEntry, readExpiryEntry } from '../../../src/protocol/entries/expiry-entry.js'
import {
  isReleaseEntry,
  isRetentionEntry,
  isRunEntry,
  readReleaseEntry,
  readRetentionEntry,
} from '../../../src/protocol/entries/history-entries.js'
import { decodeInteger } from '../../../src/protocol/entries/integer.js'
import {
  isMoveEntry,
  MoveAction,
  type MovedShard,
  type MoveEntry,
  readMoveEntry,
} from '../../../src/protocol/entries/move-entry.js'
import {
  type KeyCondition,
  readStepResults,
  readTransaction,
  StepKind,
  type Transaction,
} from '../../../src/protocol/entries/transaction.js'
import { accessOf, type KeyWrite, keepExpiry } from '../../../src/protocol/keys/footprint.js'
import { isClaimName } from '../../../src/protocol/keys/reserved-keys.js'
import { shardOf } from '../../../src/protocol/keys/sharding.js'
import type { ShardOwner } from '../../../src/protocol/messages/kv-protocol.js'
import { isPinEntry, readPinStep } from '../../../src/protocol/messages/pin-protocol.js'
import type { Invariant } from '../../violation.js'
import type { CommitOrder } from './commit-order.js'
import type { Effect, KnownRequest, KnownResponse, ReferenceExpiry } from './effects.js'
import { stateAt } from './known-order.js'
import { ReferenceGuards } from './reference-guards.js'
import { contendedKey, ReferenceSteps } from './reference-steps.js'

export interface ReferenceValue {
  readonly version: number
  readonly revision: number
  /** The value as a latin1 string. */
  readonly value: string
  readonly shard: number
  readonly expiry: ReferenceExpiry
}

/** Returns the unique name of a request. The name ends with the shard number. */
export function requestName(session: Uint8Array, shard: number, sequence: number): string {
  return `${toLatin1(session)}/${sequence}/${shard}`
}

/** Converts the body of a response to a string that can be compared. */
export function describeBody(
  { type, value }: Pick<Command, 'type' | 'value'>,
  { body, version, status }: Pick<CommandResult, 'body' | 'version'> & { readonly status?: CommandStatus },
): string | undefined {
  if (body === undefined) return undefined
  if (status === CommandStatus.guarded) return toLatin1(body)
  if (type === CommandType.step)
    return version === StepOutcome.done ? readNumbers(new Reader(body)).join() : contendedKey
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

/** Returns the most specific invariant that a wrong result of a new request violates. */
function invariantOfMismatch(
  { type }: Pick<Command, 'type'>,
  actual: CommandResult,
  expected: KnownResponse,
): Invariant {
  const isOnlyOne = (status: CommandStatus) => (actual.status === status) !== (expected.status === status)
  if (isOnlyOne(CommandStatus.moved)) return 'S1'
  if (actual.status === CommandStatus.guarded || expected.status === CommandStatus.guarded) return 'I3'
  if (isOnlyOne(CommandStatus.again)) return 'X11'
  if (isOnlyOne(CommandStatus.leaseLost)) return 'L4'
  if (actual.status !== expected.status || actual.version === expected.version) return 'R14'
  // The result of a commit step has its outcome in place of a version.
  return type === CommandType.step ? 'X11' : 'K2'
}

interface Expected {
  readonly response: KnownResponse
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
  sessionStart: number
  touchedMs: number
  touchedUs: number
  lowWater: number
}

interface ReferenceShard {
  revision: number
  expiryWatermark: number
  forgottenMs: number
  /** The offset of the shard's time from the group's time, with the index from which each offset applies. */
  offsets: readonly { readonly index: number; readonly offsetMs: number }[]
  /** The downtime that has been counted against the TTLs of keys, with the index from which each total applies. */
  downtimes: readonly { readonly index: number; readonly totalMs: number }[]
  /** Whether the group serves the shard, with the index from which each value applies. */
  ownership: readonly { readonly index: number; readonly isServed: boolean }[]
  /**
   * The owner to which the group redirects requests. Null while the group serves the shard, or if it knows no owner.
   */
  owner: ShardOwner | null
  /** The epoch of the move that is bringing the shard to this group, or 0. */
  arriving: number
  /** The number of parts of that move that have arrived, and the prefixes of the guards in them. */
  arrived: { readonly parts: number; readonly guards: readonly string[] }
}

export interface ReferenceOptions {
  readonly group: number
  readonly shards: number
  /** Returns whether the shard was assigned to this group at bootstrap. */
  readonly isInitial: (shard: number) => boolean
  /** Called for every expiry, with the true elapsed time and the TTL. */
  readonly onExpired: (description: string, elapsedUs: number, ttlMs: number) => void
  /**
   * Returns the machine of the group that froze a shard for this group in the given move. That group must exist, and no
   * other group may serve the shard.
   */
  readonly sourceOf: (shard: number, epoch: number, group: number) => ReferenceMachine
  /** Called before the group resumes serving a shard whose move was cancelled. */
  readonly onKept: (shard: number, group: number) => void
  /** Called when a shard is installed without a guard that it had. */
  readonly onUnguarded: (shard: number, prefix: string) => void
  readonly commitOrder: CommitOrder
  readonly reach: (state: string) => void
}

interface StoredValue {
  readonly version: number
  readonly value: string
  readonly expiry: ReferenceExpiry
}

interface ReferenceLease {
  readonly shard: number
  readonly ttlMs: number
  sinceMs: number
  sinceUs: number
}

const minInteger = -(2n ** 63n)
const maxInteger = 2n ** 63n - 1n
const number = /^(0|-?[1-9][0-9]{0,18})$/

/** Lists the keys that a command may put, in either branch of a `txn`. None of these puts maintains an index. */
function putsOf({ type, key, value }: Command): { name: string; viewLength: number }[] {
  const steps = type === CommandType.transaction ? readTransaction(value!).branches.flat() : []
  const isPut = type === CommandType.put || type === CommandType.increment
  const puts = isPut ? [{ key }] : steps.filter(({ kind }) => kind === StepKind.put)
  return puts.map((put) => ({ name: toLatin1(put.key), viewLength: 0 }))
}

export class ReferenceMachine {
  /** The current values, by key. */
  readonly values = new Map<string, ReferenceValue>()
  /** All writes of each key, in order. */
  readonly writes = new Map<string, Effect[]>()
  /** Every request that was ever applied, by request name. */
  readonly requests = new Map<string, KnownRequest>()
  /** The prepared parts, commit records and generations. */
  readonly steps: ReferenceSteps
  readonly guards: ReferenceGuards
  readonly #shards = new Map<number, ReferenceShard>()
  /** The sessions, by session id and shard. */
  readonly #sessions = new Map<string, ReferenceSession>()
  readonly #options: ReferenceOptions
  /** For each index that holds a move step, the result from the first replica that applied it. */
  readonly #steps = new Map<number, string>()
  /** The leases, by shard and id. */
  readonly #leases = new Map<string, ReferenceLease>()
  /** The expiry times of each lease (by shard and id), with the index from which each time applies. */
  readonly #leaseExpiries = new Map<string, { readonly index: number; readonly expiresAtMs: number }[]>()
  /** The log time at each index. */
  readonly #times: number[] = [0]
  /** The keys that were deleted because their TTL passed or their lease ended. */
  readonly expiredKeys = new Set<string>()
  /** The true time at which the entry being applied was first proposed. */
  #proposedUs = 0
  #timeMs = 0
  /** The number of idle sessions that expired, and of requests that were refused because their session had expired. */
  expiredSessions = 0
  refusals = 0
  /** The number of commands that duplicated an earlier request. */
  repeats = 0
  /** The expected responses at each index. */
  readonly #expected: (readonly Expected[])[] = []
  #applied = 0

  constructor(options: ReferenceOptions) {
    this.#options = options
    this.guards = new ReferenceGuards(options.shards, options.reach)
    this.steps = new ReferenceSteps({
      guards: this.guards,
      group: options.group,
      commitOrder: options.commitOrder,
      serves: (shard) => this.serves(shard),
      revisionOfShard: (shard) => this.#shard(shard).revision,
      read: (key) => this.values.get(key),
      reach: options.reach,
      hasLease: (shard, id) => this.#leases.has(`${shard}/${id}`),
      write: (index, shard, writes) => this.#writeCommitted(index, shard, writes),
    })
  }

  /** Returns whether the group serves a shard at a log index, by default the latest. */
  serves(shard: number, index = Number.POSITIVE_INFINITY): boolean {
    return this.#shard(shard).ownership.findLast((change) => change.index <= index)!.isServed
  }

  /** Returns the target group and epoch of the move for which the shard was last frozen here, or null. */
  frozenFor(shard: number): ShardOwner | null {
    return this.#shard(shard).owner
  }

  #shardOf(key: string): number {
    return shardOf(fromLatin1(key), this.#options.shards)
  }

  /** Returns the offset of a shard's time from the group's time. */
  #offsetMs(shard: number, index = Number.POSITIVE_INFINITY): number {
    return this.#shard(shard).offsets.findLast((offset) => offset.index <= index)!.offsetMs
  }

  /** Returns how far the deadline of a key with a TTL is ahead of its shard's time. */
  #downtimeMs(shard: number, key: string, index = Number.POSITIVE_INFINITY): number {
    return isClaimName(key) ? 0 : this.#shard(shard).downtimes.findLast((each) => each.index <= index)!.totalMs
  }

  #timeIn(shard: number): number {
    return this.#timeMs + this.#offsetMs(shard)
  }

  /** Checks a step of a move. The first replica to apply the step defines its result, and all others must agree. */
  #checkMoveStep(index: number, data: Uint8Array, result: CommandResult | undefined): boolean {
    const encoded = JSON.stringify(result)
    const first = this.#steps.get(index)
    if (first !== undefined) return first === encoded
    this.#steps.set(index, encoded)
    const entry = readMoveEntry(data)
    this.#applied = index
    this.#timeMs = Math.max(this.#timeMs, entry.stampMs)
    this.#times[index] = this.#timeMs
    this.#expected[index] = []
    if (result !== undefined) this.#move(index, entry, result)
    return result !== undefined
  }

  #move(index: number, entry: MoveEntry, { status, revision: reason }: CommandResult): void {
    const { shard: number, epoch } = entry
    const shard = this.#shard(number)
    const isDone = status === CommandStatus.ok
    const isServed = this.serves(number)
    const setServed = (serves: boolean) => {
      shard.ownership = [...shard.ownership, { index, isServed: serves }]
    }
    if (isDone) this.#moveGuards(entry)
    if (entry.action === MoveAction.freeze && isDone && isServed) {
      this.guards.freeze(number)
      shard.owner = { group: entry.group, epoch }
      setServed(false)
    } else if (entry.action === MoveAction.resume && !isServed && shard.owner?.epoch === epoch) {
      this.#options.onKept(number, this.#options.group)
      shard.owner = null
      setServed(true)
    } else if (entry.action === MoveAction.arrive && isDone && shard.arriving !== epoch) {
      shard.owner = { group: entry.group, epoch: epoch - 1 }
      shard.arriving = epoch
      shard.arrived = { parts: 0, guards: [] }
    } else if (entry.action === MoveAction.arrive && reason === MoveRefusal.unclean && shard.arriving > 0) {
      shard.owner = { group: shard.owner!.group, epoch: shard.arriving + 1 }
      shard.arriving = 0
    } else if (entry.action === MoveAction.refuse && isDone) {
      shard.owner = { group: entry.group, epoch: epoch + 1 }
      shard.arriving = 0
    } else if (entry.action === MoveAction.install && isDone && shard.arriving === epoch) {
      const source = this.#options.sourceOf(number, epoch, this.#options.group)
      const missing = source.guards.missingFrom(number, shard.arrived.guards)
      if (missing !== undefined) this.#options.onUnguarded(number, missing.prefix)
      this.#installShard(index, number, source, entry.state)
      setServed(true)
    }
  }

  /** Applies what a successful step of a move does to the guards. A repeated step succeeds too, but does nothing. */
  #moveGuards(entry: MoveEntry): void {
    const shard = this.#shard(entry.shard)
    const { arriving, arrived, owner } = shard
    if (entry.action === MoveAction.release && owner?.epoch === entry.epoch) this.guards.release(entry.shard)
    if (entry.action !== MoveAction.fill && entry.action !== MoveAction.install) return
    if (arriving !== entry.epoch || arrived.parts !== entry.part) return
    shard.arrived = { parts: entry.part + 1, guards: [...arrived.guards, ...this.guards.adopt(entry.records)] }
  }

  /** Takes over a shard's state from another group, effective from this index. */
  #installShard(index: number, number: number, source: ReferenceMachine, { timeMs, downtimeMs }: MovedShard): void {
    const { revision, expiryWatermark, forgottenMs } = source.#shard(number)
    const shard = this.#shard(number)
    const offsets = [...shard.offsets, { index, offsetMs: timeMs - this.#timeMs }]
    const downtimes = [...shard.downtimes, { index, totalMs: downtimeMs }]
    Object.assign(shard, { revision, expiryWatermark, forgottenMs, offsets, downtimes, owner: null, arriving: 0 })
    this.steps.set(index, number, source.steps.at(number))
    if (this.steps.at(number).parts.length > 0) this.#options.reach('prepared-part-moved')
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
    for (const [sessionKey, session] of source.#sessions) {
      if (!sessionKey.endsWith(`/${number}`)) continue
      this.#sessions.set(sessionKey, session)
      source.#sessions.delete(sessionKey)
    }
    for (const [name, lease] of source.#leases) {
      if (lease.shard !== number) continue
      this.#leases.set(name, lease)
      source.#leases.delete(name)
      const { expiresAtMs } = source.#leaseExpiries.get(name)!.at(-1)!
      this.#leaseExpiries.set(name, [...(this.#leaseExpiries.get(name) ?? []), { index, expiresAtMs }])
    }
  }

  /** True if no lease and no expiring key remains. */
  get hasNoExpiries(): boolean {
    return this.#leases.size === 0 && [...this.values.values()].every(({ expiry }) => expiry === undefined)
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
    const { expiry } = state
    if (expiry === undefined) return Number.POSITIVE_INFINITY
    const expiresAtMs =
      'expiresAtMs' in expiry
        ? expiry.expiresAtMs - this.#downtimeMs(this.#shardOf(key), key, index)
        : this.#leaseExpiries.get(expiry.lease)!.findLast((end) => end.index <= index)!.expiresAtMs
    // The core's internal entries are not applied and have no timestamp.
    let timeMs: number | undefined
    for (let at = index; timeMs === undefined; at--) timeMs = this.#times[at]
    return expiresAtMs - timeMs - this.#offsetMs(this.#shardOf(key), index)
  }

  /**
   * Describes a key whose record differs from what the log gives for an index, or returns null. It compares every key
   * that was ever written in the shards that the group serves at that index, or only in `onlyShard`.
   */
  differenceAt(index: number, read: (key: Uint8Array) => ValueRecord | undefined, onlyShard?: number): string | null {
    for (const [key, writes] of this.writes) {
      const shard = this.#options.group === metaGroup ? metaShard : this.#shardOf(key)
      if (shard !== (onlyShard ?? shard) || !this.serves(shard, index)) continue
      const record = read(fromLatin1(key))
      const state = stateAt(writes, index)
      const actual = JSON.stringify(record && [record.version, record.revision, toLatin1(record.value)])
      const expected = JSON.stringify(state && [state.version, state.revision, state.value])
      if (actual !== expected) return `${key} as ${actual}, but the log has ${expected}`
    }
    return null
  }

  /** Returns the invariant that a replica's results violate, or null if the results are correct. */
  violationOf(
    index: number,
    data: Uint8Array,
    results: readonly CommandResult[],
    proposed: Proposed,
  ): Invariant | null {
    if (isMoveEntry(data)) return this.#checkMoveStep(index, data, results[0]) ? null : 'R14'
    const expected = this.expect(index, data, proposed)
    // Barriers and pins are checked through the backups and snapshots that they produce.
    if (isBarrierEntry(data) || isPinEntry(data)) return null
    if (isDowntimeEntry(data) || isRunEntry(data)) return results.length === 0 ? null : 'R14'
    const commands =
      isExpiryEntry(data) || isRetentionEntry(data) || isReleaseEntry(data) ? [] : readBatch(data).commands
    if (expected.length !== results.length) return 'R14'
    for (const [position, { response, isRepeat }] of expected.entries()) {
      const { status, version, revision, body } = results[position]!
      const isSame = status === response.status && version === response.version && revision === response.revision
      if (isSame && describeBody(commands[position]!, { body, version, status }) === response.bodyText) continue
      return isRepeat ? 'K3' : invariantOfMismatch(commands[position]!, results[position]!, response)
    }
    return null
  }

  #apply(index: number, data: Uint8Array, proposed: Proposed): Expected[] {
    this.#proposedUs = proposed.firstUs
    if (isExpiryEntry(data)) {
      this.#expire(index, data, proposed)
      return []
    }
    if (isRunEntry(data)) return []
    if (isBarrierEntry(data)) {
      this.#timeMs = Math.max(this.#timeMs, readBarrierEntry(data).stampMs)
      return []
    }
    if (isPinEntry(data)) {
      this.#timeMs = Math.max(this.#timeMs, readPinStep(data).stampMs)
      return []
    }
    if (isReleaseEntry(data)) {
      this.#timeMs = Math.max(this.#timeMs, readReleaseEntry(data).stampMs)
      return []
    }
    if (isDowntimeEntry(data)) {
      const { stampMs, downtimeMs, shards } = readDowntimeEntry(data)
      this.#timeMs = Math.max(this.#timeMs, stampMs)
      if (downtimeMs > 0) this.#options.reach('downtime-counted')
      for (const shard of shards.map((number) => this.#shard(number)))
        shard.downtimes = [...shard.downtimes, { index, totalMs: shard.downtimes.at(-1)!.totalMs + downtimeMs }]
      return []
    }
    if (isRetentionEntry(data)) {
      this.#timeMs = Math.max(this.#timeMs, readRetentionEntry(data).stampMs)
      return []
    }
    const { stampMs, session, sessionStart: birth, lowWater, commands } = readBatch(data)
    this.#timeMs = Math.max(this.#timeMs, stampMs)
    return commands.map((command) => {
      const sessionKey = `${toLatin1(session)}/${command.shard}`
      const shard = this.#shard(command.shard)
      if (!this.serves(command.shard)) {
        const { group, epoch } = shard.owner ?? { group: -1, epoch: -1 }
        const response = { status: CommandStatus.moved, version: epoch, revision: group, bodyText: undefined }
        return { response, isRepeat: false }
      }
      const record = this.#sessions.get(sessionKey) ?? {
        floor: shard.expiryWatermark,
        sessionStart: 0,
        touchedMs: 0,
        touchedUs: 0,
        lowWater: 0,
      }
      if (birth <= record.floor) {
        this.refusals++
        return {
          response: {
            status: CommandStatus.expired,
            version: shard.forgottenMs && Math.max(shard.forgottenMs - this.#offsetMs(command.shard), 0),
            revision: shard.expiryWatermark,
            bodyText: undefined,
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
        return { response: { status: CommandStatus.stale, version: 0, revision: 0, bodyText: undefined }, isRepeat }
      if (first !== undefined) {
        // The response body of a request that had no effect is not retained, except for a step that met no conflict.
        const { bodyText } = first.response
        const isCommit = command.type === CommandType.step && bodyText !== contendedKey
        const isKept = bodyText === undefined || first.effects.length > 0 || isCommit
        return {
          response: isKept
            ? first.response
            : { status: CommandStatus.again, version: 0, revision: 0, bodyText: undefined },
          isRepeat,
        }
      }
      record.lowWater = Math.max(record.lowWater, lowWater)
      record.sessionStart = Math.max(record.sessionStart, birth)
      record.touchedMs = this.#timeIn(command.shard)
      record.touchedUs = proposed.firstUs
      this.#sessions.set(sessionKey, record)
      const done = this.#run(index, command)
      this.requests.set(name, { doneAt: { group: this.#options.group, index }, ...done })
      return { response: done.response, isRepeat }
    })
  }

  #run(index: number, command: Command): { response: KnownResponse; effects: readonly Effect[] } {
    const { type, shard } = command
    if (type === CommandType.step) return this.steps.apply(index, shard, command.value!)
    if (type === CommandType.guard) {
      this.guards.change(toLatin1(command.key), command.value!)
      return { response: { status: CommandStatus.ok, version: 0, revision: 0, bodyText: undefined }, effects: [] }
    }
    const refusal = command.respectsGuards ? this.guards.refusal(putsOf(command)) : null
    if (refusal !== null) return { response: refusal, effects: [] }
    if (this.#isLocked(command)) {
      this.#options.reach('write-met-lock')
      const response = { status: CommandStatus.again, version: lockedVersion, revision: 0, bodyText: undefined }
      return { response, effects: [] }
    }
    if (type === CommandType.lease) return this.#doLease(index, command)
    const { response, changes } = this.#execute(command)
    return { response, effects: this.#changePlain(index, shard, changes) }
  }

  /** Whether a command must wait. Both branches of a `txn` count, whichever of them would run. */
  #isLocked({ type, shard, key, value, fence }: Command): boolean {
    if (type === CommandType.lease)
      return readLeaseAction(value!).action === LeaseAction.revoke && this.#isLeaseLocked(shard, toLatin1(key))
    const { compares = [], branches = [] } = type === CommandType.transaction ? readTransaction(value!) : {}
    const steps = type === CommandType.transaction ? branches.flat() : [{ kind: StepKind.put, key }]
    const reads = [...(fence === undefined ? [] : [fence]), ...compares, ...steps]
    const writes = steps.filter(({ kind }) => kind !== StepKind.get)
    const nameOf = (each: { readonly key: Uint8Array }) => toLatin1(each.key)
    return this.steps.isLocked(shard, accessOf(reads.map(nameOf), writes.map(nameOf)))
  }

  #isLeaseLocked(shard: number, id: string): boolean {
    return this.steps.needsLease(shard, id) || this.steps.isLocked(shard, accessOf([], this.#keysOf(`${shard}/${id}`)))
  }

  #keysOf(lease: string): string[] {
    return [...this.values]
      .filter(([, { expiry }]) => expiry !== undefined && 'lease' in expiry && expiry.lease === lease)
      .map(([key]) => key)
  }

  /** Applies the writes that a committed transaction has in one shard. */
  #writeCommitted(index: number, shard: number, writes: readonly KeyWrite[]): Effect[] {
    const changes = new Map<string, StoredValue | null>()
    for (const { name, value, expiry: requested } of writes) {
      const before = this.values.get(name)
      if (value === null && before === undefined) continue
      const expiry = requested === keepExpiry ? before?.expiry : this.#resolveExpiry(shard, name, requested)!
      changes.set(name, value && { version: (before?.version ?? 0) + 1, value: toLatin1(value), expiry })
    }
    return this.#change(index, shard, changes)
  }

  /** Applies changes that belong to no transaction, and so take their place in the commit order now. */
  #changePlain(index: number, shard: number, changes: ReadonlyMap<string, StoredValue | null>): Effect[] {
    const effects = this.#change(index, shard, changes)
    if (this.#options.group !== metaGroup) this.#options.commitOrder.onWritten(effects)
    return effects
  }

  /** Applies the changes under one revision. A null value deletes the key. */
  #change(index: number, shard: number, changes: ReadonlyMap<string, StoredValue | null>): Effect[] {
    if (changes.size === 0) return []
    const revision = ++this.#shard(shard).revision
    return [...changes].map(([key, written]) => {
      const effect: Effect = {
        key,
        index,
        doneAt: { group: this.#options.group, index },
        revision,
        version: written?.version ?? 0,
        value: written?.value ?? null,
        expiry: written?.expiry,
      }
      if (written === null) this.values.delete(key)
      else this.values.set(key, { ...written, revision, shard })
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
        expiryWatermark: 0,
        forgottenMs: 0,
        offsets: [{ index: 0, offsetMs: 0 }],
        downtimes: [{ index: 0, totalMs: 0 }],
        ownership: [{ index: 0, isServed: this.#options.isInitial(shard) }],
        owner: null,
        arriving: 0,
        arrived: { parts: 0, guards: [] },
      }
      this.#shards.set(shard, state)
    }
    return state
  }

  #expire(index: number, data: Uint8Array, { lastUs }: Proposed): void {
    const { stampMs, items } = readExpiryEntry(data)
    this.#timeMs = Math.max(this.#timeMs, stampMs)
    for (const { kind, shard, sinceMs, ttlMs, id } of items) {
      const downtimeMs = kind === ExpiryKind.key ? this.#downtimeMs(shard, toLatin1(id)) : 0
      if (!this.serves(shard) || this.#timeIn(shard) + downtimeMs <= sinceMs + ttlMs) continue
      if (kind === ExpiryKind.key) {
        const key = toLatin1(id)
        const expiry = this.values.get(key)?.expiry
        if (expiry === undefined || !('expiresAtMs' in expiry) || expiry.expiresAtMs !== sinceMs) continue
        this.#options.onExpired(`key ${key}`, lastUs - expiry.sinceUs, expiry.ttlMs)
        if (this.steps.isLocked(shard, accessOf([], [key]))) this.#options.reach('key-expiry-postponed')
        else this.#expireKeys(index, shard, [key])
        continue
      }
      if (kind === ExpiryKind.lease) {
        const name = `${shard}/${toLatin1(id)}`
        const lease = this.#leases.get(name)
        if (lease?.sinceMs !== sinceMs || lease.ttlMs !== ttlMs) continue
        this.#options.onExpired(`a lease of shard ${shard}`, lastUs - lease.sinceUs, ttlMs)
        if (this.#isLeaseLocked(shard, toLatin1(id))) this.#options.reach('lease-expiry-postponed')
        else this.#endLease(index, name)
        continue
      }
      const sessionKey = `${toLatin1(id)}/${shard}`
      const record = this.#sessions.get(sessionKey)
      if (record === undefined || record.touchedMs !== sinceMs) continue
      this.#options.onExpired(`a session of shard ${shard}`, lastUs - record.touchedUs, ttlMs)
      const state = this.#shard(shard)
      state.expiryWatermark = Math.max(state.expiryWatermark, record.sessionStart)
      state.forgottenMs = Math.max(state.forgottenMs, sinceMs + 1)
      this.#sessions.delete(sessionKey)
      this.expiredSessions++
    }
  }

  #expireKeys(index: number, shard: number, keys: readonly string[]): Effect[] {
    for (const key of keys) this.expiredKeys.add(key)
    return this.#changePlain(index, shard, new Map(keys.map((key) => [key, null])))
  }

  #endLease(index: number, name: string): Effect[] {
    const { shard } = this.#leases.get(name)!
    this.#leases.delete(name)
    return this.#expireKeys(index, shard, this.#keysOf(name))
  }

  /** Resolves the expiry that a write requests. Returns null if its lease no longer exists. */
  #resolveExpiry(shard: number, key: string, requested: WantedLifetime): ReferenceExpiry | null {
    if (requested === undefined) return undefined
    if (typeof requested === 'number')
      return {
        expiresAtMs: this.#timeIn(shard) + this.#downtimeMs(shard, key) + requested,
        ttlMs: requested,
        sinceUs: this.#proposedUs,
      }
    const lease = `${shard}/${toLatin1(requested)}`
    return this.#leases.has(lease) ? { lease } : null
  }

  #doLease(index: number, { shard, key, value }: Command): { response: KnownResponse; effects: readonly Effect[] } {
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
      const end = { index, expiresAtMs: granted.sinceMs + granted.ttlMs }
      const ends = this.#leaseExpiries.get(name)
      if (ends === undefined) this.#leaseExpiries.set(name, [end])
      else ends.push(end)
    }
    return { response: { status, version: 0, revision: this.#shard(shard).revision, bodyText: undefined }, effects }
  }

  #execute(command: Command): { response: KnownResponse; changes: ReadonlyMap<string, StoredValue | null> } {
    const { type, shard, fence } = command
    const without = (status: CommandStatus, version: number, revision: number, bodyText?: string) => ({
      response: { status, version, revision, bodyText },
      changes: new Map<string, StoredValue | null>(),
    })
    if (fence !== undefined) {
      const guard = this.values.get(toLatin1(fence.key))
      if ((guard?.revision ?? 0) !== fence.revision)
        return without(CommandStatus.fenced, guard?.version ?? 0, guard?.revision ?? 0)
    }
    const raised = this.#shard(shard).revision + 1
    if (type === CommandType.transaction) {
      const transacted = this.#transact(shard, readTransaction(command.value!), raised)
      if (transacted === null) return without(CommandStatus.leaseLost, 0, raised - 1)
      const { bodyText, changes } = transacted
      const revision = changes.size === 0 ? raised - 1 : raised
      return { response: { status: CommandStatus.ok, version: 0, revision, bodyText }, changes }
    }
    const key = toLatin1(command.key)
    const before = this.values.get(key)
    const version = before?.version ?? 0
    const revision = before?.revision ?? 0
    if ((command.ifVersion ?? version) !== version || (command.ifRevision ?? revision) !== revision) {
      return without(CommandStatus.conditionFailed, version, revision)
    }
    switch (type) {
      case CommandType.put: {
        const expiry = this.#resolveExpiry(shard, key, command.lifetime)
        if (expiry === null) return without(CommandStatus.leaseLost, 0, raised - 1)
        const written = { version: version + 1, value: toLatin1(command.value!), expiry }
        return {
          response: { status: CommandStatus.ok, version: version + 1, revision: raised, bodyText: undefined },
          changes: new Map([[key, written]]),
        }
      }
      case CommandType.delete:
        if (before === undefined) return without(CommandStatus.absent, 0, raised - 1)
        return {
          response: { status: CommandStatus.ok, version: 0, revision: raised, bodyText: undefined },
          changes: new Map([[key, null]]),
        }
      case CommandType.increment: {
        const text = before?.value ?? '0'
        const isNumber = number.test(text) && BigInt(text) >= minInteger && BigInt(text) <= maxInteger
        if (!isNumber) return without(CommandStatus.notANumber, version, revision)
        const sum = BigInt(text) + decodeInteger(command.value!)
        if (sum < minInteger || sum > maxInteger) return without(CommandStatus.outOfRange, version, revision)
        const written = { version: version + 1, value: sum.toString(), expiry: before?.expiry }
        return {
          response: { status: CommandStatus.ok, version: version + 1, revision: raised, bodyText: written.value },
          changes: new Map([[key, written]]),
        }
      }
      case CommandType.step:
      case CommandType.lease:
      case CommandType.guard:
        throw new Error('A step, a lease command or the change of a guard cannot be executed as a write')
      default:
        return type satisfies never
    }
  }

  /** Evaluates a transaction. Returns null if it attaches a key to a lease that no longer exists. */
  #transact(
    shard: number,
    { wantsResults, compares, branches }: Transaction,
    raised: number,
  ): { bodyText: string | undefined; changes: Map<string, StoredValue | null> } | null {
    /** The keys whose last step attaches them to a missing lease. Only the last write of each key counts. */
    const lost = new Set<string>()
    const succeeded = compares.every((compare) => this.#holds(compare))
    const changes = new Map<string, StoredValue | null>()
    const steps = branches[succeeded ? 0 : 1].map(({ kind, key: bytes, value, lifetime: requested }) => {
      const key = toLatin1(bytes)
      const change = changes.get(key)
      const stored = this.values.get(key)
      const now = change === undefined ? stored && { ...stored } : change && { ...change, revision: raised }
      switch (kind) {
        case StepKind.put: {
          const version = (now?.version ?? 0) + 1
          const expiry = this.#resolveExpiry(shard, key, requested)
          if (expiry === null) lost.add(key)
          else lost.delete(key)
          changes.set(key, { version, value: toLatin1(value!), expiry: expiry ?? undefined })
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
    return { bodyText: wantsResults ? describeSteps(succeeded, steps) : undefined, changes }
  }

  #holds({ key, version, revision, value, isAbsent }: KeyCondition): boolean {
    const stored = this.values.get(toLatin1(key))
    return (
      (version ?? stored?.version ?? 0) === (stored?.version ?? 0) &&
      (revision ?? stored?.revision ?? 0) === (stored?.revision ?? 0) &&
      (value === undefined || toLatin1(value) === stored?.value) &&
      (isAbsent ?? stored === undefined) === (stored === undefined)
    )
  }
}
