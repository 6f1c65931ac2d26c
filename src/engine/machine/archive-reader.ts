/**
 * ArchiveReader reads a group's history and keys in the form in which an archive stores them.
 *
 * Invariants:
 * 1. A page of changes ends between two revisions, and never passes over a change or its expiry.
 * 2. A page takes only milliseconds, because a local store reads it in the application's thread.
 */
import { Writer } from '../../base/codec.js'
import { ChangeKind, putKindOf, writeChangeHead } from '../../protocol/entries/change.js'
import { shardOfLatin1 } from '../../protocol/keys/sharding.js'
import type { ArchivePage, ArchiveRequest } from '../../protocol/messages/archive-protocol.js'
import { recordPrefixLength, valuePrefix, valuesEnd } from '../storage/state/state-layout.js'
import type { StateStore } from '../storage/state/state-store.js'
import { readValueFields, type ValueRecord } from './records/value-record.js'
import type { WatchHistory } from './watch/history.js'

const maxPageBytes = 1024 * 1024
const latePageBytes = 4 * maxPageBytes
const maxPageChanges = 4096
/** Reading a block costs as much as copying this many changes. A local store has many small ones. */
const changesPerBlockRead = 12
/** Flushes wait while entries are read, so these pages are shorter. */
const maxPageEntries = 1024

export class ArchiveReader {
  readonly #store: StateStore
  readonly #history: WatchHistory

  constructor(store: StateStore, history: WatchHistory) {
    this.#store = store
    this.#history = history
  }

  /** Returns null if the history, which must be loaded, cannot provide the changes. */
  changes({ shards, after, until, isLate }: Required<ArchiveRequest>): Partial<ArchivePage> | null {
    const writer = new Writer(4096)
    const revisions = [...after]
    let count = 0
    const isFull = () => count >= maxPageChanges || writer.length >= (isLate ? latePageBytes : maxPageBytes)
    for (const [at, shard] of shards.entries()) {
      if (isFull()) break
      let isWhole = true
      const add = (revision: number, change: Uint8Array): boolean => {
        const position = revisions[at]!
        if (revision > position && (position === until[at] || isFull())) return false
        isWhole = revision <= position + 1 && change[0] !== ChangeKind.legacyPut
        writer.varint(revision).raw(change)
        revisions[at] = revision
        count++
        return isWhole
      }
      this.#history.visitBlocks(shard, after[at]!, (block) => {
        count += changesPerBlockRead
        return block.visitEncoded(after[at]!, add)
      })
      if (!isWhole || (revisions[at] !== until[at] && !isFull())) return null
    }
    return { revisions, records: writer.view() }
  }

  /** Reads the keys as they are at the time of the call. `shardCount` is the store's number of shards. */
  async entries({ shards, from }: Required<ArchiveRequest>, shardCount: number): Promise<Partial<ArchivePage>> {
    const writer = new Writer(4096)
    const requested = new Set(shards)
    let [last, count, bytes] = ['', 0, 0]
    const range = { gte: valuePrefix + from, lt: valuesEnd, limit: maxPageEntries }
    const isLast = await this.#store.visit(range, (key, found) => {
      last = key.slice(recordPrefixLength)
      const record = found instanceof Uint8Array ? readValueFields(found) : (found as ValueRecord)
      const { revision, expiry, value } = record
      if (requested.has(shardOfLatin1(last, 0, shardCount)))
        writeChangeHead(writer.varint(revision), putKindOf(expiry), last, record).bytes(value)
      bytes += key.length + value.length
      return ++count < maxPageEntries && bytes < maxPageBytes
    })
    return { next: isLast ? '' : `${last}\0`, records: writer.view() }
  }
}
