import { Barriers } from '../../../src/engine/machine/barriers.js'
import { ReplayedState } from '../../../src/engine/replayed-state.js'
import { Replica } from '../../../src/engine/replica.js'
import {
  BarrierAction,
  encodeBarrierEntry,
  isBarrierEntry,
  readBarrierEntry,
} from '../../../src/protocol/entries/barrier-entry.js'
import { CommandStatus } from '../../../src/protocol/entries/command.js'
import { EntryKind } from '../../../src/raft/types.js'
import { Leaders } from '../../../src/shard/leaders.js'
import type { NodeMutation } from './mutation.js'

const isBegin = (entry: Uint8Array | undefined): entry is Uint8Array =>
  entry !== undefined && isBarrierEntry(entry) && readBarrierEntry(entry).action === BarrierAction.begin

export const backupMutations: readonly NodeMutation[] = [
  {
    name: 'cut-holds-no-answers',
    violates: ['B2'],
    plan: 'backups',
    description: 'Responses are sent before the other groups have their barriers',
    inject: (seams) => {
      seams.replace(Barriers, 'hold', () => {
        return (respond) => respond(false)
      })
    },
  },
  {
    name: 'cut-held-by-one-leader-alone',
    violates: ['B2'],
    plan: 'backups',
    description: 'Only the leader that opened a barrier holds responses, and its successor does not',
    inject: (seams) => {
      const begunHere = new WeakSet<Barriers>()
      seams.replace(Replica, 'propose', (propose) => {
        return function (data, reply) {
          if (isBegin(data)) begunHere.add(this.machine.barriers)
          return propose.call(this, data, reply)
        }
      })
      seams.replace(Barriers, 'hold', (hold) => {
        return function (respond) {
          return begunHere.has(this) ? hold.call(this, respond) : respond(false)
        }
      })
    },
  },
  {
    name: 'cut-ended-one-by-one',
    violates: ['B2'],
    plan: 'backups',
    description: 'A group ends its barrier without waiting for the other groups to open theirs',
    inject: (seams) => {
      seams.replace(Leaders, 'request', (send) => {
        return async function (request) {
          const done = await send.call(this, request)
          if (isBegin(request.entry)) {
            const { id } = readBarrierEntry(request.entry)
            await send.call(this, { ...request, entry: encodeBarrierEntry(BarrierAction.end, id) })
          }
          return done
        }
      })
    },
  },
  {
    name: 'cut-abandoned-and-counted',
    violates: ['B2'],
    plan: 'backups',
    description: 'An abandoned barrier counts as if it had stayed open until all groups had theirs',
    inject: (seams) => {
      seams.replace(Barriers, 'apply', (apply) => {
        return function (entry, index, timeMs) {
          const result = apply.call(this, entry, index, timeMs)
          return entry.action === BarrierAction.end ? { ...result, status: CommandStatus.ok } : result
        }
      })
    },
  },
  {
    name: 'backup-without-log',
    violates: ['B1'],
    plan: 'backups',
    description: 'A backup has the checkpoint of a group, but not the log from there to the barrier',
    inject: (seams) => {
      seams.replace(ReplayedState, 'apply', (apply) => {
        return function (entry) {
          return apply.call(this, { ...entry, kind: EntryKind.noop })
        }
      })
    },
  },
]
