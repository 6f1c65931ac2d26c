/** The fields by which a program tells the lines of a node's log apart. docs/operations/logging.md describes each code. */

/** What a line of a node's log reports. Unlike its text, the code is stable across releases. */
export type NoticeCode =
  | 'LEADER_CHANGED'
  | 'PEER_CONNECTED'
  | 'PEER_LOST'
  | 'PEER_REFUSED'
  | 'CERTIFICATE_EXPIRY'
  | 'DISK_SPACE_LOW'
  | 'DISK_SPACE_FULL'
  | 'DISK_SPACE_OK'
  | 'NODE_FAILED'
  | 'DISK_STALL'
  | 'REPLICA_CORRUPT'
  | 'REPLICA_REBUILT'
  | 'REPLICA_CHECK'
  | 'OLD_COPY'
  | 'DATA_SET_ASIDE'
  | 'RESTORE_PROGRESS'
  | 'BACKUP_NOT_RECORDED'
  | 'ARCHIVE_PROGRESS'
  | 'ARCHIVE_FAILED'
  | 'ARCHIVE_GAP'
  | 'BACKGROUND_FAILURE'
  | 'REMOVAL_UNFINISHED'
  | 'SHUTDOWN_UNFINISHED'
  | 'THREAD_UNAVAILABLE'
  | 'EVENTS_DROPPED'
  | 'QUEUE_ATTEMPT_FAILED'
  | 'QUEUE_DEAD_LETTER'
  | 'QUEUE_LINES_SUPPRESSED'

/** The fields of a line of a node's log. */
export interface NoticeFields {
  /** What the line reports. */
  readonly code: NoticeCode
  /** The group that the line is about, if it is about one. */
  readonly group?: number
  /** The id of the group's new leader, or of the node at the other end of a connection. */
  readonly peer?: string
  /** The code of the error that the line reports, such as `STORAGE_FAILED`. */
  readonly errorCode?: string
  /** The name of the queue that the line is about. */
  readonly queue?: string
  /** The id of the queue job that has failed. */
  readonly job?: string
  /** The number of the attempt that has failed, starting at 1. */
  readonly attempt?: number
  /** How many lines were left out to limit the rate. */
  readonly suppressed?: number
}

/** Passes a line to the node's logger and status. */
export type ReportNotice = (level: 'info' | 'warn' | 'error', text: string, fields: NoticeFields) => void

/** Returns the fields of a line that reports an error. */
export function failureFields(code: NoticeCode, error: unknown): NoticeFields {
  const errorCode = (error as { code?: unknown } | null | undefined)?.code
  return typeof errorCode === 'string' ? { code, errorCode } : { code }
}
