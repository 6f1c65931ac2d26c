/**
 * QueueLengths adds the length of a lock's queue to the result of the put that joined it (protocol/keys/lock-entries.ts).
 *
 * Invariants:
 * 1. This is a read by the replica that replies, and no part of applying. A retry gets its stored result with a new
 *    length.
 * 2. It needs no confirmation of leadership: the state includes the put, and the entries ahead of it can only leave.
 */
import { inBackground } from '../../base/background.js'
import { fromLatin1, prefixEnd } from '../../base/bytes.js'
import { type CommandInBatch, type CommandResult, CommandStatus, CommandType } from '../../protocol/entries/command.js'
import { maxQueueLength, rivalsPrefixOf } from '../../protocol/keys/lock-entries.js'
import { ScanForm } from '../../protocol/messages/kv-protocol.js'
import { maxReplyBytes } from '../../protocol/messages/replies.js'
import { readOrReport, type ServedReplica } from '../served-replica.js'
import type { ServiceContext } from './shard-gate.js'

/** The number of queues that are read from the database at once. The callers of further ones read them themselves. */
const maxReads = 64

export class QueueLengths {
  readonly #context: ServiceContext
  #reads = 0

  constructor(context: ServiceContext) {
    this.#context = context
  }

  /** Call it when the commands have been applied. It replies at once, unless it has to read the database. */
  add(
    replica: ServedReplica,
    commands: readonly CommandInBatch[],
    results: readonly CommandResult[],
    reply: (results: readonly CommandResult[]) => void,
  ): void {
    if (!commands.some(createsLeasedKey)) return reply(results)
    const { machine } = replica
    const lengths = new Map<string, Length | Promise<Length>>()
    const found = commands.map((command, at) => {
      const { status, revision } = results[at]!
      if (status !== CommandStatus.ok || !createsLeasedKey(command) || !machine.serves(command.shard)) return undefined
      const prefix = rivalsPrefixOf(command.keyText)
      if (prefix === undefined || readOrReport(replica, () => machine.read(command.key))?.revision !== revision)
        return undefined
      if (!lengths.has(prefix))
        lengths.set(prefix, machine.knownCount(prefix) ?? this.#read(replica, command.shard, prefix))
      return lengths.get(prefix)
    })
    const finish = (all: readonly Length[]) => reply(results.map((result, at) => withLength(result, all[at])))
    if (found.some((length) => length instanceof Promise)) inBackground(Promise.all(found).then(finish))
    else finish(found as Length[])
  }

  async #read({ machine }: ServedReplica, shard: number, prefix: string): Promise<Length> {
    if (this.#reads >= maxReads) return undefined
    const gte = fromLatin1(prefix)
    // A second entry in the queue of a lock is enough to send the caller reading.
    const maxEntries = prefix.endsWith('/') ? 2 : maxQueueLength
    const request = {
      gte,
      lt: prefixEnd(gte)!,
      reverse: false,
      form: ScanForm.count,
      maxEntries,
      maxBytes: maxReplyBytes,
    }
    this.#reads++
    // The caller's own read reports an error.
    const page = await machine.pages.read([shard], this.#context.ownership.shards, request).catch(() => null)
    this.#reads--
    return page === null || 'rest' in page || page.more ? undefined : page.count
  }
}

type Length = number | undefined

function createsLeasedKey({ type, ifVersion, lifetime }: CommandInBatch): boolean {
  return ifVersion === 0 && type === CommandType.put && typeof lifetime === 'object'
}

function withLength(result: CommandResult, length: Length): CommandResult {
  if (length === undefined || length > maxQueueLength) return result
  const { status, version, revision } = result
  return { status, version, revision, body: Uint8Array.of(length) }
}
