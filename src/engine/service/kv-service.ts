/**
 * KvService serves KV requests for the groups that have a replica on this node. Writes go through the log, and reads
 * are served at a confirmed index.
 *
 * Invariants:
 * 1. Nothing is proposed that the state machine could reject as malformed.
 * 2. A group reads and writes only the shards that it owns according to its own log. A request for another shard is
 *    redirected to the owner, and a request for a shard that is moving in waits for it.
 * 3. Every proposal carries this leader's log time. The stamp is written in place, which is safe because the request's
 *    bytes are not shared.
 * 4. While a backup barrier is open, no response reveals anything that comes after it in the log
 *    (engine/machine/barriers.ts).
 * 5. A client with restricted permissions cannot exceed them (access.ts).
 * 6. Each request gets exactly one reply. The bytes of requests in flight are limited over all groups of the node,
 *    except that the meta group is always served. Each group also has its own limit.
 * 7. No result leaves a replica whose state is known to be corrupt, unless it is the last copy (corrupt-replica.ts).
 * 8. Only a stale read returns a key that a prepared transaction will write, because it may have committed already.
 *    Other reads wait for the lock (contention.ts).
 */

import { inBackground } from '../../base/background.js'
import { fromLatin1, toLatin1 } from '../../base/bytes.js'
import { Reader, Writer } from '../../base/codec.js'
import { CorruptionError } from '../../base/errors.js'
import { RecentSleep } from '../../base/held-time.js'
import { transactionProtocolVersion } from '../../base/protocol.js'
import type { Runtime } from '../../base/runtime.js'
import {
  type CommandInBatch,
  CommandStatus,
  CommandType,
  checkBatch,
  metaGroup,
  metaShard,
  stampEntry,
} from '../../kv/codec/command.js'
import type { Refusal } from '../../kv/codec/kv-protocol.js'
import {
  Consistency,
  encodePartIndexes,
  encodeScanPage,
  encodeTimeLeft,
  type ReadKey,
  ReplyStatus,
  type RequestHead,
  RequestKind,
  readReadKeys,
  readRequestHead,
  readScanRequest,
  type ScanRequest,
  type ShardOwner,
  type ShardOwners,
  writeOwners,
  writeResults,
} from '../../kv/codec/kv-protocol.js'
import { encodeClaimResponse, encodeVerdict, readClaim, readValidation } from '../../kv/codec/transaction-protocol.js'
import type { Limits } from '../../kv/limits.js'
import type { Assent } from '../../raft/types.js'
import { Channel, type MessengerFace, type Sender } from '../../transport/rpc/messenger-types.js'
import type { Page } from '../machine/page-content.js'
import type { UnfinishedRead } from '../machine/page-reader.js'
import { currentOwner, OwnershipPhase, servedShards } from '../machine/records/shard-ownership.js'
import type { ValueRecord } from '../machine/records/value-record.js'
import type { Lock } from '../machine/transactions/key-locks.js'
import { refusedParts, withScopedList } from './access.js'
import { Contention, type EndClaim } from './contention.js'
import { findUnreadable, isFit, readOrReport, replyCorrupt } from './corrupt-replica.js'
import { encodeLocked, ReplyCause } from './reply-cause.js'
import { type InitialRestore, isRestoring, lagsBehindRestore } from './restore-gate.js'
import type { ReadReply, ReplicaSource, ServedReplica } from './served-replica.js'
import { WatchService } from './watch-service.js'

/** What the service needs from the cluster map. */
export interface Ownership {
  /** The protocol version that may be written and sent (base/protocol.ts). */
  readonly protocolVersion: number
  readonly shards: number
  /** Set if the cluster was bootstrapped from a backup. */
  readonly restore?: InitialRestore | undefined
  /** Returns the group to which a shard was assigned at bootstrap. That group owns it until its log says otherwise. */
  groupOf(shard: number): number
  /** Returns the shards that were assigned to a group at bootstrap. */
  shardsOf(group: number): readonly number[]
  /**
   * Returns a shard's current owner, as far as the map knows. If this method is absent, the initial assignment is used.
   */
  ownerOf?(shard: number): ShardOwner
}

/** Receives one reply. `body` is the payload that follows the status. */
export type ReplyTo = (status: ReplyStatus, body: Uint8Array) => void

/** The approximate memory that a request in flight uses in addition to its payload. */
const requestOverheadBytes = 200
const defaultMaxBytesInFlight = 256 * 1024 * 1024
/** The number of pages that are read at once. Further scans wait, up to `maxWaitingScans`, and then are refused. */
const maxScans = 64
const maxWaitingScans = 4096
/** Enough for a thousand clients that each poll a hundred groups. */
const defaultMaxPolls = 100_000
/** Enough for about 500,000 watched ranges. */
const defaultMaxListBytes = 256 * 1024 * 1024
const defaultHistoryKeepMs = 24 * 3600_000
/** A reply ends when it reaches this size. The client requests the remainder of the read or write again. */
const maxReplyBytes = 4 * 1024 * 1024
/** The total size of responses that were read speculatively, before leadership was confirmed. */
const maxSpeculativeBytes = 8 * 1024 * 1024
const emptyBody = new Uint8Array(0)

interface ReadResponse {
  readonly appliedIndex: number
  /** The encoded results for the keys whose shards this group owns. */
  readonly body: Uint8Array
  /** The owners of the other shards; null if this group owns all of them. */
  readonly owners: ShardOwners | null
}

/** A page of the state at `appliedIndex`. A failed read resolves to its CorruptionError, or else to null. */
interface PageRead {
  readonly appliedIndex: number
  readonly page: Promise<Page | UnfinishedRead | CorruptionError | null>
  /** Whether the page ends before a key that is locked. */
  readonly isTruncated: boolean
}

export interface KvServiceOptions {
  readonly host: ReplicaSource
  readonly messenger: MessengerFace
  readonly ownership: Ownership
  readonly limits: Limits
  readonly runtime: Runtime
  /**
   * The maximum bytes of requests in flight on this node. Further requests are refused as overloaded. Default: 256 MiB.
   */
  readonly maxBytesInFlight?: number
  /**
   * The maximum number of watch polls that wait on this node, with one per client and group. Further polls are refused.
   * Default: 100,000.
   */
  readonly maxPolls?: number
  /** How long a shard keeps recording its history after it was last watched. Default: 24 hours. */
  readonly historyKeepMs?: number
  /** Whether a group's replica on this node is corrupt, so that a refusal can say so. */
  readonly isCorrupt?: (group: number) => boolean
}

export class KvService {
  readonly contention: Contention
  readonly #options: KvServiceOptions
  readonly #replyWriter = new Writer(4096)
  readonly #maxBytesInFlight: number
  readonly #watches: WatchService
  readonly #sleep: RecentSleep
  #bytesInFlight = 0
  #scans = 0
  readonly #waitingScans: (() => void)[] = []
  #isStartingScans = false
  #speculativeBytes = 0

  constructor(options: KvServiceOptions) {
    this.#options = options
    this.#maxBytesInFlight = options.maxBytesInFlight ?? defaultMaxBytesInFlight
    const { ownership, runtime, maxPolls = defaultMaxPolls, historyKeepMs = defaultHistoryKeepMs } = options
    this.contention = new Contention(runtime)
    this.#sleep = new RecentSleep(runtime)
    this.#watches = new WatchService({
      runtime,
      shards: () => ownership.shards,
      refuse,
      maxPolls,
      maxListBytes: defaultMaxListBytes,
      historyKeepMs,
    })
    options.messenger.onMessage(Channel.kvRequest, (from, body) => this.#receive(from, body))
  }

  #receive(from: Sender, body: Uint8Array): void {
    const reader = new Reader(body)
    const head = readRequestHead(reader, from.nodeId)
    const sendReply: ReplyTo = (status, payload) => {
      this.#replyWriter.reset()
      this.#replyWriter.varint(head.requestId).u8(status).raw(payload)
      this.#options.messenger.send(from.address, Channel.kvReply, this.#replyWriter.view())
    }
    const payload = reader.raw(reader.remaining)
    const permissions = from.identity?.rights
    const refused = permissions === undefined ? [] : refusedParts(permissions, head.kind, payload)
    if (refused.length > 0) return sendReply(ReplyStatus.notAllowed, encodePartIndexes(refused))
    this.handle(
      head,
      permissions && head.kind === RequestKind.watch ? withScopedList(permissions, payload) : payload,
      sendReply,
    )
  }

  /** Serves one request, and replies immediately or later. It never throws. */
  handle(head: RequestHead, payload: Uint8Array, reply: ReplyTo): void {
    const { kind, group } = head
    const replica = this.#options.host.replica(group)
    if (replica?.stopped !== false && this.#options.isCorrupt?.(group))
      return reply(replica ? ReplyStatus.stopped : ReplyStatus.wrongGroup, Uint8Array.of(ReplyCause.corrupt))
    if (replica === undefined) return reply(ReplyStatus.wrongGroup, emptyBody)
    const isStale = head.consistency === Consistency.stale
    if (!replica.stopped && !replica.isLeader && !isStale) return refuse(replica, 'not-leader', reply)
    if (!isFit(replica, isStale)) return replyCorrupt(replica, reply)
    // During a restore the client retries until the group has all its keys.
    if (
      isRestoring(replica, this.#options.ownership.restore) ||
      (isStale && lagsBehindRestore(replica, this.#options.ownership))
    )
      return reply(ReplyStatus.overloaded, Uint8Array.of(ReplyCause.restoring))
    const bytes = payload.length + requestOverheadBytes
    if (this.#bytesInFlight + bytes > this.#maxBytesInFlight && this.#bytesInFlight > 0 && group !== metaGroup)
      return reply(ReplyStatus.overloaded, emptyBody)
    this.#bytesInFlight += bytes
    const complete: ReplyTo = (status, body) => {
      this.#bytesInFlight -= bytes
      reply(status, body)
    }
    const { barriers } = replica.machine
    const finish: ReplyTo = (status, body) => {
      const revealsState = status === ReplyStatus.done || status === ReplyStatus.moved
      if (revealsState && !isFit(replica, isStale)) complete(ReplyStatus.lost, emptyBody)
      else if (!revealsState || isStale || !barriers.isOpen) complete(status, body)
      else barriers.hold((isLost) => (isLost ? complete(ReplyStatus.lost, emptyBody) : complete(status, body)))
    }
    try {
      if (kind === RequestKind.write) this.#write(replica, payload, head, finish)
      else if (kind === RequestKind.read) this.#read(replica, payload, head, finish)
      else if (kind === RequestKind.scan) this.#scan(replica, payload, head, finish)
      else if (kind === RequestKind.ttl) this.#readTtl(replica, payload, head, finish)
      else if (kind === RequestKind.validate) this.#validate(replica, payload, head, finish)
      else if (kind === RequestKind.claim) this.#claim(replica, payload, head, finish)
      else if (kind === RequestKind.watch)
        this.#watches.poll(replica, payload, finish, (positions, retry) =>
          this.#ownsAll(replica, positions, head, finish, retry),
        )
      else if (replica.stopped) finish(ReplyStatus.stopped, emptyBody)
      // A leader that has not applied its log yet reports an old time. A client would wrongly assume that time to be
      // later than the sessions that have expired since.
      else if (!replica.isCurrent) finish(ReplyStatus.overloaded, emptyBody)
      else finish(ReplyStatus.done, new Writer(8).varint(replica.machine.timeMs).view())
    } catch (error) {
      if (!(error instanceof CorruptionError)) throw error
      if (error.code === 'CORRUPTION') replyCorrupt(replica, finish)
      else finish(ReplyStatus.malformed, Buffer.from(error.message))
    }
  }

  /**
   * Returns the local replica's confirmation of its term, for a read that starts on this node and is served by the
   * leader.
   */
  assent(group: number): Assent | undefined {
    return this.#options.host.replica(group)?.assent
  }

  /** Returns a group's log time if this node is its leader and has applied its log; otherwise undefined. */
  timeMs(group: number): number | undefined {
    const replica = this.#options.host.replica(group)
    return replica === undefined || replica.stopped || !replica.isCurrent ? undefined : replica.machine.timeMs
  }

  /** Returns the owner of a shard, or null if the replica's own group owns it. */
  #otherOwner({ machine, group }: ServedReplica, shard: number): ShardOwner | null {
    const { ownership } = this.#options
    const record = machine.ownershipOf(shard)
    if (record === null ? ownership.groupOf(shard) === group : record.phase === OwnershipPhase.serving) return null
    const known = ownership.ownerOf?.(shard) ?? { group: ownership.groupOf(shard), epoch: 0 }
    const recorded = record === null ? known : currentOwner(record)
    return known.epoch > recorded.epoch ? known : recorded
  }

  /**
   * Returns the owners of the requested shards that belong to other groups, as far as this group knows; null if there
   * are none.
   */
  #ownersOf(replica: ServedReplica, requests: readonly { readonly shard: number }[]): Map<number, ShardOwner> | null {
    let owners: Map<number, ShardOwner> | null = null
    for (const { shard } of requests) {
      const owner = this.#otherOwner(replica, shard)
      if (owner !== null) owners = (owners ?? new Map<number, ShardOwner>()).set(shard, owner)
    }
    return owners
  }

  /** Replies with the owners of the shards that this group does not own. */
  #redirect(
    replica: ServedReplica,
    owners: ShardOwners,
    head: RequestHead,
    reply: ReplyTo,
    remainder: Uint8Array = emptyBody,
  ): void {
    if (replica.stopped) return refuse(replica, 'stopped', reply)
    if (!replica.isLeader && head.consistency !== Consistency.stale) return refuse(replica, 'not-leader', reply)
    // Entries that the leader has not applied yet may make this group the owner.
    if (!replica.isCurrent && head.consistency !== Consistency.stale) return reply(ReplyStatus.overloaded, emptyBody)
    reply(
      ReplyStatus.moved,
      writeOwners(new Writer(owners.size * 8 + remainder.length + 8), owners)
        .raw(remainder)
        .view(),
    )
  }

  /**
   * Parks a request if one of its shards is moving into this group, and returns whether it did. `retry` is called when
   * the move has settled.
   */
  #waitsForMove(
    replica: ServedReplica,
    requests: readonly { readonly shard: number }[],
    { consistency }: RequestHead,
    retry: () => void,
  ): boolean {
    const { machine } = replica
    if (machine.ownerships.size === 0 || !replica.isLeader || replica.stopped || consistency === Consistency.stale)
      return false
    const arriving = requests.find(({ shard }) => machine.ownershipOf(shard)?.phase === OwnershipPhase.arriving)
    if (arriving === undefined) return false
    machine.moves.whenSettled(arriving.shard, retry)
    return true
  }

  /**
   * Whether this group owns all shards of a request. If not, the request is redirected, or `retry` is called when a
   * move has settled.
   */
  #ownsAll(
    replica: ServedReplica,
    requests: readonly { readonly shard: number }[],
    head: RequestHead,
    reply: ReplyTo,
    retry: () => void,
  ): boolean {
    if (this.#waitsForMove(replica, requests, head, retry)) return false
    const owners = this.#ownersOf(replica, requests)
    if (owners !== null) this.#redirect(replica, owners, head, reply)
    return owners === null
  }

  #write(replica: ServedReplica, payload: Uint8Array, head: RequestHead, reply: ReplyTo): void {
    const { ownership, limits, runtime } = this.#options
    const { commands } = checkBatch(payload, ownership.shards, limits)
    // The client may have learned of the cluster's new version before this node.
    if (ownership.protocolVersion < transactionProtocolVersion && commands.some(isStep))
      return reply(ReplyStatus.overloaded, emptyBody)
    if (this.#waitsForMove(replica, commands, head, () => this.#write(replica, payload, head, reply))) return
    const owners = this.#ownersOf(replica, commands)
    if (owners !== null) {
      // If the log records that these shards have moved, the state machine refuses their commands individually, and the
      // other commands need not be sent again.
      const hasOwnedShards = commands.some(({ shard }) => !owners.has(shard))
      const isRecorded = [...owners.keys()].every((shard) => replica.machine.ownershipOf(shard) !== null)
      if (!hasOwnedShards || !isRecorded) return this.#redirect(replica, owners, head, reply)
    }
    const unreadable = replica.isOnlyCopy ? findUnreadable(replica, commands) : -1
    if (unreadable >= 0) return replyCorrupt(replica, reply, unreadable)
    const { delays } = replica.machine.moves
    const delayMs = delays.size === 0 ? 0 : Math.max(...commands.map(({ shard }) => delays.get(shard) ?? 0))
    if (delayMs > 0) runtime.schedule(delayMs, () => this.#propose(replica, payload, commands, reply))
    else if (!this.#waitsForLocks(replica, payload, commands, reply)) this.#propose(replica, payload, commands, reply)
  }

  /**
   * Parks a batch until its keys are unlocked, and returns whether it did. A batch in which any command can proceed is
   * not parked: the state machine refuses the others, and their client sends them again separately.
   */
  #waitsForLocks(
    replica: ServedReplica,
    payload: Uint8Array,
    commands: readonly CommandInBatch[],
    reply: ReplyTo,
  ): boolean {
    const { locks } = replica.machine
    if (!readOrReport(replica, () => commands.every((command) => locks.findForCommand(command)))) return false
    this.contention.awaitWritable(
      replica,
      commands.map((command) => locks.accessOf(command)),
      () => firstLock(commands, (command) => locks.findForCommand(command)),
      (endClaim) => this.#propose(replica, payload, commands, reply, endClaim),
    )
    return true
  }

  #propose(
    replica: ServedReplica,
    payload: Uint8Array,
    commands: readonly CommandInBatch[],
    reply: ReplyTo,
    endClaim?: EndClaim,
  ): void {
    const { machine, group } = replica
    // The state machine knows the owner of a shard only once the shard has moved.
    const hasEverOwned = (shard: number) =>
      machine.ownershipOf(shard) !== null || this.#options.ownership.groupOf(shard) === group
    for (const command of commands) if (isStep(command)) this.contention.mark(replica, command, hasEverOwned)
    stampEntry(payload, replica.logTimeMs())
    replica.propose(payload, (results, refusal) => {
      endClaim?.(!results?.some(({ status }) => status === CommandStatus.again))
      if (results === null) return refuse(replica, refusal!, reply)
      const writer = new Writer(results.length * 12 + 16)
      writeResults(writer, { results, timeMs: machine.timeMs }, maxReplyBytes)
      reply(ReplyStatus.done, writer.view())
    })
  }

  #checkShards(shards: readonly number[]): { readonly shard: number }[] {
    const count = this.#options.ownership.shards
    if (shards.length > count || shards.some((shard) => shard >= count))
      throw new CorruptionError(
        `The request names a shard that does not exist; the store has ${count} shards`,
        'MALFORMED',
      )
    return shards.map((shard) => ({ shard }))
  }

  #validate(replica: ServedReplica, payload: Uint8Array, head: RequestHead, reply: ReplyTo): void {
    const validation = readValidation(payload)
    const shards = this.#checkShards(validation.shards)
    if (shards.length === 0) throw new CorruptionError('The validation names no shard', 'MALFORMED')
    const retry = () => this.#validate(replica, payload, head, reply)
    this.#whenReadable(replica, head, (refusal) => {
      if (refusal !== null) return refuse(replica, refusal, reply)
      if (!this.#ownsAll(replica, shards, head, reply, retry)) return
      const verdict = readOrReport(replica, () => encodeVerdict(replica.machine.transactions.validate(validation)))
      if (verdict === null) replyCorrupt(replica, reply)
      else reply(ReplyStatus.done, verdict)
    })
  }

  #claim(replica: ServedReplica, payload: Uint8Array, head: RequestHead, reply: ReplyTo): void {
    if (replica.stopped) return refuse(replica, 'stopped', reply)
    const request = readClaim(payload)
    const retry = () => this.#claim(replica, payload, head, reply)
    if (!this.#ownsAll(replica, this.#checkShards(request.shards), head, reply, retry)) return
    this.contention.claim(replica, request, payload.length, (response) =>
      reply(ReplyStatus.done, encodeClaimResponse(response)),
    )
  }

  /** Calls `ready` when the replica's state is recent enough for the read's consistency level. */
  #whenReadable(replica: ServedReplica, { consistency, assent }: RequestHead, ready: ReadReply): void {
    if (consistency === Consistency.stale) replica.awaitAny(ready)
    // A leader whose machine may have been suspended does not know the age of its lease, so it confirms with a
    // majority.
    else replica.awaitReadable(ready, { lease: consistency === Consistency.lease && !this.#sleep.isPossible, assent })
  }

  #readKeys(payload: Uint8Array): ReadKey[] {
    const keys = readReadKeys(new Reader(payload))
    for (const { shard } of keys) {
      if (shard >= this.#options.ownership.shards && shard !== metaShard)
        throw new CorruptionError(`Shard ${shard} does not exist`, 'MALFORMED')
    }
    return keys
  }

  #read(replica: ServedReplica, payload: Uint8Array, head: RequestHead, reply: ReplyTo): void {
    const keys = this.#readKeys(payload)
    if (this.#waitsForMove(replica, keys, head, () => this.#read(replica, payload, head, reply))) return
    let speculative: ReadResponse | null = null
    let hasReplied = false
    this.#whenReadable(replica, head, (refusal, index = 0) => {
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
    this.#options.runtime.defer(() => {
      if (hasReplied || replica.stopped || lockedParts(replica, keys, head)?.length !== 0) return
      const response = this.#lookUpAll(replica, keys, head)
      if (typeof response === 'number') return
      speculative = response
      this.#speculativeBytes += response.body.length
    })
  }

  #replyToRead(replica: ServedReplica, response: ReadResponse | number, head: RequestHead, reply: ReplyTo): void {
    if (typeof response === 'number') replyCorrupt(replica, reply, response)
    else if (response.owners === null) reply(ReplyStatus.done, response.body)
    else this.#redirect(replica, response.owners, head, reply, response.body)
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
    this.contention.awaitUnlocked(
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
    const owners = this.#ownersOf(replica, keys)
    const found: (ValueRecord | undefined)[] = []
    let bytes = 0
    for (let part = 0; part < keys.length && bytes < maxReplyBytes; part++) {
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
    return { appliedIndex, body: writer.view(), owners }
  }

  #readTtl(replica: ServedReplica, payload: Uint8Array, head: RequestHead, reply: ReplyTo): void {
    const [target] = this.#readKeys(payload)
    if (target === undefined) throw new CorruptionError('The TTL request has no key', 'MALFORMED')
    const retry = () => this.#readTtl(replica, payload, head, reply)
    if (!this.#ownsAll(replica, [target], head, reply, retry)) return
    this.#whenReadable(replica, head, (refusal) => {
      if (refusal !== null) return refuse(replica, refusal, reply)
      this.#whenUnlocked(replica, [target], head, reply, () => {
        if (!this.#ownsAll(replica, [target], head, reply, retry)) return
        const { machine, appliedIndex } = replica
        const untilMs = readOrReport(replica, () => machine.expiresAtMs(target.shard, target.key))
        if (untilMs === null) return replyCorrupt(replica, reply)
        const nowMs = replica.isLeader ? replica.logTimeMs() : machine.timeMs
        reply(ReplyStatus.done, encodeTimeLeft({ leftMs: untilMs && Math.max(untilMs - nowMs, 0), appliedIndex }))
      })
    })
  }

  #scan(replica: ServedReplica, payload: Uint8Array, head: RequestHead, reply: ReplyTo): void {
    const request = readScanRequest(new Reader(payload))
    this.#checkShards(request.shards ?? [])
    const { gte, lt, reverse, form, shards } = request
    const maxEntries = Math.min(request.maxEntries, this.#options.limits.maxPageEntries)
    const maxBytes = Math.min(request.maxBytes, maxReplyBytes)
    this.#readPage(replica, { gte, lt, reverse, form, maxEntries, maxBytes, shards }, head, reply)
  }

  /** `firstIndex` is the applied index at which an earlier part of the request's range was found empty. */
  #readPage(
    replica: ServedReplica,
    request: ScanRequest,
    head: RequestHead,
    reply: ReplyTo,
    firstIndex?: number,
  ): void {
    const retry = () => this.#readPage(replica, request, head, reply, firstIndex)
    if (this.#scans >= maxScans) {
      if (this.#waitingScans.length < maxWaitingScans) this.#waitingScans.push(retry)
      else reply(ReplyStatus.overloaded, emptyBody)
      return
    }
    const requested = (request.shards ?? []).map((shard) => ({ shard }))
    if (!this.#ownsAll(replica, requested, head, reply, retry)) return
    let speculative: PageRead | null = null
    let isAnswered = false
    this.#scans++
    this.#whenReadable(replica, head, (refusal, index = 0) => {
      isAnswered = true
      let read: PageRead | null = null
      if (refusal !== null) refuse(replica, refusal, reply)
      else if (speculative !== null && speculative.appliedIndex >= index) read = speculative
      else if (this.#ownsAll(replica, requested, head, reply, retry)) read = this.#startPage(replica, request, head)
      if (read === null) return this.#endScan()
      const { page, isTruncated } = read
      // A transaction must validate its range from the earliest state that it has seen any of.
      const appliedIndex =
        head.consistency === Consistency.tracked ? (firstIndex ?? read.appliedIndex) : read.appliedIndex
      const replied = page.then((found) => {
        if (found === null) reply(ReplyStatus.stopped, emptyBody)
        else if (found instanceof CorruptionError) {
          replica.reportCorruption(found)
          replyCorrupt(replica, reply)
        } else if ('rest' in found) {
          const rest = request.reverse ? { ...request, lt: found.rest.lt } : { ...request, gte: found.rest.gte }
          this.#readPage(replica, rest, head, reply, appliedIndex)
        } else if (!isTruncated) reply(ReplyStatus.done, encodeScanPage(found, appliedIndex))
        else if (found.count > 0) reply(ReplyStatus.done, encodeScanPage({ ...found, more: true }, appliedIndex))
        else this.#awaitFirstKey(replica, request, reply, retry)
        this.#endScan()
      })
      inBackground(replied)
    })
    // As in `#read`, the page is read while the followers confirm leadership.
    if (!isAnswered && replica.isCurrent) speculative = this.#startPage(replica, request, head)
  }

  /** An empty page would end the scan, so a scan whose first key is locked waits for that lock. */
  #awaitFirstKey(replica: ServedReplica, request: ScanRequest, reply: ReplyTo, retry: () => void): void {
    let awaited: Lock | undefined
    const find = () => {
      const lock = this.#firstLockIn(replica, request)
      awaited ??= lock
      return lock?.holder === awaited?.holder ? lock : undefined
    }
    this.contention.awaitUnlocked(replica, find, (isUnlocked) =>
      isUnlocked ? retry() : reply(ReplyStatus.overloaded, encodeLocked([0])),
    )
  }

  #shardsOf({ machine, group }: ServedReplica, request: ScanRequest): readonly number[] {
    return request.shards ?? servedShards(machine, this.#options.ownership.shardsOf(group))
  }

  #firstLockIn(replica: ServedReplica, request: ScanRequest): Lock | undefined {
    const { locks } = replica.machine
    const shards = this.#shardsOf(replica, request).filter((shard) => locks.hasAny(shard))
    if (shards.length === 0) return undefined
    const { gte, lt, reverse } = request
    return locks.findForScan(shards, { gte: toLatin1(gte), lt: lt && toLatin1(lt) }, reverse)
  }

  #startPage(replica: ServedReplica, request: ScanRequest, { consistency }: RequestHead): PageRead {
    const { appliedIndex, machine } = replica
    if (consistency === Consistency.tracked) trackWrites(replica)
    let lock: Lock | undefined
    // This runs synchronously up to the read. It is async so that a corrupt lock record rejects the page too.
    const read = async () => {
      lock = consistency === Consistency.stale ? undefined : this.#firstLockIn(replica, request)
      const unlocked = lock === undefined ? request : endingBefore(request, lock.name)
      return machine.pages.read(this.#shardsOf(replica, request), this.#options.ownership.shards, unlocked)
    }
    const page = read().catch((error: unknown) => (error instanceof CorruptionError ? error : null))
    return { appliedIndex, page, isTruncated: lock !== undefined }
  }

  /** Starts waiting scans. A scan that is refused ends during this call, which must not recurse. */
  #endScan(): void {
    this.#scans--
    if (this.#isStartingScans) return
    this.#isStartingScans = true
    while (this.#scans < maxScans && this.#waitingScans.length > 0) this.#waitingScans.shift()!()
    this.#isStartingScans = false
  }
}

const isStep = ({ type }: CommandInBatch): boolean => type === CommandType.step

function firstLock<Part>(parts: readonly Part[], find: (part: Part) => Lock | undefined): Lock | undefined {
  for (const part of parts) {
    const lock = find(part)
    if (lock !== undefined) return lock
  }
  return undefined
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

function endingBefore(request: ScanRequest, name: string): ScanRequest {
  return request.reverse ? { ...request, gte: fromLatin1(`${name}\0`) } : { ...request, lt: fromLatin1(name) }
}

function trackWrites(replica: ServedReplica): void {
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

function refuse(replica: ServedReplica, refusal: Refusal, reply: ReplyTo): void {
  switch (refusal) {
    case 'not-leader':
      return reply(ReplyStatus.notLeader, Buffer.from(replica.leaderNode))
    case 'overloaded':
      return reply(ReplyStatus.overloaded, emptyBody)
    case 'lost':
      return reply(ReplyStatus.lost, emptyBody)
    case 'stopped':
      return reply(ReplyStatus.stopped, emptyBody)
    default:
      refusal satisfies never
  }
}
