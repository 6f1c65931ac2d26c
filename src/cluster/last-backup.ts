/**
 * LastBackup stores the time of the cluster's last complete backup in the meta group. Every node therefore knows of a
 * backup that a short-lived client took, even after a restart.
 *
 * Invariant: a failure to store or to read the time fails neither the backup nor the reader. The time is then too old,
 * and never too new.
 */
import { messageOf } from '../base/errors.js'
import type { StoreClock } from '../base/store-clock.js'
import type { KvClient } from '../shard/client/kv-client.js'

export interface LastBackupOptions {
  readonly clock: StoreClock
  readonly client: Pick<KvClient, 'readMeta' | 'writeMeta'>
  readonly onWarning: (text: string) => void
}

const key = Buffer.from('last-backup')
const writeTimeoutMs = 2000
const readTimeoutMs = 1000

export class LastBackup {
  readonly #options: LastBackupOptions
  #known: { readonly endedAtMs: number; readonly revision: number } | undefined

  constructor(options: LastBackupOptions) {
    this.#options = options
  }

  /** Records that a backup has just ended. */
  async record(signal: AbortSignal | undefined): Promise<void> {
    const { clock, client, onWarning } = this.#options
    const value = Buffer.from(JSON.stringify({ endedAtMs: clock.wallClockMs() }))
    try {
      await client.writeMeta(key, value, { timeoutMs: writeTimeoutMs, signal })
    } catch (error) {
      onWarning(`the backup is complete, but its time may be missing from the metrics: ${messageOf(error)}`)
    }
  }

  /**
   * Resolves to the end of the last backup, in milliseconds since the Unix epoch, or to undefined if none is known. The
   * read is stale, so it needs no majority. If no replica responds, the result is the previous one.
   */
  async read(): Promise<number | undefined> {
    try {
      const stored = await this.#options.client.readMeta(key, { consistency: 'stale', timeoutMs: readTimeoutMs })
      if (stored !== undefined && stored.revision > (this.#known?.revision ?? 0))
        this.#known = { ...JSON.parse(Buffer.from(stored.value).toString()), revision: stored.revision }
    } catch {
      // The node may be cut off, overloaded or closed, or a restricted client. Its other metrics matter most then.
    }
    return this.#known?.endedAtMs
  }
}
