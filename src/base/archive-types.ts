/** The public types of continuous backup (docs/operations/continuous-backup.md). */
import type { S3Options } from './urls.js'

/** The key of an archive or a backup. */
export interface EncryptionOptions {
  /**
   * 32 random bytes, which may be given in hexadecimal or base64, or false for no encryption. Of several keys, the first
   * encrypts, and any decrypts. Default: no encryption, except that `backup` uses the store's configured key.
   */
  readonly encryptionKey?: string | Uint8Array | readonly (string | Uint8Array)[] | false
}

/** What is needed to read or write an archive, besides its location. */
export interface ArchiveAccess extends EncryptionOptions {
  /** The endpoint, region and credentials for an `s3://` URL. Default: the `AWS_*` environment variables. */
  readonly s3?: S3Options | undefined
}

/** The option `archive` of a member or a local store. */
export interface ArchiveOptions extends ArchiveAccess {
  /** The destination: `s3://BUCKET/PREFIX`, or a directory that all members with this option share. */
  readonly to: string
  /** How far back a restore can go, in milliseconds: at least 1,000, or `Infinity`. Default: 7 days. */
  readonly retentionMs?: number | undefined
  /** The time between two restore points while the store changes, in milliseconds: 100 to 60,000. Default: 5,000. */
  readonly intervalMs?: number | undefined
}

/**
 * A restore point of an archive, or a backup in S3. It is accepted wherever the path of a backup is.
 *
 * @example
 * await store.restore({ from: './archive', at: new Date() })
 */
export interface RestoreSource extends ArchiveAccess {
  /** The destination of the archive, or the location of a backup. */
  readonly from: string
  /**
   * Selects the last restore point up to this time: a Date, milliseconds since the Unix epoch, or a string with a time
   * zone, such as `2026-12-31T09:41:00Z`. A time in a gap is refused. Default: the latest point.
   */
  readonly at?: Date | number | string | undefined
  /** The id of the archived cluster, or the name of one of its timelines. It is required unless all form one line. */
  readonly cluster?: string | undefined
  /** Restores the keys that have expired since the backup was taken. See `RestoreOptions`. Default: false. */
  readonly keepExpired?: boolean | undefined
}

/** Options of `verifyArchive`. */
export interface VerifyArchiveOptions extends ArchiveAccess {
  /** Verifies only the cluster with this id, or the timeline with this name. Default: all of them. */
  readonly cluster?: string | undefined
  /** Aborts the call, which rejects with the signal's reason. */
  readonly signal?: AbortSignal | undefined
  /** Aborts the call after this many milliseconds, with UnavailableError `TIMEOUT`. Default: no timeout. */
  readonly timeoutMs?: number | undefined
}

/** The state of continuous backup. Times are in milliseconds since the Unix epoch. */
export interface ArchiveStatus {
  /** The destination. */
  readonly to: string
  /** Whether new objects are encrypted. */
  readonly isEncrypted: boolean
  /** The id of the member that does the work, or null between two of them. */
  readonly archiver: string | null
  /** The time of the last restore point that the destination has confirmed, or null before the first. */
  readonly lastPointAtMs: number | null
  /**
   * The age of that point in milliseconds: it contains every write that was acknowledged longer ago. It reaches a
   * minute in an idle store. Before the first point, it is the time since archiving began.
   */
  readonly ageMs: number
  /** Whether a base copy is in progress. */
  readonly isCopyingBase: boolean
  /** Why archiving fails at present, or null. */
  readonly error: string | null
  /** The options in which this member differs from the archiver, and which would change if it took over. */
  readonly differingOptions: readonly string[]
  /** The last time that cannot be restored. It ends with a point, and `toMs` is null until a new base is complete. */
  readonly lastGap: { readonly fromMs: number; readonly toMs: number | null } | null
  /** Present after `close`, if it could not store a last restore point: why not. */
  readonly closeError?: string
}

/** A period with intact restore points, and without a gap. */
export interface RestorablePeriod {
  /** The time of its first point, in milliseconds since the Unix epoch. */
  readonly fromMs: number
  /** The time of its last point. */
  readonly toMs: number
  /** The number of its points. */
  readonly points: number
}

/** What `verifyArchive` has found in one timeline: the part of a destination that one cluster writes. */
export interface TimelineReport {
  /** The name of the timeline: the cluster's id, a hyphen and a random suffix. */
  readonly timeline: string
  /** The id of the cluster or local store. */
  readonly clusterId: string
  /** The restore point from which the timeline began. Absent if that is not among the verified timelines. */
  readonly parent?: { readonly timeline: string; readonly atMs: number }
  /** The times that can be restored, in the order in which they were archived. */
  readonly periods: readonly RestorablePeriod[]
  /** The size of the intact objects. */
  readonly bytes: number
  /** A description of each missing, corrupt or unreadable object. Empty if the timeline is intact. */
  readonly problems: readonly string[]
}
