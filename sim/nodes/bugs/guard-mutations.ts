/** Injected bugs in what keeps the indexes of views in line with their values: guards, builds and function digests. */
import { pause } from '../../../src/base/waiting.js'
import { Guards } from '../../../src/engine/machine/guards.js'
import { Restoration } from '../../../src/engine/machine/restoration.js'
import { ShardExport } from '../../../src/engine/machine/shard-export.js'
import { RestoreAction } from '../../../src/protocol/entries/restore-entry.js'
import { KvClient } from '../../../src/shard/client/kv-client.js'
import { IndexSet } from '../../../src/view/indexes/index-set.js'
import { digestOf } from '../../../src/view/user-functions.js'
import type { NodeMutation } from './mutation.js'

export const guardMutations: readonly NodeMutation[] = [
  {
    name: 'guards-left-behind',
    violates: ['I3'],
    plan: 'indexesInMoves',
    description: 'A shard moves without the guards that cover it',
    inject: (seams) => seams.replace(ShardExport, 'guards', () => () => []),
  },
  {
    name: 'guards-survive-snapshot',
    violates: ['I3'],
    plan: 'indexesInSnapshots',
    description: 'A replica keeps its cached guards when a snapshot replaces its state',
    inject: (seams) => seams.replace(Guards, 'invalidate', () => () => {}),
  },
  {
    name: 'restore-sets-no-guards',
    violates: ['I2'],
    plan: 'indexesInMoves',
    description: 'A restore loads built indexes, but does not guard their views',
    inject: (seams) => {
      seams.replace(Restoration, 'apply', (apply) => {
        return function (entry, ...rest) {
          return apply.call(this, entry.action === RestoreAction.guard ? { ...entry, entries: [] } : entry, ...rest)
        }
      })
    },
  },
  {
    name: 'guard-lifted-at-any-revision',
    violates: ['I3'],
    plan: 'indexBuilds',
    description: 'A late request lifts the guard of a later build',
    inject: (seams) => {
      seams.replace(Guards, 'lift', (lift) => {
        return function (guard) {
          lift.call(this, { ...guard, revision: Number.POSITIVE_INFINITY })
        }
      })
    },
  },
  {
    name: 'build-scans-before-guard',
    violates: ['I1'],
    plan: 'indexBuilds',
    description: 'A build lists the keys without waiting for its guard',
    inject: (seams) => {
      seams.replace(KvClient, 'changeGuard', (change) => {
        return async function (guard, isSet, wait) {
          if (!isSet) return change.call(this, guard, isSet, wait)
          return void pause(this.context.runtime, 100)
            .then(() => change.call(this, guard, isSet, wait))
            .catch(() => {})
        }
      })
    },
  },
  {
    name: 'commit-steps-pass-guards',
    violates: ['I3'],
    plan: 'indexBuilds',
    description: 'Guards check plain commands, but not the puts of a transaction',
    inject: (seams) => {
      seams.replace(Guards, 'refusal', (refusal) => {
        return function (name, viewLength) {
          return viewLength === undefined ? refusal.call(this, name) : null
        }
      })
    },
  },
  {
    name: 'changed-function-not-noticed',
    violates: ['I4'],
    plan: 'indexReleases',
    description: 'A build takes any function for the one with which the index was built',
    inject: (seams) => {
      seams.replace(IndexSet, 'indexesIn', (indexesIn) => {
        return function (catalog) {
          return indexesIn
            .call(this, catalog)
            .map((index) => ({ ...index, functions: { [digestOf(index.indexKeyOf)]: 'agrees' } }))
        }
      })
    },
  },
  {
    name: 'refused-function-writes',
    violates: ['I2'],
    plan: 'indexReleases',
    description: 'A function that disagrees with the index goes on writing',
    inject: (seams) => {
      seams.replace(IndexSet, 'indexesIn', (indexesIn) => {
        return function (catalog) {
          return indexesIn.call(this, catalog).map((index) => ({ ...index, isRefused: false }))
        }
      })
    },
  },
]
