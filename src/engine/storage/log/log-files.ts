/**
 * The interface between the Raft log and its files. disk-files.ts implements it on a real disk, database-files.ts
 * inside a database, and the node simulator on a model of a disk.
 *
 * Invariants:
 * 1. A write starts at a multiple of `blockBytes` and covers whole blocks, so it never shares a sector with another.
 * 2. A crash may keep any subset of the sectors of a write that has not completed.
 * 3. The creation or removal of a file is durable only after `LogFiles.sync`.
 */

/** The unit of writing: the page size of most systems, and a multiple of the sector size of their disks. */
export const blockBytes = 4096

export interface LogFile {
  /** Reads up to `length` bytes. The result is shorter if the file ends earlier. */
  read(position: number, length: number): Promise<Uint8Array>
  /** Overwrites or extends the file, durably when the promise resolves. `bytes` must not change until then. */
  write(bytes: Uint8Array, position: number): Promise<void>
  /** Makes durable what a killed process left in the operating system's cache, but not what a failed write left. */
  sync(): Promise<void>
  close(): Promise<void>
}

/** The files of one log, identified by number. */
export interface LogFiles {
  list(): Promise<{ readonly id: number; readonly bytes: number }[]>
  /** Creates a file that holds `bytes` zeros. */
  create(id: number, bytes: number): Promise<void>
  open(id: number): Promise<LogFile>
  /** Removes a closed file, if it exists. */
  remove(id: number): Promise<void>
  /** Makes all creations and removals durable. */
  sync(): Promise<void>
}

/** Everything that a log needs from its surroundings. */
export interface LogEnvironment {
  readonly files: LogFiles
  /** The size of a full-grown segment, a multiple of `blockBytes`. */
  readonly segmentBytes: number
  readonly randomBytes: (count: number) => Uint8Array
}
