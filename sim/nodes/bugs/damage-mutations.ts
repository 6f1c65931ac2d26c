/** Injected bugs in the detection and the repair of corrupt states. */
import { toLatin1 } from '../../../src/base/bytes.js'
import { Reader } from '../../../src/base/codec.js'
import { CheckMethod, decodeView, readVerdict, writeVerdict } from '../../../src/cluster/check/messages.js'
import { DigestJob } from '../../../src/engine/corruption/digest-job.js'
import { DigestStep } from '../../../src/engine/corruption/digest-messages.js'
import { Repairs } from '../../../src/engine/corruption/repairs.js'
import { RecordType } from '../../../src/engine/machine/records/records.js'
import { Replica } from '../../../src/engine/replica.js'
import type { DatabaseBatch, DatabaseReader } from '../../../src/engine/storage/leveldb/database.js'
import { StateStore } from '../../../src/engine/storage/state/state-store.js'
import { checksumBytes, RecordBatch } from '../../../src/engine/storage/state/stored-record.js'
import { Messenger } from '../../../src/transport/rpc/messenger.js'
import { SimulatedDatabase } from '../disk/disk.js'
import type { NodeMutation } from './mutation.js'

/** Gives a stored record a matching checksum, which has the same effect as not verifying it. */
function accepted(key: Uint8Array, stored: Uint8Array): Uint8Array {
  let result = stored
  const put: DatabaseBatch['put'] = (_key, value) => {
    result = Buffer.from(value)
  }
  new RecordBatch({ put } as DatabaseBatch).put(toLatin1(key), stored.subarray(0, -checksumBytes))
  return result
}

function unverified(copy: DatabaseReader): DatabaseReader {
  return {
    getSync: (key) => {
      const stored = copy.getSync(key)
      return stored && accepted(key, stored)
    },
    iterate: (range) => {
      const iterator = copy.iterate(range)
      return {
        nextv: async (count) =>
          (await iterator.nextv(count)).map(([key, value]) => [key, value && accepted(key, value)]),
        close: () => iterator.close(),
      }
    },
  }
}

/** Changes the type in a record's key, if it is `from`. */
function withType(key: string, from: number, to: number): string {
  return key.charCodeAt(2) === from ? key.slice(0, 2) + String.fromCharCode(to) + key.slice(3) : key
}

export const damageMutations: readonly NodeMutation[] = [
  {
    name: 'checksum-not-verified',
    violates: ['K5'],
    plan: 'flips',
    description: 'A record is read by its key without verifying its checksum, so a flipped value is served',
    inject: (seams) => {
      seams.replace(SimulatedDatabase, 'getSync', (getSync) => {
        return function (key) {
          const stored = getSync.call(this, key)
          return stored && key.length > 1 && this.location.endsWith('/state') ? accepted(key, stored) : stored
        }
      })
    },
  },
  {
    name: 'corrupt-record-in-snapshot',
    violates: ['C1'],
    plan: 'flippedSnapshots',
    description: 'The sender of a snapshot does not verify records, and the receiver gives them valid checksums',
    inject: (seams) => {
      seams.replace(Replica, 'capture', (capture) => {
        return function (copy) {
          return capture.call(this, unverified(copy))
        }
      })
    },
  },
  {
    name: 'mark-lost-at-restart',
    violates: ['C3'],
    plan: 'flips',
    description: 'A replica that was marked as corrupt serves again after a restart',
    inject: (seams) => seams.replace(Repairs, 'loadMark', () => async () => {}),
  },
  {
    name: 'digest-covers-history',
    violates: ['C1'],
    plan: 'comparisons',
    description: 'The digest covers history blocks, whose boundaries depend on when a replica flushed',
    inject: (seams) => {
      seams.replace(StateStore, 'visit', (visit) => {
        return function (read, visitor) {
          // Only a digest reads to the end of the state.
          if (read.lt !== '\xff\xff\xff') return visit.call(this, read, visitor)
          // Present each block as a record of the next type, which the digest covers. The plan has no leases, so the
          // keys stay in order.
          const gte = withType(read.gte, RecordType.lease, RecordType.history)
          return visit.call(this, { ...read, gte }, (key, record) =>
            visitor(withType(key, RecordType.history, RecordType.lease), record),
          )
        }
      })
    },
  },
  {
    name: 'digest-at-own-index',
    violates: ['C1'],
    plan: 'comparisons',
    description: 'Each replica computes its digest at the index of its own checkpoint',
    inject: (seams) => {
      const indexes = new WeakMap<DigestJob, number>()
      seams.replace(DigestJob, 'respond', (respond) => {
        return async function (request) {
          const index = request.step === DigestStep.compute ? indexes.get(this)! : request.index
          const response = await respond.call(this, { ...request, index })
          if (response.outcome === 'ready') indexes.set(this, response.index)
          return response
        }
      })
    },
  },
  {
    name: 'sound-replica-rebuilt',
    violates: ['C1'],
    plan: 'alterations',
    description: 'A check rebuilds a replica of the majority instead of the divergent one',
    inject: (seams) => {
      const loadIds = new Map<string, string>()
      seams.replace(Messenger, 'request', (request) => {
        return async function (to, method, payload, options) {
          if (method === CheckMethod.repair) {
            const verdict = readVerdict(new Reader(payload))
            const [odd = '', ...others] = verdict.agreeing
            const loadId = loadIds.get(`${odd} ${verdict.group}`) ?? ''
            const inverted = writeVerdict({ ...verdict, odd, loadId, agreeing: [verdict.odd, ...others] })
            return request.call(this, to, method, inverted.finish(), options)
          }
          const response = await request.call(this, to, method, payload, options)
          const view = method === CheckMethod.view ? decodeView(response) : null
          if (view !== null) loadIds.set(`${view.member} ${new Reader(payload).varint()}`, view.loadId)
          return response
        }
      })
    },
  },
  {
    name: 'odd-replica-kept',
    violates: ['C4'],
    plan: 'alterations',
    description: 'A replica ignores the order to discard its state',
    inject: (seams) => seams.replace(Repairs, 'declareDivergent', () => async () => true),
  },
]
