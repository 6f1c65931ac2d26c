/**
 * Recognizes the keys with which workers claim the jobs of a queue (queue/records.ts). A claim is stored with a TTL, but
 * stands for a live process as a lease does, so neither downtime nor the age of a backup counts against it.
 *
 * Invariant: the answer for a key never changes, because it determines the clock of a stored deadline.
 */

const claimName = /^queues\/[^/{}]+\/taken\//

/** `name` is a key as a latin1 string. */
export function isClaimName(name: string): boolean {
  return claimName.test(name)
}
