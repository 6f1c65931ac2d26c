/**
 * The keys that have a meaning for the store itself, and therefore special rules for restricted clients or for expiry.
 *
 * Invariant: whether a key is a claim never changes, because that determines the clock of a stored deadline.
 */

/** Locks, fences, jobs, indexes and totals are stored here. They are valid only in the store that wrote them. */
export const ownPrefix = 'quorate/'

/**
 * The prefix of the records of jobs. No restricted client writes there, because a node runs a job that it finds there,
 * with access to the node's own files.
 */
export const jobRecordPrefix = 'quorate/job/'

/**
 * The indexes of a view are stored under this prefix, followed by the view's own. A client that may use the view's keys
 * may therefore use its indexes too.
 */
export const indexPrefix = 'quorate/index/'

/** The totals of a view are stored under this prefix, followed by the view's own, for the same reason. */
export const totalsPrefix = 'quorate/totals/'

/** Whether a key, as Latin-1, is the catalog of a view's indexes (view/indexes/index-layout.ts). */
export function isCatalogName(name: string): boolean {
  return name.startsWith(indexPrefix) && name.length > indexPrefix.length + 1 && name.indexOf('\0') === name.length - 1
}

const claimName = /^queues\/[^/{}]+\/(?:grouped\/)?taken\//

/**
 * Recognizes the keys with which workers claim the jobs of a queue (queue/records.ts). A claim is stored with a TTL,
 * but stands for a live process as a lease does, so neither downtime nor the age of a backup counts against it.
 *
 * `name` is a key as a latin1 string.
 */
export function isClaimName(name: string): boolean {
  return claimName.test(name)
}
