/**
 * Commands: what a client asks a group to write, as bytes that travel unread from the caller to the state machine, and
 * the results that come back.
 *
 * One log entry holds what one client's turn produced for one group: a batch of commands. Each command is its own
 * request (session, sequence), so a retry may group them differently. Format: docs/formats.md.
 *
 * Invariants:
 * 1. `checkBatch` accepts exactly what `readBatch` can apply: nothing malformed is ever proposed.
 * 2. Every sequence is at least the low-water mark.
 */
import { asBuffer } from '../../../base/bytes.js'
import { Reader, Writer } from '../../../base/codec.js'
import { CorruptionError } from '../../../base/errors.js'
import type { WriteLimits } from '../limits.js'
import { shardOf } from '../sharding.js'
import { checkTtl, leaseIdBytes, readLifetime, type WantedLifetime, writeLifetime } from './expiry.js'
import { integerBytes } from './integer.js'
import { readTransaction } from './transaction.js'

export { shardOf, shardOfTag } from '../sharding.js' // TEMP

/** Bytes of a session id. */
export const sessionIdBytes = 8

/** The group that holds the cluster map. */
export const metaGroup = 0
/** The shard of the meta group's own keys: outside of the key space, so that no caller's key is ever in it. */
export const metaShard = 0xfffe
/** Bounds of what the meta group holds: the callers' limits are not for it. */
const metaLimits: WriteLimits = {
  maxKeyBytes: 256,
  maxValueBytes: 1024 * 1024,
  maxBatchOperations: 16,
  maxBatchBytes: 1024 * 1024,
}

const batchVersion = 2
/** Where the leader's stamp stands in every entry: six bytes after the first. */
const stampAt = 1
const stampBytes = 6
export const CommandType = { put: 1, delete: 2, transaction: 3, increment: 4, lease: 5 } as const
export type CommandType = (typeof CommandType)[keyof typeof CommandType]
const typeMask = 0x0f
const ifVersionFlag = 0x10
const ifRevisionFlag = 0x20
const fenceFlag = 0x40
const lifetimeFlag = 0x80

/** The command has an effect only while the key's last write has this revision (0: while it is absent). */
export interface CommandFence {
  readonly key: Uint8Array
  readonly revision: number
}

/** One shape for all types: a put must not pay for what it does not use. */
export interface Command {
  readonly type: CommandType
  /** The session's own count of requests. */
  readonly sequence: number
  /**
   * Of a put its value, of an increment the number to add (`encodeInteger`), of a transaction the whole of it
   * (transaction.ts), of a lease what to do with it (`encodeLeaseAction`); null for a delete.
   */
  readonly value: Uint8Array | null
  /** Empty for a transaction, which has several; a lease's id. */
  readonly key: Uint8Array
  readonly shard: number
  readonly ifVersion: number | undefined
  readonly ifRevision: number | undefined
  readonly fence: CommandFence | undefined
  /** Of a put: how long the key is to last. Of an increment: the same, when it creates the key. */
  readonly lifetime: WantedLifetime
}

/**
 * A command as it lies in a batch. Keys and values are views made when they are asked for: what checks or applies a put
 * needs none, and making one costs as much as copying a small value.
 */
export class CommandInBatch implements Command {
  readonly type: CommandType
  readonly sequence: number
  readonly shard: number
  readonly ifVersion: number | undefined
  readonly ifRevision: number | undefined
  readonly fence: CommandFence | undefined
  readonly lifetime: WantedLifetime
  readonly #batch: Buffer
  readonly #keyAt: number
  readonly #keyEnd: number
  readonly #valueAt: number
  /** Negative: there is none. */
  readonly #valueEnd: number

  constructor(reader: Reader, batch: Buffer, lowWater: number) {
    const head = reader.u8()
    const type = head & typeMask
    const mayEnd = type === CommandType.put || type === CommandType.increment
    if (type < CommandType.put || type > CommandType.lease || (head >= lifetimeFlag && !mayEnd)) {
      throw new CorruptionError(`unknown command ${head}`, 'MALFORMED')
    }
    this.type = type as CommandType
    this.sequence = lowWater + reader.varint()
    this.shard = reader.varint()
    this.#batch = batch
    this.#keyAt = type === CommandType.transaction ? 0 : reader.skipBytes()
    this.#keyEnd = type === CommandType.transaction ? 0 : reader.position
    this.#valueAt = type === CommandType.delete ? 0 : reader.skipBytes()
    this.#valueEnd = type === CommandType.delete ? -1 : reader.position
    this.ifVersion = head & ifVersionFlag ? reader.varint() : undefined
    this.ifRevision = head & ifRevisionFlag ? reader.varint() : undefined
    this.fence = head & fenceFlag ? { key: reader.bytes(), revision: reader.varint() } : undefined
    this.lifetime = head & lifetimeFlag ? readLifetime(reader) : undefined
    if (!Number.isSafeInteger(this.sequence)) throw new CorruptionError('sequence out of range', 'MALFORMED')
  }

  get key(): Uint8Array {
    return this.#batch.subarray(this.#keyAt, this.#keyEnd)
  }

  get value(): Uint8Array | null {
    return this.#valueEnd < 0 ? null : this.#batch.subarray(this.#valueAt, this.#valueEnd)
  }

  get valueBytes(): number {
    return this.#valueEnd - this.#valueAt
  }

  /** The key as text of one unit a byte. */
  get keyText(): string {
    return this.#batch.toString('latin1', this.#keyAt, this.#keyEnd)
  }

  get valueText(): string {
    return this.#batch.toString('latin1', this.#valueAt, this.#valueEnd)
  }
}

/** Whose requests a batch holds. */
export interface BatchHead {
  readonly session: Uint8Array
  /**
   * When the session says that it began: a number of its own choice. What is of no later birth than a session that was
   * forgotten comes too late (sessions.ts).
   */
  readonly birth: number
  /** The session has the answer to every request below this sequence: their completion records may go. */
  readonly lowWater: number
}

export interface CommandBatch extends BatchHead {
  /** The leader's time when it took the batch into its log; 0 before that. */
  readonly stampMs: number
  readonly commands: CommandInBatch[]
}

export function writeBatchHeader(writer: Writer, { session, birth, lowWater }: BatchHead, count: number): void {
  writer.u8(batchVersion).u16(0).u32(0).raw(session).varint(birth).varint(lowWater).varint(count)
}

/** Fills in the leader's time, in place. */
export function stampEntry(entry: Uint8Array, timeMs: number): void {
  asBuffer(entry).writeUIntBE(timeMs, stampAt, stampBytes)
}

/** Reads the leader's time at its place. */
export function readStamp(reader: Reader): number {
  return reader.u16() * 0x100000000 + reader.u32()
}

export function writeCommand(writer: Writer, command: Command, lowWater: number): void {
  const { type, value, ifVersion, ifRevision, fence, lifetime } = command
  const conditions = (ifVersion === undefined ? 0 : ifVersionFlag) | (ifRevision === undefined ? 0 : ifRevisionFlag)
  writer.u8(type | conditions | (fence === undefined ? 0 : fenceFlag) | (lifetime === undefined ? 0 : lifetimeFlag))
  writer.varint(command.sequence - lowWater).varint(command.shard)
  if (type !== CommandType.transaction) writer.bytes(command.key)
  if (value !== null) writer.bytes(value)
  if (ifVersion !== undefined) writer.varint(ifVersion)
  if (ifRevision !== undefined) writer.varint(ifRevision)
  if (fence !== undefined) writer.bytes(fence.key).varint(fence.revision)
  if (lifetime !== undefined) writeLifetime(writer, lifetime)
}

/** Decodes a batch; keys and values are views. Throws CorruptionError `MALFORMED`. */
export function readBatch(bytes: Uint8Array): CommandBatch {
  const reader = new Reader(bytes)
  const version = reader.u8()
  // Nothing is damaged: the folder is that of a node that was started with an earlier release than before.
  if (version > batchVersion)
    throw new CorruptionError(`command version ${version} is of a later release than this one`, 'WRONG_PROTOCOL')
  if (version !== batchVersion) throw new CorruptionError(`unknown command version ${version}`, 'MALFORMED')
  const stampMs = readStamp(reader)
  const session = reader.raw(sessionIdBytes)
  const birth = reader.varint()
  const lowWater = reader.varint()
  const count = reader.count(4)
  const batch = asBuffer(bytes)
  const commands: CommandInBatch[] = []
  for (let left = count; left > 0; left--) commands.push(new CommandInBatch(reader, batch, lowWater))
  reader.end()
  return { stampMs, session, birth, lowWater, commands }
}

/** Throws CorruptionError `MALFORMED` unless the batch may be proposed. */
export function checkBatch(bytes: Uint8Array, shards: number, limits: WriteLimits): CommandBatch {
  const batch = readBatch(bytes)
  if (batch.commands.length === 0) throw new CorruptionError('empty batch', 'MALFORMED')
  for (const command of batch.commands) checkCommand(command, shards, command.shard === metaShard ? metaLimits : limits)
  return batch
}

function checkCommand(command: Command, shards: number, limits: WriteLimits): void {
  const { key, value, shard, fence, ifVersion, ifRevision } = command
  if (fence !== undefined) checkKey(fence.key, shard, shards, limits)
  switch (command.type) {
    case CommandType.put:
    case CommandType.delete:
      checkKey(key, shard, shards, limits)
      return checkValue(value, limits)
    case CommandType.increment:
      checkKey(key, shard, shards, limits)
      if (value?.length !== integerBytes)
        throw new CorruptionError(`an increment by ${value?.length} bytes`, 'MALFORMED')
      return
    case CommandType.transaction: {
      if (ifVersion !== undefined || ifRevision !== undefined)
        throw new CorruptionError('a transaction with the condition of a single write', 'MALFORMED')
      const { compares, branches } = readTransaction(value!)
      const parts = [...compares, ...branches[0], ...branches[1]]
      if (parts.length === 0 || parts.length > limits.maxBatchOperations) {
        throw new CorruptionError(`a transaction of ${parts.length} operations`, 'MALFORMED')
      }
      let bytes = 0
      for (const part of parts) {
        checkKey(part.key, shard, shards, limits)
        checkValue(part.value, limits)
        bytes += part.key.length + (part.value?.length ?? 0)
      }
      if (bytes > limits.maxBatchBytes) throw new CorruptionError(`a transaction of ${bytes} bytes`, 'MALFORMED')
      return
    }
    case CommandType.lease:
      if (ifVersion !== undefined || ifRevision !== undefined || fence !== undefined)
        throw new CorruptionError('a lease with the condition of a write', 'MALFORMED')
      // No key stands for its shard: what lies beyond them would be looked after by nobody.
      if (shard >= shards) throw new CorruptionError(`a lease in shard ${shard}`, 'MALFORMED')
      if (key.length !== leaseIdBytes) throw new CorruptionError(`a lease of ${key.length} bytes`, 'MALFORMED')
      readLeaseAction(value!)
      return
    default:
      command.type satisfies never
  }
}

function checkKey(key: Uint8Array, shard: number, shards: number, { maxKeyBytes }: WriteLimits): void {
  if (key.length === 0 || key.length > maxKeyBytes) throw new CorruptionError(`key of ${key.length} bytes`, 'MALFORMED')
  if (shard !== metaShard && shardOf(key, shards) !== shard)
    throw new CorruptionError(`key does not belong to shard ${shard}`, 'MALFORMED')
}

function checkValue(value: Uint8Array | null | undefined, { maxValueBytes }: WriteLimits): void {
  if (value != null && value.length > maxValueBytes)
    throw new CorruptionError(`value of ${value.length} bytes`, 'MALFORMED')
}

/** `grant` with its time to live. */
export const LeaseAction = { renew: 0, revoke: 1, grant: 2 } as const
export type LeaseAction = (typeof LeaseAction)[keyof typeof LeaseAction]

/** What to do with a lease, as the value of a command. */
export function encodeLeaseAction(action: LeaseAction, ttlMs: number): Uint8Array {
  const writer = new Writer(10).u8(action)
  if (action === LeaseAction.grant) writer.varint(ttlMs)
  return writer.finish()
}

/** Throws CorruptionError `MALFORMED`. */
export function readLeaseAction(value: Uint8Array): { readonly action: LeaseAction; readonly ttlMs: number } {
  const reader = new Reader(value)
  const action = reader.u8()
  if (action > LeaseAction.grant) throw new CorruptionError(`unknown action ${action} on a lease`, 'MALFORMED')
  const ttlMs = action === LeaseAction.grant ? checkTtl(reader.varint()) : 0
  reader.end()
  return { action: action as LeaseAction, ttlMs }
}

export const CommandStatus = {
  /** Done. */
  ok: 0,
  /** A delete found nothing to delete. */
  absent: 1,
  /** A condition did not hold; version and revision are the key's actual ones. */
  conditionFailed: 2,
  /** The request is below its session's low-water mark: its answer was already received. */
  stale: 3,
  /** The fence did not hold; version and revision are those of its key. */
  fenced: 4,
  /** An increment found a value that is no number. */
  notANumber: 5,
  /** The sum of an increment is out of range. */
  outOfRange: 6,
  /** The gets of a transaction found more than an answer may hold: nothing was done. */
  tooLarge: 7,
  /**
   * The request had no effect, and its answer was not kept or could not be given: to be asked again under another
   * sequence.
   */
  again: 8,
  /**
   * Nothing was done: the session is of no later birth than one that the shard has forgotten. `revision` is the
   * horizon, `version` the time up to which a request may have been forgotten.
   */
  expired: 9,
  /** There is no such lease in the shard: it has ended. Nothing was done. */
  leaseLost: 10,
  /** The lease has as many keys as it may. Nothing was done. */
  leaseFull: 11,
  /**
   * Nothing was done: another group has the shard. `revision` is that group, `version` the epoch from which it has it.
   */
  moved: 12,
} as const
export type CommandStatus = (typeof CommandStatus)[keyof typeof CommandStatus]

export interface CommandResult {
  readonly status: CommandStatus
  readonly version: number
  readonly revision: number
  /** Of an increment the new value, of a transaction what its operations did (transaction.ts). */
  readonly body?: Uint8Array | undefined
}

const bodyFlag = 0x80

export function writeResult(writer: Writer, { status, version, revision, body }: CommandResult): void {
  writer
    .u8(body === undefined ? status : status | bodyFlag)
    .varint(version)
    .varint(revision)
  if (body !== undefined) writer.bytes(body)
}

/** Decodes a result; its body is a view. */
export function readResult(reader: Reader): CommandResult {
  const head = reader.u8()
  const status = (head & ~bodyFlag) as CommandStatus
  if (status > CommandStatus.moved) throw new CorruptionError(`unknown status ${head}`, 'MALFORMED')
  const version = reader.varint()
  const revision = reader.varint()
  return head & bodyFlag ? { status, version, revision, body: reader.bytes() } : { status, version, revision }
}
