/** Reports the progress of an upgrade to the application, whose thread may have none of the storage code. */

/**
 * The progress of a data directory's upgrade. It makes one pass over one database at a time, each from 0 to its total.
 */
export interface UpgradeProgress {
  /** The database of this pass: `state` and then `log` for a node, or `local` for a store without replication. */
  readonly database: DatabaseName
  /** The approximate number of bytes of this database that have been copied. */
  readonly doneBytes: number
  /** The approximate size of this database, in bytes. */
  readonly totalBytes: number
}

/** Receives the progress of an upgrade. Errors that it throws are ignored. */
export type OnUpgrade = (progress: UpgradeProgress) => void

export function reportProgress(onUpgrade: OnUpgrade | undefined, progress: UpgradeProgress): void {
  // The async wrapper catches both synchronous exceptions and rejections.
  void (async () => onUpgrade?.(progress))().catch(() => {})
}

/** The name of a database in a data directory. */
export type DatabaseName = 'log' | 'state' | 'local'
