/** Change tracking for a state store. A shard move uses it to resend the records that changed during the copy. */

/** Collects the keys with a prefix that change while it is registered with `StateStore.trackChanges`. */
export class ChangedKeys {
  readonly prefix: string
  keys = new Set<string>()
  /** A Raft snapshot has replaced the tracked state, so `keys` is incomplete. */
  isInvalidated = false

  constructor(prefix: string) {
    this.prefix = prefix
  }

  /** Returns the keys that changed since the previous call. */
  take(): ReadonlySet<string> {
    const { keys } = this
    this.keys = new Set()
    return keys
  }
}
