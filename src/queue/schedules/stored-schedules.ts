/**
 * StoredSchedules checks and runs the calls that set, remove and list the schedules of a queue.
 *
 * Invariants:
 * 1. Setting a schedule that is already stored writes nothing, so every process may do it whenever it starts.
 * 2. An unreadable schedule can be replaced and removed.
 */
import { InvalidArgumentError } from '../../base/errors.js'
import { describe } from '../../base/options/messages.js'
import { string, waitShape } from '../../base/options/option-kinds.js'
import { checkArgument, checkOptions, takeOptions } from '../../base/options/options.js'
import type { WaitOptions } from '../../kv/kv.js'
import { untilTimeIsKnown } from '../known-time.js'
import type { QueueRecords, Retries } from '../records.js'
import { loadCalendars } from './calendar.js'
import { scheduleShapes } from './option-shapes.js'
import { missedRules, type ScheduleRecord, ScheduleRecords } from './schedule-records.js'
import { withTiming } from './timer.js'
import type { ScheduleInfo, ScheduleOptions } from './types.js'

type CheckJob = (data: unknown, group: string | undefined) => void

const maxIdLength = 200

export class StoredSchedules {
  readonly #records: QueueRecords
  readonly #schedules: ScheduleRecords
  readonly #checkJob: CheckJob
  readonly #retries: Retries | undefined

  /** `checkJob` throws InvalidArgumentError if `add` would refuse this data or group. */
  constructor(records: QueueRecords, checkJob: CheckJob, retries: Retries | undefined) {
    this.#records = records
    this.#schedules = new ScheduleRecords(records)
    this.#checkJob = checkJob
    this.#retries = retries
  }

  async set(id: unknown, rawOptions: unknown): Promise<void> {
    checkId(id)
    const options = takeOptions(scheduleShapes.schedule, rawOptions as ScheduleOptions)
    const { cron, timezone = 'UTC', data, group, missed = 'latest', signal, timeoutMs } = options
    if (!missedRules.includes(missed))
      throw new InvalidArgumentError(
        `Expected \`missed\` to be one of ${missedRules.join(', ')}, got ${describe(missed)}`,
      )
    this.#checkJob(data, group)
    // The caller may change its data while the call waits.
    const job: Omit<ScheduleRecord, 'timer'> = JSON.parse(
      JSON.stringify({ data, group, missed, retries: this.#retries }),
    )
    const calendarOf = await loadCalendars()
    const timing = { cron, timezone }
    const nowMs = () => Math.floor(this.#records.clock.wallClockMs())
    // This refuses an invalid timing before any request.
    calendarOf(timing)(nowMs())
    await untilTimeIsKnown(this.#records, options)
    const schedules = this.#schedules
    await this.#records.kv.transaction(
      async (tx) => {
        const entry = await tx.get(schedules.keyOf(id))
        const old = entry && schedules.tryDecode(entry)
        const record = { ...job, timer: withTiming(calendarOf, old?.timer, timing, nowMs()) }
        const isUnchanged = JSON.stringify(record) === JSON.stringify(old)
        // A partial import can leave a schedule without its marker.
        if (isUnchanged && (await tx.get(schedules.markerOf(id, record.timer))) !== undefined) return
        schedules.write(tx, id, old, record)
      },
      { signal, timeoutMs },
    )
  }

  async remove(id: unknown, rawOptions: unknown): Promise<boolean> {
    checkId(id)
    const { signal, timeoutMs } = checkOptions(waitShape, rawOptions as WaitOptions)
    const schedules = this.#schedules
    return this.#records.kv.transaction(
      async (tx) => {
        const entry = await tx.get(schedules.keyOf(id))
        if (entry !== undefined) schedules.write(tx, id, schedules.tryDecode(entry), undefined)
        return entry !== undefined
      },
      { signal, timeoutMs },
    )
  }

  async list(rawOptions: unknown): Promise<ScheduleInfo[]> {
    const { signal, timeoutMs } = checkOptions(waitShape, rawOptions as WaitOptions)
    const schedules = this.#schedules
    const found: ScheduleInfo[] = []
    for await (const entry of this.#records.kv.scan({ prefix: schedules.prefix, signal, timeoutMs })) {
      const { data, group, missed, timer } = schedules.decode(entry)
      const { cron, timezone, nextMs } = timer
      const id = schedules.idOf(entry)
      found.push({ id, cron, timezone, data, ...(group !== undefined && { group }), missed, nextMs })
    }
    // In a key, the closing brace puts "a" after "ab".
    return found.sort((one, other) => (one.id < other.id ? -1 : 1))
  }
}

function checkId(id: unknown): asserts id is string {
  checkArgument('id', id, string)
  const text = id as string
  if (text.length === 0 || text.length > maxIdLength || /[{}]/.test(text) || !text.isWellFormed())
    throw new InvalidArgumentError(
      `Expected \`id\` to have 1 to ${maxIdLength} characters, without braces or lone surrogates, got ${describe(id)}`,
    )
}
