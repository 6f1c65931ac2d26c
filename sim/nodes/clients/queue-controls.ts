/**
 * The operator of the queue. It makes the planned calls of `configure`, `schedule` and `unschedule`, and after the last
 * fault it undoes those that would keep the queue from becoming empty.
 *
 * Invariant: a schedule is removed only once its timer has passed the end of the faults, so Q8 finds one that is stuck.
 */
import type { QueueConfiguration } from '../../../src/queue/limits/types.js'
import type { Queue } from '../../../src/queue/queue.js'
import { loadCalendars } from '../../../src/queue/schedules/calendar.js'
import type { ScheduleRecord } from '../../../src/queue/schedules/schedule-records.js'
import type { GroupLedger } from '../checks/group-ledger.js'
import { limitsPrefix, schedulePrefix, settingsPrefix, tagAfter } from '../checks/queue-keys.js'
import type { QueueLog } from '../checks/queue-log.js'
import { patternOf } from '../checks/schedule-ledger.js'
import { type PlannedControl, scheduledData } from '../queue-plan.js'

// Loading takes real time, so it must not happen during a run.
await loadCalendars()

export async function runControl(
  queue: Queue<number, string>,
  control: PlannedControl,
  groups: GroupLedger,
  nowUs: number,
): Promise<void> {
  if ('unschedule' in control) await queue.unschedule(control.unschedule)
  else if ('schedule' in control) {
    const { id, periodSeconds, ...options } = control.schedule
    await queue.schedule(id, { ...options, cron: patternOf(periodSeconds), data: scheduledData })
  } else {
    await queue.configure(control.configure)
    if (control.configure.perGroup?.concurrency) groups.onDefaultApplied(nowUs)
  }
}

/** Makes one pass over the settings and schedules. The limits of concurrency and the faster rates stay. */
export async function undoControls(queue: Queue<number, string>, log: QueueLog, stoppedMs: number): Promise<void> {
  if (log.get<QueueConfiguration>(`${settingsPrefix}{0}`)?.paused) await queue.configure({ paused: false })
  for (const key of log.keys(limitsPrefix)) {
    const { paused, rate } = log.get<QueueConfiguration>(key) ?? {}
    const group = tagAfter(limitsPrefix, key)!
    if (paused) await queue.configure({ group, paused: false })
    if (rate?.max === 1) await queue.configure({ group, rate: null })
  }
  for (const key of log.keys(schedulePrefix))
    if ((log.get<ScheduleRecord>(key)?.timer.nextMs ?? 0) > stoppedMs)
      await queue.unschedule(tagAfter(schedulePrefix, key)!)
}
