/**
 * Injected bugs in shard moves, modelled on mistakes in solutions to course labs and in real databases. Each loses
 * data, applies a write twice, or gives a shard two owners.
 */

import { KvMachine } from '../../../src/engine/machine/kv-machine.js'
import { Moves } from '../../../src/engine/machine/moves.js'
import { RecordType } from '../../../src/engine/machine/records/records.js'
import { OwnershipPhase, type ShardOwnership } from '../../../src/engine/machine/records/shard-ownership.js'
import { ShardStates } from '../../../src/engine/machine/shard-states.js'
import { WatchHistory } from '../../../src/engine/machine/watch/history.js'
import { ChangedKeys } from '../../../src/engine/storage/state/state-store.js'
import { CommandStatus } from '../../../src/protocol/entries/command.js'
import { MoveAction, type MovedRecord, readMoveEntry } from '../../../src/protocol/entries/move-entry.js'
import { ClientSession } from '../../../src/shard/client/client-session.js'
import { LeaderMethod } from '../../../src/shard/leader-messages.js'
import { Leaders } from '../../../src/shard/leaders.js'
import type { Seams } from '../seams.js'
import type { NodeMutation } from './mutation.js'

/** Modifies the records of a moving shard as they arrive at the target group. */
export function changedRecords(
  seams: Seams,
  change: (records: readonly MovedRecord[]) => readonly MovedRecord[],
): void {
  seams.replace(Moves, 'apply', (apply) => {
    return function (entry, timeMs) {
      const isPart = entry.action === MoveAction.fill || entry.action === MoveAction.install
      return apply.call(this, isPart ? { ...entry, records: change(entry.records) } : entry, timeMs)
    }
  })
}

const without =
  (type: number) =>
  (records: readonly MovedRecord[]): readonly MovedRecord[] =>
    records.filter(([key]) => key.charCodeAt(0) !== type)

export const moveMutations: readonly NodeMutation[] = [
  {
    name: 'move-without-completion-records',
    violates: ['K3'],
    plan: 'interruptedMoves',
    description: 'A move omits the deduplication records, so a retry is applied again (s9)',
    inject: (seams) => changedRecords(seams, without(RecordType.session)),
  },
  {
    name: 'move-without-leases',
    violates: ['L4'],
    plan: 'moves',
    description: 'A move omits the leases, so their keys never expire',
    inject: (seams) => changedRecords(seams, without(RecordType.lease)),
  },
  {
    name: 'move-without-what-was-written-since',
    violates: ['S3'],
    plan: 'moves',
    description: 'A move omits the writes made during the copy',
    inject: (seams) => {
      seams.replace(ChangedKeys, 'take', () => {
        return () => new Set()
      })
    },
  },
  {
    name: 'source-goes-on-without-asking',
    violates: ['S1'],
    plan: 'lateSteps',
    description: 'A new leader resumes a frozen shard, although the destination may own it (s2)',
    inject: (seams) => {
      seams.replace(Leaders, 'request', (send) => {
        return async function (request) {
          const { method, entry } = request
          const isRefusal =
            method === LeaderMethod.move && entry !== undefined && readMoveEntry(entry).action === MoveAction.refuse
          return isRefusal ? { isLeader: true, isDone: true, version: 0, index: 0, node: '' } : send.call(this, request)
        }
      })
    },
  },
  {
    name: 'refusal-forgotten',
    violates: ['S1'],
    plan: 'lateSteps',
    description: 'A group that has refused a shard still accepts a late install (s8)',
    inject: (seams) => {
      seams.replace(Moves, 'assertDone', () => () => {})
      // Only the first refusal of a move is forgotten, or a shard whose sender is gone would be refused forever.
      const forgotten = new WeakSet<ShardOwnership>()
      seams.replace(ShardStates, 'setOwnership', (setOwnership) => {
        return function (shard, ownership) {
          const before = this.ownershipOf(shard)
          const isRefusal = ownership.phase === OwnershipPhase.refused && before?.phase === OwnershipPhase.arriving
          if (isRefusal && !forgotten.has(before)) forgotten.add(before)
          else setOwnership.call(this, shard, ownership)
        }
      })
    },
  },
  {
    name: 'frozen-shard-is-read',
    violates: ['S1'],
    plan: 'moves',
    description: 'The source serves reads of a frozen shard, which the destination may have changed',
    inject: (seams) => {
      seams.replace(KvMachine, 'ownershipOf', (ownershipOf) => {
        return function (shard) {
          const ownership = ownershipOf.call(this, shard)
          const hasLeft = ownership?.phase === OwnershipPhase.leaving || ownership?.phase === OwnershipPhase.gone
          return hasLeft ? { ...ownership, phase: OwnershipPhase.serving } : ownership
        }
      })
    },
  },
  {
    name: 'shard-time-of-the-group',
    violates: ['L4'],
    plan: 'moves',
    description: 'The deadlines of a moved shard are compared with the log time of the new group',
    inject: (seams) => {
      seams.replace(ShardStates, 'assertTimeIs', () => () => {})
      seams.replace(ShardStates, 'setOwnership', (setOwnership) => {
        return function (shard, ownership) {
          setOwnership.call(this, shard, { ...ownership, offsetMs: 0 })
        }
      })
    },
  },
  {
    name: 'revision-restarts',
    violates: ['R14'],
    plan: 'interruptedMoves',
    description: 'A moved shard restarts its revisions at 1, so tokens and cursors go backwards',
    inject: (seams) => {
      seams.replace(ShardStates, 'assertRevisionReaches', () => () => {})
      seams.replace(ShardStates, 'enter', (enter) => {
        return function (shard, stored) {
          enter.call(this, shard, { ...stored, revision: 0 })
        }
      })
    },
  },
  {
    name: 'history-stays-behind',
    violates: ['W4'],
    plan: 'watchedMoves',
    description: 'A move omits the history, so watches lose undelivered events',
    inject: (seams) => {
      seams.replace(WatchHistory, 'adopt', () => {
        return () => {}
      })
    },
  },
  {
    name: 'old-copy-not-deleted',
    violates: ['S3'],
    plan: 'moves',
    description: 'The old copy of a shard is not purged, and reappears when the shard returns (s10, s13)',
    inject: (seams) => {
      seams.replace(ShardStates, 'setOwnership', (setOwnership) => {
        return function (shard, ownership) {
          const hasLeft = ownership.phase === OwnershipPhase.gone || ownership.phase === OwnershipPhase.refused
          setOwnership.call(this, shard, hasLeft ? { ...ownership, isClean: true } : ownership)
        }
      })
    },
  },
  {
    name: 'moved-request-restarts',
    violates: ['K3'],
    plan: 'interruptedMoves',
    description: 'A client retries at the new group with a new id, although the old one may have applied it (s9)',
    inject: (seams) => {
      seams.replace(ClientSession, 'reassign', (reassign) => {
        return function (write, group) {
          reassign.call(this, write, group)
          this.end(group, write.sequence)
          write.sequence = this.begin(group)
        }
      })
    },
  },
  {
    name: 'frozen-shard-is-written',
    violates: ['S1'],
    plan: 'moves',
    description: 'A write that follows the freeze in the log takes effect, and is lost',
    inject: (seams) => {
      seams.replace(Moves, 'apply', (apply) => {
        return function (entry, timeMs) {
          return entry.action === MoveAction.freeze
            ? { status: CommandStatus.ok, version: entry.epoch, revision: 0 }
            : apply.call(this, entry, timeMs)
        }
      })
    },
  },
]
