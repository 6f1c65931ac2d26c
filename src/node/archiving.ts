/** Connects an archiver to a member or a local store. Its code is loaded only with the option `archive`. */

import type { ArchivedStore, ArchiverFactory, RecordSlot } from '../backup/archive/archiver.js'
import type { Observation } from '../backup/archive/sampler.js'
import type { StoreEncryption } from '../backup/backup.js'
import type { ArchiveOptions, RestoreSource } from '../base/archive-types.js'
import type { ReportNotice } from '../base/notice-fields.js'
import { onDemand } from '../base/on-demand.js'
import { realPathOf } from '../base/owned-paths.js'
import { oneLine } from '../base/printable.js'
import type { MemberContext } from '../cluster/member-context.js'
import type { LocalEngine } from '../engine/local/local-engine.js'
import type { KvClient } from '../shard/client/kv-client.js'
import { absoluteUnlessUrl } from './absolute-paths.js'

const loadArchiver = onDemand(() => import('../backup/archive/archiver.js'))
const loadSelection = onDemand(() => import('../backup/archive/selection.js'))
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

/** A member keeps the archive record in the meta group. */
export function archivedMember({ nodeId, router, onNotice }: MemberContext, client: KvClient): ArchivedStore {
  const slot: RecordSlot = {
    read: (signal) => client.readMeta(recordKey, { signal, timeoutMs: recordTimeoutMs }),
    write: (value, ifVersion, signal) =>
      client.writeMeta(recordKey, value, { ifVersion, signal, timeoutMs: recordTimeoutMs }),
  }
  const clusterId = () => router.map.clusterId
  const isAlone = () => router.map.nodes.length === 1
  return { nodeId, context: client.requestContext, slot, clusterId, isAlone, onNotice }
}

/** A local store has no status, so it also reports through process warnings. */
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
