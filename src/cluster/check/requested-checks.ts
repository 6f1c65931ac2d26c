/**
 * RequestedChecks implements `cluster.check`. The calling node or client coordinates the check itself, so a change of
 * any leader does not interrupt it.
 *
 * Invariant: the report does not depend on the meta group. If that is unavailable, the result is only not recorded.
 */
import { inBackground } from '../../base/background.js'
import { ClosedError, InvalidArgumentError, UnavailableError } from '../../base/errors.js'
import { describe } from '../../base/options/messages.js'
import { checkTimeout } from '../../base/options/options.js'
import { isTransient } from '../../base/retry.js'
import { linkSignals, sharedController } from '../../base/signals.js'
import { withReason } from '../../shard/client/operations.js'
import type { MapKeeper } from '../map-keeper.js'
import { type CheckRecord, summaryOf, withFinding, withFullCheck } from './check-record.js'
import { CheckRun, type CheckRunSettings, type CoordinatorOptions, checkableGroups } from './check-run.js'
import { checkRequestTimeoutMs } from './group-views.js'
import type { CheckOptions, CheckReport, GroupCheck } from './report.js'
import { worstOf } from './verdict.js'

export interface RequestedChecksOptions extends CoordinatorOptions {
  readonly keeper: Pick<MapKeeper, 'latest'>
  readonly requestTimeoutMs: number
  /** Explains what the node itself is waiting for; undefined once it is in its cluster. */
  readonly whyWaiting: () => string | undefined
  readonly isBootstrapping: () => boolean
}

export class RequestedChecks {
  readonly #options: RequestedChecksOptions
  readonly #closing = sharedController()

  constructor(options: RequestedChecksOptions) {
    this.#options = options
  }

  /** See `Administration.check`. The names and types of the options have been checked. */
  async check(options: CheckOptions): Promise<CheckReport> {
    const { runtime, whyWaiting } = this.#options
    const { repair = true, groups, onProgress, timeoutMs = Number.POSITIVE_INFINITY } = options
    checkTimeout('timeoutMs', timeoutMs)
    if (groups?.length === 0) throw new InvalidArgumentError('Expected `groups` to contain at least one group')
    const reason = () =>
      new UnavailableError(withReason(`The check did not end within ${timeoutMs} ms`, whyWaiting()), 'TIMEOUT')
    using limited = linkSignals([options.signal, this.#closing.signal], { runtime, timeoutMs, reason })
    const { signal } = limited
    const chosen = groups && [...new Set(groups)]
    await this.#refreshMap(signal)
    return await this.#run(this.#select(chosen), { isBackground: false, repair, signal, onProgress })
  }

  /** Reads the latest map if the meta group is available. A node that is still bootstrapping has no other. */
  async #refreshMap(signal: AbortSignal): Promise<void> {
    const { runtime, keeper, requestTimeoutMs, whyWaiting, isBootstrapping } = this.#options
    const deadlineMs = runtime.nowMs() + requestTimeoutMs
    signal.throwIfAborted()
    while (!(await succeeds(keeper.latest({ signal, timeoutMs: checkRequestTimeoutMs }), signal)) && isBootstrapping())
      if (runtime.nowMs() >= deadlineMs)
        throw new UnavailableError(
          withReason(`The cluster map could not be read within ${requestTimeoutMs} ms`, whyWaiting()),
          'TIMEOUT',
        )
  }

  #select(groups: readonly number[] | undefined): number[] {
    const { map } = this.#options.router
    for (const group of groups ?? [])
      if (!map.groups.some(({ id }) => id === group))
        throw new InvalidArgumentError(`The cluster has no group ${describe(group)}`)
    return checkableGroups(map).filter((group) => groups?.includes(group) ?? true)
  }

  async #run(groups: readonly number[], settings: CheckRunSettings): Promise<CheckReport> {
    const { runtime, router, state } = this.#options
    const { signal } = settings
    const isFull = groups.length === checkableGroups(router.map).length
    const startedAtMs = runtime.wallClockMs()
    const run = new CheckRun(this.#options, settings)
    /** The changes that the meta group has not accepted yet. */
    let changes: ((record: CheckRecord) => CheckRecord)[] = []
    const store = async () => {
      const applyAll = (record: CheckRecord) => changes.reduce((next, change) => change(next), record)
      if (await succeeds(state.change(applyAll, { signal, timeoutMs: checkRequestTimeoutMs }), signal)) changes = []
    }
    try {
      const checks: GroupCheck[] = []
      for (const [done, group] of groups.entries()) {
        const result = await run.check(group, done, groups.length)
        if (result === null) continue
        checks.push(result.check)
        changes.push((record) => withFinding(record, result))
        // After a failure, the next attempt waits until the end, so that not every group costs a timeout.
        if (changes.length === 1) await store()
      }
      const outcome = worstOf(checks.map((check) => check.outcome))
      const report = { outcome, startedAtMs, endedAtMs: runtime.wallClockMs(), groups: checks }
      const summary = summaryOf(report)
      if (isFull) changes.push((record) => withFullCheck(record, summary))
      if (changes.length > 0) await store()
      await run.end(summary)
      return report
    } finally {
      inBackground(run.end(null))
    }
  }

  /** Rejects the running checks, and all later ones, with ClosedError. */
  close(): void {
    this.#closing.abort(new ClosedError('The node is closed'))
  }
}

/** Resolves to false if a call to the meta group fails with a transient error. */
async function succeeds(call: Promise<unknown>, signal: AbortSignal): Promise<boolean> {
  try {
    await call
    return true
  } catch (error) {
    signal.throwIfAborted()
    if (!isTransient(error, { idempotent: true })) throw error
    return false
  }
}
