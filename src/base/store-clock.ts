/**
 * StoreClock is the source of a store's time of day. A `Runtime` is one: a local store and the store in memory use
 * their own. The nodes of a cluster follow the members' clocks (cluster/cluster-clock.ts).
 *
 * Invariant: due times, schedules and the times of backups and restore points come from this clock. Leases, locks and
 * TTLs measure elapsed time with the `Runtime`, whose own wall clock shows them that the machine was suspended.
 */
export interface StoreClock {
  /** The store's time, in milliseconds since the Unix epoch. Like any wall clock, it may jump in either direction. */
  wallClockMs(): number
  /**
   * Present while this process has yet to learn the time: after its start, and after its own clock has jumped. It
   * resolves when the time is known, or the store closes.
   */
  readonly settling?: Promise<void> | undefined
}
