/**
 * The part of a queue's plan that uses job groups, handler transactions, retries, settings and schedules.
 *
 * Invariant: it is generated from random streams of its own, and adapts the jobs that queue-plan.ts has generated.
 */
import type { ConfigureOptions } from '../../src/queue/limits/types.js'
import { SeededRandom } from '../../src/testing/seeded-random.js'
import type { MissedRule, PlannedControl, PlannedJob, QueuePlan } from './queue-plan.js'
import type { TransactionShape } from './transaction-plan.js'

export const settingKinds = [
  'group-pause',
  'group-concurrency',
  'group-rate',
  'default-concurrency',
  'default-rate',
  'pause',
  'concurrency',
  'rate',
] as const

export interface ControlMix {
  readonly groups: number
  /** The shares of jobs that have a group, that call `complete`, that are deferred, and that get a call of `retry`. */
  readonly groupShare: number
  readonly completeShare: number
  readonly deferShare: number
  readonly retryShare: number
  /** Each of these is set when the run begins. */
  readonly settings: readonly (typeof settingKinds)[number][]
  /** The number of later changes of those settings. */
  readonly changes: number
  /** There is one schedule for each of these. */
  readonly schedules: readonly MissedRule[]
}

/** Adds controls to three quarters of the queues. */
export function withRandomControls(shape: TransactionShape, plan: QueuePlan): QueuePlan {
  const random = new SeededRandom(shape.seed, 'node queue control mix')
  if (plan.queue === undefined || !random.chance(0.75)) return plan
  return withControls(shape, plan, {
    groups: random.pick([1, 2, 5]),
    groupShare: random.pick([0.3, 0.7, 1]),
    completeShare: random.pick([0, 0.3, 0.8]),
    deferShare: random.pick([0, 0.2]),
    retryShare: random.pick([0, 0.2, 0.6]),
    settings: settingKinds.filter(() => random.chance(0.35)),
    changes: random.pick([0, 4, 12]),
    schedules: (['all', 'latest', 'skip'] as const).filter(() => random.chance(0.35)),
  })
}

export function withControls(shape: TransactionShape, { queue, jobs = [] }: QueuePlan, mix: ControlMix): QueuePlan {
  const random = new SeededRandom(shape.seed, 'node queue controls')
  const electionTimeoutMs = shape.electionTimeoutUs / 1000
  const upTo = (timeouts: number) => random.between(0, timeouts * electionTimeoutMs)
  const anyGroup = () => `g${random.integer(1, mix.groups)}`
  const during = (share: number) => ({
    atUs: random.integer(0, Math.floor(shape.faultyUs * share)),
    client: random.integer(0, shape.clients.length - 1),
  })

  const adapt = (job: PlannedJob): PlannedJob => {
    const { priority: _priority, replace: _replace, delayMs: _delayMs, ...inOrder } = job.options
    const group = random.chance(mix.groupShare) ? anyGroup() : undefined
    const followUpGroup = random.pick([group, group, anyGroup(), undefined])
    return {
      ...job,
      options: group === undefined ? job.options : { ...inOrder, group },
      endings: random.chance(mix.deferShare) ? ['defer', ...job.endings] : job.endings,
      ...(random.chance(mix.completeShare) && {
        completes: true,
        ...(random.chance(0.5) && { followUp: followUpGroup === undefined ? {} : { group: followUpGroup } }),
      }),
      ...(random.chance(mix.retryShare) && {
        retry: { afterMs: upTo(random.pick([1, 5, 20])), interrupt: random.chance(0.6) },
      }),
    }
  }

  const rate = () => ({ max: random.integer(2, 6), perMs: electionTimeoutMs * random.pick([2, 5]) })
  const setting = (kind: ControlMix['settings'][number], isFirst: boolean): ConfigureOptions => {
    const orNull = <Value>(value: Value) => (isFirst || random.chance(0.75) ? value : null)
    const concurrency = orNull(random.integer(1, 4))
    // A job waits for the slow rate in the store, and for the others in the memory of a worker.
    const groupRate = orNull(random.chance(0.3) ? { max: 1, perMs: 1500 } : rate())
    return {
      'group-pause': { group: anyGroup(), paused: true },
      'group-concurrency': { group: anyGroup(), concurrency },
      'group-rate': { group: anyGroup(), rate: groupRate },
      'default-concurrency': { perGroup: { concurrency } },
      'default-rate': { perGroup: { rate: orNull(rate()) } },
      pause: { paused: true },
      concurrency: { concurrency },
      rate: { rate: orNull(rate()) },
    }[kind]
  }
  const changes = Array.from({ length: mix.settings.length > 0 ? mix.changes : 0 }, () => random.pick(mix.settings))
  const settings = [...mix.settings, ...changes].flatMap((kind, number): PlannedControl[] => {
    const isFirst = number < mix.settings.length
    const call = { ...during(isFirst ? 0.1 : 1), configure: setting(kind, isFirst) }
    if (!call.configure.paused) return [call]
    const atUs = call.atUs + Math.floor(upTo(random.pick([1, 12])) * 1000)
    return [call, { ...during(1), atUs, configure: { ...call.configure, paused: false } }]
  })

  const schedules = mix.schedules.flatMap((missed, number): PlannedControl[] => {
    // With `all`, each missed occurrence becomes a job. Only a long period makes `skip` differ from `latest`.
    const period = () => random.pick({ all: [5, 6], latest: [1, 2, 120], skip: [1, 120, 120] }[missed])
    const id = `s${number}`
    const schedule = { id, periodSeconds: period(), missed, ...(random.chance(0.5) && { group: anyGroup() }) }
    return [
      ...[0.1, 0.5, 1].map((share) => ({ ...during(share), schedule })),
      ...(random.chance(0.3) ? [{ ...during(1), schedule: { ...schedule, periodSeconds: period() } }] : []),
      ...(random.chance(0.2) ? [{ ...during(1), unschedule: id }] : []),
    ]
  })
  const jumps = schedules.length > 0 && random.chance(0.7)
  return {
    queue: { ...queue!, ...(jumps && { clockJump: { atUs: during(1).atUs, byMs: random.integer(55_000, 130_000) } }) },
    jobs: jobs.map(adapt),
    queueControls: [...settings, ...schedules],
  }
}
