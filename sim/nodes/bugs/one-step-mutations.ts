/** Injected bugs in shared commits, and in the leader's check of the ranges of a commit. */
import { toLatin1 } from '../../../src/base/bytes.js'
import { SessionRecord } from '../../../src/engine/machine/records/session-record.js'
import { retryResult, Sessions } from '../../../src/engine/machine/sessions.js'
import { Transactions } from '../../../src/engine/machine/transactions/transactions.js'
import { Replica } from '../../../src/engine/replica.js'
import { RangeCheck } from '../../../src/engine/service/range-check.js'
import { CommitQueues } from '../../../src/kv/order/commit-queues.js'
import type { KeyState } from '../../../src/kv/transactions/backend.js'
import { BufferedTransaction } from '../../../src/kv/transactions/buffered-transaction.js'
import { type CommandInBatch, CommandStatus, CommandType } from '../../../src/protocol/entries/command.js'
import { actionOf, StepAction, StepMark, StepOutcome } from '../../../src/protocol/entries/commit-step.js'
import { isExpiryEntry } from '../../../src/protocol/entries/expiry-entry.js'
import { TwoPhaseCommit } from '../../../src/shard/client/transactions/two-phase-commit.js'
import type { Seams } from '../seams.js'
import type { NodeMutation } from './mutation.js'

const ignoringCommands = (isIgnored: (command: CommandInBatch) => boolean) => (seams: Seams) =>
  seams.replace(RangeCheck, 'writesOfCommand', (writesOfCommand) => {
    return function (command) {
      return isIgnored(command) ? [] : writesOfCommand.call(this, command)
    }
  })

export const oneStepMutations: readonly NodeMutation[] = [
  {
    name: 'prediction-not-checked',
    violates: ['X2'],
    plan: 'sharedCommits',
    description: 'A call commits although the earlier call whose write it has read did not',
    inject: (seams) => {
      seams.replace(TwoPhaseCommit, 'commit', (commit) => {
        return function (footprint, ...rest) {
          const reads = footprint.reads.filter(({ isPredicted }) => !isPredicted || footprint.writes.length === 0)
          return commit.call(this, { ...footprint, reads }, ...rest)
        }
      })
    },
  },
  {
    name: 'sent-read-is-shared',
    violates: ['X2'],
    plan: 'sharedCommits',
    description: 'A call shares a read of a contended key that was sent before the call began',
    inject: (seams) => {
      const sent = new Map<CommitQueues, Map<string, Promise<KeyState>>>()
      seams.replace(CommitQueues, 'read', (read) => {
        return function (key, remaining) {
          const name = toLatin1(key)
          const reads = sent.get(this) ?? new Map<string, Promise<KeyState>>()
          const readAgain = () => read.call(this, key, remaining)
          const state = (this.has(name) && reads.get(name)?.catch(readAgain)) || readAgain()
          sent.set(this, reads.set(name, state))
          return state
        }
      })
    },
  },
  {
    name: 'shared-reader-settles-early',
    violates: ['X2'],
    plan: 'sharedCommits',
    description: 'A call that has only read or thrown returns what it saw of writes that may never commit',
    inject: (seams) => {
      seams.replace(TwoPhaseCommit, 'commit', (commit) => {
        return async function (footprint, ...rest) {
          return footprint.writes.length === 0 ? { revision: 0 } : commit.call(this, footprint, ...rest)
        }
      })
    },
  },
  {
    name: 'predicted-revision-wrong',
    violates: ['X9'],
    plan: 'sharedCommits',
    description: "A predicted entry gets the revision of its reader's commit, instead of its writer's",
    inject: (seams) => {
      seams.replace(BufferedTransaction, 'onCommitted', (onCommitted) => {
        return function ({ revision, predicted }) {
          onCommitted.call(this, { revision, predicted: predicted?.map(([name]) => [name, revision] as const) })
        }
      })
    },
  },
  {
    name: 'shared-result-dropped',
    violates: ['K3'],
    plan: 'interruptedSharing',
    description: 'The result of a shared commit is not kept, so its duplicate is told to try again',
    inject: (seams) => {
      const committed = new WeakSet<object>()
      seams.replace(Transactions, 'commit', (commit) => {
        return function (home, step) {
          const result = commit.call(this, home, step)
          committed.add(result)
          return result
        }
      })
      seams.replace(SessionRecord, 'complete', (complete) => {
        return function (sequence, result, ...rest) {
          const isShared = result.body !== undefined && committed.has(result)
          complete.call(this, sequence, isShared ? retryResult : result, ...rest)
        }
      })
    },
  },
  {
    name: 'range-check-ignores-applied',
    violates: ['X2'],
    plan: 'checkedRanges',
    description: 'The leader misses a write that it has applied since the scan',
    inject: (seams) => {
      seams.replace(RangeCheck, 'findChange', (findChange) => {
        return function (command, ranges) {
          const current = ranges.map((range) => ({ ...range, index: Number.MAX_SAFE_INTEGER }))
          return findChange.call(this, command, current)
        }
      })
    },
  },
  {
    name: 'range-check-ignores-unapplied',
    violates: ['X2'],
    plan: 'checkedRanges',
    description: 'The leader misses a write that is in its log, but has not been applied',
    inject: (seams) => seams.replace(Replica, 'unappliedEntries', () => () => []),
  },
  {
    name: 'range-check-ignores-batch',
    violates: ['X2'],
    plan: 'checkedRanges',
    description: 'The leader misses a write by an earlier command of the same entry',
    inject: (seams) => {
      const first = new WeakMap<RangeCheck, ReturnType<RangeCheck['writesBefore']>>()
      seams.replace(RangeCheck, 'writesBefore', (writesBefore) => {
        return function (command) {
          if (!first.has(this)) first.set(this, writesBefore.call(this, command))
          return first.get(this)!
        }
      })
    },
  },
  {
    name: 'range-check-ignores-expiry',
    violates: ['X2'],
    plan: 'expiringRanges',
    description: 'The leader misses the keys that an unapplied expiry deletes',
    inject: (seams) => {
      seams.replace(RangeCheck, 'writesOfEntry', (writesOfEntry) => {
        return function (data) {
          return isExpiryEntry(data) ? [] : writesOfEntry.call(this, data)
        }
      })
    },
  },
  {
    name: 'range-check-ignores-revocation',
    violates: ['X2'],
    plan: 'expiringRanges',
    description: 'The leader misses the keys that an unapplied revocation of a lease deletes',
    inject: ignoringCommands(({ type }) => type === CommandType.lease),
  },
  {
    name: 'range-check-ignores-prepare',
    violates: ['X10'],
    plan: 'preparedRanges',
    description: 'The leader misses the write of an unapplied prepare',
    inject: ignoringCommands(({ type, value }) => type === CommandType.step && actionOf(value!) === StepAction.prepare),
  },
  {
    name: 'range-check-ignores-locks',
    violates: ['X10'],
    plan: 'preparedRanges',
    description: 'The leader misses a prepared write in the range, which may have committed',
    inject: (seams) => {
      seams.replace(Transactions, 'validate', (validate) => {
        return function (validation) {
          return validate.call(this, validation.reads.length === 0 ? { ...validation, shards: [] } : validation)
        }
      })
    },
  },
  {
    name: 'mark-before-deduplication',
    violates: ['K3'],
    plan: 'checkedRanges',
    description: 'A retried commit conflicts with its own write, so its function commits twice',
    inject: (seams) => {
      seams.replace(Sessions, 'applyCommand', (applyCommand) => {
        return function (shard, head, session, command, timeMs) {
          const result = applyCommand.call(this, shard, head, session, command, timeMs)
          const isMarked = command.type === CommandType.step && command.value![0] === StepMark.conflict
          const isDone = result.status === CommandStatus.ok && result.version === StepOutcome.done
          return isMarked && isDone ? { ...result, version: StepOutcome.conflict, revision: 0 } : result
        }
      })
    },
  },
]
