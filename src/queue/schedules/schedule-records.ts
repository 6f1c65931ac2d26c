/**
 * The keys and values in which the schedules of a queue are stored, under `queues/NAME/`:
 *
 *     cron/{ID}           a schedule with its timer, as JSON
 *     cron-due/NEXT/{ID}  an empty marker, by which workers find the timers that are due
 *
 * Invariant: the keys of a schedule are in one shard, and are written together. A marker is only a hint: the schedule
 * decides.
 */

import { CorruptionError } from '../../base/errors.js'
import { printable } from '../../base/printable.js'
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
  readonly timeMs: number
  /** The id of the schedule. */
  readonly id: string
}

export const missedRules: readonly string[] = ['latest', 'all', 'skip']

const timeAndId = (timeMs: number, id: string) => `${formatDue(Math.max(0, timeMs))}/${formatTag(id)}`

export class ScheduleRecords {
  readonly prefix: string
  readonly startOfMarkers: string
  /** The first key after all markers. */
  readonly endOfMarkers: string
  readonly #queue: QueueRecords

  constructor(queue: QueueRecords) {
    this.#queue = queue
    this.prefix = `${queue.prefix}cron/`
    this.startOfMarkers = `${queue.prefix}cron-due/`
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

  markerOf(id: string, { nextMs }: Timer): string {
    return this.startOfMarkers + timeAndId(nextMs, id)
  }

  /** Returns undefined for a key that is not a marker. */
  parseMarker(key: string): Marker | undefined {
    const match = /^cron-due\/(\d{15})\/\{([^{}]+)\}$/.exec(key.slice(this.#queue.prefix.length))
    return match === null ? undefined : { key, timeMs: Number(match[1]), id: match[2]! }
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

  /** Replaces a schedule and its marker, or deletes them if `record` is undefined. */
  write(tx: Transaction, id: string, old: ScheduleRecord | undefined, record: ScheduleRecord | undefined): void {
    if (old !== undefined) {
      tx.delete(this.markerOf(id, old.timer))
      // Release 0.5.0 stores a second marker, which nothing else would remove.
      tx.delete(`${this.#queue.prefix}cron-clock/${timeAndId(old.timer.clockMs, id)}`)
    }
    if (record === undefined) return tx.delete(this.keyOf(id))
    const permanent = { ttlMs: Number.POSITIVE_INFINITY }
    tx.put(this.keyOf(id), this.#queue.json.encode(record), permanent)
    tx.put(this.markerOf(id, record.timer), '', permanent)
  }
}
