/**
 * Injected bugs between the caller and the state machine. They give clients wrong results even though consensus is
 * correct.
 */

import { OutcomeUnknownError, UnavailableError } from '../../../src/base/errors.js'
import { ExpiryIndex } from '../../../src/engine/machine/expiry-index.js'
import { KeySpans } from '../../../src/engine/machine/key-spans.js'
import { KvMachine } from '../../../src/engine/machine/kv-machine.js'
import { LogClock } from '../../../src/engine/machine/log-clock.js'
import { LeaseRecord } from '../../../src/engine/machine/records/lease-record.js'
import { RecordType } from '../../../src/engine/machine/records/records.js'
import { SessionRecord } from '../../../src/engine/machine/records/session-record.js'
import { ValueRecord } from '../../../src/engine/machine/records/value-record.js'
import { Values } from '../../../src/engine/machine/values.js'
import { WatchHistory } from '../../../src/engine/machine/watch/history.js'
import { Replica } from '../../../src/engine/replica.js'
import { StateStore } from '../../../src/engine/storage/state/state-store.js'
import { CommandStatus } from '../../../src/protocol/entries/command.js'
import { GroupRoute } from '../../../src/shard/client/group-route.js'
import { OperationSender } from '../../../src/shard/client/operation-sender.js'
import { decodeCursor, encodeCursor } from '../../../src/shard/client/watch-cursor.js'
import { KvStore } from '../../../src/view/kv-store.js'
import type { NodeMutation } from './mutation.js'

export const clientMutations: readonly NodeMutation[] = [
  {
    name: 'version-not-raised',
    violates: ['K2'],
    plan: 'plainWrites',
    description: 'A write stores the old version, although it returns the new one',
    inject: (seams) => {
      seams.replace(StateStore, 'put', (put) => {
        return function (slot, record) {
          const isLater = record instanceof ValueRecord && record.version > 3
          return put.call(
            this,
            slot,
            isLater ? new ValueRecord(record.version - 1, record.revision, record.value) : record,
          )
        }
      })
    },
  },
  {
    name: 'version-used-again',
    violates: ['K2'],
    plan: 'plainWrites',
    description: 'A key that is deleted and recreated continues from its old version',
    inject: (seams) => {
      const versions = new WeakMap<StateStore, Map<string, number>>()
      seams.replace(StateStore, 'put', (put) => {
        return function (slot, record) {
          const deleted = versions.get(this) ?? new Map<string, number>()
          versions.set(this, deleted)
          const { key, record: before } = slot
          if (record === null && before instanceof ValueRecord) deleted.set(key, before.version)
          const isRecreated = record instanceof ValueRecord && record.version === 1 && deleted.has(key)
          return put.call(
            this,
            slot,
            isRecreated ? new ValueRecord(deleted.get(key)! + 1, record.revision, record.value) : record,
          )
        }
      })
    },
  },
  {
    name: 'retry-under-another-id',
    violates: ['K3'],
    plan: 'clients',
    description: 'A retried write gets a new request id (D9.64)',
    inject: (seams) => {
      seams.replace(GroupRoute, 'add', (add) => {
        return function (operation) {
          if (operation.kind === 'write' && operation.uncertain)
            Object.assign(operation, { sequence: operation.sequence + 1_000_000 })
          return add.call(this, operation)
        }
      })
    },
  },
  {
    name: 'doubt-told-as-failure',
    violates: ['K4'],
    plan: 'clients',
    description: 'A write that times out in flight is reported as not applied',
    inject: (seams) => {
      seams.replace(OperationSender, 'send', (send) => {
        return function (operation, options) {
          return send.call(this, operation, options).catch((error: unknown) => {
            throw error instanceof OutcomeUnknownError ? new UnavailableError('too late', 'TIMEOUT') : error
          })
        }
      })
    },
  },
  {
    name: 'transaction-half-done',
    violates: ['K6'],
    plan: 'clients',
    description: 'The second write of a transaction is lost',
    inject: (seams) => {
      const last = new WeakMap<Values, { shard: number; revision: number }>()
      seams.replace(Values, 'put', (put) => {
        return function (shard, slot, record) {
          if (record !== null) {
            const before = last.get(this)
            last.set(this, { shard, revision: record.revision })
            if (before?.revision === record.revision && before.shard === shard) return
          }
          return put.call(this, shard, slot, record)
        }
      })
    },
  },
  {
    name: 'unchanged-transaction-forgotten',
    violates: ['K3'],
    plan: 'repeatedTxns',
    description: 'A transaction that changed nothing is not recorded, so a late duplicate is applied',
    inject: (seams) => {
      seams.replace(SessionRecord, 'complete', (complete) => {
        return function (sequence, result, sessionStart, timeMs) {
          if (result.status !== CommandStatus.again) complete.call(this, sequence, result, sessionStart, timeMs)
        }
      })
    },
  },
  {
    name: 'results-not-kept',
    violates: ['K3'],
    plan: 'clients',
    description: 'The results of a transaction are not stored, so a retry succeeds without them',
    inject: (seams) => {
      seams.replace(SessionRecord, 'complete', (complete) => {
        return function (sequence, { status, version, revision }, sessionStart, timeMs) {
          complete.call(this, sequence, { status, version, revision }, sessionStart, timeMs)
        }
      })
    },
  },
  {
    name: 'read-remembered',
    violates: ['K5'],
    plan: 'clients',
    description: 'A replica returns its previous result for every second read of a key',
    inject: (seams) => {
      const remembered = new WeakMap<KvMachine, Map<string, ValueRecord | undefined>>()
      seams.replace(KvMachine, 'read', (read) => {
        return function (key) {
          const known = remembered.get(this) ?? new Map<string, ValueRecord | undefined>()
          remembered.set(this, known)
          const name = Buffer.from(key).toString('latin1')
          if (known.has(name)) {
            const before = known.get(name)
            known.delete(name)
            return before
          }
          const record = read.call(this, key)
          known.set(name, record)
          return record
        }
      })
    },
  },
  {
    name: 'page-not-of-one-moment',
    violates: ['K6'],
    plan: 'scans',
    description: 'Each key of a scan page is read at its own point in time',
    inject: (seams) => {
      seams.replace(KeySpans, 'find', () => () => null)
      seams.replace(StateStore, 'visit', (visit) => {
        return async function (read, visitor) {
          for (let rest = read; ;) {
            let last = ''
            let wantsMore = false
            const isComplete = await visit.call(this, rest, (key, record) => {
              last = key
              wantsMore = visitor(key, record)
              return false
            })
            if (isComplete || !wantsMore) return isComplete
            rest = read.reverse ? { ...read, lt: last } : { ...read, gte: `${last}\0` }
          }
        }
      })
    },
  },
  {
    name: 'event-left-out',
    violates: ['W2', 'W3'],
    plan: 'clients',
    description: 'Only the first write of a transaction enters the watch history',
    inject: (seams) => {
      const last = new WeakMap<WatchHistory, Map<number, number>>()
      seams.replace(WatchHistory, 'record', (record) => {
        return function (shard, key, value, revision) {
          const revisions = last.get(this) ?? new Map<number, number>()
          last.set(this, revisions)
          if (revisions.get(shard) === revision) return
          revisions.set(shard, revision)
          record.call(this, shard, key, value, revision)
        }
      })
    },
  },
  {
    name: 'event-told-twice',
    violates: ['W1'],
    plan: 'clients',
    description: 'A resumed watch repeats its last event',
    inject: (seams) => {
      seams.replace(KvStore, 'watch', (watch) => {
        return function (options) {
          if (options?.cursor === undefined) return watch.call(this, options)
          const { positions, ...rest } = decodeCursor(options.cursor)
          const earlier = new Map([...positions].map(([shard, revision]) => [shard, Math.max(revision - 1, 0)]))
          return watch.call(this, { ...options, cursor: encodeCursor({ ...rest, positions: earlier, skipped: [] }) })
        }
      })
    },
  },
  {
    name: 'snapshot-without-history',
    violates: ['W4'],
    plan: 'snapshots',
    description: 'A snapshot omits the history, so a later leader cannot deliver missed events',
    inject: (seams) => {
      seams.replace(Replica, 'stage', (stage) => {
        return function (records) {
          return stage.call(
            this,
            records.filter(([key]) => key[2] !== RecordType.history),
          )
        }
      })
    },
  },
  {
    name: 'time-of-the-clock',
    violates: ['L4'],
    plan: 'expiry',
    description: 'A leader stamps entries with its own clock instead of continuing the log time (D9.63)',
    inject: (seams) => {
      seams.replace(LogClock, 'read', () => {
        return (_term, machineTimeMs, nowMs) => Math.max(machineTimeMs, Math.floor(nowMs))
      })
    },
  },
  {
    name: 'renewal-not-done',
    violates: ['L4'],
    plan: 'expiry',
    description: 'A renewal is acknowledged, but the lease keeps its old deadline',
    inject: (seams) => {
      seams.replace(ExpiryIndex, 'renew', () => {
        return function (shard, id) {
          return this.lease(shard, id) !== undefined
        }
      })
    },
  },
  {
    name: 'lease-forgets-its-keys',
    violates: ['R14'],
    plan: 'expiry',
    description: 'A lease is stored without its attached keys',
    inject: (seams) => {
      seams.replace(LeaseRecord, 'encode', (encode) => {
        return function (writer) {
          encode.call(new LeaseRecord(this.ttlMs, this.sinceMs), writer)
        }
      })
    },
  },
]
