/**
 * How a database is copied while it is open: it consists of tables, which never change, and of log files, which only
 * grow. Compactions replace tables and log files by new tables, whether or not something is written.
 *
 * Invariants:
 * 1. The copy has all parts that the database consisted of at one moment while nothing wrote to it.
 * 2. Most of them are copied before, while writes go on.
 */
import { UnavailableError } from '../../../base/errors.js'

/** A database and its copy on one disk. Parts have numbers, and no number is used twice. */
export interface CopyDisk {
  /** What the database consists of now. */
  look(): Promise<{ readonly tables: Iterable<number>; readonly logs: Iterable<number> }>
  /** Makes the table a part of the copy as well; false when it is gone. */
  linkTable(table: number): Promise<boolean>
  /** Brings the copy of a log file up to what it holds now; false when the log file is gone. */
  copyLog(log: number): Promise<boolean>
  /** Makes a database of the parts that `look` named last. */
  finish(): Promise<void>
}

/** Runs something while nothing writes to the database; its compactions go on. */
export type Hold = <Result>(run: () => Promise<Result>) => Promise<Result>

/** When a round finds no more new tables than this, the rest is done while writes are held. */
const fewTables = 4
const mostRounds = 20

export async function copyParts(disk: CopyDisk, hold: Hold): Promise<void> {
  const linked = new Set<number>()
  /**
   * Copies what is new. A part can go after `look` has named it: then the database consists of others by now, and the
   * copy is not whole.
   */
  const copyNew = async () => {
    const { tables, logs } = await disk.look()
    const before = linked.size
    let isWhole = true
    for (const table of tables) {
      if (linked.has(table)) continue
      if (await disk.linkTable(table)) linked.add(table)
      else isWhole = false
    }
    for (const log of logs) if (!(await disk.copyLog(log))) isWhole = false
    return { isWhole, newTables: linked.size - before }
  }
  for (let round = 0; round < mostRounds; round++) if ((await copyNew()).newTables <= fewTables) break
  await hold(async () => {
    for (let round = 0; round < mostRounds; round++) if ((await copyNew()).isWhole) return
    throw new UnavailableError('the database changed too fast to be copied')
  })
  await disk.finish()
}
