/**
 * ReadService is the part of KvService that reads keys and their TTLs, and validates the reads of transactions.
 *
 * Invariant: only a stale read returns a key that a prepared transaction will write, because it may have committed
 * already. Other reads wait for the lock (contention.ts).
 */

import { Reader, Writer } from '../../base/codec.js'
import { CorruptionError } from '../../base/errors.js'
import { RecentSleep } from '../../base/held-time.js'
import { metaShard } from '../../protocol/entries/command.js'
import {
  Consistency,
  encodeTimeLeft,
  type ReadKey,
  ReplyStatus,
  type RequestHead,
  readReadKeys,
  type ShardOwners,
} from '../../protocol/messages/kv-protocol.js'
import { encodeLocked, maxReadReplyBytes, type ReplyTo } from '../../protocol/messages/replies.js'
import { encodeVerdict, readValidation } from '../../protocol/messages/transaction-protocol.js'
import type { ValueRecord } from '../machine/records/value-record.js'
import type { ReadReply, ServedReplica } from '../served-replica.js'
import { readOrReport, refuse } from '../served-replica.js'
import { firstLock } from './contention.js'
import { replyCorrupt } from './corrupt-replica.js'
import type { ServiceContext } from './shard-gate.js'

/** The total size of responses that were read speculatively, before leadership was confirmed. */
const maxSpeculativeBytes = 8 * 1024 * 1024

interface ReadResponse {
  readonly appliedIndex: number
  /** The encoded results for the keys whose shards this group owns. */
  readonly body: Uint8Array
  /** The owners of the other shards; null if this group owns all of them. */
  readonly owners: ShardOwners | null
}

export class ReadService {
  readonly #context: ServiceContext
  readonly #sleep: RecentSleep
  #speculativeBytes = 0

  constructor(context: ServiceContext) {
    this.#context = context
    this.#sleep = new RecentSleep(context.runtime)
  }

  /** Calls `ready` when the replica's state is recent enough for the read's consistency level. */
  whenReadable(replica: ServedReplica, { consistency, assent }: RequestHead, ready: ReadReply): void {
    if (consistency === Consistency.stale) replica.awaitAny(ready)
    // A leader whose machine may have been suspended does not know the age of its lease, so it confirms with a
    // majority.
    else replica.awaitReadable(ready, { lease: consistency === Consistency.lease && !this.#sleep.isPossible, assent })
  }

  read(replica: ServedReplica, payload: Uint8Array, head: RequestHead, reply: ReplyTo): void {
    const keys = this.#readKeys(payload)
    if (this.#context.gate.waitsForMove(replica, keys, head, () => this.read(replica, payload, head, reply))) return
    let speculative: ReadResponse | null = null
    let hasReplied = false
    this.whenReadable(replica, head, (refusal, index = 0) => {
      hasReplied = true
      if (speculative !== null) this.#speculativeBytes -= speculative.body.length
      if (refusal !== null) return refuse(replica, refusal, reply)
      if (speculative !== null && speculative.appliedIndex >= index)
        this.#replyToRead(replica, speculative, head, reply)
      else
        this.#whenUnlocked(replica, keys, head, reply, () =>
          this.#replyToRead(replica, this.#lookUpAll(replica, keys, head, speculative !== null), head, reply),
        )
    })
    // Read speculatively while the followers confirm leadership. The state is read after the request arrived, so the
    // result is valid if its applied index turns out to reach the confirmed index.
    if (hasReplied || this.#speculativeBytes >= maxSpeculativeBytes) return
    this.#context.runtime.defer(() => {
      if (hasReplied || replica.stopped || lockedParts(replica, keys, head)?.length !== 0) return
      const response = this.#lookUpAll(replica, keys, head)
      if (typeof response === 'number') return
      speculative = response
      this.#speculativeBytes += response.body.length
    })
  }

  #readKeys(payload: Uint8Array): ReadKey[] {
    const keys = readReadKeys(new Reader(payload))
    for (const { shard } of keys) {
      if (shard >= this.#context.ownership.shards && shard !== metaShard)
        throw new CorruptionError(`Shard ${shard} does not exist`, 'MALFORMED')
    }
    return keys
  }

  #replyToRead(replica: ServedReplica, response: ReadResponse | number, head: RequestHead, reply: ReplyTo): void {
    if (typeof response === 'number') replyCorrupt(replica, reply, response)
    else if (response.owners === null) reply(ReplyStatus.done, response.body)
    else this.#context.gate.redirect(replica, response.owners, head, reply, response.body)
  }

  /**
   * Calls `read` when no key is locked, or else replies which keys are. It waits only if all are locked, so that no read
   * is delayed by another one that happens to be in the same request.
   */
  #whenUnlocked(
    replica: ServedReplica,
    keys: readonly ReadKey[],
    head: RequestHead,
    reply: ReplyTo,
    read: () => void,
  ): void {
    const locked = lockedParts(replica, keys, head)
    if (locked === null) return replyCorrupt(replica, reply)
    if (locked.length === 0) return read()
    const done = (isUnlocked: boolean) => (isUnlocked ? read() : reply(ReplyStatus.overloaded, encodeLocked(locked)))
    if (locked.length < keys.length) return done(false)
    const { locks } = replica.machine
    this.#context.contention.awaitUnlocked(
      replica,
      () => firstLock(keys, ({ shard, key }) => locks.findForRead(shard, key)),
      done,
    )
  }

  /**
   * Reads keys from the current state. Returns the position of a key whose record is corrupt, if any. `isRepeated`
   * means that a speculative read has counted the keys already.
   */
  #lookUpAll(
    replica: ServedReplica,
    keys: readonly ReadKey[],
    head: RequestHead,
    isRepeated = false,
  ): ReadResponse | number {
    const owners = this.#context.gate.ownersOf(replica, keys)
    const found: (ValueRecord | undefined)[] = []
    let bytes = 0
    for (let part = 0; part < keys.length && bytes < maxReadReplyBytes; part++) {
      const { shard, key } = keys[part]!
      if (owners?.has(shard)) continue
      const record = readOrReport(replica, () => {
        if (!isRepeated) replica.machine.countRead(shard)
        return replica.machine.read(key)
      })
      if (record === null) return part
      if (record !== undefined) bytes += record.valueBytes
      found.push(record)
    }
    if (head.consistency === Consistency.tracked && found.includes(undefined)) trackWrites(replica)
    const { appliedIndex } = replica
    const writer = new Writer(bytes + found.length * 24 + 8).varint(found.length)
    for (const record of found) writeRecord(writer, record)
    writer.varint(appliedIndex)
    if (head.asksExpiry)
      for (const record of found) if (record !== undefined) writer.u8(Number(record.expiry === undefined))
    return { appliedIndex, body: writer.view(), owners }
  }

  readTtl(replica: ServedReplica, payload: Uint8Array, head: RequestHead, reply: ReplyTo): void {
    const [target] = this.#readKeys(payload)
    if (target === undefined) throw new CorruptionError('The TTL request has no key', 'MALFORMED')
    const retry = () => this.readTtl(replica, payload, head, reply)
    if (!this.#context.gate.ownsAll(replica, [target], head, reply, retry)) return
    this.whenReadable(replica, head, (refusal) => {
      if (refusal !== null) return refuse(replica, refusal, reply)
      this.#whenUnlocked(replica, [target], head, reply, () => {
        if (!this.#context.gate.ownsAll(replica, [target], head, reply, retry)) return
        const { machine, appliedIndex } = replica
        const untilMs = readOrReport(replica, () => machine.expiresAtMs(target.shard, target.key))
        if (untilMs === null) return replyCorrupt(replica, reply)
        const nowMs = replica.isLeader ? replica.logTimeMs() : machine.timeMs
        reply(ReplyStatus.done, encodeTimeLeft({ leftMs: untilMs && Math.max(untilMs - nowMs, 0), appliedIndex }))
      })
    })
  }

  validate(replica: ServedReplica, payload: Uint8Array, head: RequestHead, reply: ReplyTo): void {
    const validation = readValidation(payload)
    const shards = this.#context.gate.checkShards(validation.shards)
    if (shards.length === 0) throw new CorruptionError('The validation names no shard', 'MALFORMED')
    const retry = () => this.validate(replica, payload, head, reply)
    this.whenReadable(replica, head, (refusal) => {
      if (refusal !== null) return refuse(replica, refusal, reply)
      if (!this.#context.gate.ownsAll(replica, shards, head, reply, retry)) return
      const verdict = readOrReport(replica, () => encodeVerdict(replica.machine.transactions.validate(validation)))
      if (verdict === null) replyCorrupt(replica, reply)
      else reply(ReplyStatus.done, verdict)
    })
  }
}

/** Returns the positions of the keys that a read must wait for, or null if the state is corrupt. */
function lockedParts(replica: ServedReplica, keys: readonly ReadKey[], { consistency }: RequestHead): number[] | null {
  if (consistency === Consistency.stale) return []
  return readOrReport(replica, () => {
    const locked: number[] = []
    for (let part = 0; part < keys.length; part++)
      if (replica.machine.locks.findForRead(keys[part]!.shard, keys[part]!.key)) locked.push(part)
    return locked
  })
}

export function trackWrites(replica: ServedReplica): void {
  const { machine, appliedIndex } = replica
  machine.recentWrites.track(appliedIndex, replica.isLeader ? replica.logTimeMs() : machine.timeMs)
}

/** Like `writeReadResult`, but without copying the value first. */
function writeRecord(writer: Writer, record: ValueRecord | undefined): void {
  if (record === undefined) {
    writer.varint(0)
    return
  }
  writer.varint(record.version).varint(record.revision).varint(record.valueBytes)
  record.writeValue(writer)
}
