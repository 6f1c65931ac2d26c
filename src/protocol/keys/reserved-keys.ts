/** The key prefixes that have a meaning for the store itself, and therefore special rules for restricted clients. */

/** Locks, fences, the records of jobs and indexes are stored here. They are valid only in the store that wrote them. */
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

/** Whether a key, as Latin-1, is the catalog of a view's indexes (view/indexes/index-layout.ts). */
export function isCatalogName(name: string): boolean {
  return name.startsWith(indexPrefix) && name.length > indexPrefix.length + 1 && name.indexOf('\0') === name.length - 1
}
