/**
 * BackgroundChecks is the control loop of the periodic replica check. It runs on every member: the leader of the meta
 * group checks the groups when that is due, and the others keep their status up to date.
 *
 * Invariants:
 * 1. The schedule and the position of a check are in the durable record (check-record.ts). The next leader therefore
 *    continues with the group that was interrupted, and repeats no other.
 * 2. Between checks, the loop reads only from memory or with stale reads, so it wakes no idle group.
 */

import { inBackground } from '../../base/background.js'
import { ControlLoop } from '../../base/control-loop.js'
import { ClosedError } from '../../base/errors.js'
import { type LinkedSignal, linkSignals } from '../../base/signals.js'
import { metaGroup } from '../../protocol/entries/command.js'
import { TaskFailures } from '../balance/task-failures.js'
import type { MemberContext } from '../member-context.js'
import {
  type CheckRecord,
  duePass,
  hasTooManyAttempts,
  retryDelayMs,
  withAttempt,
  withFinding,
  withGroupDone,
} from './check-record.js'
import { announceTimeoutMs, CheckRun, checkableGroups } from './check-run.js'
import type { CheckState } from './check-state.js'
import type { GroupResult } from './group-check.js'
import { CheckMethod, decodeAnnouncement } from './messages.js'

export interface BackgroundChecksOptions
  extends Pick<MemberContext, 'nodeId' | 'runtime' | 'messenger' | 'router' | 'host' | 'onNotice'> {
  readonly state: CheckState
  /** The option `checkIntervalMs`. */
  readonly intervalMs: number | undefined
}

export const minCheckIntervalMs = 1000
const defaultIntervalMs = 24 * 3600_000
/** A cluster that was never checked gets its first check this long after the node has started. */
const firstCheckAfterMs = 10 * 60_000
const maxPassIntervalMs = 5000
/** How often a member without a replica of the meta group reads the record, in case it missed an announcement. */
const refreshIntervalMs = 60_000

export class BackgroundChecks {
  readonly #options: BackgroundChecksOptions
  readonly #intervalMs: number
  readonly #loop: ControlLoop
  readonly #failures: TaskFailures
  #running: LinkedSignal | null = null
  #startedMs = Number.POSITIVE_INFINITY
  #nextRefreshMs = 0
  /** The runs in a row that failed with an error, and the earliest time of the next one. */
  #backoff = { failures: 0, untilMs: 0 }

  constructor(options: BackgroundChecksOptions) {
    this.#options = options
    const { runtime, messenger, state, intervalMs = defaultIntervalMs } = options
    this.#intervalMs = intervalMs
    this.#loop = new ControlLoop(runtime, () => this.#reconcile())
    this.#failures = new TaskFailures('the background check of replicas', options)
    messenger.handle(CheckMethod.announce, async (_from, request) => {
      const announcement = decodeAnnouncement(request)
      if (announcement.progress === null) await state.refresh({ timeoutMs: announceTimeoutMs / 2 })
      state.hear(announcement)
      return new Uint8Array(0)
    })
  }

  start(): void {
    this.#startedMs = this.#options.runtime.nowMs()
    this.#loop.start(Math.min(this.#intervalMs / 8, maxPassIntervalMs))
  }

  wake(): void {
    if (this.#running !== null) this.#loop.wake()
  }

  #reconcile(): void {
    const { runtime, host, state } = this.#options
    const nowMs = runtime.nowMs()
    const meta = host.replica(metaGroup)
    const hasRecord = meta !== undefined && !meta.stopped && meta.corruption === null
    if (!hasRecord && nowMs >= this.#nextRefreshMs) {
      this.#nextRefreshMs = nowMs + refreshIntervalMs
      state.refresh({ consistency: 'stale', signal: this.#loop.signal }).catch((error) => this.#failures.report(error))
    }
    if (!hasRecord || !meta.isCurrent) this.#running?.abort(new ClosedError('This node no longer leads the meta group'))
    else if (this.#running === null && nowMs >= this.#backoff.untilMs && this.#duePass(state.record) !== null)
      inBackground(this.#run())
  }

  #duePass(record: CheckRecord) {
    const { runtime, router } = this.#options
    if (this.#intervalMs === Number.POSITIVE_INFINITY) return null
    const isFirst = record.intervalFromMs === undefined && record.pass === undefined
    if (isFirst && runtime.nowMs() < this.#startedMs + Math.min(firstCheckAfterMs, this.#intervalMs)) return null
    return duePass(record, checkableGroups(router.map), runtime.wallClockMs(), this.#intervalMs)
  }

  async #run(): Promise<void> {
    const running = linkSignals([this.#loop.signal])
    const { signal } = running
    const run = new CheckRun(this.#options, { isBackground: true, repair: true, signal })
    this.#running = running
    try {
      let record: CheckRecord | null
      do record = await this.#checkNextGroup(run, signal)
      while (record?.pass?.pending.length)
      this.#backoff = { failures: 0, untilMs: 0 }
      await run.end(record?.last ?? null)
    } catch (error) {
      inBackground(run.end(null))
      if (signal.aborted) return
      const failures = this.#backoff.failures + 1
      this.#backoff = { failures, untilMs: this.#options.runtime.nowMs() + retryDelayMs(failures, this.#intervalMs) }
      this.#failures.report(error)
    } finally {
      running.release()
      this.#running = null
    }
  }

  /** Resolves to the record after the group's check, or to null if nothing was due after all. */
  async #checkNextGroup(run: CheckRun, signal: AbortSignal): Promise<CheckRecord | null> {
    const { runtime, state } = this.#options
    const { pass } = await state.change(
      (record) => {
        const due = this.#duePass(record)
        return due === null ? record : withAttempt(record, due)
      },
      { signal },
    )
    const group = pass?.pending[0]
    if (pass === undefined || group === undefined) return null
    const result: GroupResult | null = hasTooManyAttempts(pass)
      ? { check: { group, outcome: 'incomplete', index: null, replicas: [] }, difference: null, atMs: 0 }
      : await run.check(group, pass.totalGroups - pass.pending.length, pass.totalGroups)
    return state.change(
      (record) =>
        withGroupDone(
          result ? withFinding(record, result) : record,
          group,
          result?.check ?? null,
          runtime.wallClockMs(),
        ),
      { signal },
    )
  }

  close(): void {
    this.#loop.close(new ClosedError('The node is closed'))
  }
}
