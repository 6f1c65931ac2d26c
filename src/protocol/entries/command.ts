/**
 * The encoding of commands, which are the writes that a client sends to a group, and of their results. The client
 * encodes a command once, and the same bytes reach the state machine.
 *
 * One log entry contains a batch: the commands that one client produced for one group in one event loop tick. Each
 * command is a separate request, identified by session and sequence, so a retry may batch them differently. The format
 * is in docs/internals/log-entries.md.
 *
 * Invariants:
 * 1. `checkBatch` accepts exactly the batches that can be decoded by `readBatch` and applied, so nothing malformed is
 *    ever proposed.
 * 2. Every sequence is at least the batch's low-water mark.
 */

import { asBuffer } from '../../base/bytes.js'
import { Reader, Writer } from '../../base/codec.js'
import { CorruptionError } from '../../base/errors.js'
import { shardOf, shardOfLatin1, shardOfTag } from '../keys/sharding.js'
import type { WriteLimits } from '../limits.js'
import { partsOf, readFlag, readStep, StepAction } from './commit-step.js'
import {
  checkTtl,
  type ExpiryRule,
  hasPutExpiry,
  LeaseAction,
  leaseIdBytes,
  noExpiry,
  readPutExpiry,
  type WantedLifetime,
  writePutExpiry,
} from './expiry.js'
import { integerBytes } from './integer.js'
import { readTransaction } from './transaction.js'

/** The length of a session id in bytes. */
export const sessionIdBytes = 8

/** The group that stores the cluster map. */
export const metaGroup = 0
/** The shard of the meta group's own keys. It is outside the key space, so it never contains an application's key. */
export const metaShard = 0xfffe
/** The limits for the meta group. The application's limits do not apply to it. */
const metaLimits: WriteLimits = {
  maxKeyBytes: 256,
  maxValueBytes: 1024 * 1024,
  maxBatchOperations: 16,
  maxBatchBytes: 1024 * 1024,
}

export const batchVersion = 2
/** The offset of the leader's stamp, which occupies the six bytes after the first byte of every entry. */
const stampAt = 1
const stampBytes = 6
export const CommandType = { put: 1, delete: 2, transaction: 3, increment: 4, lease: 5, step: 6, guard: 7 } as const
export type CommandType = (typeof CommandType)[keyof typeof CommandType]
const hasKey = (type: number): boolean => type !== CommandType.transaction && type !== CommandType.step
const typeMask = 0x07
const respectsGuardsFlag = 0x08
const ifVersionFlag = 0x10
const ifRevisionFlag = 0x20
const fenceFlag = 0x40
const expiryFlag = 0x80

/** The command takes effect only if the key's last write has this revision; 0 requires the key to be absent. */
export interface CommandFence {
  readonly key: Uint8Array
  readonly revision: number
}

/** A command. All types share one object shape, so that a put pays nothing for the features that it does not use. */
export interface Command {
  readonly type: CommandType
  /** The request's sequence number within its session. */
  readonly sequence: number
  /**
   * The payload: the value of a put, the amount of an increment (`encodeInteger`), an encoded transaction
   * (transaction.ts), a lease action (`encodeLeaseAction`), a commit step (commit-step.ts), or the change of an index guard
   * (`encodeGuardChange`). It is null for a delete.
   */
  readonly value: Uint8Array | null
  /** The key, the id of a lease, or the prefix of a guard. It is empty for a transaction or a commit step. */
  readonly key: Uint8Array
  readonly shard: number
  readonly ifVersion: number | undefined
  readonly ifRevision: number | undefined
  readonly fence: CommandFence | undefined
  /** The requested expiry of the key, for a put or for an increment that creates the key. */
  readonly lifetime: WantedLifetime
  /** What a put does about the expiry that its key has. */
  readonly expiryRule?: ExpiryRule | undefined
  /** Whether index guards refuse its puts. Only the logs of 0.4.0 and earlier have commands without it. */
  readonly respectsGuards?: boolean
}

/**
 * A command that is decoded in place from a batch. Keys and values are views that are created on demand: checking or
 * applying a put needs none, and creating one costs as much as copying a small value.
 */
export class CommandInBatch implements Command {
  readonly type: CommandType
  readonly sequence: number
  readonly shard: number
  readonly ifVersion: number | undefined
  readonly ifRevision: number | undefined
  readonly fence: CommandFence | undefined
  readonly lifetime: WantedLifetime
  readonly expiryRule: ExpiryRule | undefined
  readonly respectsGuards: boolean
  readonly #batch: Buffer
  readonly #keyAt: number
  readonly #keyEnd: number
  readonly #valueAt: number
  /** The end offset of the value; negative if there is no value. */
  readonly #valueEnd: number

  constructor(reader: Reader, batch: Buffer, lowWater: number) {
    const head = reader.u8()
    const type = head & typeMask
    const mayExpire = type === CommandType.put || type === CommandType.increment
    if (type < CommandType.put || (head >= expiryFlag && !mayExpire)) {
      throw new CorruptionError(`Unknown command ${head}`, 'MALFORMED')
    }
    this.type = type as CommandType
    this.respectsGuards = (head & respectsGuardsFlag) !== 0
    this.sequence = lowWater + reader.varint()
    this.shard = reader.varint()
    this.#batch = batch
    this.#keyAt = hasKey(type) ? reader.skipBytes() : 0
    this.#keyEnd = hasKey(type) ? reader.position : 0
    this.#valueAt = type === CommandType.delete ? 0 : reader.skipBytes()
    this.#valueEnd = type === CommandType.delete ? -1 : reader.position
    this.ifVersion = head & ifVersionFlag ? reader.varint() : undefined
    this.ifRevision = head & ifRevisionFlag ? reader.varint() : undefined
    this.fence = head & fenceFlag ? { key: reader.bytes(), revision: reader.varint() } : undefined
    const { lifetime, expiryRule } = head & expiryFlag ? readPutExpiry(reader) : noExpiry
    this.lifetime = lifetime
    this.expiryRule = expiryRule
    if (expiryRule !== undefined && type !== CommandType.put)
      throw new CorruptionError('Only a put can have an expiry rule', 'MALFORMED')
    if (!Number.isSafeInteger(this.sequence))
      throw new CorruptionError(`Command sequence ${this.sequence} is out of range`, 'MALFORMED')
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

  /** The key as a Latin-1 string, with one character per byte. */
  get keyText(): string {
    return this.#batch.toString('latin1', this.#keyAt, this.#keyEnd)
  }

  get valueText(): string {
    return this.#batch.toString('latin1', this.#valueAt, this.#valueEnd)
  }
}

/** Identifies the session that sent a batch. */
export interface BatchHead {
  readonly session: Uint8Array
  /**
   * The session start, a number that the client chooses. A request is refused as too late if its session start is not
   * later than that of a session that has expired (sessions.ts).
   */
  readonly sessionStart: number
  /**
   * The client has received the response to every request below this sequence, so their deduplication records can be
   * deleted.
   */
  readonly lowWater: number
}

export interface CommandBatch extends BatchHead {
  /** The leader's log time when it appended the batch; 0 before that. */
  readonly stampMs: number
  readonly commands: CommandInBatch[]
}

export function writeBatchHeader(writer: Writer, { session, sessionStart, lowWater }: BatchHead, count: number): void {
  writer.u8(batchVersion).u16(0).u32(0).raw(session).varint(sessionStart).varint(lowWater).varint(count)
}

/** Writes the leader's log time into an entry, in place. */
export function stampEntry(entry: Uint8Array, timeMs: number): void {
  asBuffer(entry).writeUIntBE(timeMs, stampAt, stampBytes)
}

/** Reads the leader's stamp at the reader's position. */
export function readStamp(reader: Reader): number {
  return reader.u16() * 0x100000000 + reader.u32()
}

export function writeCommand(writer: Writer, command: Command, lowWater: number): void {
  const { type, value, ifVersion, ifRevision, fence } = command
  const hasExpiry = hasPutExpiry(command)
  const conditions = (ifVersion === undefined ? 0 : ifVersionFlag) | (ifRevision === undefined ? 0 : ifRevisionFlag)
  const flags = (fence === undefined ? 0 : fenceFlag) | (hasExpiry ? expiryFlag : 0)
  writer.u8(type | conditions | flags | (command.respectsGuards ? respectsGuardsFlag : 0))
  writer.varint(command.sequence - lowWater).varint(command.shard)
  if (hasKey(type)) writer.bytes(command.key)
  if (value !== null) writer.bytes(value)
  if (ifVersion !== undefined) writer.varint(ifVersion)
  if (ifRevision !== undefined) writer.varint(ifRevision)
  if (fence !== undefined) writer.bytes(fence.key).varint(fence.revision)
  if (hasExpiry) writePutExpiry(writer, command)
}

export const isBatchEntry = (data: Uint8Array): boolean => data[0] === batchVersion

/** Decodes a batch. Keys and values are views of `bytes`. Throws CorruptionError `MALFORMED`. */
export function readBatch(bytes: Uint8Array): CommandBatch {
  const reader = new Reader(bytes)
  const version = reader.u8()
  // This is not corruption: the node was started with an older release than the one that wrote its data directory.
  if (version > batchVersion)
    throw new CorruptionError(
      `Command version ${version} is of a later release than this one; upgrade quorate on this node`,
      'WRONG_PROTOCOL',
    )
  if (version !== batchVersion) throw new CorruptionError(`Unknown command version ${version}`, 'MALFORMED')
  const stampMs = readStamp(reader)
  const session = reader.raw(sessionIdBytes)
  const sessionStart = reader.varint()
  const lowWater = reader.varint()
  const count = reader.count(4)
  const batch = asBuffer(bytes)
  const commands: CommandInBatch[] = []
  for (let left = count; left > 0; left--) commands.push(new CommandInBatch(reader, batch, lowWater))
  reader.end()
  return { stampMs, session, sessionStart, lowWater, commands }
}

/** Decodes and validates a batch. Throws CorruptionError `MALFORMED` unless it may be proposed. */
export function checkBatch(bytes: Uint8Array, shards: number, limits: WriteLimits): CommandBatch {
  const batch = readBatch(bytes)
  if (batch.commands.length === 0) throw new CorruptionError('The batch is empty', 'MALFORMED')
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
        throw new CorruptionError(
          `The amount of an increment has ${value?.length} bytes, expected ${integerBytes}`,
          'MALFORMED',
        )
      return
    case CommandType.transaction: {
      if (ifVersion !== undefined || ifRevision !== undefined)
        throw new CorruptionError('A transaction cannot have `ifVersion` or `ifRevision`', 'MALFORMED')
      const { compares, branches } = readTransaction(value!)
      const parts = [...compares, ...branches[0], ...branches[1]]
      if (parts.length === 0 || parts.length > limits.maxBatchOperations) {
        throw new CorruptionError(
          `A transaction of ${parts.length} operations is outside the range from 1 to ${limits.maxBatchOperations}`,
          'MALFORMED',
        )
      }
      let bytes = 0
      for (const part of parts) {
        checkKey(part.key, shard, shards, limits)
        checkValue(part.value, limits)
        bytes += part.key.length + (part.value?.length ?? 0)
      }
      if (bytes > limits.maxBatchBytes)
        throw new CorruptionError(
          `A transaction of ${bytes} bytes exceeds the limit of ${limits.maxBatchBytes}`,
          'MALFORMED',
        )
      return
    }
    case CommandType.lease:
      if (ifVersion !== undefined || ifRevision !== undefined || fence !== undefined)
        throw new CorruptionError('A lease command cannot have `ifVersion`, `ifRevision` or a fence', 'MALFORMED')
      // No key determines the shard of a lease command, so check it here: a lease in a nonexistent shard would never
      // expire.
      if (shard >= shards)
        throw new CorruptionError(`A lease command names shard ${shard}, which does not exist`, 'MALFORMED')
      if (key.length !== leaseIdBytes)
        throw new CorruptionError(`A lease id has ${key.length} bytes, expected ${leaseIdBytes}`, 'MALFORMED')
      readLeaseAction(value!)
      return
    case CommandType.step:
      if (ifVersion !== undefined || ifRevision !== undefined || fence !== undefined)
        throw new CorruptionError('A commit step cannot have `ifVersion`, `ifRevision` or a fence', 'MALFORMED')
      return checkStep(command, shards, limits)
    case CommandType.guard:
      if (ifVersion !== undefined || ifRevision !== undefined || fence !== undefined)
        throw new CorruptionError('The change of a guard cannot have `ifVersion`, `ifRevision` or a fence', 'MALFORMED')
      if (
        key.length === 0 ||
        key.length > limits.maxKeyBytes ||
        shard >= shards ||
        (shardOfTag(key, shards) ?? shard) !== shard
      )
        throw new CorruptionError(`A guard of ${key.length} bytes is not valid in shard ${shard}`, 'MALFORMED')
      readGuardChange(value!)
      return
    default:
      command.type satisfies never
  }
}

function checkStep({ shard, value }: Command, shards: number, limits: WriteLimits): void {
  const step = readStep(value!)
  const parts = partsOf(step, shard)
  const named = [shard, ...parts.map((part) => part.shard)]
  if (step.action === StepAction.prepare) named.push(step.home)
  const prepared = (step.action === StepAction.commit && step.prepared?.shards) || []
  if (named.some((each) => each >= shards) || prepared.length > shards || prepared.some((each) => each >= shards))
    throw new CorruptionError(`A commit step names a shard that does not exist; the store has ${shards}`, 'MALFORMED')
  let operations = 0
  let bytes = 0
  const checkName = (name: string, owner: number) => {
    if (name.length === 0 || name.length > limits.maxKeyBytes || shardOfLatin1(name, 0, shards) !== owner)
      throw new CorruptionError(`A key of ${name.length} bytes is not valid in shard ${owner}`, 'MALFORMED')
    bytes += name.length
  }
  for (const { shard: owner, footprint } of parts) {
    const { reads, writes, ranges } = footprint
    operations += reads.length + writes.length + ranges.length
    for (const { name } of reads) checkName(name, owner)
    for (const write of writes) {
      checkName(write.name, owner)
      checkValue(write.value, limits)
      bytes += write.value?.length ?? 0
    }
    if (ranges.some(({ gte, lt }) => Math.max(gte.length, lt?.length ?? 0) > limits.maxKeyBytes + 1))
      throw new CorruptionError('A bound of a range is longer than a key', 'MALFORMED')
  }
  if (operations > limits.maxBatchOperations || bytes > limits.maxBatchBytes)
    throw new CorruptionError(
      `A commit step of ${operations} operations and ${bytes} bytes exceeds the limits of a batch`,
      'MALFORMED',
    )
}

function checkKey(key: Uint8Array, shard: number, shards: number, { maxKeyBytes }: WriteLimits): void {
  if (key.length === 0 || key.length > maxKeyBytes)
    throw new CorruptionError(`A key of ${key.length} bytes is outside the range from 1 to ${maxKeyBytes}`, 'MALFORMED')
  if (shard !== metaShard && shardOf(key, shards) !== shard)
    throw new CorruptionError(`The key does not belong to shard ${shard}`, 'MALFORMED')
}

function checkValue(value: Uint8Array | null | undefined, { maxValueBytes }: WriteLimits): void {
  if (value != null && value.length > maxValueBytes)
    throw new CorruptionError(`A value of ${value.length} bytes exceeds the limit of ${maxValueBytes}`, 'MALFORMED')
}

/** Encodes a lease action as the value of a command. */
export function encodeLeaseAction(action: LeaseAction, ttlMs: number): Uint8Array {
  const writer = new Writer(10).u8(action)
  if (action === LeaseAction.grant) writer.varint(ttlMs)
  return writer.finish()
}

/** Decodes a lease action. Throws CorruptionError `MALFORMED`. */
export function readLeaseAction(value: Uint8Array): { readonly action: LeaseAction; readonly ttlMs: number } {
  const reader = new Reader(value)
  const action = reader.u8()
  if (action > LeaseAction.grant) throw new CorruptionError(`Unknown lease action ${action}`, 'MALFORMED')
  const ttlMs = action === LeaseAction.grant ? checkTtl(reader.varint()) : 0
  reader.end()
  return { action: action as LeaseAction, ttlMs }
}

/** Encodes the change of an index guard as the value of a command. `revision` is that of the view's catalog. */
export function encodeGuardChange(isSet: boolean, revision: number): Uint8Array {
  return new Writer(10).u8(Number(isSet)).varint(revision).finish()
}

/** Decodes the change of an index guard. Throws CorruptionError `MALFORMED`. */
export function readGuardChange(value: Uint8Array): { readonly isSet: boolean; readonly revision: number } {
  const reader = new Reader(value)
  const change = { isSet: readFlag(reader), revision: reader.varint() }
  reader.end()
  return change
}

export const CommandStatus = {
  /** The command was applied. */
  ok: 0,
  /** The key of a delete was absent. */
  absent: 1,
  /** A condition did not hold. `version` and `revision` are the key's current ones. */
  conditionFailed: 2,
  /** The request is below its session's low-water mark, so the client has already received its response. */
  stale: 3,
  /** The fence did not hold. `version` and `revision` are those of the fence's key. */
  fenced: 4,
  /** An increment found a value that is not an integer. */
  notANumber: 5,
  /** The sum of an increment is out of range. */
  outOfRange: 6,
  /** The gets of a transaction found more than a response may contain. Nothing was written. */
  tooLarge: 7,
  /**
   * The request had no effect, and its response was not stored or could not be returned. The client must send it again
   * with a new sequence. `version` is `lockedVersion` if a transaction has locked one of its keys.
   */
  again: 8,
  /**
   * Nothing was written, because the session start is not later than that of a session that has expired in the shard.
   * `revision` is the expiry watermark, and `version` is the time up to which a request may have been forgotten.
   */
  expired: 9,
  /** Nothing was written, because the lease has ended in this shard. */
  leaseLost: 10,
  /** Nothing was written, because the lease has its maximum number of keys in this shard. */
  leaseFull: 11,
  /**
   * Nothing was written, because another group owns the shard. `revision` is that group, and `version` is the epoch
   * since which it has been the owner.
   */
  moved: 12,
  /** Nothing was written, because a put would bypass an index guard. The body is its prefix, and `revision` is its own. */
  guarded: 13,
  /** Nothing was written, because a put with the rule `refuse` found an expiring key. The body is that key. */
  expiring: 14,
} as const
export type CommandStatus = (typeof CommandStatus)[keyof typeof CommandStatus]

/** Refines the status `again`. */
export const lockedVersion = 1
/** Refines the status `again` in a reply: the disks are full, and the body says so. */
export const noSpaceVersion = 2

export function isNoSpace({ status, version }: CommandResult): boolean {
  return status === CommandStatus.again && version === noSpaceVersion
}

export interface CommandResult {
  readonly status: CommandStatus
  readonly version: number
  readonly revision: number
  /** The new value for an increment, or the results of the operations for a transaction (transaction.ts). */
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

/** Decodes a result. Its body is a view of the reader's bytes. */
export function readResult(reader: Reader): CommandResult {
  const head = reader.u8()
  const status = (head & ~bodyFlag) as CommandStatus
  if (status > CommandStatus.expiring)
    throw new CorruptionError(`Unknown status ${head} in a command result`, 'MALFORMED')
  const version = reader.varint()
  const revision = reader.varint()
  return head & bodyFlag ? { status, version, revision, body: reader.bytes() } : { status, version, revision }
}
