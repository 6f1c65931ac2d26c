/**
 * Injected bugs in the Raft log's segment files and in their migration.
 *
 * Codes in the descriptions refer to rows of docs/internals/hazards.md.
 */
import { crc32 } from 'node:zlib'
import { GroupLog } from '../../../src/engine/storage/log/group-log.js'
import { blockBytes, type LogFile, type LogFiles } from '../../../src/engine/storage/log/log-files.js'
import { LogScan } from '../../../src/engine/storage/log/log-scan.js'
import { type GroupWork, LogStore } from '../../../src/engine/storage/log/log-store.js'
import { LogTable } from '../../../src/engine/storage/log/log-table.js'
import { Segment, SegmentPool } from '../../../src/engine/storage/log/segment-pool.js'
import { SimulatedFiles } from '../disk/simulated-files.js'
import type { Seams } from '../seams.js'
import type { NodeMutation } from './mutation.js'

/** Overrides methods of the log's directory. */
function changedFiles(seams: Seams, change: (files: LogFiles) => Partial<LogFiles>): void {
  seams.replace(SimulatedFiles, 'open', (open) => {
    return function (process) {
      const files = open.call(this, process)
      return { ...files, ...change(files) }
    }
  })
}

/** Overrides methods of every segment file. */
function changedFile(seams: Seams, change: (file: LogFile) => Partial<LogFile>): void {
  changedFiles(seams, (files) => ({
    open: async (id) => {
      const file = await files.open(id)
      return { ...file, ...change(file) }
    },
  }))
}

/** Only a migration writes work that has neither a sequence number nor a reset. */
function isMigration(works: readonly GroupWork[]): boolean {
  return works.some(({ work }) => work?.sequence === 0 && work.reset === null)
}

export const logMutations: readonly NodeMutation[] = [
  {
    name: 'frame-acknowledged-early',
    violates: ['R11'],
    plan: 'crashes',
    description: 'A frame is treated as durable when its write starts (D1.4, D1.8)',
    inject: (seams) => {
      changedFiles(seams, (files) => {
        let inFlight = Promise.resolve()
        return {
          open: async (id) => {
            const file = await files.open(id)
            const write: LogFile['write'] = async (bytes, position) => {
              await inFlight
              inFlight = file.write(bytes, position).catch(() => {})
            }
            return { ...file, write }
          },
        }
      })
    },
  },
  {
    name: 'cached-frame-believed',
    violates: ['D1'],
    plan: 'restarts',
    description: 'A frame that a killed process left in the cache is relied on without a sync (D1.4)',
    inject: (seams) => {
      changedFile(seams, () => ({ sync: async () => {} }))
      seams.replace(LogScan, 'unanchoredFrame', () => () => null)
    },
  },
  {
    name: 'segment-name-not-synced',
    violates: ['D3'],
    plan: 'crashes',
    description: 'A new segment file is used before its directory is synced (d10)',
    inject: (seams) => changedFiles(seams, () => ({ sync: async () => {} })),
  },
  {
    name: 'old-frames-accepted',
    violates: ['D1'],
    plan: 'segments',
    description: 'Frames from the previous use of a file pass as frames of the new segment (d8)',
    inject: (seams) => {
      seams.replace(LogScan, 'add', (add) => {
        return function (segment, file) {
          // Give every header the segment number of the first one, as if the scan did not compare them.
          const bytes = Buffer.from(file)
          for (let at = blockBytes; at + blockBytes <= bytes.length; at += blockBytes) {
            if (bytes.compare(bytes, 0, 8, at, at + 8) !== 0) continue
            bytes.copy(bytes, at + 8, 8, 16)
            bytes.writeUInt32BE(crc32(bytes.subarray(at, at + 32)), at + 32)
          }
          add.call(this, segment, bytes)
        }
      })
    },
  },
  {
    name: 'needed-segment-freed',
    violates: ['C6'],
    plan: 'segments',
    description: 'A segment is reused while a group still needs its entries (D8.61)',
    inject: (seams) => {
      seams.replace(SegmentPool, 'assertUnused', () => () => {})
      seams.replaceGetter(Segment, 'isNeeded', (segment, isNeeded) => isNeeded && segment.liveBytes > 100)
    },
  },
  {
    name: 'copied-record-misplaced',
    violates: ['C6'],
    plan: 'segments',
    description: 'A record that was copied forward is looked for at its old offset (d7)',
    inject: (seams) => {
      seams.replace(LogTable, 'move', (move) => {
        return function (record, segment) {
          move.call(this, record, segment, record.offset)
        }
      })
    },
  },
  {
    name: 'vote-not-carried-forward',
    violates: ['D1'],
    plan: 'segments',
    description: 'A new segment starts without the votes (D1.1)',
    inject: (seams) => {
      let isWriting = false
      seams.replace(GroupLog, 'write', (write) => {
        return function (frame, work) {
          isWriting = true
          write.call(this, frame, work)
          isWriting = false
        }
      })
      seams.replace(GroupLog, 'state', (state) => {
        return function () {
          const found = state.call(this)
          return isWriting ? found : { ...found, hardState: { ...found.hardState, vote: null } }
        }
      })
    },
  },
  {
    name: 'truncated-tail-reappears',
    violates: ['D1'],
    plan: 'truncation',
    description: 'Entries that replace others continue the same run, so the replaced ones are loaded (D2.12)',
    inject: (seams) => {
      seams.replace(GroupLog, 'assertNewRun', () => () => {})
      seams.replace(GroupLog, 'write', (write) => {
        return function (frame, work) {
          const run = this.state().runs.at(-1)
          const truncates = (work.work?.entries[0]?.index ?? Number.POSITIVE_INFINITY) <= this.lastIndex
          // The frame is changed in place, because the oracle recognizes it by its identity.
          const { id } = frame
          if (truncates && run !== undefined) Object.assign(frame, { id: run.id })
          write.call(this, frame, work)
          Object.assign(frame, { id })
        }
      })
    },
  },
  {
    name: 'log-damage-ignored',
    violates: ['D2'],
    plan: 'damagedLogs',
    description: 'Corruption in the newest segment is skipped like a torn write (d6, D6)',
    inject: (seams) => seams.replace(LogScan, 'lose', () => () => {}),
  },
  {
    name: 'migration-commits-early',
    violates: ['D1'],
    plan: 'migrations',
    description: 'The migration of the log is committed before its segments are durable (D1.4)',
    inject: (seams) => {
      const migrating = new WeakSet<LogStore>()
      seams.replace(LogStore, 'write', (write) => {
        return function (works) {
          if (!isMigration(works)) return write.call(this, works)
          migrating.add(this)
          write.call(this, works).catch(() => {})
          return Promise.resolve()
        }
      })
      seams.replace(LogStore, 'close', (close) => {
        return function () {
          const closed = close.call(this)
          if (!migrating.has(this)) return closed
          closed.catch(() => {})
          return Promise.resolve()
        }
      })
    },
  },
  {
    name: 'migration-forgets-the-vote',
    violates: ['D1'],
    plan: 'migrations',
    description: 'The migration of the log keeps the term but not the vote (D1.1)',
    inject: (seams) => {
      const withoutVote = ({ group, work }: GroupWork): GroupWork => ({
        group,
        work: { ...work!, hardState: work!.hardState && { ...work!.hardState, vote: null } },
      })
      seams.replace(LogStore, 'write', (write) => {
        return function (works) {
          return write.call(this, isMigration(works) ? works.map(withoutVote) : works)
        }
      })
    },
  },
]
