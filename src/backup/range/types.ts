/** The options and the result of `restoreKeys`. */
import type { EncryptionOptions } from '../../base/archive-types.js'
import type { WaitOptions } from '../../kv/kv.js'
import type { BackupSummary } from '../restore.js'

/** Options of `restoreKeys`, besides its range. By default there is no timeout. */
export interface RestoreKeysOptions extends WaitOptions, EncryptionOptions {
  /** Checks and counts, but writes nothing. Default: false. */
  readonly dryRun?: boolean
  /** Only adds the keys that are absent, and changes or deletes none. Default: false. */
  readonly onlyMissing?: boolean
  /** Also restores the keys that have expired since, with the TTLs that they had then. Default: false. */
  readonly keepExpired?: boolean | undefined
  /**
   * Allows the call to write keys whose indexes the target does not declare. Those indexes then refuse lookups until you
   * call `buildIndexes()`. Default: false, which refuses such a call.
   */
  readonly resetIndexes?: boolean | undefined
  /** Called after each chunk of keys. If it throws, the call rejects. */
  readonly onProgress?: ((progress: RestoreKeysProgress) => void) | undefined
}

/** How far `restoreKeys` has come. */
export interface RestoreKeysProgress {
  /** The store is unchanged until the phase is `'writing'`. */
  readonly phase: 'reading' | 'comparing' | 'writing'
  /** The number of keys that this phase has handled. */
  readonly keys: number
}

/** What `restoreKeys` has done, or would do in a dry run. `entries` and `bytes` are those of the whole backup. */
export interface RestoreKeysSummary extends BackupSummary {
  /** The number of keys that were absent. */
  readonly added: number
  /** The number of keys that had another value or expiry. */
  readonly changed: number
  /** The number of keys that the backup does not have, or that have expired in it. */
  readonly deleted: number
  /** The number of the backup's keys that needed no write. */
  readonly unchanged: number
  /** The number of keys that were left as they are, because they were written during the call or have a lease. */
  readonly skipped: number
  /** The number of the backup's keys in the range whose TTL has passed. */
  readonly expired: number
  /** The prefixes of the views whose indexes refuse lookups until you call `buildIndexes()`. */
  readonly unbuiltViews: readonly string[]
}
