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
  /** Whether the job waits for the rate of its group. */
  readonly isThrottled: boolean
}

const jobKey = new RegExp(
  String.raw`^${queuePrefix}(?:ready|(?:jobs|grouped/work)/(\d{7})|grouped/(backlog)/\{.*?\}/\d{16})/(\d{15})(.)(.*)$`,
)

/** Returns undefined for any other key. */
export function parseJobKey(key: string): ParsedJobKey | undefined {
  const [, lane, backlog, due, rank, id] = jobKey.exec(key) ?? []
  if (id === undefined) return undefined
  const isThrottled = Number(lane) > 1_000_001 && Number(lane) < 2_000_000
  return { id, dueMs: Number(due), isTimed: rank === '/', isInBacklog: backlog !== undefined, isThrottled }
}

/** Returns the group of a job with this stored id, if it has one. */
export const groupOfId = (id: string): string | undefined => /^#\{(.*?)\}./.exec(id)?.[1]

/** Returns a key that belongs to the job with this stored id. */
export function keyOfJob(kind: 'taken' | 'failed' | 'cancelled', id: string): string {
  return `${queuePrefix}${kind === 'cancelled' || groupOfId(id) === undefined ? '' : 'grouped/'}${kind}/${id}`
}

export const keyOfGroup = (kind: 'state' | 'limits', group: string): string =>
  `${queuePrefix}grouped/${kind}/{${group}}`

/** Returns the tag of a key with this prefix, or undefined for any other key. */
export const tagAfter = (prefix: string, key: string): string | undefined =>
  key.startsWith(`${prefix}{`) ? key.slice(prefix.length + 1, key.indexOf('}')) : undefined

export const settingsPrefix = `${queuePrefix}config/`
export const limitsPrefix = `${queuePrefix}grouped/limits/`
export const statePrefix = `${queuePrefix}grouped/state/`
export const schedulePrefix = `${queuePrefix}cron/`
