/** Injected bugs in the queue's job groups, limits, handler transactions and schedules. */
import { ConditionalAccess } from '../../../src/queue/access.js'
import { Candidates } from '../../../src/queue/candidates.js'
import { Claim } from '../../../src/queue/claim.js'
import { JobEditor } from '../../../src/queue/edits.js'
import { failureOf } from '../../../src/queue/errors.js'
import { GroupChange } from '../../../src/queue/groups/group-change.js'
import { GroupSettings } from '../../../src/queue/groups/group-settings.js'
import { Holds } from '../../../src/queue/groups/holds.js'
import { StoredConfiguration } from '../../../src/queue/limits/configuration.js'
import { Permits } from '../../../src/queue/limits/permits.js'
import { Throttle } from '../../../src/queue/limits/throttle.js'
import { Tokens } from '../../../src/queue/limits/tokens.js'
import { Outcomes } from '../../../src/queue/outcomes.js'
import { ScheduleRecords } from '../../../src/queue/schedules/schedule-records.js'
import { WriteBatcher } from '../../../src/queue/write-batcher.js'
import { KvStore } from '../../../src/view/kv-store.js'
import { limitsPrefix, queuePrefix, statePrefix } from '../checks/queue-keys.js'
import type { NodeMutation } from './mutation.js'

export const jobGroupMutations: readonly NodeMutation[] = [
  {
    name: 'job-group-state-unconditional',
    violates: ['Q10'],
    plan: 'busyJobGroups',
    description: 'A change of a job group is written although its state has changed since it was read',
    inject: (seams) => {
      seams.replaceGetter(ConditionalAccess, 'conditions', (_, conditions) =>
        conditions.filter(({ key }) => !String(key).startsWith(statePrefix)),
      )
    },
  },
  {
    name: 'job-group-has-extra-place',
    violates: ['Q10'],
    plan: 'fairJobGroups',
    description: 'A job group gives out one place more than its default concurrency',
    inject: (seams) => {
      seams.replace(StoredConfiguration, 'current', (current) => {
        return async function (options) {
          const { perGroup, ...settings } = await current.call(this, options)
          return { ...settings, perGroup: { ...perGroup, concurrency: (perGroup?.concurrency ?? 1) + 1 } }
        }
      })
    },
  },
  {
    name: 'backlog-head-skipped',
    violates: ['Q11'],
    plan: 'fairJobGroups',
    description: 'A free place goes to the second job of the backlog',
    inject: (seams) => {
      seams.replace(ConditionalAccess, 'scan', (scan) => {
        return async function (range, limit) {
          const page = await scan.call(this, range, limit + 1)
          return page.entries.length > limit ? { ...page, entries: page.entries.slice(1) } : page
        }
      })
    },
  },
  {
    name: 'job-group-calls-take-no-turns',
    violates: ['Q11'],
    plan: 'busyJobGroups',
    description: 'The calls of one process for a job group race with each other',
    inject: (seams) => {
      seams.replace(JobEditor, 'inTurn', () => (_id, _mode, _options, attempts) => attempts())
    },
  },
  {
    name: 'stopped-handler-not-awaited',
    violates: ['Q11'],
    plan: 'stoppedGroupJobs',
    description: 'A job group goes on while the handler of a cancelled job still runs',
    inject: (seams) => {
      seams.replace(Holds, 'add', () => async () => {})
    },
  },
  {
    name: 'cancelled-job-keeps-signal',
    violates: ['Q11'],
    plan: 'lingeringHandlers',
    description: 'The signal of a cancelled job does not abort, so its handler overlaps with the next of its group',
    inject: (seams) => {
      seams.replaceGetter(Claim, 'signal', (_, signal) => {
        const controller = new AbortController()
        signal.addEventListener('abort', () => signal.reason.code === 'QUEUE_JOB_CANCELLED' || controller.abort())
        return controller.signal
      })
    },
  },
  {
    name: 'place-not-passed-on',
    violates: ['Q12'],
    plan: 'fairJobGroups',
    description: 'A job that leaves its group overlooks the backlog',
    inject: (seams) => {
      seams.replace(ConditionalAccess, 'scan', (scan) => {
        return async function (range, limit) {
          return { ...(await scan.call(this, range, limit)), entries: [] }
        }
      })
    },
  },
  {
    name: 'raised-default-not-applied',
    violates: ['Q12'],
    plan: 'changingDefaults',
    description: 'A higher default concurrency gives no places to the jobs that are already waiting',
    inject: (seams) => {
      seams.replace(GroupSettings, 'applyDefaults', () => async () => {})
    },
  },
  {
    name: 'claim-ignores-group-settings',
    violates: ['Q13'],
    plan: 'busyJobGroups',
    description: 'A claim is not conditional on the settings of its job group',
    inject: (seams) => {
      seams.replace(WriteBatcher, 'write', (write) => {
        return function (id, request) {
          const conditions = request.if?.filter(({ key }) => !String(key).startsWith(limitsPrefix))
          return write.call(this, id, { ...request, if: conditions ?? [] })
        }
      })
    },
  },
  {
    name: 'group-rate-forgets-starts',
    violates: ['Q13'],
    plan: 'ratedJobGroups',
    description: "A claim does not add to the debt of its job group's rate",
    inject: (seams) => {
      seams.replace(GroupChange, 'write', (write) => {
        return function (writes) {
          const isDebt = writes.some(
            (each) => 'put' in each && String(each.put).startsWith(`${queuePrefix}grouped/rate/`),
          )
          if (!isDebt) write.call(this, writes)
        }
      })
    },
  },
  {
    name: 'queue-pause-ignored',
    violates: ['Q13'],
    plan: 'limitedQueue',
    description: 'A worker takes new jobs from a paused queue',
    inject: (seams) => {
      seams.replace(Throttle, 'tryTake', (tryTake) => {
        return function () {
          return tryTake.call(this, true)
        }
      })
    },
  },
  {
    name: 'permits-ignored',
    violates: ['Q13'],
    plan: 'limitedQueue',
    description: "A worker starts jobs without a permit of the queue's concurrency",
    inject: (seams) => {
      seams.replace(Permits, 'hasFree', () => () => true)
    },
  },
  {
    name: 'tokens-ignored',
    violates: ['Q13'],
    plan: 'ratedQueue',
    description: "A worker starts jobs without a token of the queue's rate",
    inject: (seams) => {
      seams.replace(Tokens, 'tryTake', () => () => true)
    },
  },
  {
    name: 'job-groups-wait-for-other-jobs',
    violates: ['Q14'],
    plan: 'fairJobGroups',
    description: 'A worker takes a job of a group only when it knows no job without a group',
    inject: (seams) => {
      // A finder asks its list of the jobs without a group first.
      let hasOther = false
      seams.replace(Candidates, 'peek', (peek) => {
        return function (isUnwanted) {
          const job = peek.call(this, isUnwanted)
          const isHidden = hasOther && job?.kind === 'placed'
          hasOther = job !== undefined && job.kind !== 'placed'
          return isHidden ? undefined : job
        }
      })
    },
  },
  {
    name: 'completion-not-fenced',
    violates: ['Q15'],
    plan: 'completingJobs',
    description: 'The writes of `complete` are committed although the job was cancelled or claimed again',
    inject: (seams) => {
      seams.replace(KvStore, 'transaction', (transaction) => {
        return function (run, { fence: _, ...options } = {}) {
          return transaction.call(this, run, options)
        }
      })
    },
  },
  {
    name: 'deferral-counts-as-failure',
    violates: ['Q15'],
    plan: 'completingJobs',
    description: '`RetryLater` uses up an attempt',
    inject: (seams) => {
      seams.replace(Outcomes, 'deferred', () => {
        return function (job, record) {
          return this.failed(job, record, failureOf('deferred'))
        }
      })
    },
  },
  {
    name: 'occurrence-leaves-timer',
    violates: ['Q16'],
    plan: 'schedules',
    description: 'The job of an occurrence is added without moving the timer',
    inject: (seams) => {
      seams.replace(ScheduleRecords, 'write', (write) => {
        return function (tx, id, old, record) {
          write.call(this, tx, id, old, old && record ? { ...record, timer: old.timer } : record)
        }
      })
    },
  },
  {
    name: 'missed-occurrences-dropped',
    violates: ['Q16'],
    plan: 'schedules',
    description: 'A schedule with the rule `all` skips to the present once it is late',
    inject: (seams) => {
      seams.replace(ScheduleRecords, 'write', (write) => {
        return function (tx, id, old, record) {
          const isLate = record?.missed === 'all' && record.timer.nextMs < record.timer.clockMs
          const nextMs = Math.ceil((record?.timer.clockMs ?? 0) / 15_000) * 15_000
          write.call(this, tx, id, old, isLate ? { ...record, timer: { ...record.timer, nextMs } } : record)
        }
      })
    },
  },
]
