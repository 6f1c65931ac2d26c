/** Injected bugs in the refusal of clones and of accidental second clusters. */
import { CloneGuard } from '../../../src/cluster/identity/clone-guard.js'
import { CloneWitness, Finding } from '../../../src/cluster/identity/clone-witness.js'
import { SecondClusterGuard } from '../../../src/cluster/identity/second-cluster.js'
import { DataDirectory } from '../../../src/engine/directory/data-directory.js'
import { Messenger } from '../../../src/transport/rpc/messenger.js'
import type { NodeMutation } from './mutation.js'

export const identityMutations: readonly NodeMutation[] = [
  {
    name: 'clone-seeks-no-original',
    violates: ['N1'],
    plan: 'clones',
    description: 'A node that starts with data takes part at once, and asks nobody for its original',
    inject: (seams) => {
      seams.replace(Messenger, 'hold', () => () => {})
      seams.replace(CloneGuard, 'start', () => {
        return async function () {
          this.close()
        }
      })
    },
  },
  {
    name: 'clone-is-not-held',
    violates: ['N1'],
    plan: 'clones',
    description: 'A node takes part in its groups while it is still looking for its original',
    inject: (seams) => seams.replace(Messenger, 'hold', () => () => {}),
  },
  {
    name: 'clone-advertises-its-address',
    violates: ['N1'],
    plan: 'clones',
    description: 'A held node sends no Raft messages, but tells its peers to send theirs to its address',
    inject: (seams) => seams.replaceGetter(Messenger, 'isHeld', () => false),
  },
  {
    name: 'witness-probes-nothing',
    violates: ['N1'],
    plan: 'clones',
    description: 'Only the clone itself looks for its original, which it may be unable to reach',
    inject: (seams) =>
      seams.replace(CloneWitness, 'findOriginal', () => async () => ({ finding: Finding.absent, address: '' })),
  },
  {
    name: 'paused-original-counts-as-dead',
    violates: ['N1'],
    plan: 'clones',
    description: 'A clone takes over as soon as one probe of its original has timed out',
    inject: (seams) => seams.replaceGetter(CloneGuard, 'silenceMs', () => 0),
  },
  {
    name: 'moved-node-waits-for-ever',
    violates: ['N3'],
    plan: 'movedAndEmptiedNodes',
    description: 'A node that has moved stays held for as long as its former address is silent',
    inject: (seams) => seams.replaceGetter(CloneGuard, 'silenceMs', () => Number.POSITIVE_INFINITY),
  },
  {
    name: 'second-cluster-ignores-callers',
    violates: ['N4'],
    plan: 'movedAndEmptiedNodes',
    description: 'A node that has bootstrapped alone only refuses the members of its real cluster',
    inject: (seams) => seams.replace(SecondClusterGuard, 'onStranger', () => () => {}),
  },
  {
    name: 'second-cluster-is-forgotten',
    violates: ['N4'],
    plan: 'movedAndEmptiedNodes',
    description: 'An accidental second cluster stops, but serves again after a restart',
    inject: (seams) =>
      seams.replace(DataDirectory, 'storeLoneStart', (store) => {
        return async function (start) {
          if (start?.earlier === undefined) await store.call(this, start)
        }
      }),
  },
]
