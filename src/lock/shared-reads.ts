/**
 * SharedReads lets concurrent callers share one scan of a lock's queue, and what they know of it. Without it, a thousand
 * callers that arrive together would each read a thousand entries.
 *
 * Invariant: the scan that serves a call starts after that call, so it includes everything that was written before.
 */

import { getOrCreate } from '../base/get-or-create.js'
import type { KV, ScanOptions } from '../kv/kv.js'
import { KnownQueue } from './known-queue.js'
import { parseEntry, type QueueEntry } from './queue-entries.js'
import { ignore } from './waiting.js'

interface Scan {
  readonly entries: Promise<QueueEntry[]>
  /** The following scan, which serves the callers that arrived while this one was in flight. */
  next: Promise<QueueEntry[]> | null
}

export class SharedReads {
  readonly #kv: KV
  /** The scan in flight for each queue prefix. */
  readonly #scans = new Map<string, Scan>()
  readonly #known = new Map<string, { readonly entries: KnownQueue; waiters: number }>()

  constructor(kv: KV) {
    this.#kv = kv
  }

  /** Lends a waiter the known entries of a queue, which every `read` updates. They are dropped with the last waiter. */
  async withKnown<Result>(queue: string, wait: (known: KnownQueue) => Promise<Result>): Promise<Result> {
    const known = getOrCreate(this.#known, queue, () => ({ entries: new KnownQueue(), waiters: 0 }))
    known.waiters++
    try {
      return await wait(known.entries)
    } finally {
      if (--known.waiters === 0) this.#known.delete(queue)
    }
  }

  /** Reads the entries of a queue, without their values. */
  read(queue: string): Promise<QueueEntry[]> {
    const current = this.#scans.get(queue)
    if (current === undefined) return this.#start(queue)
    current.next ??= current.entries.then(ignore, ignore).then(() => this.#start(queue))
    return current.next
  }

  #start(queue: string): Promise<QueueEntry[]> {
    const read = () => readEntries(this.#kv, queue, { keysOnly: true })
    const scan: Scan = { entries: this.#known.get(queue)?.entries.learnFrom(read) ?? read(), next: null }
    this.#scans.set(queue, scan)
    const onSettled = () => {
      if (scan.next === null) this.#scans.delete(queue)
    }
    scan.entries.then(onSettled, onSettled)
    return scan.entries
  }
}

/** Reads the current entries of a queue, in order. */
export async function readEntries(kv: KV, queue: string, options: ScanOptions): Promise<QueueEntry[]> {
  const entries: QueueEntry[] = []
  for await (const entry of kv.scan({ ...options, prefix: queue })) {
    const queueEntry = parseEntry(queue, entry)
    if (queueEntry !== undefined) entries.push(queueEntry)
  }
  return entries.sort((left, right) => left.revision - right.revision)
}
