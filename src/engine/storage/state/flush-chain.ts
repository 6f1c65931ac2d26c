/**
 * FlushChain detects whether a state database has lost a flush other than the last one.
 *
 * LevelDB silently skips a corrupt part of its own log file on opening. A replica can detect the loss from its Raft
 * log, but a store without replication has none. Each flush therefore writes a link record, keyed by its applied index,
 * and deletes the link of the previous flush.
 *
 * Invariants:
 * 1. An intact database has exactly one link, that of its last flush.
 * 2. If an earlier flush is lost, the link that it should have deleted remains beside the last one. A corrupt last
 *    flush looks like a write torn by a crash, and is treated as one.
 */
import { toLatin1 } from '../../../base/bytes.js'
import { Writer } from '../../../base/codec.js'
import { CorruptionError } from '../../../base/errors.js'
import { writeU64 } from '../leveldb/u64.js'
import type { StateRecord } from './record-table.js'
import type { StateStore } from './state-store.js'

/** Links are stored in shard ffff, with the group's own records. */
export const linkPrefix = '\xff\xfff'
export const afterLinks = '\xff\xffg'

class FlushLink implements StateRecord {
  readonly sizeBytes = 16
  readonly isShared = true

  encode(): void {}
}

const link = new FlushLink()

export function isLink(key: string): boolean {
  return key.startsWith(linkPrefix)
}

export function decodeLink(): StateRecord {
  return link
}

function linkKey(index: number): string {
  return linkPrefix + toLatin1(writeU64(new Writer(8), index).finish())
}

export class FlushChain {
  readonly #store: StateStore

  constructor(store: StateStore) {
    this.#store = store
  }

  /** Throws CorruptionError if a flush is missing. Call it right after opening the store. */
  async verify(): Promise<void> {
    const { appliedIndex } = this.#store
    const expected = appliedIndex === 0 ? [] : [linkKey(appliedIndex)]
    const found: string[] = []
    for await (const { key } of this.#store.records(linkPrefix, afterLinks)) if (found.push(key) === 2) break
    if (found.length !== expected.length || found[0] !== expected[0])
      throw new CorruptionError(`Some of the data written before index ${appliedIndex} is missing`)
  }

  /** Replaces the link. Call it right before a flush, so that the flush includes the new link. */
  extend(): void {
    const { appliedIndex, flushedIndex } = this.#store
    if (flushedIndex > 0) this.#store.set(linkKey(flushedIndex), null)
    this.#store.set(linkKey(appliedIndex), link)
  }
}
