/**
 * The keys and values in which the schedules of a queue are stored, under `queues/NAME/`:
 *
 *     cron/{ID}              a schedule with its timer, as JSON
 *     cron-due/NEXT/{ID}     an empty marker, by which workers find the timers that are due
 *     cron-clock/CLOCK/{ID}  an empty marker, by which workers find the timers that a clock ahead of theirs has moved
 *
 * Invariants:
 * 1. The keys of a schedule are in one shard, and are written together. A marker is only a hint: the schedule decides.
 * 2. The clock markers sort directly before the due markers, so one scan reads the end of the former and the start of
 *    the latter.
 */

import { CorruptionError } from '../../base/errors.js'
import { printable } from '../../base/printable.js'
import { permanent } from '../../kv/calls/update-rules.js'
import type { KeyValue } from '../../kv/kv.js'
import type { Transaction } from '../../kv/transaction.js'
import { formatTag } from '../../protocol/keys/sharding.js'
import { formatDue, type QueueRecords, type Retries } from '../records.js'
import type { Timer } from './timer.js'
import type { ScheduleInfo } from './types.js'

export interface ScheduleRecord {
  readonly data: unknown
  readonly group?: string | undefined
  readonly missed: ScheduleInfo['missed']
  readonly retries?: Retries | undefined
  readonly timer: Timer
}

export interface Marker {
  readonly key: string
  readonly kind: 'due' | 'clock'
  readonly timeMs: number
  /** The id of the schedule. */
  readonly id: string
}

export const missedRules: readonly string[] = ['latest', 'all', 'skip']

export class ScheduleRecords {
  readonly prefix: string
  /** The first key after all markers. */
  readonly endOfMarkers: string
  readonly #queue: QueueRecords

  constructor(queue: QueueRecords) {
    this.#queue = queue
    this.prefix = `${queue.prefix}cron/`
    this.endOfMarkers = `${queue.prefix}cron-due0`
  }

  keyOf(id: string): string {
    return this.prefix + formatTag(id)
  }

  idOf({ key }: KeyValue): string {
    return Buffer.from(key)
      .toString()
      .slice(this.prefix.length + 1, -1)
  }

  /** Returns the key at which the markers with a time begin. */
  position(kind: Marker['kind'], timeMs: number): string {
    return `${this.#queue.prefix}cron-${kind}/${formatDue(Math.max(0, timeMs))}`
  }

  markersOf(id: string, { nextMs, clockMs }: Timer): string[] {
    return [this.position('due', nextMs), this.position('clock', clockMs)].map((start) => `${start}/${formatTag(id)}`)
  }

  /** Returns undefined for a key that is not a marker. */
  parseMarker(key: string): Marker | undefined {
    const match = /^cron-(due|clock)\/(\d{15})\/\{([^{}]+)\}$/.exec(key.slice(this.#queue.prefix.length))
    return match === null
      ? undefined
      : { key, kind: match[1] as Marker['kind'], timeMs: Number(match[2]), id: match[3]! }
  }

  describe(id: string): string {
    return printable(`Schedule ${JSON.stringify(id)} of queue ${JSON.stringify(this.#queue.name)}`)
  }

  /** Returns undefined if the entry is unreadable. */
  tryDecode(entry: KeyValue): ScheduleRecord | undefined {
    try {
      const record = this.#queue.decode<ScheduleRecord>(entry)
      const { cron, timezone, nextMs, clockMs, lastMs = 0 } = record.timer
      const isValid =
        missedRules.includes(record.missed) &&
        [cron, timezone].every((text) => typeof text === 'string') &&
        [nextMs, clockMs, lastMs].every(Number.isSafeInteger)
      return isValid ? record : undefined
    } catch {
      return undefined
    }
  }

  decode(entry: KeyValue): ScheduleRecord {
    const record = this.tryDecode(entry)
    if (record !== undefined) return record
    throw new CorruptionError(
      `${this.describe(this.idOf(entry))} is unreadable: replace it with \`schedule\`, or remove it with \`unschedule\``,
      'MALFORMED',
      { key: entry.key },
    )
  }

  /** Replaces a schedule and its markers, or deletes them if `record` is undefined. */
  write(tx: Transaction, id: string, old: ScheduleRecord | undefined, record: ScheduleRecord | undefined): void {
    for (const key of old === undefined ? [] : this.markersOf(id, old.timer)) tx.delete(key)
    if (record === undefined) return tx.delete(this.keyOf(id))
    tx.put(this.keyOf(id), this.#queue.json.encode(record), permanent)
    for (const key of this.markersOf(id, record.timer)) tx.put(key, '', permanent)
  }
}
