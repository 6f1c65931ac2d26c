/**
 * GroupLedger checks the job groups after every commit.
 *
 * - Q10: `admitted` is the number of jobs that have a place. A job gets a place only within the group's concurrency.
 * - Q11: Places are given in the order of the commits that added the jobs, and the calls of one process keep their
 *   order. No job is claimed while the group must wait for a stopped handler.
 * - Q12: No write leaves a place free beside a backlog, and a raised default applies to the groups that were waiting.
 *   A group has a state exactly if it has jobs.
 * - Q13: No claim follows the pause of its group, and the claims obey its rate.
 * - Q14: In a plan that expects fairness, a job with a place starts within `maxRounds` rounds.
 */
import type { GroupState } from '../../../src/queue/groups/group-change.js'
import type { QueueConfiguration, Rate } from '../../../src/queue/limits/types.js'
import type { NodePlan } from '../plan.js'
import type { SimulatedProcess } from '../world.js'
import { type JobLedger, jobEffectPrefix } from './job-ledger.js'
import { keyOfGroup, keyOfJob, limitsPrefix, parseJobKey, statePrefix, tagAfter } from './queue-keys.js'
import type { LoggedJob, QueueCheckEnvironment, QueueCommit, QueueLog, Transition } from './queue-log.js'

interface Group {
  readonly name: string
  /** The ids of its jobs, in the order in which they have joined. */
  readonly order: string[]
  /** When a job has last joined or left it, or its settings have changed. */
  changedUs: number
  mostPlaces: number
  /** The attempts whose handlers the group must wait for, and since when. */
  readonly stopping: Map<string, number>
  /** The commits with claims since the group has certainly had this rate. */
  rated: { readonly rate: Rate | undefined; readonly commits: { readonly atUs: number; readonly claims: number }[] }
}

const hasPlace = (job: LoggedJob | undefined) => job !== undefined && !job.isInBacklog
export const isSameRate = (one: Rate | undefined, other: Rate | undefined): boolean =>
  one?.max === other?.max && one?.perMs === other?.perMs

export class GroupLedger {
  readonly #environment: QueueCheckEnvironment
  readonly #plan: NodePlan
  readonly #log: QueueLog
  readonly #ledger: JobLedger
  readonly #groups = new Map<string, Group>()
  /** The names of all jobs of groups, in the order in which they were added. */
  readonly #added: string[] = []
  readonly #calls: { readonly process: SimulatedProcess; readonly group: string; readonly job: number }[] = []
  /** For each job that waits with a place, the claims that each other group has had meanwhile. */
  readonly #overtakers = new Map<string, Map<string | undefined, number>>()

  constructor(environment: QueueCheckEnvironment, plan: NodePlan, log: QueueLog, ledger: JobLedger) {
    this.#environment = environment
    this.#plan = plan
    this.#log = log
    this.#ledger = ledger
    log.onCommit((commit) => this.#onCommit(commit))
  }

  /** The highest number of places that a group has given out at a time. */
  mostPlacesOf(group: string): number {
    return this.#group(group).mostPlaces
  }

  /** Notes a call of `add` outside a transaction. */
  onAddCalled(process: SimulatedProcess, group: string, job: number): void {
    this.#calls.push({ process, group, job })
  }

  /** Checks the groups after a call has set the default concurrency. It may miss a group that has changed meanwhile. */
  onDefaultApplied(calledUs: number): void {
    for (const group of this.#groups.values())
      if (group.changedUs < calledUs) this.#checkFilled(group, Math.min(...this.#placesSince(group, calledUs)))
  }

  /** Checks the order of the calls at the end of a run. */
  check(): void {
    const acknowledged = this.#calls.filter(({ job }) => this.#ledger.adds.get(job) === 'added')
    for (const [index, { process, group, job }] of acknowledged.entries()) {
      const next = acknowledged.slice(index + 1).find((call) => call.process === process && call.group === group)
      if (next !== undefined && this.#added.indexOf(String(next.job)) < this.#added.indexOf(String(job)))
        this.#environment.violation('Q11', `Group ${group}: job ${next.job} has overtaken the call for job ${job}`)
    }
  }

  #group(name: string): Group {
    const rated = { rate: undefined, commits: [] }
    if (!this.#groups.has(name))
      this.#groups.set(name, { name, order: [], changedUs: 0, mostPlaces: 0, stopping: new Map(), rated })
    return this.#groups.get(name)!
  }

  #limitsOf({ name }: Group): QueueConfiguration {
    return this.#log.get(keyOfGroup('limits', name)) ?? {}
  }

  #jobsOf({ order }: Group): LoggedJob[] {
    return order.map((id) => this.#log.jobs.get(id)!)
  }

  /** Returns the numbers of places that a step may have assumed. It is conditional on the group's own settings. */
  #placesSince(group: Group, sinceUs: number): number[] {
    const { paused, concurrency } = this.#limitsOf(group)
    return this.#log
      .settingsSince(sinceUs)
      .map(({ perGroup }) => (paused ? 0 : (concurrency ?? perGroup?.concurrency ?? 1)))
  }

  #onCommit(commit: QueueCommit): void {
    const groupOf = ({ before, after }: Transition) => (after ?? before)!.group
    const names = new Set([
      ...commit.transitions.map(groupOf),
      ...[...commit.writes.keys()].map((key) => tagAfter(statePrefix, key) ?? tagAfter(limitsPrefix, key)),
    ])
    const byTurn = (one: LoggedJob, other: LoggedJob) => one.record.turn!.number - other.record.turn!.number
    this.#added.push(
      ...commit.added
        .filter(({ group }) => group)
        .sort(byTurn)
        .map(({ name }) => name),
    )
    for (const name of names) {
      if (name === undefined) continue
      const group = this.#group(name)
      const transitions = commit.transitions.filter((each) => groupOf(each) === name)
      const joined = transitions.flatMap(({ before, after }) => (before === undefined ? [after!] : [])).sort(byTurn)
      for (const { before, after } of transitions)
        if (after === undefined) group.order.splice(group.order.indexOf(before!.id), 1)
      group.order.push(...joined.map(({ id }) => id))
      this.#checkPlaces(group, { ...commit, transitions })
      this.#checkClaims(group, { ...commit, transitions })
    }
    if (this.#plan.queue!.maxRounds !== undefined) this.#checkRounds(commit, this.#plan.queue!.maxRounds)
  }

  #checkPlaces(group: Group, { writes, transitions }: QueueCommit): void {
    const { world, checker, violation } = this.#environment
    const { name } = group
    const jobs = this.#jobsOf(group)
    const placed = jobs.filter(hasPlace).length
    const state = this.#log.get<GroupState>(keyOfGroup('state', name))
    if ((state?.admitted ?? 0) !== placed)
      violation('Q10', `Group ${name} has the state ${JSON.stringify(state)}, but ${placed} jobs have a place`)
    if ((state === undefined) !== (jobs.length === 0))
      violation('Q12', `Group ${name} has the state ${JSON.stringify(state)} and ${jobs.length} jobs`)
    group.mostPlaces = Math.max(group.mostPlaces, placed)

    const places = this.#placesSince(group, this.#log.basisOf(writes))
    const admitted = transitions.filter(({ before, after }) => hasPlace(after) && !hasPlace(before))
    const released = transitions.filter(({ before, after }) => hasPlace(before) && !hasPlace(after))
    if (admitted.length > 0 && placed > Math.max(...places))
      violation('Q10', `Group ${name} gives out ${placed} places, but has ${Math.max(...places)}`)
    const first = jobs.findIndex(({ isInBacklog }) => isInBacklog)
    for (const { before, after } of admitted) {
      if (first >= 0 && group.order.indexOf(after!.id) > first)
        violation('Q11', `Group ${name} gives job ${after!.name} a place before job ${jobs[first]!.name}`)
      if (before !== undefined) checker.reach('job-admitted-from-backlog')
    }
    if (released.some(({ after }) => after !== undefined)) checker.reach('job-returned-to-backlog')
    if (placed > 1) checker.reach('job-group-concurrent')

    const isRewritten = writes.has(keyOfGroup('state', name)) || writes.has(keyOfGroup('limits', name))
    if (!isRewritten && released.length === 0) return
    group.changedUs = world.nowUs
    // A write that only passes places on does not know whether others have become free since it read the state.
    const passed = isRewritten ? Number.POSITIVE_INFINITY : placed - admitted.length + released.length
    this.#checkFilled(group, Math.min(...places, passed))
  }

  #checkFilled(group: Group, places: number): void {
    const jobs = this.#jobsOf(group)
    const placed = jobs.filter(hasPlace).length
    if (placed < Math.min(places, jobs.length))
      this.#environment.violation(
        'Q12',
        `Group ${group.name} uses ${placed} of ${places} places for ${jobs.length} jobs`,
      )
  }

  #checkClaims(group: Group, { writes, transitions }: QueueCommit): void {
    const { world, checker, violation } = this.#environment
    const { runs, options } = this.#ledger
    const claimed = transitions.flatMap(({ after }) => (after?.claim ? [after] : []))
    for (const [attempt, stoppedUs] of claimed.length > 0 ? group.stopping : []) {
      const run = runs.get(attempt)
      const isDue = (world.nowUs - stoppedUs) * (1 + this.#plan.clockDrift) >= options.leaseMs * 1000
      if (!isDue && run?.process?.alive && run.ending === undefined)
        violation('Q11', `Job ${claimed[0]!.name} is claimed, although the stopped attempt ${attempt} still runs`)
    }
    for (const { before, after } of transitions) {
      if (after && parseJobKey(after.key)!.isThrottled) checker.reach('job-throttled')
      const attempt = before?.claim?.attempt
      if (attempt === undefined) continue
      const isOutcome =
        writes.get(keyOfJob('taken', before!.id)) === null && !writes.has(jobEffectPrefix + before!.name)
      if (!this.#log.stopped.has(attempt) && !(isOutcome && runs.get(attempt)?.hasTimedOut)) continue
      group.stopping.set(attempt, world.nowUs)
      checker.reach('job-group-stopping')
    }
    if (claimed.length === 0) return
    if (this.#limitsOf(group).paused) violation('Q13', `Job ${claimed[0]!.name} is claimed in a paused group`)
    this.#checkRate(group, claimed)
  }

  /**
   * A claim is planned after the previous one was committed, and may then be delayed for any time. The first commit of
   * a period may therefore belong to an earlier period, and is not counted.
   */
  #checkRate(group: Group, claimed: readonly LoggedJob[]): void {
    const { world, checker, violation } = this.#environment
    const own = this.#limitsOf(group).rate
    const sinceUs = Math.min(...claimed.map(({ claim }) => claim!.sinceUs))
    const rates = this.#log.settingsSince(sinceUs).map(({ perGroup }) => own ?? perGroup?.rate)
    const rate = rates.every((each) => isSameRate(each, rates[0])) ? rates[0] : undefined
    if (rate === undefined || !isSameRate(rate, group.rated.rate)) group.rated = { rate, commits: [] }
    if (rate === undefined) return
    group.rated.commits.push({ atUs: world.nowUs, claims: claimed.length })
    const periodUs = (rate.perMs * 1000) / (1 + this.#plan.clockDrift)
    const recent = group.rated.commits.filter(({ atUs }) => atUs > world.nowUs - periodUs).slice(1)
    const count = recent.reduce((sum, { claims }) => sum + claims, 0)
    if (count > rate.max)
      violation('Q13', `Group ${group.name} has ${count} claims in ${rate.perMs} ms, not ${rate.max}`)
    checker.reach('job-group-rated')
  }

  /** In a round, each group starts one job, and each of those may be followed by a job without a group. */
  #checkRounds({ transitions }: QueueCommit, maxRounds: number): void {
    for (const { before, after } of transitions) {
      this.#overtakers.delete((after ?? before)!.id)
      if (after?.group && hasPlace(after) && !after.isTimed && !after.claim) this.#overtakers.set(after.id, new Map())
    }
    for (const { after } of transitions)
      for (const [id, claims] of after?.claim ? this.#overtakers : []) {
        const { group } = after!
        claims.set(group, (claims.get(group) ?? 0) + 1)
        if (claims.get(group)! > maxRounds * (group === undefined ? this.#groups.size : 1))
          this.#environment.violation('Q14', `Job ${id} has a place, but waits for ${JSON.stringify([...claims])}`)
      }
  }
}
