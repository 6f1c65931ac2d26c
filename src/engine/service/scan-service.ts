/**
 * ScanService is the part of KvService that reads the pages of scans, a limited number at a time.
 *
 * Invariant: unless the scan is stale, a page ends before the first key that a prepared transaction will write.
 */

import { inBackground } from '../../base/background.js'
import { fromLatin1 } from '../../base/bytes.js'
import { Reader } from '../../base/codec.js'
import { CorruptionError } from '../../base/errors.js'
import { textRangeOf } from '../../protocol/keys/footprint.js'
import {
  Consistency,
  type EncodedPage,
  ReplyStatus,
  type RequestHead,
  readScanRequest,
  type ScanRequest,
  writeScanPage,
} from '../../protocol/messages/kv-protocol.js'
import { emptyBody, encodeLocked, maxReplyBytes, type ReplyTo } from '../../protocol/messages/replies.js'
import type { UnfinishedRead } from '../machine/page-reader.js'
import { servedShards } from '../machine/records/shard-ownership.js'
import type { Lock } from '../machine/transactions/key-locks.js'
import type { ServedReplica } from '../served-replica.js'
import { refuse } from '../served-replica.js'
import { replyCorrupt } from './corrupt-replica.js'
import { type ReadService, trackWrites } from './read-service.js'
import type { ServiceContext } from './shard-gate.js'

/** The number of pages that are read at once. Further scans wait, up to `maxWaitingScans`, and then are refused. */
const maxScans = 64
const maxWaitingScans = 4096

/** A page of the state at `appliedIndex`. A failed read resolves to its CorruptionError, or else to null. */
interface PageRead {
  readonly appliedIndex: number
  readonly page: Promise<EncodedPage | UnfinishedRead | CorruptionError | null>
  /** Whether the page ends before a key that is locked. */
  readonly isTruncated: boolean
}

/** A request for one page. */
interface PageCall {
  readonly replica: ServedReplica
  readonly request: ScanRequest
  readonly head: RequestHead
  readonly reply: ReplyTo
  /** The applied index at which an earlier part of the request's range was found empty. */
  readonly firstIndex?: number
}

export class ScanService {
  readonly #context: ServiceContext
  readonly #reads: ReadService
  #scans = 0
  readonly #waitingScans: (() => void)[] = []
  #isStartingScans = false

  constructor(context: ServiceContext, reads: ReadService) {
    this.#context = context
    this.#reads = reads
  }

  scan(replica: ServedReplica, payload: Uint8Array, head: RequestHead, reply: ReplyTo): void {
    this.#readPage({ replica, request: this.limited(readScanRequest(new Reader(payload))), head, reply })
  }

  /** Checks a request, and reduces its page to this node's limits. */
  limited(request: ScanRequest): ScanRequest {
    this.#context.gate.validateShards(request.shards ?? [])
    const { gte, lt, reverse, form, shards, asksExpiry } = request
    const maxEntries = Math.min(request.maxEntries, this.#context.limits.maxPageEntries)
    const maxBytes = Math.min(request.maxBytes, maxReplyBytes)
    return { gte, lt, reverse, form, maxEntries, maxBytes, shards, asksExpiry }
  }

  /** Runs another read of a page under the same limit. */
  run(reply: ReplyTo, read: () => Promise<void>): void {
    if (this.#scans >= maxScans) return this.#wait(reply, () => this.run(reply, read))
    this.#scans++
    inBackground(read().finally(() => this.#endScan()))
  }

  #wait(reply: ReplyTo, retry: () => void): void {
    if (this.#waitingScans.length < maxWaitingScans) this.#waitingScans.push(retry)
    else reply(ReplyStatus.overloaded, emptyBody)
  }

  #readPage(call: PageCall): void {
    const { replica, request, head, reply } = call
    const retry = () => this.#readPage(call)
    if (this.#scans >= maxScans) return this.#wait(reply, retry)
    const requested = (request.shards ?? []).map((shard) => ({ shard }))
    if (!this.#context.gate.ownsAll(replica, requested, head, reply, retry)) return
    const checkedIndex = replica.appliedIndex
    let speculative: PageRead | null = null
    let isAnswered = false
    this.#scans++
    this.#reads.whenReadable(replica, head, (refusal, index = 0) => {
      isAnswered = true
      let read: PageRead | null = null
      if (refusal !== null) refuse(replica, refusal, reply)
      else if (speculative !== null && speculative.appliedIndex >= index) read = speculative
      else if (this.#context.gate.ownsAll(replica, requested, head, reply, retry))
        read = this.#startPage(replica, request, head)
      if (read === null) return this.#endScan()
      const replied = read.page.then((found) => {
        this.#finishPage(call, read, found)
        this.#endScan()
      })
      inBackground(replied)
    })
    // As in `ReadService.read`, the page is read while the followers confirm leadership, and so after they are asked.
    if (isAnswered) return
    this.#context.runtime.defer(() => {
      if (isAnswered || replica.stopped || !replica.isCurrent || replica.appliedIndex !== checkedIndex) return
      speculative = this.#startPage(replica, request, head)
    })
  }

  /** Replies with the outcome of a read, or continues the call if the read has found no key yet. */
  #finishPage(call: PageCall, read: PageRead, found: Awaited<PageRead['page']>): void {
    const { replica, request, head, reply, firstIndex = read.appliedIndex } = call
    if (found === null) return reply(ReplyStatus.stopped, emptyBody)
    if (found instanceof CorruptionError) {
      replica.reportCorruption(found)
      return replyCorrupt(replica, reply)
    }
    // A transaction must validate its range from the earliest state that it has seen any of.
    const appliedIndex = head.consistency === Consistency.tracked ? firstIndex : read.appliedIndex
    if ('rest' in found) {
      const rest = request.reverse ? { ...request, lt: found.rest.lt } : { ...request, gte: found.rest.gte }
      return this.#readPage({ ...call, request: rest, firstIndex: appliedIndex })
    }
    if (read.isTruncated && found.count === 0) return this.#awaitFirstKey(call)
    const page = read.isTruncated ? { ...found, more: true } : found
    reply(ReplyStatus.done, (writer) => writeScanPage(writer, page, appliedIndex))
  }

  /** An empty page would end the scan, so a scan whose first key is locked waits for that lock. */
  #awaitFirstKey(call: PageCall): void {
    const { replica, request, reply } = call
    let awaited: Lock | undefined
    const find = () => {
      const lock = this.#firstLockIn(replica, request)
      awaited ??= lock
      return lock?.holder === awaited?.holder ? lock : undefined
    }
    this.#context.contention.awaitUnlocked(replica, find, (isUnlocked) =>
      isUnlocked ? this.#readPage(call) : reply(ReplyStatus.overloaded, encodeLocked([0])),
    )
  }

  #shardsOf({ machine, group }: ServedReplica, request: ScanRequest): readonly number[] {
    return request.shards ?? servedShards(machine, this.#context.ownership.shardsOf(group))
  }

  #firstLockIn(replica: ServedReplica, request: ScanRequest): Lock | undefined {
    const { locks } = replica.machine
    const shards = this.#shardsOf(replica, request).filter((shard) => locks.hasAny(shard))
    if (shards.length === 0) return undefined
    return locks.findForScan(shards, textRangeOf(request), request.reverse)
  }

  #startPage(replica: ServedReplica, request: ScanRequest, { consistency }: RequestHead): PageRead {
    const { appliedIndex, machine } = replica
    if (consistency === Consistency.tracked) trackWrites(replica)
    let lock: Lock | undefined
    // This runs synchronously up to the read. It is async so that a corrupt lock record rejects the page too.
    const read = async () => {
      lock = consistency === Consistency.stale ? undefined : this.#firstLockIn(replica, request)
      const unlocked = lock === undefined ? request : endingBefore(request, lock.name)
      return machine.pages.read(this.#shardsOf(replica, request), this.#context.ownership.shards, unlocked)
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

function endingBefore(request: ScanRequest, name: string): ScanRequest {
  return request.reverse ? { ...request, gte: fromLatin1(`${name}\0`) } : { ...request, lt: fromLatin1(name) }
}
