/**
 * Reads the keys of the simulated queue, for the checks of the log.
 *
 * Invariant: it shares no code with src/queue/records.ts, so a change of the stored format does not go unnoticed.
 */

export const queueName = 'work'
export const queuePrefix = `queues/${queueName}/`

/** The parts of the key of a job that is waiting, delayed or running. */
export interface ParsedJobKey {
  /** The stored id. */
  readonly id: string
  readonly dueMs: number
  /** Whether the job waits for its due time. */
  readonly isTimed: boolean
  readonly isInBacklog: boolean
}

const jobKey = new RegExp(
  String.raw`^${queuePrefix}(?:ready|(?:grouped/)?jobs/\d{7}|grouped/(backlog)/\{.*?\}/\d{16})/(\d{15})(.)(.*)$`,
)

/** Returns undefined for any other key. */
export function parseJobKey(key: string): ParsedJobKey | undefined {
  const [, backlog, due, rank, id] = jobKey.exec(key) ?? []
  if (id === undefined) return undefined
  return { id, dueMs: Number(due), isTimed: rank === '/', isInBacklog: backlog !== undefined }
}
