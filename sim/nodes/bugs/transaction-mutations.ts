/**
 * Injected bugs in transactions over any keys: in two-phase commit and its recovery, in locks and validation, and where
 * transactions meet expiry, moves, snapshots and backups.
 */
import { GroupBackup } from '../../../src/backup/group-backup.js'
import { Reader, Writer } from '../../../src/base/codec.js'
import { ExpiryIndex } from '../../../src/engine/machine/expiry-index.js'
import { KvMachine } from '../../../src/engine/machine/kv-machine.js'
import { RecordType } from '../../../src/engine/machine/records/records.js'
import { SessionRecord } from '../../../src/engine/machine/records/session-record.js'
import { TransactionsRecord } from '../../../src/engine/machine/records/transactions-record.js'
import { retryResult, Sessions } from '../../../src/engine/machine/sessions.js'
import { KeyLocks } from '../../../src/engine/machine/transactions/key-locks.js'
import { RecentWrites } from '../../../src/engine/machine/transactions/recent-writes.js'
import { Transactions } from '../../../src/engine/machine/transactions/transactions.js'
import { Replica } from '../../../src/engine/replica.js'
import { Contention } from '../../../src/engine/service/contention.js'
import { BufferedTransaction } from '../../../src/kv/transactions/buffered-transaction.js'
import { type CommandInBatch, CommandStatus, CommandType } from '../../../src/protocol/entries/command.js'
import { readStep, type Step, StepAction, StepOutcome } from '../../../src/protocol/entries/commit-step.js'
import { isExpiryEntry } from '../../../src/protocol/entries/expiry-entry.js'
import { Contender } from '../../../src/shard/client/transactions/contender.js'
import { TransactionRequests } from '../../../src/shard/client/transactions/requests.js'
import { TwoPhaseCommit } from '../../../src/shard/client/transactions/two-phase-commit.js'
import type { Seams } from '../seams.js'
import { changedRecords } from './move-mutations.js'
import type { NodeMutation } from './mutation.js'

/** What a state machine is applying at this moment. */
interface Applying {
  machine?: KvMachine | undefined
  isExpiry?: boolean
  command?: CommandInBatch | undefined
  step?: Step | undefined
}

/** Returns an object that always describes the entry and the command that are being applied. */
function watchApplying(seams: Seams): Applying {
  const applying: Applying = {}
  seams.replace(KvMachine, 'apply', (apply) => {
    return function (data) {
      Object.assign(applying, { machine: this, isExpiry: isExpiryEntry(data) })
      const results = apply.call(this, data)
      Object.assign(applying, { machine: undefined, isExpiry: false, command: undefined, step: undefined })
      return results
    }
  })
  seams.replace(Sessions, 'applyCommand', (applyCommand) => {
    return function (shard, head, session, command, timeMs) {
      applying.command = command
      applying.step = command.type === CommandType.step ? readStep(command.value!) : undefined
      return applyCommand.call(this, shard, head, session, command, timeMs)
    }
  })
  return applying
}

type Loss = (record: TransactionsRecord) => void

const loseLocks: Loss = (record) => {
  for (const part of [...record.parts.values()]) record.removePart(part)
}
const loseGeneration: Loss = (record) => {
  record.generation = 0
}

function reencoded(bytes: Uint8Array, lose: Loss): Uint8Array {
  const record = TransactionsRecord.decode(new Reader(bytes))
  lose(record)
  const writer = new Writer(bytes.length)
  record.encode(writer)
  return writer.finish()
}

const inMoves = (lose: Loss) => (seams: Seams) =>
  changedRecords(seams, (records) =>
    records.map(([key, bytes]) => [
      key,
      bytes !== null && key.charCodeAt(0) === RecordType.transactions ? reencoded(bytes, lose) : bytes,
    ]),
  )

const inSnapshots = (lose: Loss) => (seams: Seams) =>
  seams.replace(Replica, 'stage', (stage) => {
    return function (records) {
      const isAffected = (key: Uint8Array) => key[0] !== 0xff && key[2] === RecordType.transactions
      return stage.call(
        this,
        records.map(([key, bytes]) => [key, isAffected(key) ? reencoded(bytes, lose) : bytes]),
      )
    }
  })

export const transactionMutations: readonly NodeMutation[] = [
  {
    name: 'second-sum-dropped',
    violates: ['X12'],
    plan: 'counters',
    description: 'Only the first sum of a key in a transaction counts',
    inject: (seams) => {
      seams.replace(BufferedTransaction, 'sum', (sum) => {
        return function (key, by, options) {
          if (this.written(String(key)) === undefined) sum.call(this, key, by, options)
        }
      })
    },
  },
  {
    name: 'sum-ignores-lock',
    violates: ['X11'],
    plan: 'counters',
    description: 'A commit adds to a counter whose prepared put will then overwrite the result',
    inject: (seams) => {
      const applying = watchApplying(seams)
      seams.replace(KeyLocks, 'find', (find) => {
        return function (shards, access, ownId) {
          const parts = applying.step?.action === StepAction.commit ? applying.step.parts : []
          const sums = parts.flatMap(({ footprint }) => footprint.writes.filter(({ isSum }) => isSum))
          const writes = access.writes.filter(({ name }) => !sums.some((sum) => sum.name === name))
          return find.call(this, shards, { ...access, writes }, ownId)
        }
      })
    },
  },
  {
    name: 'prepared-sum-overwrites',
    violates: ['K5'],
    plan: 'counters',
    description: 'A prepared sum stores its amount instead of its result',
    inject: (seams) => {
      seams.replace(Transactions, 'prepare', (prepare) => {
        return function (shard, step) {
          const writes = step.footprint.writes.map((write) => ({ ...write, isSum: false }))
          return prepare.call(this, shard, { ...step, footprint: { ...step.footprint, writes } })
        }
      })
    },
  },
  {
    name: 'inquiry-keeps-generation',
    violates: ['X11'],
    plan: 'abandonedCommits',
    description: 'An inquiry aborts a transaction without raising the generation, so it can still commit',
    inject: (seams) => {
      seams.replace(Transactions, 'assertAborted', () => () => {})
      seams.replace(Transactions, 'inquire', (inquire) => {
        return function (home, id) {
          return inquire.call(this, home, id, -1)
        }
      })
    },
  },
  {
    name: 'get-ignores-lock',
    violates: ['X2'],
    plan: 'abandonedCommits',
    description: 'A get returns a key whose prepared write may have committed',
    inject: (seams) => seams.replace(KeyLocks, 'findForRead', () => () => undefined),
  },
  {
    name: 'commit-record-forgotten-early',
    violates: ['X1'],
    plan: 'abandonedCommits',
    description: 'A commit record is forgotten before all parts are resolved',
    inject: (seams) => {
      seams.replace(TransactionRequests, 'step', (send) => {
        return async function (shard, step, options) {
          const result = await send.call(this, shard, step, options)
          if (step.action === StepAction.commit && step.prepared !== null)
            await send.call(this, shard, { action: StepAction.forget, ids: [step.prepared.id] }, {}).catch(() => {})
          return result
        }
      })
    },
  },
  {
    name: 'abort-after-commit-sent',
    violates: ['X1'],
    plan: 'impatientCommits',
    description: 'A client aborts the prepared parts when the outcome of its commit is unknown',
    inject: (seams) => {
      seams.replace(TransactionRequests, 'step', (send) => {
        return function (shard, step, options) {
          return send.call(this, shard, step, options).catch((error: unknown) => {
            if (step.action !== StepAction.commit || step.prepared === null) throw error
            const abort = { action: StepAction.resolve, id: step.prepared.id, isCommitted: false }
            for (const each of step.prepared.shards) send.call(this, each, abort, {}).catch(() => {})
            throw error
          })
        }
      })
    },
  },
  {
    name: 'no-shared-locks',
    violates: ['X11'],
    plan: 'lists',
    description: 'A prepared part does not lock what it has read, which allows write skew',
    inject: (seams) => {
      seams.replace(KeyLocks, 'lock', (lock) => {
        return function (shard, part) {
          lock.call(this, shard, { ...part, reads: [] })
        }
      })
    },
  },
  {
    name: 'validation-ignores-locks',
    violates: ['X8'],
    plan: 'audits',
    description: 'Validation accepts a key whose prepared write may have committed',
    inject: (seams) => {
      const applying = watchApplying(seams)
      seams.replace(KeyLocks, 'find', (find) => {
        return function (shards, access, ownId) {
          const isValidation = applying.machine === undefined && ownId !== undefined
          return isValidation ? undefined : find.call(this, shards, access, ownId)
        }
      })
    },
  },
  {
    name: 'duplicate-prepare-executed',
    violates: ['K3'],
    plan: 'repeatedSteps',
    description: 'A duplicate of a prepare is executed again',
    inject: (seams) => {
      seams.replace(SessionRecord, 'assertNew', () => () => {})
      const applying = watchApplying(seams)
      seams.replace(SessionRecord, 'find', (find) => {
        return function (sequence) {
          return applying.step?.action === StepAction.prepare ? undefined : find.call(this, sequence)
        }
      })
    },
  },
  {
    name: 'backup-drops-prepared-writes',
    violates: ['B1'],
    plan: 'backedUpTransfers',
    description: 'A backup lacks the prepared writes of a transaction that has committed',
    inject: (seams) => {
      seams.replace(GroupBackup, 'settle', (settle) => {
        return function (shards) {
          settle.call(this, shards, new Set())
        }
      })
    },
  },
  {
    name: 'scan-not-validated-under-locks',
    violates: ['X2'],
    plan: 'lists',
    description: 'A transaction that scans and writes misses a write between its scan and its prepare',
    inject: (seams) => {
      seams.replace(TransactionRequests, 'validate', (validate) => {
        return async function (group, validation, options) {
          return validation.id === null ? validate.call(this, group, validation, options) : null
        }
      })
    },
  },
  {
    name: 'ownership-before-deduplication',
    violates: ['K3'],
    plan: 'movedTransactions',
    description: 'The duplicate of a successful commit is refused, because one of its shards has moved since',
    inject: (seams) => {
      const applying = watchApplying(seams)
      seams.replace(SessionRecord, 'find', (find) => {
        return function (sequence) {
          const { machine, step } = applying
          const stored = find.call(this, sequence)
          const hasMoved = step?.action === StepAction.commit && step.parts.some(({ shard }) => !machine!.serves(shard))
          const isSuccess = stored?.status === CommandStatus.ok && stored.version === StepOutcome.done
          return hasMoved && isSuccess ? { ...stored, version: StepOutcome.moved, revision: 0 } : stored
        }
      })
    },
  },
  {
    name: 'validation-misses-transient-key',
    violates: ['X8'],
    plan: 'audits',
    description: 'Validation accepts an absent key that was created and deleted since it was read',
    inject: (seams) => {
      seams.replace(Transactions, 'validate', (validate) => {
        return function (validation) {
          const reads = validation.reads.map((read) => ({ ...read, index: Number.MAX_SAFE_INTEGER }))
          return validate.call(this, { ...validation, reads })
        }
      })
    },
  },
  {
    name: 'retry-without-function',
    violates: ['X2'],
    plan: 'lists',
    description: 'After a conflict, the same writes are committed without running the function again',
    inject: (seams) => {
      seams.replace(TwoPhaseCommit, 'commit', (commit) => {
        return async function (footprint, ...rest) {
          const verdict = await commit.call(this, footprint, ...rest)
          return 'revision' in verdict ? verdict : commit.call(this, { ...footprint, reads: [] }, ...rest)
        }
      })
    },
  },
  {
    name: 'lock-timeout-is-success',
    violates: ['X2'],
    plan: 'abandonedCommits',
    description: 'A read that has waited too long for a lock proceeds as if the lock were gone',
    inject: (seams) => {
      seams.replace(Contention, 'awaitUnlocked', (awaitUnlocked) => {
        return function (replica, find, done) {
          awaitUnlocked.call(this, replica, find, () => done(!replica.stopped))
        }
      })
    },
  },
  {
    name: 'validation-misses-earlier-page',
    violates: ['X2', 'X5'],
    plan: 'scannedTransfers',
    description: 'A range is validated only from its last page on, which misses a write between two pages',
    inject: (seams) => {
      seams.replace(BufferedTransaction, 'end', (end) => {
        return function () {
          const footprint = end.call(this)
          const ranges = footprint.ranges.map((range) => ({
            ...range,
            pages: [...new Map(range.pages.map((page) => [page.group, page])).values()],
          }))
          return { ...footprint, ranges }
        }
      })
    },
  },
  {
    name: 'validation-misses-lease-end',
    violates: ['X2'],
    plan: 'scannedLeases',
    description: 'The deletes at the end of a lease are not among the recent writes',
    inject: (seams) => {
      const applying = watchApplying(seams)
      seams.replace(RecentWrites, 'add', (add) => {
        return function (...parameters) {
          if (applying.command?.type !== CommandType.lease) add.apply(this, parameters)
        }
      })
    },
  },
  {
    name: 'move-loses-locks',
    violates: ['X11'],
    plan: 'movedTransactions',
    description: 'The prepared parts of a shard stay behind when it moves',
    inject: inMoves(loseLocks),
  },
  {
    name: 'move-loses-generation',
    violates: ['X6', 'X11'],
    plan: 'movedTransactions',
    description: 'The generation of a shard stays behind when it moves',
    inject: inMoves(loseGeneration),
  },
  {
    name: 'snapshot-loses-locks',
    violates: ['X11'],
    plan: 'snapshotsOfTransactions',
    description: 'A snapshot lacks the prepared parts',
    inject: inSnapshots(loseLocks),
  },
  {
    name: 'snapshot-loses-generation',
    violates: ['X6', 'X11'],
    plan: 'snapshotsOfTransactions',
    description: 'A snapshot lacks the generations',
    inject: inSnapshots(loseGeneration),
  },
  {
    name: 'locked-key-expires',
    violates: ['L4'],
    plan: 'lockedExpiry',
    description: 'A key expires while a transaction has locked it',
    inject: (seams) => {
      seams.replace(KeyLocks, 'assertUnlocked', () => () => {})
      const applying = watchApplying(seams)
      seams.replace(KeyLocks, 'find', (find) => {
        return function (...parameters) {
          return applying.isExpiry ? undefined : find.apply(this, parameters)
        }
      })
    },
  },
  {
    name: 'locked-lease-ends',
    violates: ['X11'],
    plan: 'scannedLeases',
    description: 'A lease ends while a transaction has locked one of its keys, or will attach one',
    inject: (seams) => seams.replace(KeyLocks, 'findForLease', () => () => undefined),
  },
  {
    name: 'postponed-expiry-forgotten',
    violates: ['L4'],
    plan: 'lockedExpiry',
    description: 'A key that was locked at the end of its TTL never expires',
    inject: (seams) => seams.replace(ExpiryIndex, 'postpone', () => () => {}),
  },
  {
    name: 'commit-result-dropped',
    violates: ['K3'],
    plan: 'repeatedSteps',
    description: 'The result of a commit that has not changed its home is not kept, so a retry commits again',
    inject: (seams) => {
      const unchanged = new WeakSet<object>()
      const applying = watchApplying(seams)
      seams.replace(Transactions, 'commit', (commit) => {
        return function (home, step) {
          const before = applying.machine!.revisionOf(home)
          const result = commit.call(this, home, step)
          if (result.version === StepOutcome.done && result.revision === before) unchanged.add(result)
          return result
        }
      })
      seams.replace(SessionRecord, 'complete', (complete) => {
        return function (sequence, result, ...rest) {
          complete.call(this, sequence, unchanged.has(result) ? retryResult : result, ...rest)
        }
      })
    },
  },
  {
    name: 'retry-takes-new-ticket',
    violates: ['X7'],
    plan: 'lists',
    description: 'A call goes to the end of the queue after each conflict, so it can starve',
    inject: (seams) => {
      seams.replace(Contender, 'awaitTurn', (awaitTurn) => {
        return function (...parameters) {
          Object.assign(this, { ticket: { ...this.ticket, number: this.ticket.number + 1 } })
          return awaitTurn.apply(this, parameters)
        }
      })
    },
  },
]
