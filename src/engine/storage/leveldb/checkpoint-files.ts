/**
 * The algorithm that copies an open database, independent of the file system. A database consists of tables, which
 * never change, and log files, which only grow from one write to the next. Compactions replace both with new tables,
 * even while nothing is being written.
 *
 * Invariants:
 * 1. The checkpoint contains every file that the database consisted of at one point in time while writes were paused.
 * 2. Most files are copied before that pause, while writes continue.
 */
import { UnavailableError } from '../../../base/errors.js'

/** A database and its checkpoint on one disk. Files are identified by number, and numbers are never reused. */
export interface CheckpointDisk {
  /** Lists the files that the database currently consists of. */
  listFiles(): Promise<{ readonly tables: Iterable<number>; readonly logs: Iterable<number> }>
  /** Adds a table to the checkpoint. Resolves to false if the table no longer exists. */
  linkTable(table: number): Promise<boolean>
  /**
   * Copies the new bytes of a log file to the checkpoint, up to the size that it has between two writes, because a write
   * that fails is cut off again (native/patches/09-full-disk-records.patch). Resolves to false if the file no longer
   * exists.
   */
  copyLog(log: number, betweenWrites: PauseWrites): Promise<boolean>
  /** Turns the files that `listFiles` last returned into a database. */
  finish(): Promise<void>
}

/** Runs a function while writes to the database are paused. Compactions continue. */
export type PauseWrites = <Result>(run: () => Promise<Result>) => Promise<Result>

/** Once a round finds at most this many new tables, the remaining work is done with writes paused. */
const maxTablesWhilePaused = 4
const maxRounds = 20

export async function copyDatabaseFiles(disk: CheckpointDisk, pauseWrites: PauseWrites): Promise<void> {
  const linked = new Set<number>()
  /**
   * Copies the files that are new. If a compaction deletes a file after `listFiles` returned it, other files have
   * replaced it, and the round is incomplete.
   */
  const copyNew = async (betweenWrites: PauseWrites) => {
    const { tables, logs } = await disk.listFiles()
    const linkedBefore = linked.size
    let isComplete = true
    for (const table of tables) {
      if (linked.has(table)) continue
      if (await disk.linkTable(table)) linked.add(table)
      else isComplete = false
    }
    for (const log of logs) if (!(await disk.copyLog(log, betweenWrites))) isComplete = false
    return { isComplete, newTables: linked.size - linkedBefore }
  }
  for (let round = 0; round < maxRounds; round++)
    if ((await copyNew(pauseWrites)).newTables <= maxTablesWhilePaused) break
  await pauseWrites(async () => {
    for (let round = 0; round < maxRounds; round++) if ((await copyNew((run) => run())).isComplete) return
    throw new UnavailableError('The database changed too fast to create a checkpoint; try again later')
  })
  await disk.finish()
}
