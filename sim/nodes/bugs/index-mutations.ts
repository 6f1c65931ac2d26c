/** Injected bugs in what is derived from a group's values: the index by shard, the shards' sizes and the key spans. */
import { KeySpans } from '../../../src/engine/machine/key-spans.js'
import { Values } from '../../../src/engine/machine/values.js'
import { AreaWriter } from '../../../src/engine/storage/state/area-writer.js'
import { indexEntry } from '../../../src/engine/storage/state/state-layout.js'
import { StateStore } from '../../../src/engine/storage/state/state-store.js'
import type { RecordBatch } from '../../../src/engine/storage/state/stored-record.js'
import type { NodeMutation } from './mutation.js'

export const indexMutations: readonly NodeMutation[] = [
  {
    name: 'index-entry-not-written',
    violates: ['C5'],
    plan: 'snapshots',
    description: 'A new key gets no index entry, so moves, snapshots and backups omit it',
    inject: (seams) => seams.replace(StateStore, 'create', () => () => {}),
  },
  {
    name: 'index-entry-not-deleted',
    violates: ['C5'],
    plan: 'snapshots',
    description: 'The index entry of a deleted key remains',
    inject: (seams) => {
      seams.replace(Values, 'index', (index) => {
        return function (shard, key, exists) {
          if (exists) index.call(this, shard, key, exists)
          else this.spans.update(key, false)
        }
      })
    },
  },
  {
    name: 'snapshot-without-index',
    violates: ['C5'],
    plan: 'snapshots',
    description: 'The receiver of a snapshot stores the values, but does not derive their index entries',
    inject: (seams) => {
      seams.replace(AreaWriter, 'addValue', (addValue) => {
        return function (batch, key, value) {
          const put: RecordBatch['put'] = (name, record) => {
            if (record !== indexEntry) batch.put(name, record)
          }
          addValue.call(this, { put } as RecordBatch, key, value)
        }
      })
    },
  },
  {
    name: 'overwrite-not-tracked',
    violates: ['S3'],
    plan: 'moves',
    description: 'An overwrite changes no index entry, so a move does not send the new value',
    inject: (seams) => seams.replaceGetter(StateStore, 'isTracking', () => false),
  },
  {
    name: 'sizes-not-saved',
    violates: ['R14'],
    plan: 'crashes',
    description: "A flush omits the shards' sizes, so they are wrong after a restart",
    inject: (seams) => seams.replace(Values, 'save', () => () => {}),
  },
  {
    name: 'size-survives-purge',
    violates: ['R14'],
    plan: 'moves',
    description: 'A purged shard keeps its size',
    inject: (seams) => seams.replace(Values, 'purged', () => () => {}),
  },
  {
    name: 'span-misses-new-key',
    violates: ['K6'],
    plan: 'scans',
    description: 'A key that is created inside a known span is not added to it, so scans skip the key',
    inject: (seams) => {
      seams.replace(KeySpans, 'update', (update) => {
        return function (key, exists) {
          if (!exists) update.call(this, key, exists)
        }
      })
    },
  },
]
