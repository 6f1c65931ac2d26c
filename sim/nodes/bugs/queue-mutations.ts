/** Injected bugs in the queue. */
import { LeaseLostError } from '../../../src/base/errors.js'
import { Claim } from '../../../src/queue/claim.js'
import { Suspects } from '../../../src/queue/suspects.js'
import { WriteBatcher } from '../../../src/queue/write-batcher.js'
import { KvStore } from '../../../src/view/kv-store.js'
import { jobOutputPrefix } from '../checks/job-ledger.js'
import { queuePrefix } from '../checks/queue-keys.js'
import type { NodeMutation } from './mutation.js'

const isQueueKey = (key: unknown) => String(key).startsWith(queuePrefix)

export const queueMutations: readonly NodeMutation[] = [
  {
    name: 'lost-claim-keeps-signal',
    violates: ['Q2'],
    plan: 'lostClaims',
    description: 'The signal of an attempt does not abort when its claim expires',
    inject: (seams) => {
      seams.replaceGetter(Claim, 'signal', (_, signal) => {
        const controller = new AbortController()
        signal.addEventListener('abort', () => signal.reason instanceof LeaseLostError || controller.abort())
        return controller.signal
      })
    },
  },
  {
    name: 'job-guard-ignored',
    violates: ['Q3'],
    plan: 'lostClaims',
    description: "A handler's write is not fenced by the guard of its attempt",
    inject: (seams) => {
      seams.replace(KvStore, 'put', (put) => {
        return function (key, value, options) {
          return put.call(this, key, value, String(key).startsWith(jobOutputPrefix) ? {} : options)
        }
      })
    },
  },
  {
    name: 'job-outcome-not-fenced',
    violates: ['Q4'],
    plan: 'lostClaims',
    description: 'An attempt records its outcome although the job was cancelled or claimed again',
    inject: (seams) => {
      seams.replace(WriteBatcher, 'write', (write) => {
        return function (id, request) {
          return write.call(this, id, request.else === undefined ? { then: request.then } : request)
        }
      })
    },
  },
  {
    name: 'dead-lettered-id-added-again',
    violates: ['Q5'],
    plan: 'crashingJobs',
    description: 'A job is added although a dead-lettered job has its id',
    inject: (seams) => {
      seams.replace(KvStore, 'txn', (txn) => {
        return function (request, options) {
          const conditions = request.if?.filter(({ key }) => !String(key).startsWith(`${queuePrefix}failed/`))
          return txn.call(this, { ...request, if: conditions ?? [] }, options)
        }
      })
    },
  },
  {
    name: 'job-edit-unconditional',
    violates: ['Q4'],
    plan: 'lostClaims',
    description: 'A job is moved, replaced or cancelled although it has changed since it was read',
    inject: (seams) => {
      seams.replace(KvStore, 'txn', (txn) => {
        return function (request, options) {
          const isEdit = options !== undefined && request.if?.some(({ key, revision }) => revision && isQueueKey(key))
          return txn.call(this, isEdit ? { then: request.then } : request, options)
        }
      })
    },
  },
  {
    name: 'suspects-run-together',
    violates: ['Q7'],
    plan: 'crashingJobs',
    description: 'Suspects take no turns, so that the crashes of one can dead-letter another',
    inject: (seams) => {
      seams.replace(Suspects, 'takeTurn', () => async () => () => {})
    },
  },
]
