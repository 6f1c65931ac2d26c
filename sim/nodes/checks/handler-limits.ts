/**
 * Checks the times at which the handlers have run against the limits, at the end of a run.
 *
 * - Q11: No more handlers of a group run with a signal that has not aborted than the group has ever had places.
 * - Q13: Those handlers obey the concurrency of the queue, and the starts obey its rate. A job counts against the
 *   settings that its worker must have had when it chose the job.
 */
import type { QueueConfiguration } from '../../../src/queue/limits/types.js'
import { leaseDrift } from '../plan.js'
import { type GroupLedger, isSameRate } from './group-ledger.js'
import type { Choice, QueueCheckEnvironment, QueueLog } from './queue-log.js'

/** The time during which a handler has certainly run with a signal that had not aborted. */
export interface HandlerSpan {
  readonly attempt: string
  readonly group: string | undefined
  /** Identifies the worker. */
  readonly worker: object
  readonly startUs: number
  endUs: number
}

type Start = HandlerSpan & Choice

export class HandlerLimits {
  readonly spans: HandlerSpan[] = []
  readonly #environment: QueueCheckEnvironment
  readonly #log: QueueLog
  readonly #groups: GroupLedger
  readonly #clockDrift: number

  constructor(environment: QueueCheckEnvironment, log: QueueLog, groups: GroupLedger, clockDrift: number) {
    this.#environment = environment
    this.#log = log
    this.#groups = groups
    this.#clockDrift = clockDrift
  }

  check(): void {
    const starts = this.spans.map((span) => ({ ...span, ...this.#log.claims.get(span.attempt)! }))
    for (const start of starts) {
      this.#checkRate(start, starts)
      // Claims and permits assume bounded clock drift.
      if (this.#clockDrift > leaseDrift) continue
      const { startUs } = start
      const running = starts.filter((each) => each === start || (each.startUs <= startUs && startUs < each.endUs))
      this.#checkGroup(start, running)
      this.#checkConcurrency(start, running)
    }
  }

  #checkGroup({ group, startUs }: Start, running: readonly Start[]): void {
    const own = running.filter((each) => each.group === group)
    if (group !== undefined && own.length > this.#groups.mostPlacesOf(group))
      this.#environment.violation('Q11', `In group ${group}, ${namesOf(own)} run together at ${startUs} µs`)
  }

  #checkConcurrency({ startUs }: Start, running: readonly Start[]): void {
    const { checker, violation } = this.#environment
    const limitOf = ({ concurrency = Number.POSITIVE_INFINITY }: QueueConfiguration) => concurrency
    for (const { sinceUs } of running) {
      const limit = Math.max(...this.#log.settingsSince(sinceUs, startUs).map(limitOf))
      const bound = running.filter((each) => each.sinceUs >= sinceUs)
      if (bound.length === limit) checker.reach('job-concurrency-used')
      if (bound.length > limit)
        violation('Q13', `${namesOf(bound)} run together at ${startUs} µs, but the concurrency is ${limit}`)
    }
  }

  /** The response that brings a token may be delayed for any time, so each worker's first start is not counted. */
  #checkRate({ chosenUs, sinceUs }: Start, starts: readonly Start[]): void {
    const { checker, violation } = this.#environment
    const { rate } = this.#log.settingsSince(sinceUs)[0]!
    if (rate === undefined) return
    const endUs = chosenUs + (rate.perMs * 1000) / (1 + this.#clockDrift)
    const hasRate = (each: Start) =>
      this.#log.settingsSince(Math.min(sinceUs, each.sinceUs), each.startUs).every((one) => isSameRate(one.rate, rate))
    const within = starts.filter((each) => each.chosenUs >= chosenUs && each.startUs < endUs && hasRate(each))
    checker.reach('job-queue-rated')
    if (within.length - new Set(within.map(({ worker }) => worker)).size > rate.max)
      violation(
        'Q13',
        `${namesOf(within)} start within ${rate.perMs} ms of ${chosenUs} µs, but the limit is ${rate.max}`,
      )
  }
}

const namesOf = (starts: readonly Start[]): string => starts.map(({ attempt }) => attempt).join(', ')
