/**
 * Opens a member's data directory. If the directory is corrupt and `rejoinIfCorrupt` is set, it asks the other nodes
 * (cluster/bootstrap/rejoin.ts), sets the data aside (engine/directory/set-aside.ts), and opens it again.
 *
 * Invariant: data is set aside only for corruption, only with the consent of `planRejoin`, and is never deleted.
 */

import { CorruptionError, QuorateError } from '../base/errors.js'
import type { ReportNotice } from '../base/notice-fields.js'
import { planRejoin } from '../cluster/bootstrap/rejoin.js'
import type { StartupSettings } from '../cluster/bootstrap/startup.js'
import { checkExpectedCluster } from '../cluster/discovery/seeds.js'
import { mapKey } from '../cluster/map-keeper.js'
import { DataDirectory } from '../engine/directory/data-directory.js'
import { lockDirectory, toOpenError } from '../engine/directory/directory.js'
import { listSetAside, setAllAside } from '../engine/directory/set-aside.js'
import { readValueFields } from '../engine/machine/records/value-record.js'
import type { FileCalls } from '../engine/storage/log/file-calls.js'
import { isDamage } from '../engine/storage/metadata/format-version.js'
import { checkIdentity } from '../engine/storage/metadata/identity.js'
import { type Remains, readRemains } from '../engine/storage/metadata/remains.js'
import { metaGroup } from '../protocol/entries/command.js'
import { decodeClusterMap } from '../shard/map/map-codec.js'
import type { Messenger } from '../transport/rpc/messenger.js'
import type { Address } from '../transport/transport.js'
import type { MemberOptions } from './options.js'
import { whenFree } from './when-free.js'

/** Corruption that keeps coming back needs an operator, and must not fill the disk. */
const maxSetAside = 2

export interface OpenDirectorySettings extends StartupSettings {
  readonly cacheBytes: number
  readonly logCalls?: FileCalls
  /** Creates a messenger that does not know its cluster id yet. */
  readonly createMessenger: (nodeId: string) => Messenger
  readonly onNotice: ReportNotice
}

/** Rejects as documented for `openNode`. */
export async function openDataDirectory(
  options: MemberOptions,
  settings: OpenDirectorySettings,
): Promise<DataDirectory> {
  const { openDatabase, onUpgrade, rejoinIfCorrupt } = options
  const { cacheBytes, id, logCalls, runtime } = settings
  const open = (location: string) =>
    DataDirectory.open(location, openDatabase, cacheBytes, onUpgrade, id, logCalls, runtime)
  const requested = settings.location
  try {
    return await whenFree(options, () => open(requested))
  } catch (error) {
    if (!isDamage(error) || openDatabase !== undefined) throw error
    if (!rejoinIfCorrupt)
      throw extend(
        error,
        'With `rejoinIfCorrupt: true`, the node sets its data aside and copies it from the other nodes, if they have a majority without it',
      )
    const directory = lockDirectory(requested)
    try {
      await setAside(directory.location, error, settings)
    } catch (cause) {
      throw toOpenError(directory.location, cause)
    } finally {
      await directory.close()
    }
    return open(directory.location)
  }
}

async function setAside(location: string, corruption: CorruptionError, settings: OpenDirectorySettings): Promise<void> {
  const { id, runtime, bootstrap, seeds, openTimeoutMs: timeoutMs } = settings
  const refusal = (reason: string) => extend(corruption, `The node has not set its data aside, because ${reason}`)
  const remains = await readRemains(runtime, location, metaGroup, mapKey)
  const previous = remains.identity
  if (previous !== undefined) checkIdentity(location, previous, { nodeId: id })
  const nodeId = previous?.nodeId ?? id
  if (nodeId === undefined) throw refusal('its id cannot be read; pass `id`')
  const earlier = (await listSetAside(location)).map(({ path }) => path)
  if (earlier.length >= maxSetAside)
    throw refusal(`it has done so ${earlier.length} times already; check the disk, and delete ${earlier.join(' or ')}`)
  const nodes = [...(bootstrap?.nodes ?? []), ...storedNodes(remains)]
  const addresses = [...seeds, ...nodes.filter((node) => node.id !== nodeId).map(({ address }) => address)]
  const messenger = settings.createMessenger(nodeId)
  try {
    await messenger.open()
    const rejoin = await planRejoin({ messenger, runtime, previous, addresses, timeoutMs }).catch((error: unknown) => {
      throw error instanceof QuorateError && ['CORRUPTION', 'TIMEOUT'].includes(error.code)
        ? refusal(error.message)
        : error
    })
    checkExpectedCluster(location, rejoin.identity.clusterId, settings.clusterId)
    const path = await setAllAside(location, rejoin, corruption.message, runtime.wallClockMs())
    const text = `has moved its corrupt data to ${path}, and rejoins the cluster without data: ${corruption.message}`
    settings.onNotice('warn', text, { code: 'DATA_SET_ASIDE' })
    process.emitWarning(`quorate: node ${nodeId} ${text}`, { code: 'QUORATE_SET_ASIDE' })
  } finally {
    await messenger.close()
  }
}

/** Returns the nodes of all cluster maps that can still be read. */
function storedNodes({ map, records }: Remains): { id: string; address: Address }[] {
  const readers = [() => map, ...records.map((record) => () => readValueFields(record).value)]
  return readers.flatMap((read) => {
    try {
      const bytes = read()
      return bytes === undefined ? [] : decodeClusterMap(bytes).nodes
    } catch {
      return []
    }
  })
}

function extend(cause: CorruptionError, sentence: string): CorruptionError {
  return new CorruptionError(`${cause.message}. ${sentence}`, cause.code, { cause })
}
