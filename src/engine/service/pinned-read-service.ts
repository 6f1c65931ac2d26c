/**
 * PinnedReadService is the part of KvService that serves the reads of snapshots. What a pin shows never changes, so any
 * replica that has it responds alone, and waits for no lock.
 *
 * Invariant: only keys that the pin covers are served, because no others have old versions.
 */
import { toLatin1 } from '../../base/bytes.js'
import { Writer } from '../../base/codec.js'
import { CorruptionError } from '../../base/errors.js'
import { encloses, textRangeOf } from '../../protocol/keys/footprint.js'
import { ReplyStatus, type ScanRequest, writeReadResult, writeScanPage } from '../../protocol/messages/kv-protocol.js'
import {
  PinnedForm,
  PinnedOutcome,
  type PinnedRead,
  readPinnedRead,
  writeKeyExpiry,
} from '../../protocol/messages/pin-protocol.js'
import { emptyBody, maxReadReplyBytes, type ReplyTo } from '../../protocol/messages/replies.js'
import { PinnedReader } from '../machine/pinned-reader.js'
import type { Pin } from '../machine/pins/pin.js'
import type { ServedReplica } from '../served-replica.js'
import { readOrReport } from '../served-replica.js'
import { isServing, replyCorrupt } from './corrupt-replica.js'
import type { ScanService } from './scan-service.js'
import type { ServiceContext } from './shard-gate.js'

export class PinnedReadService {
  readonly #context: ServiceContext
  readonly #scans: ScanService

  constructor(context: ServiceContext, scans: ScanService) {
    this.#context = context
    this.#scans = scans
  }

  read(replica: ServedReplica, payload: Uint8Array, reply: ReplyTo): void {
    const read = readPinnedRead(payload)
    const pin = replica.machine.pins.find(read.id, read.index)
    if (!isServing(replica) || pin === undefined) return replyMissing(replica, read, reply)
    if (pin.point.parts.length > 0) return reply(ReplyStatus.done, Uint8Array.of(PinnedOutcome.behind))
    if (!coversAll(pin, read))
      throw new CorruptionError('The snapshot contains only the keys that its first reader may read', 'MALFORMED')
    const reader = new PinnedReader(replica.machine, pin)
    if (read.page !== null) {
      const page = this.#scans.limited(read.page)
      return this.#scans.run(reply, () => this.#readPage(replica, reader, read, page, reply))
    }
    if (!reader.prepare()) return this.#context.runtime.defer(() => this.read(replica, payload, reply))
    const body = readOrReport(replica, () => readKeys(reader, read))
    if (body === null) replyCorrupt(replica, reply)
    else reply(ReplyStatus.done, body)
  }

  async #readPage(
    replica: ServedReplica,
    reader: PinnedReader,
    read: PinnedRead,
    request: ScanRequest,
    reply: ReplyTo,
  ) {
    const { runtime, ownership } = this.#context
    const page = await reader.page(runtime, request.shards!, ownership.shards, request).catch((error: unknown) => {
      if (!(error instanceof CorruptionError)) return reply(ReplyStatus.stopped, emptyBody)
      replica.reportCorruption(error)
      replyCorrupt(replica, reply)
    })
    if (page === undefined) return
    if (page === null || !isServing(replica)) replyMissing(replica, read, reply)
    else reply(ReplyStatus.done, (writer) => writeScanPage(writer.u8(PinnedOutcome.served), page, read.index))
  }
}

function coversAll(pin: Pin, { keys, page }: PinnedRead): boolean {
  if (page === null) return keys.every(({ shard, key }) => pin.covers(shard, toLatin1(key)))
  const hasShards = page.shards?.every((shard) => pin.point.shards.has(shard)) === true
  const { gte, lt } = textRangeOf(page)
  return hasShards && pin.ranges.some((range) => encloses(range, { gte, lt }))
}

/** A reply ends when it is full, and the client asks for the remaining keys again. */
function readKeys(reader: PinnedReader, { keys, form }: PinnedRead): Uint8Array {
  const writer = new Writer().u8(PinnedOutcome.served)
  for (const { shard, key } of keys) {
    if (writer.length >= maxReadReplyBytes) break
    if (form === PinnedForm.values) writeReadResult(writer, reader.get(key))
    else writeKeyExpiry(writer, reader.expiryOf(shard, key))
  }
  return writer.view()
}

function replyMissing(replica: ServedReplica, { id, index }: PinnedRead, reply: ReplyTo): void {
  const reason = replica.machine.pins.ended.get(id)
  if (!isServing(replica)) reply(ReplyStatus.stopped, emptyBody)
  else if (replica.appliedIndex < index) reply(ReplyStatus.done, Uint8Array.of(PinnedOutcome.behind))
  else if (reason === undefined) reply(ReplyStatus.done, Uint8Array.of(PinnedOutcome.unknown))
  else reply(ReplyStatus.done, (writer) => writer.u8(PinnedOutcome.ended).text(reason))
}
