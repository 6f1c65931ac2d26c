/**
 * Injected bugs ("mutations") in the host, the stores and the state machine, modelled on mistakes that real systems
 * made around a correct consensus core. They test the node simulator, which must catch every one of them within a
 * budget of seeds.
 *
 * Codes in the descriptions refer to rows of docs/internals/hazards.md.
 */

import { keyAfter } from '../../../src/base/bytes.js'
import { CorruptionError } from '../../../src/base/errors.js'
import { Bindings } from '../../../src/cluster/bootstrap/bindings.js'
import { KvMachine } from '../../../src/engine/machine/kv-machine.js'
import { SessionRecord } from '../../../src/engine/machine/records/session-record.js'
import { Replica } from '../../../src/engine/replica.js'
import { KvService } from '../../../src/engine/service/kv-service.js'
import {
  type DatabaseBatch,
  type DatabaseIterator,
  type DatabaseRange,
  readPage,
} from '../../../src/engine/storage/leveldb/database.js'
import { LockRequest, ReadWriteLock } from '../../../src/engine/storage/leveldb/read-write-lock.js'
import { type GroupWork, LogStore } from '../../../src/engine/storage/log/log-store.js'
import { AreaWriter } from '../../../src/engine/storage/state/area-writer.js'
import { setCurrentArea } from '../../../src/engine/storage/state/state-area.js'
import { StateStore } from '../../../src/engine/storage/state/state-store.js'
import { RecordBatch } from '../../../src/engine/storage/state/stored-record.js'
import { RequestKind } from '../../../src/protocol/messages/kv-protocol.js'
import { RaftCore } from '../../../src/raft/core.js'
import type { MessageNow } from '../../../src/raft/types.js'
import { PartsCopy } from '../disk/database-parts.js'
import { SimulatedDatabase } from '../disk/disk.js'
import type { Seams } from '../seams.js'
import { SimulatedProcess } from '../world.js'
import { backupMutations } from './backup-mutations.js'
import { clientMutations } from './client-mutations.js'
import { copyMutations } from './copy-mutations.js'
import { damageMutations } from './damage-mutations.js'
import { guardMutations } from './guard-mutations.js'
import { healthMutations } from './health-mutations.js'
import { identityMutations } from './identity-mutations.js'
import { indexMutations } from './index-mutations.js'
import { jobGroupMutations } from './job-group-mutations.js'
import { linkMutations } from './link-mutations.js'
import { lockMutations } from './lock-mutations.js'
import { logMutations } from './log-mutations.js'
import { migrationMutations } from './migration-mutations.js'
import { mirrorMutations } from './mirror-mutations.js'
import { moveMutations } from './move-mutations.js'
import type { NodeMutation } from './mutation.js'
import { oneStepMutations } from './one-step-mutations.js'
import { placementMutations } from './placement-mutations.js'
import { queueMutations } from './queue-mutations.js'
import { snapshotMutations } from './snapshot-mutations.js'
import { totalsMutations } from './totals-mutations.js'
import { transactionMutations } from './transaction-mutations.js'
import { zoneMutations } from './zone-mutations.js'

/** A new leader parks reads until it has applied its log and counted the downtime, which hides bugs of the read index. */
function admitReadsEarly(seams: Seams): void {
  let isRead = false
  seams.replaceGetter(Replica, 'awaitsDowntime', (_replica, awaitsDowntime) => awaitsDowntime && !isRead)
  seams.replace(KvService, 'serve', (serve) => {
    return function (head, ...rest) {
      isRead = head.kind === RequestKind.read
      try {
        serve.call(this, head, ...rest)
      } finally {
        isRead = false
      }
    }
  })
}

/** Overrides methods of every batch that is created for the log or state database. */
function changedBatches(
  seams: Seams,
  database: 'log' | 'state',
  change: (batch: DatabaseBatch, make: () => DatabaseBatch) => Partial<DatabaseBatch>,
): void {
  seams.replace(SimulatedDatabase, 'batch', (batch) => {
    return function () {
      const original = batch.call(this)
      if (!this.location.endsWith(`/${database}`)) return original
      const wrapped: DatabaseBatch = {
        put: (key, value) => original.put(key, value),
        del: (key) => original.del(key),
        write: (options) => original.write(options),
      }
      return Object.assign(
        wrapped,
        change(original, () => batch.call(this)),
      )
    }
  })
}

/** Modifies the work that the host passes to the log store. */
function changedWorks(seams: Seams, change: (each: GroupWork) => GroupWork): void {
  seams.replace(LogStore, 'write', (write) => {
    return function (works) {
      return write.call(this, works.map(change))
    }
  })
}

/**
 * Keys in the state database consist of the group (2 bytes), state area (1), shard (2), record type (1) and a suffix.
 */
const typeAt = 5
const sessionType = 2
const isSession = (key: Uint8Array): boolean => key[typeAt] === sessionType && !(key[3] === 0xff && key[4] === 0xff)
const isAppliedIndex = (key: Uint8Array): boolean =>
  key.length === 6 && key[3] === 0xff && key[4] === 0xff && key[5] === 0x61

export const nodeMutations: readonly NodeMutation[] = [
  {
    name: 'host-acknowledges-before-sync',
    violates: ['R11'],
    plan: 'crashes',
    description: 'A log write is treated as durable when it starts (D1.4, D1.5)',
    inject: (seams) => {
      seams.replace(Replica, 'assertSendable', () => () => {})
      seams.replace(LogStore, 'write', (write) => {
        return function (works) {
          write.call(this, works).catch(() => {})
          return Promise.resolve()
        }
      })
    },
  },
  {
    name: 'host-releases-messages-early',
    violates: ['R11'],
    plan: 'crashes',
    description: 'Messages that must wait for the disk are sent immediately (D1.2, D1.5)',
    inject: (seams) => {
      seams.replace(RaftCore, 'drain', (drain) => {
        return function () {
          const output = drain.call(this)
          const { id } = this.status()
          // Send only messages for other replicas early. A message to the replica itself cannot go over the network.
          const early = output.sendAfterPersist.filter(({ to }) => to !== id)
          return {
            ...output,
            sendNow: [...output.sendNow, ...(early as unknown as MessageNow[])],
            sendAfterPersist: output.sendAfterPersist.filter(({ to }) => to === id),
          }
        }
      })
    },
  },
  {
    name: 'host-ignores-failed-sync',
    violates: ['R10', 'R11'],
    plan: 'failingDisks',
    description: 'A failed log write is treated as durable (d12, D7)',
    inject: (seams) => {
      seams.replace(Replica, 'assertSendable', () => () => {})
      seams.replace(LogStore, 'write', (write) => {
        return function (works) {
          return write.call(this, works).catch(() => {})
        }
      })
    },
  },
  {
    name: 'log-not-synced',
    violates: ['D3'],
    plan: 'crashes',
    description: 'The log database is written without sync (D1.8)',
    inject: (seams) => changedBatches(seams, 'log', (batch) => ({ write: () => batch.write({ sync: false }) })),
  },
  {
    name: 'hard-state-dropped',
    violates: ['R11'],
    plan: 'crashes',
    description: 'Term and vote are left out of the batch (D1.1)',
    inject: (seams) => {
      seams.replace(Replica, 'assertSendable', () => () => {})
      changedWorks(seams, (each) => (each.work === null ? each : { ...each, work: { ...each.work, hardState: null } }))
    },
  },
  {
    name: 'flush-ahead-of-log',
    violates: ['D10'],
    plan: 'crashes',
    description: 'The state of entries is flushed while their log write is still in flight (D1.7)',
    inject: (seams) => {
      seams.replace(RaftCore, 'status', (status) => {
        return function () {
          const found = status.call(this)
          return { ...found, durableIndex: found.lastIndex }
        }
      })
    },
  },
  {
    name: 'applied-index-behind-data',
    violates: ['D12'],
    plan: 'restarts',
    description: 'The applied index is saved after the data, in a batch of its own (D1.7)',
    inject: (seams) =>
      changedBatches(seams, 'state', (batch, make) => {
        let applied: [Uint8Array, Uint8Array] | null = null
        return {
          put: (key, value) => {
            if (isAppliedIndex(key)) applied = [Buffer.from(key), Buffer.from(value)]
            else batch.put(key, value)
          },
          write: async (options) => {
            await batch.write(options)
            if (applied === null) return
            const later = make()
            later.put(...applied)
            await later.write(options)
          },
        }
      }),
  },
  {
    name: 'applied-index-ahead-of-data',
    violates: ['D12'],
    plan: 'crashes',
    description: 'The applied index is saved before the data, in a batch of its own (D1.7)',
    inject: (seams) =>
      changedBatches(seams, 'state', (batch, make) => {
        let applied: [Uint8Array, Uint8Array] | null = null
        return {
          put: (key, value) => {
            if (isAppliedIndex(key)) applied = [Buffer.from(key), Buffer.from(value)]
            else batch.put(key, value)
          },
          write: async (options) => {
            if (applied !== null) {
              const earlier = make()
              earlier.put(...applied)
              await earlier.write(options)
            }
            await batch.write(options)
          },
        }
      }),
  },
  {
    name: 'completion-records-not-saved',
    violates: ['K3'],
    plan: 'crashes',
    description: 'The deduplication record of a request is not flushed with its effect',
    inject: (seams) =>
      changedBatches(seams, 'state', (batch) => ({
        put: (key, value) => (isSession(key) ? undefined : batch.put(key, value)),
      })),
  },
  {
    name: 'completion-records-not-read',
    violates: ['K3'],
    plan: 'clients',
    description: 'A repeated request is carried out again',
    inject: (seams) => {
      seams.replace(SessionRecord, 'assertNew', () => () => {})
      seams.replace(SessionRecord, 'find', () => {
        return () => undefined
      })
    },
  },
  {
    name: 'replay-skips-an-entry',
    violates: ['D12'],
    plan: 'crashes',
    description: 'After a restart the replay begins one entry too late (D1.7)',
    inject: (seams) => {
      // Only an entry that exists is skipped, or the node would refuse a state that is ahead of its log.
      let lastIndex = 0
      seams.replace(LogStore, 'load', (load) => {
        return async function (group) {
          const loaded = await load.call(this, group)
          lastIndex = loaded?.lastIndex ?? 0
          return loaded
        }
      })
      // A state's origin is read right after its log was loaded.
      seams.replace(StateStore, 'origin', (origin) => {
        return function () {
          if (this.appliedIndex < lastIndex) this.advance(this.appliedIndex + 1)
          lastIndex = 0
          return origin.call(this)
        }
      })
    },
  },
  {
    name: 'read-without-index',
    violates: ['K1'],
    plan: 'reads',
    description: 'A leader serves reads from its own state without contacting a quorum (D4.33, D4.34)',
    inject: (seams) => {
      seams.replace(Replica, 'awaitReadable', () => {
        return (reply) => reply(null)
      })
    },
  },
  {
    name: 'early-answer-not-checked',
    violates: ['K1'],
    plan: 'reads',
    description: 'A leader returns a value that it read before its state reached the read index (D4.33)',
    inject: (seams) => {
      admitReadsEarly(seams)
      seams.replace(Replica, 'awaitReadable', (awaitReadable) => {
        return function (reply, ...rest) {
          awaitReadable.call(this, (refusal) => reply(refusal, 0), ...rest)
        }
      })
    },
  },
  {
    name: 'read-not-awaited',
    violates: ['R15', 'K1'],
    plan: 'reads',
    description: 'A read is served when its index is confirmed, before the state has reached it (D4.33)',
    inject: (seams) => {
      admitReadsEarly(seams)
      seams.replace(Replica, 'settle', (settle) => {
        return function (output) {
          settle.call(this, { ...output, reads: output.reads.map(({ id }) => ({ id, index: 0 })) })
        }
      })
    },
  },
  {
    name: 'applies-before-commit',
    violates: ['R10'],
    plan: 'crashes',
    description: 'Entries are applied when they are in the log (D2.13)',
    inject: (seams) => seams.replaceGetter(RaftCore, 'commitIndex', (core) => core.lastIndex),
  },
  {
    name: 'apply-not-deterministic',
    violates: ['R14'],
    plan: 'crashes',
    description: 'The revision of a shard is kept only in memory, and is reset by each restart (D9.63)',
    inject: (seams) => {
      seams.replace(KvMachine, 'saveShards', () => {
        return () => {}
      })
    },
  },
  {
    name: 'snapshot-not-of-one-moment',
    violates: ['R13'],
    plan: 'snapshots',
    description: 'A snapshot is read from the live database instead of one point in time',
    inject: (seams) => {
      seams.replace(SimulatedDatabase, 'copy', (copy) => {
        return async function (location, hold) {
          const original = await copy.call(this, location, hold)
          const iterate = (range: DatabaseRange): DatabaseIterator => {
            let { gte } = range
            return {
              nextv: async (count) => {
                const page = await hold(() => readPage(this, { ...range, gte }, count))
                if (page.length > 0) gte = keyAfter(page[page.length - 1]![0])
                // Keep the checkpoint's applied index, because the receiver verifies it.
                return page.map(([key, value]) => [key, isAppliedIndex(key) ? original.getSync(key)! : value])
              },
              close: async () => {},
            }
          }
          return { ...original, iterate }
        }
      })
    },
  },
  {
    name: 'snapshot-ends-early',
    violates: ['R18'],
    plan: 'snapshots',
    description: 'A short snapshot page is treated as the last one, so the receiver rejects every snapshot',
    inject: (seams) => {
      seams.replace(Replica, 'capture', (capture) => {
        return function (copy) {
          const original = capture.call(this, copy)
          if (original === undefined) return undefined
          const read: typeof original.read = async (after, maxBytes) => {
            const page = await original.read(after, maxBytes)
            return { ...page, isLast: page.isLast || page.records.length < 256 }
          }
          return { ...original, read }
        }
      })
    },
  },
  {
    name: 'copy-lacks-newest-table',
    violates: ['C5'],
    plan: 'checkpoints',
    description: 'The checkpoint for a snapshot lacks the newest table',
    inject: (seams) => {
      seams.replace(PartsCopy, 'listFiles', (listFiles) => {
        return async function () {
          const { tables, logs } = await listFiles.call(this)
          return { tables: tables.slice(0, -1), logs }
        }
      })
    },
  },
  {
    name: 'copy-misses-log-file',
    violates: ['C5'],
    plan: 'checkpoints',
    description: 'A checkpoint has the active log file, but not the full one that is about to become a table',
    inject: (seams) => {
      seams.replace(PartsCopy, 'listFiles', (listFiles) => {
        return async function () {
          const { tables, logs } = await listFiles.call(this)
          return { tables, logs: logs.slice(-1) }
        }
      })
    },
  },
  {
    name: 'copy-keeps-stale-tables',
    violates: ['C5'],
    plan: 'checkpoints',
    description: 'A checkpoint keeps tables that compactions replaced before it was complete',
    inject: (seams) => {
      seams.replace(PartsCopy, 'listFiles', (listFiles) => {
        return async function () {
          const earlier = this.listed.tables
          const found = await listFiles.call(this)
          this.listed = { tables: [...earlier, ...found.tables], logs: found.logs }
          return found
        }
      })
    },
  },
  {
    name: 'reads-while-writing',
    violates: ['D4'],
    plan: 'scans',
    description: 'Reads and writes of a LevelDB overlap',
    inject: (seams) => {
      seams.replace(ReadWriteLock, 'acquire', () => {
        return (side) => {
          const request = new LockRequest(side, () => {})
          request.grant()
          return request
        }
      })
    },
  },
  {
    name: 'snapshot-without-completions',
    violates: ['K3'],
    plan: 'snapshotsOfPuts',
    description: 'A snapshot omits the deduplication records',
    inject: (seams) => {
      seams.replace(Replica, 'stage', (stage) => {
        return function (records) {
          return stage.call(
            this,
            records.filter(([key]) => key[2] !== sessionType || (key[0] === 0xff && key[1] === 0xff)),
          )
        }
      })
    },
  },
  {
    name: 'half-installed-state-visible',
    violates: ['R13'],
    plan: 'interruptedSnapshots',
    description: 'The state is switched when the staging of a snapshot starts, not when it ends (D6.52)',
    inject: (seams) => {
      // The snapshots of a simulation are smaller than one batch.
      seams.replace(AreaWriter, 'add', (add) => {
        return async function (records) {
          await add.call(this, records)
          await this.finish()
        }
      })
      changedBatches(seams, 'state', (batch) => ({
        put: (key, value) => {
          // A group's pointer names its current state area. Staged records are in the other area.
          if (key.length > 3 && key[2] !== 0xff)
            setCurrentArea(new RecordBatch(batch), key[0]! * 256 + key[1]!, key[2]!)
          batch.put(key, value)
        },
      }))
    },
  },
  {
    name: 'log-not-reset-after-install',
    violates: ['R11'],
    plan: 'snapshots',
    description: 'The log stays as it was when a snapshot is installed (D2.20, D6.47)',
    inject: (seams) =>
      changedWorks(seams, (each) => (each.work === null ? each : { ...each, work: { ...each.work, reset: null } })),
  },
  {
    name: 'log-compacted-beyond-flush',
    violates: ['D11'],
    plan: 'crashes',
    description: 'The log is compacted to the applied index instead of the flushed index',
    inject: (seams) => {
      seams.replace(StateStore, 'assertFlushed', () => () => {})
      seams.replaceGetter(StateStore, 'flushedIndex', (store) => store.appliedIndex)
    },
  },
  {
    name: 'state-not-synced',
    violates: ['D11'],
    plan: 'crashes',
    description: 'The log is compacted although the state was written without sync (D1.10)',
    inject: (seams) => changedBatches(seams, 'state', (batch) => ({ write: () => batch.write({ sync: false }) })),
  },
  {
    name: 'wiped-founder-votes',
    violates: ['R20'],
    plan: 'lostDisks',
    description: 'An initial member that lost its directory returns with its old identity (p5, D5.45)',
    inject: (seams) => {
      seams.replace(Bindings, 'handleFound', (handleFound) => {
        return async function (from, request) {
          const response = await handleFound.call(this, from, request)
          // Respond "bound", as if no earlier directory id had been recorded for the node.
          return response.length === 1 ? response : Uint8Array.of(0)
        }
      })
    },
  },
  {
    name: 'damaged-log-begun-anew',
    violates: ['R20'],
    plan: 'damagedUnflushedLogs',
    description: 'A corrupt log is replaced by an empty one with the same incarnation (d5, D6)',
    inject: (seams) => {
      seams.replace(LogStore, 'load', (load) => {
        return async function (group) {
          try {
            return await load.call(this, group)
          } catch (error) {
            if (!(error instanceof CorruptionError)) throw error
            await this.remove(group)
            return undefined
          }
        }
      })
    },
  },
  {
    name: 'old-life-believed',
    violates: ['R20'],
    plan: 'lostDisks',
    description: 'A recreated replica reuses the incarnation of its predecessor (m6, D5.45)',
    inject: (seams) => {
      seams.replace(SimulatedProcess, 'randomBytes', (randomBytes) => {
        // Incarnation ids are the only four-byte random values that the engine generates.
        return function (length) {
          return length === 4 ? Uint8Array.of(0, 0, 0, 7) : randomBytes.call(this, length)
        }
      })
    },
  },
  ...clientMutations,
  ...mirrorMutations,
  ...backupMutations,
  ...snapshotMutations,
  ...linkMutations,
  ...lockMutations,
  ...logMutations,
  ...moveMutations,
  ...placementMutations,
  ...zoneMutations,
  ...indexMutations,
  ...guardMutations,
  ...totalsMutations,
  ...migrationMutations,
  ...damageMutations,
  ...transactionMutations,
  ...oneStepMutations,
  ...queueMutations,
  ...jobGroupMutations,
  ...copyMutations,
  ...healthMutations,
  ...identityMutations,
]
