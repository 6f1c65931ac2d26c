/** Change tracking for a state store. A shard move uses it to resend the records that changed during the copy. */

/** The keys that were changed since somebody began to ask. */
export class ChangedKeys {
  readonly prefix: string
  keys = new Set<string>()
  /** Another state has taken the place of the one that was watched. */
  isLost = false

  constructor(prefix: string) {
    this.prefix = prefix
  }

  /** Those that were changed since this was last asked. */
  take(): ReadonlySet<string> {
    const { keys } = this
    this.keys = new Set()
    return keys
  }
}
