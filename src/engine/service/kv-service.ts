/**
 * KvService: answers KV requests for the groups whose replicas live on this node: writes through the log, reads at a
 * confirmed index.
 *
 * Invariants:
 * 1. Nothing is proposed that the state machine could refuse as malformed.
 * 2. Only shards that the group has are written or read, as its own log says; who asks for others is told where they
 *    are, and who asks for one that arrives waits for it.
 * 3. What is proposed carries this leader's time, filled in where it lies: the bytes that a request came in are nobody
 *    else's;
 * 4. Nothing is told that comes after a cut through the log while that is open (engine/machine/barriers.ts);
 * 5. A client with rights of its own gets no further than these (access.ts).
 * 6. Each request gets one reply, once; those under way are bounded in bytes over all groups of the node (the meta
 *    group is always heard), and each group bounds its own.
 */
import { Reader, Writer } from '../../base/codec.js'
import { CorruptionError } from '../../base/errors.js'
import { RecentSleep } from '../../base/held-time.js'
import type { Runtime } from '../../base/runtime.js'
import type { Assent } from '../../raft/types.js'
import { Channel, type MessengerFace, type Sender } from '../../transport/rpc/messenger.js'
import { checkBatch, metaGroup, metaShard, stampEntry } from '../kv/codec/command.js'
import type { Refusal } from '../kv/codec/kv-protocol.js'
import {
  Consistency,
  encodePlaces,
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
} from '../kv/codec/kv-protocol.js'
import type { Limits } from '../kv/limits.js'
import { shardOfRange } from '../kv/sharding.js'
import { servedShards } from '../machine/moves.js'
import { ownerBy, PlacePhase } from '../machine/records/shard-ownership.js'
import type { ValueRecord } from '../machine/records/value-record.js'
import { refusedParts, withOwnList } from './access.js'
import type { ReadReply, ReplicaSource, ServedReplica } from './served-replica.js'
import { WatchService } from './watch-service.js'

/** What the service asks the cluster map. */
export interface Ownership {
  /** The protocol level that may be written and sent (base/protocol.ts). */
  readonly level: number
  readonly shards: number
  /** The group that a shard was given to when the cluster was founded: it has it until its log says otherwise. */
  groupOf(shard: number): number
  /** The shards that a group was given then. */
  shardsOf(group: number): readonly number[]
  /** Who has a shard now, as far as the map knows. Absent: who was given it. */
  ownerOf?(shard: number): ShardOwner
}

/** Receives one reply; `body` is what follows the status. */
export type ReplyTo = (status: ReplyStatus, body: Uint8Array) => void

/** What a request that is under way holds beside its bytes, roughly. */
const requestOverheadBytes = 200
const defaultMaxBytesUnderWay = 256 * 1024 * 1024
const maxScans = 64
/** A thousand clients with polls at a hundred groups. */
const defaultMaxPolls = 100_000
/** Some 500,000 ranges. */
const defaultMaxListBytes = 256 * 1024 * 1024
const defaultHistoryKeepMs = 24 * 3600_000
/** A reply is ended when it holds so much; what is left of a read or write is asked for again. */
const maxReplyBytes = 4 * 1024 * 1024
/** Of answers that were read before it was certain that they may be given. */
const maxEarlyBytes = 8 * 1024 * 1024
const nothing = new Uint8Array(0)

interface ReadAnswer {
  readonly appliedIndex: number
  /** Of the keys that are here. */
  readonly body: Uint8Array
  /** Null: all of them are. */
  readonly owners: ShardOwners | null
}

export interface KvServiceOptions {
  readonly host: ReplicaSource
  readonly messenger: MessengerFace
  readonly ownership: Ownership
  readonly limits: Limits
  readonly runtime: Runtime
  /** Bytes of the requests that wait for their answer on this node; more are refused as overloaded. Default 256 MiB. */
  readonly maxBytesUnderWay?: number
  /** Polls for watches that wait on this node, one for each client and group; more are refused. Default 100 000. */
  readonly maxPolls?: number
  /** The history of a shard is kept for so long after somebody watched it. Default 24 hours. */
  readonly historyKeepMs?: number
}

export class KvService {
  readonly #options: KvServiceOptions
  readonly #replyWriter = new Writer(4096)
  readonly #maxBytesUnderWay: number
  readonly #watches: WatchService
  readonly #sleep: RecentSleep
  #bytesUnderWay = 0
  #scans = 0
  #earlyBytes = 0

  constructor(options: KvServiceOptions) {
    this.#options = options
    this.#maxBytesUnderWay = options.maxBytesUnderWay ?? defaultMaxBytesUnderWay
    const { ownership, runtime, maxPolls = defaultMaxPolls, historyKeepMs = defaultHistoryKeepMs } = options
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
    const answer: ReplyTo = (status, payload) => {
      this.#replyWriter.reset()
      this.#replyWriter.varint(head.requestId).u8(status).raw(payload)
      this.#options.messenger.send(from.address, Channel.kvReply, this.#replyWriter.view())
    }
    const payload = reader.raw(reader.remaining)
    const rights = from.identity?.rights
    const refused = rights === undefined ? [] : refusedParts(rights, head.kind, payload)
    if (refused.length > 0) return answer(ReplyStatus.notAllowed, encodePlaces(refused))
    this.handle(head, rights && head.kind === RequestKind.watch ? withOwnList(rights, payload) : payload, answer)
  }

  /** Serves one request; replies later, or at once. Never throws. */
  handle(head: RequestHead, payload: Uint8Array, reply: ReplyTo): void {
    const { kind, group } = head
    const replica = this.#options.host.replica(group)
    if (replica === undefined) return reply(ReplyStatus.wrongGroup, nothing)
    if (!replica.stopped && !replica.isLeader && head.consistency !== Consistency.stale)
      return refuse(replica, 'not-leader', reply)
    // The client asks again, until the group has all of its keys.
    if (replica.machine.restoration.isOpen) return reply(ReplyStatus.overloaded, nothing)
    const bytes = payload.length + requestOverheadBytes
    if (this.#bytesUnderWay + bytes > this.#maxBytesUnderWay && this.#bytesUnderWay > 0 && group !== metaGroup)
      return reply(ReplyStatus.overloaded, nothing)
    this.#bytesUnderWay += bytes
    const answer: ReplyTo = (status, body) => {
      this.#bytesUnderWay -= bytes
      reply(status, body)
    }
    const { cuts } = replica.machine
    const finish: ReplyTo = (status, body) => {
      const tells = status === ReplyStatus.done || status === ReplyStatus.moved
      if (!tells || head.consistency === Consistency.stale || !cuts.isOpen) answer(status, body)
      else cuts.hold((isLost) => (isLost ? answer(ReplyStatus.lost, nothing) : answer(status, body)))
    }
    try {
      if (kind === RequestKind.write) this.#write(replica, payload, head, finish)
      else if (kind === RequestKind.read) this.#read(replica, payload, head, finish)
      else if (kind === RequestKind.scan) this.#scan(replica, payload, head, finish)
      else if (kind === RequestKind.lifetime) this.#timeLeft(replica, payload, head, finish)
      else if (kind === RequestKind.watch)
        this.#watches.poll(replica, payload, finish, (positions, again) =>
          this.#admits(replica, positions, head, finish, again),
        )
      else if (replica.stopped) finish(ReplyStatus.stopped, nothing)
      // Before it has applied its log its time is an old one: a client would take it for later than what has been
      // forgotten since.
      else if (!replica.isCurrent) finish(ReplyStatus.overloaded, nothing)
      else finish(ReplyStatus.done, new Writer(8).varint(replica.machine.timeMs).view())
    } catch (error) {
      if (!(error instanceof CorruptionError)) throw error
      finish(ReplyStatus.malformed, Buffer.from(error.message))
    }
  }

  /** What this node's replica of a group can say for a read that begins here and is answered elsewhere. */
  assent(group: number): Assent | undefined {
    return this.#options.host.replica(group)?.assent
  }

  /** A group's log time, when it is led from here by who knows it; undefined else. */
  timeMs(group: number): number | undefined {
    const replica = this.#options.host.replica(group)
    return replica === undefined || replica.stopped || !replica.isCurrent ? undefined : replica.machine.timeMs
  }

  /** Who has a shard; null when it is this very group. */
  #elsewhere({ machine, group }: ServedReplica, shard: number): ShardOwner | null {
    const { ownership } = this.#options
    const place = machine.placeOf(shard)
    if (place === null ? ownership.groupOf(shard) === group : place.phase === PlacePhase.serving) return null
    const known = ownership.ownerOf?.(shard) ?? { group: ownership.groupOf(shard), epoch: 0 }
    const own = place === null ? known : ownerBy(place)
    return known.epoch > own.epoch ? known : own
  }

  /** The shards that other groups have, as far as this one can say; null for none. */
  #ownersOf(replica: ServedReplica, requests: readonly { readonly shard: number }[]): Map<number, ShardOwner> | null {
    let owners: Map<number, ShardOwner> | null = null
    for (const { shard } of requests) {
      const owner = this.#elsewhere(replica, shard)
      if (owner !== null) owners = (owners ?? new Map<number, ShardOwner>()).set(shard, owner)
    }
    return owners
  }

  /** Says where shards are that are not here. */
  #tellOwners(
    replica: ServedReplica,
    owners: ShardOwners,
    head: RequestHead,
    reply: ReplyTo,
    rest: Uint8Array = nothing,
  ): void {
    if (replica.stopped) return refuse(replica, 'stopped', reply)
    if (!replica.isLeader && head.consistency !== Consistency.stale) return refuse(replica, 'not-leader', reply)
    // What it has not applied yet may say that they are.
    if (!replica.isCurrent && head.consistency !== Consistency.stale) return reply(ReplyStatus.overloaded, nothing)
    reply(
      ReplyStatus.moved,
      writeOwners(new Writer(owners.size * 8 + rest.length + 8), owners)
        .raw(rest)
        .view(),
    )
  }

  /** Has a request wait for a shard of it that is about to arrive; `again` is called then. */
  #awaitsArrival(
    replica: ServedReplica,
    requests: readonly { readonly shard: number }[],
    { consistency }: RequestHead,
    again: () => void,
  ): boolean {
    const { machine } = replica
    if (machine.places.size === 0 || !replica.isLeader || replica.stopped || consistency === Consistency.stale)
      return false
    const arriving = requests.find(({ shard }) => machine.placeOf(shard)?.phase === PlacePhase.arriving)
    if (arriving === undefined) return false
    machine.moves.whenSettled(arriving.shard, again)
    return true
  }

  /** Whether all shards of a request are here; else it is answered, or done `again` when they may be. */
  #admits(
    replica: ServedReplica,
    requests: readonly { readonly shard: number }[],
    head: RequestHead,
    reply: ReplyTo,
    again: () => void,
  ): boolean {
    if (this.#awaitsArrival(replica, requests, head, again)) return false
    const owners = this.#ownersOf(replica, requests)
    if (owners !== null) this.#tellOwners(replica, owners, head, reply)
    return owners === null
  }

  #write(replica: ServedReplica, payload: Uint8Array, head: RequestHead, reply: ReplyTo): void {
    const { ownership, limits, runtime } = this.#options
    const { commands } = checkBatch(payload, ownership.shards, limits)
    if (this.#awaitsArrival(replica, commands, head, () => this.#write(replica, payload, head, reply))) return
    const owners = this.#ownersOf(replica, commands)
    if (owners !== null) {
      // What is known to the group's log is refused there, command by command: the others need not be sent again.
      const isApart = commands.some(({ shard }) => !owners.has(shard))
      const isRecorded = [...owners.keys()].every((shard) => replica.machine.placeOf(shard) !== null)
      if (!isApart || !isRecorded) return this.#tellOwners(replica, owners, head, reply)
    }
    const { delays } = replica.machine.moves
    const delayMs = delays.size === 0 ? 0 : Math.max(...commands.map(({ shard }) => delays.get(shard) ?? 0))
    if (delayMs === 0) this.#propose(replica, payload, reply)
    else runtime.schedule(delayMs, () => this.#propose(replica, payload, reply))
  }

  #propose(replica: ServedReplica, payload: Uint8Array, reply: ReplyTo): void {
    stampEntry(payload, replica.logTimeMs())
    replica.propose(payload, (results, refusal) => {
      if (results === null) return refuse(replica, refusal!, reply)
      const writer = new Writer(results.length * 12 + 16)
      writeResults(writer, { results, timeMs: replica.machine.timeMs }, maxReplyBytes)
      reply(ReplyStatus.done, writer.view())
    })
  }

  /** Calls back when the replica's state is what a read of this consistency may see. */
  #await(replica: ServedReplica, { consistency, assent }: RequestHead, ready: ReadReply): void {
    if (consistency === Consistency.stale) replica.awaitAny(ready)
    // A leader whose machine has slept does not know how old its lease is: it asks the others.
    else replica.awaitReadable(ready, { lease: consistency === Consistency.lease && !this.#sleep.isPossible, assent })
  }

  #readKeys(payload: Uint8Array): ReadKey[] {
    const keys = readReadKeys(new Reader(payload))
    for (const { shard } of keys) {
      if (shard >= this.#options.ownership.shards && shard !== metaShard)
        throw new CorruptionError(`there is no shard ${shard}`, 'MALFORMED')
    }
    return keys
  }

  #read(replica: ServedReplica, payload: Uint8Array, head: RequestHead, reply: ReplyTo): void {
    const keys = this.#readKeys(payload)
    if (this.#awaitsArrival(replica, keys, head, () => this.#read(replica, payload, head, reply))) return
    let early: ReadAnswer | null = null
    let isAnswered = false
    this.#await(replica, head, (refusal, index = 0) => {
      isAnswered = true
      if (early !== null) this.#earlyBytes -= early.body.length
      if (refusal !== null) return refuse(replica, refusal, reply)
      const answer = early !== null && early.appliedIndex >= index ? early : this.#lookUpAll(replica, keys)
      if (answer === null) reply(ReplyStatus.stopped, nothing)
      else if (answer.owners === null) reply(ReplyStatus.done, answer.body)
      else this.#tellOwners(replica, answer.owners, head, reply, answer.body)
    })
    // While others are asked whether this replica still leads, there is nothing else to do. The state is read after the
    // request came and, if it turns out to be as new as it must be, that counts.
    if (isAnswered || this.#earlyBytes >= maxEarlyBytes) return
    this.#options.runtime.defer(() => {
      if (isAnswered || replica.stopped) return
      early = this.#lookUpAll(replica, keys)
      if (early !== null) this.#earlyBytes += early.body.length
    })
  }

  /** Reads keys as the state is now; null when it turned out to be damaged. */
  #lookUpAll(replica: ServedReplica, keys: readonly ReadKey[]): ReadAnswer | null {
    const owners = this.#ownersOf(replica, keys)
    const found: (ValueRecord | undefined)[] = []
    let bytes = 0
    for (const { shard, key } of keys) {
      if (bytes >= maxReplyBytes) break
      if (owners?.has(shard)) continue
      const record = orDamaged(replica, () => {
        replica.machine.countRead(shard)
        return replica.machine.read(shard, key)
      })
      if (record === null) return null
      if (record !== undefined) bytes += record.valueBytes
      found.push(record)
    }
    const { appliedIndex } = replica
    const writer = new Writer(bytes + found.length * 24 + 8).varint(found.length)
    for (const record of found) writeRecord(writer, record)
    writer.varint(appliedIndex)
    return { appliedIndex, body: writer.view(), owners }
  }

  #timeLeft(replica: ServedReplica, payload: Uint8Array, head: RequestHead, reply: ReplyTo): void {
    const [asked] = this.#readKeys(payload)
    if (asked === undefined) throw new CorruptionError('no key to ask about', 'MALFORMED')
    const again = () => this.#timeLeft(replica, payload, head, reply)
    if (!this.#admits(replica, [asked], head, reply, again)) return
    this.#await(replica, head, (refusal) => {
      if (refusal !== null) return refuse(replica, refusal, reply)
      if (!this.#admits(replica, [asked], head, reply, again)) return
      const { machine, appliedIndex } = replica
      const untilMs = orDamaged(replica, () => machine.lastsUntilMs(asked.shard, asked.key))
      if (untilMs === null) return reply(ReplyStatus.stopped, nothing)
      const nowMs = replica.isLeader ? replica.logTimeMs() : machine.timeMs
      reply(ReplyStatus.done, encodeTimeLeft({ leftMs: untilMs && Math.max(untilMs - nowMs, 0), appliedIndex }))
    })
  }

  /** The shards that a page is of: of those that are asked for one at most, when the range decides the keys' tag. */
  #shardsOf({ machine, group }: ServedReplica, { gte, lt, shards }: ScanRequest): readonly number[] {
    const { ownership } = this.#options
    const only = shardOfRange(gte, lt, ownership.shards)
    const wanted = shards ?? servedShards(machine, ownership.shardsOf(group))
    return only === undefined ? wanted : wanted.includes(only) ? [only] : []
  }

  #scan(replica: ServedReplica, payload: Uint8Array, head: RequestHead, reply: ReplyTo): void {
    const request = readScanRequest(new Reader(payload))
    if (request.shards?.some((shard) => shard >= this.#options.ownership.shards))
      throw new CorruptionError('a scan of a shard that there is not', 'MALFORMED')
    const wanted = (request.shards ?? []).map((shard) => ({ shard }))
    const again = () => this.#scan(replica, payload, head, reply)
    if (!this.#admits(replica, wanted, head, reply, again)) return
    if (this.#scans >= maxScans) return reply(ReplyStatus.overloaded, nothing)
    this.#scans++
    this.#await(replica, head, (refusal) => {
      if (refusal !== null) {
        this.#scans--
        return refuse(replica, refusal, reply)
      }
      if (!this.#admits(replica, wanted, head, reply, again)) {
        this.#scans--
        return
      }
      // The page is of this moment.
      const { appliedIndex, machine } = replica
      const maxEntries = Math.min(request.maxEntries, this.#options.limits.maxPageEntries)
      const maxBytes = Math.min(request.maxBytes, maxReplyBytes)
      machine.pages
        .read(this.#shardsOf(replica, request), { ...request, maxEntries, maxBytes })
        .then(
          (page) => reply(ReplyStatus.done, encodeScanPage({ ...page, appliedIndex })),
          (error: unknown) => {
            if (error instanceof CorruptionError) replica.damaged(error)
            reply(ReplyStatus.stopped, nothing)
          },
        )
        .finally(() => {
          this.#scans--
        })
    })
  }
}

/** What reading the state gives; null when it turned out to be damaged, which stops the replica. */
function orDamaged<Result>(replica: ServedReplica, read: () => Result): Result | null {
  try {
    return read()
  } catch (error) {
    if (!(error instanceof CorruptionError)) throw error
    replica.damaged(error)
    return null
  }
}

/** As `writeReadResult`, without making a copy of the value first. */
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
      return reply(ReplyStatus.overloaded, nothing)
    case 'lost':
      return reply(ReplyStatus.lost, nothing)
    case 'stopped':
      return reply(ReplyStatus.stopped, nothing)
    default:
      refusal satisfies never
  }
}
