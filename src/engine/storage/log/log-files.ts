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
  /** Appends zeros at `position` without syncing them, so that a later `write` finds its space allocated. */
  extend?(position: number, length: number): Promise<void>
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

/** The disk space that a log may take. */
export interface LogSpace {
  /** Limits the size of segments while space is low. */
  maxSegmentBytes(): number
  hasRoom(bytes: number): boolean
  /** Reports bytes that the log has added to the disk. */
  consume(bytes: number): void
  /** Runs `allocate` when `bytes` are free, and repeats it if it finds the disk full. */
  whenRoom(bytes: number, allocate: () => Promise<void>): Promise<void>
}

/** Everything that a log needs from its surroundings. */
export interface LogEnvironment {
  readonly files: LogFiles
  /** The size of a full-grown segment, a multiple of `blockBytes`. */
  readonly segmentBytes: number
  /** Absent if the free space is unknown. A full disk then fails the log. */
  readonly space?: LogSpace | undefined
  readonly randomBytes: (count: number) => Uint8Array
}
