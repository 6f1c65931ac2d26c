/**
 * FlushChain: finds out whether a state database lost a flush from its middle.
 *
 * A group's replica can tell by its log; a store without one cannot, and LevelDB says nothing when it passes over a
 * damaged part of its own log file on opening. So each flush leaves a link, named by its applied index, and removes
 * that of the flush before. Then:
 * 1. A whole database has exactly one link, that of its last flush.
 * 2. Without a flush from the middle, the link that it should have removed is still there beside the last one. (Damage
 *    to the very last flush looks like a write that a crash cut short, and is taken for one.).
 */
import { toLatin1 } from '../../../base/bytes.js'
import { Writer } from '../../../base/codec.js'
import { CorruptionError } from '../../../base/errors.js'
import { writeU64 } from '../leveldb/u64.js'
import type { StateRecord } from './record-table.js'
import type { StateStore } from './state-store.js'

/** In the shard of the group's own records. */
const linkPrefix = '\xff\xfff'
const afterLinks = '\xff\xffg'

class Link implements StateRecord {
  readonly sizeBytes = 16

  encode(): void {}
}

const link = new Link()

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

  /** Looks whether every flush is there; called when the store was opened. Throws CorruptionError. */
  async verify(): Promise<void> {
    const { appliedIndex } = this.#store
    const expected = appliedIndex === 0 ? [] : [linkKey(appliedIndex)]
    const found: string[] = []
    for await (const { key } of this.#store.records(linkPrefix, afterLinks)) if (found.push(key) === 2) break
    if (found.length !== expected.length || found[0] !== expected[0])
      throw new CorruptionError(`a part of what was written before index ${appliedIndex} is missing`)
  }

  /** Called right before a flush, whose link comes with it. */
  extend(): void {
    const { appliedIndex, flushedIndex } = this.#store
    if (flushedIndex > 0) this.#store.set(linkKey(flushedIndex), null)
    this.#store.set(linkKey(appliedIndex), link)
  }
}
