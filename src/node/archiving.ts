/** Connects an archiver to a member or a local store. Its code is loaded only with the option `archive`. */

import type { ArchivedStore, ArchiverFactory, RecordSlot } from '../backup/archive/archiver.js'
import type { Observation } from '../backup/archive/sampler.js'
import type { StoreEncryption } from '../backup/backup.js'
import type { ArchiveOptions, RestoreSource } from '../base/archive-types.js'
import { messageOf, QuorateError, RefusedError, UnavailableError } from '../base/errors.js'
import type { ReportNotice } from '../base/notice-fields.js'
import { onDemand } from '../base/on-demand.js'
import { realPathOf } from '../base/owned-paths.js'
import { oneLine } from '../base/printable.js'
import type { MemberContext } from '../cluster/member-context.js'
import { hasInitFile, initAdvice } from '../engine/directory/init-file.js'
import type { LocalEngine } from '../engine/local/local-engine.js'
import type { KvClient } from '../shard/client/kv-client.js'
import { absoluteUnlessUrl } from './absolute-paths.js'
import type { DataOptions } from './options.js'

const loadArchiver = onDemand(() => import('../backup/archive/archiver.js'))
const loadSelection = onDemand(() => import('../backup/archive/selection.js'))
const loadOccupancy = onDemand(() => import('../backup/archive/occupancy.js'))
const recordKey = Buffer.from('archive')
const recordTimeoutMs = 10_000

export async function prepareArchiver(options: ArchiveOptions): Promise<ArchiverFactory> {
  return (await loadArchiver()).prepareArchiver(options)
}

/** The read is stale, so that a backup needs no majority of the meta group. */
export const encryptionOf = (client: KvClient, archive: ArchiveOptions | undefined): StoreEncryption => ({
  readKey: () => archive?.encryptionKey,
  readRecord: async (signal) => (await client.readMeta(recordKey, { signal, consistency: 'stale' }))?.value,
})

/** Checks the `restoreFrom` of a new store that will write to the archive from which it is restored. */
export async function checkRestoreOfOwnArchive(
  source: string | RestoreSource | undefined,
  archive: ArchiveOptions | undefined,
): Promise<void> {
  if (typeof source !== 'object' || source.cluster === undefined || source.at !== undefined) return
  const [from, to] = [source.from, archive?.to].map((each) => each && absoluteUnlessUrl(each).replace(/\/$/, ''))
  if (from === to) await (await loadSelection()).checkNotContinued(source)
}

/**
 * Rejects unless a store may start empty in `location`. Data in its archive suggests that a volume is missing, and an
 * archive that cannot be listed may have some. A custom `openDatabase` has no directory, and so no volume to lose.
 */
export async function checkEmptyStart(
  location: string,
  { archive, openDatabase }: DataOptions,
  signal: AbortSignal = new AbortController().signal,
): Promise<void> {
  if (archive === undefined || openDatabase !== undefined || hasInitFile(location)) return
  const timeline = await (await loadOccupancy()).findUsedTimeline(archive, signal).catch((cause: unknown) => {
    const text = `${location} holds no data, and its archive cannot be checked for the data of an earlier store: ${messageOf(cause)}. Make the archive available. To start empty without that check, ${initAdvice(location)}`
    if (!(cause instanceof QuorateError)) throw cause
    throw cause.retryable
      ? new UnavailableError(text, cause.code, { cause })
      : new QuorateError('OPEN_FAILED', text, false, { cause })
  })
  if (timeline === undefined) return
  throw new RefusedError(
    'NO_DATA',
    `${location} holds no data, but its archive ${archive.to} has the data of another store, in the timeline ${timeline}. Mount the volume of that store, or restore it with \`restoreFrom\` or QUORATE_RESTORE, or give this store its own archive. To start empty beside that timeline, which is kept, ${initAdvice(location)}`,
  )
}

/** A member keeps the archive record in the meta group. */
export function archivedMember(
  { nodeId, router, onNotice }: Pick<MemberContext, 'nodeId' | 'router' | 'onNotice'>,
  client: KvClient,
): ArchivedStore {
  const slot: RecordSlot = {
    read: (signal) => client.readMeta(recordKey, { signal, timeoutMs: recordTimeoutMs }),
    write: (value, ifVersion, signal) =>
      client.writeMeta(recordKey, value, { ifVersion, signal, timeoutMs: recordTimeoutMs }),
  }
  const clusterId = () => router.map.clusterId
  const isAlone = () => router.map.nodes.length === 1
  return { nodeId, context: client.requestContext, clock: client.context.clock, slot, clusterId, isAlone, onNotice }
}

/** A local store also reports through process warnings, because a short script may never read its status. */
export function archivedLocalStore(
  engine: LocalEngine,
  opened: Observation,
  client: KvClient,
  onNotice: ReportNotice,
): ArchivedStore {
  let stored = engine.readRecord('archive')
  // There is one writer, so neither versions nor heartbeats need to reach the disk.
  const slot: RecordSlot = {
    read: async () => stored && { value: stored, version: 1 },
    write: async (value) => {
      if (stored === undefined || Buffer.compare(stored, value) !== 0) await engine.writeRecord('archive', value)
      stored = value
      return { version: 1 }
    },
  }
  return {
    nodeId: 'local',
    context: client.requestContext,
    clock: client.context.clock,
    slot,
    clusterId: () => engine.identity.id,
    location: realPathOf(engine.location),
    opened,
    isAlone: () => true,
    onNotice: (level, text, fields) => {
      onNotice(level, text, fields)
      if (level !== 'info') process.emitWarning(`quorate: ${oneLine(text)}`, { code: 'QUORATE_ARCHIVE' })
    },
  }
}
