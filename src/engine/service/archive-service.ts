/**
 * ArchiveService is the part of KvService that serves an archiver, at the leader.
 *
 * Invariants:
 * 1. Every response reflects all writes that were acknowledged before its request.
 * 2. A hold is confirmed only while the shards record their history, with the expiries.
 */
import { inBackground } from '../../base/background.js'
import { CorruptionError } from '../../base/errors.js'
import {
  ArchiveForm,
  type ArchivePage,
  type ArchiveRequest,
  readArchiveRequest,
  writeArchivePage,
} from '../../protocol/messages/archive-protocol.js'
import { ReplyStatus, type RequestHead } from '../../protocol/messages/kv-protocol.js'
import { emptyBody, type ReplyTo } from '../../protocol/messages/replies.js'
import type { ServedReplica } from '../served-replica.js'
import { refuse } from '../served-replica.js'
import { replyCorrupt } from './corrupt-replica.js'
import type { ServiceContext } from './shard-gate.js'
import type { WatchService } from './watch-service.js'

export class ArchiveService {
  readonly #context: ServiceContext
  readonly #watches: WatchService

  constructor(context: ServiceContext, watches: WatchService) {
    this.#context = context
    this.#watches = watches
  }

  /** Throws CorruptionError `MALFORMED` if the request is invalid. */
  serve(replica: ServedReplica, payload: Uint8Array, head: RequestHead, reply: ReplyTo): void {
    const { gate } = this.#context
    const request = readArchiveRequest(payload)
    const shards = gate.checkShards(request.shards)
    const retry = () => this.serve(replica, payload, head, reply)
    const onPage = (page: Partial<ArchivePage> | 'again') =>
      page === 'again' ? retry() : reply(ReplyStatus.done, (writer) => writeArchivePage(writer, page))
    const onError = (error: unknown) => {
      // Reading also fails while the store is closing.
      if (!(error instanceof CorruptionError)) return reply(ReplyStatus.stopped, emptyBody)
      replica.reportCorruption(error)
      replyCorrupt(replica, reply)
    }
    replica.awaitReadable((refusal) => {
      if (refusal !== null) refuse(replica, refusal, reply)
      else if (gate.ownsAll(replica, shards, head, reply, retry))
        inBackground(this.#read(replica, request).then(onPage, onError))
    })
  }

  /** It reads before its first `await`, or else resolves to `again`, because the checks of `serve` are then outdated. */
  async #read(replica: ServedReplica, request: Required<ArchiveRequest>): Promise<Partial<ArchivePage> | 'again'> {
    const { machine } = replica
    const { form, shards, after, reader } = request
    if (form === ArchiveForm.entries) return machine.archive.entries(request, this.#context.ownership.shards)
    if (form === ArchiveForm.changes)
      return machine.history.isLoaded ? (machine.archive.changes(request) ?? {}) : again(machine.history.load())
    const revisions = shards.map((shard) => machine.revisionOf(shard))
    const positions = shards.map((shard, at) => ({ shard, after: after[at] ?? revisions[at]! }))
    const retained = this.#watches.retainHistory(replica, { positions })
    if (retained !== null) return again(retained)
    this.#watches.readers.onPoll(replica, { list: reader, positions, waitMs: 0 })
    return { revisions, next: machine.restoration.isDone ? machine.restoration.backupId! : '' }
  }
}

const again = (obstacle: Promise<unknown>) => obstacle.then(() => 'again' as const)
