/** `openLocal` loads the storage engine, and opens a LocalStore on it. */

import { rethrowToCaller } from '../base/caller-frames.js'
import { detached } from '../base/detached.js'
import { onDemand } from '../base/on-demand.js'
import { checkSurplus, takeOptions } from '../base/options/options.js'
import { withAbsoluteArchive, withAbsoluteLocation } from './absolute-paths.js'
import { openWithin } from './lifecycle.js'
import type { LocalStore } from './local-store.js'
import { nodeShapes } from './option-shapes.js'
import type { LocalOptions } from './options.js'
import { recordServers } from './server-traffic.js'

export type { LocalEvents, LocalStore } from './local-store.js'

// A shutdown must know the requests that began before the store had opened.
recordServers()

const loadStore = onDemand(() => import('./local-store.js'))

/**
 * Opens a store without replication. It has the same interface and guarantees as a node's `kv`, except that the data is
 * on one disk only. A write resolves once it is fsynced, and concurrent writes share one fsync.
 *
 * @throws InvalidArgumentError if an option is invalid.
 * @throws RefusedError `FOLDER_IN_USE` if the data directory is already open, or `WRONG_FOLDER` if it belongs to a
 * cluster node or has a different number of shards; `LONG_DOWNTIME` if the store was closed for more than 30 days, in
 * which keys would expire, and `longDowntime` is not set; `NO_DATA` if a restore into the directory has not ended, or
 * if the directory is empty although `archive` has another store's data (see `quorate init`); or
 * `NOT_EMPTY` if the directory has other data than `restoreFrom` selects.
 * @throws CorruptionError if the data directory is corrupt. `salvageLocal` saves what is still readable.
 * @throws QuorateError `OPEN_FAILED` if the data directory cannot be created, read or written.
 * @example
 * const store = await openLocal({ location: './data' })
 * await store.kv.put('greeting', 'hello')
 * await store.close()
 */
export async function openLocal(rawOptions: LocalOptions): Promise<LocalStore> {
  checkSurplus('openLocal', 1, arguments)
  return await openLocalWith(rawOptions, false)
}

/** @internal `isRestoring` says that the caller will restore into the store. */
export async function openLocalWith(rawOptions: LocalOptions, isRestoring: boolean): Promise<LocalStore> {
  const { signal, timeoutMs, ...options } = withAbsoluteArchive(
    withAbsoluteLocation(takeOptions(nodeShapes.local, rawOptions)),
  )
  const open = async () =>
    (await loadStore()).openLocalStore(options, { isRestoring: isRestoring || options.restoreFrom !== undefined })
  return detached(() => openWithin({ signal, timeoutMs, runtime: options.runtime }, open)).catch(rethrowToCaller)
}
